//! Chooses the time for a batch that keeps losing to the expiry of its keys or their fields. It then runs as of that time, and its commit
//! gets a log entry with exactly that time (`raft/timed.rs`).

use std::time::Duration;

use crate::jobs::Scheduled;
use crate::node::Node;
use quorate_base::Millis;
use quorate_machine::Rules;

/// How far ahead the time has to be for a batch whose run and commit have taken `took`, without any wait for their time.
pub(super) fn lead_for(took: Duration) -> Duration {
    took * 3 / 2 + Duration::from_millis(10)
}

impl Node {
    /// Gives the next try of a batch's jobs this lead, if something has expired during the failed one. Returns the lead in that case. It
    /// delays the jobs, so one of them must have failed before, or be alone anyway.
    pub(super) fn time_next_try(
        &self,
        batch: &mut [Box<Scheduled>],
        next_expiry: Option<Millis>,
        lead: Option<Duration>,
    ) -> Option<Duration> {
        let has_expired = next_expiry.is_some_and(|at| at <= self.now());
        let may_wait = batch.iter().any(|one| one.job.is_alone || one.job.conflicts > 0);
        let lead = lead.filter(|_| has_expired && may_wait && self.agreed_rules() >= Rules::TIMED_COMMITS);
        for one in batch {
            one.lead = lead;
        }
        lead
    }

    /// Waits until this node's clock shows the time, if there is one.
    pub(super) async fn wait_until(&self, time: Option<Millis>) {
        if let Some(left) = time.and_then(|time| time.checked_sub(self.now())) {
            tokio::time::sleep(Duration::from_millis(left)).await;
        }
    }
}
