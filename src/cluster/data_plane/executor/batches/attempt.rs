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
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::crowding::Crowding;
use super::reserving::{Reserved, reserve};
use super::timing::{Timing, lead_for};
use crate::data_plane::executor::computed::fetcher::{Fetcher, Fresh};
use crate::data_plane::executor::computed::run::{Done, Results};
use crate::data_plane::executor::computed::runner::Runner;
use crate::data_plane::executor::conflicts::Conflicts;
use crate::data_plane::executor::context::Context;
use crate::data_plane::executor::planner::Planner;
use crate::data_plane::executor::shards::Ran;
use crate::data_plane::executor::shards::options::WriteOptions;
use crate::data_plane::executor::shards::plans::Plans;
use crate::data_plane::executor::shards::records::Records;
use crate::data_plane::executor::shards::writer::Writer;
use crate::data_plane::executor::time::ClusterTime;
use crate::data_plane::executor::time_limit::TimeLimit;
use crate::data_plane::executor::turns::{KeyTurns, Turn};
use crate::data_plane::jobs::Scheduled;
use crate::data_plane::memory::Memory;
use crate::data_plane::tracking::{self, Authors};
use crate::rpc::router::Router;
use quorate_base::limits::TIMED_EARLY_MS;
use quorate_base::{Error, GroupId, Millis, NodeId, Reply, RequestId, Result, RetryReason};
use quorate_machine::{Condition, Mode};
use quorate_script::Left;
use quorate_txn::{Commit, Job, Next, Outcome, Protocol, Route, Tried, Used, Work};

/// Most bytes of replies from one shard to jobs with plans that are committed together.
const VOTE_BYTES_MAX: u64 = 2 << 20;

type Batch = [Box<Scheduled>];
type Replies = BTreeMap<u16, Vec<Reply>>;

/// How the commit of computed jobs has ended, if their keys were unchanged.
enum Committed {
    Done,
    /// Under the number of the only job, so the outcome may be that of an earlier copy.
    Recorded(Outcome),
    /// Its shard knows these numbers already.
    Refused(Vec<RequestId>),
}

fn keys_of<'a>(jobs: impl Iterator<Item = &'a Job>) -> Vec<Bytes> {
    let keys: BTreeSet<&Bytes> = jobs.flat_map(|job| &job.keys).collect();
    keys.into_iter().cloned().collect()
}

fn yields(job: &Job) -> bool {
    job.request.yields_after(job.conflicts)
}

pub(crate) struct Attempts {
    pub router: Router,
    pub memory: Memory,
    pub planner: Arc<Planner>,
    pub time: Arc<ClusterTime>,
    pub writer: Arc<Writer>,
    pub records: Arc<Records>,
    pub plans: Arc<Plans>,
    pub fetcher: Arc<Fetcher>,
    pub runner: Arc<Runner>,
    pub conflicts: Arc<Conflicts>,
    pub key_turns: Arc<KeyTurns>,
    pub crowding: Arc<Crowding>,
    pub timing: Arc<Timing>,
}

impl Attempts {
    /// Returns what to do with each job.
    pub(crate) async fn attempt(&self, context: &Context, batch: &mut Batch) -> Vec<Next> {
        let has_plans = batch.iter().any(|one| one.job.plan.is_some());
        let _turn = if has_plans {
            self.take_turn(context, batch).await
        } else {
            None
        };
        let tried = match batch {
            [one] if has_plans => {
                let asked = WriteOptions::of(&one.job.request, &mut TimeLimit::new(&self.planner, context));
                Ok(vec![
                    Box::pin(self.plans.attempt_plan(&mut one.job, Route::Commit, &asked)).await,
                ])
            }
            _ if has_plans => Box::pin(self.merge(context, batch)).await,
            _ => Box::pin(self.compute(context, batch)).await,
        };
        let tried = tried.unwrap_or_else(|all| vec![all; batch.len()]);
        let now = Instant::now();
        let each = batch.iter_mut().zip(tried);
        each.map(|(one, tried)| one.job.after(tried, now >= one.deadline))
            .collect()
    }

    async fn take_turn(&self, context: &Context, batch: &Batch) -> Option<Turn> {
        if !batch
            .iter()
            .any(|one| one.job.needs_turn || one.lost_on.is_some())
        {
            return None;
        }
        let jobs: Vec<_> = batch.iter().map(|one| (&one.job, one.arrived)).collect();
        let lost = batch.iter().filter_map(|one| one.lost_on.as_ref());
        let slowest = lost.max_by_key(|(_, needs)| *needs);
        Box::pin(self.key_turns.take_for(context, &jobs, slowest)).await
    }

