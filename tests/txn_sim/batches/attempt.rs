//! One try of a batch: runs its jobs if they are computed, and commits them together.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use quorate_base::Error;
use quorate_base::events::Events;
use quorate_machine::{Command, Condition, Decision, Held, Publication, Read, Seen};
use quorate_txn::{Commit, Job, Outcome, Protocol, Ran, Scratch, Tried, Used};

use super::World;
use super::commits::{Replies, by_shard, unavailable};
use super::gateway::{Gateway, Ticket, recorded};
use super::ops::{Op, key, number_of, plan, shard_of};

/// The keys that a batch has read, by their numbers, each with its value and the condition that it is unchanged.
type Fetched = BTreeMap<usize, (Held, Condition)>;

fn read_of(n: usize) -> Read {
    Read::Values {
        keys: vec![key(n)],
        most: u64::MAX,
    }
}

fn value_in(seen: Seen) -> (Held, Condition) {
    match seen {
        Seen::Values {
            mut held,
            mut touched,
        } => (held.remove(0), touched.remove(0)),
        other => unreachable!("values are read as {other:?}"),
    }
}

/// The results of a batch whose outcome is unknown. Its id says nothing about the jobs that are not in its commit.
fn without_outcome(runs: Vec<Result<Ran, Tried>>, error: &Error) -> Vec<Tried> {
    let tried = |run: Result<Ran, Tried>| match run {
        Ok(Ran { failed: None, .. }) => Tried::Error(error.clone()),
        Ok(_) => Tried::Skipped,
        Err(tried) => tried,
    };
    runs.into_iter().map(tried).collect()
}

impl World {
    pub async fn fetch(self: &Rc<Self>, n: usize) -> Option<(Held, Condition)> {
        self.read(shard_of(&key(n)), &read_of(n)).await.map(value_in)
    }

    pub async fn attempt(self: &Rc<Self>, gateway: &Gateway, all: &mut [Ticket]) -> Vec<Tried> {
        let tried = match &*all {
            [Ticket { job, .. }] if job.plan.is_some() => self
                .commit_plan(gateway, job)
                .await
                .map(|outcome| vec![Tried::Ended(outcome)])
                .map_err(Tried::Error),
            [Ticket { job, .. }, ..] if job.plan.is_some() => self.merge(gateway, all).await,
            _ => self.compute(gateway, all).await,
        };
        let tried = tried.unwrap_or_else(|tried| vec![tried; all.len()]);
        for tried in &tried {
            self.count(match tried {
                Tried::Ended(_) => "tries that ended",
                Tried::Skipped => "tries skipped",
                Tried::Unfinished | Tried::NeedsAll => "tries unfinished",
                Tried::Changed => "tries with changed keys",
                Tried::Late(_) => "tries that were late",
                Tried::Error(error) if !error.is_definite() => "tries with unknown outcomes",
                Tried::Failed(_) | Tried::Error(_) => "tries refused",
            });
        }
        tried
    }

    /// Commits a job's plan as a transaction of its own.
    pub async fn commit_plan(self: &Rc<Self>, gateway: &Gateway, job: &Job) -> Result<Outcome, Error> {
        let work = &job.plan.as_ref().expect("a job with a plan").work;
        let committed = if job.number.is_none() && work.len() == 1 {
            self.write(gateway, work).await
        } else {
            let number = job
                .number
                .unwrap_or_else(|| gateway.number(self.some_coordinator()));
            self.transact(gateway, number, work, &[]).await
        };
        Ok(committed?.map_or(Outcome::Conflict, |replies| recorded(job, replies)))
    }

    /// Commits jobs that have plans. An error is the result of all of them.
    async fn merge(self: &Rc<Self>, gateway: &Gateway, all: &[Ticket]) -> Result<Vec<Tried>, Tried> {
        // A gateway plans a job again if it leaves. Here it keeps its plan.
        let mut jobs: Vec<Job> = all.iter().map(|ticket| ticket.job.clone()).collect();
        let commit = Commit::of_plans(jobs.iter_mut());
        let mut replies = self.commit(gateway, &commit, &all[0].job).await?;
        self.count("merged batches");
        let ended = |(at, ticket): (usize, &Ticket)| {
            Tried::Ended(recorded(&ticket.job, commit.take_share(at, &mut replies)))
        };
        Ok(all.iter().enumerate().map(ended).collect())
    }

