//! Lowest layer: ids, limits, errors, replies, encoding and other types that all other modules share.
//!
//! Nothing here does I/O, reads a clock or uses random numbers.

#![warn(unreachable_pub)]
// The client alone uses only a part of it.
#![cfg_attr(not(feature = "server"), allow(dead_code))]

#[cfg(feature = "server")]
pub mod ascending;
#[cfg(feature = "server")]
mod assertion;
#[cfg(feature = "server")]
pub mod backoff;
pub mod bounds;
#[cfg(feature = "server")]
pub mod codec;
pub mod database;
#[cfg(feature = "server")]
pub mod date;
pub mod error;
#[cfg(feature = "server")]
pub mod events;
#[cfg(feature = "server")]
pub mod failpoint;
#[cfg(feature = "server")]
pub mod float;
pub mod ids;
pub mod limits;
#[cfg(feature = "server")]
pub mod measures;
#[cfg(feature = "server")]
pub mod memory;
#[cfg(feature = "server")]
pub mod mutant;
#[cfg(feature = "server")]
pub mod names;
#[cfg(feature = "server")]
pub mod prometheus;
#[cfg(feature = "server")]
pub mod protection;
#[cfg(feature = "server")]
pub mod reply;
#[cfg(feature = "server")]
pub mod resp;
pub mod retry;
pub mod slot;
#[cfg(feature = "server")]
pub mod spent;
pub mod splitmix;
#[cfg(feature = "server")]
pub mod version;

#[cfg(feature = "server")]
pub use ascending::Ascending;
#[cfg(feature = "server")]
pub use backoff::Backoff;
pub use error::{Error, Result};
#[cfg(feature = "server")]
pub use events::Events;
pub use ids::{
    AttemptId, GroupId, NodeId, RequestId, SessionId, TxnId, gateway_of, gateway_session, only_group_of,
};
#[cfg(feature = "server")]
pub use memory::Policy;
#[cfg(feature = "server")]
pub use mutant::Mutant;
#[cfg(feature = "server")]
pub use names::Names;
#[cfg(feature = "server")]
pub use reply::{ErrorKind, JSON_LIMIT, LARGE_DUMP, LONG_KEY, Reply};
pub use retry::{RetryReason, Rollback};
#[cfg(feature = "server")]
pub use spent::Spent;

/// Milliseconds since the Unix epoch. The deterministic layers (`machine`, `txn`) get the time only from log
/// entries and events.
pub type Millis = u64;
/// Microseconds since the Unix epoch.
pub type Micros = u64;

/// `host:port`, with an IPv6 address in brackets.
pub fn host_port(host: &str, port: impl std::fmt::Display) -> String {
    if host.contains(':') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

/// The Redis version that is reported to clients and scripts. Libraries choose their commands by it.
pub const REDIS_VERSION: &str = "7.4.0";

/// The channel on which a node tells its subscribers that they may have missed messages or keyspace events. Patterns don't match it.
pub const MISSED_CHANNEL: &[u8] = b"__quorate__:missed";
