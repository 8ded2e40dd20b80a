//! Tests with real clusters: each starts three `quorate server` processes from `cluster-configs/three-nodes.toml`, on free ports
//! and in a temporary directory. Nodes are killed with `kill -9` or at failpoints, and lose, fill or damage their disks.
//!
//! At most six clusters run at a time. `QUORATE_TEST_SECONDS` lengthens the tests that kill nodes in turn under load, and
//! `QUORATE_TEST_LOCKS=10000` the test of locks (`cluster/fencing.rs`).
//! When a test fails, it prints the last lines of each node's log.

mod abandoned;
mod applications;
mod archive_status;
mod bad_starts;
mod bank;
mod batches;
mod blocking;
mod boundaries;
mod bundles;
#[cfg(target_os = "linux")]
mod capacity;
mod catching_up;
mod cluster_port;
mod command_line;
mod conflicts;
mod connections;
mod costly;
mod digests;
mod disk;
mod environment;
mod events;
mod eviction;
mod exact;
mod exactly_once;
mod failpoints;
mod feed_client;
mod feeds;
mod fencing;
mod full_disk;
mod functions;
mod growing;
mod halting;
mod health;
mod hibernation;
mod homes;
mod identity;
mod idle;
mod kill_all;
mod large;
mod leading;
mod leases;
mod leaving;
mod load;
mod locks;
mod lone;
mod majority_lost;
mod many_keys;
mod memory;
mod next_start;
mod overload;
mod own_writes;
mod paused;
mod power_loss;
mod programs;
mod protection;
mod proxy;
mod proxy_routes;
mod proxy_sharing;
mod pubsub;
mod queues;
mod quorum_reads;
mod reads;
mod redelivery;
mod refill;
mod remote_values;
mod rereads;
mod reserve;
mod resharding;
mod restores;
mod safe_defaults;
mod scanning;
mod scripts;
mod sentinel;
mod server;
mod server_facts;
mod settled;
mod shards;
#[cfg(target_os = "linux")]
mod sick;
mod slow_disks;
mod steer;
mod streams;
mod strict;
mod tls;
mod tracking;
mod turns;
mod upgrade;
mod users;
mod verdict;
