//! Attempts the plan of a job by itself, and merges what its shards reply.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::time::Instant;

use super::Ran;
use super::moved::Waits;
use super::reader::{ReadOptions, Reader};
use super::records::Records;
use super::writer::Writer;
use crate::execute::planner::{Planner, WriteOptions};
use crate::execute::situation::LiveSituation;
use crate::rpc::caller::Waiting;
use quorate_base::{Error, Reply, Result};
use quorate_host::BoxFuture;
use quorate_machine::{Command, Condition};
use quorate_txn::{Commit, Execution, Job, Next, Optimistic, Outcome, Plan, Route, Tried, Work};

/// Most bytes of replies from one shard to a pipeline that runs as a transaction.
const PIPELINE_VOTE_BYTES: u64 = 128 << 10;

pub(crate) struct Plans {
    pub planner: Arc<Planner>,
    pub situation: Arc<LiveSituation>,
    pub reader: Arc<Reader>,
    pub writer: Arc<Writer>,
    pub records: Arc<Records>,
}

impl Plans {
    /// Sends a job to the shards of its plan, without others.
    pub(crate) async fn attempt_plan(&self, job: &mut Job, route: Route, asked: WriteOptions) -> Tried {
        let mut plan = job.plan.take().unwrap_or_default();
        let shards = plan.work.len();
        let ran = match route {
            Route::Read => {
                let read = self
                    .reader
                    .read_each(&plan.work, ReadOptions::REPLIES, asked.deadline)
                    .await;
                read.map(|read| read.map_or(Ran::Conflict, |(replies, _)| Ran::Replies(replies)))
            }
            Route::Snapshot => match Box::pin(self.reader.read_snapshot(&plan, asked.deadline))
                .await
                .transpose()
            {
                Some(ran) => ran,
                None => return Tried::Changed,
            },
            _ => self.commit_plan(job, &mut plan, route, asked).await,
        };
        Tried::of_own(match ran {
            Ok(ran) => self.outcome_of(&job.request, &plan, shards, ran).await,
            Err(error) => Err(error),
        })
    }

    async fn commit_plan(
        &self,
        job: &Job,
        plan: &mut Plan,
        route: Route,
        asked: WriteOptions,
    ) -> Result<Ran> {
        let request = &job.request;
        let mut commit = Commit::of(request, plan, self.planner.agreed_rules());
        // The leader holds back a write without conditions instead.
        let is_transaction =
            route != Route::Write || commit.work.values().any(|work| !work.conditions.is_empty());
        if is_transaction && request.yields_after(job.conflicts) {
            self.planner.offer_to_yield(&mut commit.work, BTreeMap::new());
        }
        if !request.only_reads() {
            Work::check_size(commit.work.values())?;
            let can_run_apart = request.is_pipeline || request.is_step && request.commands.len() > 1;
            if can_run_apart && is_transaction {
                self.planner.limit_replies(&mut commit.work, PIPELINE_VOTE_BYTES);
            }
        }
        match route {
            Route::Write => self.writer.write_only(commit.work, asked).await,
            _ => Box::pin(self.writer.transact(&commit, asked)).await,
        }
    }

    /// Merges what so many shards have replied to a plan.
    async fn outcome_of(&self, request: &Execution, plan: &Plan, shards: usize, ran: Ran) -> Result<Outcome> {
        let is_one_command = !request.strict && !request.is_pipeline;
        Ok(match ran {
            Ran::Conflict => Outcome::Conflict,
            Ran::Failed(_, failed) if is_one_command && shards < 2 => Outcome::Replies(vec![failed.reply]),
            Ran::Failed(_, failed) if is_one_command => {
                Outcome::Replies(vec![self.first_failure(request, failed.reply).await?])
            }
            Ran::Failed(shard, failed) => {
                let at = plan.command_at(shard, failed.at as usize);
                Outcome::Failed(at.unwrap_or_default(), failed.reply)
            }
            Ran::Replies(replies) => {
                let replies = match request.id {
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
    pub(crate) async fn hold(&self, conditions: &[Condition]) -> Result<bool> {
        let request = Execution {
            conditions: conditions.to_vec(),
            ..Execution::default()
        };
        Ok(self.read_alone(request).await? != Outcome::Conflict)
    }

    /// Runs a read on behalf of another request. It never enters the scheduler, where that request's batch may hold the same keys.
    fn read_alone(&self, request: Execution) -> BoxFuture<'_, Result<Outcome>> {
        Box::pin(async move {
            let asked = self.planner.write_options(&request);
            let (mut waits, _waiting) = (Waits::until(asked.deadline), Waiting::after(asked.more));
            let mut job = Job::new(request, None);
            loop {
                let route = match job.classify(&*self.situation) {
                    Route::Merge => Route::Commit,
                    // Conditions on whole shards have no plan once the number of shards has changed.
                    Route::Compute { .. } => return Err(Error::moved()),
                    route => route,
                };
                let tried = self.attempt_plan(&mut job, route, asked).await;
                match job.after(tried, Instant::now() >= asked.deadline) {
                    Next::Answer(result) => return result,
                    Next::AwaitMove if !waits.wait(&self.planner).await => return Err(Error::moved()),
                    _ => {}
                }
            }
        })
    }

    /// The error that answers a failed command over several shards. `heard` is the one that arrived first, but
    /// a client expects that of the first key that fails. The command had no effect, so its keys can be checked
    /// again, all at the same moment.
    async fn first_failure(&self, request: &Execution, heard: Reply) -> Result<Reply> {
        let looks = Execution {
            commands: request
                .commands
                .first()
                .map(Command::looks_after_failing)
                .unwrap_or_default(),
            ..Execution::default()
        };
        let Outcome::Replies(seen) = self.read_alone(looks).await? else {
            return Ok(heard);
        };
        let first = request
            .commands
            .first()
            .and_then(|command| command.first_failure(seen));
        Ok(first.unwrap_or(heard))
    }
}
