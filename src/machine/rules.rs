//! Versions of the rules by which log entries are applied. Add one to correct what a logged command does.
//!
//! After an upgrade, a replica may apply entries again that were applied by an older program. They must give the old result, or replicas
//! that start from different snapshots would differ. So the log itself says from which entry on new rules hold:
//!
//! ```text
//!  entries of the released version ─▶ Body::Rules(1) ─▶ entries under rules 1 ─▶ Body::Rules(2) ─▶ …
//! ```
//!
//! All groups follow the rules in the cluster map ([`ClusterMap::version`](super::map::ClusterMap::version)), which rise when an upgrade is
//! made final: until then, nodes can go back to the release before. The leaders log the entries (`cluster/control_plane/cluster_version/rules.rs`). Snapshots
//! contain the current rules. A corrected command asks its view for the rules, and does as before under older ones.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::map::{MapChange, MoveReason};
use super::{Body, Command, Condition, Request, RequestOption, SlotStep};
use crate::Yield;
use quorate_base::{RetryReason, version};

/// Why a command is refused that needs newer rules.
pub const NOT_FINAL: &str = "the command needs an upgrade that is not finalized yet: see `quorate upgrade`";

/// A version of the rules. Each includes the corrections of all earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Rules(u32);

impl Rules {
    /// The rules at the start of each log.
    pub const FIRST: Rules = Rules(0);
    /// `XGROUP SETID` accepts `-` and `+`. `RESTORE` accepts payloads of newer Redis versions, if it can read the value's type.
    pub(crate) const SETID_AND_LATER_DUMPS: Rules = Rules(1);
    /// Options and types of Redis 8: `AGGREGATE COUNT`; in `XADD` and `XTRIM` how to treat references (`KEEPREF`, `DELREF`, `ACKED`), in
    /// `XADD` idempotent producers, in `XREAD` the id `+`. `RESTORE` accepts hashes with fields that expire and the streams of Redis 8.
    pub const REDIS_8: Rules = Rules(2);
    /// A condition on a whole shard fails if a key has expired since, also before it is removed.
    pub(crate) const EXPIRY_IS_CHANGE: Rules = Rules::REDIS_8;
    /// Slots move from one shard to another. The release that has brought this is the one of [`Rules::REDIS_8`].
    pub const MOVING_SLOTS: Rules = Rules::REDIS_8;
    /// Once a reply to a request was left out because it was too large, the request's further reads of large values don't run.
    pub(crate) const LARGE_READS_END: Rules = Rules::REDIS_8;
    /// The writes of a transaction over shards get the version of its prepare, which [`Command::Stamp`] tells.
    pub const STAMPS: Rules = Rules(3);
    /// The command `MRESTORE`.
    pub const MRESTORE: Rules = Rules::STAMPS;
    /// A request whose reply would be too large has no effect, and a shard may answer only the first commands of a pipeline. All nodes
    /// know [`Read::Pipeline`](super::Read::Pipeline).
    pub const WHOLE_REPLIES: Rules = Rules(4);
    /// Removals are recorded by a hash of the whole key instead of by slot.
    pub(crate) const REMOVALS_BY_HASH: Rules = Rules::WHOLE_REPLIES;
    /// [`RequestOption::ScriptTime`].
    pub const SCRIPT_TIME: Rules = Rules::WHOLE_REPLIES;
    /// Changes of the map and of the users may have numbers.
    pub const NUMBERED_CHANGES: Rules = Rules::WHOLE_REPLIES;
    /// [`Body::Settings`].
    pub const STORED_SETTINGS: Rules = Rules::WHOLE_REPLIES;
    /// [`Body::Recovered`] and [`SlotStep::Repair`].
    pub const RECOVERY: Rules = Rules::WHOLE_REPLIES;
    /// [`Body::Feeds`] and [`Command::Feed`].
    pub const FEEDS: Rules = Rules::WHOLE_REPLIES;
    /// [`Command::Publish`], and coordinators publish the messages of their transactions.
    pub const ORDERED_MESSAGES: Rules = Rules::WHOLE_REPLIES;
    /// [`Command::Redo`] and [`RequestOption::AllowsOom`], and [`Command::Put`] records the removal of an absent key and stores an expired
    /// one.
    pub const REDO: Rules = Rules::WHOLE_REPLIES;
    /// [`Body::StageBatch`].
    pub const NUMBERED_BATCHES: Rules = Rules::WHOLE_REPLIES;
    /// Long strings that are changed in part become [`Value::Chunked`](crate::values::Value::Chunked), hashes stay packed as long as in
    /// Redis, and `MEMORY USAGE` tells the size of compact keys.
    pub const COMPACT_VALUES: Rules = Rules::WHOLE_REPLIES;
    /// [`Body::Used`], and snapshots may have the uses of keys.
    pub const SHARED_USES: Rules = Rules::WHOLE_REPLIES;
    /// Consumer groups count entries and record consumers as in Redis 8, and streams have what queues need: acknowledgements as conditions,
    /// delayed entries and dead letters.
    pub const QUEUES: Rules = Rules::WHOLE_REPLIES;
    /// [`MapChange::Replicas`], and coordinators for nodes that join.
    pub const REPLICAS: Rules = Rules::WHOLE_REPLIES;
    /// Options of Redis 8.8 and Valkey 9.1: `HSCAN … NOVALUES`, `ZSCAN … NOSCORES`, `BITOP DIFF` and its siblings, `BITCOUNT` without an
    /// end, `HSETEX … NX | XX`, and `GEOSEARCH … BYPOLYGON`.
    pub(crate) const VALKEY_9: Rules = Rules::WHOLE_REPLIES;
    /// JSON documents and their commands.
    pub const JSON: Rules = Rules::WHOLE_REPLIES;
    /// [`RequestOption::Yield`].
    pub const YIELDS: Rules = Rules::WHOLE_REPLIES;
    /// [`Condition::At`] and [`Condition::Digest`].
    pub const TIMED_COMMITS: Rules = Rules::WHOLE_REPLIES;
    /// `LREM` and `LINSERT` renumber the elements towards the nearer end of a large list, instead of the right one, which gives another
    /// digest.
    pub(crate) const LISTS_SHIFT_NEARER_END: Rules = Rules::WHOLE_REPLIES;
    /// The rules of release 0.3.0.
    pub const RELEASE_0_3: Rules = Rules(5);
    /// [`RequestOption::ScriptTime`] doesn't advance replicated time.
    pub(crate) const ONLY_LEADERS_SET_TIME: Rules = Rules::RELEASE_0_3;
    /// [`Body::Withdraw`] refuses a request that waits for a lock.
    pub(crate) const PARKED_WITHDRAWN: Rules = Rules::RELEASE_0_3;
    /// [`Body::Room`], and subcommands that free memory run when it is full.
    pub const ROOM: Rules = Rules::RELEASE_0_3;
    /// A command stops with an error as soon as its reply is too large.
    pub(crate) const LARGE_REPLIES_STOP: Rules = Rules::RELEASE_0_3;
    /// A range of names in a sorted set with different scores depends only on the members.
    pub(crate) const NAMES_BY_RANK: Rules = Rules::RELEASE_0_3;
    /// Two nodes may have two replicas.
    pub const PAIRS: Rules = Rules::RELEASE_0_3;
    /// [`MapChange::Emptied`].
    pub const NEW_NONCES: Rules = Rules::RELEASE_0_3;
    /// [`RequestOption::Segments`].
    pub const SEGMENTS: Rules = Rules::RELEASE_0_3;
    /// [`RequestOption::Unrecorded`].
    pub const UNRECORDED_READS: Rules = Rules::RELEASE_0_3;
    /// An error that only quotes the words of a limit stops no other command.
    pub(crate) const EXACT_LIMITS: Rules = Rules::RELEASE_0_3;
    /// Large changes wait for feeds in pieces, and marks stay as long as the next change. The feed of replicas is registered, gets `RENAME`,
    /// `MOVE` and `COPY`, and doesn't count as used memory.
    pub const LEAN_FEEDS: Rules = Rules::RELEASE_0_3;
    /// [`RequestOption::Watch`], [`RequestOption::Renewed`] and [`Condition::Entries`].
    /// A `BITFIELD` that changes nothing writes nothing, and `MSETEX` and `HSETEX` with a
    /// time in the past write an absent key.
    pub const EXACT_WATCHES: Rules = Rules::RELEASE_0_3;
    /// [`Command::Lend`] and [`Command::Loan`].
    pub const LOANS: Rules = Rules::RELEASE_0_3;
    /// The native form of values, the feed of standbys, and their commands.
    pub const STANDBYS: Rules = Rules::RELEASE_0_3;
    /// All nodes know the setting `never-evict`, reserved keys are not flushed or swapped, and short ones can be updated in a full memory.
    pub const PROTECTED_KEYS: Rules = Rules::RELEASE_0_3;
    /// The rules of release 0.4.0.
    pub const RELEASE_0_4: Rules = Rules(6);
    /// Reply tables drop no live session, sessions end and have owners, and they keep their age when they move (`sessions/`).
    pub const LASTING_SESSIONS: Rules = Rules::RELEASE_0_4;
    /// Feeds compare only the ends of a large list whose middle hasn't changed.
    pub(crate) const LIST_ENDS_COMPARED: Rules = Rules::RELEASE_0_4;
    /// The feed of Redis replicas gets the messages of [`Command::Publish`].
    pub const REPLICATED_MESSAGES: Rules = Rules::RELEASE_0_4;
    /// A coordinator's attempt numbers may wrap around within a term.
    pub(crate) const WRAPPING_ATTEMPTS: Rules = Rules::RELEASE_0_4;
    /// Only the shard that has a request's keys refuses a client's number for good.
    pub(crate) const OWNERS_GIVE_UP: Rules = Rules::RELEASE_0_4;
    /// Shards tell each [`RetryReason`].
    const RETRY_REASONS: Rules = Rules::RELEASE_0_4;
    /// [`Yield::Joined`].
    pub const JOINED_WRITES: Rules = Rules::RELEASE_0_4;
    /// Each request of a log entry has its own random numbers.
    pub(crate) const SEED_PER_REQUEST: Rules = Rules::RELEASE_0_4;
    /// [`Condition::Value`], and a [`Command::Redo`] inside another. All nodes know `BEGIN`.
    pub const INTERACTIVE: Rules = Rules::RELEASE_0_4;
    /// A reserved key can be updated with 64 KiB in a full memory, not only with 128 bytes.
    pub(crate) const LEDGERS: Rules = Rules::RELEASE_0_4;
    /// [`MoveReason::Sick`].
    pub const SICK_MOVES: Rules = Rules::RELEASE_0_4;
    /// The rules of release 0.5.0.
    pub const RELEASE_0_5: Rules = Rules(7);
    /// All nodes can pin values for the transactions of others. No log entry depends on it.
    pub const REMOTE_VALUES: Rules = Rules::RELEASE_0_5;
    /// [`RequestOption::Members`]. All nodes run the jobs of others, and look for the record of a repeated step at its shard.
    pub const SHARD_MEMBERS: Rules = Rules::RELEASE_0_5;
    /// [`RequestOption::SharedTime`].
    pub const SHARED_TIME: Rules = Rules::RELEASE_0_5;
    /// Ledgers have marks, and all nodes confirm the loans of steps and tell of deliveries.
    pub const CLAIMED_LOANS: Rules = Rules::RELEASE_0_5;
    /// A lock with `SESSION` knows its connection ([`Value::SessionLock`](crate::values::Value::SessionLock)).
    pub const LOCK_HOLDERS: Rules = Rules::RELEASE_0_5;
    /// The layout in a record may have pages of `SCAN`.
    pub const RECORDED_PAGES: Rules = Rules::RELEASE_0_5;
    /// The newest rules that this program knows.
    pub const NEWEST: Rules = Rules::RELEASE_0_5;
    /// The newest rules of the release before, and so the oldest under which a node serves clients. All nodes that can link with this one
    /// know them, so it moves a cluster with older ones to these when it starts (`cluster/control_plane/start/rules.rs`).
    pub const KNOWN_TO_ALL: Rules = Rules::RELEASE_0_4;

