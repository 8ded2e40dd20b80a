//! Counters of a replica, mostly for `INFO`. They aren't part of the replicated state: replicas differ in them, and digests and snapshots leave
//! them out.

use std::sync::atomic::AtomicU64;

use quorate_base::measures::Count;

/// The counters of one replica.
#[derive(Debug, Default)]
pub struct Tally {
    /// Existing keys that this replica's reads have looked up.
    pub hits: Count,
    /// Absent keys that this replica's reads have looked up.
    pub misses: Count,
    /// Expired keys that were removed.
    pub expired: Count,
    /// Keys that were removed to free memory.
    pub evicted: Count,
    /// Requests that had to wait because transactions had locked their keys.
    pub waits: Count,
    /// Attempts of transactions that were refused for the same reason, because waiting could have led to a deadlock.
    pub refused: Count,
    /// The size of the largest result that has had to wait for room, until the node's evictor takes note of it.
    pub deferred: AtomicU64,
}

impl Tally {
    /// Sets all counters to zero.
    pub fn reset(&self) {
        let all = [&self.hits, &self.misses, &self.expired, &self.evicted];
        for count in all.into_iter().chain([&self.waits, &self.refused]) {
            count.reset();
        }
    }
}
