//! The archive of log entries, from which a cluster can be restored to any moment (`storage/archive/`).

pub(crate) mod archiver;
pub(crate) mod coverage;
