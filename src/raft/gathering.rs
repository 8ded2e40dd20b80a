//! Delays a group's next log entry for a moment, so that the clients that were just answered can have their next requests in it.
//!
//! ```text
//!  without: the clients split into two halves, which are in alternate entries
//!  with:    all are in each entry; it has twice the requests, and costs about the same
//! ```
//!
//! When a group's last entry under way is done, the proposer waits before it takes further requests. The wait ends as soon as
//!
//! - nine tenths of the recent maximum of concurrent requests are there. All groups of the node are counted together, since a client's
//!   next request often goes to another group.
//! - it has lasted as long as the entry took (3 ms at the most). A late request notices that before the timer does.
//!
//! A single client has nobody to wait for, so it needs no timer. After waits that gained nothing, more and more entries
//! aren't delayed.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::lulls::{Lulls, Stage};
use quorate_base::Backoff;

/// The longest wait. tokio's timers round it up to its next millisecond.
const TIMEOUT_MAX: Duration = Duration::from_millis(3);
/// With so many requests present, waits go on even if they miss some: the clients of other nodes rarely all return in time. With fewer, the
/// processor has time to spare, and a wait in vain only adds latency.
const LOADED: usize = 6;
/// An entry with this many requests isn't delayed: waiting for more would leave disk and processors idle, which costs more than another
/// entry. With 64 clients, a limit of 4 costs 17 % of SETs; 8, 16, 48 and 64 make no clear difference.
const ENOUGH: usize = 24;

/// Decides how long groups wait for further requests. All groups of a node share one.
#[derive(Default)]
pub struct Gathering {
    state: Mutex<State>,
    /// Wakes all groups that wait.
    over: Notify,
    /// The shorter wait that precedes every entry.
    pub lulls: Arc<Lulls>,
}

#[derive(Default)]
struct State {
    /// Requests that the node's groups have not answered yet.
    present: usize,
    /// The recent maximum of `present`.
    most: usize,
    /// Set during a wait: the first request after this time ends it.
    until: Option<Instant>,
    backoff: Backoff,
}

/// Counts one or more requests as present until it is dropped.
pub(crate) struct Presence {
    gathering: Arc<Gathering>,
    count: usize,
}

impl Gathering {
    #[cfg(test)]
    pub(crate) fn come(self: &Arc<Self>) -> Presence {
        self.come_as(1)
    }

    /// Counts a new request, which stands for those of `count` clients. It may end a wait.
    #[must_use]
    pub(crate) fn come_as(self: &Arc<Self>, count: usize) -> Presence {
        self.lulls.note_input(Stage::Entries, count);
        let mut state = self.state.lock();
        state.present += count;
        state.most = state.most.max(state.present);
        if state
            .until
            .is_some_and(|until| state.complete() || Instant::now() >= until)
        {
            self.end(&mut state);
        }
        Presence {
            gathering: Arc::clone(self),
            count,
        }
    }

    #[cfg(test)]
    pub fn present(&self) -> usize {
        self.state.lock().present
    }

    /// Waits for further requests; see the module for how long. `waiting` is how many clients the group has for its next entry, and `took` how
    /// long the last entry took.
    pub(crate) async fn gather(&self, waiting: usize, took: Duration) {
        if waiting >= ENOUGH {
            return;
        }
        let (over, mine) = {
            let mut state = self.state.lock();
            if state.most <= 1 || state.complete() || state.backoff.skips() {
                return;
            }
            let until = Instant::now() + took.min(TIMEOUT_MAX);
            // Created under the lock: `end` wakes only those that exist when it is called.
            (self.over.notified(), *state.until.get_or_insert(until))
        };
        if timeout_at(mine, over).await.is_err() {
            let mut state = self.state.lock();
            if state.until == Some(mine) {
                self.end(&mut state);
            }
        }
    }

    fn end(&self, state: &mut State) {
        if state.until.take().is_none() {
            return;
        }
        state.backoff.note(state.complete() || state.present >= LOADED);
        if !state.complete() {
            state.most = state.present;
        }
        self.over.notify_waiters();
    }
}

