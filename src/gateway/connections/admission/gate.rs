//! Limits how much work of one kind runs at a time, and queues the rest.
//!
//! **Order.** The queue is first in, first out until clients give up. From then on, its front has requests whose time is nearly over, and
//! they would be abandoned while they run. So the newest request goes first ("adaptive LIFO"). The oldest one still gets its turn once it
//! has waited clearly longer than those clients did, and now and then in any case. So a patient client gets through as well.
//!
//! **Limit.** Costs are estimates, and the bottleneck may be another node. So while clients give up, the limit follows the time that admitted
//! requests take, and keeps that well below the clients' timeout. Without such clients it stays at its maximum: a slow disk or a distant
//! leader needs more requests in flight, not fewer.
//!
//! **Lapse.** A request may wait for something else than capacity, such as a lock or a shard without a leader. So it counts only in the
//! period of its admission and in the next (`window.rs`). It keeps its memory meanwhile, so that has a limit of its own, with long periods.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::window::Window;
use quorate_base::bounds::Bound;
use quorate_base::{Mutant, mutant};

/// A client that has given up is remembered for this long.
const QUITTER_COUNTS: Duration = Duration::from_secs(2);
/// While the newest request goes first, the oldest gets every 16th turn.
const OLDEST_EVERY: u8 = 16;
/// A request should take at most this part of the timeout, since a transaction has several. Below that time, the limit is not to blame.
const TIMEOUT_PARTS: u32 = 4;
const TARGET_MIN: Duration = Duration::from_millis(50);
/// The limit doesn't fall below this part of its maximum.
const FLOOR_PART: f64 = 16.0;
const PERIOD: Duration = Duration::from_millis(500);
/// The period while some shard has no leader. Also the pause between two looks at a queue.
const SHORT_PERIOD: Duration = Duration::from_millis(25);
/// The period for memory, which a request keeps however long it waits.
const MEMORY_PERIOD: Duration = Duration::from_secs(60);

pub(crate) struct Gate {
    bound: &'static Bound,
    state: Mutex<State>,
}

/// The periods of work and of memory in which a request was admitted.
type Periods = [u64; 2];

struct State {
    limit: f64,
    most: usize,
    /// How many times as long as usual its periods of work are.
    stretch: u32,
    work: Window,
    /// Set if the costs are bytes that requests keep.
    memory_bound: Option<&'static Bound>,
    memory: Window,
    has_outage: bool,
    /// By the order of their arrival.
    waiting: BTreeMap<u64, Waiter>,
    is_watched: bool,
    /// The turns of newest requests that are left before the oldest one's.
    newest_turns: u8,
    quitters: Option<Quitters>,
    queued: u64,
    dropped: u64,
}

struct Waiter {
    cost: usize,
    since: Instant,
    admit: oneshot::Sender<Periods>,
}

/// Clients that have given up, with short pauses between them.
#[derive(Clone, Copy)]
struct Quitters {
    last_at: Instant,
    /// How long the last one had waited, and the most patient one.
    timeout: Duration,
    longest: Duration,
    /// Those whose requests had not begun.
    dropped: u64,
}

impl Quitters {
    /// Whether a request that has waited `since` then is either of a more patient client, or of one whose hang-up is hidden.
    fn are_outlasted_by(&self, since: Instant) -> bool {
        since.elapsed() > self.longest * 5 / 4
    }
}

/// The state of a queue, for operators.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Figures {
    pub waiting: usize,
    /// How long the oldest request has been waiting.
    pub longest: Duration,
    /// Requests that have had to wait, and those of them that never ran because their clients gave up.
    pub queued: u64,
    pub dropped: u64,
    pub dropped_lately: u64,
}

/// Counts a request as running until it is dropped.
pub(crate) struct Pass {
    gate: Arc<Gate>,
    cost: usize,
    periods: Periods,
    since: Instant,
    admitted: Instant,
    /// From when its latency counts.
    began: Instant,
    is_unused: bool,
}

/// A request's place in the queue, and the future of its [`Pass`].
pub(crate) struct Place {
    gate: Arc<Gate>,
    number: u64,
    cost: usize,
    since: Instant,
    admitted: oneshot::Receiver<Periods>,
}

impl Gate {
    /// The bound of work applies to each of the `threads`, and that of memory to all.
    pub(super) fn new(
        bound: &'static Bound,
        threads: usize,
        memory_bound: Option<&'static Bound>,
    ) -> Arc<Gate> {
        let most = bound.get() * threads;
        let state = State {
            limit: most as f64,
            most,
            stretch: 1,
            work: Window::new(),
            memory_bound,
            memory: Window::new(),
            has_outage: false,
            waiting: BTreeMap::new(),
            is_watched: false,
            newest_turns: 0,
            quitters: None,
            queued: 0,
            dropped: 0,
        };
        Arc::new(Gate {
            bound,
            state: state.into(),
        })
    }

    /// Lets requests count ten times as long. Otherwise a slow leader would get further megabytes each second, until it loses its groups.
    pub(super) fn for_bulk(self: Arc<Self>) -> Arc<Gate> {
        self.state.lock().stretch = 10;
        self
    }

