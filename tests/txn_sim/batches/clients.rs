//! Clients. Each is a connection that sends one job after another, and may send copies of a numbered job through several gateways.

use std::rc::Rc;

use quorate_base::{Error, GroupId, Millis, RequestId, Result};
use quorate_machine::{Body, Decision, Request, Response};
use quorate_txn::{Execution, Job, Number, Outcome, Sending, Transaction};

use super::commits::by_shard;
use super::gateway::recorded;
use super::history::is_final;
use super::ops::{Op, plan, text_in};
use super::tasks::Slot;
use super::{COORDINATORS, SHARDS, World};

/// The number of jobs of all clients together.
const JOBS: u64 = 12;

impl World {
    pub async fn client(self: &Rc<Self>) {
        let (session, marks) = (u128::from(self.unique()) << 72, self.chance(600));
        for seq in 0..JOBS / self.profile.clients {
            self.tasks.sleep(self.below(6)).await;
            let number = self.chance(self.profile.numbered).then(|| Number {
                id: RequestId { session, seq },
                below: if self.chance(500) { seq } else { 0 },
                // Most numbers select the first one, so that they meet in batches.
                coordinator: GroupId::Coordinator(
                    self.below(2 * u64::from(COORDINATORS)).saturating_sub(3) as u16
                ),
                may_have_copies: true,
            });
            let (mut job, ops, mark) = self.some_job(number).await;
            if marks && number.is_some() {
                if self.submit_first(&job, &ops, mark).await {
                    continue;
                }
                job.request.sending = Sending::Repeat;
                job = Job::new(job.request, number);
            }
            let slot = self.tasks.slot();
            for _ in 0..if number.is_some() { 4 } else { 1 } {
                self.submit(&job, &ops, mark, &slot);
                let is_hasty = number.is_some() && self.chance(300);
                let patience = if is_hasty {
                    self.below(12)
                } else {
                    2 * self.profile.timeout
                };
                if self.tasks.wait(&slot, patience).await == Some(true)
                    || self.chance(250) && self.withdraw(&job, mark).await
                {
                    break;
                }
            }
        }
        self.clients.set(self.clients.get() - 1);
    }

    /// The commands of one transaction. Only the first one may fail.
    fn some_ops(&self, is_strict: bool) -> Vec<Op> {
        let key = || self.below(self.profile.keys) as usize;
        let first = key();
        let mut ops = match (self.chance(self.profile.scripted), self.below(4)) {
            (false, _) if self.chance(if is_strict { 700 } else { 80 }) => {
                vec![Op::Probe(first), Op::Append(first)]
            }
            (false, _) => vec![Op::Append(first)],
            (true, 0) if !is_strict => vec![Op::Look(first)],
            (true, 2..) if !is_strict => vec![Op::Find(first)],
            (true, _) => vec![Op::Fickle(first)],
        };
        for _ in 0..self.below(5).div_ceil(2) {
            ops.push(if self.chance(600) {
                Op::Append(key())
            } else {
                Op::Get(key())
            });
        }
        if ops[0] != Op::Look(first) && self.chance(300) {
            ops.push(Op::Publish(first));
        }
        ops
    }

    /// Makes `ops` the first transaction of a pipeline, and adds others. They publish nothing, so that a job has at most one message.
    fn add_transactions(&self, ops: &mut Vec<Op>, is_strict: bool) -> Vec<Transaction> {
        self.count("pipelines of transactions");
        let commands = 0..ops.len();
        let mut all = vec![Transaction { commands, is_strict }];
        for _ in 0..=self.below(2) {
            let (first, is_strict) = (ops.len(), self.chance(self.profile.strict));
            let more = self.some_ops(is_strict).into_iter();
            ops.extend(more.filter(|op| !matches!(op, Op::Publish(_))).take(2));
            let commands = first..ops.len();
            all.push(Transaction { commands, is_strict });
        }
        all
    }

    /// Draws a job, reads the key that it watches, and adds it to the history.
    async fn some_job(self: &Rc<Self>, number: Option<Number>) -> (Job, Rc<[Op]>, u8) {
        let strict = self.chance(self.profile.strict);
        let (mut ops, mut watched, mut conditions) = (self.some_ops(strict), None, Vec::new());
        if number.is_none() && !strict && self.chance(100) {
            ops = [(); 3]
                .map(|()| Op::Get(self.below(self.profile.keys) as usize))
                .into();
        }
        let n = self.below(self.profile.keys) as usize;
        if self.chance(self.profile.watching)
            && let Some((held, condition)) = self.fetch(n).await
        {
            watched = Some((n, held.map_or(0, |(value, _)| text_in(&value).len())));
            conditions.push(condition);
        }
        let is_pipeline =
            number.is_none() && watched.is_none() && self.chance(if strict { 250 } else { 500 });
        let mut transactions = Vec::new();
        if is_pipeline && (strict || self.chance(300)) {
            transactions = self.add_transactions(&mut ops, strict);
        }
        let (ops, mark) = (Rc::<[Op]>::from(ops), self.history.borrow().next_mark());
        // Not from the request, whose division into transactions is under test.
        let whole = |commands| Transaction {
            commands,
            is_strict: strict,
        };
        let meant = match &transactions[..] {
            [] if is_pipeline => (0..ops.len()).map(|at| whole(at..at + 1)).collect(),
            [] => vec![whole(0..ops.len())],
            all => all.to_vec(),
        };
        self.note(|| format!("job {mark} is {ops:?} in {meant:?}, watches {watched:?}, {number:?}"));
        self.history
            .borrow_mut()
            .begin(ops.clone(), meant, watched, number, self.unique());
        let request = Execution {
            commands: ops.iter().map(|op| op.command(mark)).collect(),
            conditions,
            id: number.map(|number| (number.id, number.below)),
            exec: !is_pipeline,
            strict: strict && !is_pipeline,
            is_pipeline,
            transactions,
            ..Execution::default()
        };
        let plan = plan(&request.commands, &request.conditions);
        if is_pipeline && plan.is_some_and(|plan| plan.work.len() > 1) {
            self.count("pipelines over shards");
        }
        (Job::new(request, number), ops, mark)
    }

