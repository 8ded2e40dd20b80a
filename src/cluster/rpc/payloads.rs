//! What the requests and answers of `messages.rs` carry for single features. The types are here and not beside the
//! features, so that messages depend on no feature.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::health::{Report, Slowness, Vitals};
use quorate_base::{AttemptId, GroupId, Millis, NodeId};
use quorate_machine::map::{ClusterMap, Member};
use quorate_machine::{Changes, ChannelMessage, PartStart, Rules, TrackerId};
use quorate_raft::{DiskLevel, Group};
use quorate_txn::sequencer::Holder;

/// Identifies one wait of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WaiterId {
    pub node: NodeId,
    /// Random number of the node's process, so that a restarted node doesn't reuse ids.
    pub boot: u32,
    pub number: u64,
}

impl From<WaiterId> for Holder {
    fn from(WaiterId { node, boot, number }: WaiterId) -> Holder {
        Holder { node, boot, number }
    }
}

/// A node's answer to [`PeerRequest::Pulse`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Pulse {
    /// The node's clock, uncorrected.
    pub clock: Millis,
    /// The groups that it leads, each with the milliseconds since a quorum confirmed it.
    pub leads: Vec<(GroupId, u32)>,
    /// The epoch of the node's cluster map.
    pub epoch: u64,
    /// The rules in the cluster map, as far as the node knows.
    pub agreed: Rules,
    /// The version of the node's users, and for how many milliseconds it still relies on them.
    pub users: u64,
    pub users_ms: u32,
    /// How busy it is, in percent.
    pub load: Option<u8>,
    /// How many microseconds a task waits for its thread, on average.
    pub lag_us: u64,
    pub has_slow_disk: bool,
    pub vitals: Vitals,
    pub report: Arc<Report>,
    /// For how long it has heard a majority without a gap. `None`: it doesn't.
    pub contact_ms: Option<Millis>,
}

/// The program that a node runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    /// Its version, for people.
    pub program: String,
    /// The newest wire version that it speaks.
    pub wire: u32,
    /// The newest rules that it knows.
    pub rules: Rules,
    /// The oldest rules that the node or one of its replicas follows, without replicas that still get their data. `None`: it has no others.
    pub follows: Option<Rules>,
}

/// A transaction between `BEGIN` and its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenTransaction {
    /// The id of its connection.
    pub client: u64,
    pub age_ms: u64,
    /// The time until its limit. `None`: it has failed.
    pub left_ms: Option<u64>,
    pub keys: usize,
}

impl OpenTransaction {
    #[must_use]
    pub fn state(&self) -> &'static str {
        if self.left_ms.is_some() { "open" } else { "failed" }
    }
}

/// The oldest open transactions of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenTransactions {
    pub oldest: Vec<OpenTransaction>,
    pub left_out: usize,
}

/// The figures of a node in a step of some seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrafficPoint {
    /// When the step ended, by the node's clock.
    pub at: Millis,
    /// Commands and error replies a second.
    pub commands: u64,
    pub errors: u64,
    /// Connections at the end of the step.
    pub clients: usize,
    /// Bytes of keys and values at that moment.
    pub memory: u64,
    /// Half of the data commands took at most so many microseconds, and 99 of 100 so many. `None`: there were none.
    pub p50_us: Option<u64>,
    pub p99_us: Option<u64>,
}

/// What a node tells about itself in answer to [`PeerRequest::About`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct About {
    pub version: String,
    pub uptime_ms: u64,
    /// Replicas that run there.
    pub replicas: usize,
    /// Groups that it leads, as a quorum has lately confirmed.
    pub leads: usize,
    /// Bytes that its keys and values take.
    pub memory: u64,
    /// `maxmemory`. 0: no limit.
    pub memory_limit: u64,
    /// Whether writes that need memory are refused, or evict keys.
    pub memory_full: bool,
    pub disk: DiskLevel,
    /// It has lost its data, and still gets it from the others.
    pub refilling: bool,
    /// How many milliseconds its clock is ahead of the others (negative: behind), if that is too much to lead.
    pub clock_off: Option<i64>,
    /// Nodes that it has no link to, and for how many milliseconds. It knows that only since it has started.
    pub unlinked: Vec<(NodeId, u64)>,
    /// The shards that it leads, each with the bytes of its keys and values.
    pub sizes: Vec<(GroupId, u64)>,
    /// In how many seconds its certificate expires (negative: it has expired). `None`: it has none.
    pub certificate_expires_s: Option<i64>,
    pub slow: Slowness,
}

