//! Maintenance of the replicas on this node: expiry, snapshots, and checks for divergence and for damage on disk.

pub(crate) mod digests;
pub(crate) mod housekeeping;
pub(crate) mod scrubber;
mod snapshot_delay;
