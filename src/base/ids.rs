//! Ids of nodes, groups, requests and transactions. All are small, ordered, and encoded the same way on the
//! wire and on disk.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// A node. An id is never reused for another data directory of the same cluster.
pub type NodeId = u64;

/// A Raft group. A shard stores keys; a coordinator stores transaction decisions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum GroupId {
    Coordinator(u16),
    Shard(u16),
}

impl GroupId {
    /// The group as a number that is stable on disk: coordinators from 0, shards from 65536.
    #[must_use]
    pub fn number(self) -> u32 {
        match self {
            GroupId::Coordinator(n) => u32::from(n),
            GroupId::Shard(n) => 0x1_0000 | u32::from(n),
        }
    }
}

impl GroupId {
    /// No group has this id. It stands in the session of a gateway's forwarded jobs, which a shard or a coordinator may record.
    pub const ANY: GroupId = GroupId::Coordinator(u16::MAX);

    /// Inverse of [`GroupId::number`].
    #[must_use]
    pub fn of_number(number: u32) -> Option<GroupId> {
        let n = u16::try_from(number & 0xffff).ok()?;
        match number >> 16 {
            0 => Some(GroupId::Coordinator(n)),
            1 => Some(GroupId::Shard(n)),
            _ => None,
        }
    }
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            GroupId::Coordinator(n) => write!(f, "coordinator-{n}"),
            GroupId::Shard(n) => write!(f, "shard-{n}"),
        }
    }
}

/// A sequence of numbered requests from one source: a gateway's since it started, or a client's (a random
/// number).
pub type SessionId = u128;

/// The session that a gateway uses for one group. It has one per group, so that a request id names the only
/// group that can have executed it; watermarks in other groups say nothing about it. The exception is [`GroupId::ANY`].
#[must_use]
pub fn gateway_session(node: NodeId, group: GroupId, boot: u32) -> SessionId {
    SessionId::from(node) << 64 | SessionId::from(group.number() + 1) << 32 | SessionId::from(boot)
}

/// The node and group of a gateway's session; `None` for other sessions.
#[must_use]
pub fn gateway_of(session: SessionId) -> Option<(NodeId, GroupId)> {
    let node = NodeId::try_from(session >> 64).ok().filter(|&node| node != 0)?;
    let number = u32::try_from(session >> 32 & 0xffff_ffff).ok()?.checked_sub(1)?;
    Some((node, GroupId::of_number(number)?))
}

/// The only group that can record the requests of a session. `None` for clients' sessions and for those with [`GroupId::ANY`]: their
/// records move with their slots.
#[must_use]
pub fn only_group_of(session: SessionId) -> Option<GroupId> {
    Some(gateway_of(session)?.1).filter(|group| *group != GroupId::ANY)
}

/// Permanent id of one request. It is the key in reply tables, and the id of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RequestId {
    pub session: SessionId,
    pub seq: u64,
}

/// A transaction has the id of the request that started it.
pub type TxnId = RequestId;

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}-{}", self.session, self.seq)
    }
}

impl FromStr for RequestId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let bad =
            || format!("'{text}' is not a transaction id: expected 32 hex digits, '-' and a decimal number");
        let (session, seq) = text.split_once('-').ok_or_else(bad)?;
        if session.len() != 32 {
            return Err(bad());
        }
        Ok(RequestId {
            session: u128::from_str_radix(session, 16).map_err(|_| bad())?,
            seq: seq.parse().map_err(|_| bad())?,
        })
    }
}

/// One attempt at a transaction by one coordinator leader. The term separates the attempts of different
/// leaders, so a deposed leader's messages cannot be mistaken for those of its successor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct AttemptId {
    pub txn: TxnId,
    pub term: u64,
    pub number: u32,
}

impl AttemptId {
    /// Whether the attempt with the number `one` began before that with `other`, in the same term. A leader can outlast 2^32 attempts, so
    /// the numbers wrap around, and are compared like TCP's sequence numbers. Those of one transaction are never 2^31 apart.
    #[must_use]
    pub fn precedes(one: u32, other: u32) -> bool {
        one.wrapping_sub(other).cast_signed() < 0
    }
}

impl fmt::Display for AttemptId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}.{}", self.txn, self.term, self.number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gateways_session_contains_its_node_and_group() {
        for group in [
            GroupId::Coordinator(0),
            GroupId::Coordinator(3),
            GroupId::Shard(65_535),
        ] {
            assert_eq!(gateway_of(gateway_session(7, group, u32::MAX)), Some((7, group)));
        }
        for other in [0, 9, 7 << 64 | 9, 7 << 64 | (1 << 63)] {
            assert_eq!(gateway_of(other), None, "{other:x}");
        }
    }

    #[test]
    fn request_ids_survive_their_text_form() {
        let id = RequestId {
            session: 0x00ab_cdef << 64,
            seq: 42,
        };
        assert_eq!(id.to_string().parse::<RequestId>(), Ok(id));
        for bad in [
            "",
            "1-2",
            "zz",
            "0123456789abcdef0123456789abcdef",
            "0123456789abcdef0123456789abcdef-x",
        ] {
            assert!(bad.parse::<RequestId>().is_err(), "{bad:?} must be refused");
        }
    }
}