    /// Holds back all writes if the last run has read all keys and lost. The loss then counts for no further run.
    async fn reserve_after_loss(&self, context: &Context, batch: &mut Batch) -> Option<Reserved> {
        let lost = batch.iter_mut().filter_map(|one| one.lost_on.take());
        let (read, needs) = lost.max_by_key(|(_, needs)| *needs)?;
        read.iter().find(|one| matches!(one, Condition::Whole { .. }))?;
        Some(Box::pin(reserve(&self.router, context, needs)).await)
    }

    /// Commits jobs that have plans. An error concerns all of them.
    async fn merge(&self, context: &Context, batch: &mut Batch) -> std::result::Result<Vec<Tried>, Tried> {
        let mut commit = Commit::of_plans(batch.iter_mut().map(|one| &mut one.job));
        Planner::limit_replies(&mut commit.work, VOTE_BYTES_MAX);
        if batch.iter().any(|one| yields(&one.job)) {
            self.planner.offer_to_yield(&mut commit.work, BTreeMap::new());
        }
        let authors = Authors::of(batch.iter().map(|one| {
            (
                one.client.as_ref(),
                tracking::keys_written(&one.job.request.commands),
            )
        }));
        let mut replies = match self.commit(context, &authors, &commit).await {
            Ok(Ran::Failed(shard, failed)) => return Ok(commit.after_failure(shard, &failed)),
            ran => replies_of(ran)?,
        };
        let plans = batch.iter().filter_map(|one| one.job.plan.as_ref());
        let own = plans
            .enumerate()
            .map(|(at, plan)| plan.merge(&commit.take_share(at, &mut replies)));
        Ok(own.map(|own| Tried::Ended(Outcome::Replies(own))).collect())
    }

    /// Runs jobs here, and commits their effects if nothing that they have read has changed.
    async fn compute(&self, context: &Context, batch: &mut Batch) -> std::result::Result<Vec<Tried>, Tried> {
        if let [one] = batch
            && one.job.has_own_txn
            && let Some(recalled) = Box::pin(self.records.recall(&one.job, one.deadline))
                .await
                .transpose()
        {
            return Err(recalled.map_or_else(Tried::Error, Tried::Ended));
        }
        if matches!(batch, [one] if one.job.is_alone && self.records.is_given_up(&one.job)) {
            return Err(Tried::NumberUsed);
        }
        let keys = keys_of(batch.iter().map(|one| &one.job));
        // Jobs on all keys take turns with each other, before any other turn. Each would use up the other's reservation.
        let _all = match &*batch {
            [one] if one.job.needs_all && !one.job.skips_batches => {
                Box::pin(self.key_turns.take_on_all_keys(context, one.arrived)).await
            }
            _ => None,
        };
        let mut turn = self.take_turn(context, batch).await;
        let had_turn = turn.is_some();
        let is_in_doubt = |job: &Job| job.is_alone || job.conflicts > 0 || job.skips_batches;
        let is_in_doubt = had_turn || batch.iter().any(|one| is_in_doubt(&one.job));
        let fresh = if is_in_doubt { Fresh::Newest } else { Fresh::Likely };
        let _reserved = self.reserve_after_loss(context, batch).await;
        let began = Instant::now();
        let lead = batch.iter_mut().filter_map(|one| one.lead.take()).max();
        let at = lead.map(|lead| self.time.now() + lead.as_millis() as Millis);
        let mut results =
            self.runner
                .run(context, batch, &keys, fresh, at)
                .await
                .map_err(|error| match error {
                    Error::Unavailable(_) => Tried::Late(error),
                    error => Tried::Error(error),
                })?;
        self.note_found(batch, &results).await;
        let took = began.elapsed();
        // Without a condition, the leader would take the commit for a plain write, which waits for the end of the turn.
        turn.take_if(|_| results.touched.conditions.is_empty());
        let committed = self.commit_run(context, batch, &mut results).await;
        drop(turn);
        tracing::debug!(count = batch.len(), ?took, whole = ?began.elapsed(), "a batch has ended");
        let has_lost = matches!(committed, Err(Tried::Changed));
        self.crowding.note_batch(batch.len(), has_lost);
        if has_lost {
            Box::pin(self.learn(context, batch, &mut results, (began, took), lead, had_turn)).await;
        }
        let unknown = match committed {
            Ok(Committed::Done) => None,
            Ok(Committed::Recorded(outcome)) => return Ok(vec![Tried::Ended(outcome)]),
            Ok(Committed::Refused(used)) => {
                return Ok(batch.iter().map(|one| Tried::of_used(&one.job, &used)).collect());
            }
            // Each job is judged by itself, since one that has failed has no part in the commit.
            Err(Tried::Error(error)) if !error.is_definite() => Some(error),
            Err(all) => return Err(all),
        };
        let each = batch.iter().zip(results.done);
        Ok(each
            .map(|(one, (done, _))| self.tried(&one.job, done, unknown.as_ref()))
            .collect())
    }

