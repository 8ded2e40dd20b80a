//! Takes a job through the scheduler until it has an outcome. `txn/scheduler/` decides, and `attempt.rs` runs the batches.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::moved::Waits;
use super::{Execution, Outcome, WriteOptions};
use crate::jobs::{Place, Scheduled, Told, Waiting};
use crate::node::Node;
use crate::rpc::caller::{self, ABANDONED, Caller};
use crate::rpc::{sent, traces};
use quorate_base::{Error, Result};
use quorate_host::random_u64;
use quorate_machine::commands::Eval;
use quorate_machine::{Command, Rules};
use quorate_txn::{Job, Next, Number, Plan, Situation};

pub(super) fn evals(request: &Execution) -> impl Iterator<Item = &Eval> {
    request.commands.iter().filter_map(|command| match command {
        Command::Eval(eval) => Some(&**eval),
        _ => None,
    })
}

impl Node {
    /// Starts batches, as long as the node runs.
    pub(crate) async fn start_batches(self) {
        loop {
            for (place, mut batch) in self.execution().jobs.start().await {
                // Clients that have gone need no answer.
                batch.retain(|waiting| !waiting.task.is_closed());
                let is_abandoned =
                    |waiting: &mut Waiting| waiting.caller.as_ref().is_some_and(Caller::is_abandoned);
                for Waiting { one, task, .. } in batch.extract_if(.., is_abandoned) {
                    self.router().abandoned().add(1);
                    let refused = Next::Answer(Err(Error::Unavailable(ABANDONED.into())));
                    // Fails if its session has just ended.
                    let _ = task.send(Told::Ended(one, refused, Arc::default()));
                }
                if batch.len() > 1 {
                    let callers = batch
                        .iter_mut()
                        .filter_map(|waiting| waiting.caller.take())
                        .collect();
                    let shared = self.clone().run_shared(batch, place);
                    quorate_host::spawn(sent::remembering(caller::scope(callers, shared)));
                } else if let Some(Waiting { one, task, .. }) = batch.pop() {
                    // Fails if the client has just gone.
                    let _ = task.send(Told::Run(one, place));
                }
            }
        }
    }

    async fn run_shared(self, batch: Vec<Waiting>, place: Place) {
        let began = Instant::now();
        let (mut jobs, tasks): (Vec<_>, Vec<_>) = batch.into_iter().map(|it| (it.one, it.task)).unzip();
        let nexts = place
            .keep_for(Duration::ZERO, Box::pin(self.attempt(&mut jobs)))
            .await;
        traces::command(b"batch", began.elapsed());
        let sent = sent::shared();
        for ((one, next), task) in jobs.into_iter().zip(nexts).zip(tasks) {
            // Fails if the client has gone.
            let _ = task.send(Told::Ended(one, next, Arc::clone(&sent)));
        }
    }

    /// Runs a request of a client of this node as a job. Without a `plan`, it is computed. This future is copied for each job, so the large
    /// ones that it may await are boxed.
    pub(super) async fn schedule(
        &self,
        request: Execution,
        plan: Option<Plan>,
        is_alone: bool,
        deadline: Instant,
    ) -> Result<Outcome> {
        let number = request.id.map(|(id, below)| Number {
            id,
            below,
            coordinator: self.coordinator_of(id),
            is_clients: true,
        });
        let mut job = Job::new(request, plan, number);
        job.has_events = self.settings().selected_events().is_some();
        if job.plan.is_none() {
            if number.is_some()
                && let Some(outcome) = Box::pin(self.recall_from_shards(&job, deadline)).await?
            {
                return Ok(outcome);
            }
            job.is_alone |= is_alone || self.is_split(&job);
            job.has_own_txn = number.is_some() && self.agreed_rules() < Rules::NUMBERED_BATCHES;
            job.timeouts = u32::from(is_alone && !self.are_led(&Vec::from_iter(&job.keys)));
        }
        let (mut one, mut waits) = (self.scheduled(job, deadline), Waits::until(deadline));
        loop {
            let next;
            (one, next) = match self.home_of(&one.job) {
                Some(home) => Box::pin(self.forward(one, home)).await?,
                None => self.try_job(one).await?,
            };
            match self.prepare_again(&one, next, &mut waits).await {
                Next::Answer(result) => return result,
                Next::Settle(result) => return Box::pin(self.settle_failed(&one.job, result)).await,
                Next::Leave => {
                    let asked = WriteOptions {
                        deadline,
                        ..self.write_options(&one.job.request)
                    };
                    return Box::pin(self.route(one.job.request, false, asked)).await;
                }
                _ => {}
            }
        }
    }

    pub(super) fn scheduled(&self, job: Job, deadline: Instant) -> Box<Scheduled> {
        let has_script = evals(&job.request).next().is_some();
        Box::new(Scheduled {
            running: has_script.then(|| self.scripts().begin(evals(&job.request))),
            profile: self.execution().profiles.of(&job.request.commands),
            job,
            order: self.execution().jobs.next_order(),
            seed: random_u64(),
            deadline,
            lead: None,
            reservation: None,
            gateway: self.id(),
        })
    }

    /// Waits until the job has been in one batch.
    pub(super) async fn try_job(&self, one: Box<Scheduled>) -> Result<(Box<Scheduled>, Next)> {
        let ring = self.ring();
        let needs = one.job.needs(one.profile.finds_keys, |key| ring.shard_of(key));
        let stopped = || Error::Stopped("the task that runs a batch has ended".into());
        match self
            .execution()
            .jobs
            .enter(needs, one)
            .await
            .map_err(|_| stopped())?
        {
            Told::Ended(one, next, sent) => {
                sent::add(&sent);
                Ok((one, next))
            }
            Told::Run(one, place) => {
                // As in Redis, a slow script holds up the others on its keys.
                let is_slow = one.job.is_alone && one.running.is_some();
                let more = self.settings().script_time_limit() * u32::from(is_slow);
                let mut batch = [one];
                let next = place
                    .keep_for(more, Box::pin(self.attempt(&mut batch)))
                    .await
                    .pop();
                let [one] = batch;
                Ok((one, next.ok_or_else(stopped)?))
            }
        }
    }

    /// Does what has to precede the job's next try. Returns `next`, or the end of the job if there is no such try.
    pub(super) async fn prepare_again(&self, one: &Scheduled, next: Next, waits: &mut Waits) -> Next {
        match next {
            Next::AwaitMove if !Box::pin(waits.wait(self)).await => Next::Answer(Err(Error::moved())),
            Next::CheckConditions => match self.hold(&one.job.request.conditions).await {
                Ok(true) => Next::Again,
                Ok(false) => one.job.ended(Ok(Outcome::Conflict)),
                Err(error) => Next::Answer(Err(error)),
            },
            next => next,
        }
    }
}
