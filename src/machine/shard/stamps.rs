//! Tells a transaction at its prepare which version its writes will have. Its gateway can then run the next transaction on these values,
//! and doesn't have to wait until the commit is applied and read them.
//!
//! ```text
//!  entry 7: prepare A ─▶ stamp: version 7      entry 8: commit A (version 7), prepare B if the version is 7 ─▶ stamp: version 8
//! ```
//!
//! The writes of a commit get the version of the entry that has prepared them: their keys have been locked since. They get that of the
//! commit's own entry only if a key already has the version, because an earlier request of the same entry wrote it, or if whole
//! databases change. So a version still stands for one value of a key, and a condition that relies on a wrong stamp fails.

use bytes::Bytes;

use super::{Applying, Intent, Shard};
use crate::digest::share_of;
use crate::keyspace::Value;
use crate::{Command, KeyContent, Rules, Writes};
use quorate_base::database::{LEDGERS, split};
use quorate_base::{Millis, Mutant, Reply, mutant};

/// What a shard has replied to [`Command::Stamp`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stamp {
    /// The version that the transaction's writes are expected to get.
    pub version: u64,
    /// A hash of each key that is set, with its value and expiry. Sorted.
    hashes: Vec<u64>,
}

impl Stamp {
    fn of(writes: &Writes, version: u64) -> Stamp {
        let hash = |(key, held): (&Bytes, &KeyContent)| Some(hash_of(key, held.as_ref()?, version));
        let mut hashes: Vec<u64> = writes.keys.iter().filter_map(hash).collect();
        hashes.sort_unstable();
        Stamp { version, hashes }
    }

    fn reply(&self) -> Reply {
        let words = std::iter::once(&self.version).chain(&self.hashes);
        Reply::bulk(words.flat_map(|word| word.to_le_bytes()).collect::<Vec<u8>>())
    }

    /// `None` if the command was not part of a prepare.
    #[must_use]
    pub fn from_reply(reply: &Reply) -> Option<Stamp> {
        let Reply::Bulk(bytes) = reply else { return None };
        let mut words = bytes.as_chunks().0.iter().map(|word| u64::from_le_bytes(*word));
        Some(Stamp {
            version: words.next()?,
            hashes: words.collect(),
        })
    }

    /// Whether the transaction gives the key exactly this value and expiry. A shard runs commands at another time than the gateway, so
    /// for example an expiry may differ.
    #[must_use]
    pub fn covers(&self, key: &[u8], held: &(Value, Option<Millis>)) -> bool {
        self.hashes
            .binary_search(&hash_of(key, held, self.version))
            .is_ok()
    }
}

fn hash_of(key: &[u8], (value, expires): &(Value, Option<Millis>), version: u64) -> u64 {
    share_of(key, *expires, version, value.hash())
}

/// Fills in the reply, if a prepare ends with [`Command::Stamp`].
pub(super) fn stamp(commands: &[Command], replies: &mut [Reply], writes: &Writes, version: u64) {
    if let (Some(Command::Stamp { .. }), Some(reply)) = (commands.last(), replies.last_mut()) {
        *reply = Stamp::of(writes, version).reply();
    }
}

impl Shard {
    /// The version that the writes of a committed attempt get; see the module.
    pub(super) fn version_for(&self, intent: &Intent, applying: &Applying) -> u64 {
        self.stamped_version(intent).unwrap_or(applying.version)
    }

    /// That version, unless it will be the one of the commit's entry.
    pub(crate) fn stamped_version(&self, intent: &Intent) -> Option<u64> {
        let prepared = intent.at + self.slots.ahead;
        (self.keyspace.rules >= Rules::STAMPS && self.is_unused(prepared, &intent.writes)).then_some(prepared)
    }

    /// Whether all keys that are written have lower versions. No condition names a ledger, so those don't count.
    fn is_unused(&self, version: u64, writes: &Writes) -> bool {
        if mutant::is(Mutant::VersionUsedTwice) {
            return true;
        }
        let is_lower = |key: &Bytes| {
            self.keyspace
                .get_versioned(key)
                .is_none_or(|(_, has)| has < version)
        };
        writes.databases.is_unchanged()
            && writes
                .keys
                .keys()
                .all(|key| is_lower(key) || split(key).0 >= LEDGERS)
    }

    /// Whether this replica shows that a key has changed after a transaction with the stamp `since`, which left it with `version`.
    #[must_use]
    pub fn has_changed(&self, key: &[u8], version: u64, since: u64) -> bool {
        let has_committed = self.head.last_write >= since && self.head.locks.owner(key).is_none();
        has_committed && self.version(key, self.head.time) != version
    }
}
