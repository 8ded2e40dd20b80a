//! Counts what waits for the flusher. Queueing never blocks or fails, since openraft would stop the replica. Instead, new log entries are
//! refused at their source while the backlog is full.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use quorate_base::bounds::{JOURNAL_QUEUE_BYTES_MAX, JOURNAL_QUEUE_MAX, JOURNAL_STALLED_BYTES_MAX};

/// A disk has stalled if a write or sync takes this long.
pub(super) const STALL: Duration = Duration::from_secs(3);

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
        JOURNAL_QUEUE_MAX.is_reached(self.ops.load(Ordering::Relaxed))
            || JOURNAL_QUEUE_BYTES_MAX.is_exceeded(bytes)
            || JOURNAL_STALLED_BYTES_MAX.note_if(bytes > JOURNAL_STALLED_BYTES_MAX.get() && is_stalled())
    }
}
