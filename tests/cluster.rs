//! Tests with real clusters: each starts three `quorate server` processes from `cluster-configs/three-nodes.toml`, on free ports
//! and in a temporary directory. Nodes are killed with `kill -9` or at failpoints, and lose, fill or damage their disks.
//!
//! At most six clusters run at a time. `QUORATE_TEST_SECONDS` lengthens the tests that kill nodes in turn under load, and
//! `QUORATE_TEST_LOCKS=10000` the test of locks (`cluster/fencing.rs`).
//! When a test fails, it prints the last lines of each node's log.

#![expect(
    clippy::panic,
    reason = "a test fails by panicking; the message says more than an assertion would"
)]

#[path = "cluster/abandoned.rs"]
mod abandoned;
#[path = "cluster/admin_port.rs"]
mod admin_port;
#[path = "cluster/applications.rs"]
mod applications;
#[path = "cluster/bad_configs.rs"]
mod bad_configs;
#[path = "cluster/bad_starts.rs"]
mod bad_starts;
#[path = "cluster/bank.rs"]
mod bank;
#[path = "cluster/batches.rs"]
mod batches;
#[path = "cluster/blocking.rs"]
mod blocking;
#[path = "cluster/cluster_port.rs"]
mod cluster_port;
#[path = "cluster/command_line.rs"]
mod command_line;
#[path = "cluster/connections.rs"]
mod connections;
#[path = "support/deadline.rs"]
mod deadline;
#[path = "cluster/digests.rs"]
mod digests;
#[path = "cluster/disk.rs"]
mod disk;
#[path = "cluster/environment.rs"]
mod environment;
#[path = "cluster/events.rs"]
mod events;
#[path = "cluster/eviction.rs"]
mod eviction;
#[path = "cluster/exact/mod.rs"]
mod exact;
#[path = "cluster/exactly_once.rs"]
mod exactly_once;
#[path = "cluster/failpoints.rs"]
mod failpoints;
#[path = "cluster/feed_client.rs"]
mod feed_client;
#[path = "cluster/feeds.rs"]
mod feeds;
#[path = "cluster/fencing.rs"]
mod fencing;
#[path = "cluster/full_disk.rs"]
mod full_disk;
#[path = "cluster/functions.rs"]
mod functions;
#[path = "cluster/growing.rs"]
mod growing;
#[path = "cluster/health.rs"]
mod health;
#[path = "cluster/hibernation.rs"]
mod hibernation;
#[path = "cluster/homes.rs"]
mod homes;
#[path = "cluster/identity/mod.rs"]
mod identity;
#[path = "cluster/idle.rs"]
mod idle;
#[path = "cluster/kill_all.rs"]
mod kill_all;
#[path = "cluster/large.rs"]
mod large;
#[path = "cluster/leading.rs"]
mod leading;
#[path = "cluster/leases.rs"]
mod leases;
#[path = "cluster/leaving.rs"]
mod leaving;
#[path = "cluster/load.rs"]
mod load;
#[path = "cluster/locks.rs"]
mod locks;
#[path = "cluster/majority_lost.rs"]
mod majority_lost;
#[path = "cluster/many_keys.rs"]
mod many_keys;
#[path = "cluster/memory.rs"]
mod memory;
#[path = "cluster/nodes.rs"]
mod nodes;
#[path = "cluster/own_writes.rs"]
mod own_writes;
#[path = "cluster/paused.rs"]
mod paused;
#[path = "cluster/power_loss.rs"]
mod power_loss;
#[path = "cluster/programs.rs"]
mod programs;
#[path = "cluster/pubsub.rs"]
mod pubsub;
#[path = "cluster/queues.rs"]
mod queues;
#[path = "cluster/quorum_reads.rs"]
mod quorum_reads;
#[path = "cluster/reads.rs"]
mod reads;
#[path = "cluster/refill.rs"]
mod refill;
#[path = "cluster/rereads.rs"]
mod rereads;
#[path = "cluster/resharding.rs"]
mod resharding;
#[path = "cluster/restores/mod.rs"]
mod restores;
#[path = "cluster/safe_defaults.rs"]
mod safe_defaults;
#[path = "cluster/scanning.rs"]
mod scanning;
#[path = "cluster/scripts.rs"]
mod scripts;
#[path = "cluster/sentinel.rs"]
mod sentinel;
#[path = "cluster/server.rs"]
mod server;
#[path = "cluster/settled.rs"]
mod settled;
#[path = "cluster/shards.rs"]
mod shards;
#[path = "support/skip.rs"]
mod skip;
#[path = "cluster/slow_disks.rs"]
mod slow_disks;
#[path = "cluster/steer.rs"]
mod steer;
#[path = "cluster/streams.rs"]
mod streams;
#[path = "cluster/strict.rs"]
mod strict;
#[path = "cluster/tls.rs"]
mod tls;
#[path = "cluster/tracking.rs"]
mod tracking;
#[path = "cluster/upgrade.rs"]
mod upgrade;
#[path = "cluster/users.rs"]
mod users;
#[path = "cluster/wait.rs"]
mod wait;
#[path = "cluster/wire.rs"]
mod wire;

use wait::{eventually, now, within};
