//! Makes one attempt at a job's plan (its commands, split by shard) outside of any batch, and merges what the shards reply.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::Ran;
use super::options::WriteOptions;
use super::reader::{ReadOptions, Reader};
use super::records::Records;
use super::writer::Writer;
use crate::data_plane::executor::context::Context;
use crate::data_plane::executor::planner::Planner;
use crate::data_plane::executor::time::ClusterTime;
use crate::data_plane::executor::time_limit::TimeLimit;
use quorate_base::{Error, Reply, Result, RetryReason};
use quorate_host::BoxFuture;
use quorate_machine::{Command, Condition, RequestOption, Terms};
use quorate_txn::{
    Commit, Driver, Execution, Job, Next, Optimistic, Outcome, Plan, Route, Tried, Work, serve,
};

/// Most bytes of replies from one shard to a pipeline that runs as a transaction.
const PIPELINE_VOTE_BYTES: u64 = 128 << 10;

/// A read of several shards is retried without locks only within this time. A slower one has mostly waited for writers, and would again.
const SNAPSHOT_TIME: Duration = Duration::from_millis(2);

pub(crate) struct Plans {
    pub planner: Arc<Planner>,
    pub time: Arc<ClusterTime>,
    pub reader: Arc<Reader>,
    pub writer: Arc<Writer>,
    pub records: Arc<Records>,
}

impl Plans {
    /// Sends a job to the shards of its plan, without others.
    pub(crate) async fn attempt_plan(&self, job: &mut Job, route: Route, asked: &WriteOptions<'_>) -> Tried {
        let context = asked.context;
        let mut plan = job.plan.take().unwrap_or_default();
        let shards = plan.work.len();
        // All shards have to count TTLs from the same time. A lone command needs none: no read of several shards replies with a time.
        if route == Route::Snapshot
            && job.request.commands.len() > 1
            && let Some(shared) = self.time.shared_time(plan.work.keys().copied()).await
        {
            plan.add_options(&Terms::from(RequestOption::SharedTime(shared)).options);
        }
        let ran = match route {
            Route::Read => {
                let read = self
                    .reader
                    .read_each(context, &plan.work, ReadOptions::REPLIES, asked.deadline)
                    .await;
                read.map(|read| read.map_or(Ran::Conflict, |(replies, _)| Ran::Replies(replies)))
            }
            Route::Snapshot => match Box::pin(self.reader.read_snapshot(context, &plan, asked.deadline))
                .await
                .transpose()
            {
                Some(ran) => ran,
                None if asked.began.elapsed() < SNAPSHOT_TIME => return Tried::Changed,
                None => return Tried::KeepsChanging,
            },
            _ => self.commit_plan(job, &mut plan, route, asked).await,
        };
        Tried::of_own(match ran {
            Ok(ran) => self.outcome_of(context, &job.request, &plan, shards, ran).await,
            Err(error) => Err(error),
        })
    }

    async fn commit_plan(
        &self,
        job: &Job,
        plan: &mut Plan,
        route: Route,
        asked: &WriteOptions<'_>,
    ) -> Result<Ran> {
        let request = &job.request;
        let mut commit = Commit::of(request, plan);
        // A transaction offers to be refused if it would take the element that has woken a blocked client (promise P19). An unconditional
        // write to one shard needn't, since its leader can hold it back.
        let is_transaction = route != Route::Write || commit.work.values().any(|work| !work.terms.is_empty());
        if is_transaction && request.yields_after(job.conflicts) {
            self.planner.offer_to_yield(&mut commit.work, BTreeMap::new());
        }
        if !request.only_reads() {
            Work::check_size(commit.work.values())?;
            let can_run_apart = request.is_pipeline || request.is_step && request.commands.len() > 1;
            // A transaction logs its replies. If they are large, commands that needn't be atomic are better refused and run one by one.
            if can_run_apart && is_transaction {
                Planner::limit_replies(&mut commit.work, PIPELINE_VOTE_BYTES);
            }
        }
        match route {
            Route::Write => self.writer.write_only(&commit.work, asked).await,
            _ => Box::pin(self.writer.transact(&commit, asked)).await,
        }
    }

