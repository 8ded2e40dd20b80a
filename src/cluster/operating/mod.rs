//! Operates the cluster: what runs in the background, and what operators ask for.
//!
//! A module imports only from those above it in this list. The last four use the whole `Node`.
//!
//! | module | what it has |
//! |---|---|
//! | `activity` | the largest keys, the busiest clients and recent events |
//! | `copies` | copies of shards, for backups |
//! | `joining` | nodes that join the cluster or come back |
//! | `sentinel` | the master of each host with clients of Sentinel |
//! | `upkeep` | expiry, snapshots, leaders, and moves of replicas and slots |
//! | `services` | users, stored settings, consistent copies, chores, and leaving |
//! | `feeds` | change feeds: their mergers, and the commands on them |
//! | `map` | the nodes and shards of the cluster, and the groups that change their replicas |
//! | `status` | what operators see |
//! | `recording` | notices the events that `activity` keeps |
//! | `start` | opens the data directory, joins the cluster and starts everything |

pub(crate) mod activity;
pub(crate) mod copies;
pub(crate) mod feeds;
pub(crate) mod joining;
pub mod map;
pub(crate) mod recording;
pub(crate) mod sentinel;
pub(crate) mod services;
pub(crate) mod start;
pub mod status;
pub(crate) mod upkeep;
