//! The conditions of requests.

use bytes::Bytes;

use crate::commands::SetCondition;
use crate::values::ValueRef;
use quorate_base::Millis;

/// A condition for a request: that data has not changed since it was read, that it is as a client expects, or that a lock or an entry of a
/// stream is still held.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Condition {
    /// The key has this version. 0: it is absent.
    Key { key: Bytes, version: u64 },
    /// The key is absent, and didn't exist in the meantime either. A version can't tell that.
    Absent {
        key: Bytes,
        /// Version of an expired object that was not removed yet. 0: there is none.
        expired: u64,
        /// Version of the last removal in the key's bucket (`shard/removals.rs`).
        removed: u64,
    },
    /// No key of the shard was written after the log entry `version`.
    Whole { version: u64 },
    /// The key is a lock that is held with this fencing token.
    Held { key: Bytes, token: u64 },
    /// How many moves have taken slots from the shard. Requests on whole shards have it: a gateway that doesn't know of a move would miss
    /// the keys that have left. If it doesn't hold, the answer is `Moved` and not `Conflict`. Without it, a request on the whole shard
    /// means 0.
    Given(u64),
    /// The key is a stream of which this entry is still pending. `None` never holds.
    Pending {
        key: Bytes,
        delivery: Option<Box<crate::commands::Delivery>>,
    },
    /// Replicated time is exactly this, which the leader tries to arrange (`txn/sequencer/mod.rs`). The request has seen the keys as they
    /// are at that time, so the expiry of keys and fields is no change for its [`Condition::Whole`].
    At(Millis),
    /// The key's value and expiry have this digest, without the fields that have expired. A request with [`Condition::At`] has it for a
    /// hash with fields that expire before that time, since the removal of each changes the version.
    Digest { key: Bytes, digest: u64 },
    /// The key is a stream whose entries and expiry have this digest. A `WATCH` of a stream with groups has it: each read and
    /// acknowledgement of a consumer changes the key's version, but Redis doesn't count them as writes.
    Entries { key: Bytes, digest: u64 },
    /// The key is as a client has asked for in its `EXEC`. A comparison with another type than a string doesn't hold.
    Value { key: Bytes, wanted: SetCondition },
}

impl Condition {
    /// The condition that a key has this value and expiry.
    #[must_use]
    pub fn digest(key: Bytes, value: ValueRef<'_>, expires: Option<Millis>) -> Condition {
        let digest = value.hash() ^ expires.unwrap_or(0);
        Condition::Digest { key, digest }
    }

    /// Approximate size in bytes, for limits.
    #[must_use]
    pub fn weight(&self) -> usize {
        let more = match self {
            Condition::Pending {
                delivery: Some(delivery),
                ..
            } => delivery.weight(),
            Condition::Value { wanted, .. } => wanted.operand().map_or(0, Bytes::len),
            _ => 0,
        };
        32 + self.key().map_or(0, Bytes::len) + more
    }

    /// The key, unless the condition is about the shard.
    #[must_use]
    pub fn key(&self) -> Option<&Bytes> {
        match self {
            Condition::Key { key, .. }
            | Condition::Absent { key, .. }
            | Condition::Held { key, .. }
            | Condition::Digest { key, .. }
            | Condition::Entries { key, .. }
            | Condition::Value { key, .. }
            | Condition::Pending { key, .. } => Some(key),
            Condition::Whole { .. } | Condition::Given(_) | Condition::At(_) => None,
        }
    }

    /// The key of a condition that compares it with a string.
    #[must_use]
    pub fn compared_key(&self) -> Option<&Bytes> {
        match self {
            Condition::Value { key, wanted } => wanted.operand().and(Some(key)),
            _ => None,
        }
    }

    /// The time of a [`Condition::At`].
    #[must_use]
    pub fn at(&self) -> Option<Millis> {
        match self {
            Condition::At(time) => Some(*time),
            _ => None,
        }
    }

    /// Whether the condition is that a key is absent.
    #[must_use]
    pub fn is_of_absent_key(&self) -> bool {
        matches!(self, Condition::Absent { .. } | Condition::Key { version: 0, .. })
    }

    /// Weakens the condition for a commit. A commit checks all conditions under locks, so a key that was absent only has to be absent
    /// again, even if it existed in the meantime.
    #[must_use]
    pub fn for_commit(self) -> Condition {
        match self {
            Condition::Absent { key, .. } => Condition::Key { key, version: 0 },
            other => other,
        }
    }
}