    /// Prepares the next try of a batch whose keys have changed. It `began` then, and its run `took` so long.
    async fn learn(
        &self,
        context: &Context,
        batch: &mut Batch,
        results: &mut Results,
        (began, took): (Instant, Duration),
        lead: Option<Duration>,
        had_turn: bool,
    ) {
        let waited = lead.unwrap_or_default().saturating_sub(took);
        let needs = lead.max(Some(lead_for(began.elapsed().saturating_sub(waited))));
        let took = self
            .timing
            .time_next_try(batch, results.next_expiry, needs)
            .unwrap_or(took);
        let touched = std::mem::take(&mut results.touched.conditions);
        let jobs: Vec<&Job> = batch.iter().map(|one| &one.job).collect();
        let has_lost = self.conflicts.note_rerun(context, &jobs, &touched).await;
        // Its turn, if any, was only on the keys that were disputed before the run.
        if let Some(first) = batch
            .first_mut()
            .filter(|first| has_lost && (had_turn || first.job.is_alone))
        {
            first.lost_on = Some((touched, 2 * took + Duration::from_millis(20)));
        }
    }

    /// Lets the next run read the keys that scripts have found together with the others, and registers them for tracking clients.
    async fn note_found(&self, batch: &mut Batch, results: &Results) {
        for (one, (_, found)) in batch.iter_mut().zip(&results.done) {
            one.job.keys.extend(found.iter().cloned());
            // The commit checks their versions after this, so no write is missed that came before the registration.
            if let Some(client) = one
                .client
                .as_ref()
                .filter(|client| client.reads && !found.is_empty())
            {
                Box::pin(
                    client
                        .tracking
                        .remember(client.id, found, &self.planner.ring(), &self.router),
                )
                .await;
            }
        }
    }

    /// `unknown` is the error of a commit whose outcome isn't known. It is only about the jobs whose effects that has.
    fn tried(&self, job: &Job, done: Done, unknown: Option<&Error>) -> Tried {
        let failed = |why: &str| Tried::Failed(Error::Invalid(format!("{why}; nothing has happened")));
        match done {
            Done::Ran(ran) => Tried::of_run(ran, unknown),
            Done::Waits => Tried::Skipped,
            Done::Left(Left::NeedsAll) => Tried::NeedsAll,
            Done::Left(Left::Limit(why)) if job.is_alone => failed(why),
            Done::Left(Left::Memory(Some(bytes))) if job.is_alone => {
                self.memory.make_room_for(bytes);
                Tried::Error(Error::Again(RetryReason::Evicting))
            }
            Done::Left(Left::Memory(None)) if job.is_alone => Tried::Failed(Error::OutOfMemory),
            Done::Left(_) => Tried::Unfinished,
            Done::Killed => Tried::Failed(self.runner.killed()),
        }
    }

