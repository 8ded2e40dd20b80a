//! Counts what waits for the flusher. Queueing never blocks or fails, since openraft would stop the replica. Instead, new log entries are
//! refused at their source while the backlog is full.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use quorate_base::limits::{ENTRY_BYTES_MAX, JOURNAL_QUEUE_MAX};

/// A disk has stalled if a write or sync takes this long.
pub(super) const STALL: Duration = Duration::from_secs(3);
/// The limit while the disk works. A few of the largest entries must not make other writes fail.
const BYTES_MAX: usize = 3 * ENTRY_BYTES_MAX;
const STALLED_BYTES_MAX: usize = 32 << 20;

#[derive(Debug, Default)]
pub(super) struct Backlog {
    ops: AtomicUsize,
    bytes: AtomicUsize,
}

impl Backlog {
    pub(crate) fn add(&self, bytes: usize) {
        self.ops.fetch_add(1, Ordering::Relaxed);
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn remove(&self, bytes: usize) {
        self.ops.fetch_sub(1, Ordering::Relaxed);
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    pub(crate) fn is_full(&self, is_stalled: impl FnOnce() -> bool) -> bool {
        let bytes = self.bytes.load(Ordering::Relaxed);
        self.ops.load(Ordering::Relaxed) >= JOURNAL_QUEUE_MAX
            || bytes > BYTES_MAX
            || bytes > STALLED_BYTES_MAX && is_stalled()
    }
}
