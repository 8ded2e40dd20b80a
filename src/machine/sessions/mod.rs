//! The reply table: remembers the replies to numbered requests, so that a request that is sent again is executed only once.
//!
//! A session numbers its requests. Each request also has a watermark: all requests with smaller numbers are finished, and their replies
//! are dropped. A later request with a finished number is a duplicate, and is refused.
//!
//! ```text
//!  unknown ─a request─▶ live ─┬─ no request for SESSION_IDLE_MS ─▶ idle ──too many idle ones──▶ forgotten (`forgotten.rs`)
//!                        ▲    │                                     │
//!                        └────┼──────────── a new number ───────────┘
//!                             └─ its client has ended it ─────────▶ ended ─too many ended ones─▶ unknown
//! ```
//!
//! **A live session is never dropped.** So for [`SESSION_IDLE_MS`] after a request was first sent, the table knows whether it was executed,
//! however many other sessions come and go. Gateways bound the live ones, by refusing new sessions (`cluster/data_plane/numbered/sessions.rs`).
//!
//! An idle session has no replies, but keeps a watermark above all its numbers, so that later duplicates aren't executed either. An ended
//! one has no duplicates any more (see [`SessionEnd`]). Its watermark stays for a while only because a coordinator records a commit after
//! the client has its answer.
//!
//! Not here: who may use a session (`owner.rs`), and how releases before 0.4.0 made room (`before_0_4.rs`).

mod before_0_4;
mod forgotten;
mod of_machine;
mod owner;
mod stored;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

pub use self::forgotten::Forgotten;
pub use self::of_machine::{SessionFigures, SessionReport};
pub use self::owner::SessionOwner;
pub use self::stored::SessionRow;
pub(crate) use self::stored::{History, SessionSection};
use crate::Rules;
use quorate_base::bounds::{
    ENDED_SESSIONS_MAX, EXPIRE_SESSIONS_MAX, IDLE_SESSIONS_MAX, SESSION_IDLE_MS, SESSION_REPLIES_MAX,
};
use quorate_base::{Ascending, Millis, Mutant, RequestId, SessionId, gateway_of, mutant};

/// Approximate memory of a live session and of a record, besides the replies.
const SESSION_COST: u64 = 448;
const RECORD_COST: u64 = 64;

/// What a reply table stores for a request.
pub(crate) trait Record: Clone {
    /// Approximate size of its replies in bytes.
    fn weight(&self) -> usize;

    /// The only slot in which a retry can look for this record, which therefore moves only with that slot. `None`: it goes with any.
    fn slot(&self) -> Option<u16> {
        None
    }

    /// Restores the [`Record::slot`], which is not part of a record's encoding.
    fn in_slot(self, _slot: Option<u16>) -> Self {
        self
    }
}

/// Says that a client has closed its session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionEnd {
    pub session: SessionId,
    /// The client has the replies to all smaller numbers, and sends no others.
    pub below: u64,
    /// Whether each copy of each request has been answered, so that none can still arrive. Otherwise only the replies go, and the
    /// watermark stays for as long as that of any live session.
    pub is_drained: bool,
}

/// See the module. Snapshots contain it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
enum Stage {
    #[default]
    Live,
    Idle,
    Ended,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Session<T> {
    /// The watermark: requests with smaller numbers are finished.
    below: u64,
    /// By request number.
    replies: Ascending<u64, T>,
    /// Last use, rounded by [`touch_step_ms`].
    touched: Millis,
    #[serde(skip)]
    stage: Stage,
}

/// The sessions of each stage, by last use.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
struct Queues {
    live: OrdSet<(Millis, SessionId)>,
    /// Those of gateways come last. They are few, and their ids are in the errors of all plain clients.
    #[serde(skip)]
    idle: OrdSet<(bool, Millis, SessionId)>,
    #[serde(skip)]
    ended: OrdSet<(Millis, SessionId)>,
}

/// The sessions of a group. A copy shares them, so it is cheap. Its encoding is that of all releases; `stored.rs` has the rest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(
    from = "stored::Released<T>",
    bound(deserialize = "T: Record + Deserialize<'de>")
)]
#[expect(
    clippy::struct_field_names,
    reason = "the other fields describe these sessions"
)]
pub(crate) struct Sessions<T: Record> {
    sessions: OrdMap<SessionId, Session<T>>,
    queues: Queues,
    /// The sum of [`Session::bytes`].
    #[serde(skip)]
    bytes: u64,
    #[serde(skip)]
    history: History,
}

/// What the table knows of a request's number.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum NumberState<'a, T> {
    /// The request was not executed.
    New,
    /// The request was executed, with this reply.
    Seen(&'a T),
    /// The session has declared the number finished.
    Finished,
    /// The session has too many replies that it has not declared finished.
    Full,
}

