//! Decides which shard owns a key (key → slot → shard), which slots move to other shards, and which nodes hold a group's replicas. No I/O.

#![warn(unreachable_pub)]

mod placement;
pub mod planner;
pub mod recovery;
pub mod relief;
pub mod room;
pub mod sharding;
pub mod slots;
pub use quorate_base::slot::{SLOTS, hash_tag, slot_of};
mod table;
pub mod zones;

pub use placement::{Placement, place};
pub use table::{Ring, VIRTUAL_NODES_DEFAULT};
