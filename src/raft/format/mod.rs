//! How openraft's values are encoded on disk and between nodes. openraft may change its types with any version, while these bytes have to
//! stay: so each type has a format of our own, and nothing is encoded without it. `messages.rs` has those of the messages.

mod messages;

pub(crate) use messages::Appended;

use std::collections::BTreeSet;
use std::io;

use bytes::Bytes;
use openraft::EntryPayload;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::entry::Payload;
use super::{Entry, LogId, Membership, SnapshotMeta, StoredMembership, Vote};
use quorate_base::{NodeId, codec};

/// A value that is encoded as another one.
pub(crate) trait Formatted: Sized {
    type Format: Serialize + DeserializeOwned;

    fn to_format(&self) -> Self::Format;

    fn from_format(format: Self::Format) -> Self;
}

/// The format of a type.
pub(crate) type Of<T> = <T as Formatted>::Format;

pub(crate) fn encode<T: Formatted>(value: &T) -> io::Result<Bytes> {
    let encoded = codec::encode(&value.to_format());
    encoded.map(Bytes::from).map_err(io::Error::other)
}

pub(crate) fn decode<T: Formatted>(bytes: &Bytes) -> io::Result<T> {
    codec::decode(bytes).map(T::from_format).map_err(io::Error::other)
}

/// For `#[serde(with = "format")]`.
pub(crate) fn serialize<T: Formatted, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
    value.to_format().serialize(serializer)
}

/// For `#[serde(with = "format")]`.
pub(crate) fn deserialize<'de, T: Formatted, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
    T::Format::deserialize(deserializer).map(T::from_format)
}

impl<T: Formatted> Formatted for Option<T> {
    type Format = Option<T::Format>;

    fn to_format(&self) -> Self::Format {
        self.as_ref().map(T::to_format)
    }

    fn from_format(format: Self::Format) -> Self {
        format.map(T::from_format)
    }
}

impl<A: Formatted, B: Formatted> Formatted for (A, B) {
    type Format = (A::Format, B::Format);

    fn to_format(&self) -> Self::Format {
        (self.0.to_format(), self.1.to_format())
    }

