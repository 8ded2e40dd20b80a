//! Provides the time for log entries: this node's clock, unless it is far from the median of all nodes' clocks.
//!
//! ```text
//!  own clock ─▶ within SKEW_MS of the median? ─┬─▶ yes: own clock
//!                                              └─▶ no: the median
//! ```
//!
//! Replicated time never goes back. Without the limit, one entry of a leader whose clock is a day ahead would expire every key with a
//! shorter time to live, for good. The limit is small, so that all shards agree on the time, as a script on several of them needs.
//!
//! `cluster/control_plane/monitors/leader_watch.rs` asks the peers for their clocks twice a second. In between, the monotonic clock says how far they have advanced.
//! After a jump of the own clock the peers are asked again before the next log entry gets a time ([`Clocks::sure`]), because all clocks
//! may have jumped, for example when suspended machines wake up.
//!
//! Two clocks can't outvote each other, so each node keeps its own within [`CLOCK_OFF_MS`]. Beyond that the earlier one counts as right, since
//! a key that lives too long does less harm than one that is lost. A majority of clocks that are wrong by the same amount can't be
//! noticed, because they are the median. Once they are corrected, operators are told how far replicated time is ahead ([`Clocks::lead_of`]).
//! It is never set back in a running cluster: a shard has forgotten the attempts whose deadlines have passed, and would prepare them again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

use quorate_base::limits::CLOCK_OFF_MS;
use quorate_base::{Millis, NodeId};
use quorate_host::Clock;

/// How long a peer's answer counts.
const KNOWN_FOR: Duration = Duration::from_secs(10);
/// A clock that is further than this from the median of three or more is not used.
const SKEW_MS: i64 = 100;
/// The own clock has jumped if it and the monotonic clock have advanced by amounts that differ by more than this.
const JUMP_MS: i64 = SKEW_MS;
/// How long the own clock is used without another check. Each request asks for the time several times.
const BELIEVED_MS: u64 = 50;
/// Differences between clocks are computed from several times that are rounded to milliseconds.
const ROUNDING_MS: i64 = 2;
/// Longest wait for the peers' answers.
const TIMEOUT: Duration = Duration::from_millis(500);

/// A value for [`Inner::believed`] that makes the next call check the clock: no time is within [`BELIEVED_MS`] after it.
const NEVER: u64 = u64::MAX;

/// This node's clock, and what is known of its peers' clocks. Clones share the state.
#[derive(Clone)]
pub struct Clocks {
    inner: Arc<Inner>,
}

struct Inner {
    own: Clock,
    started: Instant,
    /// The own clock's time when it was last found right. [`NEVER`] if it has to be checked again.
    believed: AtomicU64,
    /// The latest time among the peers, stored as in [`State`]. `i64::MIN` if no clock of theirs is known.
    foremost: AtomicI64,
    state: Mutex<State>,
    /// Wakes the task that asks the peers.
    wanted: Notify,
    /// Changes after each comparison with the peers' clocks.
    asked: watch::Sender<()>,
}

/// Clocks are stored as their difference to the monotonic clock, in milliseconds. It stays constant unless a clock jumps or drifts.
#[derive(Default)]
struct State {
    peers: BTreeMap<NodeId, Reading>,
    /// The own clock at the last comparison. `None`: there was none.
    compared: Option<i64>,
    /// True if the own clock was too far from the median at the last comparison.
    is_off: bool,
}

/// A peer's clock. The peer has read it at some moment during a call, so only a range is known.
#[derive(Clone, Copy)]
struct Reading {
    earliest: i64,
    latest: i64,
    at: Instant,
}

impl Reading {
    fn middle(&self) -> i64 {
        self.earliest.midpoint(self.latest)
    }

    fn nearest_to(&self, time: i64) -> i64 {
        time.clamp(self.earliest, self.latest)
    }