    /// Sends the first copy of a numbered job as such. Returns whether it has got a final answer. One that comes later doesn't count.
    async fn submit_first(self: &Rc<Self>, job: &Job, ops: &Rc<[Op]>, mark: u8) -> bool {
        self.history.borrow_mut().add_copy(mark);
        let (mut request, mut number) = (job.request.clone(), job.number.expect("a number"));
        (request.sending, number.may_have_copies) = (Sending::First, false);
        let (gateway, ops, slot) = (self.some_gateway(), ops.clone(), self.tasks.slot());
        let answer = slot.clone();
        self.send(move |world| {
            world.spawn(&gateway.process.clone(), async move |world| {
                let result = world
                    .serve(&gateway, Job::new(request, Some(number)), ops, mark)
                    .await;
                world.reply(answer, result);
            });
        });
        let patience = if self.chance(400) {
            self.below(30)
        } else {
            2 * self.profile.timeout
        };
        let result = self.tasks.wait(&slot, patience).await.filter(is_final);
        result.map(|result| self.hear(mark, result)).is_some()
    }

    /// Sends a copy of a job to some gateway. The slot gets whether its answer is final.
    fn submit(self: &Rc<Self>, job: &Job, ops: &Rc<[Op]>, mark: u8, slot: &Slot<bool>) {
        if self.history.borrow_mut().add_copy(mark) > 1 {
            self.count("copies sent");
        }
        let (gateway, job, ops, slot) = (self.some_gateway(), job.clone(), ops.clone(), slot.clone());
        self.send(move |world| {
            world.spawn(&gateway.process.clone(), async move |world| {
                let is_numbered = job.number.is_some();
                let result = world.serve(&gateway, job, ops, mark).await;
                if let (Err(Error::Unknown { id, .. }), false) = (result.clone(), is_numbered) {
                    world.spawn(&world.outside, async move |world| {
                        world.ask_status(id, mark).await;
                    });
                }
                world.reply(slot, is_final(&result));
                world.hear(mark, result);
            });
        });
    }

    /// Asks for the outcome of a numbered job, and aborts it if it has none. Returns whether the log has told it.
    async fn withdraw(self: &Rc<Self>, job: &Job, mark: u8) -> bool {
        let Some(number) = job.number else { return false };
        match self.close_shortcut(job).await {
            Ok(None) => {}
            Ok(Some(recorded)) => {
                self.hear(mark, Ok(recorded));
                return true;
            }
            Err(_) => return false,
        }
        let request = Request {
            id: Some(number.id),
            ..Request::anonymous(Body::Withdraw)
        };
        let until = self.now() + self.profile.timeout;
        let is_decision = |response: &Response| matches!(response, Response::Decision(_));
        let result = match self.ask(number.coordinator, request, until, is_decision).await {
            Some(Response::Decision(Decision::Commit { participants, .. })) => {
                Ok(recorded(job, by_shard(participants)))
            }
            Some(_) => Err(Error::Aborted("it is withdrawn".into())),
            None => return false,
        };
        self.count("outcomes asked for");
        self.hear(mark, result);
        true
    }

    /// Asks for the outcome under the id that a gateway has told the client of a job without a number.
    async fn ask_status(self: &Rc<Self>, id: RequestId, mark: u8) {
        let group = self.groups[usize::from(id.session as u8)].borrow().id;
        let request = Request {
            id: Some(id),
            ..Request::anonymous(Body::Withdraw)
        };
        let is_decided = |response: &Response| !matches!(response, Response::Staged(_));
        // A forwarded job may have been recorded by a shard instead.
        let shards = (0..SHARDS)
            .map(GroupId::Shard)
            .filter(|_| matches!(group, GroupId::Coordinator(_)));
        for shard in shards {
            if let Some(Response::Replies(_)) = self.ask(shard, request.clone(), Millis::MAX, |_| true).await
            {
                return self.history.borrow_mut().confirm(mark);
            }
        }
        match self.ask(group, request, Millis::MAX, is_decided).await {
            Some(Response::Replies(_) | Response::Decision(Decision::Commit { .. })) => {
                self.count("unknown outcomes that were commits");
                self.history.borrow_mut().confirm(mark);
            }
            other => self.hear(mark, Err(Error::Aborted(format!("{other:?}")))),
        }
    }

    /// Notes an answer. It counts even if it is lost on its way, since it might have arrived.
    fn hear(&self, mark: u8, result: Result<Outcome>) {
        self.note(|| format!("job {mark} is answered {result:?}"));
        self.count(match &result {
            Ok(Outcome::Replies(_)) => "answers with replies",
            Ok(Outcome::Conflict) => "conflicts",
            Ok(Outcome::Failed(..)) => "strict failures",
            Err(error) if error.is_definite() => "definite errors",
            Err(_) => "unknown outcomes",
        });
        self.history.borrow_mut().answer(mark, result, self.unique());
    }
}