impl<T: Record> Default for Sessions<T> {
    fn default() -> Self {
        Sessions {
            sessions: OrdMap::new(),
            queues: Queues::default(),
            bytes: 0,
            history: History::default(),
        }
    }
}

impl<T: Record> Sessions<T> {
    /// Looks a request up. Also creates or updates its session, with the watermark `below`.
    pub(crate) fn look_up(
        &mut self,
        id: RequestId,
        below: u64,
        now: Millis,
        rules: Rules,
    ) -> NumberState<'_, T> {
        // Entries that were logged under the rules before 0.4.0 must evict the same sessions as they did then.
        let is_released = !lasts_under(rules);
        if is_released {
            self.make_room_as_released(now);
        }
        let session = self.sessions.entry(id.session).or_insert_with(|| {
            self.queues.live.insert((now, id.session));
            let session = Session::new(0, now, Stage::Live);
            self.bytes += session.bytes(id.session);
            session
        });
        let is_due = now >= session.touched + touch_step_ms();
        let is_used = match session.stage {
            Stage::Live => is_due,
            _ if is_released => is_due,
            // A duplicate must not revive the session, or it would take room for another ten minutes.
            Stage::Idle | Stage::Ended => id.seq >= session.below,
        };
        if is_used {
            session.enter(id.session, Stage::Live, now, &mut self.queues, &mut self.bytes);
        }
        self.bytes -= session.finish(id.session, below);
        if let Some(reply) = session.replies.get(id.seq) {
            return NumberState::Seen(reply);
        }
        if session.has_finished(id.seq) {
            NumberState::Finished
        } else if SESSION_REPLIES_MAX.is_reached(session.replies.len()) {
            NumberState::Full
        } else {
            NumberState::New
        }
    }

    /// Returns the reply to a request, without any change.
    #[must_use]
    pub(crate) fn get(&self, id: RequestId) -> Option<&T> {
        self.sessions.get(&id.session)?.replies.get(id.seq)
    }

    /// Whether the session has declared the number finished.
    #[must_use]
    pub(crate) fn has_finished(&self, id: RequestId) -> bool {
        let session = self.sessions.get(&id.session);
        session.is_some_and(|session| session.has_finished(id.seq))
    }

    /// Whether a request with this deadline may be a copy of one whose session was forgotten since. Such a copy has been on its way for
    /// minutes, so this refuses nothing that a client still waits for.
    #[must_use]
    pub(crate) fn is_stray(&self, id: RequestId, deadline: Millis) -> bool {
        deadline < self.history.forgotten.horizon()
            && !self.sessions.contains_key(&id.session)
            && !mutant::is(Mutant::HorizonIgnored)
    }

    /// Records the reply to a request. Its session has to exist, as it does after [`Sessions::look_up`].
    pub(crate) fn record(&mut self, id: RequestId, reply: T) {
        if let Some(session) = self.sessions.get_mut(&id.session) {
            self.bytes += cost(id.session, &reply);
            let replaced = session.replies.insert(id.seq, reply);
            self.bytes -= replaced.map_or(0, |old| cost(id.session, &old));
        }
    }

    /// Forgets one reply. Only for a request that had no effect and may be executed elsewhere, and for a mutant: all others are dropped
    /// by watermark and by age.
    pub(crate) fn forget(&mut self, id: RequestId) {
        let session = self.sessions.get_mut(&id.session);
        if let Some(reply) = session.and_then(|session| session.replies.remove(id.seq)) {
            self.bytes -= cost(id.session, &reply);
        }
    }

    /// Drops the replies of a session that its client has closed.
    pub(crate) fn end(&mut self, end: SessionEnd, now: Millis) {
        let Some(session) = self.sessions.get_mut(&end.session) else {
            return;
        };
        self.bytes -= session.finish(end.session, end.below);
        let is_drained = end.is_drained || mutant::is(Mutant::UndrainedSessionsEnd);
        if is_drained && session.replies.is_empty() {
            session.enter(end.session, Stage::Ended, now, &mut self.queues, &mut self.bytes);
        }
        while ENDED_SESSIONS_MAX.is_exceeded(self.queues.ended.len())
            && let Some(&(_, oldest)) = self.queues.ended.get_min()
        {
            self.remove(oldest);
        }
    }

    /// Lets sessions age. Called for each log entry, and does a bounded amount of work: all replicas leave the same rest to the next one.
    pub(crate) fn pass_time(&mut self, now: Millis, rules: Rules) {
        if !lasts_under(rules) {
            return;
        }
        let mut done = 0;
        while let Some(id) = self.next_idle(now)
            && !EXPIRE_SESSIONS_MAX.is_reached(done)
        {
            self.make_idle(id);
            done += 1;
        }
        done = 0;
        while IDLE_SESSIONS_MAX.is_exceeded(self.queues.idle.len())
            && !EXPIRE_SESSIONS_MAX.is_reached(done)
            && let Some(&(_, touched, id)) = self.queues.idle.get_min()
        {
            self.history.forgotten.add(id, touched);
            self.remove(id);
            done += 1;
        }
    }

    /// The live session that has had no request for longest, if that is too long.
    fn next_idle(&self, now: Millis) -> Option<SessionId> {
        let &(touched, id) = self.queues.live.get_min()?;
        SESSION_IDLE_MS.note_if(touched + idle_max() <= now).then_some(id)
    }

    /// Drops the replies of a session, and moves its watermark above every number that was used.
    fn make_idle(&mut self, id: SessionId) {
        if mutant::is(Mutant::StraysExecuted) {
            return self.remove(id);
        }
        let Some(session) = self.sessions.get_mut(&id) else {
            return;
        };
        let used = session.replies.last_key().map_or(0, |last| last.wrapping_add(1));
        self.bytes -= session.bytes(id);
        (session.below, session.replies) = (session.below.max(used), Ascending::default());
        self.bytes += session.bytes(id);
        session.enter(
            id,
            Stage::Idle,
            session.touched,
            &mut self.queues,
            &mut self.bytes,
        );
    }

    fn remove(&mut self, id: SessionId) {
        if let Some(session) = self.sessions.remove(&id) {
            self.queues.leave(id, session.stage, session.touched);
            self.bytes -= session.bytes(id);
        }
    }
}

