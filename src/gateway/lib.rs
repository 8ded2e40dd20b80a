//! Layer 6: serves clients that speak Redis's protocol or memcached's (`memcached/`). Keeps a session for each connection, answers
//! commands about connections and the server itself, and passes commands on data to the cluster layer.
//!
//! ```text
//!  socket ─▶ all complete requests ─┬▶ data commands: a burst ──────────┬▶ replies in order ─▶ socket
//!                                   └▶ MULTI … EXEC: one transaction ───┘
//! ```
//!
//! Each module imports only those above it, and names them in full, not through re-exports here:
//!
//! | module | what is there |
//! |---|---|
//! | `catalogue/` | which commands there are, and how Redis describes them |
//! | `access/` | users, and what each may do |
//! | `observe/` | counters, latencies, slow commands, `MONITOR`, the audit log |
//! | `connections/` | the list of clients, and the limits for them |
//! | `shared.rs` | the state that all sessions share |
//! | `burst/` | data commands, sent to their shards in order |
//! | `commands/` | the gateway's own commands that need no session |
//! | `session/` | a connection with Redis's protocol, and the commands about it |
//! | `memcached/` | a connection with memcached's protocol |
//! | `server/` | starts a node, listens, and serves the admin port |

#![warn(unreachable_pub)]
// A session's future contains all futures down to the Raft core. Proving that it is `Send` exceeds the default limit of 128.
#![recursion_limit = "256"]

mod access;
mod burst;
pub mod catalogue;
mod commands;
mod connections;
#[cfg(fuzzing)]
pub mod fuzzing;
mod memcached;
mod observe;
mod server;
mod session;
mod shared;

pub use server::{NextStart, Security, Server, ServerError, ServerOptions, check_files, serve};
