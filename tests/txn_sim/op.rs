//! One client operation: its state, what it has read, its commands, and its outcome.

use std::cell::RefCell;
use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_base::{GroupId, Millis, Reply, RequestId};
use quorate_machine::keyspace::{Blob, Value};
use quorate_machine::{Command, Condition, scope_of};
use quorate_txn::{Optimistic, Part, Plan, Scratch};

use super::keys::Keys;
use super::model::Expect;
use super::slots::Placing;
use super::workload::Kind;

/// The outcome that the client was told.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Done,
    /// Nothing happened.
    Nothing,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    Reading,
    /// For snapshot reads: checks whether anything has changed since it was read.
    Checking,
    /// Waits for the coordinator's answer to `Begin`.
    Asking,
    /// Waits for the log's answer to a withdrawal.
    Settling,
    /// Waits for a single shard's answer to `Run`.
    Running,
    Over(Outcome),
    /// The gateway has died or given up, so the client never learns the outcome.
    Abandoned,
}

/// The result of reading a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Observed {
    pub value: Option<Bytes>,
    pub expires: Option<Millis>,
    pub version: u64,
    /// The condition that is met as long as the key has not changed.
    pub touched: Condition,
    /// The model's generation of the key at that moment; 0 if the key was absent.
    pub generation: u64,
}

/// A timestamp in the histories. Every event at a gateway has its own.
pub type Moment = u64;

#[derive(Debug, Clone)]
pub struct Op {
    pub kind: Kind,
    pub gateway: usize,
    pub state: State,
    /// Set when the operation is sent, like `below`, `group`, `started` and `deadline`.
    pub id: Option<RequestId>,
    pub below: u64,
    pub group: GroupId,
    pub started: Millis,
    pub deadline: Millis,
    /// How often it was sent; only the answer to the last time counts.
    pub asks: u32,
    /// The keys that are read first.
    pub to_read: Vec<Bytes>,
    pub seen: BTreeMap<Bytes, Observed>,
    /// Whether it is committed only if nothing that it read has changed, as after `WATCH`.
    pub watches: bool,
    /// Whether an error of any command rolls all of them back.
    pub strict: bool,
    /// The commands as the client sent them; `plan` says how they are divided between shards.
    pub commands: Vec<Command>,
    pub plan: Plan,
    pub parts: Vec<Part>,
    /// How often it may be started again under a new number, if nothing happened.
    pub retries: u32,
    /// Set when a log has executed it: the replies that the client must get.
    pub expected: Option<Vec<Expect>>,
    pub told: Option<Vec<Reply>>,
    /// For a numbered operation: the copies that were sent before, which may have asked for something else.
    pub copies: Vec<Op>,
    /// The copy that was executed.
    pub executed: Option<Box<Op>>,
    /// The log index and the timestamp at which the current read began.
    pub read_begun: Option<(u64, Moment)>,
    /// When its commands were first sent; its own reads come before.
    pub invoked: Moment,
    pub returned: Moment,
}

impl Op {
    pub fn new(kind: Kind, gateway: usize) -> Op {
        Op {
            kind,
            gateway,
            state: State::Reading,
            id: None,
            below: 0,
            group: GroupId::Shard(0),
            started: 0,
            deadline: 0,
            asks: 0,
            to_read: Vec::new(),
            seen: BTreeMap::new(),
            watches: false,
            strict: false,
            commands: Vec::new(),
            plan: Plan::default(),
            parts: Vec::new(),
            retries: 0,
            expected: None,
            told: None,
            copies: Vec::new(),
            executed: None,
            read_begun: None,
            invoked: 0,
            returned: 0,
        }
    }

    pub fn happened(&self) -> bool {
        self.expected.is_some()
    }

    /// The copy that was executed; the last copy may ask for something else.
    pub fn as_executed(&self) -> &Op {
        self.executed.as_deref().unwrap_or(self)
    }

    /// Finds the copy that was executed: the one whose parts all satisfy `shares`.
    pub fn execute(&mut self, shares: &dyn Fn(&Part) -> bool) {
        let asks_so = |op: &&Op| !op.parts.is_empty() && op.parts.iter().all(shares);
        let found = std::iter::once(&*self).chain(&self.copies).find(asks_so);
        let found = found.expect("an attempt has the shares of one copy");
        let mut found = found.clone();
        found.copies.clear();
        self.executed = Some(Box::new(found));
    }

    pub fn is_open(&self) -> bool {
        !matches!(self.state, State::Over(_) | State::Abandoned)
    }

    /// Divides the commands between shards, once all keys are read.
    pub fn spread(&mut self, keys: &Keys, placing: &Placing, now: Millis, seed: u64) {
        let touched = |look: (&Bytes, &Observed)| Condition::Key {
            key: look.0.clone(),
            version: look.1.version,
        };
        let touched: Vec<Condition> = self.seen.iter().map(touched).collect();
        let (commands, conditions) = if self.kind.is_optimistic() {
            (
                self.run_at_gateway(now, seed),
                Optimistic::conditions(&[], touched),
            )
        } else {
            let mut conditions = if self.watches { touched } else { Vec::new() };
            conditions.extend(self.commands.iter().filter_map(Command::requires));
            (self.commands.clone(), conditions)
        };
        let shard_of = |key: &[u8]| placing.shard_of(keys, key);
        let plan = Plan::new(&commands, &conditions, keys.shards(), &shard_of);
        self.plan = plan.expect("commands that can be taken apart");
        self.plan.note_given(|shard| placing.given(shard));
        let part = |(&shard, work): (&u16, &quorate_txn::Work)| Part {
            shard: GroupId::Shard(shard),
            scope: scope_of(&work.commands, &work.terms.conditions),
            terms: work.terms.clone(),
            commands: work.commands.clone().into(),
        };
        self.parts = self.plan.work.iter().map(part).collect();
    }

    /// Runs the commands at the gateway, as `src/cluster/data_plane/executor/computed/run.rs` does for those that need the data of several shards. Unless the
    /// operation is strict, each command stands for a transaction of its own, and all are committed together.
    fn run_at_gateway(&self, now: Millis, seed: u64) -> Vec<Command> {
        let mut scratch = Scratch::new(now, false);
        for (key, look) in &self.seen {
            let value = look.value.as_ref();
            let held = value.map(|value| (Value::Str(Blob::from(&value[..])), look.expires));
            scratch.hold(key, held);
        }
        let transactions = self
            .commands
            .chunks(if self.strict { self.commands.len() } else { 1 });
        let mut replies = Vec::new();
        for commands in transactions {
            let effects = RefCell::default();
            let ran = scratch.run(commands, self.strict, seed, &effects, |command, view| {
                let reply = command.run(view);
                effects.borrow_mut().note(command, &reply, view);
                Some(reply)
            });
            let ran = ran.expect("no command gives up");
            replies.extend(ran.replies);
        }
        let key = self.seen.keys().next().expect("it has read something").clone();
        [
            vec![Command::RecordedReplies { key, replies }],
            scratch.commit().0,
        ]
        .concat()
    }

    /// Combines the shards' replies into one reply for each command.
    pub fn merge(&self, replies: &BTreeMap<u16, Vec<Reply>>) -> Vec<Reply> {
        let merged = self.as_executed().plan.merge(replies);
        if self.kind.is_optimistic() {
            Optimistic::replies(merged)
        } else {
            merged
        }
    }
}
