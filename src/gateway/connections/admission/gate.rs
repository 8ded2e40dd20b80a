//! Limits how much work of one kind runs at a time, and queues the rest.
//!
//! **Order.** The queue is first in, first out until clients give up. From then on, its front has requests whose time is nearly over, and
//! they would be abandoned while they run. So the newest request goes first ("adaptive LIFO"). The oldest one still gets its turn once it
//! has waited far longer than those clients did, and now and then in any case. So a patient client gets through as well.
//!
//! **Limit.** Costs are estimates, and the bottleneck may be another node. So while clients give up, the limit follows the time that admitted
//! requests take, and keeps that well below the clients' timeout. Without such clients it stays at its maximum: a slow disk or a distant
//! leader needs more requests in flight, not fewer.
//!
//! **Lapse.** A request may wait for something else than capacity, such as a lock or a shard without a leader. So it counts only in the
//! period of its admission and in the next.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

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
    most: f64,
    is_of_memory: bool,
    state: Mutex<State>,
}

struct State {
    limit: f64,
    /// The costs that were admitted in this period and in the one before, and have not ended.
    used: [usize; 2],
    period: u64,
    period_began: Instant,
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
    /// Gets the period of the admission.
    admit: oneshot::Sender<u64>,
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
    period: u64,
    since: Instant,
    admitted: Instant,
    is_unused: bool,
}

/// A request's place in the queue, and the future of its [`Pass`].
pub(crate) struct Place {
    gate: Arc<Gate>,
    number: u64,
    cost: usize,
    since: Instant,
    admitted: oneshot::Receiver<u64>,
}

impl Gate {
    /// A gate for work. The bound applies to each of the `threads`.
    pub(super) fn of_work(bound: &'static Bound, threads: usize) -> Arc<Gate> {
        Gate::new(bound, bound.get() * threads, false)
    }

    pub(super) fn of_memory(bound: &'static Bound) -> Arc<Gate> {
        Gate::new(bound, bound.get(), true)
    }

