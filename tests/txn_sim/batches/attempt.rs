//! One attempt of a job by itself, or of a batch, whose jobs are committed together.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use quorate_base::events::Events;
use quorate_base::{Error, RetryReason};
use quorate_machine::{Command, Condition, Decision, KeyContent, Publication, Read, Seen};
use quorate_txn::{Commit, Job, Outcome, Plan, Protocol, Ran, Route, Scratch, Transaction, Tried, Used};

use super::World;
use super::commits::{Ended, Replies, by_shard, unavailable};
use super::gateway::{Gateway, Ticket, recorded};
use super::ops::{Op, key, number_of, plan, shard_of};

/// The keys that a batch has read, by their numbers, each with its value and the condition that it is unchanged.
type Fetched = BTreeMap<usize, (KeyContent, Condition)>;

fn read_of(n: usize) -> Read {
    Read::Values {
        keys: vec![key(n)],
        most: u64::MAX,
    }
}

fn value_in(seen: Seen) -> (KeyContent, Condition) {
    match seen {
        Seen::Values {
            mut held,
            mut touched,
        } => (held.remove(0), touched.conditions.remove(0)),
        other => unreachable!("values are read as {other:?}"),
    }
}

/// The replies to a batch, or the result of all its jobs.
fn replies_of(ended: Result<Ended, Error>) -> Result<Replies, Tried> {
    match ended.map_err(Tried::Error)? {
        Ended::Replies(replies) => Ok(replies),
        Ended::Conflict => Err(Tried::Changed),
        Ended::Failed(_, failed) => unreachable!("effects have failed with {failed:?}"),
    }
}

fn tried_of(runs: Vec<Result<Ran, Tried>>, unknown: Option<&Error>) -> Vec<Tried> {
    let tried = |run| match run {
        Ok(ran) => Tried::of_run(ran, unknown),
        Err(tried) => tried,
    };
    runs.into_iter().map(tried).collect()
}

fn outcome_of(plan: &Plan, ended: Ended) -> Outcome {
    match ended {
        Ended::Replies(replies) => Outcome::Replies(plan.merge(&replies)),
        Ended::Conflict => Outcome::Conflict,
        Ended::Failed(shard, failed) => {
            let at = plan.command_at(shard, failed.at as usize);
            Outcome::Failed(at.expect("a command of the plan"), failed.reply)
        }
    }
}

impl World {
    pub async fn fetch(self: &Rc<Self>, n: usize) -> Option<(KeyContent, Condition)> {
        self.read(shard_of(&key(n)), &read_of(n)).await.map(value_in)
    }

    pub async fn attempt(self: &Rc<Self>, gateway: &Gateway, all: &mut [Ticket]) -> Vec<Tried> {
        let is_computed = all[0].job.is_computed();
        let tried = match all {
            _ if is_computed => self.compute(gateway, all).await,
            [one] => Ok(vec![
                self.attempt_plan(gateway, &mut one.job, Route::Commit).await,
            ]),
            _ => self.merge(gateway, all).await,
        };
        let tried = tried.unwrap_or_else(|tried| vec![tried; all.len()]);
        for tried in &tried {
            self.count(match tried {
                Tried::Ended(_) => "tries that ended",
                Tried::Skipped => "tries skipped",
                Tried::Unfinished | Tried::NeedsAll => "tries unfinished",
                Tried::Changed | Tried::KeepsChanging => "tries with changed keys",
                Tried::NeedsCoordinator => "tries that needed a coordinator",
                Tried::Late(_) => "tries that were late",
                Tried::Error(error) if !error.is_definite() => "tries with unknown outcomes",
                Tried::Failed(_) | Tried::Error(_) | Tried::NumberUsed => "tries refused",
            });
        }
        tried
    }

    /// Sends a job to the shards of its plan, without others.
    pub async fn attempt_plan(self: &Rc<Self>, gateway: &Gateway, job: &mut Job, route: Route) -> Tried {
        let mut plan = job.plan.take().expect("a job with a plan");
        let ended = match route {
            _ if self.fault(self.profile.crash / 4) => Err(Error::Again(RetryReason::Moved)),
            Route::Read | Route::Snapshot => match self.read_plan(&mut plan, route).await.transpose() {
                Some(ended) => ended,
                None if self.chance(300) => return Tried::Changed,
                None => return Tried::KeepsChanging,
            },
            _ => {
                let commit = Commit::of(&job.request, &mut plan);
                let strict = job.request.is_all_or_nothing();
                if route == Route::Write {
                    self.write(gateway, job.number, &commit, strict).await
                } else {
                    let number = job
                        .number
                        .unwrap_or_else(|| gateway.number(self.some_coordinator()));
                    self.transact(gateway, number, &commit, strict).await
                }
            }
        };
        Tried::of_own(ended.map(|ended| outcome_of(&plan, ended)))
    }