    /// As [`Rules::NEWEST`], unless a test lets this node pretend to be another release.
    #[must_use]
    pub fn newest() -> Rules {
        Rules(version::pretended(Rules::NEWEST.0))
    }

    /// Whether this program can apply entries under these rules.
    #[must_use]
    pub(crate) fn are_known(self) -> bool {
        self <= Rules::newest()
    }

    /// The reason that a shard gives under these rules. Older releases know only one, and retry after it whatever the cause.
    pub(crate) fn retry(self, reason: RetryReason) -> RetryReason {
        if self < Rules::RETRY_REASONS {
            return RetryReason::Moved;
        }
        reason
    }

    /// The error for a log or snapshot with rules that this program doesn't know.
    #[must_use]
    pub fn unknown(self) -> String {
        format!(
            "it follows rules {self}, and this version of quorate knows none after {}: start a later version",
            Rules::newest()
        )
    }
}

/// From the cluster map.
impl From<u32> for Rules {
    fn from(version: u32) -> Rules {
        Rules(version)
    }
}

impl From<Rules> for u32 {
    fn from(rules: Rules) -> u32 {
        rules.0
    }
}

impl Request {
    /// The rules since which logs may contain this request. Under older ones leaders refuse it, because a replica may run a release that
    /// can't decode it.
    #[must_use]
    pub fn since(&self) -> Rules {
        let terms = match &self.body {
            Body::Run { terms, .. } => terms,
            Body::Prepare(prepare) => &prepare.terms,
            Body::Slots(step) if matches!(**step, SlotStep::Repair(_)) => return Rules::RECOVERY,
            Body::Slots(step) if step.has_sessions() => return Rules::LASTING_SESSIONS,
            Body::EndSession(_) => return Rules::LASTING_SESSIONS,
            Body::Slots(_) => return Rules::MOVING_SLOTS,
            Body::Settings(_) => return Rules::STORED_SETTINGS,
            Body::Recovered(_) => return Rules::RECOVERY,
            Body::Room { .. } => return Rules::ROOM,
            Body::Used(_) => return Rules::SHARED_USES,
            Body::Feeds(_) => return Rules::FEEDS,
            Body::StageBatch(..) => return Rules::NUMBERED_BATCHES,
            Body::Map(change) if matches!(**change, MapChange::Replicas(_)) => return Rules::REPLICAS,
            Body::Map(change) if matches!(**change, MapChange::Emptied(..)) => return Rules::NEW_NONCES,
            Body::Map(change) if begins_sick_move(change) => return Rules::SICK_MOVES,
            Body::Map(_) | Body::Users(_) if self.id.is_some() => return Rules::NUMBERED_CHANGES,
            _ => return Rules::FIRST,
        };
        let conditions = terms.conditions.iter().map(|condition| match condition {
            Condition::Given(_) => Rules::MOVING_SLOTS,
            Condition::Entries { .. } => Rules::EXACT_WATCHES,
            Condition::At(_) | Condition::Digest { .. } => Rules::TIMED_COMMITS,
            Condition::Pending { .. } => Rules::QUEUES,
            Condition::Value { .. } => Rules::INTERACTIVE,
            _ => Rules::FIRST,
        });
        let options = terms.options.iter().map(|option| match option {
            RequestOption::ScriptTime(_) => Rules::SCRIPT_TIME,
            RequestOption::RepliesWithin(_) => Rules::WHOLE_REPLIES,
            RequestOption::Segments(_) => Rules::SEGMENTS,
            RequestOption::Watch | RequestOption::Renewed => Rules::EXACT_WATCHES,
            RequestOption::Unrecorded(_) => Rules::UNRECORDED_READS,
            RequestOption::AllowsOom => Rules::REDO,
            RequestOption::SharedTime(_) => Rules::SHARED_TIME,
            RequestOption::Members(_) => Rules::SHARD_MEMBERS,
            RequestOption::Yield(Yield::Joined) => Rules::JOINED_WRITES,
            RequestOption::Yield(_) => Rules::YIELDS,
        });
        let since = self.commands().iter().map(since);
        since
            .chain(conditions)
            .chain(options)
            .max()
            .unwrap_or(Rules::FIRST)
    }
}

