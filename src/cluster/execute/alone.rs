//! Runs commands that need the data of several shards at once, such as `RENAME` and scripts: reads the keys, runs the commands at the
//! gateway, and commits the result if nothing has changed. `txn/scratch.rs` has the part without I/O.
//!
//! Most such transactions run together with others (`batch.rs`). Alone run those that are numbered, have conditions or belong to a client
//! that tracks keys, and those that a batch could not finish.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::fetching::Fresh;
use super::moved::{Waits, is_moved};
use super::reads::ReadOptions;
use super::run::{Done, Task};
use super::values::Values;
use super::{Execution, Outcome};
use crate::batches::Job;
use crate::node::Node;
use crate::rpc::payloads::Source;
use crate::tracking;
use quorate_base::limits::OPTIMISTIC_TRIES_MAX;
use quorate_base::{Error, GroupId, Result};
use quorate_machine::commands::Eval;
use quorate_machine::{ChannelMessage, Command, Condition, Libraries};
use quorate_script::Left;
use quorate_txn::Optimistic;

/// The longest wait for a turn before the first run.
const TURN: Duration = Duration::from_secs(1);

/// What a run has led to.
enum Here {
    /// The transaction to commit, the messages to publish after the commit, the conditions, and how long the run took.
    Ran(Optimistic, Vec<ChannelMessage>, Vec<Condition>, Duration),
    /// It has to run again, with these keys read before it.
    Again(Vec<Bytes>),
    /// It has to run again with all keys.
    NeedsAll,
    /// Nothing was run: an earlier copy of the request has this outcome.
    Known(Outcome),
}

impl Node {
    /// Reads the keys, runs the commands here, and commits the result if nothing has changed.
    pub(super) async fn execute_at_gateway(
        &self,
        request: Execution,
        batches: bool,
        deadline: Instant,
    ) -> Result<Outcome> {
        // Commands on the whole key space name no keys. They find out below that they need all.
        let mut keys = Optimistic::keys(&request.commands).unwrap_or_default();
        if request.id.is_some() && keys.is_empty() {
            // The replies are recorded with the first key. Without one, a script would record them with a key
            // that it finds while it runs, and a retry might find another.
            keys.push(Bytes::new());
        }
        let job = self.job(request, keys, deadline);
        if batches && !self.is_split(&job) {
            return self.execute_in_batch(job).await;
        }
        let record = job.keys.first().cloned();
        match self.execute_alone(&job).await {
            Err(error @ Error::Invalid(_)) => self.settle_failed(&job.request, record.as_ref(), error).await,
            other => other,
        }
    }

    /// Whether to read only the elements that the command moves. If all values are here, that gains nothing.
    fn is_split(&self, job: &Job) -> bool {
        let ring = self.ring();
        let is_here = |key: &Bytes| {
            let shard = GroupId::Shard(ring.shard_of(key));
            self.router().has_replica(shard)
        };
        !job.keys.iter().all(is_here) && Optimistic::split(&job.request.commands).is_some()
    }

    pub(super) async fn execute_alone(&self, job: &Job) -> Result<Outcome> {
        let mut waits = Waits::until(job.deadline);
        loop {
            let done = Box::pin(self.try_alone(job)).await;
            if !is_moved(&done) || !waits.wait(self).await {
                return done;
            }
        }
    }

    async fn try_alone(&self, job: &Job) -> Result<Outcome> {
        let (mut keys, mut needs_all) = (job.keys.clone(), false);
        let (mut tries, mut turn) = (0, None);
        // A numbered request has only one try.
        let is_numbered = job.request.id.is_some();
        if is_numbered && let Some(group) = self.contention().group_of(&keys) {
            turn = Some(
                self.take_turn(&group, job.deadline.min(Instant::now() + TURN))
                    .await,
            );
        }
        while tries < OPTIMISTIC_TRIES_MAX {
            let (run, messages, touched, took) = match self.look_and_run(job, &keys, needs_all).await? {
                Here::Ran(run, messages, touched, took) => (run, messages, touched, took),
                Here::Again(found) => {
                    keys.extend(found);
                    continue;
                }
                Here::NeedsAll => {
                    needs_all = true;
                    continue;
                }
                Here::Known(outcome) => return Ok(outcome),
            };
            if let Some(outcome) = self.commit(&job.request, run, touched.clone()).await? {
                // Let the next transaction begin before the messages are published.
                drop(turn);
                if matches!(outcome, Outcome::Replies(_)) {
                    self.publish_after_commit(messages).await;
                }
                return Ok(outcome);
            }
            tries += 1;
            // The others on these keys have to wait for their turn, too, or they would win again.
            let used: Vec<Bytes> = touched.iter().filter_map(Condition::key).cloned().collect();
            self.note_contention(used.clone());
            if is_numbered {
                // For the next try, which the client sends under a new number.
                self.reserve(&touched, took).await;
                return Err(Error::Aborted("its keys changed while it ran".into()));
            }
            if Instant::now() >= job.deadline {
                break;
            }
            if turn.is_none()
                && let Some(group) = self.contention().group_of(&used)
            {
                turn = Some(self.take_turn(&group, job.deadline).await);
            }
            self.reserve(&touched, took).await;
        }
        Err(Error::Aborted("its keys kept changing while it ran".into()))
    }

