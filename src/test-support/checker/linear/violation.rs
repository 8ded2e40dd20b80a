//! Explains why a history is not linearizable. `tests/checker/` quotes the texts.

use std::error::Error;
use std::fmt::{self, Debug};

use super::{Operation, Outcome};

/// Maximum number of calls before a dead end that the explanation lists.
const TOLD_BEFORE: usize = 8;
/// Maximum number of calls at a dead end that the explanation lists.
const TOLD_WAITING: usize = 24;

/// A configuration from which the search could not go on. Operations have the numbers of [`Search`](super::search::Search).
#[derive(Debug)]
pub(super) struct DeadEnd {
    /// Number of known operations in the order.
    pub(super) known: usize,
    /// The end of the order.
    pub(super) order: Vec<usize>,
    pub(super) state: String,
    /// The operations that would have to come next.
    pub(super) waiting: Vec<usize>,
    /// An operation that needs a state which can't be reached any more.
    pub(super) starved: Option<usize>,
}

impl DeadEnd {
    /// The part of an order that the explanation lists.
    pub(super) fn tail(order: &[usize]) -> Vec<usize> {
        order[order.len().saturating_sub(TOLD_BEFORE)..].to_vec()
    }
}

/// A history that isn't linearizable: no order of the operations explains all replies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// Number of operations with a known outcome.
    pub operations: usize,
    pub reason: Reason,
}

/// The reason for a [`Violation`]. Calls and states are given as text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reason {
    /// Two different states must exist at the same time.
    TwoStates { one: String, other: String },
    /// While the state in `lasting` must exist, the call `intruder` changes it or returns a reply that is impossible in it.
    Intruder { lasting: String, intruder: String },
    /// All orders were tried and failed. Describes the attempt with the most operations.
    DeadEnd {
        /// Number of operations with a known outcome that could be put in order.
        explained: usize,
        /// The last of these.
        before: Vec<String>,
        /// The state after them.
        state: String,
        /// The calls of which one must come next, though none can without making a reply impossible.
        stuck: Vec<String>,
        /// A later call whose reply has become impossible, if the search noticed one.
        starved: Option<String>,
    },
}

impl Violation {
    pub(super) fn dead_end<'a, C: Debug + 'a, R: Debug + 'a>(
        dead_end: &DeadEnd,
        operations: usize,
        operation: impl Fn(usize) -> &'a Operation<C, R>,
    ) -> Violation {
        let tell = |number: &usize| describe(operation(*number));
        let reason = Reason::DeadEnd {
            explained: dead_end.known,
            before: dead_end.order.iter().map(tell).collect(),
            state: dead_end.state.clone(),
            stuck: dead_end.waiting.iter().map(tell).collect(),
            starved: dead_end.starved.as_ref().map(tell),
        };
        Violation { operations, reason }
    }
}

pub(super) fn describe<C: Debug, R: Debug>(operation: &Operation<C, R>) -> String {
    let Operation {
        client,
        call,
        invoked,
        outcome,
    } = operation;
    match outcome {
        Outcome::Returned { at, reply } => {
            format!("client {client}: {call:?} answered {reply:?}, between {invoked} and {at} ns")
        }
        Outcome::Unknown => format!("client {client}: {call:?} with unknown outcome, from {invoked} ns on"),
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "not linearizable ({} calls with a known outcome):",
            self.operations
        )?;
        match &self.reason {
            Reason::TwoStates { one, other } => {
                write!(f, "{one}\nyet {other}\nThese times overlap: a contradiction")
            }
            Reason::Intruder { lasting, intruder } => write!(
                f,
                "{lasting}\nyet within that time is\n  {intruder}\nwhich that state does not explain, or which changes it: \
                 a contradiction"
            ),
            Reason::DeadEnd {
                explained,
                before,
                state,
                stuck,
                starved,
            } => {
                write!(
                    f,
                    "the attempt that came furthest put {explained} of them in order"
                )?;
                f.write_str(if before.is_empty() { "," } else { ", at last" })?;
                list(f, before)?;
                write!(
                    f,
                    "\nwhich leaves the state {state}. Then one of these must come next:"
                )?;
                list(f, &stuck[..stuck.len().min(TOLD_WAITING)])?;
                if stuck.len() > TOLD_WAITING {
                    write!(f, "\n  and {} more", stuck.len() - TOLD_WAITING)?;
                }
                match starved {
                    Some(call) => write!(
                        f,
                        "\nbut no call that is left can lead to what this one saw:\n  {call}"
                    ),
                    None => f.write_str(
                        "\nbut none of them may answer as it did, or those that may make a later answer impossible: a \
                         contradiction",
                    ),
                }
            }
        }
    }
}

fn list(f: &mut fmt::Formatter<'_>, calls: &[String]) -> fmt::Result {
    calls.iter().try_for_each(|call| write!(f, "\n  {call}"))
}

impl Error for Violation {}