    /// Reads without locks. `None`: the keys have changed meanwhile. So short a run has few such changes, so some are made up.
    async fn read_plan(self: &Rc<Self>, plan: &mut Plan, route: Route) -> Result<Option<Ended>, Error> {
        let (work, is_snapshot) = (std::mem::take(&mut plan.work), route == Route::Snapshot);
        let Some((replies, unchanged)) = self.read_each(work, is_snapshot).await? else {
            return Ok(Some(Ended::Conflict));
        };
        if is_snapshot {
            if self.chance(300) || !self.hold(&unchanged).await? {
                return Ok(None);
            }
            self.count("snapshots read");
        }
        Ok(Some(Ended::Replies(replies)))
    }

    /// Commits jobs that have plans. An error is the result of all of them.
    async fn merge(self: &Rc<Self>, gateway: &Gateway, all: &mut [Ticket]) -> Result<Vec<Tried>, Tried> {
        let commit = Commit::of_plans(all.iter_mut().map(|ticket| &mut ticket.job));
        let mut replies = match self.commit(gateway, &commit, &all[0].job).await {
            Ok(Ended::Failed(shard, failed)) => {
                self.count("batches with a strict failure");
                return Ok(commit.after_failure(shard, &failed));
            }
            ended => replies_of(ended)?,
        };
        self.count("merged batches");
        let plans = all.iter().filter_map(|ticket| ticket.job.plan.as_ref());
        let ended = |(at, plan): (usize, &Plan)| {
            Tried::Ended(Outcome::Replies(plan.merge(&commit.take_share(at, &mut replies))))
        };
        Ok(plans.enumerate().map(ended).collect())
    }

    async fn commit(
        self: &Rc<Self>,
        gateway: &Gateway,
        commit: &Commit,
        first: &Job,
    ) -> Result<Ended, Error> {
        if self.fault(self.profile.crash / 4) {
            return Err(if self.chance(500) {
                Error::Again(RetryReason::Moved)
            } else {
                Error::OutOfMemory
            });
        }
        let protocol = commit.protocol();
        self.count(match protocol {
            Protocol::Check => "commits by a check",
            Protocol::Write
                if commit
                    .work
                    .values()
                    .any(|work| !work.terms.options.members().is_empty()) =>
            {
                "commits by one write with members"
            }
            Protocol::Write => "commits by one write",
            Protocol::Shared(None) => "commits without members",
            Protocol::Shared(Some(_)) => "commits with members",
            Protocol::Own(..) => "commits under a job's number",
        });
        let transact = |number| self.transact(gateway, number, commit, false);
        match protocol {
            Protocol::Check if self.hold(&commit.conditions).await? => Ok(Ended::Replies(Replies::new())),
            Protocol::Check => Ok(Ended::Conflict),
            Protocol::Write => self.write(gateway, None, commit, false).await,
            Protocol::Shared(group) => {
                transact(gateway.number(group.unwrap_or_else(|| self.some_coordinator()))).await
            }
            Protocol::Own(..) => transact(first.number.expect("the number of the only job")).await,
        }
    }

    /// Reads, runs and commits computed jobs. An error is the result of all of them.
    async fn compute(self: &Rc<Self>, gateway: &Gateway, all: &mut [Ticket]) -> Result<Vec<Tried>, Tried> {
        if let Some(outcome) = self.look_up(&all[0].job) {
            return Ok(vec![Tried::Ended(outcome)]);
        }
        let mut fetched = self.fetch_all(gateway, all).await?;
        let mut scratch = Scratch::of(self.spare.take().unwrap_or_default(), self.now(), false);
        if self.profile.has_feed {
            scratch.keep_apart();
        }
        for (&n, (held, _)) in &fetched {
            scratch.hold(&key(n), held.clone());
        }
        let runs: Vec<_> = all
            .iter_mut()
            .map(|ticket| self.run_job(ticket, &mut scratch, &mut fetched))
            .collect();
        let touched: Vec<Condition> = fetched.into_values().map(|(_, condition)| condition).collect();
        let ((mut commands, published), transactions) = (scratch.commit(), scratch.transactions());
        let used = Used::new(&touched, &commands, scratch.values(), shard_of);
        self.spare.set(
            scratch
                .into_values()
                .emptied(touched.iter().filter_map(Condition::key)),
        );
        let messages = Publication::messages(published, Events::from_code(0));
        if let Some(key) = touched[0].key().cloned().filter(|_| !messages.is_empty()) {
            commands.push(Command::Publish { key, messages });
        }
        let ran = all
            .iter()
            .zip(&runs)
            .filter_map(|(ticket, run)| Some((&ticket.job, run.as_ref().ok()?)));
        let ran: Vec<(&Job, &Ran)> = ran.collect();
        let commit = Commit::of_run(&ran, commands, &transactions, &touched.into(), &used, plan)?;
        let committed = if ran.is_empty() {
            Ok(Replies::new())
        } else {
            let ended = self.commit(gateway, &commit, ran[0].0).await;
            if let Ok(Ended::Failed(_, failed)) = &ended
                && let Some(used) = commit.used_numbers(failed)
            {
                self.count("batches with used numbers");
                return Ok(all
                    .iter()
                    .map(|ticket| Tried::of_used(&ticket.job, &used))
                    .collect());
            }
            replies_of(ended)
        };
        let mut replies = match committed {
            Err(Tried::Error(error)) if !error.is_definite() => return Ok(tried_of(runs, Some(&error))),
            committed => committed?,
        };
        if let Protocol::Own(..) = commit.protocol() {
            return Ok(vec![Tried::Ended(recorded(ran[0].0, replies))]);
        }
        if ran.len() > 1 {
            self.count("computed batches");
        }
        for (key, stamped) in used.stamped(&commit.stamps(&mut replies).unwrap_or_default()) {
            let (n, Some(stamped)) = (number_of(&key), stamped) else {
                continue;
            };
            let condition = Condition::Key {
                key,
                version: stamped.version,
            };
            gateway.recent.borrow_mut().insert(n, (stamped.held, condition));
        }
        Ok(tried_of(runs, None))
    }

