//! Simulated gateways, which work like `src/cluster/data_plane/executor/mod.rs`. They number requests, send `Begin` to the next leader if there
//! is no answer, finally have an unanswered transaction aborted in the log, and repeat a single shard's request under its id.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_base::mutant::{self, Mutant};
use quorate_base::{GroupId, Reply, RequestId, TxnId, gateway_of};
use quorate_machine::keyspace::Value;
use quorate_machine::{
    Body, Condition, Decide, Decision, Mode, Read, ReadOutcome, Refusal, Request, RequestOption, Response,
    Seen,
};
use quorate_txn::{Answer, Txn};

use super::checks::check;
use super::message::{Decider, Message, OpId, Waiter};
use super::numbers::{SESSIONS_PER_GATEWAY, clients_session};
use super::op::{Observed, Op, Outcome, State};
use super::workload::Kind;
use super::world::World;

/// How many operations may run at the same time.
const OPEN_MAX: usize = 6;

/// The replies in a coordinator's record, by shard.
pub fn by_shard(participants: &[(GroupId, Vec<Reply>)]) -> BTreeMap<u16, Vec<Reply>> {
    let of_shard = |(group, replies): &(GroupId, Vec<Reply>)| match group {
        GroupId::Shard(n) => Some((*n, replies.clone())),
        GroupId::Coordinator(_) => None,
    };
    participants.iter().filter_map(of_shard).collect()
}

impl World {
    /// The coordinator group of a transaction, which its session determines.
    pub fn coordinator_of(&self, txn: TxnId) -> GroupId {
        if let Some((_, group)) = gateway_of(txn.session) {
            return group;
        }
        let place =
            usize::try_from(txn.session / u128::from(SESSIONS_PER_GATEWAY)).expect("a gateway's place");
        self.coordinators[place % self.coordinators.len()].group
    }

    pub fn start_op(&mut self) {
        let open = self.ops.iter().filter(|op| op.is_open()).count();
        if self.ops.len() >= self.profile.ops || open >= OPEN_MAX {
            return;
        }
        let gateway = self.rng.index(self.gateways.len());
        let kind = if self.profile.numbered && self.rng.per_mille(400) {
            Kind::Numbered
        } else if self.profile.moves_slots && self.rng.per_mille(150) {
            Kind::Call
        } else if self.profile.locks && self.rng.per_mille(500) {
            [Kind::Lock, Kind::Fenced][self.rng.index(2)]
        } else {
            Kind::some(self.profile.focus, &mut self.rng)
        };
        let mut op = Op::new(kind, gateway);
        op.draw(self.ops.len(), self.keys, self.now, &mut self.rng);
        self.draw_locks(&mut op);
        self.enter(op);
    }

    fn enter(&mut self, op: Op) {
        let number = self.ops.len();
        self.note(|| format!("op {number}: {op:?}"));
        self.ops.push(op);
    }

    pub fn poke_some_op(&mut self) {
        if !self.ops.is_empty() {
            // Prefer recent operations, since older ones are mostly finished.
            let last = self.ops.len().min(8);
            let op = self.ops.len() - 1 - self.rng.index(last);
            self.poke(op);
        }
    }

    pub fn poke_all_ops(&mut self) {
        for op in 0..self.ops.len() {
            self.poke(op);
        }
    }

    fn poke(&mut self, op: OpId) {
        if !self.ops[op].is_open() {
            return;
        }
        let now = self.clock();
        let numbered = self.ops[op].kind == Kind::Numbered && self.ops[op].id.is_some();
        if numbered && !self.healing && self.ops[op].state != State::Reading && self.rng.per_mille(250) {
            return self.send_again(op);
        }
        match self.ops[op].state {
            State::Reading => self.read_next(op),
            State::Checking => self.check_next(op),
            State::Asking if now > self.ops[op].deadline || self.rng.per_mille(60) => self.settle(op),
            State::Asking if self.rng.per_mille(300) => {
                self.ops[op].asks += 1;
                self.ask(op);
            }
            State::Asking | State::Over(_) | State::Abandoned => {}
            State::Settling | State::Running if !self.healing && self.rng.per_mille(30) => {
                self.note(|| format!("op {op} is abandoned"));
                self.ops[op].state = State::Abandoned;
            }
            State::Settling => self.settle(op),
            State::Running if self.ops[op].kind == Kind::Call => self.call(op),
            State::Running => self.run_again(op),
        }
    }

