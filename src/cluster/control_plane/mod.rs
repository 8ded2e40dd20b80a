//! The control plane: what keeps the cluster running in the background, and what operators ask for.
//!
//! A module imports only from those above it in this list. The last four use the whole `Node`.
//!
//! | module | what it has |
//! |---|---|
//! | `activity` | the largest keys, the busiest clients and recent events |
//! | `backups` | copies of all shards at one moment |
//! | `membership` | nodes that join the cluster or come back |
//! | `sentinel` | the master of each host with clients of Sentinel |
//! | `monitors` | who leads, and the load, health and disk of each node |
//! | `archive` | the archive of log entries |
//! | `cluster_version` | the rules that all groups follow |
//! | `placement` | moves of replicas, slots and leaders |
//! | `local_replicas` | expiry, snapshots, and checks of the replicas here |
//! | `metadata` | users and stored settings |
//! | `chores` | delayed stream entries, dead letters and unconfirmed loans |
//! | `feeds` | change feeds: their mergers, and the commands on them |
//! | `map` | the nodes and shards of the cluster, and the groups that change their replicas |
//! | `status` | what operators see |
//! | `event_recorder` | notices the events that `activity` keeps |
//! | `start` | opens the data directory, joins the cluster and starts everything |

pub(crate) mod activity;
pub(crate) mod archive;
pub(crate) mod backups;
pub(crate) mod chores;
pub(crate) mod cluster_version;
pub(crate) mod event_recorder;
pub(crate) mod feeds;
pub(crate) mod local_replicas;
pub mod map;
pub(crate) mod membership;
pub(crate) mod metadata;
pub(crate) mod monitors;
pub(crate) mod placement;
pub(crate) mod sentinel;
pub(crate) mod start;
pub mod status;
