//! A node's work in the background: expiry, snapshots, leaders, disk space, and comparisons of replicas.

pub(crate) mod archiving;
pub(crate) mod bootstrap;
pub(crate) mod coverage;
pub(crate) mod digests;
pub(crate) mod disk_watch;
mod filling;
pub(crate) mod health_watch;
pub(crate) mod housekeeping;
pub(crate) mod lagging;
pub(crate) mod leader_watch;
pub(crate) mod leaders;
pub(crate) mod loads;
pub(crate) mod members;
pub(crate) mod moving;
pub(crate) mod obstacles;
pub(crate) mod outage;
pub(crate) mod planning;
pub(crate) mod rules;
pub(crate) mod scrubbing;
pub(crate) mod sharding;
pub(crate) mod slots;
pub(crate) mod standby;
