//! A connection's turn, from its first `WATCH` of a disputed key to its `EXEC`.
//!
//! The client decides how long that takes, and it may never send an `EXEC`. So a connection's past decides whether it takes a turn:
//!
//! | if it | then | or else |
//! |---|---|---|
//! | has let a turn run out (`watch-turn-limit`) | it takes none for a while | a slow client would hold up the others each time |
//! | hasn't shown that it is quick, and others' turns keep running out | it takes none | slow clients would come on new connections |
//! | keeps ending its turns without an `EXEC` | it takes none until it loses | those who seldom write would run one by one |
//! | ends a turn without an `EXEC`, and retries at once | the retry has the same turn | what it read before `WATCH` would always be stale |
//! | has waited in vain | its `EXEC` lets the holder commit first | a long queue would make all its holders fail |
//!
//! A further `WATCH` doesn't wait, since two clients could then wait for each other.
//!
//! After `BEGIN`, reads take the place of `WATCH`, and they name their keys one after another. For a further disputed key, the transaction
//! gives up its turn, and asks for one on all its keys, at the place that it had. So nobody waits while holding a turn. Others may commit in
//! between, but a retry asks for the keys of the lost tries at once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::context::Context;
use super::turns::{Disputed, KEYS_MAX, KeyTurns, Turn};
use quorate_base::{Mutant, mutant};
use quorate_machine::Condition;
use quorate_machine::key_table::key_hash;

/// A connection whose turn has run out takes none for this long. It doubles each time, and halves with each turn that it ends itself.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(64);
/// After 3 lost `EXEC`s in a row, a connection marks the keys that keep changing as disputed, however slow it is and whatever it writes.
const LOSSES: u8 = 3;
/// After 4 turns in a row without an `EXEC`, it takes no more. One that reads before its `WATCH` needs two until it gets a retry.
const UNUSED_MAX: u8 = 4;
/// A retry is *at once* if it comes within this part of the limit.
const RETRY_PART: u32 = 4;

/// What a connection knows of its turns.
#[derive(Default)]
pub struct Watching(Option<Box<State>>);

#[derive(Default)]
struct State {
    current: Option<Try>,
    /// The last try, if it has ended without an `EXEC`.
    abandoned: Option<Try>,
    retries_at_once: bool,
    /// Whether its last try has taken less than the limit.
    is_quick: bool,
    unused: u8,
    losses: u8,
    /// Since its first loss in a row: the last version of each watched key, and whether that differs from the one before.
    versions: BTreeMap<u64, (Condition, bool)>,
    /// The keys of the interactive transactions that it has lost in a row.
    lost_on: BTreeSet<Bytes>,
    /// Since when it has asked in vain. It keeps that place, so it gets to the front of a queue of any length.
    since: Option<Instant>,
    pause: Duration,
    paused_until: Option<Instant>,
}

/// From a `WATCH` of disputed keys to its end.
struct Try {
    keys: Disputed,
    /// Its place in the queues.
    since: Option<Instant>,
    /// When its wait has ended, or when it was abandoned.
    at: Instant,
    limit: Duration,
    held: Option<TimedTurn>,
    has_earlier_turn: bool,
    has_waited_in_vain: bool,
}

/// A turn that a timer may take away.
struct TimedTurn(Arc<Mutex<Option<Turn>>>);

impl TimedTurn {
    fn new(turn: Turn, time: Duration, has_run_out: impl FnOnce() + Send + 'static) -> TimedTurn {
        let held = Arc::new(Mutex::new(Some(turn)));
        let timer = Arc::downgrade(&held);
        quorate_host::spawn(async move {
            sleep(time).await;
            if let Some(_turn) = Weak::upgrade(&timer).and_then(|held| held.lock().take()) {
                has_run_out();
            }
        });
        TimedTurn(held)
    }

    fn take(self) -> Option<Turn> {
        self.0.lock().take()
    }
}

impl State {
    fn is_paused(&self) -> bool {
        self.paused_until.is_some_and(|until| Instant::now() < until)
    }

