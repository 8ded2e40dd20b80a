//! What a reply table tells the nodes about itself.

use serde::{Deserialize, Serialize};

use super::owner::relatives;
use super::{Record, Sessions, idle_max, lasts_under};
use crate::{Machine, Rules};
use quorate_base::bounds::IDLE_SESSIONS_MAX;
use quorate_base::{Millis, RequestId, SessionId};

/// The size of a group's reply table.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SessionFigures {
    /// Sessions that have had a request lately, and have not ended.
    pub live: u64,
    /// The memory of clients' live sessions and their replies.
    pub bytes: u64,
}

/// What a group knows about the session of an id.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionReport {
    /// The sessions in its table that this one may stand for: itself, and what it becomes for each user (`owner.rs`).
    pub sessions: Vec<SessionId>,
    /// Whether a request with exactly this id has come here, or its number is finished.
    pub is_used: bool,
    /// Whether one of those sessions may have been here, and was forgotten.
    pub may_have_forgotten: bool,
}

impl<T: Record> Sessions<T> {
    pub(crate) fn report(&self, id: RequestId) -> SessionReport {
        let named = self.sessions.contains_key(&id.session).then_some(id.session);
        let owned = self
            .sessions
            .range(relatives(id.session))
            .map(|(&other, _)| other);
        SessionReport {
            sessions: named.into_iter().chain(owned).collect(),
            is_used: self.get(id).is_some() || self.has_finished(id),
            may_have_forgotten: self.history.forgotten.may_contain(id.session),
        }
    }

    /// Memory counts only once the sessions from before the upgrade are idle. Nothing limited those, and no client could end them, so they
    /// may be large enough to have all keys evicted.
    fn figures(&self, now: Millis, rules: Rules) -> SessionFigures {
        let counts = lasts_under(rules) && self.history.upgraded.is_none_or(|at| at + idle_max() <= now);
        SessionFigures {
            live: self.queues.live.len() as u64,
            bytes: if counts { self.bytes } else { 0 },
        }
    }

    /// Gateways' sessions alone are not worth waking a group.
    fn is_due(&self, now: Millis, rules: Rules) -> bool {
        let frees_memory = self.bytes > 0 && self.next_idle(now).is_some();
        lasts_under(rules) && (frees_memory || self.queues.idle.len() > IDLE_SESSIONS_MAX.get())
    }
}

impl Machine {
    #[must_use]
    pub fn session_figures(&self) -> SessionFigures {
        match self {
            Machine::Shard(shard) => shard.head.sessions.figures(self.time(), self.rules()),
            Machine::Coordinator(coordinator) => coordinator.outcomes.figures(self.time(), self.rules()),
        }
    }

    /// When the group began to follow [`Rules::LASTING_SESSIONS`], if it had sessions then. `Millis::MAX` if it has yet to.
    #[must_use]
    pub fn sessions_upgraded_at(&self) -> Option<Millis> {
        match self {
            _ if !lasts_under(self.rules()) => Some(Millis::MAX),
            Machine::Shard(shard) => shard.head.sessions.history.upgraded,
            Machine::Coordinator(coordinator) => coordinator.outcomes.history.upgraded,
        }
    }

    /// Whether the reply table has this session.
    #[must_use]
    pub fn has_session(&self, session: SessionId) -> bool {
        match self {
            Machine::Shard(shard) => shard.head.sessions.sessions.contains_key(&session),
            Machine::Coordinator(coordinator) => coordinator.outcomes.sessions.contains_key(&session),
        }
    }

    /// Whether a log entry with this time would make the reply table smaller.
    #[must_use]
    pub fn has_idle_sessions(&self, now: Millis) -> bool {
        match self {
            Machine::Shard(shard) => shard.head.sessions.is_due(now, self.rules()),
            Machine::Coordinator(coordinator) => coordinator.outcomes.is_due(now, self.rules()),
        }
    }
}
