//! Loads the keys of several requests into the processor's cache before the requests are executed.
//!
//! Finding a key follows four pointers, and in a large state each of them is a cache miss. For a single key, one miss waits for the
//! other. Those of many keys overlap if all keys take the first step, then all take the second, and so on, with little other work in
//! between ("group prefetching": Chen, Ailamaki, Gibbons, Mowry, "Improving hash join performance through prefetching", 2004).
//!
//! This only reads, so it doesn't matter if an earlier request of the entry changes the keys of a later one.

use std::collections::BTreeMap;
use std::hint::black_box;

use bytes::Bytes;
use smallvec::SmallVec;

use super::Intent;
use crate::commands::{Command, Touches};
use crate::keyspace::{Database, Keyspace, Object};
use crate::locks::Scope;
use crate::read::Read;
use crate::request::{Body, Request};
use quorate_base::AttemptId;
use quorate_base::database::split;
use quorate_base::slot::slot_of_name;

/// With fewer keys it doesn't pay.
const KEYS_MIN: usize = 4;

/// The names of keys, with their databases and slots.
type Places<'a> = SmallVec<[(&'a Database, &'a [u8], u16); 64]>;

/// Finds the places of keys in one shard.
#[derive(Clone, Copy)]
struct Finder<'a>(&'a Keyspace);

impl<'a> Finder<'a> {
    fn place(self, key: &'a Bytes) -> Option<(&'a Database, &'a [u8], u16)> {
        let (number, name) = split(key);
        Some((self.0.database(number)?, name, slot_of_name(name)))
    }

    fn touched(self, commands: &'a [Command], places: &mut Places<'a>) {
        for command in commands {
            if let Touches::Keys(keys) = command.touches() {
                places.extend(keys.into_iter().filter_map(|key| self.place(key)));
            }
        }
    }
}

/// Loads the keys that the requests name, and those that they change by committing a transaction.
pub(crate) fn warm(keyspace: &Keyspace, prepared: &BTreeMap<AttemptId, Intent>, requests: &[Request]) {
    let (mut places, finder) = (Places::new(), Finder(keyspace));
    for request in requests {
        match &request.body {
            Body::Run { commands, .. } => finder.touched(commands, &mut places),
            Body::Prepare(prepare) => {
                if let Scope::Keys(keys) = &prepare.scope {
                    places.extend(keys.iter().filter_map(|key| finder.place(key)));
                }
            }
            Body::Finish(finish) if finish.commit => {
                let written = prepared
                    .get(&finish.attempt)
                    .map(|intent| intent.writes.keys.keys());
                places.extend(written.into_iter().flatten().filter_map(|key| finder.place(key)));
            }
            _ => {}
        }
    }
    look(&places);
}

/// Loads the keys that the reads name.
pub(crate) fn warm_for_reads<'a>(keyspace: &Keyspace, reads: impl Iterator<Item = &'a Read>) {
    let (mut places, finder) = (Places::new(), Finder(keyspace));
    for read in reads {
        match read {
            Read::Run { commands, .. } | Read::Pipeline { commands, .. } => {
                finder.touched(commands, &mut places);
            }
            Read::Values { keys, .. } => places.extend(keys.iter().filter_map(|key| finder.place(key))),
            _ => {}
        }
    }
    look(&places);
}

fn look(places: &Places<'_>) {
    if places.len() < KEYS_MIN {
        return;
    }
    for &(database, _, slot) in places {
        black_box(database.slot_len(slot));
    }
    for &(database, _, slot) in places {
        black_box(database.any_of_slot(slot).map(Object::version));
    }
    // A search branches, and the processor loads nothing ahead behind a mispredicted branch. So the values are read in a loop of their
    // own, after all searches.
    let found = places
        .iter()
        .filter_map(|&(database, name, slot)| database.get_in(slot, name));
    let found: SmallVec<[&Object; 64]> = found.collect();
    for object in found {
        black_box(object.value().hash());
    }
}
