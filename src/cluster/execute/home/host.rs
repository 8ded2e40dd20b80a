//! The home's side: runs the transactions that gateways send, offers the results, and commits them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use fail::fail_point;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout, timeout_at};

use crate::commit::numbering::{Numbered, UNKNOWN_KEPT};
use crate::execute::batch::{READ, TURN, for_a_while};
use crate::execute::fetching::Fresh;
use crate::execute::run::{Done, Results, Task};
use crate::execute::values::Values;
use crate::execute::{Execution, Known, Number, Outcome, Ran, WriteOptions};
use crate::node::Node;
use crate::rpc::home::{Guest, HomeReply, Offer, Offered};
use crate::rpc::traces;
use crate::rpc::work_time::time_for_commands;
use crate::visits::{Answer, Visit};
use quorate_base::limits::LARGE_BYTES;
use quorate_base::{Error, GroupId, Mutant, Result, mutant};
use quorate_machine::commands::Guard;
use quorate_machine::{Command, Condition, Mode};
use quorate_txn::{Optimistic, Plan, Work};

/// How often a batch runs before its transactions are returned to their gateways.
const TRIES_MAX: usize = 8;

/// The transactions of one visit, with their scripts.
struct Party {
    jobs: Vec<Hosted>,
    answer: Answer,
}

fn keys_of(parties: &[Party]) -> impl Iterator<Item = &Bytes> {
    parties
        .iter()
        .flat_map(|party| &party.jobs)
        .flat_map(|job| &job.keys)
}

/// A guest that is ready to run.
struct Hosted {
    request: Execution,
    keys: Vec<Bytes>,
    seed: u64,
    calls: Arc<Mutex<Calls>>,
}

/// The commands that a guest's scripts have called in the current run. If they are too many to be sent, the rest is only counted.
#[derive(Default)]
struct Calls {
    each: Vec<Vec<Bytes>>,
    bytes: usize,
}

/// A guard that allows everything, and records it.
fn recorder(calls: Arc<Mutex<Calls>>) -> Guard {
    Guard::new(move |call, _| {
        let mut calls = calls.lock();
        calls.bytes += call.iter().map(|word| word.len() + 8).sum::<usize>();
        if calls.bytes <= LARGE_BYTES {
            calls.each.push(call.to_vec());
        }
        Ok(())
    })
}

/// How a batch is committed.
enum Commit {
    /// It writes nothing, so its conditions are only checked.
    Check(Vec<Condition>),
    /// At this shard or coordinator, under this number.
    Write(Plan, GroupId, Arc<Numbered>),
}

/// What has become of one run of a batch.
enum Tried {
    /// The gateways are told this.
    Ended(HomeReply),
    /// A gateway has not accepted its offer, so the others need a new one.
    Declined,
    /// Nothing was committed, because one of these conditions doesn't hold any more. Also contains how long that took to find out.
    Changed(Vec<Condition>, Duration),
}

impl Node {
    /// Starts a task for each group of keys that gateways send transactions for, as long as the node runs.
    pub(crate) async fn receive_visits(self) {
        let visits = &self.node_state().visits;
        let mut tidied = Instant::now();
        loop {
            for group in timeout(UNKNOWN_KEPT, visits.new_groups())
                .await
                .unwrap_or_default()
            {
                quorate_host::spawn(self.clone().host(group));
            }
            if tidied.elapsed() >= UNKNOWN_KEPT {
                tidied = Instant::now();
                visits.forget_old();
            }
        }
    }

    /// Runs the batches on a group of keys until nobody waits.
    async fn host(self, group: Bytes) {
        loop {
            // Lets visits that have arrived enter.
            tokio::task::yield_now().await;
            let visits = self.node_state().visits.take(&group);
            if visits.is_empty() {
                return;
            }
            let began = Instant::now();
            for_a_while(self.clone().host_batch(group.clone(), visits)).await;
            self.node_state().visits.gather(began.elapsed()).await;
        }
    }

    async fn host_batch(self, group: Bytes, visits: Vec<Visit>) {
        // Transactions that can't leave their gateways need turns, too.
        let _turn = self.take_turn(&group, Instant::now() + TURN).await;
        let (mut parties, mut present) = (Vec::new(), Vec::new());
        for visit in visits {
            // Its gateway gives up before an offer arrives, and the batch would wait for it in vain.
            if visit.came.elapsed() > self.home_timeout() * 3 / 4 {
                // Fails if the gateway has gone.
                let _ = visit.answer.send(HomeReply::Dropped);
                continue;
            }
            parties.extend(self.admit(visit.guests, visit.answer));
            present.push(visit.presence);
        }
        // A home prevents conflicts, so nothing else shows that several gateways still use the keys.
        if parties.len() > 1 {
            self.renew_contention(self.contention().ending(keys_of(&parties)));
        }
        let (mut fresh, mut reply) = (Fresh::Turn, HomeReply::Dropped);
        for tried in 0..TRIES_MAX {
            if parties.is_empty() {
                return;
            }
            match self.try_hosted(&mut parties, fresh).await {
                Tried::Ended(ended) => {
                    reply = ended;
                    break;
                }
                Tried::Declined => {}
                Tried::Changed(touched, took) => {
                    // Plain writes are held back by now, so the second conflict is probably with a gateway that takes no turns.
                    if tried == 1 {
                        self.renew_contention(keys_of(&parties).cloned().collect());
                    }
                    fresh = Fresh::Newest;
                    self.reserve(&touched, took).await;
                }
            }
        }
        for party in parties {
            // Fails if the gateway has gone.
            let _ = party.answer.send(reply.clone());
        }
    }

