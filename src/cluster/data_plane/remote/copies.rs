//! Bounds the memory for whole copies of remote values, which a cross-shard `RENAME` needs, however many clients send one.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

use quorate_base::bounds::COPIES_BYTES_MAX;

/// Bytes for each permit of the semaphore.
const PIECE_BYTES: usize = 1 << 10;

/// A run's share of its node's memory for copies. It is released when the last clone is dropped.
#[derive(Clone)]
pub(crate) struct Copies {
    all: Arc<Semaphore>,
    own: Arc<Mutex<Option<OwnedSemaphorePermit>>>,
}

/// The memory of a node, of which nothing is taken.
impl Default for Copies {
    fn default() -> Copies {
        Copies {
            all: Arc::new(Semaphore::new(COPIES_BYTES_MAX.get() / PIECE_BYTES)),
            own: Arc::default(),
        }
    }
}

fn pieces(bytes: usize) -> u32 {
    (bytes.min(COPIES_BYTES_MAX.get()) / PIECE_BYTES) as u32
}

impl Copies {
    /// An empty share of the same memory.
    pub(crate) fn for_run(&self) -> Copies {
        Copies {
            all: Arc::clone(&self.all),
            own: Arc::default(),
        }
    }

    /// Whether the run may make a copy of this size at once. One that has a copy always may, since two runs could wait for each other.
    pub(crate) fn try_add(&self, bytes: usize) -> bool {
        let mut own = self.own.lock();
        match (
            Arc::clone(&self.all).try_acquire_many_owned(pieces(bytes)),
            &mut *own,
        ) {
            (Ok(more), Some(own)) => own.merge(more),
            (Ok(more), None) => *own = Some(more),
            (Err(_), _) => COPIES_BYTES_MAX.note_reached(),
        }
        own.is_some()
    }

    /// As [`Copies::try_add`], but waits for other runs until the deadline.
    pub(crate) async fn add(&self, bytes: usize, deadline: Instant) -> bool {
        if self.try_add(bytes) {
            return true;
        }
        let taken = timeout_at(deadline, Arc::clone(&self.all).acquire_many_owned(pieces(bytes))).await;
        let mut own = self.own.lock();
        *own = taken.ok().and_then(Result::ok);
        own.is_some()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_run_waits_for_its_first_copy_and_never_for_further_ones() {
        let (node, most) = (Copies::default(), COPIES_BYTES_MAX.get());
        let (first, second) = (node.for_run(), node.for_run());
        assert!(first.try_add(2 * most) && first.try_add(most));
        let soon = || Instant::now() + Duration::from_secs(1);
        assert!(!second.add(most / 2, soon()).await);
        COPIES_BYTES_MAX.assert_reached();
        let (has_room, ()) = tokio::join!(second.add(most / 2, soon()), async { drop(first) });
        assert!(has_room && node.for_run().try_add(most / 2));
    }
}
