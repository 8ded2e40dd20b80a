//! Chooses the time for a job that keeps losing to the expiry of its keys. It then runs as of that time, and its commit gets a log entry
//! with exactly that time (`raft/timed.rs`).

use std::time::Duration;

use crate::jobs::Scheduled;
use crate::node::Node;
use quorate_base::Millis;
use quorate_machine::Rules;

/// How far ahead the time has to be for a job whose run and commit have taken `took`, without any wait for their time.
pub(super) fn lead_for(took: Duration) -> Duration {
    took * 3 / 2 + Duration::from_millis(10)
}

impl Node {
    /// Gives the next try of a job this lead, if one of its keys has expired during the failed one. Returns the lead in that case. It delays
    /// the job, so that must have failed before, or be alone anyway.
    pub(super) fn time_next_try(
        &self,
        batch: &mut [Box<Scheduled>],
        next_expiry: Option<Millis>,
        lead: Option<Duration>,
    ) -> Option<Duration> {
        let [one] = batch else { return None };
        let has_expired = next_expiry.is_some_and(|at| at <= self.now());
        let may_wait = one.job.is_alone || one.job.conflicts > 0;
        if has_expired && may_wait && self.agreed_rules() >= Rules::TIMED_COMMITS {
            (one.job.is_alone, one.lead) = (true, lead);
        }
        one.lead
    }

    /// Waits until this node's clock shows the time, if there is one.
    pub(super) async fn wait_until(&self, time: Option<Millis>) {
        if let Some(left) = time.and_then(|time| time.checked_sub(self.now())) {
            tokio::time::sleep(Duration::from_millis(left)).await;
        }
    }
}
