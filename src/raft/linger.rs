//! Makes each stage of a node's write path linger for more input, since most of the cost of a batch, a log entry or a sync is fixed.
//!
//! ```text
//!  sockets ─▶ jobs become batches ─▶ requests become log entries ─▶ entries share a sync
//!     └─────────── plain writes ───────────▲
//! ```
//!
//! **Input that has reached the node.** Each stage lets the event loop run until a pass brings it nothing new, and no earlier stage is about
//! to ([`Linger::until_quiet`]). Otherwise the plain writes of one pass would take an entry, and the prepares of the same pass would wait
//! for the next one. No timer is involved, so the thread is never idle meanwhile. But a pass costs a system call, and gains nothing for a
//! lone client. So a stage whose recent inputs all came alone skips most of its waits, until it gets several at once.
//!
//! **Input that is expected.** The clients that an entry has just answered will send their next requests in a moment. Without a wait, they
//! split into two halves, which are in alternate entries. So the proposer waits for them ([`Linger::for_clients`]), until
//!
//! - nine tenths of the recent maximum of concurrent requests are there. All groups of the node are counted together, since a client's
//!   next request often goes to another group.
//! - it has waited as long as the entry took (3 ms at the most). A late request notices that before the timer does.
//!
//! A single client has nobody to wait for, so it needs no timer. After waits that gained nothing, more and more entries aren't delayed.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use quorate_base::Backoff;
use quorate_host::requeue;

/// The longest wait for clients. tokio's timers round it up to its next millisecond.
const TIMEOUT_MAX: Duration = Duration::from_millis(3);
/// With so many requests present, waits go on even if they miss some: the clients of other nodes rarely all return in time. With fewer, the
/// processor has time to spare, and a wait in vain only adds latency.
const LOADED: usize = 6;
/// An entry with this many requests isn't delayed: waiting for more would leave disk and processors idle, which costs more than another
/// entry. With 64 clients, a limit of 4 costs 17 % of SETs; 8, 16, 48 and 64 make no clear difference.
const ENOUGH: usize = 24;
/// What a socket has brought passes through this many tasks before it reaches a stage.
const HOPS: usize = 3;
/// After this many lone inputs in a row, a stage waits only for each 16th.
const LONE_INPUTS_MAX: u64 = 16;

/// The stages of the write path, in their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    Batches,
    Entries,
    Sync,
}

impl Stage {
    /// Under a steady load no pass is quiet. Each stage outlasts the one before it, so that it gets that one's output.
    fn passes_max(self) -> usize {
        3 + 2 * self as usize
    }
}

/// All groups and the scheduler of a node share one.
#[derive(Default)]
pub struct Linger {
    state: Mutex<State>,
    /// Wakes all groups that wait for clients.
    over: Notify,
}

#[derive(Default)]
struct State {
    stages: [StageState; 3],
    /// Requests that the node's groups have not answered yet.
    present: usize,
    /// The recent maximum of `present`.
    most: usize,
    /// Set during a wait for clients: the first request after this time ends it.
    until: Option<Instant>,
    backoff: Backoff,
}

#[derive(Default)]
struct StageState {
    /// Rises when the stage gets input, or is about to.
    inputs: u64,
    /// The tasks of the stage that wait for a quiet pass.
    waiting: usize,
    /// The inputs since the stage last decided whether to wait.
    arrived: usize,
    /// For how many of these decisions in a row that was one at the most.
    lone: u64,
}

/// Counts a task as waiting at a stage until it is dropped.
struct WaitGuard<'a>(&'a Linger, usize);

/// Counts one or more requests as present until it is dropped.
pub(crate) struct Presence {
    linger: Arc<Linger>,
    count: usize,
}

impl Linger {
    /// Notes a new job, or new records for the journal.
    pub fn note_input(&self, stage: Stage) {
        self.state.lock().note_input(stage, 1);
    }

    /// Counts a new request for a log entry, which stands for those of `count` clients. It may end a wait for clients.
    #[must_use]
    pub(crate) fn note_request(self: &Arc<Self>, count: usize) -> Presence {
        let mut state = self.state.lock();
        state.note_input(Stage::Entries, count);
        state.present += count;
        state.most = state.most.max(state.present);
        if state
            .until
            .is_some_and(|until| state.complete() || Instant::now() >= until)
        {
            self.end(&mut state);
        }
        Presence {
            linger: Arc::clone(self),
            count,
        }
    }

