//! Tracks which entries of a group's log are on this node's disk, and since when.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use quorate_base::bounds::SYNCS_KEPT;

/// The longest wait for a sync. A slower one leaves enough time to apply entries meanwhile.
const WAIT_MAX: Duration = Duration::from_millis(2);

#[derive(Debug, Default)]
pub(crate) struct Syncs {
    state: Mutex<State>,
    has_ended: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// The last index of each of the newest appends that are on disk.
    ended: VecDeque<(u64, Instant)>,
    /// The number of appends that are on their way to the disk, and since when there have been any.
    under_way: Option<(usize, Instant)>,
}

impl Syncs {
    /// Records that an append is on its way to the disk.
    pub(crate) fn begin(&self) {
        self.state
            .lock()
            .under_way
            .get_or_insert_with(|| (0, Instant::now()))
            .0 += 1;
    }

    /// Records that the disk has the log up to this index now.
    pub(crate) fn note(&self, index: u64) {
        let mut state = self.state.lock();
        if SYNCS_KEPT.is_reached(state.ended.len()) {
            state.ended.pop_front();
        }
        state.ended.push_back((index, Instant::now()));
        state.under_way = state
            .under_way
            .and_then(|(count, since)| (count > 1).then(|| (count - 1, since)));
        drop(state);
        self.has_ended.notify_waiters();
    }

    /// When the disk had this entry. `None`: it doesn't have it yet.
    pub(super) fn when(&self, index: u64) -> Option<Instant> {
        let ended = &self.state.lock().ended;
        ended.iter().find(|(last, _)| *last >= index).map(|(_, at)| *at)
    }

    /// Lets a follower acknowledge an append before it applies the entries whose commit that append has told. Clients wait only for the
    /// acknowledgement. The limit counts from when the disk became busy, so a steady stream of appends can't make the state fall behind.
    pub(super) async fn yield_to_append(&self) {
        let has_ended = self.has_ended.notified();
        let until = self.state.lock().under_way.map(|(_, since)| since + WAIT_MAX);
        if let Some(until) = until.filter(|&until| Instant::now() < until)
            && timeout_at(until, has_ended).await.is_ok()
        {
            // The answer passes through openraft and the link's writer. tokio runs them before it resumes this task.
            tokio::task::yield_now().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, poll};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn entries_wait_for_a_sync_but_not_for_a_disk_that_stays_busy() {
        let (syncs, began) = (Syncs::default(), Instant::now());
        let waits = || syncs.yield_to_append().now_or_never().is_none();
        assert!(!waits());

        syncs.begin();
        let mut waiting = Box::pin(syncs.yield_to_append());
        assert!(poll!(&mut waiting).is_pending());
        syncs.note(1);
        waiting.await;
        assert_eq!((began.elapsed(), waits()), (Duration::ZERO, false));

        syncs.begin();
        syncs.yield_to_append().await;
        assert_eq!(began.elapsed(), WAIT_MAX);
        syncs.begin();
        syncs.note(2);
        assert!(!waits());
    }
}