fn begins_sick_move(change: &MapChange) -> bool {
    match change {
        MapChange::Begin(_, step) => step.why == MoveReason::Sick,
        MapChange::Planned(_, changes) => changes.iter().any(begins_sick_move),
        _ => false,
    }
}

fn since(command: &Command) -> Rules {
    match command {
        Command::Feed { .. } => Rules::FEEDS,
        Command::Lend(_) => Rules::LOANS,
        Command::Loan { step, .. } => step.since(),
        Command::Stamp { .. } => Rules::STAMPS,
        Command::Publish { .. } => Rules::ORDERED_MESSAGES,
        Command::Redo(redo) => redo.commands.iter().map(since).fold(Rules::REDO, Rules::max),
        _ if command.names_holder() => Rules::LOCK_HOLDERS,
        _ => command.spec().map_or(Rules::FIRST, |spec| spec.since),
    }
}

/// The newest rules, for commands that run outside a log and store nothing.
impl Default for Rules {
    fn default() -> Self {
        Rules::NEWEST
    }
}

impl fmt::Display for Rules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::parsed;

    #[test]
    fn only_later_commands_need_newer_rules() {
        let needed = ["XPROMOTE a", "RPUSH a b", "GET a"].map(|text| since(&parsed(text)));
        assert_eq!(needed, [Rules::QUEUES, Rules::FIRST, Rules::FIRST]);
    }
}
