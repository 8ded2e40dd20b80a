//! Jobs that run outside the log, on values that were read before. Their results count only once `batches/` has committed them.

pub(crate) mod absences;
mod dispatch;
pub(crate) mod fetcher;
pub(crate) mod functions;
mod rehearsal;
pub(crate) mod run;
pub(crate) mod runner;
mod task;
pub(crate) mod validating;
pub(crate) mod values;
pub(crate) mod whole;
