//! A job that a gateway forwards to the leader of its keys, and the answer. `executor/batches/forward.rs` has the protocol.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::sent::Sent;
use quorate_base::{Micros, NodeId};
use quorate_machine::{Command, Condition};
use quorate_txn::{Forwarded, Number};

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Visit {
    pub gateway: NodeId,
    /// Each with its database, which a script doesn't encode. Scripts may lack their text.
    pub commands: Vec<(Command, u16)>,
    pub conditions: Vec<Condition>,
    pub strict: bool,
    /// Whether a blocking command is in `MULTI` or has a number. Then it yields to blocked clients, like any other write.
    pub never_waits: bool,
    pub is_pipeline: bool,
    /// The keys to read before the run.
    pub keys: Vec<Bytes>,
    pub seed: u64,
    pub number: Number,
    /// The user whose rights its scripts have. `None`: they may call everything.
    pub user: Option<Bytes>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Visited {
    /// Only for [`Visited::RETURNED`], which nodes of 0.4.0 understand too.
    Ended(Forwarded, Vec<Sent>),
    /// Nothing was run, because the leader lacks the text of a script.
    NeedsScripts,
    Ran {
        forwarded: Forwarded,
        /// What the leader has sent to groups for the job, for the slow log.
        sent: Vec<Sent>,
        /// Whether its scripts have lately only read.
        only_reads: bool,
        /// What they have lately taken, for the gateway's admission.
        takes: Duration,
        /// The latest `TIME` of the leader.
        time: Micros,
    },
}

impl Visited {
    pub(crate) const RETURNED: Visited = Visited::Ended(Forwarded::Returned, Vec::new());
}