/// The number of keys, in a shard or in all.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Size {
    pub keys: u64,
    /// Keys with an expiry.
    pub expiring: u64,
    /// Sum of their expiry times.
    pub expiry_sum: u128,
}

/// The size of each database in a replica.
pub(crate) fn sizes_in(group: &Group) -> Vec<(u16, Size)> {
    let size = group.peek(|machine| {
        let databases = machine.as_shard()?.keyspace().databases();
        let sizes = databases.map(|(number, database)| {
            let (expiring, expiry_sum) = database.expiries();
            let size = Size {
                keys: database.len() as u64,
                expiring: expiring as u64,
                expiry_sum,
            };
            (number, size)
        });
        Some(sizes.collect())
    });
    size.unwrap_or_default()
}

impl Size {
    pub fn add(&mut self, other: &Size) {
        self.keys += other.keys;
        self.expiring += other.expiring;
        self.expiry_sum += other.expiry_sum;
    }

    /// Average remaining time of the keys with an expiry, in milliseconds.
    #[must_use]
    pub fn average_ttl(&self, now: Millis) -> u64 {
        let average = self
            .expiry_sum
            .checked_div(u128::from(self.expiring))
            .unwrap_or(0);
        u64::try_from(average).unwrap_or(u64::MAX).saturating_sub(now)
    }
}

/// What a shard's leader tells about the shard.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardLoad {
    /// The leader.
    pub node: NodeId,
    pub keys: u64,
    /// Bytes that its keys and values take.
    pub bytes: u64,
    /// Commands a second, of the requests that write.
    pub writes: u64,
    /// How far the shard is with the slots that it gives away, in words. May be empty.
    pub progress: String,
}

/// Requests about copies of shards, for backups and exports. Copies that were taken together have the same id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyRequest {
    /// Shard's leader: keep a copy of the moment at which all slots are closed under this id. Waits for transactions that are under way.
    /// Without `closed`, which 0.4.0 leaves out for an export of different moments, it is refused.
    Keep { id: u64, closed: bool, timeout_ms: u64 },
    /// Some keys of a copy that this node keeps.
    Part { id: u64, from: PartStart },
    /// The copies with this id are still needed.
    Touch(u64),
    /// The copy is no longer needed.
    Drop(u64),
    /// As `Part`, in Valkey's dialect.
    ValkeyPart { id: u64, from: PartStart },
    /// As `Part`, in the native form.
    NativePart { id: u64, from: PartStart },
    /// As `Part`, for a file that no changes follow.
    BackupPart { id: u64, from: PartStart },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyReply {
    Kept(CopyFacts),
    /// The shard didn't come into that state in time.
    NotNow,
    /// Keys as in an RDB file, and where the next ones begin.
    Part {
        bytes: Bytes,
        next: Option<PartStart>,
    },
    /// The node doesn't have the copy, or not any more.
    Gone,
    Done,
    /// A value can't be encoded.
    Failed(String),
}

/// What is known of a copy when it is taken.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyFacts {
    /// The node that keeps it, and the version of its program.
    pub node: NodeId,
    pub program: String,
    /// Replicated time.
    pub time: Millis,
    /// The highest version that a key has had.
    pub version: u64,
    /// The number of keys in each database, with those that have expired and were not removed yet.
    pub keys: BTreeMap<u16, u64>,
}

/// A node that wants to join the cluster, or to tell where it is reached now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applicant {
    /// Its id, if it has one.
    pub known: Option<NodeId>,
    pub member: Member,
}

/// The answer to an [`Applicant`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Admission {
    /// The node has this id in the map.
    Admitted(NodeId, Box<ClusterMap>),
    Refused(NotAdmitted),
}

/// Why a node isn't admitted to the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NotAdmitted {
    /// The cluster has another name than the node wants: this one.
    Name(String),
    /// The node's data directory belongs to another cluster.
    Foreign,
    /// The node was removed, at this time.
    Removed(NodeId, Option<Millis>),
    /// This member has the same address.
    Address(NodeId, String),
    /// Something in the request is wrong.
    Unusable(String),
    /// Not now; the reason, for people.
    Later(String),
    /// The node with this id has joined with another number.
    Taken(NodeId),
    /// The node wants a cluster with another token. Only for requests that have one, since wire version 20.
    Token,
}

