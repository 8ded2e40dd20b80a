//! The forms in which a reply table leaves its replica: for snapshots, for digests, and for the new shard of some slots.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Forgotten, NumberState, Record, Session, Sessions, Stage, lasts_under};
use crate::Rules;
use quorate_base::limits::SNAPSHOT_SECTION_BYTES;
use quorate_base::{Millis, Mutant, RequestId, SessionId, mutant, only_group_of};

/// Approximate size of an encoded row or request id.
const ROW_BYTES: usize = 40;

/// A table inside the head of a snapshot. It is empty from snapshot format 13 on.
#[derive(Deserialize)]
pub(super) struct Released<T: Clone> {
    // Not imbl's types, whose decoders allocate whatever length the input claims. The bytes are the same.
    sessions: Vec<(SessionId, Session<T>)>,
    live: BTreeSet<(Millis, SessionId)>,
}

/// A session without its replies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionRow {
    pub session: SessionId,
    pub below: u64,
    touched: Millis,
    stage: Stage,
}

/// What a table has besides its sessions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct History {
    pub(super) forgotten: Forgotten,
    /// When the table began to follow [`Rules::LASTING_SESSIONS`], if it had sessions then. Nothing limited the size of those, so the
    /// table's memory counts only once they are idle (`of_machine.rs`).
    pub(super) upgraded: Option<Millis>,
}

/// A part of a table in a snapshot. A table may be too large for one section.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum SessionSection<T> {
    History(History),
    Sessions(Vec<SessionRow>),
    /// Each with its [`Record::slot`]. Their sessions are in earlier sections.
    Replies(Vec<(RequestId, Option<u16>, T)>),
}

impl<T: Record> From<Released<T>> for Sessions<T> {
    fn from(released: Released<T>) -> Sessions<T> {
        let mut table = Sessions::default();
        for (id, mut session) in released.sessions {
            if !released.live.contains(&(session.touched, id)) {
                session.stage = Stage::Idle;
            }
            table.insert(id, session);
        }
        table
    }
}

/// Puts items together until they have the size of a section.
fn in_sections<I>(
    items: impl Iterator<Item = I>,
    weight: impl Fn(&I) -> usize,
) -> impl Iterator<Item = Vec<I>> {
    let mut items = items.peekable();
    std::iter::from_fn(move || {
        items.peek()?;
        let (mut section, mut bytes) = (Vec::new(), 0);
        while bytes < SNAPSHOT_SECTION_BYTES
            && let Some(item) = items.next()
        {
            bytes += ROW_BYTES + weight(&item);
            section.push(item);
        }
        Some(section)
    })
}

impl<T: Record> Sessions<T> {
    fn insert(&mut self, id: SessionId, session: Session<T>) {
        self.remove(id);
        self.queues.join(id, session.stage, session.touched);
        self.bytes += session.bytes(id);
        self.sessions.insert(id, session);
    }

    /// Notes that the group follows other rules from now on.
    pub(crate) fn follow(&mut self, before: Rules, rules: Rules, now: Millis) {
        if before < Rules::LASTING_SESSIONS && rules >= Rules::LASTING_SESSIONS && !self.sessions.is_empty() {
            self.history.upgraded = Some(now);
        }
    }

    fn rows(&self) -> impl Iterator<Item = SessionRow> {
        self.sessions.iter().map(|(&id, session)| SessionRow {
            session: id,
            below: session.below,
            touched: session.touched,
            stage: session.stage,
        })
    }

    fn replies_of(&self, id: SessionId) -> impl Iterator<Item = (RequestId, &T)> {
        let replies = self
            .sessions
            .get(&id)
            .into_iter()
            .flat_map(|it| it.replies.iter());
        replies.map(move |(seq, reply)| (RequestId { session: id, seq }, reply))
    }

