//! Requests and answers between nodes, on behalf of clients and transactions. They travel in the service
//! messages of a link (`raft/links/link.rs`).

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::absences::{Absence, EntryReply, EntryRequest};
use super::activity::{ActivityReply, ActivityRequest};
use super::payloads::{
    About, Admission, Applicant, ClientPause, CopyReply, CopyRequest, LogEnd, MemoryRequest,
    OpenTransactions, PubSubReply, PubSubRequest, Pulse, Release, ScriptRequest, ShardLoad, Size, TrackReply,
    TrackRequest, TrafficPoint, WaiterId,
};
use super::remote::{RemoteReply, RemoteRequest};
use super::visits::{Visit, Visited};
use crate::health::Overload;
use crate::settings::Setting;
use quorate_base::{AttemptId, GroupId, Micros, Millis, NodeId, Reply, RequestId, TxnId};
use quorate_config::SharedSettings;
use quorate_machine::commands::Need;
use quorate_machine::settings::StoredSettings;
use quorate_machine::users::Users;
use quorate_machine::{
    Body, ChannelMessage, ClusterState, Command, Decision, Digest, Holdings, Listing, Member, NOT_FINAL,
    Rank, RankedMessages, Read, Request, Response, Rules, Seen, SlotState, Vote,
};
use quorate_raft::{DiskLevel, GroupError, SlowStep};
use quorate_ring::recovery::LastEntries;
use quorate_ring::relief::Load;
use quorate_ring::sharding::Capacity;
use quorate_txn::{Answer, Forwarded, Outcome, Transaction, Txn};

