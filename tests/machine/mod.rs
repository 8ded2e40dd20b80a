//! Tests the replicated state machine through its public interface: log entries go in, and the tests check the
//! answers and the state that they leave. `test_support::talk` has the helpers.
//!
//! `tests/golden` compares the commands that Redis has with its replies, and `tests/txn_sim` has random faults.
#![expect(clippy::panic, reason = "a test fails by panicking")]

mod bulk;
mod collections;
mod committed;
mod compact;
mod coordinator;
mod costs;
mod digest;
mod direct;
mod doubt;
mod entries;
mod eviction;
mod examples;
mod expiry;
mod feeds;
mod formats;
mod functions;
mod large_replies;
mod loans;
mod locks;
mod memcached;
pub mod moving;
mod options;
mod parking;
mod pipelines;
mod prepare;
mod protection;
mod queues;
mod reads;
mod recovery;
mod replay;
mod replies;
mod rewind;
mod rules;
mod scanning;
mod sessions;
mod shared_time;
pub mod slots;
mod snapshot;
mod stamps;
mod strict;
mod unrecorded;
mod watching;
mod withdraw;