    #[cfg(test)]
    pub fn present(&self) -> usize {
        self.state.lock().present
    }

    /// Lets other tasks run until a pass of the event loop brings this stage nothing new, unless it skips this wait.
    pub async fn until_quiet(&self, stage: Stage) {
        if !self.skips(stage) {
            self.always_until_quiet(stage).await;
        }
    }

    /// Whether the stage should go on at once this time, because more input is unlikely.
    pub(crate) fn skips(&self, stage: Stage) -> bool {
        let (at, stages) = (stage as usize, &mut self.state.lock().stages);
        let is_quiet = stages[..=at].iter().all(|state| state.waiting == 0);
        let own = &mut stages[at];
        let is_lone = std::mem::take(&mut own.arrived) <= 1;
        own.lone = if is_lone { own.lone + 1 } else { 0 };
        is_quiet && own.lone > LONE_INPUTS_MAX && !own.lone.is_multiple_of(LONE_INPUTS_MAX)
    }

    pub(crate) async fn always_until_quiet(&self, stage: Stage) {
        let at = stage as usize;
        let (mut seen, _waiting) = {
            let own = &mut self.state.lock().stages[at];
            own.waiting += 1;
            (own.inputs, WaitGuard(self, at))
        };
        for _ in 0..stage.passes_max() {
            // tokio runs all tasks that are ready, and polls the sockets, before it resumes this one.
            tokio::task::yield_now().await;
            // What those sockets have brought is read, parsed, joined and bundled, each behind the tasks that are ready by then.
            for _ in 0..HOPS {
                requeue().await;
            }
            let stages = &self.state.lock().stages;
            if stages[at].inputs == seen && stages[..at].iter().all(|earlier| earlier.waiting == 0) {
                return;
            }
            seen = stages[at].inputs;
        }
    }

