//! Layer 5: a running node. Connects the layers below and does the I/O that the pure ones ask for.
//!
//! ```text
//!  gateway ─▶ Node::execute ─▶ classify ─┬─ one shard ───────────────▶ Router ─▶ leader's Group (here, or over the link to its node)
//!                                        ├─ reads of several shards ─▶ read all, then check that nothing has changed
//!                                        └─ everything else ─────────▶ scheduler ─▶ batch ─▶ one log entry, or two-phase commit
//!  in the background: start (joins the cluster), upkeep (expiry, snapshots, leaders), commit (transactions without a decision)
//! ```
//!
//! A module imports only from those above it in this list:
//!
//! | module | what it has |
//! |---|---|
//! | `settings` | what `CONFIG SET` changes |
//! | `health` | which nodes and links are sick |
//! | `rpc` | requests between nodes, and the way to a group's leader |
//! | `copies` | copies of shards, for backups |
//! | `joining` | nodes that join the cluster or come back |
//! | `memory` | memory limits and eviction |
//! | `pubsub` | channels and keyspace events |
//! | `blocking` | wait queues of blocked clients |
//! | `tracking` | invalidations for clients with caches |
//! | `scripts` | cached and running scripts |
//! | `sentinel` | the master of each host with clients of Sentinel |
//! | `profiles` | how scripts have behaved in their last runs |
//! | `jobs` | this node's scheduler, and the tasks that wait for it |
//! | `recent` | values that its last transactions have written |
//! | `time` | the time that clients and scripts see |
//! | `commit` | two-phase commit: coordinators and recovery |
//! | `upkeep` | work in the background |
//! | `execute` | runs clients' commands |
//! | `services` | users, stored settings, consistent copies, outcomes by id, chores, and leaving |
//! | `feeds` | change feeds: their mergers, and the commands on them |
//! | `node` | a running node: builds the components of all of these, and hands them out |
//! | `map` | the nodes and shards of the cluster, and the groups that change their replicas |
//! | `status` | what operators see |
//! | `start` | opens the data directory, joins the cluster and starts everything |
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
//!   `cluster/tracking/mod.rs`).
//! - **Close a queue before you tell its users** that no answer will come (`raft/links/link.rs`).
//! - **Begin a link's messages in their order** (`cluster/rpc/incoming.rs`) before you spawn tasks for them.
//! - **Take locks in this order:** wait queues, followers of tracking → a group's state → its lease; tracking's table → an inbox; all
//!   clients → one client's `seen` → its signal. Take the journal's mirror while you hold none of these.

#![warn(unreachable_pub)]
// A session's future contains all futures down to the Raft core. Proving that it is `Send` exceeds the default limit of 128.
#![recursion_limit = "256"]

mod blocking;
mod commit;
mod copies;
mod execute;
mod feeds;
#[cfg(fuzzing)]
pub mod fuzzing;
mod health;
mod jobs;
mod joining;
pub mod map;
mod memory;
mod node;
mod profiles;
mod pubsub;
mod recent;
mod rpc;
mod scripts;
mod sentinel;
mod services;
mod settings;
mod start;
pub mod status;
mod time;
mod tracking;
mod upkeep;

pub use blocking::queued_client::QueuedClient;
pub use commit::outcomes::Outcomes;
pub use execute::computed::functions::Functions;
pub use execute::planner::Planner;
pub use execute::shards::independent::Answered;
pub use execute::shards::moved::Waits as MoveWaits;
pub use feeds::{Feeds, new_feed};
pub use health::{Cause, Finding, Sickness};
pub use joining::error::JoinError;
pub use joining::newcomer::{join, look_for_cluster};
pub use joining::remembered::{Joined, keep_map, last_map, member_of, remembered};
pub use map::shards::{Giving, ShardRow, SlotsRow};
pub use map::topology::{Routes, ShownNode, Topology};
pub use map::view::{NodeRow, PlanRow, Presence, Reason};
pub use node::Node;
pub use pubsub::{Listener, Message, PubSub};
pub use quorate_txn::{Execution, Outcome, Transaction, can_join};
pub use rpc::absences::{Absence, Halt};
pub use rpc::known_users::KnownUsers;
pub use rpc::payloads::{About, ClientPause, Kind, Release, ShardLoad, Size, TrafficPoint};
pub use rpc::{caller, lazy_timeout, sent, traces};
pub use sentinel::HostMasters;
pub use services::copying::{ClusterCopy, CopiedShard, Copier};
pub use services::leaving::Leaving;
pub use services::outcome::{Known, OutcomeLookup};
pub use services::questions::{Asker, Question, Questions};
pub use services::sessions::{ClientSessions, OpenSession};
pub use services::settings::ClusterSettings;
pub use services::users::ClusterUsers;
pub use settings::{Setting, SettingStatus, SettingValue, Settings};
pub use start::env::{Env, OpenDisk};
pub use start::join::listening_time;
pub use start::salvage::{SalvageError, Salvaged, salvage};
pub use start::{NodeOptions, StartError, caught_up, newest_rules, start};
pub use status::diagnosis::{
    Fault, FullGroup, LostGroup, Problem, Severity, Signs, headline, problems, survival,
};
pub use status::figures::Saved;
pub use status::measured::{LogFigures, Moves, ReplicaFigures, ShardFigures};
pub use status::readiness::Readiness;
pub use status::slow::SlowRequests;
pub use status::transactions::{Overview, TransactionRow};
pub use status::upgrade::{NodeRelease, Upgrade, UpgradeState};
pub use status::{NodeStatus, ShardShare};
pub use tracking::{
    Inbox, Invalidations, PendingInvalidations, Tracking, TrackingClient, TrackingOptions, run_for_client,
};
