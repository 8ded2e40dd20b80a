//! The part of a shard's state that snapshots store as one section.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::finished::Finished;
use super::parked::ParkedTable;
use super::removals::Removals;
use super::second_phase::KeptVote;
use super::{Answered, Intent};
use crate::locks::Locks;
use crate::sessions::Sessions;
use quorate_base::{AttemptId, Millis, Mutant, mutant};

/// The state of a shard without its keys and function libraries. It is small.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Head {
    pub(crate) locks: Locks,
    pub(crate) prepared: BTreeMap<AttemptId, Intent>,
    /// Attempts that were committed or refused. Kept until their deadline, because late messages may refer to them.
    pub(crate) finished: Finished,
    /// The votes of committed attempts that may still be staged in the coordinator's log.
    pub(crate) kept: BTreeMap<AttemptId, KeptVote>,
    pub(crate) parked: ParkedTable,
    pub(crate) sessions: Sessions<Answered>,
    pub(crate) time: Millis,
    pub(crate) last_write: u64,
    pub(crate) removals: Removals,
    /// If the last writes have only removed expired keys and fields, the version of the write before them. It has a section of its own
    /// in snapshots.
    #[serde(skip)]
    pub(crate) before_sweeps: Option<u64>,
}

impl Head {
    pub(super) fn note_write(&mut self, version: u64) {
        self.last_write = version;
        self.before_sweeps
            .take_if(|_| !mutant::is(Mutant::SweepsHideWrites));
    }

    /// The version of the last write that did more than remove expired keys and fields.
    pub(crate) fn last_change(&self) -> u64 {
        self.before_sweeps.unwrap_or(self.last_write)
    }
}