    fn from_format((a, b): Self::Format) -> Self {
        (A::from_format(a), B::from_format(b))
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct VoteFormat {
    term: u64,
    node: NodeId,
    committed: bool,
}

impl Formatted for Vote {
    type Format = VoteFormat;

    fn to_format(&self) -> VoteFormat {
        VoteFormat {
            term: self.leader_id.term,
            node: self.leader_id.node_id,
            committed: self.committed,
        }
    }

    fn from_format(format: VoteFormat) -> Vote {
        if format.committed {
            Vote::new_committed(format.term, format.node)
        } else {
            Vote::new(format.term, format.node)
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct LogIdFormat {
    term: u64,
    leader: NodeId,
    index: u64,
}

impl Formatted for LogId {
    type Format = LogIdFormat;

    fn to_format(&self) -> LogIdFormat {
        LogIdFormat {
            term: self.leader_id.term,
            leader: self.leader_id.node_id,
            index: self.index,
        }
    }

    fn from_format(format: LogIdFormat) -> LogId {
        LogId::new(Vote::new(format.term, format.leader).leader_id, format.index)
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct MembershipFormat {
    /// One set, or two in a joint configuration.
    voters: Vec<BTreeSet<NodeId>>,
    /// Voters and learners.
    nodes: BTreeSet<NodeId>,
}

impl Formatted for Membership {
    type Format = MembershipFormat;

    fn to_format(&self) -> MembershipFormat {
        MembershipFormat {
            voters: self.get_joint_config().clone(),
            nodes: self.nodes().map(|(&node, _)| node).collect(),
        }
    }

    fn from_format(format: MembershipFormat) -> Membership {
        Membership::new_with_defaults(format.voters, format.nodes)
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SnapshotMetaFormat {
    last: Of<Option<LogId>>,
    /// The entry with the members.
    members_since: Of<Option<LogId>>,
    members: MembershipFormat,
    /// Always empty.
    name: String,
}

impl Formatted for SnapshotMeta {
    type Format = SnapshotMetaFormat;

    fn to_format(&self) -> SnapshotMetaFormat {
        SnapshotMetaFormat {
            last: self.last_log_id.to_format(),
            members_since: self.last_membership.log_id().to_format(),
            members: self.last_membership.membership().to_format(),
            name: String::new(),
        }
    }

    fn from_format(format: SnapshotMetaFormat) -> SnapshotMeta {
        let since = Formatted::from_format(format.members_since);
        SnapshotMeta {
            last_log_id: Formatted::from_format(format.last),
            last_membership: StoredMembership::new(since, Membership::from_format(format.members)),
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) enum ContentFormat {
    Blank,
    Normal(Payload),
    Membership(MembershipFormat),
}

/// An entry in a message. `entry.rs` encodes those on disk.
impl Formatted for Entry {
    type Format = (LogIdFormat, ContentFormat);

    fn to_format(&self) -> Self::Format {
        let content = match &self.payload {
            EntryPayload::Blank => ContentFormat::Blank,
            EntryPayload::Normal(payload) => ContentFormat::Normal(payload.clone()),
            EntryPayload::Membership(members) => ContentFormat::Membership(members.to_format()),
        };
        (self.log_id.to_format(), content)
    }

    fn from_format((id, content): Self::Format) -> Entry {
        let payload = match content {
            ContentFormat::Blank => EntryPayload::Blank,
            ContentFormat::Normal(payload) => EntryPayload::Normal(payload),
            ContentFormat::Membership(members) => EntryPayload::Membership(Membership::from_format(members)),
        };
        let log_id = LogId::from_format(id);
        Entry { log_id, payload }
    }
}

/// The bytes in these tests are those of released programs. They may never change.
#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use openraft::testing::log_id;

    use super::*;
    use crate::{TypeConfig, entry};

    pub(crate) fn id(index: u64) -> LogId {
        log_id::<TypeConfig>(7, 2, index)
    }

    /// Node 3 replaces node 2, and node 4 is a learner.
    fn joint() -> Membership {
        Membership::new_with_defaults(vec![[1, 2].into(), [1, 3].into()], [4])
    }

    const JOINT: &[u8] = &[2, 2, 1, 2, 2, 1, 3, 4, 1, 2, 3, 4];

    /// Checks that a value and these bytes stand for each other.
    #[track_caller]
    pub(crate) fn check<T: Formatted + Debug>(value: &T, bytes: &[u8]) {
        assert_eq!(encode(value).expect("it can be encoded"), bytes);
        let decoded: T = decode(&Bytes::copy_from_slice(bytes)).expect("it can be decoded");
        assert_eq!(format!("{decoded:?}"), format!("{value:?}"));
        assert_eq!(encode(&decoded).expect("it can be encoded"), bytes);
    }

    #[test]
    fn votes_ids_and_members_keep_their_bytes() {
        check(&Vote::new(7, 2), &[7, 2, 0]);
        check(&Vote::new_committed(300, 2), &[251, 44, 1, 2, 1]);
        check(&id(9), &[7, 2, 9]);
        check(&joint(), JOINT);
        check(&Membership::default(), &[0, 0]);
    }

    #[test]
    fn the_metadata_of_snapshots_keeps_its_bytes() {
        let meta = SnapshotMeta {
            last_log_id: Some(id(9)),
            last_membership: StoredMembership::new(Some(id(5)), joint()),
        };
        let bytes = [&[1, 7, 2, 9, 1, 7, 2, 5], JOINT, &[0]].concat();
        check(&meta, &bytes);
        check(&SnapshotMeta::default(), &[0, 0, 0, 0, 0]);
        let last_part = Some((Vote::new_committed(7, 2), meta));
        check(&last_part, &[&[1, 7, 2, 1], &bytes[..]].concat());
    }

    #[test]
    fn entries_keep_their_bytes_in_messages_and_on_disk() {
        let normal = EntryPayload::Normal(Payload(Bytes::from_static(b"ab")));
        let members = [&[2], JOINT].concat();
        for (payload, sent, stored) in [
            (EntryPayload::Blank, &[0][..], &[0][..]),
            (normal, &[1, 2, b'a', b'b'], &[1, b'a', b'b']),
            (EntryPayload::Membership(joint()), &members, &members),
        ] {
            let log_id = id(9);
            let value = Entry { log_id, payload };
            check(&value, &[&[7, 2, 9], sent].concat());
            let stored = Bytes::from([&[7, 2, 9], stored].concat());
            assert_eq!(entry::encode(&value).expect("it can be encoded"), stored);
            assert_eq!(entry::decode(&stored).expect("it can be decoded"), value);
        }
    }
}