    /// The whole table.
    pub(crate) fn sections(&self) -> impl Iterator<Item = SessionSection<T>> {
        let replies = self.sessions.keys().flat_map(|&id| self.replies_of(id));
        let replies = replies.map(|(id, reply)| (id, reply.slot(), reply.clone()));
        std::iter::once(SessionSection::History(self.history.clone()))
            .chain(in_sections(self.rows(), |_| 0).map(SessionSection::Sessions))
            .chain(in_sections(replies, |(.., reply)| reply.weight()).map(SessionSection::Replies))
    }

    pub(crate) fn load(&mut self, section: SessionSection<T>) {
        match section {
            SessionSection::History(history) => self.history = history,
            SessionSection::Sessions(rows) => {
                for row in rows {
                    self.insert(row.session, Session::new(row.below, row.touched, row.stage));
                }
            }
            SessionSection::Replies(replies) => {
                for (id, slot, reply) in replies {
                    self.record(id, reply.in_slot(slot));
                }
            }
        }
    }

    /// What the table's encoding lacks, for a digest. The horizon stands for the filter, which would take long to hash.
    pub(crate) fn summary(&self) -> impl Serialize {
        let History { forgotten, upgraded } = &self.history;
        (forgotten.horizon(), *upgraded, self.queues.ended.len() as u64)
    }

    /// The sessions that go along with slots, each with its replies: those of clients, unless they have ended and so can send no duplicate.
    /// A gateway's session stays if it is for one group only (`cluster/rpc/numbering.rs`).
    pub(crate) fn departing(
        &self,
    ) -> impl Iterator<Item = (SessionRow, impl Iterator<Item = (RequestId, &T)>)> {
        let is_needed = |row: &SessionRow| only_group_of(row.session).is_none() && row.stage != Stage::Ended;
        self.rows()
            .filter(is_needed)
            .map(|row| (row, self.replies_of(row.session)))
    }

    pub(crate) fn forgotten(&self) -> Option<&Forgotten> {
        Some(&self.history.forgotten).filter(|forgotten| !forgotten.is_empty())
    }

    /// Adds a session of another shard. It keeps its age: otherwise sessions would never get idle while slots keep moving.
    pub(crate) fn import(&mut self, row: SessionRow, now: Millis) {
        let (touched, stage) = if mutant::is(Mutant::MovedSessionsRenewed) {
            (now, Stage::Live)
        } else {
            (row.touched, row.stage)
        };
        let Some(session) = self.sessions.get_mut(&row.session) else {
            return self.insert(row.session, Session::new(row.below, touched, stage));
        };
        self.bytes -= session.finish(row.session, row.below);
        // If it has ended here, the other shard only hasn't heard of that.
        if session.stage != Stage::Ended {
            let stage = if stage == Stage::Live {
                stage
            } else {
                session.stage
            };
            let touched = touched.max(session.touched);
            session.enter(row.session, stage, touched, &mut self.queues, &mut self.bytes);
        }
    }

    /// As [`Sessions::look_up`], for a reply that another shard has sent. From [`Rules::LASTING_SESSIONS`] on, a known session keeps its
    /// age.
    pub(crate) fn look_up_imported(
        &mut self,
        id: RequestId,
        below: u64,
        now: Millis,
        rules: Rules,
    ) -> NumberState<'_, T> {
        let known = self.sessions.get(&id.session).filter(|_| lasts_under(rules));
        self.look_up(id, below, known.map_or(now, |session| session.touched), rules)
    }

    /// Adds what another shard has forgotten.
    pub(crate) fn import_forgotten(&mut self, forgotten: &Forgotten) {
        self.history.forgotten.merge(forgotten);
    }
}

#[cfg(test)]
mod tests {
    use super::Released;
    use quorate_base::codec::decode_front;

    #[test]
    fn a_damaged_length_is_an_error() {
        let length = [253, 0, 0, 0, 0, 0, 0, 0, 64];
        for before in [&[][..], &[0]] {
            assert!(decode_front::<Released<u8>>(&[before, &length].concat()).is_err());
        }
    }
}