/// A request to a node, mostly to the leader of a group. Each may be sent again without harm.
///
/// New variants come last, with the next wire version in [`PeerRequest::since`]. bincode encodes a variant by its position, so one that
/// no supported release sends is replaced by a placeholder, such as `Unused21`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum PeerRequest {
    Propose(Request),
    Read(Read),
    /// Coordinator: run this transaction.
    Begin(Box<Txn>),
    /// Coordinator, from a participant: was this attempt committed or aborted?
    Query {
        attempt: AttemptId,
        deadline: Millis,
    },
    /// The log index up to which everything is committed now.
    Confirm,
    /// Any replica: the digest of its state at this log index.
    Digest(u64),
    /// Lists transactions and waiting requests; if an id is given, only that one, with its outcome.
    Inspect(Option<TxnId>),
    /// Coordinator: the transaction's outcome. If there is none, and this leader isn't running the transaction,
    /// it logs an abort. With `now`, it settles the transaction even if it is running it, and asks the
    /// participants of a staged attempt.
    Settle {
        txn: TxnId,
        now: bool,
    },
    /// Shard: answer when it is this client's turn at one of these keys. `waited_us` is how long it has waited
    /// already, in microseconds.
    Wait {
        waiter: WaiterId,
        keys: Vec<(Bytes, Need)>,
        waited_us: u64,
        /// The client's first request in this wait. If a key has the wrong type, it is called at once to get
        /// the error; a key that changes its type later is no error.
        anew: bool,
    },
    /// Shard: the client no longer waits, or has finished what it was called for or had its turn for.
    Leave(WaiterId),
    /// Any node: messages on channels.
    PubSub(PubSubRequest),
    /// Any node: cached scripts.
    Script(ScriptRequest),
    /// Any node: writes to keys that clients have cached.
    Track(TrackRequest),
    /// Shard: ask for the outcome of this prepared transaction at once.
    Recover(TxnId),
    /// Any node: these settings were changed, but not stored.
    Settings(Vec<(Setting, u64)>),
    /// Any node: memory and eviction.
    Memory(MemoryRequest),
    /// Shard: the number of its keys.
    Size,
    /// How many other members have all that is committed now. Answered when there are at least `least`, or
    /// after `timeout_ms`.
    Replicas {
        least: usize,
        timeout_ms: u64,
    },
    /// Shard: hold back all writes. See [`Group::reserve`](quorate_raft::Group::reserve).
    /// Coordinator: hold back all transactions. See [`Coordinator::reserve`](quorate_txn::Coordinator::reserve).
    Reserve {
        /// Only nodes of 0.4.0 name keys. They take turns on them too, so such a request is ignored.
        keys: Option<Vec<Bytes>>,
        ms: u64,
    },
    /// Only nodes of 0.4.0 send it, and it is ignored.
    Contended(Vec<Bytes>),
    /// Any node: which program it runs.
    Release,
    Unused21,
    /// Any node: how full the disk of another `node` is.
    Disk {
        node: NodeId,
        level: DiskLevel,
    },
    /// Any node: what it tells operators about itself.
    About,
    /// How far the group is with the change of its replicas, in words.
    Moving,
    /// First coordinator: give this node a place in the cluster map.
    Admit(Box<Applicant>),
    /// The nodes with a replica that the group sends its log to.
    Members,
    /// Any node: the users that it knows, if they are newer than this version.
    Users(u64),
    /// Any node: these users are newer than others. Answered when no connection there goes on by older ones.
    NewUsers(Arc<Users>),
    /// Shard: which slots it serves, and which are moving.
    Slots,
    /// Shard: its size, how much is written to it, and how far it is with the slots that it gives away.
    Load,
    /// Shard: copies for backups and exports. Only [`CopyRequest::Keep`] is for the leader.
    Copy(CopyRequest),
    /// Any node: its slow steps of these transactions, and its slow reads of these groups in the last `within_ms`.
    SlowSteps {
        txns: BTreeSet<TxnId>,
        reads: BTreeSet<GroupId>,
        within_ms: u64,
    },
    /// Shard: the load of each of its slots that has any.
    SlotLoads,
    /// Any replica: the time that its group's next log entry would have.
    Time,
    Unused35,
    /// Any node: `CLIENT PAUSE`, or with `None`, `CLIENT UNPAUSE`.
    Pause(Option<ClientPause>),
    /// Any node: the stored settings that it knows, if they are newer than this version.
    StoredSettings(u64),
    /// Any node: these settings are newer than others. Answered when they are in effect there.
    NewSettings(Arc<StoredSettings>),
    /// Any node: another `node` archives these groups, and asks where the logs of those end that this one leads.
    Archiving {
        node: NodeId,
        groups: Vec<GroupId>,
    },
    /// Any node: its copies of the map, the users and the settings.
    ClusterState,
    /// Shard: the slots of which it has keys.
    Holdings,
    /// As `Begin`, with the transaction's members.
    BeginBatch(Box<Txn>, Vec<Member>),
    /// Only nodes of 0.4.0 send it, and they get the job back.
    Visit(Box<Visit>),
    Unused44,
    /// Shard: as [`Read::Captured`], but waits a while for records, and may be outdated.
    Captured {
        feed: u64,
        from: u64,
    },
    /// Any node: how busy it was in so many of the last steps.
    Traffic(usize),
    /// Any node: all replicas of another node that are out of service.
    Absences(NodeId, Vec<Absence>),
    /// Any node: skip or retry a log entry at which replicas are halted.
    Entry(EntryRequest),
    Unused49,
    /// Any node: the master of the Sentinel clients on this host. If one is offered, it takes that.
    HostMaster(String, Option<NodeId>),
    /// First coordinator: this member has an empty data directory now.
    Readmit(Box<Applicant>),
    /// Any node: the settings in its config.
    SharedSettings,
    /// Any node: its threads and memory.
    Capacity,
    /// Any node: whether it has yet to give this number to a request.
    IsNumberAhead(RequestId),
    /// Shard: answer when it is this waiter's turn on the keys with these hashes. See [`Group::take_turn`](quorate_raft::Group::take_turn).
    Turn {
        waiter: WaiterId,
        keys: Vec<u64>,
        waited_us: u64,
        lasts_us: u64,
    },
    /// Any node: transactions on the keys with these hashes have to take turns for a while.
    Disputed(Vec<u64>),
    /// Shard: requests of several clients. Gets a [`PeerReply::Bundled`] whenever some have ended. After any other reply, none has begun.
    Bundle(Vec<Bundled>),
    /// Any node: the transactions that its clients have begun.
    OpenTransactions,
    /// Any node: its clock, its health and the groups that it leads, for this asking node.
    Pulse(NodeId),
    /// The group's leader: why it leads, in words.
    WhyLeading,
    /// Any node or replica: its keys, clients or events, for operators.
    Activity(ActivityRequest),
    /// Shard, any replica: the mark of an import, as that replica has it.
    ImportMark,
    /// Any node: where the logs of its shards ended at `quorate recover`.
    LastEntries,
    /// Any node: the clients of this process have got the elements of these loans.
    Delivered {
        process: u64,
        ids: Vec<u64>,
    },
    /// Any node: what it knows of these loans.
    Loans(BTreeSet<u64>),
    /// A large value that stays at the node while a transaction of the sender uses it.
    Remote(Box<RemoteRequest>),
    /// Shard: run this job. With the transactions of a pipeline, and the latest `TIME` of its gateway.
    Job(Box<Visit>, Vec<Transaction>, Micros),
}

