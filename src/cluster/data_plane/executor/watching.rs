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
//! between, but a retry asks for the keys of the lost try at once (`losers.rs`).
//!
//! Nothing tells that a `GET` begins a loop on `EXEC IFEQ`. So that `EXEC` waits for the turn, and if it fails, the retry has the same one.
//! A connection's first such `EXEC` may be its last, so it offers the turn to connections that are opened later (`losers.rs`).

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::context::Context;
use super::turns::{Hashes, KEYS_MAX, KeyTurns, Turn};
use crate::data_plane::disputes::of_overruns;
use quorate_base::{Mutant, mutant};

/// A connection whose turn has run out takes none for this long. It doubles each time, and halves with each turn that it ends itself.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(64);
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
    /// The last try, if it has ended without an `EXEC`, or with one that has compared values.
    abandoned: Option<Try>,
    /// `None` before its first retry.
    retries_at_once: Option<bool>,
    /// Whether its last try has taken less than the limit.
    is_quick: bool,
    unused: u8,
    losses: u8,
    /// Since when it has asked in vain. It keeps that place, so it gets to the front of a queue of any length.
    since: Option<Instant>,
    pause: Duration,
    paused_until: Option<Instant>,
}

/// From a `WATCH` of disputed keys to its end.
struct Try {
    keys: Hashes,
    /// For an interactive transaction: its first disputed key, and how often it has asked for a turn.
    first: u64,
    asks: usize,
    /// Its place in the queues.
    since: Option<Instant>,
    /// When its wait has ended, or when it was abandoned.
    at: Instant,
    limit: Duration,
    /// How soon after it was abandoned a retry is at once.
    window: Duration,
    held: Option<TimedTurn>,
    has_earlier_turn: bool,
    has_waited_in_vain: bool,
}

/// A turn that a timer may take away.
#[derive(Clone)]
pub(super) struct TimedTurn(Arc<Mutex<Option<Turn>>>);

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

    pub(super) fn take(self) -> Option<Turn> {
        self.0.lock().take()
    }
}

impl State {
    fn is_paused(&self) -> bool {
        self.paused_until.is_some_and(|until| Instant::now() < until)
    }

    /// The turn of the abandoned try, if that has kept it for a retry on these keys.
    fn resume(&mut self, keys: &Hashes) -> Option<Turn> {
        let abandoned = self.abandoned.take()?;
        let is_at_once = abandoned.keys == *keys && abandoned.at.elapsed() <= abandoned.window;
        self.retries_at_once = Some(is_at_once);
        abandoned.held?.take().filter(|_| is_at_once)
    }

    /// Ends the turn of the abandoned try, even if it was offered to others.
    fn forget_abandoned(&mut self) {
        drop(self.abandoned.take().and_then(|ended| ended.held?.take()));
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
}

/// What to call when a turn on these keys has run out.
fn note_overrun(turns: &KeyTurns, keys: &Hashes) -> impl FnOnce() + use<> {
    let keys = keys
        .iter()
        .take(KEYS_MAX)
        .map(|&(_, key)| of_overruns(key))
        .collect();
    let disputes = Arc::clone(&turns.disputes);
    move || drop(disputes.note_loss(keys))
}

fn are_taken(turns: &KeyTurns) -> bool {
    turns.are_needed() && !turns.limit().is_zero()
}

impl Watching {
    /// To be called before a `WATCH` reads the versions of these keys. The turn goes to [`Watching::keep`] after that.
    pub async fn wait(&mut self, turns: &KeyTurns, context: &Context, keys: &[Bytes]) -> Option<Turn> {
        if !are_taken(turns) {
            return None;
        }
        self.ask(turns, context, turns.disputed(keys.iter()), None).await
    }

    /// With the time at which the connection was `opened`, it may get the turn of an earlier one.
    async fn ask(
        &mut self,
        turns: &KeyTurns,
        context: &Context,
        keys: Hashes,
        opened: Option<Instant>,
    ) -> Option<Turn> {
        let &(_, first) = keys.first()?;
        let state = self.0.get_or_insert_default();
        if state.current.is_some() {
            return None;
        }
        let mut turn = state
            .resume(&keys)
            .or_else(|| turns.losers.take_turn(&keys, opened?));
        let has_earlier_turn = turn.is_some();
        let asks = !has_earlier_turn
            && !state.is_paused()
            && state.unused < UNUSED_MAX
            && (state.is_quick || !turns.keep_running_out(&keys));
        let since = asks.then(|| *state.since.get_or_insert_with(Instant::now));
        if let Some(since) = since {
            turn = Box::pin(turns.take(context, &keys, since, turns.limit())).await;
            state.since.take_if(|_| turn.is_some());
        }
        state.current = Some(Try {
            keys,
            first,
            asks: 1,
            window: turns.limit() / RETRY_PART,
            since,
            at: Instant::now(),
            limit: turns.limit(),
            held: None,
            has_earlier_turn,
            has_waited_in_vain: asks && turn.is_none(),
        });
        turn
    }

