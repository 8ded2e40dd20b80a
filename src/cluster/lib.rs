//! Layer 5: a running node. Connects the layers below and does the I/O that the pure ones ask for.
//!
//! | folder | what it has |
//! |---|---|
//! | `settings.rs`, `health/` | what `CONFIG SET` changes, and which nodes and links are sick |
//! | `findings/` | what is wrong with the cluster, and which nodes it can use or spare |
//! | `rpc/` | messages between nodes, and the way to a group's leader |
//! | `data_plane/` | all that a client's request meets. Begin at `data_plane/executor/mod.rs` |
//! | `control_plane/` | all that keeps the cluster running: starts, joins, moves, backups, status |
//! | `node/` | builds the components of these, and hands them out |
//!
//! Modules have an order, which `tests/architecture/modules.rs` lists and checks. Nothing in `data_plane/` imports from `control_plane/`.
//!
//! Not here: the clients' protocols, sessions and connection commands (`gateway/`); what a log entry does to the
//! state (`machine/`); the rules of two-phase commit (`txn/`).
//!
//! # Threads
//!
//! A node's tasks share one tokio runtime, with one thread or a pool (`config/threads.rs`). Further threads are the flusher, one that
//! writes a snapshot, one that frees large values, one that measures throttling, sled's, and tokio's for scripts and for reading files. In
//! a pool any two tasks may run at the same moment. These rules hold for all layers:
//!
//! - **Leave long work to another thread** (`host/elsewhere.rs`). A thread that is busy for longer than an election timeout loses its
//!   leaders. Work is long if its estimate exceeds `LONG_WORK_ITEMS`: by the arguments for planning and encoding, and also by the sizes of
//!   the values for execution (`machine/commands/work.rs`). Large answers to other nodes are encoded there, too. Replies to clients are
//!   encoded in pieces, and other tasks run in between (`gateway/session/bursts.rs`).
//! - **Leave files to a blocking thread** (`quorate_host::blocking`), and hold no lock during I/O that a task needs.
//!   `tests/architecture/file_io.rs` checks the first by name, so add each new function that waits for a disk to its list.
//! - **Never hold a group's state for long.** A long read or log entry works on a copy that shares keys and values, and an entry's copy
//!   then replaces the state (`machine/fork.rs`). So any task may look at a state at any time.
//! - **Publish a state before you wake those who wait for it** (`raft/state/shared.rs`, `raft/reader.rs`).
//! - **Check and act under one lock** (`gateway/connections/pause.rs`, `gateway/connections/clients.rs`, `cluster/settings.rs`,
//!   `cluster/data_plane/tracking/mod.rs`).
//! - **Close a queue before you tell its users** that no answer will come (`raft/links/link.rs`).
//! - **Begin a link's messages in their order** (`cluster/rpc/incoming.rs`) before you spawn tasks for them.
//! - **Take locks in this order:** wait queues, followers of tracking → a group's state → its lease; tracking's table → an inbox; all
//!   clients → one client's `seen` → its signal. Take the journal's mirror while you hold none of these.

#![warn(unreachable_pub)]
// A session's future contains all futures down to the Raft core. Proving that it is `Send` exceeds the default limit of 128.
#![recursion_limit = "256"]

mod control_plane;
mod data_plane;
pub mod findings;
#[cfg(fuzzing)]
pub mod fuzzing;
mod health;
mod node;
mod rpc;
mod settings;

pub use control_plane::activity::{Activity, ClusterEvent, ClusterKeys, Gathered, Unanswered};
pub use control_plane::backups::cluster_copy::{ClusterCopy, CopiedShard, Copier};
pub use control_plane::event_recorder::record_events;
pub use control_plane::feeds::{Feeds, new_feed};
pub use control_plane::map::leaders::LeaderRow;
pub use control_plane::map::plan::{PlanRow, Reason};
pub use control_plane::map::shards::{Giving, ShardRow, SlotsRow};
pub use control_plane::map::topology::{Routes, ShownNode, Topology};
pub use control_plane::map::view::{NodeRow, Presence};
pub use control_plane::membership::error::JoinError;
pub use control_plane::membership::newcomer::{join, look_for_cluster};
pub use control_plane::membership::remembered::{
    Joined, keep_map, last_map, last_users, member_of, remembered,
};
pub use control_plane::metadata::config_edits::{ConfigEdits, ConfigRecord, ConfigValues, RecordKind};
pub use control_plane::metadata::settings::ClusterSettings;
pub use control_plane::metadata::users::ClusterUsers;
pub use control_plane::monitors::standby::{Followed, Standby};
pub use control_plane::placement::handover::Leaving;
pub use control_plane::sentinel::HostMasters;
pub use control_plane::start::config_check::{CheckConfig, Running};
pub use control_plane::start::env::{Env, OpenDisk};
pub use control_plane::start::join::listening_time;
pub use control_plane::start::rules::newest_rules;
pub use control_plane::start::salvage::{SalvageError, Salvaged, salvage};
pub use control_plane::start::{NodeOptions, StartError, caught_up, start};
pub use control_plane::status::figures::Saved;
pub use control_plane::status::measured::{LogFigures, Moves, ReplicaFigures, ShardFigures};
pub use control_plane::status::readiness::Readiness;
pub use control_plane::status::slow::SlowRequests;
pub use control_plane::status::transactions::{Overview, TransactionRow};
pub use control_plane::status::upgrade::{NodeRelease, Upgrade, UpgradeState};
pub use control_plane::status::{NodeStatus, ShardShare};
pub use control_plane::{map, status};
pub use data_plane::blocking::deliveries::{Deliveries, OpenLoan};
pub use data_plane::blocking::queued_client::QueuedClient;
pub use data_plane::commit::outcomes::Outcomes;
pub use data_plane::executor::Answered;
pub use data_plane::executor::computed::functions::Functions;
pub use data_plane::executor::conflicts::Conflicts;
pub use data_plane::executor::context::Context;
pub use data_plane::executor::interactive::draft::Draft;
pub use data_plane::executor::interactive::{Drafts, Failure};
pub use data_plane::executor::planner::Planner;
pub use data_plane::executor::turns::{KeyTurns, Turn};
pub use data_plane::executor::watching::Watching;
pub use data_plane::numbered::outcome::{OutcomeLookup, RequestOutcome};
pub use data_plane::numbered::questions::{Asker, Question, Questions};
pub use data_plane::numbered::sessions::{ClientSessions, OpenSession};
pub use data_plane::pubsub::{Listener, Message, PubSub};
pub use data_plane::sketch::{KeySketch, KeyUses};
pub use data_plane::tracking::{
    Inbox, Invalidations, PendingInvalidations, Tracking, TrackingClient, TrackingOptions,
};
pub use health::{ArchiveStatus, Cause, DiskStatus, MemoryStatus, Overload, Report, SickStatus, Sickness};
pub use node::Node;
pub use quorate_txn::{ClientsNumber, Execution, Outcome, Sending, Transaction};
pub use rpc::absences::{Absence, Halt};
pub use rpc::activity::{BusyClient, EventKind, KeyScope, KeySelector, LargeKey, Prefix};
pub use rpc::known_users::KnownUsers;
pub use rpc::payloads::{
    About, ClientPause, Kind, OpenTransaction, OpenTransactions, Release, ShardLoad, Size, TrafficPoint,
};
pub use rpc::{caller, sent, traces};
pub use settings::{Setting, SettingStatus, SettingValue, Settings};
