//! Runs one batch of the scheduler, and commits it as one transaction.
//!
//! ```text
//!  jobs with plans ──────────────────────────────────────────────┬─▶ Commit ─▶ check, one log entry, or two-phase commit
//!  computed jobs ─▶ read the keys ─▶ run one after another here ─┘
//! ```
//!
//! Nobody is answered before the commit, readers included: the values may have been old, and they may have seen what others of the batch
//! have written.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::fetching::Fresh;
use super::moved::is_moved;
use super::reads::ReadOptions;
use super::run::{Done, Results, Task};
use super::schedule::evals;
use super::timing::lead_for;
use super::values::Values;
use super::{Execution, Outcome, Ran, WriteOptions};
use crate::jobs::Scheduled;
use crate::node::Node;
use crate::rpc::caller::Working;
use crate::rpc::payloads::Source;
use crate::rpc::work_time::time_for_commands;
use crate::scripts::Running;
use crate::tracking;
use quorate_base::limits::TIMED_EARLY_MS;
use quorate_base::{Error, Millis, Reply, Result};
use quorate_machine::{Condition, Mode};
use quorate_script::Left;
use quorate_txn::{Commit, Job, Next, Optimistic, Protocol, Route, Tried, Used, Work};

/// Time for the shards to answer the reads of a batch. It doubles with each try.
pub(super) const READ: Duration = Duration::from_millis(200);
/// Most bytes of replies from one shard to jobs with plans that are committed together.
const VOTE_BYTES_MAX: u64 = 2 << 20;

type Batch = [Box<Scheduled>];
type Replies = BTreeMap<u16, Vec<Reply>>;

fn keys_of(batch: &Batch) -> Vec<Bytes> {
    let keys: BTreeSet<&Bytes> = batch.iter().flat_map(|one| &one.job.keys).collect();
    keys.into_iter().cloned().collect()
}

fn yields(job: &Job) -> bool {
    job.request.yields_after(job.conflicts)
}

impl Node {
    /// Returns what to do with each job.
    pub(super) async fn attempt(&self, batch: &mut Batch) -> Vec<Next> {
        let has_plans = batch.iter().any(|one| one.job.plan.is_some());
        // Otherwise they would keep changing the keys of scripts.
        let _turn = if has_plans && !self.execution().contention.is_over() {
            Some(Box::pin(self.take_turn(batch, &keys_of(batch))).await)
        } else {
            None
        };
        let tried = match batch {
            [one] if has_plans => return vec![Box::pin(self.commit_alone(&mut one.job)).await],
            _ if has_plans => Box::pin(self.merge(batch)).await,
            _ => Box::pin(self.compute(batch)).await,
        };
        let tried = tried.unwrap_or_else(|all| vec![all; batch.len()]);
        let now = Instant::now();
        let each = batch.iter_mut().zip(tried);
        each.map(|(one, tried)| one.job.after(tried, now >= one.deadline))
            .collect()
    }

    async fn commit_alone(&self, job: &mut Job) -> Next {
        let if_moved = job.after_move();
        let (mut plan, asked) = (
            job.plan.take().unwrap_or_default(),
            self.write_options(&job.request),
        );
        if yields(job) {
            self.offer_to_yield(&mut plan.work, BTreeMap::new());
        }
        match self
            .execute_planned(&job.request, plan, Route::Commit, asked)
            .await
        {
            done if is_moved(&done) => if_moved,
            done => Next::Answer(done),
        }
    }

    /// Commits jobs that have plans. An error concerns all of them.
    async fn merge(&self, batch: &mut Batch) -> std::result::Result<Vec<Tried>, Tried> {
        let mut commit = Commit::of_plans(batch.iter_mut().map(|one| &mut one.job));
        self.limit_replies(&mut commit.work, VOTE_BYTES_MAX);
        if batch.iter().any(|one| yields(&one.job)) {
            self.offer_to_yield(&mut commit.work, BTreeMap::new());
        }
        let mut replies = self.commit(&mut commit).await?;
        let plans = batch.iter().filter_map(|one| one.job.plan.as_ref());
        let own = plans
            .enumerate()
            .map(|(at, plan)| plan.merge(&commit.take_share(at, &mut replies)));
        Ok(own.map(|own| Tried::Ended(Outcome::Replies(own))).collect())
    }

