//! Copies of all shards at one moment, for backups, exports and Redis replicas.

pub(crate) mod cluster_copy;
pub(crate) mod shard_copies;
