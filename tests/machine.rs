//! Tests the replicated state machine through its public interface: log entries go in, and the tests check the
//! answers and the state that they leave. `talk.rs` has the helpers.
//!
//! `golden.rs` compares the commands that Redis has with its replies, and `txn_sim.rs` has random faults.
#![expect(clippy::panic, reason = "a test fails by panicking")]

#[path = "machine/collections.rs"]
mod collections;
#[path = "machine/compact.rs"]
mod compact;
#[path = "machine/coordinator.rs"]
mod coordinator;
#[path = "machine/copies.rs"]
mod copies;
#[path = "machine/digest.rs"]
mod digest;
#[path = "machine/direct.rs"]
mod direct;
#[path = "machine/entries.rs"]
mod entries;
#[path = "machine/eviction.rs"]
mod eviction;
#[path = "machine/expiry.rs"]
mod expiry;
#[path = "machine/feeds.rs"]
mod feeds;
#[path = "machine/functions.rs"]
mod functions;
#[path = "machine/large_replies.rs"]
mod large_replies;
#[path = "machine/locks.rs"]
mod locks;
#[path = "machine/memcached.rs"]
mod memcached;
#[path = "machine/moving.rs"]
mod moving;
#[path = "machine/mutants.rs"]
mod mutants;
#[path = "machine/options.rs"]
mod options;
#[path = "machine/parking.rs"]
mod parking;
#[path = "machine/past.rs"]
mod past;
#[path = "machine/pipelines.rs"]
mod pipelines;
#[path = "machine/prepare.rs"]
mod prepare;
#[path = "machine/queues.rs"]
mod queues;
#[path = "machine/reads.rs"]
mod reads;
#[path = "machine/recovery.rs"]
mod recovery;
#[path = "machine/replay.rs"]
mod replay;
#[path = "machine/replies.rs"]
mod replies;
#[path = "machine/rules.rs"]
mod rules;
#[path = "machine/scanning.rs"]
mod scanning;
#[expect(dead_code, reason = "only the commands are needed here")]
#[path = "golden/script.rs"]
mod script;
#[path = "machine/slots.rs"]
mod slots;
#[path = "machine/snapshot.rs"]
mod snapshot;
#[path = "machine/stamps.rs"]
mod stamps;
#[path = "machine/strict.rs"]
mod strict;
#[path = "machine/talk.rs"]
mod talk;
#[path = "machine/withdraw.rs"]
mod withdraw;
