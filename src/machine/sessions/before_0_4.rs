//! How the reply table made room before [`Rules::LASTING_SESSIONS`]. It had a fixed number of sessions, and dropped live ones if need be.
//! Entries under older rules are still applied like that, since all replicas must end up with the same table.

use super::{Record, Sessions, Stage, lasts_under};
use crate::Rules;
use quorate_base::bounds::RELEASED_SESSIONS_MAX;
use quorate_base::{Millis, SessionId};

impl<T: Record> Sessions<T> {
    /// Whether an unknown session may have been dropped although it was live. That happens only in a full table, and a table that has been
    /// full never gets much smaller.
    #[must_use]
    pub(crate) fn may_have_dropped(&self, id: SessionId, rules: Rules) -> bool {
        let most = RELEASED_SESSIONS_MAX.get();
        !lasts_under(rules) && !self.sessions.contains_key(&id) && self.sessions.len() >= most - most / 16
    }

    /// Makes all sessions idle that are due. In a full table, drops the oldest sixteenth of it if they are idle, or else one live session.
    pub(super) fn make_room_as_released(&mut self, now: Millis) {
        while let Some(id) = self.next_idle(now) {
            self.make_idle(id);
        }
        if !RELEASED_SESSIONS_MAX.is_reached(self.sessions.len()) {
            return;
        }
        let not_live = self
            .sessions
            .iter()
            .filter(|(_, session)| session.stage != Stage::Live);
        let mut gone: Vec<(Millis, SessionId)> = if self.queues.live.len() == self.sessions.len() {
            self.queues.live.get_min().copied().into_iter().collect()
        } else {
            not_live.map(|(&id, session)| (session.touched, id)).collect()
        };
        gone.sort_unstable();
        for (_, id) in gone.into_iter().take((RELEASED_SESSIONS_MAX.get() / 16).max(1)) {
            self.remove(id);
        }
    }
}
