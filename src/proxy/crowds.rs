//! Notices when many writes wait at one leader. Most of a small write's cost is parsing it and keeping its session, which any node can do.
//! So from then on, the leader shares such writes with its followers that lead nothing, which pass them on in bundles.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// With so many open writes, the followers' bundles are large enough to pay, and each write waits for longer than one more hop takes.
const CROWD: usize = 32;
/// A crowd counts for this long, so that connections don't keep changing their nodes.
const LASTS: Duration = Duration::from_secs(2);

/// The small writes to the shards of one leader, through whichever node they go.
#[derive(Default)]
pub(crate) struct Crowd {
    open: AtomicUsize,
    until: Mutex<Option<Instant>>,
}

/// Counts a write as open until it is dropped.
pub(crate) struct OpenWrite(Arc<Crowd>);

impl Crowd {
    /// Also returns whether the leader is crowded.
    pub(crate) fn join(self: &Arc<Self>, now: Instant) -> (OpenWrite, bool) {
        let mut until = self.until.lock();
        if self.open.fetch_add(1, Ordering::Relaxed) >= CROWD {
            *until = Some(now + LASTS);
        }
        (
            OpenWrite(Arc::clone(self)),
            until.is_some_and(|until| now < until),
        )
    }
}

impl Drop for OpenWrite {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Ordering::Relaxed);
    }
}