    /// Keeps the precision of the reading before, unless the clock has left its range.
    fn narrowed_by(self, before: &Reading) -> Reading {
        // A millisecond allows for drift.
        let (earliest, latest) = (
            self.earliest.max(before.earliest - 1),
            self.latest.min(before.latest + 1),
        );
        if earliest > latest {
            return self;
        }
        Reading {
            earliest,
            latest,
            ..self
        }
    }
}

impl State {
    /// The time that a peer would give a log entry, or slightly more. `None` if that can't be told from `own`, this node's time.
    fn time_of(&self, peer: &Reading, own: i64) -> Option<i64> {
        if (peer.earliest..=peer.latest).contains(&own) {
            return None;
        }
        let median = median_by(&self.peers, own, |peer| peer.nearest_to(own))?;
        let is_corrected = (peer.nearest_to(median) - median).abs() > self.skew_max();
        Some(if is_corrected { median } else { peer.latest }).filter(|&time| time != own)
    }

    fn skew_max(&self) -> i64 {
        if self.peers.len() < 2 {
            CLOCK_OFF_MS
        } else {
            SKEW_MS
        }
    }

    /// The time that this node gives log entries while its clock shows `own`.
    fn corrected(&self, own: i64) -> i64 {
        // In doubt the own clock is right, so that slow answers don't move the time.
        let nearest = median_by(&self.peers, own, |peer| peer.nearest_to(own));
        let wrong = nearest.filter(|nearest| (own - nearest).abs() > self.skew_max());
        wrong.and_then(|_| median(&self.peers, own)).unwrap_or(own)
    }

    /// Whether the own clock has jumped since the last comparison, or was never compared.
    fn has_jumped(&self, own: i64) -> bool {
        self.compared
            .is_none_or(|compared| (own - compared).abs() > JUMP_MS)
    }
}

impl Clocks {
    #[must_use]
    pub fn new(own: Clock) -> Clocks {
        let inner = Inner {
            own,
            started: Instant::now(),
            believed: AtomicU64::new(NEVER),
            foremost: AtomicI64::new(i64::MIN),
            state: Mutex::default(),
            wanted: Notify::new(),
            asked: watch::Sender::new(()),
        };
        Clocks {
            inner: Arc::new(inner),
        }
    }

    /// [`Clocks::now`] as a function.
    #[must_use]
    pub fn clock(&self) -> Clock {
        let clocks = self.clone();
        Arc::new(move || clocks.now())
    }

    /// The time of this node's clock, without any correction.
    #[must_use]
    pub fn own(&self) -> Millis {
        (self.inner.own)()
    }

    /// The monotonic clock: milliseconds since the node started.
    fn steady(&self) -> i64 {
        signed(u64::try_from(self.inner.started.elapsed().as_millis()).unwrap_or(u64::MAX))
    }

    /// Whether the own clock was found right less than [`BELIEVED_MS`] ago.
    fn is_believed(&self, own: Millis) -> bool {
        own.wrapping_sub(self.inner.believed.load(Ordering::Relaxed)) < BELIEVED_MS
    }

    /// The time for log entries. It differs from the median of the known clocks by at most [`CLOCK_OFF_MS`] + [`BELIEVED_MS`].
    #[must_use]
    pub fn now(&self) -> Millis {
        let own = self.own();
        if self.is_believed(own) {
            return own;
        }
        let steady = self.steady();
        let ahead = signed(own) - steady;
        let state = self.inner.state.lock();
        let bounded = state.corrected(ahead);
        match (bounded == ahead, state.has_jumped(ahead)) {
            (true, false) => self.inner.believed.store(own, Ordering::Relaxed),
            (false, true) => self.inner.wanted.notify_one(),
            _ => {}
        }
        u64::try_from(bounded + steady).unwrap_or(0)
    }

    /// The latest time that any node would give a log entry.
    #[must_use]
    pub fn latest(&self) -> Millis {
        match self.inner.foremost.load(Ordering::Relaxed) {
            i64::MIN => self.now(),
            ahead => self.now().max(u64::try_from(ahead + self.steady()).unwrap_or(0)),
        }
    }

