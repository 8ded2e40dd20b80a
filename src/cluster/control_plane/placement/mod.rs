//! Where replicas, slots and leaders are. Planners decide at the leader of the first coordinator, and movers act at the leader of each group.

pub(crate) mod handover;
pub(crate) mod leaders;
pub(crate) mod replica_mover;
pub(crate) mod replica_planner;
pub(crate) mod shard_planner;
pub(crate) mod slots;
