//! The values that this gateway's last transactions over several shards have left behind. The next ones on the same keys run on them at once:
//! at the shards the keys are still locked, and followers learn of the commit even later (`machine/shard/stamps.rs`).
//! Without these values, BullMQ with workers on all nodes finishes about a third fewer jobs a second.
//!
//! That includes whole copies of remote values. So the round trips for such a key are counted over consecutive batches, and one of them makes
//! a copy once that is cheaper (`executor/computed/dispatch.rs`).
//!
//! Like all values that a run reads, they only count if their conditions hold at its commit.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use quorate_base::bounds::{COPIED_VALUE_BYTES_MAX, COPIES_BYTES_MAX, RECENT_KEYS_MAX};
use quorate_host::free;
use quorate_machine::key_table::KeyTable;
use quorate_machine::keyspace::Garbage;
use quorate_txn::Stamped;

/// How long a value is kept. By then the replicas have it.
const LASTS: Duration = Duration::from_millis(100);

/// The largest remote value that is copied for the sake of later batches: 16 MiB. That takes about half of the time that a batch gives a job.
pub(crate) fn kept_copy_bytes_max() -> usize {
    512 * COPIED_VALUE_BYTES_MAX.get()
}

#[derive(Debug, Default)]
pub(crate) struct Recent {
    keys: Mutex<KeyTable<Bytes, (Stamped, Instant)>>,
    /// The keys whose values were remote just now, with what the last batches have spent on round trips for them.
    spent: Mutex<KeyTable<Bytes, (usize, Instant)>>,
}

/// The weight of a value that is too large to be fetched for each batch. 0 for others.
fn large_bytes(stamped: &Stamped) -> usize {
    let weight = stamped.held.as_ref().map_or(0, |(value, _)| value.weight());
    if weight > COPIED_VALUE_BYTES_MAX.get() {
        weight
    } else {
        0
    }
}

impl Recent {
    #[must_use]
    pub(crate) fn get(&self, key: &[u8]) -> Option<Stamped> {
        self.keys.lock().get(key).map(|(stamped, _)| stamped.clone())
    }

    /// Stores what a transaction has left behind. Forgets the keys with `None`.
    pub(crate) fn note(&self, changes: impl IntoIterator<Item = (Bytes, Option<Stamped>)>) {
        let (until, mut garbage) = (Instant::now() + LASTS, Garbage::default());
        let mut keys = self.keys.lock();
        for (key, stamped) in changes {
            let is_similar = stamped.as_ref().is_some_and(|stamped| stamped.is_similar);
            let old = match stamped.filter(|_| !RECENT_KEYS_MAX.is_reached(keys.len())) {
                Some(stamped) => keys.insert(key, (stamped, until)),
                None => keys.remove(&key),
            };
            if let (Some((value, _)), false) = (old.and_then(|(old, _)| old.held), is_similar) {
                garbage.add_value(value);
            }
        }
        drop(keys);
        if !garbage.is_empty() {
            free(garbage);
        }
    }

    pub(crate) fn forget<'a>(&self, keys: impl Iterator<Item = &'a Bytes>) {
        if !self.keys.lock().is_empty() {
            self.note(keys.map(|key| (key.clone(), None)));
        }
    }

    /// Forgets the small ones among the values of a batch that has lost. A leader may yet confirm the versions of the others.
    pub(crate) fn doubt<'a>(&self, keys: impl Iterator<Item = &'a Bytes>) {
        let is_small = |key: &&Bytes| self.get(key).is_some_and(|stamped| large_bytes(&stamped) == 0);
        self.forget(Vec::from_iter(keys.filter(is_small)).into_iter());
    }

    pub(crate) fn was_remote(&self, key: &[u8]) -> bool {
        self.spent.lock().contains_key(key)
    }

    pub(crate) fn note_remote(&self, key: &Bytes) {
        let until = Instant::now() + LASTS;
        self.spent.lock().entry(key.clone()).or_insert((0, until)).1 = until;
    }

    pub(crate) fn spent_on(&self, key: &[u8]) -> usize {
        self.spent.lock().get(key).map_or(0, |(bytes, _)| *bytes)
    }

    pub(crate) fn note_spent(&self, spent: BTreeMap<Bytes, usize>) {
        for (key, bytes) in spent.into_iter().take(RECENT_KEYS_MAX.get()) {
            self.spent.lock().insert(key, (bytes, Instant::now() + LASTS));
        }
    }

    /// Forgets the values that have been kept for long enough, as long as the node runs.
    pub(crate) async fn tidy(self: Arc<Self>) {
        loop {
            tokio::time::sleep(LASTS).await;
            self.forget(self.old().iter());
            // Without the counts, no further copies are made. Larger values are shared with a replica here, since no batch copies them.
            let weights = Vec::from_iter(self.keys.lock().values().map(|(stamped, _)| large_bytes(stamped)));
            let copied: usize = weights
                .into_iter()
                .filter(|bytes| *bytes <= kept_copy_bytes_max())
                .sum();
            let (has_room, now) = (copied < COPIES_BYTES_MAX.get(), Instant::now());
            self.spent.lock().retain(|_, (_, until)| has_room && *until > now);
        }
    }

    fn old(&self) -> Vec<Bytes> {
        let (keys, now) = (self.keys.lock(), Instant::now());
        let old = keys.iter().filter(|(_, (_, until))| *until <= now);
        old.map(|(key, _)| key.clone()).collect()
    }
}