    /// By how many milliseconds a replicated time is ahead of all clocks, because most of them were set back. `None` unless that is more
    /// than [`CLOCK_OFF_MS`].
    #[must_use]
    pub fn lead_of(&self, time: Millis) -> Option<Millis> {
        Some(time.saturating_sub(self.latest())).filter(|lead| *lead > CLOCK_OFF_MS.unsigned_abs())
    }

    /// The time that a peer would give a log entry, to within a round trip. `None` if its clock isn't known.
    #[must_use]
    pub fn of(&self, peer: NodeId) -> Option<Millis> {
        let (now, steady) = (self.now(), self.steady());
        let state = self.inner.state.lock();
        match state.time_of(state.peers.get(&peer)?, signed(now) - steady) {
            Some(ahead) => u64::try_from(ahead + steady).ok(),
            None => Some(now),
        }
    }

    /// If the own clock has jumped or was never compared, waits until the peers have been asked, but no longer than [`TIMEOUT`].
    pub async fn sure(&self) {
        if !self.has_jumped() {
            return;
        }
        let mut asked = self.inner.asked.subscribe();
        self.inner.wanted.notify_one();
        // If no peer answers in time, `now` uses the older answers.
        let _ = timeout(TIMEOUT, asked.changed()).await;
    }

    pub(crate) fn has_jumped(&self) -> bool {
        let own = self.own();
        !self.is_believed(own) && {
            let ahead = signed(own) - self.steady();
            self.inner.state.lock().has_jumped(ahead)
        }
    }

    /// Waits until the peers' clocks are needed at once.
    pub async fn wanted(&self) {
        self.inner.wanted.notified().await;
    }

    /// Records the time that a peer has answered. `took` is the duration of the whole call.
    pub fn hear(&self, peer: NodeId, clock: Millis, took: Duration) {
        let took = signed(u64::try_from(took.as_millis()).unwrap_or(u64::MAX));
        let ahead = signed(clock) - self.steady();
        let reading = Reading {
            earliest: ahead - ROUNDING_MS,
            latest: ahead + took + ROUNDING_MS,
            at: Instant::now(),
        };
        let mut state = self.inner.state.lock();
        let before = state.peers.entry(peer).or_insert(reading);
        *before = reading.narrowed_by(before);
        self.inner.believed.store(NEVER, Ordering::Relaxed);
    }

    /// Compares the own clock with the peers'. To be called when all linked peers have been asked. Returns a verdict only if it has
    /// changed.
    pub fn compare(&self) -> Option<ClockVerdict> {
        let own = signed(self.own()) - self.steady();
        let mut state = self.inner.state.lock();
        state.peers.retain(|_, peer| peer.at.elapsed() < KNOWN_FOR);
        state.compared = Some(own);
        let off = median(&state.peers, own).map_or(0, |median| own - median);
        let used = state.corrected(own);
        // Peers that agree with this node count too, for the case that its clock is set back before the next comparison.
        let time_of = |peer: &Reading| state.time_of(peer, used).unwrap_or(used.min(peer.earliest));
        let foremost = state.peers.values().map(time_of).max();
        self.inner
            .foremost
            .store(foremost.unwrap_or(i64::MIN), Ordering::Relaxed);
        // A smaller limit for the way back: a clock near the limit would make the node gain and lose leadership in turns.
        let is_off = off.abs()
            > if state.is_off {
                CLOCK_OFF_MS / 2
            } else {
                CLOCK_OFF_MS
            };
        let changed = std::mem::replace(&mut state.is_off, is_off) != is_off;
        drop(state);
        self.inner.asked.send_replace(());
        changed.then_some(if is_off {
            ClockVerdict::Off(off)
        } else {
            ClockVerdict::Right
        })
    }

    /// Call this when a peer is linked. If no peer's clock is known yet, the own clock has to be compared again.
    pub fn doubt(&self) {
        let mut state = self.inner.state.lock();
        if state.peers.is_empty() {
            state.compared = None;
            self.inner.believed.store(NEVER, Ordering::Relaxed);
        }
    }

