//! Notices keys that may have expired in the cluster before a change for them arrived.
//!
//! Once keys have their true expiry, the cluster expires them by its own clock, while changes come with a delay. A session that is prolonged
//! in its last moment would be lost. Such keys are copied again at the switch.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::changes::Change;
use crate::base::Millis;

/// Later expiries aren't remembered, to save memory: the switch usually comes before them.
const HORIZON_MS: Millis = 3_600_000;
/// By how much the cluster's clock may be ahead of the import's.
const SKEW_MS: Millis = 1000;

#[derive(Default)]
pub(crate) struct Lapses {
    /// When keys expire in the cluster, by a hash of database and name.
    due: HashMap<u64, Millis>,
    /// The first expiry that isn't in `due`. Once that has passed, any key that isn't there may have lapsed.
    forgotten_from: Option<Millis>,
    /// Keys that may be wrong.
    pub late: BTreeSet<(u16, Bytes)>,
}

fn hash(database: u16, key: &[u8]) -> u64 {
    xxh3_64_with_seed(key, database.into())
}

impl Lapses {
    pub(crate) fn expires(&mut self, database: u16, key: &[u8], at: Millis, now: Millis) {
        if at < now + HORIZON_MS {
            self.due.insert(hash(database, key), at);
        } else {
            self.due.remove(&hash(database, key));
            self.forgotten_from = Some(self.forgotten_from.map_or(at, |first| first.min(at)));
        }
    }

    /// Notes a change that was applied no later than `now`.
    pub(crate) fn applied(&mut self, change: &Change, now: Millis) {
        let keys = change.keys();
        if change.is_any(&["DEL", "UNLINK"]) {
            for (database, key) in keys {
                self.due.remove(&hash(database, key));
                self.late.remove(&(database, key.clone()));
            }
            return;
        }
        // These take the expiry to another key.
        let passes_on = change.is_any(&["RENAME", "RENAMENX", "COPY", "MOVE"]);
        let is_late = |&(database, key): &(u16, &Bytes)| {
            let due = self.due.get(&hash(database, key));
            let is_over = |&at: &Millis| at <= now + SKEW_MS;
            due.map_or(self.forgotten_from.as_ref().is_some_and(is_over), |at| {
                passes_on || is_over(at)
            }) || self.late.contains(&(database, key.clone()))
        };
        if keys.iter().any(is_late) {
            let names = keys
                .iter()
                .map(|&(database, key)| (database, Bytes::copy_from_slice(key)));
            self.late.extend(names);
        }
        if let Some(at) = expiry(change) {
            for (database, key) in keys {
                self.expires(database, key, at, now);
            }
        }
    }
}

/// The time at which a change lets its keys expire.
fn expiry(change: &Change) -> Option<Millis> {
    let words = &change.command;
    let at = if change.is_any(&["PEXPIREAT", "RESTORE"]) {
        words.get(2)
    } else if change.is_any(&["SET", "MSETEX"]) {
        let option = words
            .windows(2)
            .skip(3)
            .rfind(|pair| pair[0].eq_ignore_ascii_case(b"PXAT"));
        option.map(|pair| &pair[1])
    } else {
        None
    };
    std::str::from_utf8(at?).ok()?.parse().ok().filter(|&at| at > 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::import::target::command;

    #[test]
    fn only_keys_that_were_changed_after_their_expiry_are_late() {
        let mut lapses = Lapses::default();
        for (now, line, late) in [
            (0, "SET a 1 PXAT 5000", ""),
            (0, "PEXPIREAT b 5000", ""),
            (1000, "PEXPIREAT a 9000", ""),
            (6000, "INCR a", ""),
            (6000, "PEXPIREAT b 20000", "b"),
            (6000, "SUNIONSTORE c b", "bc"),
            (6000, "DEL b", "c"),
            (6000, "RENAME a d", "acd"),
            (6000, "SET e 1 PXAT 4000000", "acd"),
            (3_000_000, "INCR e", "acd"),
            (4_000_000, "PEXPIREAT e 9000000", "acde"),
        ] {
            let command = command(&line.split(' ').collect::<Vec<_>>());
            lapses.applied(&Change { database: 0, command }, now);
            let found: Vec<u8> = lapses.late.iter().map(|(_, key)| key[0]).collect();
            assert_eq!(found, late.as_bytes(), "{line}");
        }
    }
}