/// A request that travels with others (`bundles.rs`).
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Bundled {
    Write(Request),
    Read(Read),
}

/// The result of sending a request once. The flag of an error says whether the request may have been executed.
pub(crate) type TryResult = Result<PeerReply, (Failure, bool)>;

impl PeerRequest {
    /// The wire version that a peer must speak to decode the request. The links send it to no other.
    #[must_use]
    pub fn since(&self) -> u32 {
        match self {
            PeerRequest::Copy(CopyRequest::BackupPart { .. })
            | PeerRequest::LastEntries
            | PeerRequest::Delivered { .. }
            | PeerRequest::Loans(_)
            | PeerRequest::Job(..)
            | PeerRequest::Script(ScriptRequest::Kill { .. })
            | PeerRequest::Remote(_) => 21,
            _ => 20,
        }
    }

    /// Copies the parts that refer to the received message, so that its buffer can be freed.
    pub fn detach(&mut self) {
        if let PeerRequest::Begin(txn) | PeerRequest::BeginBatch(txn, _) = self {
            for part in &mut txn.parts {
                part.scope = part.scope.detached();
                Arc::make_mut(&mut part.commands)
                    .iter_mut()
                    .for_each(Command::detach);
            }
        }
    }

    /// Whether the request may take its group's connection to a peer, and so overtake others. These requests make up the load.
    pub(crate) fn may_be_reordered(&self) -> bool {
        use PeerRequest::{Begin, BeginBatch, Bundle, Job, Propose, Read, Remote};
        matches!(
            self,
            Propose(_) | Read(_) | Begin(_) | BeginBatch(..) | Job(..) | Bundle(_) | Remote(_)
        )
    }

    /// Whether it carries commands of clients into a log, so that it must not be sent after they have given up.
    pub(crate) fn is_for_callers(&self) -> bool {
        match self {
            PeerRequest::Propose(request) => matches!(
                request.body,
                Body::Run { .. }
                    | Body::Prepare(_)
                    | Body::Functions(_)
                    | Body::Users(_)
                    | Body::Settings(_)
                    | Body::Map(_)
            ),
            PeerRequest::Begin(_) | PeerRequest::BeginBatch(..) | PeerRequest::Job(..) => true,
            PeerRequest::Bundle(all) => all.iter().any(|one| matches!(one, Bundled::Write(_))),
            _ => false,
        }
    }

    /// Approximate size of the payload, in bytes.
    #[must_use]
    pub fn weight(&self) -> usize {
        match self {
            PeerRequest::Propose(request) => request.weight(),
            PeerRequest::Job(visit, ..) => visit.commands.iter().map(|(command, _)| command.weight()).sum(),
            PeerRequest::Begin(txn) | PeerRequest::BeginBatch(txn, _) => {
                let commands = txn.parts.iter().flat_map(|part| &*part.commands);
                commands.map(Command::weight).sum()
            }
            PeerRequest::PubSub(PubSubRequest::Deliver(_, all)) => {
                all.iter().map(ChannelMessage::weight).sum()
            }
            PeerRequest::Script(ScriptRequest::Load(body)) => body.len(),
            PeerRequest::Remote(request) => request.weight(),
            PeerRequest::NewUsers(users) => users.weight(),
            PeerRequest::Memory(MemoryRequest::Accesses(keys) | MemoryRequest::Uses(keys))
            | PeerRequest::Track(TrackRequest::Keys { keys, .. }) => keys.iter().map(Bytes::len).sum(),
            _ => 0,
        }
    }
}