/// Used memory and its limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fullness {
    pub used: u64,
    pub limit: u64,
    /// The limit comes from the node's machine or container, not from `maxmemory`.
    pub by_machine: bool,
}

/// Requests about memory and eviction.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum MemoryRequest {
    /// A node's used memory and its limit. 0: no limit.
    Full(NodeId, Fullness),
    /// Asks a replica of a shard for idle times and counters. No idle time is longer than the replica has run.
    Accesses(Vec<Bytes>),
    /// The same for eviction, with the uses from before the replica's start.
    Uses(Vec<Bytes>),
}

/// The kind of a subscription.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Kind {
    Channel,
    Pattern,
    /// A channel of `SSUBSCRIBE`. These have a namespace of their own.
    ShardChannel,
}

/// Requests about subscriptions and messages.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum PubSubRequest {
    /// Placeholders, as in [`PeerRequest`].
    Unused0,
    Unused1,
    /// Return the names of this kind that have subscribers, and how many.
    Listening(Kind),
    /// Return how many subscribers a message on this channel would reach.
    Subscribers(Bytes),
    /// Messages on these channels may not have arrived: disconnect their subscribers. `None`: on any channel.
    Undelivered(Option<Vec<(Kind, Bytes)>>),
    /// Deliver these messages in order.
    Deliver(Source, Vec<ChannelMessage>),
    /// What the clients of this node subscribe to. The reply is the number of deliveries that were not sent to it.
    Announce(NodeId, Announcement),
    /// Send `Undelivered` with these channels to this node as soon as it can be reached, in case the sender has restarted by then.
    UndeliveredAt(NodeId, Option<Vec<(Kind, Bytes)>>),
}

/// Where messages come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Source {
    Gateway,
    /// The entries of a shard's log up to this index.
    Log(GroupId, u64),
    /// A transaction over shards. If its coordinator fails, the next one may send them again.
    Commit(AttemptId),
}

/// Channels and patterns, each with the number of its subscribers.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Announcement {
    All(Vec<((Kind, Bytes), u64)>),
    Changes(Vec<((Kind, Bytes), u64)>),
    /// The node has to get all messages.
    TooMany,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum PubSubReply {
    Received(u64),
    Listening(Vec<(Bytes, u64)>),
}

/// The arguments of `CLIENT PAUSE`.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct ClientPause {
    pub millis: u64,
    pub writes_only: bool,
}

/// Requests about cached scripts.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum ScriptRequest {
    Load(Bytes),
    Find(String),
    Forget,
    /// Answer when the calls of functions that run now have ended.
    EndCalls,
    /// Return the names of the scripts that came with `SCRIPT LOAD`.
    Loaded,
    /// Stop the slow scripts, or functions, that this gateway has forwarded.
    Kill {
        functions: bool,
        gateway: NodeId,
    },
}

/// Requests of a gateway to a source.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum TrackRequest {
    /// Subscribe to writes in these groups. Ends an earlier subscription of the same name.
    Open {
        name: (NodeId, u32),
        groups: Vec<GroupId>,
        /// Key prefixes, with their version.
        prefixes: (u64, Vec<Bytes>),
    },
    /// Report the next write of each of these keys.
    Keys {
        id: TrackerId,
        group: GroupId,
        keys: Vec<Bytes>,
    },
    /// Report all writes of keys with these prefixes, which replace the earlier ones.
    Prefixes {
        id: TrackerId,
        version: u64,
        prefixes: Vec<Bytes>,
    },
    /// Return the writes since the last answer. Waits for some if there are none.
    Next(TrackerId),
    /// Return all writes that are acknowledged by now, and unregister the keys in `given_up`.
    Confirm {
        id: TrackerId,
        given_up: Vec<(GroupId, Bytes)>,
    },
    Close(TrackerId),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum TrackReply {
    Opened(TrackerId),
    Done,
    Changes(Vec<(GroupId, Changes)>),
    Confirmed {
        changes: Vec<(GroupId, Changes)>,
        /// Groups of which writes may be missing.
        unsure: Vec<GroupId>,
    },
    /// There is no such subscription, or no replica of a group.
    Unknown,
}

/// A group's log had no committed entry after `index` when its leader's clock showed `time`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEnd {
    pub group: GroupId,
    pub index: u64,
    pub time: Millis,
}
