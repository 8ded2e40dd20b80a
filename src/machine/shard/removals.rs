//! Remembers when keys were last removed. A transaction that has read an absent key finds out with this whether the key existed in the
//! meantime. It may also hear of other keys, which `watching.rs` makes up for.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Rules, Writes};
use quorate_base::bounds::REMOVAL_BUCKETS;
use quorate_base::slot::slot_of;

/// The group of keys whose removals are recorded together with this one's. Under older rules it is the slot, so that all keys with the
/// same hash tag are in one.
#[must_use]
pub(crate) fn bucket_of(key: &[u8], rules: Rules) -> u16 {
    if rules < Rules::REMOVALS_BY_HASH {
        return slot_of(key);
    }
    (xxhash_rust::xxh3::xxh3_64(key) % REMOVAL_BUCKETS.get_u64()) as u16
}

/// The version of the last removal in each [bucket](bucket_of). Not kept by key, so that it has a bounded size.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Removals {
    /// Version of the last log entry that may have removed any key, for example with its whole database.
    all: u64,
    buckets: BTreeMap<u16, u64>,
}

impl Removals {
    /// Records the removals among the writes of the log entry `version`.
    pub(crate) fn note(&mut self, writes: &Writes, version: u64, rules: Rules) {
        let gone = writes.keys.iter().filter(|(_, write)| write.is_none());
        let buckets = gone.map(|(key, _)| bucket_of(key, rules));
        self.note_buckets(!writes.databases.is_unchanged(), buckets, version);
    }

    /// Records that keys of these buckets were removed. `any`: before that, keys of all buckets may have been.
    pub(crate) fn note_buckets(&mut self, any: bool, buckets: impl IntoIterator<Item = u16>, version: u64) {
        if any {
            self.all = version;
            self.buckets.clear();
        }
        self.buckets
            .extend(buckets.into_iter().map(|bucket| (bucket, version)));
        REMOVAL_BUCKETS.note_if(self.buckets.len() >= REMOVAL_BUCKETS.get());
    }

    /// Records that any key of these slots may have been removed.
    pub(crate) fn note_slots(&mut self, slots: impl IntoIterator<Item = u16>, version: u64, rules: Rules) {
        if rules < Rules::REMOVALS_BY_HASH {
            return self.note_buckets(false, slots, version);
        }
        self.note_buckets(true, [], version);
    }

    /// The version of the last removal in a key's bucket. 0: there was none.
    #[must_use]
    pub(crate) fn last(&self, key: &[u8], rules: Rules) -> u64 {
        self.buckets
            .get(&bucket_of(key, rules))
            .copied()
            .unwrap_or(self.all)
    }
}
