//! Gives each write of a gateway a *number*, an idempotency key under which its group records the reply, so that a retry runs only once. A
//! number is *open* while its reply may still be needed. Each request carries a *watermark*, the oldest open number of its session.
//!
//! A gateway has a separate session with each group. So an id names the one group that can execute the request, and only that group has to
//! be asked for the outcome. Forwarded jobs have a session with [`GroupId::ANY`], since only their run shows which group records them.
//!
//! A group keeps the replies from the watermark on, and refuses lower numbers as late duplicates. A request with an unknown outcome stays
//! open for long, and would make these replies pile up. So does a slow script. So the gateway goes on in another session while its
//! watermark is [`SESSION_NUMBERS_MAX`] behind. It returns to the first one as soon as it can, which releases that one's replies.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quorate_base::bounds::SESSION_NUMBERS_MAX;
use quorate_base::{GroupId, NodeId, RequestId, SessionId, gateway_of, gateway_session};
use quorate_host::{Stripes, random_u64};

/// How long the outcome of a request can be looked up by its id after the client got `UNKNOWN`.
pub(crate) const UNKNOWN_KEPT: Duration = Duration::from_secs(60);

/// The request numbers of one process. Clones share them.
#[derive(Debug, Clone)]
pub(crate) struct Numbering {
    node: NodeId,
    /// By the group's number.
    sessions: Arc<Stripes<BTreeMap<GroupId, Vec<Session>>>>,
}

/// A session with a group.
#[derive(Debug)]
struct Session {
    id: SessionId,
    /// Whether each number from `oldest` on is still open.
    is_open: VecDeque<bool>,
    /// The watermark.
    oldest: u64,
}

/// An open number, with the watermark `below` to send with it. Keep it for as long as the request may be resent or looked up: once it is
/// dropped, with all that were assigned together with it, the watermark moves on and the group may forget the reply.
#[derive(Debug)]
pub(crate) struct Numbered {
    pub id: RequestId,
    pub below: u64,
    open: Arc<Open>,
}

/// Consecutive numbers, which are finished when this is dropped.
#[derive(Debug)]
struct Open {
    first: RequestId,
    count: usize,
    group: GroupId,
    numbering: Numbering,
}

impl Numbered {
    /// The number that is `steps` further, among those of [`Numbering::begin_several`].
    pub(crate) fn id_after(&self, steps: usize) -> RequestId {
        RequestId {
            seq: self.id.seq + steps as u64,
            ..self.id
        }
    }

    /// As [`Numbered::id_after`], and keeps the numbers open.
    pub(crate) fn after(&self, steps: usize) -> Numbered {
        Numbered {
            id: self.id_after(steps),
            below: self.below,
            open: Arc::clone(&self.open),
        }
    }
}

impl Numbering {
    #[must_use]
    pub(crate) fn new(node: NodeId) -> Numbering {
        Numbering {
            node,
            sessions: Arc::default(),
        }
    }

    /// Assigns the next number, for a request to `group`.
    #[must_use]
    pub(crate) fn begin(&self, group: GroupId) -> Numbered {
        self.begin_several(group, 1)
    }

    /// Assigns the next `count` numbers, and returns the first.
    #[must_use]
    pub(crate) fn begin_several(&self, group: GroupId, count: usize) -> Numbered {
        let mut sessions = self.sessions.of(group.number());
        let sessions = sessions.entry(group).or_default();
        let has_room = |session: &Session| !SESSION_NUMBERS_MAX.is_reached(session.is_open.len() + count - 1);
        let at = sessions
            .iter()
            .position(|session| session.is_open.is_empty() || has_room(session));
        let at = at.unwrap_or_else(|| {
            // Random, since numbers restart at 1 with the process: in an old session, a new write would be taken for a duplicate.
            let boot = sessions
                .last()
                .map_or_else(|| random_u64() as u32, |last| (last.id as u32).wrapping_add(1));
            sessions.push(Session {
                id: gateway_session(self.node, group, boot),
                is_open: VecDeque::new(),
                oldest: 1,
            });
            sessions.len() - 1
        });
        let session = &mut sessions[at];
        let first = RequestId {
            session: session.id,
            seq: session.next(),
        };
        session.is_open.extend(std::iter::repeat_n(true, count));
        Numbered {
            id: first,
            below: session.oldest,
            open: Arc::new(Open {
                first,
                count,
                group,
                numbering: self.clone(),
            }),
        }
    }

    /// Whether this number of one of its sessions has yet to be assigned.
    #[must_use]
    pub(crate) fn is_ahead(&self, id: RequestId) -> bool {
        gateway_of(id.session).is_some_and(|(_, group)| {
            let sessions = self.sessions.of(group.number());
            let mut sessions = sessions.get(&group).into_iter().flatten();
            sessions.any(|session| session.id == id.session && id.seq >= session.next())
        })
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        let mut sessions = self.numbering.sessions.of(self.group.number());
        let mut sessions = sessions.get_mut(&self.group).into_iter().flatten();
        if let Some(session) = sessions.find(|session| session.id == self.first.session) {
            session.close(self.first.seq, self.count);
        }
    }
}

impl Session {
    fn next(&self) -> u64 {
        self.oldest + self.is_open.len() as u64
    }

    fn close(&mut self, first: u64, count: usize) {
        if let Some(at) = first.checked_sub(self.oldest) {
            let numbers = self.is_open.iter_mut().skip(at as usize).take(count);
            numbers.for_each(|is_open| *is_open = false);
        }
        while self.is_open.front() == Some(&false) {
            self.is_open.pop_front();
            self.oldest += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_watermark_is_the_oldest_open_number_of_the_group() {
        let numbering = Numbering::new(7);
        let (a, b) = (GroupId::Shard(0), GroupId::Shard(1));
        let first = numbering.begin(a);
        let other = numbering.begin(b);
        let second = numbering.begin(a);
        assert_eq!((first.below, other.below, second.below), (1, 1, 1));
        drop(first);
        assert_eq!(numbering.begin(a).below, 2);
    }

    #[test]
    fn numbers_that_were_assigned_together_stay_open_while_one_is_in_use() {
        let (numbering, group) = (Numbering::new(7), GroupId::Shard(0));
        let last = numbering.begin_several(group, 3).after(2);
        assert_eq!((last.id.seq, last.below), (3, 1));
        let next = numbering.begin(group);
        assert_eq!((next.id.seq, next.below), (4, 1));
        drop(last);
        assert_eq!(numbering.begin(group).below, 4);
    }

    #[test]
    fn a_number_that_stays_open_does_not_hold_back_the_watermark_forever() {
        let numbering = Numbering::new(7);
        let group = GroupId::Shard(0);
        let unknown = numbering.begin(group);
        for _ in 1..SESSION_NUMBERS_MAX.get() {
            let number = numbering.begin(group);
            assert_eq!(
                (number.id.session, number.below),
                (unknown.id.session, unknown.id.seq)
            );
        }
        let next = numbering.begin(group);
        assert_ne!(next.id.session, unknown.id.session);
        assert_eq!(
            next.below, next.id.seq,
            "the new session has no older open number"
        );
        let first = unknown.id.session;
        drop(unknown);
        let back = numbering.begin(group);
        assert_eq!(
            (back.id.session, back.below),
            (first, back.id.seq),
            "that releases the replies"
        );
        drop(back);
        drop(next);
        for _ in 0..2 * SESSION_NUMBERS_MAX.get() {
            let session = numbering.begin(group).id.session;
            assert_eq!(
                numbering.begin(group).id.session,
                session,
                "without open numbers the session stays the same"
            );
        }
    }
}
