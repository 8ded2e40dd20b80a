//! Gives a request with [`Condition::At`](quorate_machine::Condition::At) a log entry with exactly that time. Such a request commits a run
//! that has seen the keys as they will be then, because keys kept expiring between its earlier runs and their commits.
//!
//! ```text
//!  gateway: chooses T, reads, runs as of T ─▶ leader: holds the request until T ─▶ entry with time T ─▶ entries with later times
//! ```
//!
//! No other request waits. If the request is late or the leader changes, the condition fails, and the gateway tries again.

use std::time::Duration;

use tokio::time::Instant;

use super::proposer::Proposal;
use quorate_base::limits::TIMED_EARLY_MS;
use quorate_base::{Millis, Mutant, mutant};

/// The requests whose time has not come yet, earliest first.
#[derive(Default)]
pub(crate) struct Timed {
    held: Vec<(Millis, Proposal)>,
    wake_at: Option<Instant>,
}

impl Timed {
    /// No entry may have a later time than this yet.
    pub(crate) fn next(&self) -> Option<Millis> {
        self.held.first().map(|(at, _)| *at)
    }

    /// When to call [`Timed::arrange`] again.
    pub(crate) fn wake_at(&self) -> Option<Instant> {
        self.wake_at
    }

    /// Takes the requests that are early from `waiting`, and puts those that are due at its front. `now` tells the time of a new entry.
    pub(crate) fn arrange(&mut self, waiting: &mut Vec<Proposal>, now: impl FnOnce() -> Millis) {
        let timed = waiting.extract_if(.., |proposal| proposal.request.at().is_some());
        self.held
            .extend(timed.filter_map(|proposal| Some((proposal.request.at()?, proposal))));
        if self.held.is_empty() {
            return;
        }
        let now = now();
        self.held.sort_by_key(|(at, _)| *at);
        // The clock of a gateway may be far ahead. Its request fails at once instead of timing out.
        let is_early =
            |at: Millis| now < at && at - now <= 2 * TIMED_EARLY_MS && !mutant::is(Mutant::CommitTimeIgnored);
        let due = self.held.extract_if(.., |(at, _)| !is_early(*at));
        waiting.splice(0..0, due.map(|(_, proposal)| proposal));
        self.wake_at = self
            .next()
            .map(|at| Instant::now() + Duration::from_millis(at - now));
    }
}