    async fn commit(
        self: &Rc<Self>,
        gateway: &Gateway,
        commit: &Commit,
        first: &Job,
    ) -> Result<Replies, Tried> {
        if self.fault(self.profile.crash / 4) {
            return Err(Tried::Error(if self.chance(500) {
                Error::moved()
            } else {
                Error::OutOfMemory
            }));
        }
        let protocol = commit.protocol();
        self.count(match protocol {
            Protocol::Check => "commits by a check",
            Protocol::Write => "commits by one write",
            Protocol::Shared(None) => "commits without members",
            Protocol::Shared(Some(_)) => "commits with members",
            Protocol::Own(..) => "commits under a job's number",
        });
        let transact = |number| self.transact(gateway, number, &commit.work, &commit.members);
        let committed = match protocol {
            Protocol::Check => self.check(&commit.conditions).await,
            Protocol::Write => self.write(gateway, &commit.work).await,
            Protocol::Shared(group) => {
                transact(gateway.number(group.unwrap_or_else(|| self.some_coordinator()))).await
            }
            Protocol::Own(..) => transact(first.number.expect("the number of the only job")).await,
        };
        committed.map_err(Tried::Error)?.ok_or(Tried::Changed)
    }

    /// Reads, runs and commits computed jobs. An error is the result of all of them.
    async fn compute(self: &Rc<Self>, gateway: &Gateway, all: &mut [Ticket]) -> Result<Vec<Tried>, Tried> {
        if let Some(outcome) = self.look_up(&all[0].job) {
            return Ok(vec![Tried::Ended(outcome)]);
        }
        let mut fetched = self.fetch_all(gateway, all).await?;
        let mut scratch = Scratch::of(self.spare.take().unwrap_or_default(), self.now(), false);
        for (&n, (held, _)) in &fetched {
            scratch.hold(&key(n), held.clone());
        }
        let runs: Vec<_> = all
            .iter_mut()
            .map(|ticket| self.run_job(ticket, &mut scratch, &mut fetched))
            .collect();
        let touched: Vec<Condition> = fetched.into_values().map(|(_, condition)| condition).collect();
        let (mut commands, published) = scratch.commit();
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
        let commit = Commit::of_run(&ran, commands, &touched, &used, plan).expect("effects have a plan");
        let committed = if ran.is_empty() {
            Ok(Replies::new())
        } else {
            self.commit(gateway, &commit, ran[0].0).await
        };
        let mut replies = match committed {
            Err(Tried::Error(error)) if !error.is_definite() => return Ok(without_outcome(runs, &error)),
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
        let ended = |ran: Ran| Tried::Ended(Outcome::of(ran.replies, ran.failed));
        Ok(runs
            .into_iter()
            .map(|run| run.map_or_else(|tried| tried, ended))
            .collect())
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

    /// Runs a job after those before it. A key that a script finds is read from a replica, or else the job is unfinished.
    fn run_job(
        &self,
        ticket: &mut Ticket,
        scratch: &mut Scratch,
        fetched: &mut Fetched,
    ) -> Result<Ran, Tried> {
        let Job { request, keys, .. } = &mut ticket.job;
        if !scratch.may_run(&request.conditions) {
            return Err(Tried::Skipped);
        }
        if self.fault(self.profile.crash / 4) {
            return Err(Tried::Failed(Error::Invalid("the script was killed".into())));
        }
        let (effects, mut ops) = (RefCell::default(), ticket.ops.iter());
        let ran = scratch.run(&request.commands, request.strict, 0, &effects, |_, view| {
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
        });
        ran.ok_or(Tried::Unfinished)
    }
}
