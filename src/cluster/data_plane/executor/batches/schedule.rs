//! Takes a job through the scheduler for one attempt. `txn/scheduler/` decides, and `attempt.rs` runs the batches.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::attempt::Attempts;
use crate::data_plane::executor::computed::runner::evals;
use crate::data_plane::executor::conflicts::Conflicts;
use crate::data_plane::executor::context::Context;
use crate::data_plane::executor::planner::Planner;
use crate::data_plane::executor::time_limit::Span;
use crate::data_plane::jobs::{JobSignal, Jobs, Place, QueuedJob, Scheduled};
use crate::data_plane::profiles::ScriptProfiles;
use crate::data_plane::scripts::Scripts;
use crate::rpc::caller::{ABANDONED, Caller, Callers};
use crate::rpc::router::Router;
use crate::rpc::sent::Wait;
use crate::rpc::traces;
use crate::settings::Settings;
use quorate_base::{Error, NodeId, Result};
use quorate_host::random_u64;
use quorate_txn::{Job, Next};

pub(crate) struct Batches {
    pub router: Router,
    pub settings: Settings,
    pub scripts: Scripts,
    pub jobs: Arc<Jobs>,
    pub profiles: Arc<ScriptProfiles>,
    pub planner: Arc<Planner>,
    pub conflicts: Arc<Conflicts>,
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
                    |waiting: &mut QueuedJob| waiting.caller.as_ref().is_some_and(Caller::is_abandoned);
                for QueuedJob { one, task, .. } in batch.extract_if(.., is_abandoned) {
                    self.router.abandoned().add(1);
                    let refused = Next::Answer(Err(Error::Unavailable(ABANDONED.into())));
                    // Fails if its session has just ended.
                    let _ = task.send(JobSignal::Ended(one, refused, Arc::default()));
                }
                // A job whose conditions are in doubt leaves the batch to check them, so that it neither delays nor fails the others.
                for QueuedJob { one, task, .. } in
                    batch.extract_if(.., |waiting| self.conflicts.doubts(&mut waiting.one.job))
                {
                    // Fails if its session has just ended.
                    let _ = task.send(JobSignal::Ended(one, Next::CheckConditions, Arc::default()));
                }
                if batch.len() > 1 {
                    quorate_host::spawn(Arc::clone(&self).run_shared(batch, place));
                } else if let Some(QueuedJob { one, task, .. }) = batch.pop() {
                    // Fails if the client has just gone.
                    let _ = task.send(JobSignal::Run(one, place));
                }
            }
        }
    }

    async fn run_shared(self: Arc<Self>, mut batch: Vec<QueuedJob>, place: Place) {
        let context = Context {
            callers: Callers(
                batch
                    .iter_mut()
                    .filter_map(|waiting| waiting.caller.take())
                    .collect(),
            ),
            ..Context::default()
        };
        let began = Instant::now();
        let (mut jobs, tasks): (Vec<_>, Vec<_>) = batch.into_iter().map(|it| (it.one, it.task)).unzip();
        for one in &mut jobs {
            one.started = Some(began);
        }
        let nexts = place
            .keep_for(
                Duration::ZERO,
                Box::pin(self.attempts.attempt(&context, &mut jobs)),
            )
            .await;
        traces::command(b"batch", began.elapsed(), &context.sent);
        let sent = context.sent.shared();
        for ((one, next), task) in jobs.into_iter().zip(nexts).zip(tasks) {
            // Fails if the client has gone.
            let _ = task.send(JobSignal::Ended(one, next, Arc::clone(&sent)));
        }
    }

    /// What the scheduler keeps beside a job. The job itself is put in for each attempt. Another `gateway` may have forwarded it.
    pub(crate) fn scheduled(
        &self,
        context: &Context,
        job: &Job,
        span: Span,
        gateway: Option<NodeId>,
    ) -> Box<Scheduled> {
        let has_script = evals(&job.request).next().is_some();
        Box::new(Scheduled {
            running: has_script.then(|| self.scripts.begin(evals(&job.request), gateway)),
            profile: self.profiles.of(&job.request.commands),
            job: Job::default(),
            order: self.jobs.next_order(),
            seed: random_u64(),
            deadline: span.deadline,
            client: context.tracking.clone(),
            arrived: span.began,
            started: None,
            lead: None,
            lost_on: None,
            gateway: gateway.unwrap_or(self.router.me()),
        })
    }

    /// Waits until the job has been in one batch.
    pub(crate) async fn try_job(
        &self,
        context: &Context,
        mut one: Box<Scheduled>,
    ) -> Result<(Box<Scheduled>, Next)> {
        self.attempts.key_turns.mark(&mut one.job);
        let stopped = || Error::Stopped("the task that runs a batch has ended".into());
        if one.job.skips_batches {
            let mut batch = [one];
            let next = Box::pin(self.attempts.attempt(context, &mut batch)).await.pop();
            let [one] = batch;
            return Ok((one, next.ok_or_else(stopped)?));
        }
        let (ring, entered) = (self.planner.ring(), Instant::now());
        let needs = one
            .job
            .needs(one.profile.finds_keys, ring.shards(), |key| ring.shard_of(key));
        match self
            .jobs
            .enter(needs, one, context.callers.only().cloned())
            .await
            .map_err(|_| stopped())?
        {
            JobSignal::Ended(one, next, sent) => {
                context.sent.note_wait(
                    Wait::Batch,
                    one.started.unwrap_or(entered).saturating_duration_since(entered),
                );
                context.sent.add(&sent);
                Ok((one, next))
            }
            JobSignal::Run(one, place) => {
                context.sent.note_wait(Wait::Batch, entered.elapsed());
                // As in Redis, a slow script holds up the others on its keys.
                let is_slow = one.job.is_alone && one.running.is_some();
                let more = self.settings.script_time_limit() * u32::from(is_slow);
                let mut batch = [one];
                let next = place
                    .keep_for(more, Box::pin(self.attempts.attempt(context, &mut batch)))
                    .await
                    .pop();
                let [one] = batch;
                Ok((one, next.ok_or_else(stopped)?))
            }
        }
    }
}
