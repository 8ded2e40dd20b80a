//! A replica's applied state, and its snapshots.
//!
//! ```text
//!  openraft ─committed entries─▶ state_machine ─▶ shared: the state in memory, and the callers that wait for responses
//!                                      └─▶ snapshot: writes the state to disk, and reads it back
//! ```
//!
//! `saving` has the methods of `Group` that write a snapshot on request, `figures` those for operators. `slow` tells where time went.
//! `outbox` holds responses back until the messages of their entries are published.

pub(crate) mod figures;
pub(crate) mod next_size;
pub(crate) mod outbox;
pub(crate) mod pace;
pub(crate) mod saving;
pub(crate) mod shared;
pub(crate) mod slow;
pub(crate) mod snapshot;
pub(crate) mod state_machine;
pub(crate) mod syncs;