    /// Runs jobs here, and commits their effects if nothing that they have read has changed.
    async fn compute(&self, batch: &mut Batch) -> std::result::Result<Vec<Tried>, Tried> {
        if let [one] = batch
            && one.job.has_own_txn
            && let Some(recalled) = Box::pin(self.recall(&one.job, one.deadline)).await.transpose()
        {
            return Err(recalled.map_or_else(Tried::Error, Tried::Ended));
        }
        let keys = keys_of(batch);
        let _all = self.take_turn_on_all_keys(batch).await;
        let (turn, fresh) = self.take_turn(batch, &keys).await;
        // Reserves only with the turn: the commit of a batch ahead of this one would end the reservation.
        let wanted = batch.iter_mut().filter_map(|one| one.reservation.take());
        let _reserved = match wanted.max_by_key(|(_, took)| *took) {
            Some((touched, took)) => Box::pin(self.reserve(&touched, took)).await,
            None => None,
        };
        let (began, lead) = (
            Instant::now(),
            batch.iter_mut().filter_map(|one| one.lead.take()).max(),
        );
        let at = lead.map(|lead| self.now() + lead.as_millis() as Millis);
        let mut results = self
            .run(batch, &keys, fresh, at)
            .await
            .map_err(|error| match error {
                Error::Unavailable(_) => Tried::Late(error),
                error => Tried::Error(error),
            })?;
        // The next run reads what the scripts have found together with the other keys.
        for (one, (_, found)) in batch.iter_mut().zip(&results.done) {
            one.job.keys.extend(found.iter().cloned());
            if tracking::remember_found(found, &self.ring(), self.router()).await {
                return Err(Tried::Unfinished);
            }
        }
        let took = began.elapsed();
        let committed = self.commit_run(batch, &mut results).await;
        tracing::debug!(count = batch.len(), ?took, whole = ?began.elapsed(), "a batch has ended");
        if matches!(committed, Err(Tried::Changed)) {
            let waited = lead.unwrap_or_default().saturating_sub(took);
            let needs = lead.max(Some(lead_for(began.elapsed().saturating_sub(waited))));
            let took = self
                .time_next_try(batch, results.next_expiry, needs)
                .unwrap_or(took);
            let touched = std::mem::take(&mut results.touched);
            Box::pin(self.learn_from_conflict(batch, touched, took, turn.is_some())).await;
        }
        drop(turn);
        let unknown = match committed {
            Ok(recorded) => {
                self.pubsub()
                    .deliver(results.messages, Source::Gateway, self.router())
                    .await;
                if let Some(outcome) = recorded {
                    return Ok(vec![Tried::Ended(outcome)]);
                }
                None
            }
            Err(Tried::Error(error)) if !error.is_definite() => Some(error),
            Err(all) => return Err(all),
        };
        let each = batch.iter().zip(results.done);
        Ok(each
            .map(|(one, (done, _))| self.tried(&one.job, done, unknown.as_ref()))
            .collect())
    }

    /// `unknown` is the error of a commit whose outcome isn't known. It is only about the jobs whose effects that has.
    fn tried(&self, job: &Job, done: Done, unknown: Option<&Error>) -> Tried {
        let failed = |why: &str| Tried::Failed(Error::Invalid(format!("{why}; nothing has happened")));
        match done {
            Done::Ran(ran) => match unknown {
                None => Tried::Ended(Outcome::of(ran.replies, ran.failed)),
                Some(error) if ran.failed.is_none() => Tried::Error(error.clone()),
                Some(_) => Tried::Skipped,
            },
            Done::Waits => Tried::Skipped,
            Done::Left(Left::NeedsAll) => Tried::NeedsAll,
            Done::Left(Left::Limit(why)) if job.is_alone => failed(why),
            Done::Left(Left::Memory(Some(bytes))) if job.is_alone => {
                self.node_state().memory.make_room_for(bytes);
                Tried::Error(Error::moved())
            }
            Done::Left(Left::Memory(None)) if job.is_alone => Tried::Failed(Error::OutOfMemory),
            Done::Left(_) => Tried::Unfinished,
            Done::Killed => {
                let ms = self.settings().script_time_limit().as_millis();
                failed(&format!(
                    "a script was killed, or took more than {ms} ms (lua-time-limit)"
                ))
            }
        }
    }

    /// Reads what the jobs need, and runs them. With `at`, they see the keys as they will be at that time.
    async fn run(&self, batch: &Batch, keys: &[Bytes], fresh: Fresh, at: Option<Millis>) -> Result<Results> {
        let timeouts = batch.iter().map(|one| one.job.timeouts).max().unwrap_or(0);
        let (now, mut whole) = (Instant::now(), None);
        let latest = batch
            .iter()
            .map(|one| one.deadline)
            .fold(now + READ, Instant::max);
        let mut limit = latest.min(now + READ * (1 << timeouts.min(8)));
        if let [one] = batch
            && one.job.is_alone
        {
            limit = latest;
            one.running.iter().for_each(Running::note_alone);
            if let Some(moved) = Box::pin(self.run_split(&one.job, limit)).await? {
                return Ok(moved);
            }
            // Before the values, which tell the time of the scripts that have written it.
            if one.job.needs_all {
                whole = Some(Box::pin(self.read_whole(at, limit)).await?);
            }
        }
        let calls_function = |one: &Scheduled| evals(&one.job.request).any(|eval| eval.function.is_some());
        let libraries = async {
            if batch.iter().any(|one| calls_function(one)) {
                return Box::pin(self.libraries_by(limit)).await;
            }
            Ok(std::sync::Arc::default())
        };
        let (values, libraries) = tokio::join!(Values::read(self, keys, fresh, at, limit), libraries);
        let tasks = batch.iter().map(|one| Task::of(one)).collect();
        let is_shared = !batch.iter().any(|one| one.job.is_alone);
        let run = self.new_run(tasks, libraries?, is_shared);
        // After a conflict, a further run does count as waiting: it would overwrite what was written meanwhile.
        let _working = matches!(batch, [one] if one.job.conflicts == 0).then(Working::begin);
        run.perform(self, values?, whole).await
    }

