//! Sends requests whose commands run at their shards, in contrast to scripts and other jobs that run outside the log (`computed/`).

pub(crate) mod bundles;
pub(crate) mod independent;
mod joined_write;
pub(crate) mod number;
pub(crate) mod options;
pub(crate) mod plans;
pub(crate) mod reader;
pub(crate) mod records;
pub(crate) mod settler;
pub(crate) mod versions;
pub(crate) mod writer;

use std::collections::BTreeMap;

use quorate_base::{Reply, RetryReason};
use quorate_machine::Failed;

/// The result of a plan, with the shards' replies or the shard that failed.
pub(crate) enum Ran {
    Replies(BTreeMap<u16, Vec<Reply>>),
    Conflict,
    Failed(u16, Failed),
}

pub(crate) enum ShardOutcome {
    /// Independent commands may have been answered only in part.
    Replies(Vec<Reply>),
    Conflict,
    Failed(Failed),
    /// Nothing was executed.
    Again(RetryReason),
}
