//! Tracks which entries of a group's log are on this node's disk, and since when.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

/// Appends to a log whose end is remembered. Few entries are under way at a time.
const SYNCS_KEPT: usize = 16;
/// The longest wait for a sync. A slower one leaves enough time to apply an entry meanwhile.
const WAIT_MAX: Duration = Duration::from_millis(1);
/// After a sync, the answer passes through openraft and the link's writer, which yields once itself.
const TURNS_TO_ANSWER: usize = 3;

#[derive(Debug, Default)]
pub(crate) struct Syncs {
    /// The last index of each of the newest appends that are on disk.
    ended: Mutex<VecDeque<(u64, Instant)>>,
    /// The last index of the newest append.
    begun: AtomicU64,
    has_ended: Notify,
}

impl Syncs {
    /// Records that the log up to this index is on its way to the disk.
    pub(crate) fn begin(&self, index: u64) {
        self.begun.store(index, Ordering::Relaxed);
    }

    /// Records that the disk has the log up to this index now.
    pub(crate) fn note(&self, index: u64) {
        let mut ended = self.ended.lock();
        if ended.len() == SYNCS_KEPT {
            ended.pop_front();
        }
        ended.push_back((index, Instant::now()));
        drop(ended);
        self.has_ended.notify_waiters();
    }

    /// When the disk had this entry. `None`: it doesn't have it yet.
    pub(super) fn when(&self, index: u64) -> Option<Instant> {
        let ended = self.ended.lock();
        ended.iter().find(|(last, _)| *last >= index).map(|(_, at)| *at)
    }

    /// Lets a follower acknowledge the append behind this entry before it applies the entry. That append has brought the commit index, and
    /// clients wait only for the acknowledgement. At most one entry waits for each sync, so the state can't fall behind.
    pub(super) async fn yield_to_next_append(&self, index: u64) {
        let has_ended = self.has_ended.notified();
        let is_last_on_disk = self.ended.lock().back().is_some_and(|(last, _)| *last == index);
        if is_last_on_disk
            && self.begun.load(Ordering::Relaxed) > index
            && timeout(WAIT_MAX, has_ended).await.is_ok()
        {
            for _ in 0..TURNS_TO_ANSWER {
                tokio::task::yield_now().await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, poll};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_the_last_entry_on_disk_waits_for_the_next_sync_and_not_for_long() {
        let (syncs, began) = (Syncs::default(), Instant::now());
        let waits = |index| syncs.yield_to_next_append(index).now_or_never().is_none();
        syncs.begin(5);
        syncs.note(5);
        assert!(!waits(5), "no append follows");
        syncs.begin(7);
        assert_eq!([4, 5, 6].map(waits), [false, true, false]);

        let mut waiting = Box::pin(syncs.yield_to_next_append(5));
        assert!(poll!(&mut waiting).is_pending());
        syncs.note(7);
        waiting.await;
        assert_eq!(began.elapsed(), Duration::ZERO);

        syncs.begin(8);
        syncs.yield_to_next_append(7).await;
        assert_eq!(began.elapsed(), WAIT_MAX, "the disk hangs");
    }
}
