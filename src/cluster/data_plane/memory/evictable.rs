//! Tells how much of a node's memory may be evicted, and has its shards count that again when the settings change.

use std::time::Duration;

use super::Memory;
use crate::rpc::router::Router;
use quorate_machine::{Amount, Eviction};
use quorate_raft::Group;

/// A step holds its shard's lock, for some tenths of a millisecond.
const STEP_KEYS: usize = 4096;
const STEP_PAUSE: Duration = Duration::from_millis(1);

/// The keys of a replica that may be evicted.
pub(super) fn evictable_of(group: &Group, eviction: &Eviction) -> Amount {
    let amount = group.peek(|machine| Some(machine.as_shard()?.keyspace().evictable(eviction)));
    amount.unwrap_or_default()
}

impl Memory {
    /// The bytes of these replicas that may be evicted.
    pub(crate) fn evictable(&self, groups: &[Group]) -> u64 {
        let eviction = self.inner.settings.eviction();
        groups
            .iter()
            .map(|group| evictable_of(group, &eviction).bytes)
            .sum()
    }

    /// Takes a step in the first shard that has keys to count. Returns whether there was one.
    pub(super) fn count_some(&self, groups: &[Group]) -> bool {
        let eviction = self.inner.settings.eviction();
        let counts = |group: &Group| group.tend(|shard| shard.count_evictable(&eviction, STEP_KEYS));
        groups.iter().any(|group| counts(group) == Some(true))
    }

    /// Finishes each count that [`Memory::tend`] begins.
    pub(super) async fn finish_counts(self, router: Router) {
        loop {
            self.inner.counting.notified().await;
            while self.count_some(&router.groups()) {
                tokio::time::sleep(STEP_PAUSE).await;
            }
        }
    }
}
