//! A node's work in the background: expiry, snapshots, leaders, disk space, and comparisons of replicas.

pub mod archiving;
pub mod bootstrap;
pub mod coverage;
pub mod delays;
pub mod digests;
pub mod disk_watch;
mod filling;
pub mod housekeeping;
pub mod leader_watch;
mod leaders;
pub mod moving;
pub mod outage;
pub mod planning;
pub mod relieving;
pub mod rules;
pub mod slots;