    /// The turn of the abandoned try, if that has kept it for a retry on these keys.
    fn resume(&mut self, keys: &Disputed) -> Option<Turn> {
        let abandoned = self.abandoned.take()?;
        self.retries_at_once =
            abandoned.keys == *keys && abandoned.at.elapsed() <= abandoned.limit / RETRY_PART;
        abandoned.held?.take().filter(|_| self.retries_at_once)
    }

    /// Takes the turn from the current try, unless it has run out.
    fn take_turn(&mut self) -> Option<Turn> {
        let turn = self.current.as_mut()?.held.take()?.take();
        if turn.is_some() {
            self.pause /= 2;
        } else {
            self.pause = (self.pause * 2).clamp(PAUSE_MIN, PAUSE_MAX);
            self.paused_until = Some(Instant::now() + self.pause);
        }
        turn
    }

    fn end_try(&mut self) -> Option<(Try, Option<Turn>)> {
        let turn = self.take_turn();
        let ended = self.current.take()?;
        self.is_quick = ended.at.elapsed() <= ended.limit;
        Some((ended, turn))
    }

    fn note_versions(&mut self, conditions: &[Condition]) {
        if self.versions.len() >= KEYS_MAX {
            self.versions.clear();
        }
        for condition in conditions.iter().take(KEYS_MAX) {
            let Some(key) = condition.key().map(|key| key_hash(key)) else {
                continue;
            };
            let has_changed = self.versions.get(&key).is_some_and(|(last, _)| last != condition);
            self.versions.insert(key, (condition.clone(), has_changed));
        }
    }

    /// The hashes of those keys that have made it lose.
    fn losing_on(&self, keys: &[Bytes]) -> Vec<u64> {
        let has_changed = |key: &u64| {
            self.versions
                .get(key)
                .is_some_and(|(_, has_changed)| *has_changed)
        };
        keys.iter().map(|key| key_hash(key)).filter(has_changed).collect()
    }
}

impl Watching {
    /// To be called before a `WATCH` reads the versions of these keys. The turn goes to [`Watching::keep`] after that.
    pub async fn wait(&mut self, turns: &KeyTurns, context: &Context, keys: &[Bytes]) -> Option<Turn> {
        self.dispute_if_losing(turns, keys);
        if !turns.are_needed() {
            return None;
        }
        let keys = Some(turns.disputed(keys.iter())).filter(|disputed| !disputed.is_empty())?;
        let state = self.0.get_or_insert_default();
        if state.current.is_some() {
            return None;
        }
        let mut turn = state.resume(&keys);
        let has_earlier_turn = turn.is_some();
        let asks = !has_earlier_turn
            && !state.is_paused()
            && state.unused < UNUSED_MAX
            && (state.is_quick || !turns.keep_running_out(&keys));
        let since = asks.then(|| *state.since.get_or_insert_with(Instant::now));
        if let Some(since) = since {
            turn = Box::pin(turns.take(context, keys.clone(), since)).await;
            state.since.take_if(|_| turn.is_some());
        }
        state.current = Some(Try {
            keys,
            since,
            at: Instant::now(),
            limit: turns.limit(),
            held: None,
            has_earlier_turn,
            has_waited_in_vain: asks && turn.is_none(),
        });
        turn
    }

    fn dispute_if_losing(&self, turns: &KeyTurns, keys: &[Bytes]) {
        if let Some(state) = &self.0
            && state.losses >= LOSSES
            && !state.is_paused()
        {
            turns.dispute(state.losing_on(keys));
        }
    }

