//! Runs clients' requests ([`Execution`]): finds the shards of the keys, and reads or writes them atomically, on the route that
//! [`Job::classify`] chooses.
//!
//! [`Executor`] has the loop of a request. Each component holds only components from the rows below its own, or from its left.
//! `node/parts.rs` builds them.
//!
//! | where | components | job |
//! |---|---|---|
//! | `batches/` | `Turns`, `Reservations`, `Timing`, `Attempts`, `Batches`, `Forwarder` | commit jobs together |
//! | `computed/` | `Functions`, `Fetcher`, `Surroundings`, `Runner` | run jobs at the gateway |
//! | `shards/` | `Reader`, `Settler`, `Writer`, `Records`, `Plans`, `Independent` | send requests to groups |
//! | here | `Planner`, `ClusterTime`, `LiveSituation`, `Waiters` | tell what the node knows |

pub(crate) mod batches;
pub(crate) mod computed;
pub(crate) mod planner;
pub(crate) mod shards;
pub(crate) mod situation;
pub(crate) mod time;
pub(crate) mod waiters;

use std::sync::Arc;

use tokio::time::Instant;

use self::batches::forward::Forwarder;
use self::batches::schedule::Batches;
use self::planner::Planner;
use self::shards::moved::Waits;
use self::shards::plans::Plans;
use self::shards::records::Records;
use self::situation::LiveSituation;
use crate::jobs::Jobs;
use crate::rpc::caller::Waiting;
use quorate_base::Result;
use quorate_host::BoxFuture;
use quorate_txn::{Execution, Next, Outcome, Route};

pub(crate) struct Executor {
    pub jobs: Arc<Jobs>,
    pub planner: Arc<Planner>,
    pub situation: Arc<LiveSituation>,
    pub records: Arc<Records>,
    pub plans: Arc<Plans>,
    pub batches: Arc<Batches>,
    pub forwarder: Arc<Forwarder>,
}

impl Executor {
    /// Runs commands atomically. Several shards are read as a snapshot, or written by two-phase commit.
    ///
    /// # Errors
    /// After every error except `Unknown`, nothing was executed.
    pub(crate) fn execute(&self, request: Execution) -> BoxFuture<'_, Result<Outcome>> {
        Box::pin(self.serve(request))
    }

    /// The loop of a request: classify, attempt, decide what follows. This future has space for the largest one that it may await, so those
    /// are boxed.
    async fn serve(&self, request: Execution) -> Result<Outcome> {
        let asked = self.planner.write_options(&request);
        let (mut waits, _waiting) = (Waits::until(asked.deadline), Waiting::after(asked.more));
        let mut one = self
            .batches
            .scheduled(self.batches.job_for(request), asked.deadline);
        loop {
            let was_computed = one.job.is_computed();
            let route = one.job.classify(&*self.situation);
            if one.job.is_computed() && !was_computed {
                // Once for each job: an earlier copy may be recorded at a shard, where the number's coordinator wouldn't see it.
                if one.job.number.is_some()
                    && let Some(outcome) =
                        Box::pin(self.records.recall_from_shards(&one.job, asked.deadline)).await?
                {
                    return Ok(outcome);
                }
                one.job.is_alone |= self.planner.is_split(&one.job);
            }
            let next;
            (one, next) = match (route, self.forwarder.home_of(&one.job)) {
                (_, Some(home)) => Box::pin(self.forwarder.forward(one, home)).await?,
                (Route::Merge | Route::Compute { .. }, None) => {
                    if let Some(number) = one.job.number {
                        let open = &self.records.writer.open_sessions;
                        open.note(number.id.session, number.coordinator);
                    }
                    self.batches.try_job(one).await?
                }
                _ => {
                    let tried = Box::pin(self.plans.attempt_plan(&mut one.job, route, asked)).await;
                    let next = one.job.after(tried, Instant::now() >= asked.deadline);
                    (one, next)
                }
            };
            let result = match self.batches.prepare_again(&one, next, &mut waits).await {
                Next::Answer(result) => result,
                Next::Settle(result) => Box::pin(self.records.settle_failed(&one.job, result)).await,
                _ => continue,
            };
            // Only routes that could share a commit tell the scheduler how often a watched key would fail a batch.
            let may_have_shared = !matches!(route, Route::Read | Route::Snapshot | Route::Write);
            if may_have_shared
                && !one.job.request.conditions.is_empty()
                && let Ok(outcome) = &result
            {
                self.jobs.note_watches(*outcome != Outcome::Conflict);
            }
            return result;
        }
    }
}