impl State {
    /// Whether about as many requests are present as recently. Nine tenths are enough, because some clients are always late.
    fn complete(&self) -> bool {
        self.present * 10 >= self.most * 9
    }
}

impl Presence {
    /// Takes over the requests that `other` counts.
    pub(crate) fn add(&mut self, mut other: Presence) {
        self.count += std::mem::take(&mut other.count);
    }
}

impl Drop for Presence {
    fn drop(&mut self) {
        if self.count > 0 {
            self.gathering.state.lock().present -= self.count;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::poll;
    use tokio::time::advance;

    use super::*;

    const TOOK: Duration = Duration::from_micros(600);
    const ROUNDED: Duration = Duration::from_millis(2);

    fn come(gathering: &Arc<Gathering>, count: usize) -> Vec<Presence> {
        (0..count).map(|_| gathering.come()).collect()
    }

    /// A recent maximum of 20 requests, of which 16 are present.
    fn sixteen_of_twenty() -> (Arc<Gathering>, Vec<Presence>) {
        let gathering = Arc::new(Gathering::default());
        let mut present = come(&gathering, 20);
        present.truncate(16);
        (gathering, present)
    }

    #[tokio::test(start_paused = true)]
    async fn a_wait_ends_when_nine_tenths_of_the_requests_are_there() {
        let (gathering, _present) = sixteen_of_twenty();
        let (mut one, mut two) = (
            Box::pin(gathering.gather(0, TOOK)),
            Box::pin(gathering.gather(0, TOOK)),
        );
        assert!(poll!(&mut one).is_pending() && poll!(&mut two).is_pending());
        let _seventeenth = come(&gathering, 1);
        assert!(poll!(&mut one).is_pending(), "17 of 20");
        let _eighteenth = come(&gathering, 1);
        assert!(
            poll!(&mut one).is_ready() && poll!(&mut two).is_ready(),
            "18 of 20"
        );
        gathering.gather(0, TOOK).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_single_client_and_a_large_entry_are_not_delayed() {
        let gathering = Arc::new(Gathering::default());
        let begin = Instant::now();
        gathering.gather(0, TOOK).await;
        drop(come(&gathering, 1));
        gathering.gather(0, TOOK).await;
        let (gathering, _present) = sixteen_of_twenty();
        gathering.gather(ENOUGH, TOOK).await;
        assert_eq!(begin.elapsed(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn waits_are_bounded_and_become_rarer_when_they_gain_nothing() {
        let (gathering, mut present) = sixteen_of_twenty();
        present.truncate(LOADED - 2);
        let mut wait = Box::pin(gathering.gather(0, TOOK));
        assert!(poll!(&mut wait).is_pending());
        advance(TOOK).await;
        present.extend(come(&gathering, 1));
        assert!(poll!(&mut wait).is_ready(), "a late request ends the wait");
        for in_vain in 1..=5 {
            let begin = Instant::now();
            // Raises the recent maximum, so that the next call would wait.
            drop(come(&gathering, 20));
            for _ in 0..1 << (in_vain - 1) {
                gathering.gather(0, TOOK).await;
            }
            assert_eq!(begin.elapsed(), Duration::ZERO, "skipped");
            // No request comes. tokio's timer rounds the wait up.
            gathering.gather(0, TOOK).await;
            assert!((TOOK..=ROUNDED).contains(&begin.elapsed()));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn under_load_waits_go_on_although_requests_are_missing() {
        let gathering = Arc::new(Gathering::default());
        for _ in 0..3 {
            drop(come(&gathering, 20));
            let mut wait = Box::pin(gathering.gather(0, TOOK));
            assert!(poll!(&mut wait).is_pending());
            let _some = come(&gathering, LOADED);
            wait.await;
        }
    }

    #[test]
    fn requests_are_present_until_they_are_dropped() {
        let gathering = Arc::new(Gathering::default());
        let mut all = gathering.come();
        all.add(gathering.come());
        assert_eq!(gathering.present(), 2);
        drop(all);
        assert_eq!(gathering.present(), 0);
    }
}
