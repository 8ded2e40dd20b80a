//! The reply table: remembers the replies to numbered requests, so that a request that is sent again is executed only once.
//!
//! A session numbers its requests. Each request also has a watermark: all requests with smaller numbers are finished, and their replies
//! are forgotten. A later request with a finished number is a duplicate, and is refused. After [`SESSION_IDLE_MS`] without requests, a
//! session loses its replies, but keeps a watermark above all its numbers. So even a very late duplicate isn't executed.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use quorate_base::bounds::{SESSION_IDLE_MS, SESSION_REPLIES_MAX, SESSIONS_MAX};
use quorate_base::{Ascending, Millis, Mutant, RequestId, SessionId, mutant};

/// Precision of a session's last use. It is coarse so that a busy session doesn't move in the index with every request.
fn touch_step_ms() -> Millis {
    SESSION_IDLE_MS.get_u64() / 20
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Session<T> {
    /// The watermark: requests with smaller numbers are finished.
    below: u64,
    /// By request number.
    replies: Ascending<u64, T>,
    /// Last use, rounded by [`touch_step_ms`].
    touched: Millis,
}

/// The reply tables of all sessions of a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sessions<T> {
    sessions: BTreeMap<SessionId, Session<T>>,
    /// Sessions by last use, without those that were closed because they were idle.
    by_use: BTreeSet<(Millis, SessionId)>,
}

/// What the table knows of a request.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Known<'a, T> {
    /// The request was not executed.
    New,
    /// The request was executed, with this reply.
    Seen(&'a T),
    /// The session has declared the number finished.
    Finished,
    /// The session has too many replies that it has not declared finished.
    Full,
}

impl<T> Default for Sessions<T> {
    fn default() -> Self {
        Sessions {
            sessions: BTreeMap::new(),
            by_use: BTreeSet::new(),
        }
    }
}

impl<T> Sessions<T> {
    /// Looks a request up. Also creates or updates its session, with the watermark `below`, and forgets idle sessions.
    pub(crate) fn look_up(&mut self, id: RequestId, below: u64, now: Millis) -> Known<'_, T> {
        self.forget_idle(now);
        let session = self.sessions.entry(id.session).or_insert_with(|| {
            self.by_use.insert((now, id.session));
            Session {
                below: 0,
                replies: Ascending::default(),
                touched: now,
            }
        });
        if now >= session.touched + touch_step_ms() {
            self.by_use.remove(&(session.touched, id.session));
            self.by_use.insert((now, id.session));
            session.touched = now;
        }
        if below > session.below {
            session.below = below;
            session.replies.remove_below(below);
        }
        if let Some(reply) = session.replies.get(id.seq) {
            return Known::Seen(reply);
        }
        if session.has_finished(id.seq) {
            Known::Finished
        } else if SESSION_REPLIES_MAX.is_reached(session.replies.len()) {
            Known::Full
        } else {
            Known::New
        }
    }

    /// Returns the reply to a request, without any change.
    #[must_use]
    pub(crate) fn get(&self, id: RequestId) -> Option<&T> {
        self.sessions.get(&id.session)?.replies.get(id.seq)
    }

    /// The sessions, each with its watermark and the replies by request number.
    pub(crate) fn all(&self) -> impl Iterator<Item = (SessionId, u64, &Ascending<u64, T>)> {
        let sessions = self.sessions.iter();
        sessions.map(|(&id, session)| (id, session.below, &session.replies))
    }

    /// Whether an unknown session may have existed, and was forgotten together with its watermark. That happens only in a full table, and
    /// a table that has been full never gets much smaller.
    #[must_use]
    pub(crate) fn may_have_forgotten(&self, id: SessionId) -> bool {
        !self.sessions.contains_key(&id)
            && self.sessions.len() >= SESSIONS_MAX.get() - SESSIONS_MAX.get() / 16
    }

    /// Records the reply to a request. [`Sessions::look_up`] has to be called first, which creates the session.
    pub(crate) fn record(&mut self, id: RequestId, reply: T) {
        if let Some(session) = self.sessions.get_mut(&id.session) {
            session.replies.insert(id.seq, reply);
        }
    }

    /// Forgets one reply. Only for a request that had no effect and may be executed elsewhere, and for a mutant: all others are forgotten
    /// by watermark and by age.
    pub(crate) fn forget(&mut self, id: RequestId) {
        if let Some(session) = self.sessions.get_mut(&id.session) {
            session.replies.remove(id.seq);
        }
    }

    fn forget_idle(&mut self, now: Millis) {
        let idle = idle_max();
        while let Some(&(touched, id)) = self.by_use.first() {
            if touched + idle > now {
                break;
            }
            SESSION_IDLE_MS.note_reached();
            self.by_use.remove(&(touched, id));
            self.close(id);
        }
        if SESSIONS_MAX.is_reached(self.sessions.len()) {
            self.make_room();
        }
    }

    /// Forgets the replies of a session, but not that its numbers were used.
    fn close(&mut self, id: SessionId) {
        if mutant::is(Mutant::StraysExecuted) {
            self.sessions.remove(&id);
        }
        if let Some(session) = self.sessions.get_mut(&id) {
            session.close();
        }
    }

    /// Forgets the closed sessions that have been idle for longest. They are many at a time, because finding them takes a walk over all
    /// sessions. If none is closed, forgets the session that has been idle for longest.
    fn make_room(&mut self) {
        if self.by_use.len() == self.sessions.len() {
            if let Some((_, longest)) = self.by_use.pop_first() {
                self.sessions.remove(&longest);
            }
            return;
        }
        let closed = |(id, session): (&SessionId, &Session<T>)| {
            let key = (session.touched, *id);
            (!self.by_use.contains(&key)).then_some(key)
        };
        let mut gone: Vec<(Millis, SessionId)> = self.sessions.iter().filter_map(closed).collect();
        gone.sort_unstable();
        for (_, id) in gone.into_iter().take(SESSIONS_MAX.get() / 16) {
            self.sessions.remove(&id);
        }
    }
}

