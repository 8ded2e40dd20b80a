//! The [`Model`] of one key that holds a number or doesn't exist, for the linearizability checker.
//!
//! Let every write in a history use a different value: each read then identifies the write that it saw, which makes the check fast and
//! thorough.

use std::collections::{BTreeMap, BTreeSet};

use super::linear::{Blind, Makes, Model, Operation, Outcome, Reach};

/// The model of one key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Register {
    /// The key's value when the history begins. `None`: it doesn't exist.
    pub start: Option<u64>,
}

/// A request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Call {
    /// Returns [`Reply::Value`].
    Get,
    /// Returns [`Reply::Stored`].
    Set(u64),
    /// Compare-and-set: writes `value` if the key holds `expected` (`None`: doesn't exist). Returns [`Reply::Swapped`].
    SetIf { expected: Option<u64>, value: u64 },
    /// Adds one; a key that doesn't exist counts as 0. Returns [`Reply::Count`].
    Incr,
    /// Returns [`Reply::Deleted`].
    Delete,
}

/// The reply to a [`Call`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Reply {
    Value(Option<u64>),
    Stored,
    /// True if the key held the expected value and was set.
    Swapped(bool),
    /// The value after the increment.
    Count(u64),
    /// True if the key existed.
    Deleted(bool),
}

/// One call on a register, with its times and outcome.
pub type RegisterOperation = Operation<Call, Reply>;

impl Register {
    /// The state after `call`, and its reply. `None` if an increment would exceed `u64::MAX`.
    pub fn run(state: Option<u64>, call: Call) -> Option<(Option<u64>, Reply)> {
        Some(match call {
            Call::Get => (state, Reply::Value(state)),
            Call::Set(value) => (Some(value), Reply::Stored),
            Call::SetIf { expected, value } if state == expected => (Some(value), Reply::Swapped(true)),
            Call::SetIf { .. } => (state, Reply::Swapped(false)),
            Call::Incr => {
                let count = state.unwrap_or(0).checked_add(1)?;
                (Some(count), Reply::Count(count))
            }
            Call::Delete => (None, Reply::Deleted(state.is_some())),
        })
    }
}

impl Model for Register {
    type State = Option<u64>;
    type Call = Call;
    type Reply = Reply;

    fn start(&self) -> Option<u64> {
        self.start
    }

    fn step(&self, state: &Option<u64>, call: &Call, reply: Option<&Reply>) -> Option<Option<u64>> {
        let (after, answer) = Register::run(*state, *call)?;
        reply.is_none_or(|reply| *reply == answer).then_some(after)
    }

    /// A value is *fresh* if no known reply depends on it. Unknown writes of fresh values are interchangeable.
    ///
    /// Such a write can even be left out, unless a reply says only that some other value was there (a failed [`Call::SetIf`], or a
    /// [`Call::Delete`] that found a key). Without such a reply, the next known call after the write must overwrite the value without
    /// looking at it. Only other unknown calls can have seen the value before that, and they can be left out with the write.
    ///
    /// Unknown increments are never left out, since each changes the replies to later ones, but they are interchangeable. So are unknown
    /// deletions.
    fn classes(&self, history: &[RegisterOperation]) -> Vec<Option<u64>> {
        let recognised = Recognised::of(history);
        let mut numbers = BTreeMap::new();
        history
            .iter()
            .filter(|operation| matches!(operation.outcome, Outcome::Unknown))
            .map(|operation| {
                let kind = recognised.kind(operation.call)?;
                let fresh = numbers.len() as u64;
                Some(*numbers.entry(kind).or_insert(fresh))
            })
            .collect()
    }

    /// Only unknown increments are [`Makes::Anything`]. Together they can reach values that are above one made by another call, by no more
    /// than their number.
    fn reach(&self, history: &[RegisterOperation], states: &[Option<u64>]) -> Vec<Reach> {
        let made =
            history
                .iter()
                .filter_map(|operation| match self.makes(&operation.call, operation.reply()) {
                    Makes::Only(state) => state,
                    Makes::Nothing | Makes::Anything => None,
                });
        // Increments treat a key that doesn't exist as 0.
        let made: BTreeSet<u64> = made.chain([0]).chain(self.start).collect();
        let steps = Recognised::of(history).unknown_increments;
        let is_above = |value: u64| made.range(value.saturating_sub(steps)..value).next().is_some();
        let reach = states.iter().map(|state| match state {
            Some(value) if is_above(*value) => Reach::ByAnything,
            _ => Reach::ByItsMakers,
        });
        reach.collect()
    }

