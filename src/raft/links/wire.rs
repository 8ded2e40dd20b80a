//! The messages between nodes. `framing.rs` puts them into frames.

use std::ops::RangeInclusive;

use bytes::Bytes;
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use serde::{Deserialize, Serialize};

use crate::follower::ReadIndex;
use crate::{LogId, SnapshotMeta, TypeConfig, Vote, format};
use quorate_base::{GroupId, NodeId, codec, version};

/// The newest version of the messages between nodes that this program speaks. `src/ARCHITECTURE.md` tells how to change them.
pub(crate) const WIRE_VERSION: u32 = 21;
/// The oldest version that it speaks: that of the release before. Nodes without a common version refuse each other.
pub(crate) const WIRE_VERSION_OLDEST: u32 = 20;

/// The versions that this program speaks, or pretends to.
#[must_use]
pub(crate) fn versions() -> RangeInclusive<u32> {
    WIRE_VERSION_OLDEST..=newest_wire_version()
}

/// The newest of [`versions`].
#[must_use]
pub fn newest_wire_version() -> u32 {
    version::pretended(WIRE_VERSION).max(WIRE_VERSION_OLDEST)
}

/// The first message in both directions. It never changes, so that nodes of any two releases can name each other's version when they
/// refuse a link. New fields belong behind [`Pool`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hello {
    /// The newest wire version that the node speaks.
    pub version: u32,
    pub node: NodeId,
    /// `None` until the node has joined a cluster.
    pub cluster_id: Option<u128>,
    /// Whether the node has any log of that cluster.
    pub formed: bool,
    /// The configuration that decides which shard and node has a key. Nodes with different layouts would corrupt each other's data.
    pub layout: String,
    /// Always empty. It only keeps its place in the encoding.
    pub unused: String,
}

impl Hello {
    /// That of a node which has not joined a cluster.
    pub(super) fn new(node: NodeId, layout: String) -> Hello {
        Hello {
            version: newest_wire_version(),
            node,
            cluster_id: None,
            formed: false,
            layout,
            unused: String::new(),
        }
    }

    /// Whether both nodes belong to a cluster, and not to the same.
    pub(crate) fn is_foreign_to(&self, other: &Hello) -> bool {
        let both = self.cluster_id.zip(other.cluster_id);
        both.is_some_and(|(one, other)| one != other)
    }
}

/// The second message in both directions. Later versions may append fields, which earlier ones ignore.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Offer {
    /// The oldest wire version that the node speaks.
    pub oldest: u32,
    /// Whether the node knows that its cluster has data, even if it has none of it yet itself.
    pub has_data: bool,
}