    /// Finds the scripts of a visit. `None` if the gateway has to send them.
    fn admit(&self, guests: Vec<Guest>, answer: Answer) -> Option<Party> {
        let jobs = guests.into_iter().map(|guest| self.hosted(guest)).collect();
        match jobs {
            Some(jobs) => Some(Party { jobs, answer }),
            None => {
                // Fails if the gateway has gone.
                let _ = answer.send(HomeReply::NeedsScripts);
                None
            }
        }
    }

    fn hosted(&self, guest: Guest) -> Option<Hosted> {
        let calls = Arc::<Mutex<Calls>>::default();
        let complete = |(mut command, database): (Command, u16)| {
            if let Command::Eval(eval) = &mut command {
                eval.database = database;
                eval.guard = guest.is_guarded.then(|| recorder(Arc::clone(&calls)));
                match (&eval.function, &eval.body) {
                    (Some(_), _) => {}
                    (None, Some(body)) => self.scripts().learn_passing(&eval.sha, body),
                    (None, None) => eval.body = Some(self.scripts().find(&eval.sha)?),
                }
            }
            Some(command)
        };
        let request = Execution {
            commands: guest.commands.into_iter().map(complete).collect::<Option<_>>()?,
            strict: guest.strict,
            ..Execution::default()
        };
        Some(Hosted {
            request,
            keys: guest.keys,
            seed: guest.seed,
            calls,
        })
    }

    /// Runs a batch, offers it, and commits it. Only the parties that have accepted stay.
    async fn try_hosted(&self, parties: &mut Vec<Party>, fresh: Fresh) -> Tried {
        let began = Instant::now();
        let Ok(results) = self.run_hosted(parties, fresh).await else {
            return Tried::Ended(HomeReply::Dropped);
        };
        let Results {
            done,
            mut commands,
            messages,
            touched,
            used,
            took,
        } = results;
        let writes = commands.len();
        commands.extend(used.ask());
        let Ok(commit) = self.plan_commit(&commands, &touched) else {
            return Tried::Ended(HomeReply::Dropped);
        };
        fail_point!("home-ran", |_| std::process::abort());
        let are_accepted = self.offer(parties, done, &commit, took).await;
        if !are_accepted && !mutant::is(Mutant::HomeCommitsUnaccepted) {
            return Tried::Declined;
        }
        fail_point!("home-accepted", |_| std::process::abort());
        let before_commit = began.elapsed();
        let outcome = self.commit_hosted(commit, time_for_commands(&commands)).await;
        self.note_commit(&outcome, writes, &touched, used);
        let (count, whole) = (parties.len(), began.elapsed());
        tracing::debug!(
            count,
            ?took,
            ?before_commit,
            ?whole,
            "a batch of several gateways has ended"
        );
        match outcome {
            Ok(Outcome::Replies(_)) => {
                fail_point!("home-committed", |_| std::process::abort());
                self.publish_after_commit(messages).await;
                traces::command(b"batch", whole);
                Tried::Ended(HomeReply::Committed)
            }
            Ok(Outcome::Conflict) => Tried::Changed(touched, before_commit),
            Err(Error::Unknown { id, .. }) if !messages.is_empty() => {
                let node = self.clone();
                // The gateways may find it committed, and answer their clients.
                quorate_host::spawn(async move {
                    if node.wait_for(id, UNKNOWN_KEPT).await == Known::Committed {
                        node.publish_after_commit(messages).await;
                    }
                });
                Tried::Ended(HomeReply::Unknown)
            }
            Err(error) if !error.is_definite() => Tried::Ended(HomeReply::Unknown),
            Ok(Outcome::Failed(..)) | Err(_) => Tried::Ended(HomeReply::Dropped),
        }
    }

    async fn run_hosted(&self, parties: &[Party], fresh: Fresh) -> Result<Results> {
        let jobs: Vec<&Hosted> = parties.iter().flat_map(|party| &party.jobs).collect();
        let keys: BTreeSet<&Bytes> = keys_of(parties).collect();
        let keys: Vec<Bytes> = keys.into_iter().cloned().collect();
        let requests: Vec<&Execution> = jobs.iter().map(|job| &job.request).collect();
        let limit = Instant::now() + READ;
        let (values, libraries) = tokio::join!(
            Values::read(self, &keys, fresh, limit),
            self.libraries_for(requests.into_iter(), limit)
        );
        let task = |job: &&Hosted| Task {
            commands: job.request.commands.clone(),
            strict: job.request.strict,
            seed: job.seed,
            stop: Arc::default(),
            profile: self.node_state().profiles.of(&job.request.commands),
        };
        let tasks = jobs.iter().map(task).collect();
        self.run_together(tasks, values?, libraries?).await
    }