    /// True if the history has only reads and increments: the value only grows.
    fn never_returns(&self, history: &[RegisterOperation]) -> bool {
        history
            .iter()
            .all(|operation| matches!(operation.call, Call::Get | Call::Incr))
    }

    fn blind(&self, history: &[RegisterOperation]) -> Vec<Blind> {
        let recognised = Recognised::of(history);
        let is_unseen = |value| !recognised.any_other_value_counts && recognised.is_fresh(value);
        let blind = history.iter().map(|operation| match operation.call {
            Call::Set(value) if is_unseen(value) => Blind::Unseen,
            Call::Set(_) => Blind::Overwrites,
            _ => Blind::No,
        });
        blind.collect()
    }

    fn needs(&self, call: &Call, reply: &Reply) -> Option<Option<u64>> {
        match (*call, *reply) {
            (Call::Get, Reply::Value(value)) => Some(value),
            (Call::SetIf { expected, .. }, Reply::Swapped(true)) => Some(expected),
            // A count of 1 doesn't tell whether the key was 0 or didn't exist.
            (Call::Incr, Reply::Count(count)) if count >= 2 => Some(Some(count - 1)),
            (Call::Delete, Reply::Deleted(false)) => Some(None),
            _ => None,
        }
    }

    fn makes(&self, call: &Call, reply: Option<&Reply>) -> Makes<Option<u64>> {
        match (*call, reply) {
            (Call::Get, _)
            | (Call::SetIf { .. }, Some(Reply::Swapped(false)))
            | (Call::Delete, Some(Reply::Deleted(false))) => Makes::Nothing,
            (Call::Set(value) | Call::SetIf { value, .. }, _) => Makes::Only(Some(value)),
            (Call::Incr, Some(Reply::Count(count))) => Makes::Only(Some(*count)),
            (Call::Incr, _) => Makes::Anything,
            (Call::Delete, _) => Makes::Only(None),
        }
    }
}

/// Unknown calls that compare equal are interchangeable. Fresh values are `None` here, so that they compare equal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Set(Option<u64>),
    SetIf(Option<u64>, Option<u64>),
    Incr,
    Delete,
}

/// The values that can be recognised in a history, because a reply or a condition depends on them.
struct Recognised {
    values: BTreeSet<u64>,
    /// Number of unknown increments. Each may have raised a written value by one before it was recognised.
    unknown_increments: u64,
    /// Some reply says only that a value, or another value than expected, was there.
    any_other_value_counts: bool,
}

impl Recognised {
    fn of(history: &[RegisterOperation]) -> Recognised {
        let mut recognised = Recognised {
            values: BTreeSet::new(),
            unknown_increments: 0,
            any_other_value_counts: false,
        };
        for operation in history {
            let reply = operation.reply().copied();
            let value = match (operation.call, reply) {
                (Call::Get, Some(Reply::Value(value))) => value,
                (Call::SetIf { expected, .. }, _) => expected,
                (Call::Incr, Some(Reply::Count(count))) => count.checked_sub(1),
                _ => None,
            };
            recognised.values.extend(value);
            recognised.unknown_increments += u64::from((operation.call, reply) == (Call::Incr, None));
            recognised.any_other_value_counts |=
                matches!(reply, Some(Reply::Swapped(false) | Reply::Deleted(true)));
        }
        recognised
    }

    /// True if no call can recognise `value`, even after unknown increments.
    fn is_fresh(&self, value: u64) -> bool {
        let furthest = value.saturating_add(self.unknown_increments);
        self.values.range(value..=furthest).next().is_none()
    }

    /// The kind of an unknown call. `None`: the call can be left out.
    fn kind(&self, call: Call) -> Option<Kind> {
        let written = |value| match self.is_fresh(value) {
            true if self.any_other_value_counts => Some(None),
            true => None,
            false => Some(Some(value)),
        };
        match call {
            Call::Get => None,
            Call::Set(value) => Some(Kind::Set(written(value)?)),
            Call::SetIf { expected, value } if expected == Some(value) => None,
            Call::SetIf { expected, value } => Some(Kind::SetIf(expected, written(value)?)),
            Call::Incr => Some(Kind::Incr),
            Call::Delete => Some(Kind::Delete),
        }
    }
}