/// Follows the [`Offer`] in its message: which of a link's connections this is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Pool {
    /// Never sent. It only keeps its place in the encoding.
    Unused,
    /// The node wants so many connections in all. The side that accepts a connection always sends this.
    First {
        wanted: u8,
    },
    Further {
        index: u8,
    },
    /// None of them. The other side connects to this node, and passes all further bytes on.
    Relay {
        to: NodeId,
    },
    /// None of them. The other side sends each further byte back.
    Probe,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Frame {
    Request { id: u64, body: Call },
    Response { id: u64, body: Return },
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Call {
    Append(
        GroupId,
        #[serde(with = "format")] AppendEntriesRequest<TypeConfig>,
    ),
    Vote(GroupId, #[serde(with = "format")] VoteRequest<TypeConfig>),
    PreVote(GroupId, #[serde(with = "format")] VoteRequest<TypeConfig>),
    TransferLeader(
        GroupId,
        #[serde(with = "format")] TransferLeaderRequest<TypeConfig>,
    ),
    Snapshot(GroupId, Box<SnapshotPart>),
    /// Asks a leader up to which log entry a read that begins now has to see. With the vote that the follower holds.
    ReadIndex(GroupId, Bytes),
    /// Asks whether the peer still holds these votes in its journal.
    Confirm(Vec<(GroupId, Bytes)>),
    /// A message of the cluster layer (`cluster/rpc/messages.rs`).
    Service(#[serde(deserialize_with = "codec::shared")] Bytes),
    /// Asks for the promise to keep this vote. The leader answers with [`Return::ReadIndex`], others with [`Return::Done`].
    Lease(GroupId, Bytes),
    /// Tells a lease holder that the log of the leader with this vote reaches this index.
    Receipt(GroupId, #[serde(with = "format")] Vote, u64),
    /// Asks whether the peer has lost its link to the leader with this vote, and would elect a replica with this last entry.
    LeaderLost(GroupId, Bytes, #[serde(with = "format")] Option<LogId>),
}

impl Call {
    /// The group that the call is for. `None`: for several, or for the layer above.
    pub(crate) fn group(&self) -> Option<GroupId> {
        match self {
            Call::Append(id, _)
            | Call::Vote(id, _)
            | Call::PreVote(id, _)
            | Call::TransferLeader(id, _)
            | Call::Snapshot(id, _)
            | Call::ReadIndex(id, _)
            | Call::Lease(id, _)
            | Call::Receipt(id, ..)
            | Call::LeaderLost(id, ..) => Some(*id),
            Call::Confirm(_) | Call::Service(_) => None,
        }
    }
}

/// A part of a snapshot. The parts of a transfer are sent one after another.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SnapshotPart {
    /// A random number for this transfer.
    pub transfer: u64,
    /// Number of the part, from 0.
    pub seq: u64,
    pub data: Bytes,
    /// In the last part: the leader's vote, and the snapshot's metadata.
    #[serde(with = "format")]
    pub last: Option<(Vote, SnapshotMeta)>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Return {
    Append(format::Appended),
    Vote(#[serde(with = "format")] VoteResponse<TypeConfig>),
    TransferLeader(#[serde(with = "format")] TransferLeaderResponse<TypeConfig>),
    SnapshotPart,
    Snapshot(#[serde(with = "format")] SnapshotResponse<TypeConfig>),
    ReadIndex(ReadIndex),
    Confirm(Vec<bool>),
    Service(#[serde(deserialize_with = "codec::shared")] Bytes),
    /// The node can't answer this now; the reason, for people.
    Refused(String),
    /// Yes, to the calls of leases and to [`Call::LeaderLost`].
    Done,
}

/// Why a call to a peer got no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LinkError {
    /// The call was not sent.
    #[error("node {0} is not connected")]
    NotConnected(NodeId),
    /// The call was not sent, since the link's queue is full.
    #[error("the send queue to node {0} is full (backpressure)")]
    Full(NodeId),
    /// The call may have arrived.
    #[error("the connection to node {0} was lost")]
    Broken(NodeId),
    /// The call was not sent, since the peer's program doesn't know it.
    #[error("node {node} speaks wire version {version}, and this needs {since}: upgrade that node")]
    TooNew { node: NodeId, since: u32, version: u32 },
    #[error("node {node} refused: {why}")]
    Refused { node: NodeId, why: String },
    #[error("frame of {bytes} bytes exceeds the limit of {max}")]
    TooLarge { bytes: usize, max: usize },
}

impl LinkError {
    pub(super) fn unexpected(node: NodeId, answer: &Return) -> LinkError {
        let why = format!("unexpected answer {answer:?}");
        LinkError::Refused { node, why }
    }

    /// Whether the call certainly did not reach the peer.
    #[must_use]
    pub fn not_sent(&self) -> bool {
        !matches!(self, LinkError::Broken(_))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes<T: Serialize>(value: &T) -> Vec<u8> {
        codec::encode(value).expect("it can be encoded")
    }

    #[test]
    fn hellos_are_encoded_as_released_programs_decode_them() {
        let hello = Hello {
            version: 16,
            node: 2,
            cluster_id: Some(7),
            formed: true,
            layout: "ab".into(),
            unused: "c".into(),
        };
        assert_eq!(bytes(&hello), [16, 2, 1, 7, 1, 2, b'a', b'b', 1, b'c']);
        let offer = Offer {
            oldest: 16,
            has_data: true,
        };
        assert_eq!(bytes(&offer), [16, 1]);
        assert_eq!(bytes(&(offer, Pool::First { wanted: 4 })), [16, 1, 1, 4]);
        assert_eq!(bytes(&(offer, Pool::Further { index: 3 })), [16, 1, 2, 3]);
        assert_eq!(bytes(&(offer, Pool::Relay { to: 2 })), [16, 1, 3, 2]);
        assert_eq!(bytes(&(offer, Pool::Probe)), [16, 1, 4]);
    }

    /// These bytes may only change when no supported release speaks wire version 20 any more.
    #[test]
    fn messages_are_encoded_as_in_the_versions_that_they_came_with() {
        let request = |body| bytes(&Frame::Request { id: 5, body });
        let vote = || Bytes::from_static(b"v");
        let part = SnapshotPart {
            transfer: 8,
            seq: 1,
            data: Bytes::from_static(b"d"),
            last: None,
        };
        assert_eq!(
            request(Call::Snapshot(GroupId::Shard(3), Box::new(part))),
            [0, 5, 4, 1, 3, 8, 1, 1, b'd', 0]
        );
        assert_eq!(
            request(Call::ReadIndex(GroupId::Coordinator(0), vote())),
            [0, 5, 5, 0, 0, 1, b'v']
        );
        assert_eq!(
            request(Call::Confirm(vec![(GroupId::Shard(3), vote())])),
            [0, 5, 6, 1, 1, 3, 1, b'v']
        );
        assert_eq!(request(Call::Service(vote())), [0, 5, 7, 1, b'v']);
        let response = |body| bytes(&Frame::Response { id: 5, body });
        assert_eq!(response(Return::SnapshotPart), [1, 5, 3]);
        assert_eq!(response(Return::Confirm(vec![true])), [1, 5, 6, 1, 1]);
        assert_eq!(response(Return::Service(vote())), [1, 5, 7, 1, b'v']);
        assert_eq!(response(Return::Refused("no".into())), [1, 5, 8, 2, b'n', b'o']);
        let shard = GroupId::Shard(3);
        assert_eq!(request(Call::Lease(shard, vote())), [0, 5, 8, 1, 3, 1, b'v']);
        let receipt = Call::Receipt(shard, Vote::new_committed(4, 2), 7);
        assert_eq!(request(receipt), [0, 5, 9, 1, 3, 4, 2, 1, 7]);
        assert_eq!(
            request(Call::LeaderLost(shard, vote(), None)),
            [0, 5, 10, 1, 3, 1, b'v', 0]
        );
        assert_eq!(response(Return::Done), [1, 5, 9]);
    }
}
