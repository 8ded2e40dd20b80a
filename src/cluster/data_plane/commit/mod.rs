//! Two-phase commit: runs the coordinators that this node leads (`txn/` has the rules), and finishes what was left
//! prepared.

mod calls;
mod deliveries;
pub(crate) mod driver;
pub(crate) mod drivers;
pub(crate) mod kept_votes;
pub(crate) mod open_sessions;
pub(crate) mod outcomes;
pub(crate) mod recovery;
pub(crate) mod settlement;
mod unpublished;
