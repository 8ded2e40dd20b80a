//! What the memory limit (`cluster/memory/mod.rs`) needs from consensus: [`Admission`] puts evictions in front of a log entry's requests,
//! and [`Used`] counts the bytes that the node's replicas hold.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate_base::GroupId;
use quorate_machine::{Body, Machine, Request};

/// Adds requests to log entries.
pub trait Admission: Send + Sync {
    /// Returns what the next log entry has to do before `requests`. The leader calls this for each entry while it holds the state's
    /// lock, so it must not block.
    fn before(&self, group: GroupId, machine: &Machine, requests: &[Request]) -> Vec<Body>;
}

/// Bytes of the keys and values in all replicas of a node. Clones share the counters.
#[derive(Debug, Clone, Default)]
pub struct Used(Arc<Bytes>);

#[derive(Debug, Default)]
struct Bytes {
    now: AtomicU64,
    peak: AtomicU64,
}

impl Used {
    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.now.load(Ordering::Relaxed)
    }

    /// The largest value of [`Used::get`] since the node started.
    #[must_use]
    pub fn peak(&self) -> u64 {
        self.0.peak.load(Ordering::Relaxed)
    }

    /// Records that a replica's size has changed from `before` to `now` bytes.
    pub(super) fn change(&self, before: u64, now: u64) {
        let change = now.wrapping_sub(before);
        let all = self
            .0
            .now
            .fetch_add(change, Ordering::Relaxed)
            .wrapping_add(change);
        self.0.peak.fetch_max(all, Ordering::Relaxed);
    }
}
