//! Finds the keys of several requests, so that they can be loaded into the processor's cache before the requests are executed
//! (`keyspace/warming.rs`). That only reads, so it doesn't matter if an earlier request of the entry changes the keys of a later one.

use std::collections::BTreeMap;

use bytes::Bytes;
use smallvec::SmallVec;

use super::Intent;
use crate::commands::{Command, SetCondition, Touches};
use crate::keyspace::Keyspace;
use crate::locks::Scope;
use crate::read::Read;
use crate::request::{Body, Condition, Request};
use quorate_base::AttemptId;

type Keys<'a> = SmallVec<&'a Bytes, 64>;

fn touched<'a>(commands: &'a [Command], all: &mut Keys<'a>) {
    for command in commands {
        if let Touches::Keys(keys) = command.touches() {
            all.extend(keys);
        }
    }
}

fn is_plain_set(command: &Command) -> bool {
    matches!(command, Command::Set(set) if set.condition == SetCondition::Always)
}

/// Loads the keys that the requests name, and those that they change by committing a transaction.
pub(crate) fn warm(keyspace: &Keyspace, prepared: &BTreeMap<AttemptId, Intent>, requests: &[Request]) {
    let mut all = Keys::new();
    for request in requests {
        match &request.body {
            Body::Run { commands, .. } => touched(commands, &mut all),
            // Such a `SET` finds its key only at the commit.
            Body::Prepare(prepare) if prepare.commands.iter().all(is_plain_set) => {
                all.extend(prepare.terms.conditions.iter().filter_map(Condition::key));
            }
            Body::Prepare(prepare) => {
                if let Scope::Keys(keys) = &prepare.scope {
                    all.extend(keys);
                }
            }
            Body::Finish(finish) if finish.commit => {
                let intent = prepared.get(&finish.attempt).into_iter();
                all.extend(intent.flat_map(|intent| intent.writes.keys.keys()));
            }
            _ => {}
        }
    }
    keyspace.warm(&all);
}

/// Loads the keys that the reads name.
pub(crate) fn warm_for_reads<'a>(keyspace: &Keyspace, reads: impl Iterator<Item = &'a Read>) {
    let mut all = Keys::new();
    for read in reads {
        match read {
            Read::Run { commands, .. } | Read::Pipeline { commands, .. } => touched(commands, &mut all),
            Read::Values { keys, .. } => all.extend(keys),
            _ => {}
        }
    }
    keyspace.warm(&all);
}
