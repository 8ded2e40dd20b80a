//! The replicated state of a Raft group: the keys of a shard, or the decisions of a coordinator. Layer 2, pure: the result of
//! [`Machine::apply`] depends only on the state and the log entry.
//!
//! ```text
//!  Batch (one log entry) ─apply─▶ [(Ticket, Response)]
//!     A request that needs a locked key is parked in the state. The entry that frees the lock returns its response, with
//!     the ticket of the parked request.
//! ```
//!
//! Nothing here reads a clock or creates randomness: each entry contains the time and a random seed.
//!
//! Not here: the choice of the keys to evict (`cluster/data_plane/memory/evictor.rs`). Log entries name them.

#![warn(unreachable_pub)]

mod arrangement;
mod browsing;
pub mod changes;
pub mod commands;
mod coordinator;
mod digest;
mod effects;
pub mod feed;
mod footprint;
mod fork;
mod format;
mod functions;
pub mod gateway_commands;
pub mod glob;
mod items;
pub mod json;
pub mod key_table;
pub mod keyspace;
pub mod locks;
pub mod map;
mod members;
mod notices;
pub mod overlay;
pub mod rdb;
mod read;
mod request;
mod rules;
mod segments;
mod sessions;
pub mod settings;
mod shard;
mod slots;
mod snapshot;
pub mod unrecorded;
mod unsure;
pub mod users;
pub mod values;
mod writes;

pub use arrangement::Arrangement;
pub use commands::{Command, ReplySize, Touches};
pub use coordinator::{ClusterState, Coordinator};
pub use digest::Digest;
pub use effects::Effects;
pub use footprint::Footprint;
pub use format::RetryReasonFormat;
pub use functions::dump::{dumped_codes, too_much};
pub use functions::{Function, FunctionChange, FunctionFlag, Libraries, Library, RestorePolicy};
pub use items::are_long;
pub use keyspace::access::{Access, Counted, Use};
pub use keyspace::evictable::{Amount, Eviction};
pub use keyspace::grants::version_bound;
pub use keyspace::interest::WriteWatch;
pub use keyspace::sampling::{Candidate, Walk};
pub use keyspace::tally::Tally;
pub use keyspace::tracked::{Changes, Tracked, TrackerId};
pub use locks::{Scope, scope_of};
pub use members::Member;
pub use notices::{ChannelMessage, Notice, Notices, Publication, RankedMessages, in_commit_order};
pub use overlay::room::Room;
pub use read::{KeyContent, Part, PartStart, Read, ReadOutcome, Seen, ShardCopy, as_of, is_remote, soonest};
pub use request::{
    Age, Batch, Body, Condition, Decide, Decision, Finish, Mode, No, Options, Origin, Prepare, Prepared,
    Refusal, Request, RequestOption, Response, Stage, Staged, Terms, Ticket, Vote,
};
pub use rules::{NOT_FINAL, Rules};
pub use segments::{Rank, Segment};
pub use sessions::{Forgotten, SessionEnd, SessionFigures, SessionOwner, SessionReport, SessionRow};
pub use shard::chores::{Chore, ChoreKind};
pub use shard::departing::{SessionsCopy, SlotsCopy};
pub use shard::listing::{Listing, Row, State, Wait};
pub use shard::ready_keys::{Ahead, Preview};
pub use shard::recovery::{Holdings, SlotRepair};
pub use shard::replies::LARGE_VOTE;
pub use shard::shared_time::{SharedTime, Validity};
pub use shard::stamps::Stamp;
pub use shard::strict::Failed;
pub use shard::yielding::{Peaks, Yield};
pub use shard::{Fate, Shard};
pub use slots::{Arrival, Arriving, Closed, Released, SlotSet, SlotState, SlotStep};
pub use snapshot::{Frozen, Thaw};
pub use unsure::Unsure;
pub use writes::Writes;

use std::sync::Arc;

use quorate_base::{GroupId, Millis};

/// The state of one group.
#[derive(Debug, Clone)]
pub enum Machine {
    Shard(Box<Shard>),
    Coordinator(Box<Coordinator>),
}

impl Machine {
    /// An empty state under the newest rules.
    #[must_use]
    pub fn new(group: GroupId) -> Machine {
        match group {
            GroupId::Shard(_) => Machine::Shard(Box::default()),
            GroupId::Coordinator(_) => Machine::Coordinator(Box::default()),
        }
    }