    fn new(bound: &'static Bound, most: usize, is_of_memory: bool) -> Arc<Gate> {
        let state = State {
            limit: most as f64,
            used: [0; 2],
            period: 0,
            period_began: Instant::now(),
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
            most: most as f64,
            is_of_memory,
            state: state.into(),
        })
    }

    /// Admits a request at once, or queues it. One that `goes_first` is admitted beyond the limit.
    pub(crate) fn enter(
        self: &Arc<Self>,
        cost: usize,
        goes_first: bool,
        now: Instant,
    ) -> Result<Pass, Place> {
        let (gate, mut state) = (Arc::clone(self), self.state.lock());
        self.advance(&mut state, now);
        if goes_first || state.waiting.is_empty() && state.fits(cost) {
            state.used[0] += cost;
            return Ok(Pass {
                gate,
                cost,
                period: state.period,
                since: now,
                admitted: now,
                is_unused: false,
            });
        }
        self.bound.note_reached();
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
            self.advance(&mut state, Instant::now());
            state.admit_waiting();
            if state.waiting.is_empty() {
                state.is_watched = false;
                return;
            }
        }
    }

    /// Forgets what is too old to count.
    fn advance(&self, state: &mut State, now: Instant) {
        let period = match (self.is_of_memory, state.has_outage) {
            (true, _) => MEMORY_PERIOD,
            (false, true) => SHORT_PERIOD,
            (false, false) => PERIOD,
        };
        if now >= state.period_began + period {
            let [newer, lapsed] = state.used;
            (state.used, state.period, state.period_began) = ([0, newer], state.period + 1, now);
            self.adapt(state, lapsed, Duration::MAX);
        }
        let is_over = |quitters: &mut Quitters| now >= quitters.last_at + QUITTER_COUNTS;
        if state.quitters.take_if(is_over).is_some() {
            state.limit = self.most;
        }
    }

    /// Adapts the limit to the latency of one request. If all are slow, the limit halves within that time. If none is, it grows by a quarter.
    fn adapt(&self, state: &mut State, cost: usize, took: Duration) {
        let Some(quitters) = state.quitters else {
            return;
        };
        let is_slow = took > TARGET_MIN.max(quitters.timeout / TIMEOUT_PARTS) && !state.has_outage;
        let change = cost as f64 * if is_slow { -0.5 } else { 0.25 };
        state.limit = (state.limit + change).clamp(self.most / FLOOR_PART, self.most);
    }

    fn release(&self, cost: usize, period: u64, admitted: Option<Instant>) {
        let mut state = self.state.lock();
        let Some(used) = state.used_in(period) else { return };
        *used -= cost;
        if let Some(admitted) = admitted.filter(|_| state.quitters.is_some()) {
            self.adapt(&mut state, cost, admitted.elapsed());
        }
        state.admit_waiting();
    }

    pub(super) fn note_outage(&self, has_outage: bool) {
        self.state.lock().has_outage = has_outage;
    }

    /// The costs that count now.
    pub(super) fn used(&self) -> usize {
        self.state.lock().used.iter().sum()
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
        self.advance(&mut state, now);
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
    /// Work beyond the limit runs alone.
    fn fits(&self, cost: usize) -> bool {
        let used = self.used[0] + self.used[1];
        used == 0 || (used + cost) as f64 <= self.limit || mutant::is(Mutant::AllWorkAdmitted)
    }

    /// `None`: what was admitted in that period has lapsed.
    fn used_in(&mut self, period: u64) -> Option<&mut usize> {
        self.used.get_mut(usize::try_from(self.period - period).ok()?)
    }

    fn takes_newest(&self) -> bool {
        let Some((quitters, oldest)) = self.quitters.zip(self.waiting.values().next()) else {
            return false;
        };
        let is_oldests_turn = self.newest_turns == 0 || oldest.since.elapsed() > quitters.longest * 3 / 2;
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
            self.used[0] += next.cost;
            // Can't fail: a place leaves the queue under this lock, before it drops its receiver.
            let _ = next.admit.send(self.period);
        }
    }

    /// Notes a client that has been waiting `since` then.
    fn note_quitter(&mut self, since: Instant, is_dropped: bool) {
        let (longest, dropped) = self
            .quitters
            .map_or((Duration::ZERO, 0), |it| (it.longest, it.dropped));
        let (now, timeout) = (Instant::now(), since.elapsed());
        self.dropped += u64::from(is_dropped);
        self.quitters = Some(Quitters {
            last_at: now,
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

    /// Corrects its cost, without waiting.
    pub(crate) fn resize(&mut self, cost: usize) {
        let mut state = self.gate.state.lock();
        if let Some(used) = state.used_in(self.period) {
            *used = *used - self.cost + cost;
        }
        self.cost = cost;
        state.admit_waiting();
    }

    /// Notes that its client has given up while the request ran.
    pub(crate) fn note_abandoned(&self) {
        self.gate.state.lock().note_quitter(self.since, false);
    }

    /// Ends a request whose client turns out to have given up before it was admitted. Older ones have probably gone too, so they are next.
    pub(crate) fn drop_unused(mut self) {
        self.is_unused = true;
        let mut state = self.gate.state.lock();
        state.note_quitter(self.since, true);
        state.newest_turns = 0;
    }
}

impl Drop for Pass {
    fn drop(&mut self) {
        // A request that never ran is over quickly, which must not raise the limit.
        let admitted = (!self.is_unused || self.admitted.elapsed() > PERIOD).then_some(self.admitted);
        self.gate.release(self.cost, self.period, admitted);
    }
}

impl Place {
    /// Leaves the queue, because the client has gone.
    pub(crate) fn give_up(self) {
        self.gate.state.lock().note_quitter(self.since, true);
    }
}

impl Future for Place {
    type Output = Pass;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Pass> {
        // The sender stays in the queue until it is used.
        let Ok(period) = ready!(Pin::new(&mut self.admitted).poll(cx)) else {
            return Poll::Pending;
        };
        Poll::Ready(Pass {
            gate: Arc::clone(&self.gate),
            cost: self.cost,
            period,
            since: self.since,
            admitted: Instant::now(),
            is_unused: false,
        })
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut state = self.gate.state.lock();
        if state.waiting.remove(&self.number).is_some() {
            state.admit_waiting();
        } else if let Ok(period) = self.admitted.try_recv() {
            drop(state);
            self.gate.release(self.cost, period, None);
        }
    }
}