    /// How many milliseconds this node's clock is ahead of the median (negative: behind). `None` if the node may lead.
    #[must_use]
    pub fn off(&self) -> Option<i64> {
        let own = signed(self.own()) - self.steady();
        let state = self.inner.state.lock();
        let median = median(&state.peers, own)?;
        state.is_off.then_some(own - median)
    }

    /// Whether a peer's clock is close enough to the median to lead. True if it isn't known.
    #[must_use]
    pub fn is_right(&self, peer: NodeId) -> bool {
        let own = signed(self.own()) - self.steady();
        let state = self.inner.state.lock();
        match (state.peers.get(&peer), median(&state.peers, own)) {
            (Some(peer), Some(median)) => (peer.middle() - median).abs() <= CLOCK_OFF_MS,
            _ => true,
        }
    }
}

/// The result of a comparison of clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClockVerdict {
    /// This node's clock is too far from the median: by so many milliseconds, negative if it is behind.
    Off(i64),
    Right,
}

fn signed(ms: Millis) -> i64 {
    i64::try_from(ms).unwrap_or(i64::MAX / 4)
}

/// The median of all nodes' clocks; of two in the middle, the earlier one. `None` if no peer's clock is known.
fn median(peers: &BTreeMap<NodeId, Reading>, own: i64) -> Option<i64> {
    median_by(peers, own, Reading::middle)
}

fn median_by(peers: &BTreeMap<NodeId, Reading>, own: i64, time: impl Fn(&Reading) -> i64) -> Option<i64> {
    let known = peers.values().filter(|peer| peer.at.elapsed() < KNOWN_FOR);
    let mut all: smallvec::SmallVec<i64, 8> = known.map(time).collect();
    if all.is_empty() {
        return None;
    }
    all.push(own);
    all.sort_unstable();
    Some(all[(all.len() - 1) / 2])
}

/// Lets replicated time advance while it is ahead of the clock. If it stood still until the clock has caught up, deadlines and
/// times to live would stand still as well. It advances at half speed, so that the clock does catch up.
#[derive(Debug, Default)]
pub(crate) struct AdvancingTime(Mutex<Option<(Millis, Instant)>>);