    /// The state before a log's first entry.
    #[must_use]
    pub fn at_start_of_log(group: GroupId) -> Machine {
        Machine::under(group, Rules::FIRST)
    }

    /// An empty state under these rules.
    #[must_use]
    pub fn under(group: GroupId, rules: Rules) -> Machine {
        let mut machine = Machine::new(group);
        machine.follow(rules);
        machine
    }

    /// The rules for the next entry.
    #[must_use]
    pub fn rules(&self) -> Rules {
        match self {
            Machine::Shard(shard) => shard.keyspace().rules,
            Machine::Coordinator(coordinator) => coordinator.rules,
        }
    }

    fn follow(&mut self, rules: Rules) {
        match self {
            Machine::Shard(shard) => shard.keyspace.rules = rules,
            Machine::Coordinator(coordinator) => coordinator.rules = rules,
        }
    }

    /// Applies the entry at `index`, and returns the responses with the tickets of their requests. Indexes must grow.
    pub fn apply(&mut self, index: u64, batch: Batch) -> Vec<(Ticket, Response)> {
        self.apply_heard(index, batch, true)
    }

    /// As [`Machine::apply`]. With `heard` false, responses to the entry's own requests may be left out. Only the replica that proposed
    /// the entry needs them.
    pub fn apply_heard(&mut self, index: u64, batch: Batch, heard: bool) -> Vec<(Ticket, Response)> {
        match self {
            Machine::Shard(shard) => shard.apply(index, batch, heard),
            Machine::Coordinator(coordinator) => coordinator.apply(index, batch),
        }
    }

    /// Answers a read, with `now` as the leader's clock. The caller must have made sure that the state is current. `asked` is a log index
    /// that was applied after the read had begun: the read waits for transactions that were prepared up to there, and for later ones unless
    /// it can be ordered before them (`read/waiting.rs`).
    #[must_use]
    pub fn read(&self, read: &Read, now: Millis, asked: u64) -> ReadOutcome {
        match self {
            // As for a lock, a leader tries again after the next change of its state, and a follower leaves the read to the leader.
            Machine::Shard(shard) if shard.keyspace.is_unloaded => ReadOutcome::Locked,
            Machine::Shard(shard) => shard.read(read, now, asked),
            Machine::Coordinator(coordinator) => coordinator.read(read),
        }
    }

    /// Loads the keys of these reads into the processor's cache, before the reads are answered.
    pub fn warm_for<'a>(&self, reads: impl Iterator<Item = &'a Read>) {
        if let Machine::Shard(shard) = self {
            shard::warming::warm_for_reads(shard.keyspace(), reads);
        }
    }

    /// Takes the large values that were removed, so that another thread can free them.
    #[must_use]
    pub fn take_garbage(&mut self) -> keyspace::Garbage {
        match self {
            Machine::Shard(shard) => shard.take_garbage(),
            Machine::Coordinator(_) => keyspace::Garbage::default(),
        }
    }

    /// Records the writes that this node wants to hear of. `None` for a coordinator.
    pub fn interest(&mut self) -> Option<&mut WriteWatch> {
        Some(&mut self.as_shard_mut()?.keyspace.interest)
    }

    /// For changes of what isn't replicated. `None` for a coordinator.
    pub fn as_shard_mut(&mut self) -> Option<&mut Shard> {
        match self {
            Machine::Shard(shard) => Some(shard),
            Machine::Coordinator(_) => None,
        }
    }

    /// Continues the counters of the state that this one replaces.
    pub fn keep_tally(&mut self, before: &Machine) {
        if let (Machine::Shard(new), Machine::Shard(old)) = (self, before) {
            new.keyspace.tally = Arc::clone(old.tally());
        }
    }

    /// Replicated time: the largest time of any applied entry.
    #[must_use]
    pub fn time(&self) -> Millis {
        match self {
            Machine::Shard(shard) => shard.time(),
            Machine::Coordinator(coordinator) => coordinator.time(),
        }
    }

    #[must_use]
    pub fn as_shard(&self) -> Option<&Shard> {
        match self {
            Machine::Shard(shard) => Some(shard),
            Machine::Coordinator(_) => None,
        }
    }

    #[must_use]
    pub fn as_coordinator(&self) -> Option<&Coordinator> {
        match self {
            Machine::Coordinator(coordinator) => Some(coordinator),
            Machine::Shard(_) => None,
        }
    }
}
