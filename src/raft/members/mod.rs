//! Who belongs to a group, and how that changes while the group serves.
//!
//! ```text
//!  Group::change_members, called again and again by the leader:
//!    add a learner ─▶ it catches up ─▶ joint: old and new voters ─▶ new voters ─▶ done
//!                                   └─▶ if the leader itself is to go: hands leadership over first
//!  Groups::remove, at the node that has lost its replica: log and snapshots are deleted, the vote stays
//! ```
//!
//! A group's members are those in its own log, as `known` keeps them. `set` tells what a quorum of them is. `past` keeps a replica from
//! voting that was removed from this node and has come back, and `term` one from following old leaders whose node has lost its disk.
//! `survivors` lets a group go on whose majority is lost for good.

mod change;
mod known;
mod past;
mod removal;
mod set;
mod survivors;
mod term;

pub use change::Changing;
pub(super) use known::KnownMembers;
pub(super) use past::Past;
pub use removal::delete_replica;
pub use set::Members;
pub use survivors::{Remainder, last_batch, remainder};
pub use term::Term;