    /// The outcome of an earlier copy, for a job that is about to use its own number.
    fn look_up(&self, job: &Job) -> Option<Outcome> {
        let number = job.number.filter(|_| job.has_own_txn)?;
        let group = self.group(number.coordinator);
        match group.machine.as_coordinator()?.decision(number.id)?.clone() {
            Decision::Commit { participants, .. } => Some(recorded(job, by_shard(participants))),
            Decision::Abort => None,
        }
    }

    /// Reads the keys of a batch. In its first try, the gateway may use values that it has kept.
    async fn fetch_all(self: &Rc<Self>, gateway: &Gateway, all: &[Ticket]) -> Result<Fetched, Tried> {
        let may_be_stale = all.iter().all(|ticket| ticket.job.conflicts == 0) && self.chance(400);
        let mut fetched = Fetched::new();
        for n in all
            .iter()
            .flat_map(|ticket| &ticket.job.keys)
            .map(|key| number_of(key))
        {
            if fetched.contains_key(&n) {
                continue;
            }
            let kept = gateway.recent.borrow().get(&n).filter(|_| may_be_stale).cloned();
            let value = match kept {
                Some(value) => value,
                None => self.fetch(n).await.ok_or_else(|| Tried::Late(unavailable()))?,
            };
            gateway.recent.borrow_mut().insert(n, value.clone());
            fetched.insert(n, value);
        }
        Ok(fetched)
    }

    /// Runs a job after those before it. A pipeline ends before a later transaction that fails or is unfinished.
    fn run_job(
        &self,
        ticket: &mut Ticket,
        scratch: &mut Scratch,
        fetched: &mut Fetched,
    ) -> Result<Ran, Tried> {
        if !scratch.may_run(&ticket.job.request.conditions) {
            return Err(Tried::Skipped);
        }
        if self.fault(self.profile.crash / 4) {
            return Err(Tried::Failed(Error::Invalid("the script was killed".into())));
        }
        let mut all = Ran::default();
        let transactions: Vec<_> = ticket.job.request.each_transaction().collect();
        for transaction in transactions {
            match self.run_transaction(ticket, transaction, scratch, fetched) {
                Some(ran) if ran.failed.is_none() => {
                    all.replies.extend(ran.replies);
                    all.written.extend(ran.written);
                }
                ran if all.replies.is_empty() => return ran.ok_or(Tried::Unfinished),
                _ => {
                    self.count("pipelines cut short");
                    break;
                }
            }
        }
        Ok(all)
    }

    /// A key that a script finds is read from a replica. `None` if that fails.
    fn run_transaction(
        &self,
        ticket: &mut Ticket,
        transaction: Transaction,
        scratch: &mut Scratch,
        fetched: &mut Fetched,
    ) -> Option<Ran> {
        let Transaction { commands, is_strict } = transaction;
        let Job { request, keys, .. } = &mut ticket.job;
        let (effects, mut ops) = (RefCell::default(), ticket.ops[commands.clone()].iter());
        scratch.run(&request.commands[commands], is_strict, 0, &effects, |_, view| {
            ops.next()?.run(self.profile.keys as usize, &mut |op| {
                if let Op::Append(n) = op
                    && !fetched.contains_key(&n)
                {
                    let found = key(n);
                    keys.push(found.clone());
                    let value = value_in(
                        self.chance(800)
                            .then(|| self.peek(shard_of(&found), &read_of(n)))?,
                    );
                    self.count("keys found");
                    view.hold(&found, value.0.clone());
                    fetched.insert(n, value);
                }
                let command = op.command(ticket.mark);
                let reply = command.run(view);
                effects.borrow_mut().note(&command, &reply, view);
                Some(reply)
            })
        })
    }
}