impl AdvancingTime {
    /// The later of `clock` and replicated time. The latter has advanced by half of the time since this value of it was first seen.
    pub(crate) fn now(&self, clock: Millis, replicated: Millis) -> Millis {
        if clock >= replicated {
            return clock;
        }
        let now = Instant::now();
        let mut since = self.0.lock();
        let advanced = since.map_or(0, |(time, at)| {
            let half = (now - at).as_millis() / 2;
            time.saturating_add(u64::try_from(half).unwrap_or(u64::MAX))
        });
        if advanced <= replicated {
            *since = Some((replicated, now));
        }
        clock.max(replicated).max(advanced)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    const NOW: Millis = 1_780_000_000_000;
    const DAY: Millis = 86_400_000;

    /// The clocks of a node, and a handle to set its own clock.
    fn clocks() -> (Clocks, Arc<AtomicU64>) {
        let own = Arc::new(AtomicU64::new(NOW));
        let shown = Arc::clone(&own);
        (Clocks::new(Arc::new(move || shown.load(Ordering::Relaxed))), own)
    }

    #[tokio::test(start_paused = true)]
    async fn a_jump_of_a_day_does_not_move_the_time() {
        let (clocks, own) = clocks();
        for peer in [2, 3] {
            clocks.hear(peer, NOW, Duration::ZERO);
        }
        assert_eq!((clocks.compare(), clocks.now()), (None, NOW));
        own.store(NOW + DAY, Ordering::Relaxed);
        assert_eq!(clocks.now(), NOW, "also before peers are asked again");
        assert_eq!(clocks.compare(), Some(ClockVerdict::Off(86_400_000)));
        assert_eq!(clocks.off(), Some(86_400_000));
        assert!(clocks.is_right(2));
        own.store(NOW - DAY, Ordering::Relaxed);
        assert_eq!(clocks.now(), NOW);
        own.store(NOW, Ordering::Relaxed);
        assert_eq!(
            (clocks.compare(), clocks.off()),
            (Some(ClockVerdict::Right), None)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn the_earlier_of_two_clocks_counts_and_a_single_one_is_trusted() {
        let (clocks, own) = clocks();
        own.store(NOW + DAY, Ordering::Relaxed);
        assert_eq!(clocks.now(), NOW + DAY, "no peer's clock is known");
        clocks.hear(2, NOW, Duration::ZERO);
        assert_eq!(clocks.now(), NOW);
        own.store(NOW - DAY, Ordering::Relaxed);
        assert_eq!(clocks.now(), NOW - DAY);
        assert!(!clocks.is_right(2));
        tokio::time::advance(KNOWN_FOR).await;
        assert!(clocks.is_right(2), "the peer's answer has expired");
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_answer_is_not_taken_for_skew_and_does_not_hide_it() {
        let (clocks, _) = clocks();
        clocks.hear(2, NOW - 20, Duration::from_millis(300));
        clocks.compare();
        assert_eq!(
            (clocks.of(2), clocks.of(3), clocks.latest()),
            (Some(NOW), None, NOW)
        );
        clocks.hear(3, NOW + 100, Duration::ZERO);
        clocks.hear(3, NOW - 100, Duration::from_millis(300));
        clocks.compare();
        assert_eq!((clocks.of(3), clocks.latest()), (Some(NOW + 103), NOW + 103));
        clocks.hear(3, NOW + DAY, Duration::ZERO);
        clocks.hear(2, NOW, Duration::ZERO);
        clocks.compare();
        assert_eq!(
            (clocks.of(3), clocks.latest()),
            (Some(NOW), NOW),
            "node 3 uses the median"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn only_two_other_clocks_outvote_a_small_skew() {
        let (clocks, own) = clocks();
        clocks.hear(2, NOW, Duration::ZERO);
        clocks.compare();
        own.store(NOW - 900, Ordering::Relaxed);
        assert_eq!((clocks.now(), clocks.latest()), (NOW - 900, NOW - 2));
        clocks.hear(3, NOW, Duration::ZERO);
        assert_eq!((clocks.compare(), clocks.now()), (None, NOW));
    }

    #[tokio::test(start_paused = true)]
    async fn sure_waits_for_peers_only_after_a_jump() {
        let (clocks, own) = clocks();
        clocks.hear(2, NOW, Duration::ZERO);
        clocks.compare();
        clocks.sure().await;
        assert_eq!(clocks.steady(), 0, "it didn't wait");
        own.store(NOW + DAY, Ordering::Relaxed);
        let asking = async {
            clocks.wanted().await;
            clocks.hear(2, NOW + DAY, Duration::ZERO);
            clocks.compare();
        };
        tokio::join!(asking, clocks.sure());
        assert_eq!(clocks.now(), NOW + DAY, "all clocks have jumped");
    }

    #[tokio::test(start_paused = true)]
    async fn replicated_time_ahead_of_the_clock_advances_at_half_speed() {
        let lasting = AdvancingTime::default();
        assert_eq!(lasting.now(NOW, NOW + DAY), NOW + DAY);
        tokio::time::advance(Duration::from_secs(20)).await;
        assert_eq!(lasting.now(NOW + 20_000, NOW + DAY), NOW + DAY + 10_000);
        // An entry with that time was applied.
        tokio::time::advance(Duration::from_secs(20)).await;
        assert_eq!(lasting.now(NOW + 40_000, NOW + DAY + 10_000), NOW + DAY + 20_000);
        assert_eq!(lasting.now(NOW + 2 * DAY, NOW + DAY), NOW + 2 * DAY);
    }
}
