//! Single keys under GET, SET, INCR and DEL. Each must be linearizable.
//!
//! A key is used for a limited number of operations, since unknown outcomes make the check of a long history slow.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use rand::RngExt;
use test_support::checker::linear::{Operation, Outcome};
use test_support::checker::register::{Call, RegisterOperation, Reply};

use super::unknowns::KnownOutcome;
use super::world::{Session, World, lock};
use test_support::wire::{self, Fate};

/// How many registers are in use at a time.
const KEYS: u64 = 6;
/// How many operations a register gets.
const OPERATIONS: u64 = 300;

/// What clients saw of a register, and the ids of the operations whose outcome they didn't see.
#[derive(Debug, Default)]
pub struct History {
    pub operations: Vec<RegisterOperation>,
    /// Each id with the index of its operation.
    ids: Vec<(usize, String)>,
}

#[derive(Default)]
pub struct Registers {
    started: AtomicU64,
    pub histories: Mutex<BTreeMap<u64, History>>,
}

impl Registers {
    pub fn step(&self, session: &mut Session) {
        let started = self.started.fetch_add(1, Ordering::Relaxed);
        let key = started / (OPERATIONS * KEYS) * KEYS + session.rng.random_range(0..KEYS);
        let call = match session.rng.random_range(0..10) {
            0..=4 => Call::Get,
            // Values are so far apart that increments of one never reach another.
            5..=7 => Call::Set(started * 1_000_000),
            8 => Call::Incr,
            _ => Call::Delete,
        };
        self.run(session, key, call);
    }

    /// Runs an operation and adds it to the history. Returns whether it succeeded.
    fn run(&self, session: &mut Session, key: u64, call: Call) -> bool {
        let world = session.world;
        let name = world.key(&format!("register:{key}"));
        let invoked = world.time();
        let fate = match call {
            Call::Get => session.call(&["GET", &name]),
            Call::Set(value) => session.call(&["SET", &name, &value.to_string()]),
            Call::Incr => session.call(&["INCR", &name]),
            Call::Delete => session.call(&["DEL", &name]),
            Call::SetIf { .. } => unreachable!("no such command is sent"),
        };
        let done = matches!(fate, Fate::Done(_));
        let (outcome, id) = match fate {
            Fate::Done(reply) => match answer(call, &reply) {
                Some(reply) => (
                    Outcome::Returned {
                        at: world.time(),
                        reply,
                    },
                    None,
                ),
                None => {
                    world.found(format!("{call:?} of {name} got {reply:?}"));
                    return false;
                }
            },
            Fate::Open(id) => (Outcome::Unknown, Some(id)),
            Fate::Lost(_) => (Outcome::Unknown, None),
            Fate::Refused(_) => return false,
            Fate::Conflict => {
                world.found(format!("{call:?} of {name} got a null array"));
                return false;
            }
        };
        let mut histories = lock(&self.histories);
        let history = histories.entry(key).or_default();
        let index = history.operations.len();
        history.ids.extend(id.map(|id| (index, id)));
        history.operations.push(Operation {
            client: session.id,
            call,
            invoked,
            outcome,
        });
        done
    }

    /// Reads all registers once more.
    ///
    /// # Errors
    /// If a read fails.
    pub fn read_all(&self, session: &mut Session) -> Result<(), String> {
        let started = self.started.load(Ordering::Relaxed);
        for key in 0..(started / (OPERATIONS * KEYS) + 1) * KEYS {
            if !self.run(session, key, Call::Get) {
                return Err(format!("the last read of register {key} failed"));
            }
        }
        Ok(())
    }
}

/// Translates a reply for the checker. `None` if it is no valid reply to this call.
fn answer(call: Call, reply: &wire::Reply) -> Option<Reply> {
    let number = |reply: &wire::Reply| u64::try_from(reply.number()?).ok();
    match (call, reply) {
        (Call::Get, wire::Reply::Nil) => Some(Reply::Value(None)),
        (Call::Get, wire::Reply::Bulk(_)) => Some(Reply::Value(Some(number(reply)?))),
        (Call::Set(_), reply) => reply.is_ok().then_some(Reply::Stored),
        (Call::Incr, wire::Reply::Int(_)) => Some(Reply::Count(number(reply)?)),
        (Call::Delete, wire::Reply::Int(count @ (0 | 1))) => Some(Reply::Deleted(*count == 1)),
        _ => None,
    }
}

impl History {
    /// Removes the operations that `TXN STATUS` reports as aborted.
    pub fn apply_outcomes(&mut self, world: &World) {
        let aborted = |id: &String| world.unknowns.told(id) == Some(KnownOutcome::Aborted);
        for (index, _) in self.ids.drain(..).rev().filter(|(_, id)| aborted(id)) {
            self.operations.remove(index);
        }
    }
}