    /// Commits a run, and keeps its values for the next one.
    async fn commit_run(
        &self,
        context: &Context,
        batch: &Batch,
        results: &mut Results,
    ) -> std::result::Result<Committed, Tried> {
        let ran = batch
            .iter()
            .zip(&results.done)
            .filter_map(|(one, (done, _))| match done {
                Done::Ran(ran) => Some((&one.job, ran)),
                _ => None,
            });
        let ran: Vec<_> = ran.collect();
        // A killed script ends with its error, instead of running again on newer values.
        if results.is_outdated && !matches!(results.done[..], [(Done::Killed, _)]) {
            return Err(Tried::Changed);
        }
        if ran.is_empty() {
            return Ok(Committed::Done);
        }
        let commands = std::mem::take(&mut results.commands);
        let used: Used = std::mem::take(&mut results.used);
        self.fetcher.recent.note_spent(std::mem::take(&mut results.spent));
        let plan = |commands: &[_], conditions: &[_]| self.planner.plan_for(commands, conditions);
        let mut commit = Commit::of_run(
            &ran,
            commands,
            &results.transactions,
            &results.touched,
            &used,
            plan,
        )?;
        if batch.iter().any(|one| yields(&one.job)) {
            self.planner
                .offer_to_yield(&mut commit.work, std::mem::take(&mut results.peaks));
        }
        let at = results.touched.conditions.iter().find_map(Condition::at);
        self.time
            .wait_until(at.map(|at| at.saturating_sub(TIMED_EARLY_MS)))
            .await;
        let each = batch.iter().zip(&results.done);
        let authors = Authors::of(each.map(|(one, (done, _))| (one.client.as_ref(), done.written())));
        let (recent, committed) = (
            &self.fetcher.recent,
            self.commit(context, &authors, &commit).await,
        );
        if let Ok(Ran::Failed(_, failed)) = &committed
            && let Some(used) = commit.used_numbers(failed)
        {
            return Ok(Committed::Refused(used));
        }
        self.credit_gateways(batch, &commit);
        let doubt = |_: &Tried| recent.doubt(results.touched.conditions.iter().filter_map(Condition::key));
        let mut replies = replies_of(committed).inspect_err(doubt)?;
        // A script may reply that time. It has not come yet if no shard took part, or if their clocks are ahead.
        self.time.wait_until(at.map(|at| at + 1)).await;
        match commit.stamps(&mut replies) {
            Some(stamps) => recent.note(used.stamped(&stamps)),
            None => recent.forget(used.written()),
        }
        Ok(match commit.protocol() {
            Protocol::Own(..) => Committed::Recorded(self.records.recorded(&replies, ran[0].0)),
            _ => Committed::Done,
        })
    }

    /// Counts the writes of forwarded jobs for their gateways, so that leadership follows the clients.
    fn credit_gateways(&self, batch: &Batch, commit: &Commit) {
        let (me, mut jobs) = (self.router.me(), BTreeMap::<NodeId, usize>::new());
        for one in batch.iter().filter(|one| one.gateway != me) {
            *jobs.entry(one.gateway).or_default() += 1;
        }
        for (&shard, work) in &commit.work {
            for (&gateway, jobs) in &jobs {
                let share = (work.commands.len() * jobs).div_ceil(batch.len());
                self.router
                    .writers()
                    .credit(GroupId::Shard(shard), me, gateway, share as u64);
            }
        }
    }

    /// Sends a commit to its groups.
    async fn commit(&self, context: &Context, authors: &Authors, commit: &Commit) -> Result<Ran> {
        Work::check_size(commit.work.values())?;
        let commands = commit.work.values().flat_map(|work| &work.commands);
        let options = WriteOptions::new(
            commands,
            Mode::Together,
            &mut TimeLimit::new(&self.planner, context),
        );
        let authors = Some(authors).filter(|authors| !authors.is_empty());
        let asked = |id| WriteOptions {
            authors,
            id,
            ..options
        };
        match commit.protocol() {
            Protocol::Check => {
                let of = |holds| {
                    if holds {
                        Ran::Replies(Replies::new())
                    } else {
                        Ran::Conflict
                    }
                };
                self.plans.hold(context, &commit.conditions).await.map(of)
            }
            Protocol::Write => self.writer.write_only(&commit.work, &asked(None)).await,
            Protocol::Shared(_) => self.writer.transact(commit, &asked(None)).await,
            Protocol::Own(id, below) => self.writer.transact(commit, &asked(Some((id, below)))).await,
        }
    }
}

/// The replies of the shards to a commit, or the result of all its jobs.
fn replies_of(ran: Result<Ran>) -> std::result::Result<Replies, Tried> {
    match ran.map_err(Tried::Error)? {
        Ran::Replies(replies) => Ok(replies),
        Ran::Conflict => Err(Tried::Changed),
        Ran::Failed(_, failed) => Err(Tried::Error(Error::Invalid(match failed.reply {
            Reply::Error(why) => why.trim_start_matches("ERR ").into(),
            other => format!("a shard has refused the commit with {other:?}"),
        }))),
    }
}
