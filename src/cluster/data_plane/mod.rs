//! The data plane: serves the requests of clients.
//!
//! ```text
//!  gateway ─▶ Executor ─▶ classify ─┬─ one shard ───────────────▶ bundle ─▶ leader's Group (here, or over the link to its node)
//!                                   ├─ reads of several shards ─▶ read all, then check that nothing has changed
//!                                   └─ everything else ─────────▶ scheduler ─▶ batch ─▶ one log entry, or two-phase commit
//! ```
//!
//! A module imports only from those above it in this list:
//!
//! | module | what it has |
//! |---|---|
//! | `sketch` | finds the keys that occur most often |
//! | `disputes` | the keys on which transactions have lately lost |
//! | `memory` | memory limits and eviction |
//! | `pubsub` | channels and keyspace events |
//! | `blocking` | wait queues of blocked clients |
//! | `tracking` | invalidations for clients with caches |
//! | `scripts` | cached and running scripts |
//! | `profiles` | how scripts have behaved in their last runs |
//! | `jobs` | this node's scheduler, and the tasks that wait for it |
//! | `recent` | values that its last transactions have written |
//! | `spare` | empty keyspaces to run commands in |
//! | `remote` | large values that stay at their node while other gateways use them |
//! | `time` | the time that clients and scripts see |
//! | `commit` | two-phase commit: coordinators and recovery |
//! | `executor` | runs clients' commands |
//! | `numbered` | sessions of clients, and outcomes by id |

pub(crate) mod blocking;
pub(crate) mod commit;
pub(crate) mod disputes;
pub(crate) mod executor;
pub(crate) mod jobs;
pub(crate) mod memory;
pub(crate) mod numbered;
pub(crate) mod profiles;
pub(crate) mod pubsub;
pub(crate) mod recent;
pub(crate) mod remote;
pub(crate) mod scripts;
pub(crate) mod sketch;
mod spare;
pub(crate) mod time;
pub(crate) mod tracking;