    /// Waits for further requests; see the module for how long. `waiting` is how many clients the group has for its next entry, and `took` how
    /// long the last entry took.
    pub(crate) async fn for_clients(&self, waiting: usize, took: Duration) {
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
    fn note_input(&mut self, stage: Stage, count: usize) {
        let stage = &mut self.stages[stage as usize];
        stage.inputs += 1;
        stage.arrived += count;
    }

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
            self.linger.state.lock().present -= self.count;
        }
    }
}

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        let stages = &mut self.0.state.lock().stages;
        stages[self.1].waiting -= 1;
        // Its output passes through other tasks, so it needs the rest of this pass to arrive.
        for later in &mut stages[self.1 + 1..] {
            later.inputs += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::poll;
    use tokio::time::advance;

    use super::*;

    const TOOK: Duration = Duration::from_micros(600);
    const ROUNDED: Duration = Duration::from_millis(2);

    fn come(linger: &Arc<Linger>, count: usize) -> Vec<Presence> {
        (0..count).map(|_| linger.note_request(1)).collect()
    }

    /// A recent maximum of 20 requests, of which 16 are present.
    fn sixteen_of_twenty() -> (Arc<Linger>, Vec<Presence>) {
        let linger = Arc::new(Linger::default());
        let mut present = come(&linger, 20);
        present.truncate(16);
        (linger, present)
    }

    #[tokio::test(start_paused = true)]
    async fn a_wait_ends_when_nine_tenths_of_the_requests_are_there() {
        let (linger, _present) = sixteen_of_twenty();
        let (mut one, mut two) = (
            Box::pin(linger.for_clients(0, TOOK)),
            Box::pin(linger.for_clients(0, TOOK)),
        );
        assert!(poll!(&mut one).is_pending() && poll!(&mut two).is_pending());
        let _seventeenth = come(&linger, 1);
        assert!(poll!(&mut one).is_pending(), "17 of 20");
        let _eighteenth = come(&linger, 1);
        assert!(
            poll!(&mut one).is_ready() && poll!(&mut two).is_ready(),
            "18 of 20"
        );
        linger.for_clients(0, TOOK).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_single_client_and_a_large_entry_are_not_delayed() {
        let linger = Arc::new(Linger::default());
        let begin = Instant::now();
        linger.for_clients(0, TOOK).await;
        drop(come(&linger, 1));
        linger.for_clients(0, TOOK).await;
        let (linger, _present) = sixteen_of_twenty();
        linger.for_clients(ENOUGH, TOOK).await;
        assert_eq!(begin.elapsed(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn waits_are_bounded_and_become_rarer_when_they_gain_nothing() {
        let (linger, mut present) = sixteen_of_twenty();
        present.truncate(LOADED - 2);
        let mut wait = Box::pin(linger.for_clients(0, TOOK));
        assert!(poll!(&mut wait).is_pending());
        advance(TOOK).await;
        present.extend(come(&linger, 1));
        assert!(poll!(&mut wait).is_ready(), "a late request ends the wait");
        for in_vain in 1..=5 {
            let begin = Instant::now();
            // Raises the recent maximum, so that the next call would wait.
            drop(come(&linger, 20));
            for _ in 0..1 << (in_vain - 1) {
                linger.for_clients(0, TOOK).await;
            }
            assert_eq!(begin.elapsed(), Duration::ZERO, "skipped");
            // No request comes. tokio's timer rounds the wait up.
            linger.for_clients(0, TOOK).await;
            assert!((TOOK..=ROUNDED).contains(&begin.elapsed()));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn under_load_waits_go_on_although_requests_are_missing() {
        let linger = Arc::new(Linger::default());
        for _ in 0..3 {
            drop(come(&linger, 20));
            let mut wait = Box::pin(linger.for_clients(0, TOOK));
            assert!(poll!(&mut wait).is_pending());
            let _some = come(&linger, LOADED);
            wait.await;
        }
    }

    #[test]
    fn requests_are_present_until_they_are_dropped() {
        let linger = Arc::new(Linger::default());
        let mut all = linger.note_request(1);
        all.add(linger.note_request(1));
        assert_eq!(linger.present(), 2);
        drop(all);
        assert_eq!(linger.present(), 0);
    }

    /// The passes that a stage waits, if `during` happens in each.
    async fn passes(linger: &Linger, stage: Stage, mut during: impl FnMut(usize)) -> usize {
        let (mut wait, mut passes) = (pin!(linger.until_quiet(stage)), 0);
        while poll!(&mut wait).is_pending() {
            passes += 1;
            during(passes);
            for _ in 0..HOPS {
                assert!(poll!(&mut wait).is_pending());
            }
        }
        passes
    }

    #[tokio::test]
    async fn a_stage_waits_while_it_gets_input_but_not_for_ever() {
        let linger = Linger::default();
        for (with_input, expected) in [(0, 1), (2, 3), (usize::MAX, Stage::Entries.passes_max())] {
            let arrive = |pass| {
                let stage = if pass <= with_input {
                    Stage::Entries
                } else {
                    Stage::Sync
                };
                linger.state.lock().note_input(stage, 1);
            };
            assert_eq!(passes(&linger, Stage::Entries, arrive).await, expected);
        }
    }

    #[tokio::test]
    async fn a_stage_with_lone_inputs_rarely_waits_until_several_come_at_once() {
        let linger = Linger::default();
        let alone = async |times| {
            let mut sum = 0;
            for _ in 0..times {
                sum += passes(&linger, Stage::Entries, |_| ()).await;
            }
            sum as u64
        };
        assert_eq!(alone(LONE_INPUTS_MAX).await, LONE_INPUTS_MAX);
        assert_eq!(alone(3 * LONE_INPUTS_MAX).await, 3);
        linger.state.lock().note_input(Stage::Entries, 2);
        assert_eq!(alone(LONE_INPUTS_MAX).await, LONE_INPUTS_MAX);
    }

    #[tokio::test]
    async fn a_stage_ends_one_pass_after_the_earlier_ones_and_ignores_later_ones() {
        let linger = Linger::default();
        let mut entries = Box::pin(linger.until_quiet(Stage::Entries));
        assert!(poll!(&mut entries).is_pending());
        assert_eq!(passes(&linger, Stage::Batches, |_| ()).await, 1);
        let mut entries = Some(entries);
        let end_in_second = |pass| drop(entries.take_if(|_| pass == 2));
        assert_eq!(passes(&linger, Stage::Sync, end_in_second).await, 3);
        assert_eq!(passes(&linger, Stage::Sync, |_| ()).await, 1);
    }
}