    /// Reads a key from its leader's memory. The flag says whether the read ignored a lock of a transaction that was
    /// prepared after the read had begun. `None`: a lock is in the way, or an expiry must be logged first.
    fn read_key(&mut self, op: OpId, at: usize, conditions: Vec<Condition>) -> Option<(Seen, bool)> {
        let key = self.ops[op].to_read[at].clone();
        let moment = self.moment();
        let log = &mut self.shards[self.model.shard_of(&key)];
        // As if some client watched the key, so that the leader renews conditions on it.
        log.machine.watch(&mut Read::Run {
            commands: vec![quorate_machine::Command::Exists {
                keys: vec![key.clone()],
            }],
            terms: RequestOption::Watch.into(),
            seed: 0,
            versions: true,
            misses: false,
        });
        let mut read = if conditions.is_empty() {
            let (keys, most) = (vec![key], u64::MAX);
            Read::Values { keys, most }
        } else {
            Read::Run {
                commands: Vec::new(),
                terms: conditions.into(),
                seed: 0,
                versions: true,
                misses: false,
            }
        };
        log.machine.watch(&mut read);
        let (group, now) = (log.group, log.clock(self.now));
        let begun = *self.ops[op].read_begun.get_or_insert((log.index(), moment));
        // Other reads lead to writes, which the model checks against the current value, so they wait for all locks.
        let passes = self.ops[op].kind.reads_memory_only() || self.ops[op].kind.is_snapshot();
        let asked = if passes { begun.0 } else { u64::MAX };
        match log.machine.read(&read, now, asked) {
            ReadOutcome::Ready(Seen::Moved | Seen::WatchInDoubt) => {
                self.stats.add("reads of moving keys");
                None
            }
            ReadOutcome::Ready(seen) => {
                let passed = log.machine.read(&read, now, u64::MAX) == ReadOutcome::Locked;
                if passed {
                    self.stats.add("reads that passed a later lock");
                }
                self.ops[op].invoked = begun.1;
                self.ops[op].read_begun = None;
                Some((seen, passed))
            }
            ReadOutcome::Locked => {
                self.stats.add("reads that met a lock");
                None
            }
            ReadOutcome::Expired => {
                self.stats.add("expiries logged for a read");
                self.propose(group, Request::anonymous(Body::Sweep), Waiter::Nobody);
                None
            }
        }
    }

    fn read_next(&mut self, op: OpId) {
        let at = self.ops[op].seen.len();
        if at < self.ops[op].to_read.len() {
            let Some((seen, passed)) = self.read_key(op, at, Vec::new()) else {
                return;
            };
            let key = self.ops[op].to_read[at].clone();
            let mut look = observed(&seen);
            if !passed {
                look.generation = self.check_read(op, &key, &look);
            }
            self.ops[op].seen.insert(key, look);
            // A read-only operation ends here.
            self.ops[op].returned = self.moment();
            return;
        }
        match self.ops[op].kind {
            kind if kind.is_snapshot() => self.ops[op].state = State::Checking,
            kind if kind.reads_memory_only() => {
                self.stats.add("looks");
                self.ops[op].state = State::Over(Outcome::Done);
            }
            Kind::Call => self.call(op),
            _ => self.launch(op),
        }
    }

    /// Second round of a snapshot read: checks whether anything has changed since the first round.
    fn check_next(&mut self, op: OpId) {
        let at = self.ops[op].asks as usize;
        let Some(key) = self.ops[op].to_read.get(at).cloned() else {
            self.check_snapshot(op);
            self.stats.add("snapshots read");
            self.ops[op].state = State::Over(Outcome::Done);
            return;
        };
        let touched = self.ops[op].seen[&key].touched.clone();
        match self.read_key(op, at, vec![touched]) {
            None => {}
            Some((Seen::Conflict, _)) => {
                self.ops[op].seen.clear();
                self.ops[op].asks = 0;
                self.ops[op].state = State::Reading;
            }
            Some(_) => self.ops[op].asks += 1,
        }
    }

    /// Assigns a number and sends the operation.
    fn launch(&mut self, op: OpId) {
        let (now, seed, moment) = (self.clock(), self.rng.next(), self.moment());
        self.ops[op].conclude(op, self.keys, &mut self.rng);
        let gateway = self.ops[op].gateway;
        self.ops[op].spread(self.keys, &self.gateways[gateway].placing, now, seed);
        let numbered = self.ops[op].kind == Kind::Numbered;
        let session = if numbered {
            clients_session(op)
        } else {
            u128::from(self.gateways[gateway].session)
        };
        let clients = numbered.then_some((RequestId { session, seq: 1 }, 1));
        let (group, state) = match self.ops[op].only_shard(clients) {
            Some(shard) => (shard, State::Running),
            None => (self.coordinator_of(TxnId { session, seq: 0 }), State::Asking),
        };
        let (id, below) = clients.unwrap_or_else(|| self.gateways[gateway].number(group));
        self.records.ops.insert(id, op);
        let timeout = self.profile.timeout;
        let launched = &mut self.ops[op];
        launched.id = Some(id);
        (launched.below, launched.group, launched.state) = (below, group, state);
        (launched.started, launched.deadline) = (now, now + timeout);
        launched.asks = if numbered { launched.asks + 1 } else { 1 };
        launched.invoked = moment;
        match state {
            State::Running => self.run_again(op),
            _ => self.ask(op),
        }
    }

