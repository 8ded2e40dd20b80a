//! `CLIENT PAUSE`: makes the commands of this node's clients wait, either all or only those that may write, until a timeout or
//! `CLIENT UNPAUSE`.
//!
//! The reply to `CLIENT PAUSE` comes when all requests that had begun before have finished. To find them all, a connection first marks
//! itself as running and then checks for a pause, while `CLIENT PAUSE` first sets the pause and then checks for running connections. With
//! `SeqCst`, at least one of the two sees the other.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

const NONE: u8 = 0;
const WRITES: u8 = 1;
const ALL: u8 = 2;

#[derive(Debug, Default)]
pub(crate) struct Pause {
    /// What is paused. Every command reads it. Written only while `until` is locked, and `NONE` if `until` is `None`.
    paused: AtomicU8,
    until: Mutex<Option<Instant>>,
    /// Notified when the pause is over.
    over: Notify,
    /// Notified when a connection finishes its requests during a pause, and when the pause is over.
    ended: Notify,
    /// Each connection that waits for the end of the pause has a clone.
    held: Arc<()>,
}

/// Counts how often a connection has begun and finished to run requests, so it is odd while requests run.
#[derive(Debug, Default)]
pub(crate) struct Runs(AtomicU64);

impl Runs {
    /// Must be called before checking for a pause.
    pub(crate) fn begin(&self) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }

    pub(crate) fn end(&self, pause: &Pause) {
        self.0.fetch_add(1, Ordering::SeqCst);
        if pause.paused.load(Ordering::SeqCst) != NONE {
            pause.ended.notify_waiters();
        }
    }

    pub(super) fn under_way(&self) -> Option<u64> {
        let count = self.0.load(Ordering::SeqCst);
        (count % 2 == 1).then_some(count)
    }
}

impl Pause {
    /// Starts a pause, or extends the current one, which never gets shorter or holds fewer commands.
    pub(crate) fn begin(&self, time: Duration, writes_only: bool) {
        let paused = if writes_only { WRITES } else { ALL };
        let mut until = self.until.lock();
        self.end_past(&mut until);
        let new = Instant::now().checked_add(time);
        *until = until.max(new);
        self.paused.fetch_max(paused, Ordering::SeqCst);
    }

    /// Waits until the requests that the connections `all` are running now have finished, or the pause is over. Later requests see the
    /// pause.
    pub(crate) async fn settled(&self, all: impl IntoIterator<Item = Arc<Runs>>) {
        let under_way = |runs: Arc<Runs>| runs.under_way().map(|count| (runs, count));
        let mut left: Vec<_> = all.into_iter().filter_map(under_way).collect();
        loop {
            let ended = self.ended.notified();
            left.retain(|(runs, count)| runs.under_way() == Some(*count));
            let until = *self.until.lock();
            let Some(until) = until.filter(|_| !left.is_empty()) else {
                return;
            };
            if tokio::time::timeout_at(until, ended).await.is_err() {
                return;
            }
        }
    }

    /// Ends the pause if its time is over. Must be called regularly, since requests run one by one while [`Pause::is_on`].
    pub(crate) fn end_if_over(&self) {
        self.end_past(&mut self.until.lock());
    }

    pub(crate) fn end(&self) {
        self.end_now(&mut self.until.lock());
    }

    fn end_past(&self, until: &mut Option<Instant>) {
        if until.is_some_and(|until| until <= Instant::now()) {
            self.end_now(until);
        }
    }

    fn end_now(&self, until: &mut Option<Instant>) {
        *until = None;
        self.paused.store(NONE, Ordering::Relaxed);
        self.over.notify_waiters();
        self.ended.notify_waiters();
    }

    /// Whether anything is paused. Costs one atomic load.
    #[must_use]
    pub(crate) fn is_on(&self) -> bool {
        self.paused.load(Ordering::SeqCst) != NONE
    }

    /// Whether a command has to wait. `may_write` says which kind it is.
    #[must_use]
    pub(crate) fn holds(&self, may_write: bool) -> bool {
        match self.paused.load(Ordering::SeqCst) {
            NONE => false,
            WRITES => may_write,
            _ => true,
        }
    }

    /// How many connections wait for the end of the pause.
    #[must_use]
    pub(crate) fn held(&self) -> usize {
        Arc::strong_count(&self.held) - 1
    }

    /// Waits until a command may run. `may_write` has the same meaning as in [`Pause::holds`].
    pub(crate) async fn pass(&self, may_write: bool) {
        let _held = Arc::clone(&self.held);
        loop {
            let over = self.over.notified();
            if !self.holds(may_write) {
                return;
            }
            let until = {
                let mut until = self.until.lock();
                self.end_past(&mut until);
                *until
            };
            if let Some(until) = until {
                // In either case the loop checks again.
                let _ = tokio::time::timeout_at(until, over).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_pause_waits_only_for_requests_that_run_when_it_begins() {
        let pause = Pause::default();
        let [ends, rests, again] = [(); 3].map(|()| Arc::new(Runs::default()));
        let all = || [&ends, &rests, &again].map(Arc::clone);
        ends.begin();
        again.begin();
        pause.begin(Duration::from_secs(9), true);
        let mut settled = Box::pin(pause.settled(all()));
        assert!(settled.as_mut().now_or_never().is_none());
        // A connection that begins again has seen the pause.
        again.end(&pause);
        again.begin();
        rests.begin();
        assert!(settled.as_mut().now_or_never().is_none(), "one is still running");
        ends.end(&pause);
        assert!(settled.now_or_never().is_some());
        let begun = Instant::now();
        pause.settled(all()).await;
        assert_eq!(
            begun.elapsed(),
            Duration::from_secs(9),
            "it doesn't wait longer than the pause"
        );
        pause.begin(Duration::from_secs(9), true);
        let mut ending = Box::pin(pause.settled(all()));
        assert!(ending.as_mut().now_or_never().is_none());
        let begun = Instant::now();
        pause.end();
        ending.await;
        assert_eq!(begun.elapsed(), Duration::ZERO, "the pause is over");
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_can_only_be_extended_and_the_next_one_starts_afresh() {
        let pause = Pause::default();
        pause.begin(Duration::from_millis(50), false);
        assert!(pause.holds(false));
        pause.begin(Duration::from_millis(20), true);
        tokio::time::advance(Duration::from_millis(40)).await;
        assert!(pause.holds(false), "the first pause still applies");
        tokio::time::advance(Duration::from_millis(20)).await;
        pause.begin(Duration::from_secs(3), true);
        assert!(!pause.holds(false) && pause.holds(true));
        tokio::time::advance(Duration::from_secs(4)).await;
        pause.end_if_over();
        assert!(!pause.is_on());
    }
}
