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
