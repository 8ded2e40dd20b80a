//! A replica's promise to keep its vote. Whoever votes, stands for election or follows another leader stores a vote first. So the log
//! store keeps the promise, by delaying that.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use super::PROMISE;
use quorate_base::{Mutant, mutant};

#[derive(Default)]
pub(crate) struct Promises(Mutex<State>);

#[derive(Default)]
struct State {
    /// When the last promise ends.
    until: Option<Instant>,
    /// Another vote is about to be stored.
    is_changing: bool,
    /// The leader hands over, and gives no promise before this time.
    suspended: Option<Instant>,
}

impl State {
    fn is_willing(&self) -> bool {
        !self.is_changing && self.suspended.is_none_or(|until| until <= Instant::now())
    }
}

/// Lets promises be given again when it is dropped.
pub(crate) struct VoteChange<'a>(&'a Promises);

impl Drop for VoteChange<'_> {
    fn drop(&mut self) {
        let mut state = self.0.0.lock();
        (state.is_changing, state.suspended) = (false, None);
    }
}

impl Promises {
    /// Takes over the promise that an earlier replica on this node may have given just before it ended.
    pub(crate) fn inherit(&self) {
        if !mutant::is(Mutant::LeaseForgottenAtRestart) {
            self.0.lock().until = Some(Instant::now() + PROMISE);
        }
    }

    /// False while the vote changes, or is about to.
    pub(crate) fn is_willing(&self) -> bool {
        self.0.lock().is_willing()
    }

    /// Promises to keep the vote. `holds` tells whether the journal has that vote.
    pub(super) fn give(&self, holds: impl FnOnce() -> bool) -> bool {
        let mut state = self.0.lock();
        let gives = state.is_willing() && holds();
        if gives {
            state.until = Some(Instant::now() + PROMISE);
        }
        gives
    }

    /// Waits until all promises have ended. The caller may then store another vote, while it holds the result.
    pub(crate) async fn end(&self) -> VoteChange<'_> {
        let until = {
            let mut state = self.0.lock();
            state.is_changing = true;
            state.until
        };
        let change = VoteChange(self);
        if let Some(until) = until.filter(|until| *until > Instant::now())
            && !mutant::is(Mutant::LeaseOutlivesLeader)
        {
            sleep_until(until).await;
        }
        change
    }

    /// Gives no promise until the vote changes, or `longer` after the last one has ended. Returns when that ends, or `None` if promises
    /// were suspended already.
    pub(crate) fn suspend(&self, longer: Duration) -> Option<Instant> {
        let (mut state, now) = (self.0.lock(), Instant::now());
        if !state.is_willing() {
            return None;
        }
        let ends = state.until.map_or(now, |until| until.max(now));
        state.suspended = Some(ends + longer);
        Some(ends)
    }
}

#[cfg(test)]
mod tests {
    use futures::poll;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_vote_changes_only_after_the_last_promise_and_none_is_given_meanwhile() {
        let (promises, begun) = (Promises::default(), Instant::now());
        assert!(!promises.give(|| false));
        drop(promises.end().await);
        assert_eq!(begun.elapsed(), Duration::ZERO);
        assert!(promises.give(|| true));
        let mut ending = Box::pin(promises.end());
        assert!(poll!(&mut ending).is_pending());
        assert!(!promises.give(|| true));
        let change = ending.await;
        assert!(begun.elapsed() >= PROMISE);
        assert!(!promises.give(|| true));
        drop(change);
        assert!(promises.give(|| true));
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_whose_handover_fails_gives_promises_again() {
        let promises = Promises::default();
        assert!(promises.give(|| true));
        assert_eq!(promises.suspend(PROMISE), Some(Instant::now() + PROMISE));
        assert_eq!(promises.suspend(PROMISE), None);
        assert!(!promises.give(|| true));
        tokio::time::advance(2 * PROMISE).await;
        assert!(promises.give(|| true));
    }
}