/// The answer to an [`PeerRequest`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum PeerReply {
    Response(Response),
    Seen(Seen),
    Answer(Answer),
    /// `None` while the transaction is still running.
    Decision(Option<Decision>),
    Index(u64),
    /// `None` if the replica has not applied the entry, or has dropped the digest.
    Digest(Option<Digest>),
    Listing(Listing),
    Recovered,
    /// It is the client's turn: a key may have something for it.
    Turn,
    Script(Option<Bytes>),
    PubSub(PubSubReply),
    Track(TrackReply),
    Left,
    Failed(Failure),
    /// For each key: seconds since its last use, and its LFU counter.
    Accesses(Vec<(u32, u8)>),
    /// The settings are in effect.
    Set,
    Reserved,
    /// Of each database in a shard, by number.
    Sizes(Vec<(u16, Size)>),
    Replicas(usize),
    Release(Release),
    Unused20,
    About(Box<About>),
    Moving(String),
    Admission(Admission),
    Members(Vec<NodeId>),
    /// `None`: it knows no newer ones.
    Users(Option<Arc<Users>>),
    /// Also contains how far the move of slots from the shard is, in words. Empty if there is none.
    Slots(Box<SlotState>, String),
    Load(Box<ShardLoad>),
    Copy(CopyReply),
    SlowSteps(Vec<SlowStep>),
    SlotLoads(Vec<(u16, Load)>),
    Time(Millis),
    Unused32,
    /// `None`: it knows no newer ones.
    StoredSettings(Option<Arc<StoredSettings>>),
    LogEnds(Vec<LogEnd>),
    ClusterState(Box<ClusterState>),
    Holdings(Box<Holdings>),
    /// A participant's vote, with the messages that the coordinator publishes if it commits.
    Vote(Vote, Vec<ChannelMessage>),
    ScriptNames(Vec<String>),
    Visited(Visited),
    Unused40,
    Traffic(Vec<TrafficPoint>),
    Entry(EntryReply),
    Unused43,
    /// As `Vote`, on a prepare with segments.
    RankedVote(Vote, RankedMessages),
    HostMaster(Option<NodeId>),
    /// `None`: it inherits them itself.
    SharedSettings(Option<Arc<SharedSettings>>),
    /// `None`: it is starting or catching up. With the newest rules that it knows.
    Capacity(Option<Capacity>, Rules),
    IsNumberAhead(bool),
    /// The answer to [`PeerRequest::Turn`].
    Granted {
        has_waited: bool,
    },
    /// Some answers to a [`PeerRequest::Bundle`], with their positions.
    Bundled(Vec<(u32, BundledReply)>),
    OpenTransactions(OpenTransactions),
    Pulse(Box<Pulse>),
    /// Empty: it has not decided yet.
    WhyLeading(String),
    Activity(ActivityReply),
    ImportMark(Option<Bytes>),
    LastEntries(LastEntries),
    Loans {
        delivered: Vec<u64>,
        on_their_way: Vec<u64>,
    },
    Remote(Box<RemoteReply>),
    OverloadedPulse(Box<Pulse>, Overload),
}

/// As the variants of [`PeerReply`]. A type of its own, so that replies can't be nested.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum BundledReply {
    Response(Response),
    Seen(Seen),
    Failed(Failure),
}

impl PeerReply {
    /// A participant's vote, with its messages.
    pub(crate) fn into_vote(self) -> Option<(Vote, RankedMessages)> {
        match self {
            PeerReply::Response(Response::Vote(vote)) => Some((vote, Vec::new())),
            PeerReply::Vote(vote, messages) => {
                Some((vote, messages.into_iter().map(|one| (Rank::MAX, one)).collect()))
            }
            PeerReply::RankedVote(vote, messages) => Some((vote, messages)),
            _ => None,
        }
    }

    /// Approximate size of clients' replies, of values, and of parts of copies, in bytes. Nothing else is large.
    #[must_use]
    pub fn weight(&self) -> usize {
        match self {
            PeerReply::Response(Response::Replies(replies))
            | PeerReply::Visited(Visited::Ran {
                forwarded: Forwarded::Ended(Outcome::Replies(replies)),
                ..
            }) => replies.iter().map(Reply::weight).sum(),
            PeerReply::Seen(seen) => weight_of(seen),
            PeerReply::Remote(reply) => reply.weight(),
            PeerReply::Bundled(all) => all.iter().map(|(_, reply)| reply.weight()).sum(),
            PeerReply::Vote(_, messages) => messages.iter().map(ChannelMessage::weight).sum(),
            PeerReply::RankedVote(_, messages) => messages.iter().map(|(_, one)| one.weight()).sum(),
            PeerReply::Copy(CopyReply::Part { bytes, .. }) => bytes.len(),
            _ => 0,
        }
    }
}