    fn plan_commit(&self, commands: &[Command], touched: &[Condition]) -> Result<Commit> {
        let conditions = Optimistic::conditions(&[], touched.to_vec());
        if commands.is_empty() {
            return Ok(Commit::Check(conditions));
        }
        let plan = self.plan_for(commands, &conditions).ok_or_else(Error::moved)?;
        Work::check_size(plan.work.values())?;
        let group = match plan.work.first_key_value() {
            Some((&shard, _)) if plan.work.len() == 1 => GroupId::Shard(shard),
            _ => self.coordinator_of(None, plan.work.keys().copied()),
        };
        Ok(Commit::Write(
            plan,
            group,
            Arc::new(self.numbering().begin(group)),
        ))
    }

    /// Makes each party its offer, and keeps those that accept in time. Returns whether all have.
    async fn offer(
        &self,
        parties: &mut Vec<Party>,
        done: Vec<(Done, Vec<Bytes>)>,
        commit: &Commit,
        took: Duration,
    ) -> bool {
        let number = match commit {
            Commit::Check(_) => None,
            Commit::Write(.., number) => Some(number),
        };
        // The others wait no longer than this for a gateway that has failed.
        let limit = Instant::now() + Duration::from_millis(self.config().timeouts.election_min_ms / 2);
        let (count, mut done) = (parties.len(), done.into_iter());
        let offered = parties.drain(..).map(|Party { mut jobs, answer }| {
            let (reply, accepts) = match results_of(&mut jobs, &mut done) {
                Some(results) => {
                    let (ticket, accepts) = self.node_state().visits.open(number.cloned());
                    let offer = Offer {
                        ticket,
                        txn: number.map(|number| number.id),
                        results,
                        ran_us: u64::try_from(took.as_micros()).unwrap_or(u64::MAX),
                    };
                    (HomeReply::Offer(offer), Some(accepts))
                }
                None => (HomeReply::Dropped, None),
            };
            let accepts = answer.send(reply).ok().and(accepts);
            async move {
                let answer = timeout_at(limit, accepts?).await.ok()?.ok()?;
                Some(Party { jobs, answer })
            }
        });
        let offered = join_all(offered);
        parties.extend(offered.await.into_iter().flatten());
        parties.len() == count
    }

    /// Sends the commit once. `more` is the time that its commands need.
    async fn commit_hosted(&self, commit: Commit, more: Duration) -> Result<Outcome> {
        let (mut plan, group, number) = match commit {
            Commit::Check(conditions) if self.hold(&conditions).await? => {
                return Ok(Outcome::Replies(Vec::new()));
            }
            Commit::Check(_) => return Ok(Outcome::Conflict),
            Commit::Write(plan, group, number) => (plan, group, Number::Shared(number)),
        };
        let asked = WriteOptions {
            id: None,
            mode: Mode::Together,
            more,
            deadline: Instant::now() + self.request_timeout() + more,
        };
        let ran = match group {
            GroupId::Shard(shard) => {
                let work = plan.work.remove(&shard).unwrap_or_default();
                self.write_as(work, asked, group, number).await?.of_plan(shard)?
            }
            GroupId::Coordinator(_) => self.transact_as(&plan.work, asked, group, number).await?,
        };
        Ok(match ran {
            Ran::Replies(replies) => Outcome::Replies(plan.merge(&replies)),
            Ran::Conflict => Outcome::Conflict,
            Ran::Failed(_, failed) => Outcome::Failed(0, failed.reply),
        })
    }
}

/// Takes the results of a party's transactions from those of its batch. `None` if they are too large to be sent.
fn results_of(
    jobs: &mut [Hosted],
    done: &mut impl Iterator<Item = (Done, Vec<Bytes>)>,
) -> Option<Vec<Option<Offered>>> {
    let mut bytes = 0;
    let result = |(job, (done, found)): (&mut Hosted, (Done, Vec<Bytes>))| {
        // The next run reads what the scripts have found together with the other keys.
        job.keys.extend(found);
        let calls = std::mem::take(&mut *job.calls.lock());
        let Done::Ran(ran) = done else {
            return None;
        };
        let offered = Offered {
            messages: Vec::new(),
            replies: ran.replies,
            failed: ran.failed,
            calls: calls.each,
        };
        bytes += offered.weight() + calls.bytes;
        Some(offered)
    };
    let results = jobs.iter_mut().zip(done).map(result).collect();
    (bytes <= LARGE_BYTES).then_some(results)
}
