//! Chooses the time for a batch that keeps losing to the expiry of its keys or their fields. It then runs as of that time, and its commit
//! gets a log entry with exactly that time (`txn/sequencer/mod.rs`).

use std::sync::Arc;
use std::time::Duration;

use crate::data_plane::executor::time::ClusterTime;
use crate::data_plane::jobs::Scheduled;
use quorate_base::Millis;

/// How far ahead the time has to be for a batch whose run and commit have taken `took`, without any wait for their time.
pub(crate) fn lead_for(took: Duration) -> Duration {
    took * 3 / 2 + Duration::from_millis(10)
}

pub(crate) struct Timing {
    pub time: Arc<ClusterTime>,
}

impl Timing {
    /// If a key has expired during the failed attempt, lets the jobs retry at a time `lead` in the future, and returns `lead`. That delays
    /// them, so one of them must have failed before, or be alone anyway.
    pub(crate) fn time_next_try(
        &self,
        batch: &mut [Box<Scheduled>],
        next_expiry: Option<Millis>,
        lead: Option<Duration>,
    ) -> Option<Duration> {
        let has_expired = next_expiry.is_some_and(|at| at <= self.time.now());
        let may_wait = batch.iter().any(|one| one.job.is_alone || one.job.conflicts > 0);
        let lead = lead.filter(|_| has_expired && may_wait);
        for one in batch {
            one.lead = lead;
        }
        lead
    }
}
