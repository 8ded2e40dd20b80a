//! Silences a leader that has lost its quorum. Followers that hear a leader vote for nobody else, so its heartbeats could keep the others
//! from electing one.
//!
//! openraft's `quorum_loss_probe_interval` does the same, but counts the time in which the leader itself stood still. After a pause of
//! `election_max`, a healthy leader would stay silent until it is replaced.

use std::time::Duration;

use openraft::type_config::alias::SerdeInstantOf;
use tokio::time::Instant;

use crate::TypeConfig;
use quorate_base::{Mutant, mutant};

/// If more time than this has passed between two checks, the node has not been running for the rest.
const GAP_MAX: Duration = Duration::from_millis(200);
/// A leader without a quorum is silent for so many times `election_max`. Then it tries again for as long, and so on.
const PHASE: u32 = 3;

/// The term in which a replica leads, and when a quorum last answered it.
pub(crate) type Contact = (u64, Option<SerdeInstantOf<TypeConfig>>);

pub(crate) struct CheckQuorum {
    election_max: Duration,
    contact: Option<Contact>,
    checked: Instant,
    /// For how long the node has been running since `contact` last changed.
    unanswered: Duration,
}

impl CheckQuorum {
    pub(crate) fn new(election_max: Duration) -> CheckQuorum {
        CheckQuorum {
            election_max,
            contact: None,
            checked: Instant::now(),
            unanswered: Duration::ZERO,
        }
    }

    /// Whether openraft refuses new entries, because no quorum has answered for `election_max`.
    pub(crate) fn is_lost(&self) -> bool {
        self.unanswered > self.election_max && !mutant::is(Mutant::QueuedWithoutQuorum)
    }

    /// Whether the replica may send heartbeats. To be called every 100 ms. `contact` is `None` if it needs no answers.
    pub(crate) fn allows_heartbeats(&mut self, contact: Option<Contact>, now: Instant) -> bool {
        if contact.is_some() && contact == self.contact && !mutant::is(Mutant::HeartbeatsWithoutQuorum) {
            self.unanswered += (now - self.checked).min(GAP_MAX);
        } else {
            self.unanswered = Duration::ZERO;
        }
        (self.contact, self.checked) = (contact, now);
        let overdue = self.unanswered.checked_sub(self.election_max);
        overdue.is_none_or(|time| time.as_millis() / (PHASE * self.election_max).as_millis() % 2 == 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_without_answers_is_silent_in_phases_and_its_own_pauses_hardly_count() {
        let (mut check, start) = (CheckQuorum::new(Duration::from_millis(800)), Instant::now());
        let mut allows = |term, tenths: u32| {
            check.allows_heartbeats(Some((term, None)), start + Duration::from_millis(100) * tenths)
        };
        let silent: Vec<u32> = (0..60).filter(|&tenths| !allows(1, tenths)).collect();
        assert_eq!(silent, (8..32).chain(56..60).collect::<Vec<_>>());
        assert!(allows(2, 60) && allows(2, 70));
    }
}