    /// Whether to read only the elements that the job's command moves. If all values are here, that gains nothing.
    pub(super) fn is_split(&self, job: &Job) -> bool {
        Optimistic::split(&job.request.commands).is_some()
            && !job.keys.iter().all(|key| self.has_replica_of(key))
    }

    /// Reads only the elements that the command moves. `None` if the job has to run on the whole values.
    async fn run_split(&self, job: &Job, deadline: Instant) -> Result<Option<Results>> {
        let split = Optimistic::split(&job.request.commands).filter(|_| self.is_split(job));
        let plan = split.as_ref().and_then(|split| self.plan_for(&split.looks, &[]));
        let Some((split, plan)) = split.zip(plan) else {
            return Ok(None);
        };
        let Some((replies, touched)) = self
            .read_each(&plan.work, ReadOptions::VERSIONS, deadline)
            .await?
        else {
            return Ok(None);
        };
        let moves = Optimistic::moves(&split, job.request.strict, &plan.merge(&replies));
        let (ran, commands) =
            moves.map_err(|why| Error::Invalid(format!("its keys cannot be read: {why}")))?;
        Ok(Some(Results {
            done: vec![(Done::Ran(ran), Vec::new())],
            commands,
            touched: touched.into_values().flatten().collect(),
            ..Results::default()
        }))
    }

    /// Commits a run, and keeps its values for the next one. Returns the recorded outcome if the transaction has the job's own number.
    async fn commit_run(
        &self,
        batch: &Batch,
        results: &mut Results,
    ) -> std::result::Result<Option<Outcome>, Tried> {
        let ran = batch
            .iter()
            .zip(&results.done)
            .filter_map(|(one, (done, _))| match done {
                Done::Ran(ran) => Some((&one.job, ran)),
                _ => None,
            });
        let ran: Vec<_> = ran.collect();
        if results.is_outdated && !matches!(results.done[..], [(Done::Killed, _)]) {
            return Err(Tried::Changed);
        }
        if ran.is_empty() {
            return Ok(None);
        }
        let commands = std::mem::take(&mut results.commands);
        let used: Used = std::mem::take(&mut results.used);
        let plan = |commands: &[_], conditions: &[_]| self.plan_for(commands, conditions);
        let commit = Commit::of_run(&ran, commands, &results.touched, &used, plan);
        let mut commit = commit.ok_or_else(|| Tried::Error(Error::moved()))?;
        if batch.iter().any(|one| yields(&one.job)) {
            self.offer_to_yield(&mut commit.work, std::mem::take(&mut results.peaks));
        }
        let at = results.touched.iter().find_map(Condition::at);
        self.wait_until(at.map(|at| at.saturating_sub(TIMED_EARLY_MS)))
            .await;
        let (recent, committed) = (&self.execution().recent, self.commit(&mut commit).await);
        let forget = |_: &Tried| recent.forget(results.touched.iter().filter_map(Condition::key));
        let mut replies = committed.inspect_err(forget)?;
        // A script may reply that time. It has not come yet if no shard took part, or if their clocks are ahead.
        self.wait_until(at.map(|at| at + 1)).await;
        match commit.stamps(&mut replies) {
            Some(stamps) => recent.note(used.stamped(&stamps)),
            None => recent.forget(used.written()),
        }
        let is_own = matches!(commit.protocol(), Protocol::Own(..));
        Ok(is_own.then(|| self.recorded(&replies, ran[0].0)))
    }

    /// Sends a commit to its groups, and returns the replies of the shards.
    async fn commit(&self, commit: &mut Commit) -> std::result::Result<Replies, Tried> {
        Work::check_size(commit.work.values()).map_err(Tried::Error)?;
        let more = time_for_commands(commit.work.values().flat_map(|work| &work.commands));
        let asked = |id| WriteOptions {
            id,
            mode: Mode::Together,
            more,
            deadline: Instant::now() + self.request_timeout() + more,
        };
        let ran = match commit.protocol() {
            Protocol::Check => {
                let of = |holds| {
                    if holds {
                        Ran::Replies(Replies::new())
                    } else {
                        Ran::Conflict
                    }
                };
                self.hold(&commit.conditions).await.map(of)
            }
            Protocol::Write => {
                self.write_only(std::mem::take(&mut commit.work), asked(None))
                    .await
            }
            Protocol::Shared(_) => self.transact(commit, asked(None)).await,
            Protocol::Own(id, below) => self.transact(commit, asked(Some((id, below)))).await,
        };
        match ran.map_err(Tried::Error)? {
            Ran::Replies(replies) => Ok(replies),
            Ran::Conflict => Err(Tried::Changed),
            Ran::Failed(_, failed) => Err(Tried::Error(Error::Invalid(match failed.reply {
                Reply::Error(why) => why.trim_start_matches("ERR ").into(),
                other => format!("a shard has refused the commit with {other:?}"),
            }))),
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
}
