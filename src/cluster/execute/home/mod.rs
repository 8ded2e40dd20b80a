//! Runs the transactions of all gateways on the same contended keys in one place, so that they share batches instead of taking turns. The
//! *home* of a group of keys is the leader of the shard that has the group's name.
//!
//! ```text
//!  gateway (`guest.rs`)                home (`host.rs`)
//!     Run ─────────────────────────▶   runs the batch, and gives its commit an id
//!          ◀───────────────── Offer    the replies, and the id
//!     Accept ──────────────────────▶   commits under that id, if all gateways have accepted
//!          ◀───────────── Committed    or another offer, if a key has changed; or Dropped
//!     Leave ───────────────────────▶   lets the group forget the outcome
//! ```
//!
//! A gateway knows the replies and the id before anything can be committed. So it needs nothing from a home that dies:
//!
//! - If it hasn't accepted, its transactions are not committed, and it runs them itself.
//! - If it has, it settles the id as `TXN WAIT` does. Then it answers its clients with the replies, or runs the transactions itself.
//!
//! An id is used for one offer only. If a gateway doesn't accept, the others' transactions run again, under a new one.
//!
//! The home doesn't know the clients. So it records the commands that scripts call, and the gateway accepts only if its clients may call
//! them. A script that is too slow for a batch leaves it, and runs alone at its gateway.
//!
//! Two nodes may both take themselves for the home. That costs only speed: their batches take turns, and the commits' conditions decide.

mod guest;
mod host;

pub(super) use guest::may_leave;