impl BundledReply {
    /// As [`PeerReply::weight`].
    pub(crate) fn weight(&self) -> usize {
        match self {
            BundledReply::Response(Response::Replies(replies)) => replies.iter().map(Reply::weight).sum(),
            BundledReply::Seen(seen) => weight_of(seen),
            BundledReply::Response(_) | BundledReply::Failed(_) => 0,
        }
    }
}

fn weight_of(seen: &Seen) -> usize {
    match seen {
        Seen::Run { replies, .. } | Seen::Pipeline { replies, .. } => replies.iter().map(Reply::weight).sum(),
        Seen::Values { held, .. } => held.iter().flatten().map(|(value, _)| value.weight()).sum(),
        Seen::Captured(page) => page.records.iter().map(|record| record.weight()).sum(),
        _ => 0,
    }
}

/// Why a node cannot answer a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Failure {
    NotLeader(Option<NodeId>),
    Busy,
    /// The request may have been executed, or may still be.
    Unknown(String),
    Stopped(String),
    /// Not executed, because a disk is full, or a node's program too old.
    NoRoom(String),
}

impl From<GroupError> for Failure {
    fn from(error: GroupError) -> Self {
        match error {
            GroupError::NotLeader(leader) => Failure::NotLeader(leader),
            GroupError::Busy => Failure::Busy,
            GroupError::NoRoom(why) => Failure::NoRoom(why),
            GroupError::NotFinal => Failure::NoRoom(NOT_FINAL.into()),
            GroupError::Unknown(why) => Failure::Unknown(why),
            GroupError::Stopped(why) => Failure::Stopped(why),
        }
    }
}

impl From<Failure> for GroupError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::NotLeader(leader) => GroupError::NotLeader(leader),
            Failure::Busy => GroupError::Busy,
            // The released encoding has no variant for it.
            Failure::NoRoom(why) if why == NOT_FINAL => GroupError::NotFinal,
            Failure::NoRoom(why) => GroupError::NoRoom(why),
            Failure::Unknown(why) => GroupError::Unknown(why),
            Failure::Stopped(why) => GroupError::Stopped(why),
        }
    }
}