    /// The client sends a numbered operation again, through any gateway, which reads the keys again.
    fn send_again(&mut self, op: OpId) {
        let gateway = self.rng.index(self.gateways.len());
        self.note(|| format!("op {op} is sent again, through gateway {gateway}"));
        self.stats.add("numbered operations sent again");
        let mut copy = self.ops[op].clone();
        copy.copies.clear();
        copy.executed = None;
        let again = &mut self.ops[op];
        again.copies.push(copy);
        (again.gateway, again.state) = (gateway, State::Reading);
        again.seen.clear();
    }

    fn number_of(&self, op: OpId) -> RequestId {
        self.ops[op].id.expect("it has been launched")
    }

    fn ask(&mut self, op: OpId) {
        let (id, asked) = (self.number_of(op), &self.ops[op]);
        let txn = Box::new(Txn {
            id,
            below: asked.below,
            started: asked.started,
            deadline: asked.deadline,
            parts: asked.parts.clone(),
            strict: asked.strict,
            members: Vec::new(),
        });
        let ask = asked.asks;
        self.send(Message::Begin { op, ask, txn });
    }

    fn settle(&mut self, op: OpId) {
        let (txn, deadline) = (self.number_of(op), self.ops[op].deadline);
        self.ops[op].state = State::Settling;
        self.send(Message::Decide {
            by: Decider::Gateway(op),
            below: self.ops[op].below,
            decide: Box::new(Decide {
                txn,
                deadline,
                decision: Decision::Abort,
                refused: None,
                acknowledged: false,
            }),
        });
    }

    pub fn run_again(&mut self, op: OpId) {
        let (id, running) = (self.number_of(op), &self.ops[op]);
        let [part] = &running.parts[..] else {
            unreachable!("only what concerns one shard is run there");
        };
        let request = Box::new(Request {
            id: Some(id),
            below: running.below,
            deadline: running.deadline,
            body: Body::Run {
                commands: part.commands.to_vec(),
                terms: part.terms.clone(),
                mode: if running.strict {
                    Mode::Strict
                } else {
                    Mode::Together
                },
            },
        });
        let shard = part.shard;
        self.send(Message::Run { op, shard, request });
    }

    pub fn hear_answer(&mut self, op: OpId, ask: u32, answer: &Answer) {
        if self.ops[op].state != State::Asking || self.ops[op].asks != ask {
            return;
        }
        let alone = ask == 1 && self.ops[op].kind != Kind::Numbered;
        let believes = alone || mutant::is(Mutant::NoBelievedAfterAskingTwice);
        match answer {
            Answer::Committed(participants) => self.done(op, &by_shard(participants)),
            // Another copy of the request may still reach some leader, so only a record in the log proves that nothing happened.
            Answer::Again(_) if self.ops[op].kind == Kind::Numbered => {
                self.learn_placing(op);
                self.send_again(op);
            }
            Answer::Conflict | Answer::Aborted(_) | Answer::Failed(..) | Answer::Again(_) if !believes => {
                self.settle(op);
            }
            Answer::Again(_) => self.plan_again(op),
            Answer::Conflict => {
                self.stats.add("conflicts");
                self.over(op, Outcome::Nothing);
            }
            Answer::Failed(shard, failed) => {
                self.check_failure(op, *shard, failed);
                self.stats.add("roll-backs over shards");
                self.over(op, Outcome::Nothing);
            }
            Answer::Aborted(_) => {
                self.stats.add("aborts");
                self.over(op, Outcome::Nothing);
            }
        }
    }

