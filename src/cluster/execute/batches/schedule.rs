//! Takes a job through the scheduler for one attempt. `txn/scheduler/` decides, and `attempt.rs` runs the batches.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::attempt::Attempts;
use crate::execute::computed::runner::evals;
use crate::execute::planner::Planner;
use crate::execute::shards::moved::Waits;
use crate::execute::shards::plans::Plans;
use crate::jobs::{Jobs, Place, Scheduled, Told, Waiting};
use crate::profiles::ScriptProfiles;
use crate::rpc::caller::{self, ABANDONED, Caller};
use crate::rpc::router::Router;
use crate::rpc::{sent, traces};
use crate::scripts::Scripts;
use crate::settings::Settings;
use crate::tracking;
use quorate_base::{Error, Result};
use quorate_host::random_u64;
use quorate_txn::{Execution, Job, Next, Number, Outcome};

pub(crate) struct Batches {
    pub router: Router,
    pub settings: Settings,
    pub scripts: Scripts,
    pub jobs: Arc<Jobs>,
    pub profiles: Arc<ScriptProfiles>,
    pub planner: Arc<Planner>,
    pub plans: Arc<Plans>,
    pub attempts: Arc<Attempts>,
}

impl Batches {
    /// Starts batches, as long as the node runs.
    pub(crate) async fn start_batches(self: Arc<Self>) {
        loop {
            for (place, mut batch) in self.jobs.start().await {
                // Clients that have gone need no answer.
                batch.retain(|waiting| !waiting.task.is_closed());
                let is_abandoned =
                    |waiting: &mut Waiting| waiting.caller.as_ref().is_some_and(Caller::is_abandoned);
                for Waiting { one, task, .. } in batch.extract_if(.., is_abandoned) {
                    self.router.abandoned().add(1);
                    let refused = Next::Answer(Err(Error::Unavailable(ABANDONED.into())));
                    // Fails if its session has just ended.
                    let _ = task.send(Told::Ended(one, refused, Arc::default()));
                }
                if batch.len() > 1 {
                    let callers = batch
                        .iter_mut()
                        .filter_map(|waiting| waiting.caller.take())
                        .collect();
                    let shared = Arc::clone(&self).run_shared(batch, place);
                    quorate_host::spawn(sent::remembering(caller::scope(callers, shared)));
                } else if let Some(Waiting { one, task, .. }) = batch.pop() {
                    // Fails if the client has just gone.
                    let _ = task.send(Told::Run(one, place));
                }
            }
        }
    }

    async fn run_shared(self: Arc<Self>, batch: Vec<Waiting>, place: Place) {
        let began = Instant::now();
        let (mut jobs, tasks): (Vec<_>, Vec<_>) = batch.into_iter().map(|it| (it.one, it.task)).unzip();
        let nexts = place
            .keep_for(Duration::ZERO, Box::pin(self.attempts.attempt(&mut jobs)))
            .await;
        traces::command(b"batch", began.elapsed());
        let sent = sent::shared();
        for ((one, next), task) in jobs.into_iter().zip(nexts).zip(tasks) {
            // Fails if the client has gone.
            let _ = task.send(Told::Ended(one, next, Arc::clone(&sent)));
        }
    }

    /// The job for a request of the current task's client.
    pub(crate) fn job_for(&self, request: Execution) -> Job {
        let number = request.id.map(|(id, below)| Number {
            id,
            below,
            coordinator: self.planner.coordinator_of(id),
            is_clients: true,
        });
        Job::new(request, number)
    }

    pub(crate) fn scheduled(&self, mut job: Job, deadline: Instant) -> Box<Scheduled> {
        let client = tracking::current();
        // Only its own gateway can register the keys that a tracking client's scripts find.
        job.stays |= client.is_some();
        let has_script = evals(&job.request).next().is_some();
        Box::new(Scheduled {
            running: has_script.then(|| self.scripts.begin(evals(&job.request))),
            profile: self.profiles.of(&job.request.commands),
            job,
            order: self.jobs.next_order(),
            seed: random_u64(),
            deadline,
            client,
            lead: None,
            reservation: None,
            gateway: self.router.me(),
        })
    }

    /// Waits until the job has been in one batch.
    pub(crate) async fn try_job(&self, one: Box<Scheduled>) -> Result<(Box<Scheduled>, Next)> {
        let ring = self.planner.ring();
        let needs = one.job.needs(one.profile.finds_keys, |key| ring.shard_of(key));
        let stopped = || Error::Stopped("the task that runs a batch has ended".into());
        match self.jobs.enter(needs, one).await.map_err(|_| stopped())? {
            Told::Ended(one, next, sent) => {
                sent::add(&sent);
                Ok((one, next))
            }
            Told::Run(one, place) => {
                // As in Redis, a slow script holds up the others on its keys.
                let is_slow = one.job.is_alone && one.running.is_some();
                let more = self.settings.script_time_limit() * u32::from(is_slow);
                let mut batch = [one];
                let next = place
                    .keep_for(more, Box::pin(self.attempts.attempt(&mut batch)))
                    .await
                    .pop();
                let [one] = batch;
                Ok((one, next.ok_or_else(stopped)?))
            }
        }
    }

    /// Does what has to precede the job's next try. Returns `next`, or the end of the job if there is no such try.
    pub(crate) async fn prepare_again(&self, one: &Scheduled, next: Next, waits: &mut Waits) -> Next {
        match next {
            Next::AwaitMove if !Box::pin(waits.wait(&self.planner)).await => {
                Next::Answer(Err(Error::moved()))
            }
            Next::CheckConditions => match self.plans.hold(&one.job.request.conditions).await {
                Ok(true) => Next::Again,
                Ok(false) => one.job.ended(Ok(Outcome::Conflict)),
                Err(error) => Next::Answer(Err(error)),
            },
            next => next,
        }
    }
}