    /// Reads what the commands need, and runs them here.
    async fn look_and_run(&self, job: &Job, keys: &[Bytes], needs_all: bool) -> Result<Here> {
        let (request, deadline) = (&job.request, job.deadline);
        if self.is_split(job)
            && let Some(moved) = self.look_and_move(request, deadline).await?
        {
            return Ok(moved);
        }
        // Before the values, which tell the time of the scripts that have written it.
        let whole = if needs_all {
            Some(self.read_whole(deadline).await?)
        } else {
            None
        };
        let (values, libraries, known) = tokio::join!(
            Values::read(self, keys, Fresh::Newest, deadline),
            self.libraries_for(std::iter::once(request), deadline),
            self.recall(request, keys, deadline)
        );
        if let Some(outcome) = known? {
            return Ok(Here::Known(outcome));
        }
        let mut results = self.run_single(Task::of(job), values?, whole, libraries?).await?;
        let Some((done, found)) = results.done.pop() else {
            return Err(Error::Stopped("a transaction has no result".into()));
        };
        if tracking::remember_found(&found, &self.ring(), self.router()).await {
            return Ok(Here::Again(found));
        }
        Ok(match done {
            Done::Ran(ran) => {
                let record = job.keys.first().cloned().unwrap_or_default();
                let run = Optimistic::recorded(record, ran, results.commands);
                Here::Ran(run, results.messages, results.touched, results.took)
            }
            Done::Left(Left::NeedsAll) => Here::NeedsAll,
            Done::Left(Left::Slow | Left::Unread) | Done::Waits => Here::Again(found),
            Done::Left(Left::Limit(why)) => {
                return Err(Error::Invalid(format!("{why}; nothing has happened")));
            }
            Done::Killed => return Err(self.killed()),
        })
    }

    /// Reads only the elements that the command moves. `None` if they can't be read.
    async fn look_and_move(&self, request: &Execution, deadline: Instant) -> Result<Option<Here>> {
        let Some(split) = Optimistic::split(&request.commands) else {
            return Ok(None);
        };
        let Some(plan) = self.plan_for(&split.looks, &[]) else {
            return Ok(None);
        };
        let read = self
            .read_each(&plan.work, ReadOptions::VERSIONS, deadline)
            .await?;
        let Some((replies, touched)) = read else {
            return Ok(None);
        };
        let moves = Optimistic::moves(&split, request.strict, &plan.merge(&replies));
        let moves = moves.map_err(|why| Error::Invalid(format!("its keys cannot be read: {why}")))?;
        let touched = touched.into_values().flatten().collect();
        Ok(Some(Here::Ran(moves, Vec::new(), touched, Duration::ZERO)))
    }

    /// The current function libraries; none if no command calls a function.
    pub(super) async fn libraries_for(
        &self,
        requests: impl Iterator<Item = &Execution>,
        deadline: Instant,
    ) -> Result<Arc<Libraries>> {
        let mut evals = requests.flat_map(evals);
        if evals.any(|eval| eval.function.is_some()) {
            return self.libraries_by(deadline).await;
        }
        Ok(Arc::default())
    }

    /// Commits the result of a run. `None` if anything that it has `touched` has changed.
    async fn commit(
        &self,
        request: &Execution,
        run: Optimistic,
        touched: Vec<Condition>,
    ) -> Result<Option<Outcome>> {
        let conditions = Optimistic::conditions(&request.conditions, touched);
        let fails = run.failed.is_some();
        // The shards were read one by one, so an error is reported only if all that was read is still valid at
        // one moment.
        let failed = match run.failed {
            Some(failed) => self.hold(&conditions).await?.then_some(failed),
            None => None,
        };
        let outcome = match (failed.clone(), request.id) {
            (Some((at, reply)), None) => return Ok(Some(Outcome::Failed(at, reply))),
            (None, None) if fails => Outcome::Conflict,
            // A numbered request needs a record even if it fails: an earlier copy may have been committed, and
            // a later one must not be.
            _ => {
                let attempt = Execution {
                    commands: run.commands,
                    conditions,
                    id: request.id,
                    exec: request.exec,
                    strict: request.strict,
                    shards: None,
                    is_pipeline: false,
                };
                self.execute(attempt).await?
            }
        };
        match (outcome, failed) {
            (Outcome::Replies(replies), _) => Ok(Some(Outcome::Replies(Optimistic::replies(replies)))),
            (Outcome::Failed(..), Some((at, reply))) => Ok(Some(Outcome::Failed(at, reply))),
            _ if request.id.is_some() => Ok(None),
            _ if !self.hold(&request.conditions).await? => Ok(Some(Outcome::Conflict)),
            _ => Ok(None),
        }
    }

    /// Whether all conditions hold at the same moment.
    pub(super) async fn hold(&self, conditions: &[Condition]) -> Result<bool> {
        let request = Execution {
            conditions: conditions.to_vec(),
            ..Execution::default()
        };
        Ok(self.execute(request).await? != Outcome::Conflict)
    }

    /// Publishes [`Results::messages`](super::run::Results::messages).
    pub(super) async fn publish_after_commit(&self, messages: Vec<ChannelMessage>) {
        self.pubsub()
            .deliver(messages, Source::Gateway, self.router())
            .await;
    }

    /// The error for a killed script.
    pub(super) fn killed(&self) -> Error {
        let ms = self.settings().script_time_limit().as_millis();
        Error::Invalid(format!(
            "a script was killed, or took more than {ms} ms (lua-time-limit); nothing has happened"
        ))
    }
}

impl Task {
    pub(super) fn of(job: &Job) -> Task {
        let running = job.running.as_ref();
        Task {
            commands: job.request.commands.clone(),
            strict: job.request.strict,
            seed: job.seed,
            profile: job.profile,
            stop: running.map_or_else(Arc::<AtomicBool>::default, |running| Arc::clone(&running.stop)),
        }
    }
}

pub(super) fn evals(request: &Execution) -> impl Iterator<Item = &Eval> {
    request.commands.iter().filter_map(|command| match command {
        Command::Eval(eval) => Some(&**eval),
        _ => None,
    })
}
