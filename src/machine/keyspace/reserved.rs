//! Keeps [reserved keys](quorate_base::protection::RESERVED_PREFIX) where they are when their database is flushed or swapped.
//!
//! They are removed before that, and written again in the same transaction. Feeds show both steps, so their consumers end up with the same
//! keys, whether their own `FLUSHDB` spares reserved ones or not.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Keyspace;
use crate::arrangement::Arrangement;
use crate::feed::Feed;
use crate::overlay::Overlay;
use crate::rules::Rules;
use crate::writes::{Written, moved};
use quorate_base::database::{key_in, split};
use quorate_base::mutant::{self, Mutant};
use quorate_base::protection::{RESERVED_PREFIX, is_reserved};
use quorate_base::slot::slot_of_name;

/// Whether a key must stay although its database doesn't.
fn must_stay((database, name): (u16, &[u8]), arrangement: &Arrangement, rules: Rules) -> bool {
    !mutant::is(Mutant::ReservedKeysFlushed)
        && rules >= Rules::PROTECTED_KEYS
        && is_reserved(name)
        && arrangement.target(database) != Some(database)
}

impl Keyspace {
    /// The reserved keys that an arrangement affects, sorted. Feeds stay in any case.
    fn reserved(&self, arrangement: &Arrangement) -> Vec<Bytes> {
        let mut keys = Vec::new();
        for (number, database) in self.databases() {
            for key in database.slot(slot_of_name(RESERVED_PREFIX.as_bytes())) {
                if must_stay((number, key.name()), arrangement, self.rules) && Feed::of(key.value()).is_none()
                {
                    keys.push(key_in(number, &Bytes::copy_from_slice(key.name())));
                }
            }
        }
        keys.sort_unstable();
        keys
    }

    /// Feeds get the changes of whole databases first. After those, a consumer may have a key in either place, so both are deleted.
    pub(super) fn remove_reserved(&mut self, arrangement: &Arrangement) {
        for key in self.reserved(arrangement) {
            let (number, name) = split(&key);
            let removed = self
                .database_mut(number)
                .and_then(|database| database.remove(name));
            self.garbage.add(removed.flatten());
            for place in moved(&key, arrangement).iter().chain([&key]) {
                self.capture_deletion(place);
            }
        }
    }
}

impl Overlay<'_> {
    /// Removes or exchanges whole databases, except for their reserved keys.
    pub(crate) fn arrange_unreserved(&mut self, arrangement: &Arrangement) {
        self.unobserved(|view| {
            let buffered = view
                .writes
                .keys
                .keys()
                .filter(|key| must_stay(split(key), arrangement, view.rules()));
            let keys = view
                .base()
                .reserved(arrangement)
                .into_iter()
                .chain(buffered.cloned());
            let state = |key: &[u8]| view.get(key).map(|(value, expires)| (value.to_value(), expires));
            let states: BTreeMap<Bytes, Written> = keys.map(|key| (key.clone(), state(&key))).collect();
            view.arrange(arrangement);
            for swapped in states.keys().filter_map(|key| moved(key, arrangement)) {
                view.write(&swapped, None);
            }
            for (key, state) in states {
                view.write(&key, state);
            }
        });
    }
}
