//! What jobs consist of. Each job has a mark of one byte, which it appends to keys, so a key's value lists its writers in their order.

use std::sync::Arc;

use bytes::Bytes;
use quorate_base::Reply;
use quorate_machine::commands::Eval;
use quorate_machine::keyspace::Value;
use quorate_machine::{ChannelMessage, Command, Condition};
use quorate_txn::Plan;

use super::SHARDS;
use test_support::feed::command_in;

const NAMES: &[u8] = b"abcdefghi";

/// The value of each key, by its number.
pub type Values = Vec<Vec<u8>>;

pub fn key(n: usize) -> Bytes {
    Bytes::from_static(&NAMES[n..=n])
}

pub fn number_of(key: &[u8]) -> usize {
    usize::from(key[0] - NAMES[0])
}

pub fn shard_of(key: &[u8]) -> u16 {
    number_of(key) as u16 % SHARDS
}

pub fn plan(commands: &[Command], conditions: &[Condition]) -> Option<Plan> {
    Plan::new(commands, conditions, SHARDS, &shard_of)
}

pub fn text_in(value: &Value) -> &[u8] {
    match value {
        Value::Str(text) => text,
        other => unreachable!("{other:?} is no string"),
    }
}

/// One command of a job, with the number of the key that it names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Op {
    Append(usize),
    Get(usize),
    /// `LLEN`, which fails once its key has a value. An append to that key follows it, so the history shows when it has run.
    Probe(usize),
    /// Publishes the job's mark.
    Publish(usize),
    /// A script that reads its key.
    Look(usize),
    /// A script that appends to its key, and then to one that it doesn't name, which depends on the new length.
    Find(usize),
    /// A script that appends to its key, and fails if the new length is odd. The error tells that length.
    Fickle(usize),
}

impl Op {
    pub fn writes(self) -> bool {
        matches!(self, Op::Append(_) | Op::Find(_) | Op::Fickle(_))
    }

    pub fn command(self, mark: u8) -> Command {
        let value = Bytes::copy_from_slice(&[mark]);
        match self {
            Op::Append(n) => Command::Append { key: key(n), value },
            Op::Get(n) => Command::Get { key: key(n) },
            Op::Probe(n) => command_in(0, &["LLEN".into(), key(n)]),
            Op::Publish(n) => Command::Publish {
                key: key(n),
                messages: vec![ChannelMessage::new("marks", value)],
            },
            Op::Look(n) | Op::Find(n) | Op::Fickle(n) => Command::Eval(Arc::new(Eval {
                body: None,
                sha: String::new(),
                keys: vec![key(n)],
                args: Vec::new(),
                read_only: self == Op::Look(n),
                function: None,
                refuse: None,
                database: 0,
                guard: None,
                auditor: None,
            })),
        }
    }

    /// Runs it among so many `keys`. `call` executes a command that is no script, or returns `None` if the job can't go on.
    pub fn run(self, keys: usize, call: &mut impl FnMut(Op) -> Option<Reply>) -> Option<Reply> {
        match self {
            Op::Look(n) => call(Op::Get(n)),
            Op::Find(n) => {
                let first = call(Op::Append(n))?;
                let second = call(Op::Append((n + length_in(&first)) % keys))?;
                Some(Reply::Array(vec![first, second]))
            }
            Op::Fickle(n) => Some(match length_in(&call(Op::Append(n))?) {
                odd if odd % 2 == 1 => Reply::Error(format!("ERR {odd}")),
                _ => Reply::ok(),
            }),
            plain => call(plain),
        }
    }
}

/// The length of a key that a reply tells.
pub fn length_in(reply: &Reply) -> usize {
    match reply {
        Reply::Int(length) => usize::try_from(*length).expect("a length"),
        Reply::Bulk(value) => value.len(),
        Reply::Error(text) => text.trim_start_matches("ERR ").parse().unwrap_or(0),
        _ => 0,
    }
}
