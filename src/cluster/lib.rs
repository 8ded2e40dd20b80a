//! Layer 5: a running node. Connects the layers below and does the I/O that the pure ones ask for.
//!
//! | folder | what it has |
//! |---|---|
//! | `settings.rs`, `health/` | what `CONFIG SET` changes, and which nodes and links are sick |
//! | `findings/` | what is wrong with the cluster, and which nodes it can use or spare |
//! | `rpc/` | messages between nodes, and the way to a group's leader |
//! | `serving/` | all that a client's request meets. Begin at `serving/execute/mod.rs` |
//! | `operating/` | all that keeps the cluster running: starts, joins, moves, backups, status |
//! | `node/` | builds the components of these, and hands them out |
//!
//! Modules have an order, which `tests/architecture/modules.rs` lists and checks. Nothing in `serving/` imports from `operating/`.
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
//!   `cluster/serving/tracking/mod.rs`).
//! - **Close a queue before you tell its users** that no answer will come (`raft/links/link.rs`).
//! - **Begin a link's messages in their order** (`cluster/rpc/incoming.rs`) before you spawn tasks for them.
//! - **Take locks in this order:** wait queues, followers of tracking → a group's state → its lease; tracking's table → an inbox; all
//!   clients → one client's `seen` → its signal. Take the journal's mirror while you hold none of these.

#![warn(unreachable_pub)]
// A session's future contains all futures down to the Raft core. Proving that it is `Send` exceeds the default limit of 128.
#![recursion_limit = "256"]

pub mod findings;
#[cfg(fuzzing)]
pub mod fuzzing;
mod health;
mod node;
mod operating;
mod rpc;
mod serving;
mod settings;

pub use health::{ArchiveStatus, Cause, DiskStatus, MemoryStatus, Report, SickStatus, Sickness};
pub use node::Node;
pub use operating::activity::{Activity, ClusterEvent, ClusterKeys, Gathered, Unanswered};
pub use operating::feeds::{Feeds, new_feed};
pub use operating::joining::error::JoinError;
pub use operating::joining::newcomer::{join, look_for_cluster};
pub use operating::joining::remembered::{Joined, keep_map, last_map, last_users, member_of, remembered};
pub use operating::map::leaders::LeaderRow;
pub use operating::map::shards::{Giving, ShardRow, SlotsRow};
pub use operating::map::topology::{Routes, ShownNode, Topology};
pub use operating::map::view::{NodeRow, PlanRow, Presence, Reason};
pub use operating::recording::record_events;
pub use operating::sentinel::HostMasters;
pub use operating::services::config_edits::{ConfigEdits, ConfigRecord, ConfigValues, RecordKind};
pub use operating::services::copying::{ClusterCopy, CopiedShard, Copier};
pub use operating::services::leaving::Leaving;
pub use operating::services::settings::ClusterSettings;
pub use operating::services::users::ClusterUsers;
pub use operating::start::env::{Env, OpenDisk};
pub use operating::start::join::listening_time;
pub use operating::start::next::{CheckConfig, Running};
pub use operating::start::rules::newest_rules;
pub use operating::start::salvage::{SalvageError, Salvaged, salvage};
pub use operating::start::{NodeOptions, StartError, caught_up, start};
pub use operating::status::figures::Saved;
pub use operating::status::measured::{LogFigures, Moves, ReplicaFigures, ShardFigures};
pub use operating::status::readiness::Readiness;
pub use operating::status::slow::SlowRequests;
pub use operating::status::transactions::{Overview, TransactionRow};
pub use operating::status::upgrade::{NodeRelease, Upgrade, UpgradeState};
pub use operating::status::{NodeStatus, ShardShare};
pub use operating::upkeep::standby::{Followed, Standby};
pub use operating::{map, status};
pub use quorate_txn::{Execution, Outcome, Transaction};
pub use rpc::absences::{Absence, Halt};
pub use rpc::activity::{BusyClient, EventKind, KeyScope, KeySelector, LargeKey, Prefix};
pub use rpc::known_users::KnownUsers;
pub use rpc::payloads::{
    About, ClientPause, Kind, OpenTransaction, OpenTransactions, Release, ShardLoad, Size, TrafficPoint,
};
pub use rpc::{caller, sent, traces};
pub use serving::blocking::deliveries::{Deliveries, OpenLoan};
pub use serving::blocking::queued_client::QueuedClient;
pub use serving::commit::outcomes::Outcomes;
pub use serving::execute::Answered;
pub use serving::execute::computed::functions::Functions;
pub use serving::execute::conflicts::Conflicts;
pub use serving::execute::context::Context;
pub use serving::execute::interactive::draft::Draft;
pub use serving::execute::interactive::{Drafts, Failure};
pub use serving::execute::planner::Planner;
pub use serving::execute::turns::{KeyTurns, Turn};
pub use serving::execute::watching::Watching;
pub use serving::numbered::outcome::{Known, OutcomeLookup};
pub use serving::numbered::questions::{Asker, Question, Questions};
pub use serving::numbered::sessions::{ClientSessions, OpenSession};
pub use serving::pubsub::{Listener, Message, PubSub};
pub use serving::sketch::{KeySketch, KeyUses};
pub use serving::tracking::{
    Inbox, Invalidations, PendingInvalidations, Tracking, TrackingClient, TrackingOptions,
};
pub use settings::{Setting, SettingStatus, SettingValue, Settings};
