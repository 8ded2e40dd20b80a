//! The values that this gateway's last transactions over several shards have left behind. The next ones on the same keys run on them at once:
//! at the shards the keys are still locked, and followers learn of the commit even later (`machine/shard/stamps.rs`).
//! Without these values, BullMQ with workers on all nodes finishes about a third fewer jobs a second.
//!
//! Like all values that a run reads, they only count if their conditions hold at its commit.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use quorate_base::bounds::RECENT_KEYS_MAX;
use quorate_host::free;
use quorate_machine::key_table::KeyTable;
use quorate_machine::keyspace::Garbage;
use quorate_txn::Stamped;

/// How long a value is kept. By then the replicas have it.
const LASTS: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(crate) struct Recent {
    keys: Mutex<KeyTable<Bytes, (Stamped, Instant)>>,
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

    /// Forgets the values that have been kept for long enough, as long as the node runs.
    pub(crate) async fn tidy(self: Arc<Self>) {
        loop {
            tokio::time::sleep(LASTS).await;
            self.forget(self.old().iter());
        }
    }

    fn old(&self) -> Vec<Bytes> {
        let (keys, now) = (self.keys.lock(), Instant::now());
        let old = keys.iter().filter(|(_, (_, until))| *until <= now);
        old.map(|(key, _)| key.clone()).collect()
    }
}