    pub fn hear_response(&mut self, op: OpId, response: &Response) {
        if self.ops[op].kind == Kind::Call && !self.ends_call(op, response) {
            return;
        }
        match (self.ops[op].state, response) {
            (State::Over(_) | State::Abandoned, _) => return,
            // The answer to an earlier copy.
            (State::Reading | State::Asking, _) if self.ops[op].kind == Kind::Numbered => return,
            (State::Running, Response::Replies(replies)) => {
                let GroupId::Shard(shard) = self.ops[op].group else {
                    unreachable!("only a shard runs requests");
                };
                self.done(op, &BTreeMap::from([(shard, replies.clone())]));
            }
            (State::Settling, Response::Decision(Decision::Commit { participants, .. })) => {
                self.done(op, &by_shard(participants));
            }
            (State::Running, Response::Failed(failed)) => {
                self.check_failure(op, self.ops[op].group, failed);
                self.stats.add("roll-backs on one shard");
                self.over(op, Outcome::Nothing);
            }
            (State::Running, Response::Refused(Refusal::Again(_))) => self.plan_again(op),
            (State::Running, Response::Conflict | Response::Refused(Refusal::Deadline))
            | (State::Settling, Response::Decision(Decision::Abort)) => self.over(op, Outcome::Nothing),
            // The log can't decide yet. The gateway will ask again.
            (State::Settling, Response::Staged(_)) => self.stats.add("settled too early"),
            (state, response) => check(false, "answers", || {
                format!("op {op} in {state:?} receives {response:?}")
            }),
        }
        self.stats.add("single requests or settled");
    }

    fn done(&mut self, op: OpId, replies: &BTreeMap<u16, Vec<Reply>>) {
        let replies = self.ops[op].merge(replies);
        self.over(op, Outcome::Done);
        self.check_replies(op, &replies);
        self.ops[op].told = Some(replies);
    }

    fn over(&mut self, op: OpId, outcome: Outcome) {
        self.note(|| format!("op {op} ends with {outcome:?}"));
        let (id, moment) = (self.number_of(op), self.moment());
        let over = &mut self.ops[op];
        check(over.happened() == (outcome == Outcome::Done), "outcomes", || {
            format!("op {op} ({id}) ends with {outcome:?}, but the log says otherwise")
        });
        (over.state, over.returned) = (State::Over(outcome), moment);
        let gateway = &mut self.gateways[over.gateway];
        if gateway.session_with(over.group) == id.session
            && let Some(open) = gateway.open.get_mut(&over.group)
        {
            open.remove(&id.seq);
        }
        if outcome == Outcome::Nothing && self.ops[op].retries > 0 {
            self.start_anew(op);
        }
    }

    /// The gateway looks at the newest cluster map.
    pub fn learn_placing(&mut self, op: OpId) {
        self.stats.add("requests for moved keys");
        let gateway = self.ops[op].gateway;
        self.gateways[gateway].placing = self.moves.placing.clone();
    }

    /// A shard doesn't have the operation's keys any more, so nothing has happened. The product's gateway plans it again, which here is
    /// left to the client.
    fn plan_again(&mut self, op: OpId) {
        self.learn_placing(op);
        self.over(op, Outcome::Nothing);
    }

    /// The client tries again under a new number, and reads the keys again.
    fn start_anew(&mut self, op: OpId) {
        let before = &self.ops[op];
        let mut again = Op::new(before.kind, before.gateway);
        again.to_read.clone_from(&before.to_read);
        again.watches = before.watches;
        again.strict = before.strict;
        again.retries = before.retries - 1;
        if again.to_read.is_empty() {
            again.commands.clone_from(&before.commands);
        }
        self.stats.add("retries");
        self.enter(again);
    }

    /// Ends a gateway's process and starts another one in its place.
    pub fn kill_some_gateway(&mut self) {
        let place = self.rng.index(self.gateways.len());
        for op in 0..self.ops.len() {
            let held = &self.ops[op];
            if held.gateway != place || !held.is_open() {
                continue;
            }
            if held.kind == Kind::Numbered && held.id.is_some() {
                self.send_again(op);
            } else if held.kind != Kind::Call {
                self.ops[op].state = State::Abandoned;
            }
        }
        let gateway = &mut self.gateways[place];
        gateway.session += 1;
        gateway.open.clear();
        self.stats.add("gateways killed");
        self.note(|| format!("gateway {place} dies"));
    }
}

fn observed(seen: &Seen) -> Observed {
    let Seen::Values { held, touched } = seen else {
        unreachable!("a read without conditions returns {seen:?}");
    };
    let [touched] = &touched.conditions[..] else {
        unreachable!("one key was read, not {touched:?}");
    };
    let Condition::Key { version, .. } = touched.clone().for_commit() else {
        unreachable!("a key was read, not {touched:?}");
    };
    let text = |value: &Value| match value {
        Value::Str(text) => text.to_bytes(),
        other => unreachable!("the workloads write only strings: {other:?}"),
    };
    let (value, expires): (Option<Bytes>, _) = match held.first() {
        Some(Some((value, expires))) => (Some(text(value)), *expires),
        Some(None) | None => (None, None),
    };
    Observed {
        value,
        expires,
        version,
        touched: touched.clone(),
        generation: 0,
    }
}