    /// Admits a request at once, or queues it. One that `goes_first` is admitted beyond the limit.
    pub(crate) fn enter(
        self: &Arc<Self>,
        cost: usize,
        goes_first: bool,
        now: Instant,
    ) -> Result<Pass, Place> {
        let (gate, mut state) = (Arc::clone(self), self.state.lock());
        state.advance(now);
        if goes_first || state.waiting.is_empty() && state.fits(cost) {
            return Ok(Pass {
                gate,
                cost,
                periods: state.add(cost),
                since: now,
                admitted: now,
                began: now,
                is_unused: false,
            });
        }
        let memory_bound = state.memory_bound.filter(|_| !state.has_memory_for(cost));
        memory_bound.unwrap_or(self.bound).note_reached();
        state.queued += 1;
        let (number, since, (admit, admitted)) = (state.queued, now, oneshot::channel());
        state.waiting.insert(number, Waiter { cost, since, admit });
        state.admit_waiting();
        if !std::mem::replace(&mut state.is_watched, true) {
            quorate_host::spawn(Arc::clone(self).watch());
        }
        Err(Place {
            gate,
            number,
            cost,
            since,
            admitted,
        })
    }

    /// Lets passes lapse while requests wait, even if none ends or arrives.
    async fn watch(self: Arc<Self>) {
        loop {
            sleep(SHORT_PERIOD).await;
            let mut state = self.state.lock();
            state.advance(Instant::now());
            state.admit_waiting();
            if state.waiting.is_empty() {
                state.is_watched = false;
                return;
            }
        }
    }

    fn release(&self, cost: usize, periods: Periods, began: Option<Instant>) {
        let mut state = self.state.lock();
        let has_counted = state.resize(cost, 0, periods);
        if let Some(began) = began.filter(|_| has_counted && state.quitters.is_some()) {
            let work = state.work_of(cost);
            state.adapt(work, began.elapsed());
        }
        state.admit_waiting();
    }

    pub(super) fn note_outage(&self, has_outage: bool) {
        self.state.lock().has_outage = has_outage;
    }

    /// The costs that count against the bound of memory.
    pub(super) fn memory(&self) -> usize {
        self.state.lock().memory.used()
    }

    #[cfg(test)]
    pub(super) fn used(&self) -> usize {
        self.state.lock().work.used()
    }

    #[cfg(test)]
    pub(super) fn limit(&self) -> f64 {
        self.state.lock().limit
    }

    pub(super) fn has_queue(&self) -> bool {
        !self.state.lock().waiting.is_empty()
    }

    pub(super) fn figures(&self, now: Instant) -> Figures {
        let mut state = self.state.lock();
        state.advance(now);
        let oldest = state.waiting.values().next();
        Figures {
            waiting: state.waiting.len(),
            longest: oldest.map_or(Duration::ZERO, |oldest| now - oldest.since),
            queued: state.queued,
            dropped: state.dropped,
            dropped_lately: state.quitters.map_or(0, |quitters| quitters.dropped),
        }
    }
}

impl State {
    /// However large uploads are, two may run, so that one is read while the other is replicated.
    fn work_of(&self, cost: usize) -> usize {
        self.memory_bound.map_or(cost, |_| cost.min(self.most / 2))
    }

    fn has_memory_for(&self, cost: usize) -> bool {
        self.memory_bound
            .is_none_or(|bound| self.memory.fits(cost, bound.get() as f64))
    }

    fn fits(&self, cost: usize) -> bool {
        self.work.fits(self.work_of(cost), self.limit) && self.has_memory_for(cost)
            || mutant::is(Mutant::AllWorkAdmitted)
    }

    fn add(&mut self, cost: usize) -> Periods {
        [self.work.add(self.work_of(cost)), self.memory.add(cost)]
    }

    /// Changes the cost of an admitted request. Returns whether it still counts as work.
    fn resize(&mut self, from: usize, to: usize, [of_work, of_memory]: Periods) -> bool {
        self.memory.resize(from, to, of_memory);
        self.work.resize(self.work_of(from), self.work_of(to), of_work)
    }

    /// Forgets what is too old to count.
    fn advance(&mut self, now: Instant) {
        self.memory.advance(now, MEMORY_PERIOD);
        let period = if self.has_outage { SHORT_PERIOD } else { PERIOD };
        if let lapsed @ 1.. = self.work.advance(now, period * self.stretch) {
            self.adapt(lapsed, Duration::MAX);
        }
        let is_over = |quitters: &mut Quitters| now >= quitters.last_at + QUITTER_COUNTS;
        if self.quitters.take_if(is_over).is_some() {
            self.limit = self.most as f64;
        }
    }

    /// Adapts the limit to the latency of one request. If all are slow, the limit halves within that time. If none is, it grows by a quarter.
    fn adapt(&mut self, work: usize, took: Duration) {
        let Some(quitters) = self.quitters else {
            return;
        };
        let is_slow = took > TARGET_MIN.max(quitters.timeout / TIMEOUT_PARTS) && !self.has_outage;
        let change = work as f64 * if is_slow { -0.5 } else { 0.25 };
        let most = self.most as f64;
        self.limit = (self.limit + change).clamp(most / FLOOR_PART, most);
    }

