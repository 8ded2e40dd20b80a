//! Consensus: replicates the log of each group and answers linearizable reads. Layer 4, and the only one that uses openraft.
//!
//! ```text
//!  Group::propose ─▶ proposer: all requests that may go become one entry ─▶ openraft ─▶ log store (journal) and network (links)
//!                                                                              └─ committed ─▶ apply ─▶ answer the waiters
//!  Group::read_under_lease ─▶ machine.read, if the replica has a lease (`lease/`)
//!  Group::read    ─▶ reader: confirms the leader once for all waiting reads ─▶ is the read index applied? ─▶ machine.read
//! ```
//!
//! Requests are answered by the node that has proposed them, when it applies their entry. The entry's origin tells it which callers wait,
//! and it needn't lead any more. So a change of leaders alone makes no outcome unknown.
//!
//! `group` is the handle to a replica, `state/` the applied state and its snapshots, `links/` the connections between nodes, `members/` who
//! belongs to a group, `halting/` what happens if an entry kills its replicas.

#![warn(unreachable_pub)]

mod admission;
mod check_quorum;
mod clocks;
mod config;
mod confirm;
mod depth;
mod disk_space;
mod entry;
mod failover;
mod faults;
mod follower;
mod format;
#[cfg(fuzzing)]
pub mod fuzzing;
mod group;
mod groups;
pub mod halting;
mod hibernation;
mod lease;
mod linger;
mod links;
mod log_store;
mod members;
mod options;
mod proposer;
mod reader;
mod runtime;
mod stalled_calls;
mod state;
mod turns;
mod upkeep;
mod used;
mod waiter;
mod watch;

pub use admission::Admission;
pub use clocks::{ClockVerdict, Clocks};
pub use confirm::Confirmer;
pub use depth::Rounds;
pub use disk_space::{DiskLevel, DiskSpace, Need};
pub use group::{Group, GroupError, WeakGroup};
pub use groups::Groups;
pub use hibernation::HibernationOptions;
pub use lease::{LeaseOptions, LeaseScope};
pub use linger::{Linger, Stage};
pub use links::framing::time_for;
pub use links::link::{AnswerParts, ClusterData, LinkOptions, Links, PeerHello, Responder, ServiceHandler};
pub use links::newcomers::{Admit, Unanswered, ask_as_newcomer, hear_newcomer, node_at};
pub use links::wire::{LinkError, newest_wire_version};
pub use links::{Affiliation, Detour, FormerClusters, Missing, Refills, address_hash};
pub use members::{Changing, Members, Remainder, Term, delete_replica, last_batch, remainder};
pub use options::GroupOptions;
pub use state::figures::Figures;
pub use state::outbox::Outbox;
pub use state::pace::Copying;
pub use state::slow::{Applied, SlowStep, SlowSteps};
pub use upkeep::GroupStatus;
pub use used::Used;
pub use waiter::Answers;

#[cfg(test)]
mod suite;

openraft::declare_raft_types!(
    /// openraft's types. Payloads are opaque to it, and replies go through our own waiters.
    pub TypeConfig:
        D = entry::Payload,
        R = (),
        Node = openraft::impls::EmptyNode,
        AsyncRuntime = runtime::Runtime,
);

type LogId = openraft::type_config::alias::LogIdOf<TypeConfig>;
type Vote = openraft::type_config::alias::VoteOf<TypeConfig>;
type Membership = openraft::Membership<quorate_base::NodeId, openraft::impls::EmptyNode>;
type Entry = openraft::type_config::alias::EntryOf<TypeConfig>;
type StoredMembership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;
type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;
type Raft = openraft::Raft<TypeConfig, state::state_machine::StateMachine>;