/// How long after its last use a session is closed.
fn idle_max() -> Millis {
    if mutant::is(Mutant::SessionsForgottenEarly) {
        return 20;
    }
    SESSION_IDLE_MS.get_u64() + touch_step_ms()
}

impl<T> Session<T> {
    /// Whether the session has declared this number finished.
    fn has_finished(&self, seq: u64) -> bool {
        !mutant::is(Mutant::FinishedNumbersRunAgain) && seq < self.below
    }

    /// Forgets the replies, and moves the watermark above every number that was used.
    fn close(&mut self) {
        if let Some(last) = self.replies.last_key() {
            self.below = self.below.max(last + 1);
        }
        self.replies = Ascending::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(seq: u64) -> RequestId {
        RequestId { session: 7, seq }
    }

    #[test]
    fn replies_are_kept_until_finished_and_later_duplicates_are_refused() {
        let mut sessions = Sessions::default();
        assert_eq!(sessions.look_up(id(1), 0, 10), Known::New);
        sessions.record(id(1), "one");
        assert_eq!(sessions.look_up(id(1), 0, 10), Known::Seen(&"one"));
        assert_eq!(sessions.look_up(id(2), 2, 10), Known::New);
        assert_eq!(sessions.look_up(id(1), 0, 10), Known::Finished);
    }

    #[test]
    fn replies_are_found_in_whatever_order_the_requests_arrive() {
        let mut sessions = Sessions::default();
        for seq in [5, 2, 9, 3, 8] {
            assert_eq!(sessions.look_up(id(seq), 1, 10), Known::New);
            sessions.record(id(seq), seq);
        }
        sessions.record(id(3), 30);
        let known = |sessions: &Sessions<u64>| -> Vec<Option<u64>> {
            (1..10).map(|seq| sessions.get(id(seq)).copied()).collect()
        };
        let all = [
            None,
            Some(2),
            Some(30),
            None,
            Some(5),
            None,
            None,
            Some(8),
            Some(9),
        ];
        assert_eq!(known(&sessions), all);
        assert_eq!(sessions.look_up(id(4), 4, 10), Known::New);
        sessions.forget(id(8));
        let rest = [None, None, None, None, Some(5), None, None, None, Some(9)];
        assert_eq!(known(&sessions), rest);
    }

    #[test]
    fn replies_of_idle_sessions_are_forgotten_and_those_of_busy_ones_stay() {
        let mut sessions = Sessions::default();
        let other = RequestId { session: 8, seq: 1 };
        sessions.look_up(id(1), 0, 0);
        sessions.record(id(1), ());
        for now in (0..2 * SESSION_IDLE_MS.get_u64()).step_by(10_000) {
            sessions.look_up(other, 0, now);
            sessions.record(other, ());
        }
        assert_eq!(sessions.get(id(1)), None);
        assert_eq!(sessions.get(other), Some(&()));
    }

    #[test]
    fn duplicates_of_an_idle_session_are_refused_and_new_numbers_are_accepted() {
        let mut sessions = Sessions::default();
        let other = RequestId { session: 8, seq: 1 };
        sessions.look_up(id(5), 3, 0);
        sessions.record(id(5), ());
        let late = 2 * SESSION_IDLE_MS.get_u64();
        sessions.look_up(other, 0, late);
        assert_eq!(sessions.get(id(5)), None, "its reply is forgotten");
        assert_eq!(sessions.look_up(id(5), 3, late), Known::Finished);
        assert_eq!(sessions.look_up(id(4), 3, late), Known::Finished);
        assert_eq!(sessions.look_up(id(6), 3, late), Known::New);
        sessions.record(id(6), ());
        assert_eq!(sessions.look_up(id(6), 3, late), Known::Seen(&()));
    }

    #[test]
    fn a_full_table_forgets_closed_sessions_first_and_then_the_longest_idle_ones() {
        let mut sessions: Sessions<()> = Sessions::default();
        let of = |session: usize| RequestId {
            session: session as u128,
            seq: 1,
        };
        for n in 0..SESSIONS_MAX.get() {
            let now = if n < 3 {
                n as u64
            } else {
                2 * SESSION_IDLE_MS.get_u64()
            };
            sessions.look_up(of(n), 1, now);
        }
        assert_eq!(sessions.by_use.len(), SESSIONS_MAX.get() - 3, "three are closed");
        sessions.look_up(of(SESSIONS_MAX.get()), 1, 2 * SESSION_IDLE_MS.get_u64());
        assert_eq!(sessions.sessions.len(), SESSIONS_MAX.get() - 2);
        for n in SESSIONS_MAX.get()..SESSIONS_MAX.get() + 10 {
            sessions.look_up(of(n), 1, 2 * SESSION_IDLE_MS.get_u64());
        }
        assert_eq!(
            sessions.sessions.len(),
            SESSIONS_MAX.get(),
            "no closed session is left"
        );
        assert_eq!(sessions.by_use.len(), SESSIONS_MAX.get());
    }
}