/// Whether live sessions are never dropped under these rules.
fn lasts_under(rules: Rules) -> bool {
    rules >= Rules::LASTING_SESSIONS && !mutant::is(Mutant::LiveSessionsDropped)
}

/// Precision of a session's last use. It is coarse so that a busy session doesn't move in its queue with every request.
fn touch_step_ms() -> Millis {
    SESSION_IDLE_MS.get_u64() / 20
}

/// How long after its rounded last use a session is idle.
fn idle_max() -> Millis {
    if mutant::is(Mutant::SessionsForgottenEarly) {
        return 20;
    }
    SESSION_IDLE_MS.get_u64() + touch_step_ms()
}

/// Whether the memory of a session counts as used. A gateway has one session with a group, and its next request releases the replies.
fn is_counted(id: SessionId) -> bool {
    gateway_of(id).is_none()
}

fn cost(id: SessionId, reply: &impl Record) -> u64 {
    if is_counted(id) {
        RECORD_COST + reply.weight() as u64
    } else {
        0
    }
}

impl Queues {
    fn join(&mut self, id: SessionId, stage: Stage, touched: Millis) {
        match stage {
            Stage::Live => drop(self.live.insert((touched, id))),
            Stage::Idle => drop(self.idle.insert((gateway_of(id).is_some(), touched, id))),
            Stage::Ended => drop(self.ended.insert((touched, id))),
        }
    }

    fn leave(&mut self, id: SessionId, stage: Stage, touched: Millis) {
        match stage {
            Stage::Live => drop(self.live.remove(&(touched, id))),
            Stage::Idle => drop(self.idle.remove(&(gateway_of(id).is_some(), touched, id))),
            Stage::Ended => drop(self.ended.remove(&(touched, id))),
        }
    }
}

impl<T: Record> Session<T> {
    fn new(below: u64, touched: Millis, stage: Stage) -> Session<T> {
        Session {
            below,
            replies: Ascending::default(),
            touched,
            stage,
        }
    }

    /// Whether the session has declared this number finished.
    fn has_finished(&self, seq: u64) -> bool {
        !mutant::is(Mutant::FinishedNumbersRunAgain) && seq < self.below
    }

    /// Raises the watermark. Returns the bytes that this frees.
    fn finish(&mut self, id: SessionId, below: u64) -> u64 {
        if below <= self.below {
            return 0;
        }
        self.below = below;
        self.replies.take_below(below).map(|reply| cost(id, &reply)).sum()
    }

    /// Moves the session to its place in the queue of `stage`, and keeps the table's `bytes` up to date.
    fn enter(&mut self, id: SessionId, stage: Stage, touched: Millis, queues: &mut Queues, bytes: &mut u64) {
        queues.leave(id, self.stage, self.touched);
        *bytes -= self.overhead(id);
        (self.stage, self.touched) = (stage, touched);
        *bytes += self.overhead(id);
        queues.join(id, stage, touched);
    }

    /// Only live sessions count: the others are bounded by their number, and nothing that a user can do would free them.
    fn overhead(&self, id: SessionId) -> u64 {
        u64::from(self.stage == Stage::Live && is_counted(id)) * SESSION_COST
    }

    /// The memory that counts as used.
    fn bytes(&self, id: SessionId) -> u64 {
        self.overhead(id) + self.replies.iter().map(|(_, reply)| cost(id, reply)).sum::<u64>()
    }
}
