//! Jobs that run at the gateway, on values that were read before. Their results count only once `batches/` has committed them.

pub(crate) mod fetcher;
pub(crate) mod functions;
pub(crate) mod run;
pub(crate) mod runner;
mod task;
pub(crate) mod validating;
pub(crate) mod values;
pub(crate) mod whole;