/// A message over a link. The sender encodes a borrowed `PeerRequest`, the receiver decodes an owned one.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Envelope<A> {
    pub group: GroupId,
    pub ask: A,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::Report;
    use quorate_base::codec;
    use quorate_machine::PartStart;
    use quorate_machine::keyspace::{Blob, Value};

    /// These bytes may only change when no supported release speaks wire version 20 any more.
    #[test]
    fn requests_are_encoded_as_in_the_versions_that_they_came_with() {
        let id = TxnId { session: 7, seq: 2 };
        let of = |ask: PeerRequest| {
            let group = GroupId::Shard(3);
            codec::encode(&Envelope { group, ask }).expect("it can be encoded")
        };
        let from = PartStart {
            database: 3,
            slot: 5,
            place: 7,
            skip: 0,
        };
        let part = CopyRequest::Part { id: 9, from };
        let native = CopyRequest::NativePart { id: 9, from };
        let slow = PeerRequest::SlowSteps {
            txns: BTreeSet::from([id]),
            reads: BTreeSet::from([GroupId::Shard(4)]),
            within_ms: 9,
        };
        let cases: [(PeerRequest, &[u8]); 27] = [
            (PeerRequest::Confirm, &[1, 3, 4]),
            (PeerRequest::Digest(9), &[1, 3, 5, 9]),
            (PeerRequest::Inspect(Some(id)), &[1, 3, 6, 1, 7, 2]),
            (PeerRequest::Settle { txn: id, now: true }, &[1, 3, 7, 7, 2, 1]),
            (PeerRequest::Recover(id), &[1, 3, 13, 7, 2]),
            (PeerRequest::Size, &[1, 3, 16]),
            (PeerRequest::Contended(vec!["k".into()]), &[1, 3, 19, 1, 1, b'k']),
            (PeerRequest::Release, &[1, 3, 20]),
            (PeerRequest::Users(9), &[1, 3, 27, 9]),
            (PeerRequest::Slots, &[1, 3, 29]),
            (PeerRequest::Load, &[1, 3, 30]),
            (PeerRequest::Copy(part), &[1, 3, 31, 1, 9, 3, 5, 7, 0]),
            (PeerRequest::Copy(native), &[1, 3, 31, 5, 9, 3, 5, 7, 0]),
            (slow, &[1, 3, 32, 1, 7, 2, 1, 1, 4, 9]),
            (PeerRequest::SlotLoads, &[1, 3, 33]),
            (PeerRequest::Time, &[1, 3, 34]),
            (PeerRequest::Pause(None), &[1, 3, 36, 0]),
            (PeerRequest::StoredSettings(9), &[1, 3, 37, 9]),
            (PeerRequest::NewSettings(Arc::default()), &[1, 3, 38, 0, 0, 0]),
            (PeerRequest::ClusterState, &[1, 3, 40]),
            (PeerRequest::Holdings, &[1, 3, 41]),
            (PeerRequest::Traffic(9), &[1, 3, 46, 9]),
            (PeerRequest::Absences(2, Vec::new()), &[1, 3, 47, 2, 0]),
            (PeerRequest::Entry(EntryRequest::Find(9)), &[1, 3, 48, 0, 9]),
            (PeerRequest::SharedSettings, &[1, 3, 52]),
            (PeerRequest::Capacity, &[1, 3, 53]),
            (
                PeerRequest::HostMaster("h".into(), Some(2)),
                &[1, 3, 50, 1, b'h', 1, 2],
            ),
        ];
        for (ask, bytes) in cases {
            assert_eq!(of(ask), bytes);
        }
    }

    #[test]
    fn requests_of_wire_version_20_keep_their_bytes() {
        let cases: [(PeerRequest, &[u8]); 8] = [
            (
                PeerRequest::IsNumberAhead(RequestId { session: 7, seq: 9 }),
                &[1, 3, 54, 7, 9],
            ),
            (PeerRequest::Disputed(vec![9]), &[1, 3, 56, 1, 9]),
            (
                PeerRequest::Bundle(vec![Bundled::Read(Read::Functions(9))]),
                &[1, 3, 57, 1, 1, 4, 9],
            ),
            (PeerRequest::OpenTransactions, &[1, 3, 58]),
            (PeerRequest::Pulse(2), &[1, 3, 59, 2]),
            (PeerRequest::WhyLeading, &[1, 3, 60]),
            (PeerRequest::Activity(ActivityRequest::Events), &[1, 3, 61, 2]),
            (PeerRequest::ImportMark, &[1, 3, 62]),
        ];
        for (ask, bytes) in cases {
            let group = GroupId::Shard(3);
            assert_eq!(
                codec::encode(&Envelope { group, ask }).expect("it can be encoded"),
                bytes
            );
        }
    }

    /// Each pulse has a report, so a new field in it would make nodes of 0.4.0 take the others for dead.
    #[test]
    fn a_report_keeps_the_bytes_of_wire_version_20() {
        let report = Report {
            unread_replies: 7,
            overload: Some(Overload::default()),
            start_obstacles: vec!["a".into()],
            ..Report::default()
        };
        let bytes = codec::encode(&report).expect("it can be encoded");
        assert_eq!(bytes, [&[0; 31][..], &[7, 1, 1, b'a', 0]].concat());
        let decoded: Report = codec::decode(&bytes).expect("it can be decoded");
        assert_eq!(decoded.start_obstacles, report.start_obstacles);
    }

    #[test]
    fn requests_for_recoveries_and_backups_of_wire_version_21_keep_their_bytes() {
        let (id, from) = (7, quorate_machine::PartStart::default());
        let part = codec::encode(&CopyRequest::BackupPart { id, from });
        assert_eq!(part.expect("it can be encoded"), [6, 7, 0, 0, 0, 0]);
        assert_eq!(
            codec::encode(&PeerRequest::LastEntries).expect("it can be encoded"),
            [63]
        );
    }

    #[test]
    fn messages_about_remote_values_keep_their_bytes() {
        let (keys, lasts_ms) = (vec![Bytes::from("k")], 9);
        for (request, bytes) in [
            (
                RemoteRequest::Pin {
                    gateway: 2,
                    keys,
                    lasts_ms,
                },
                &[66, 0, 2, 1, 1, b'k', 9][..],
            ),
            (RemoteRequest::Copy(7), &[66, 2, 7]),
            (RemoteRequest::Unpin(7), &[66, 3, 7]),
        ] {
            let ask = PeerRequest::Remote(Box::new(request));
            assert_eq!(codec::encode(&ask).expect("it can be encoded"), bytes);
            assert_eq!(ask.since(), 21);
        }
        let reply = PeerReply::Remote(Box::new(RemoteReply::Gone));
        assert_eq!(codec::encode(&reply).expect("it can be encoded"), [58, 4]);
    }

    #[test]
    fn messages_about_forwarded_jobs_keep_their_bytes() {
        let number = quorate_txn::Number {
            id: RequestId { session: 1, seq: 2 },
            below: 3,
            coordinator: GroupId::Coordinator(4),
            may_have_copies: false,
        };
        let visit = Box::new(Visit {
            gateway: 5,
            commands: Vec::new(),
            conditions: Vec::new(),
            strict: true,
            never_waits: false,
            is_pipeline: true,
            keys: Vec::new(),
            seed: 6,
            number,
            user: None,
        });
        let (functions, gateway, commands, is_strict) = (true, 2, 7..8, true);
        for (ask, bytes) in [
            (
                PeerRequest::Script(ScriptRequest::Kill { functions, gateway }),
                &[11, 5, 1, 2][..],
            ),
            (
                PeerRequest::Job(visit, vec![Transaction { commands, is_strict }], 9),
                &[67, 5, 0, 0, 1, 0, 1, 0, 6, 1, 2, 3, 0, 4, 0, 0, 1, 7, 8, 1, 9],
            ),
        ] {
            assert_eq!(codec::encode(&ask).expect("it can be encoded"), bytes);
            assert_eq!(ask.since(), 21);
        }
    }

    #[test]
    fn messages_about_loans_keep_their_bytes() {
        let (process, ids) = (7, vec![9]);
        for (ask, bytes) in [
            (PeerRequest::Delivered { process, ids }, &[64, 7, 1, 9][..]),
            (PeerRequest::Loans([9].into()), &[65, 1, 9]),
        ] {
            assert_eq!(codec::encode(&ask).expect("it can be encoded"), bytes);
            assert_eq!(ask.since(), 21);
        }
        let reply = PeerReply::Loans {
            delivered: vec![7],
            on_their_way: vec![9],
        };
        assert_eq!(
            codec::encode(&reply).expect("it can be encoded"),
            [57, 1, 7, 1, 9]
        );
    }

    #[test]
    fn votes_are_encoded_as_in_the_versions_that_they_came_with() {
        let of = |reply: PeerReply| codec::encode(&reply).expect("it can be encoded");
        let (yes, message) = (|| Vote::Yes(Vec::new()), || ChannelMessage::new("c", "m"));
        let plain = of(PeerReply::Vote(yes(), vec![message()]));
        assert_eq!(plain[..], [37, 0, 0, 1, 0, 1, b'c', 1, b'm']);
        let ranked = of(PeerReply::RankedVote(yes(), vec![(5, message())]));
        assert_eq!(ranked[..], [44, 0, 0, 1, 5, 0, 1, b'c', 1, b'm']);
    }

    #[test]
    fn activity_is_encoded_as_in_the_version_that_it_came_with() {
        let reply = PeerReply::Activity(ActivityReply::Counting);
        assert_eq!(codec::encode(&reply).expect("it can be encoded"), [54, 1]);
        assert_eq!(PeerRequest::Activity(ActivityRequest::Events).since(), 20);
    }

    #[test]
    fn replies_and_values_count_as_large() {
        let large = |bytes: usize| Reply::bulk(vec![0; bytes]);
        let seen = Seen::Run {
            replies: vec![large(1000), Reply::Array(vec![large(2000), large(3000)])],
            touched: Vec::new(),
            missed: Vec::new(),
        };
        assert!((6000..6200).contains(&PeerReply::Seen(seen).weight()));
        let response = Response::Replies(vec![large(5000)]);
        assert!((5000..5200).contains(&PeerReply::Response(response).weight()));
        let value = Value::Str(Blob::from(&[0; 4000][..]));
        let values = Seen::Values {
            held: vec![None, Some((value, None))],
            touched: quorate_machine::Terms::default(),
        };
        assert_eq!(PeerReply::Seen(values).weight(), 4000);
        assert_eq!(PeerReply::Seen(Seen::Conflict).weight(), 0);
    }

    #[test]
    fn an_upgrade_that_is_not_final_travels_as_its_released_text() {
        let text = "the command needs an upgrade that is not finalized yet: see `quorate upgrade`";
        assert_eq!(Failure::from(GroupError::NotFinal), Failure::NoRoom(text.into()));
        for error in [GroupError::NotFinal, GroupError::NoRoom("full".into())] {
            assert_eq!(GroupError::from(Failure::from(error.clone())), error);
        }
    }
}