    /// Turns the result of a plan on this many `shards` into the request's outcome.
    async fn outcome_of(
        &self,
        context: &Context,
        request: &Execution,
        plan: &Plan,
        shards: usize,
        ran: Ran,
    ) -> Result<Outcome> {
        let is_one_command = !request.strict && !request.is_pipeline;
        Ok(match ran {
            Ran::Conflict => Outcome::Conflict,
            Ran::Failed(_, failed) if is_one_command && shards < 2 => Outcome::Replies(vec![failed.reply]),
            Ran::Failed(_, failed) if is_one_command => {
                Outcome::Replies(vec![self.first_failure(context, request, failed.reply).await?])
            }
            Ran::Failed(shard, failed) => {
                let at = plan.command_at(shard, failed.at as usize);
                Outcome::Failed(at.unwrap_or_default(), failed.reply)
            }
            Ran::Replies(replies) => {
                let replies = match request.id {
                    // These may be the recorded replies of an earlier copy, whose plan was another one.
                    Some(_) => self.records.recorded_replies(request, plan, &replies).await,
                    None => plan.merge(&replies),
                };
                match Optimistic::failed(&replies).filter(|_| request.strict && request.only_reads()) {
                    Some((at, reply)) => Outcome::Failed(at, reply),
                    None => Outcome::Replies(replies),
                }
            }
        })
    }

    /// Whether all conditions hold at the same moment.
    pub(crate) async fn hold(&self, context: &Context, conditions: &[Condition]) -> Result<bool> {
        let request = Execution {
            conditions: conditions.to_vec(),
            ..Execution::default()
        };
        Ok(self.read_alone(context, request).await? != Outcome::Conflict)
    }

    /// Runs a read on behalf of another request. It never enters the scheduler, where that request's batch may hold the same keys.
    fn read_alone<'a>(&'a self, context: &'a Context, request: Execution) -> BoxFuture<'a, Result<Outcome>> {
        let mut read = InnerRead {
            plans: self,
            job: Job::new(request, None),
            limit: TimeLimit::new(&self.planner, context),
        };
        Box::pin(async move { serve(&mut read).await })
    }

    /// The error that answers a failed command over several shards. `heard` is the one that arrived first, but
    /// a client expects that of the first key that fails. The command had no effect, so its keys can be checked
    /// again, all at the same moment.
    async fn first_failure(&self, context: &Context, request: &Execution, heard: Reply) -> Result<Reply> {
        let looks = Execution {
            commands: request
                .commands
                .first()
                .map(Command::looks_after_failing)
                .unwrap_or_default(),
            ..Execution::default()
        };
        let Outcome::Replies(seen) = self.read_alone(context, looks).await? else {
            return Ok(heard);
        };
        let first = request
            .commands
            .first()
            .and_then(|command| command.first_failure(seen));
        Ok(first.unwrap_or(heard))
    }
}

struct InnerRead<'a> {
    plans: &'a Plans,
    job: Job,
    limit: TimeLimit<'a>,
}

impl Driver for InnerRead<'_> {
    fn job(&mut self) -> &mut Job {
        &mut self.job
    }

    async fn attempt(&mut self) -> Next {
        let route = match self.job.classify(&*self.plans.planner) {
            // Not through the scheduler, where it could queue behind the batch that waits for it.
            Route::Merge => Route::Commit,
            // Conditions on whole shards have no plan once the number of shards has changed.
            Route::Compute { .. } => return Next::Answer(Err(Error::Again(RetryReason::Moved))),
            route => route,
        };
        let asked = WriteOptions::of(&self.job.request, &mut self.limit);
        let tried = self.plans.attempt_plan(&mut self.job, route, &asked).await;
        self.job.after(tried, Instant::now() >= asked.deadline)
    }

    async fn pause(&mut self, reason: RetryReason) -> bool {
        self.limit.pause(reason).await
    }
}