    fn takes_newest(&self) -> bool {
        let Some((quitters, oldest)) = self.quitters.zip(self.waiting.values().next()) else {
            return false;
        };
        let is_oldests_turn = self.newest_turns == 0 || quitters.are_outlasted_by(oldest.since);
        (!is_oldests_turn || mutant::is(Mutant::OldestNeverAdmitted))
            && !mutant::is(Mutant::OldestAdmittedFirst)
    }

    /// No request overtakes the one whose turn it is, so a large one gets room too.
    fn admit_waiting(&mut self) {
        loop {
            let takes_newest = self.takes_newest();
            let next = if takes_newest {
                self.waiting.last_key_value()
            } else {
                self.waiting.first_key_value()
            };
            let number = next
                .filter(|(_, next)| self.fits(next.cost))
                .map(|(number, _)| *number);
            let Some(next) = number.and_then(|number| self.waiting.remove(&number)) else {
                return;
            };
            if !takes_newest {
                self.newest_turns = OLDEST_EVERY;
            }
            self.newest_turns = self.newest_turns.saturating_sub(1);
            // Can't fail: a place leaves the queue under this lock, before it drops its receiver.
            let _ = next.admit.send(self.add(next.cost));
        }
    }

    /// Notes a client that has given up after this time.
    fn note_quitter(&mut self, timeout: Duration, is_dropped: bool) {
        let (longest, dropped) = self
            .quitters
            .map_or((Duration::ZERO, 0), |it| (it.longest, it.dropped));
        self.dropped += u64::from(is_dropped);
        self.quitters = Some(Quitters {
            last_at: Instant::now(),
            timeout,
            longest: longest.max(timeout),
            dropped: dropped + u64::from(is_dropped),
        });
    }
}

impl Pass {
    /// Its time in the queue.
    pub(crate) fn waited(&self) -> Duration {
        self.admitted - self.since
    }

    pub(super) fn cost(&self) -> usize {
        self.cost
    }

    pub(super) fn is_of(&self, gate: &Arc<Gate>) -> bool {
        Arc::ptr_eq(&self.gate, gate)
    }

    /// Notes that an upload is complete. Until then its client or the proxy has been the bottleneck, which a lower limit wouldn't relieve.
    pub(crate) fn note_arrival(&mut self) {
        self.began = Instant::now();
    }

    /// Corrects its cost, without waiting.
    pub(crate) fn resize(&mut self, cost: usize) {
        let mut state = self.gate.state.lock();
        state.resize(self.cost, cost, self.periods);
        self.cost = cost;
        state.admit_waiting();
    }

    /// Notes that its client has given up while the request ran.
    pub(crate) fn note_abandoned(&self) {
        self.gate.state.lock().note_quitter(self.since.elapsed(), false);
    }

    /// Ends a request whose client turns out to have given up before it was admitted.
    pub(crate) fn drop_unused(mut self) {
        self.is_unused = true;
        let mut state = self.gate.state.lock();
        // Its age is only an upper bound of its timeout. If that counted, each one would make the next one wait longer.
        let longest = state.quitters.map_or(Duration::MAX, |it| it.longest);
        if !state.quitters.is_some_and(|it| it.are_outlasted_by(self.since)) {
            // Those of about its age have probably gone too, and wouldn't be looked at soon.
            state.newest_turns = 0;
        }
        state.note_quitter(self.since.elapsed().min(longest), true);
    }
}

impl Drop for Pass {
    fn drop(&mut self) {
        // A request that never ran is over quickly, which must not raise the limit.
        let began = (!self.is_unused || self.began.elapsed() > PERIOD).then_some(self.began);
        self.gate.release(self.cost, self.periods, began);
    }
}

impl Place {
    /// Waits for the admission, and then for the runtime to look at its sockets. Requests that need no round trip admit one another, so the
    /// whole queue would otherwise run before any heartbeat is read.
    pub(crate) async fn wait(&mut self) -> Pass {
        let pass = self.await;
        tokio::task::yield_now().await;
        pass
    }

    /// Leaves the queue, because the client has gone.
    pub(crate) fn give_up(self) {
        self.gate.state.lock().note_quitter(self.since.elapsed(), true);
    }
}

impl Future for Place {
    type Output = Pass;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Pass> {
        // The sender stays in the queue until it is used.
        let Ok(periods) = ready!(Pin::new(&mut self.admitted).poll(cx)) else {
            return Poll::Pending;
        };
        let now = Instant::now();
        Poll::Ready(Pass {
            gate: Arc::clone(&self.gate),
            cost: self.cost,
            periods,
            since: self.since,
            admitted: now,
            began: now,
            is_unused: false,
        })
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut state = self.gate.state.lock();
        if state.waiting.remove(&self.number).is_some() {
            state.admit_waiting();
        } else if let Ok(periods) = self.admitted.try_recv() {
            drop(state);
            self.gate.release(self.cost, periods, None);
        }
    }
}
