//! The sessions of clients that number their requests, and the outcomes of requests by their numbers.

pub(crate) mod outcome;
pub(crate) mod questions;
pub(crate) mod sessions;