    /// As [`Watching::wait`], before an interactive transaction reads `new` keys in addition to its `earlier` ones.
    pub(super) async fn widen<'a>(
        &mut self,
        turns: &KeyTurns,
        context: &Context,
        new: &'a [Bytes],
        earlier: impl ExactSizeIterator<Item = &'a Bytes>,
    ) -> Option<Turn> {
        self.dispute_if_losing(turns, new);
        if !turns.are_needed() {
            return None;
        }
        let disputed = turns.disputed(new.iter());
        let current = self.0.as_ref().and_then(|state| state.current.as_ref());
        let is_covered =
            |key: &u64| current.is_some_and(|it| it.keys.values().any(|keys| keys.contains(key)));
        if disputed.values().flatten().all(is_covered)
            || current.is_some() && (earlier.len() >= KEYS_MAX || mutant::is(Mutant::TurnsNeverWiden))
        {
            return None;
        }
        let state = self.0.get_or_insert_default();
        if state.current.is_some() {
            // Without a turn, it goes on as it is: it has waited long enough, or is too slow.
            drop(state.take_turn()?);
            state.since = state.current.take().and_then(|narrow| narrow.since);
        }
        let is_retry =
            new.iter().any(|key| state.lost_on.contains(key)) && !mutant::is(Mutant::TurnsNeverWiden);
        let mut all: Vec<Bytes> = earlier.chain(new).cloned().collect();
        all.extend(state.lost_on.iter().filter(|_| is_retry).cloned());
        self.wait(turns, context, &all).await
    }

    /// To be called when an interactive transaction on these keys has had a conflict.
    pub(super) fn note_lost<'a>(&mut self, keys: impl Iterator<Item = &'a Bytes>) {
        self.abandon();
        self.note_exec(true);
        let lost_on = &mut self.0.get_or_insert_default().lost_on;
        if lost_on.len() >= KEYS_MAX {
            lost_on.clear();
        }
        // Copied, because slices would keep the buffers of their requests.
        lost_on.extend(keys.take(KEYS_MAX).map(|key| Bytes::copy_from_slice(key)));
    }

    /// To be called with the versions that a `WATCH` has read. Keeps its turn until the try ends, or for the limit.
    pub fn keep(&mut self, turns: &KeyTurns, turn: Option<Turn>, conditions: &[Condition]) {
        let Some(state) = &mut self.0 else { return };
        if state.losses > 0 {
            state.note_versions(conditions);
        }
        if let (Some(current), Some(turn)) = (&mut state.current, turn) {
            let keys = current.keys.values().flatten().copied().collect();
            let overruns = Arc::clone(&turns.overruns);
            let has_run_out = move || drop(overruns.note_loss(keys));
            current.held = Some(TimedTurn::new(turn, current.limit, has_run_out));
        }
    }

    /// To be called before an `EXEC`. Returns the turn, unless it has run out. It has no limit at this node from then on.
    pub async fn end(&mut self, turns: &KeyTurns, context: &Context) -> Option<Turn> {
        let state = self.0.as_mut()?;
        state.abandoned = None;
        let (ended, turn) = state.end_try()?;
        if ended.has_waited_in_vain && !mutant::is(Mutant::WaitersSpoilTurns) {
            Box::pin(turns.let_holder_commit(context)).await;
        }
        if turn.is_some() {
            state.unused = 0;
        }
        turn
    }

    /// To be called after each `EXEC`.
    pub fn note_exec(&mut self, has_lost: bool) {
        if has_lost {
            let state = self.0.get_or_insert_default();
            (state.losses, state.unused) = (state.losses.saturating_add(1), 0);
        } else if let Some(state) = &mut self.0 {
            (state.losses, state.since) = (0, None);
            state.versions.clear();
            state.lost_on.clear();
        }
    }

    /// To be called when the keys are no longer watched, without an `EXEC`.
    pub fn abandon(&mut self) {
        let Some(state) = &mut self.0 else { return };
        let Some((mut ended, Some(turn))) = state.end_try() else {
            return;
        };
        state.unused += 1;
        if state.retries_at_once && !ended.has_earlier_turn && !mutant::is(Mutant::RetriesQueueAgain) {
            ended.held = Some(TimedTurn::new(turn, ended.limit / RETRY_PART, || ()));
        }
        ended.at = Instant::now();
        state.abandoned = Some(ended);
    }

    /// Whether it takes no turns for a while, because it has kept one for too long.
    #[must_use]
    pub fn is_too_slow(&self) -> bool {
        self.0.as_ref().is_some_and(|state| state.is_paused())
    }

    #[must_use]
    pub fn has_turn(&self) -> bool {
        let mut tries = self.0.iter().flat_map(|state| [&state.current, &state.abandoned]);
        tries.any(|one| one.as_ref().is_some_and(|one| one.held.is_some()))
    }

    /// Ends the turn, while the keys stay watched.
    pub fn give_way(&mut self) {
        if let Some(state) = &mut self.0 {
            state.abandoned = None;
            drop(state.take_turn());
        }
    }
}