    /// As [`Watching::wait`], before an interactive transaction reads `new` keys in addition to its `earlier` ones.
    pub(super) async fn widen<'a>(
        &mut self,
        turns: &KeyTurns,
        context: &Context,
        new: &'a [Bytes],
        earlier: impl Iterator<Item = &'a Bytes>,
    ) -> Option<Turn> {
        if !are_taken(turns) {
            return None;
        }
        let mut keys = turns.disputed(new.iter());
        let (mut first, mut asks) = (keys.first()?.1, 0);
        let (state, may_widen) = (
            self.0.get_or_insert_default(),
            !mutant::is(Mutant::TurnsNeverWiden),
        );
        if let Some(current) = &state.current {
            if keys.is_subset(&current.keys) || current.asks >= KEYS_MAX || !may_widen {
                return None;
            }
            // Without a turn, it goes on as it is: it has waited long enough, or is too slow.
            drop(state.take_turn()?);
            let narrow = state.current.take()?;
            (state.since, first, asks) = (narrow.since, narrow.first, narrow.asks);
            keys.extend(narrow.keys);
        } else {
            let lost_on = turns.losers.take_keys(first).into_iter().filter(|_| may_widen);
            keys.extend(
                turns
                    .hashes(earlier)
                    .chain(lost_on)
                    .filter(|key| turns.is_disputed(key)),
            );
        }
        let turn = self.ask(turns, context, keys, None).await;
        if let Some(current) = self.0.as_mut().and_then(|state| state.current.as_mut()) {
            (current.first, current.asks) = (first, asks + 1);
        }
        turn
    }

    /// The first disputed key of an interactive transaction.
    pub(super) fn first_key(&self) -> Option<u64> {
        Some(self.0.as_ref()?.current.as_ref()?.first)
    }

    /// To be called when a `WATCH` has read its versions. Keeps its turn until the try ends, or for the limit.
    pub fn keep(&mut self, turns: &KeyTurns, turn: Option<Turn>) {
        if let Some((current, turn)) = self.0.as_mut().and_then(|state| state.current.as_mut()).zip(turn) {
            current.held = Some(TimedTurn::new(
                turn,
                current.limit,
                note_overrun(turns, &current.keys),
            ));
        }
    }

    /// In place of [`Watching::end`], for an `EXEC` that compares these keys and has watched none. Its connection was `opened` then.
    pub async fn wait_to_compare(
        &mut self,
        turns: &KeyTurns,
        context: &Context,
        keys: &[Bytes],
        opened: Instant,
    ) -> Option<Turn> {
        are_taken(turns).then_some(())?;
        let turn = self
            .ask(turns, context, turns.disputed(keys.iter()), Some(opened))
            .await;
        let state = self.0.as_mut()?;
        state.abandoned = state.current.take();
        let ended = state.abandoned.as_mut()?;
        ended.window = ended.limit;
        if ended.has_waited_in_vain {
            Box::pin(turns.let_holder_commit(context)).await;
        }
        turn
    }

    /// Keeps the turn of an `EXEC` whose comparison has failed for its retry.
    pub fn keep_for_retry(&mut self, turns: &KeyTurns, turn: Turn) {
        let Some(state) = &mut self.0 else { return };
        let Some(ended) = &mut state.abandoned else { return };
        ended.at = Instant::now();
        if state.retries_at_once == Some(false)
            || ended.has_earlier_turn
            || mutant::is(Mutant::ComparersQueueAgain)
        {
            return;
        }
        let held = TimedTurn::new(turn, ended.window, note_overrun(turns, &ended.keys));
        if state.retries_at_once.is_none() {
            turns.losers.offer_turn(&ended.keys, held.clone());
        }
        ended.held = Some(held);
    }

    /// To be called before an `EXEC`. Returns the turn, unless it has run out. It has no limit at this node from then on.
    pub async fn end(&mut self, turns: &KeyTurns, context: &Context) -> Option<Turn> {
        let state = self.0.as_mut()?;
        state.forget_abandoned();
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
            state.forget_abandoned();
        }
    }

    /// To be called when the keys are no longer watched, without an `EXEC`.
    pub fn abandon(&mut self) {
        let Some(state) = &mut self.0 else { return };
        let Some((mut ended, Some(turn))) = state.end_try() else {
            return;
        };
        ended.at = Instant::now();
        if state.retries_at_once == Some(true)
            && !ended.has_earlier_turn
            && !mutant::is(Mutant::RetriesQueueAgain)
        {
            ended.held = Some(TimedTurn::new(turn, ended.window, || ()));
        }
        (state.unused, state.abandoned) = (state.unused + 1, Some(ended));
    }

    /// For [`Execution::losses`](quorate_txn::Execution::losses).
    #[must_use]
    pub fn losses(&self) -> Option<u8> {
        (!self.is_too_slow()).then(|| self.0.as_ref().map_or(0, |state| state.losses))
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
            state.forget_abandoned();
            drop(state.take_turn());
        }
    }
}
