//! Refutes a history in O(n log n), without a search, after Gibbons & Korach, "Testing shared memories" (1997).
//!
//! A state that only one call can make, and that isn't the initial one, exists in one period: from that call to the last one that needs
//! the state. (The same holds for every state of an object that never returns to an earlier state.) Whatever the order of the calls, this
//! period includes the time from the first return to the last invocation among all calls that make or need the state:
//!
//! ```text
//!   Set(5) ├────┤                              The value must be 5 from ┤ to ├. It is a contradiction if another
//!   Get → 5   ├─────┤    ├─────┤ Get → 5       such state must exist within that time, or if a call lies
//!               └────────┘                     completely within it and doesn't fit to the value 5.
//! ```
//!
//! This finds almost every stale read or lost write of a register with unique values. A search would first try all orders of the calls
//! before it.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, DefaultHasher};

use super::violation::{Reason, Violation, describe};
use super::{Makes, Model, Operation, Reach};

/// A state and the time in which it must exist. Calls are indices into the history.
#[derive(Debug, Clone, Copy)]
struct Lifetime<S> {
    state: S,
    /// Number of calls that can make the state.
    makers: usize,
    /// Number of calls that need the state.
    needers: usize,
    /// The first return among these calls: the state exists by then. With the call; `None` for the initial state.
    from: (u64, Option<usize>),
    /// The last invocation among the known calls: the state exists at least until then. With the call.
    until: (u64, usize),
    /// As `until`, including unknown calls that make the state.
    until_if: (u64, usize),
}

pub(super) fn check<M: Model>(
    model: &M,
    history: &[Operation<M::Call, M::Reply>],
) -> Result<(), Box<Violation>> {
    let lifetimes = lifetimes(model, history);
    let refute = |reason| {
        let operations = history
            .iter()
            .filter(|operation| operation.reply().is_some())
            .count();
        Err(Box::new(Violation { operations, reason }))
    };
    for pair in lifetimes.windows(2) {
        if pair[1].from.0 < pair[0].until.0 {
            let [one, other] = [&pair[0], &pair[1]].map(|lifetime| lifetime.tell(history));
            return refute(Reason::TwoStates { one, other });
        }
    }
    for operation in history {
        let (invoked, returned) = operation.span();
        // Lifetimes don't overlap here, so only the last one that began before the call can contain all of it.
        let after = lifetimes.partition_point(|lifetime| lifetime.from.0 < invoked);
        let Some(lifetime) = after.checked_sub(1).map(|at| &lifetimes[at]) else {
            continue;
        };
        let (Some(reply), true) = (operation.reply(), returned < lifetime.until.0) else {
            continue;
        };
        let after = model.step(&lifetime.state, &operation.call, Some(reply));
        if after.as_ref() != Some(&lifetime.state) {
            return refute(Reason::Intruder {
                lasting: lifetime.tell(history),
                intruder: describe(operation),
            });
        }
    }
    Ok(())
}

/// The states that must exist for some time, sorted by the beginning of that time.
fn lifetimes<M: Model>(model: &M, history: &[Operation<M::Call, M::Reply>]) -> Vec<Lifetime<M::State>> {
    let mut numbers: HashMap<M::State, usize, BuildHasherDefault<DefaultHasher>> = HashMap::default();
    let mut lifetimes: Vec<Lifetime<M::State>> = Vec::new();
    let classes = model.classes(history);
    let mut unknown = classes.iter();
    let (start, mut is_wild) = (model.start(), false);
    for (at, operation) in history.iter().enumerate() {
        let reply = operation.reply();
        if reply.is_none() && unknown.next().is_some_and(Option::is_none) {
            continue;
        }
        let made = match model.makes(&operation.call, reply) {
            Makes::Only(state) => Some(state),
            Makes::Nothing => None,
            Makes::Anything => {
                is_wild = true;
                None
            }
        };
        let needed = reply.and_then(|reply| model.needs(&operation.call, reply));
        for (state, makes) in made
            .map(|state| (state, 1))
            .into_iter()
            .chain(needed.map(|state| (state, 0)))
        {
            let number = *numbers.entry(state.clone()).or_insert(lifetimes.len());
            if number == lifetimes.len() {
                lifetimes.push(Lifetime {
                    from: (if state == start { 0 } else { u64::MAX }, None),
                    makers: usize::from(state == start),
                    until: (0, at),
                    until_if: (0, at),
                    needers: 0,
                    state,
                });
            }
            let lifetime = &mut lifetimes[number];
            let (invoked, returned) = operation.span();
            lifetime.makers += makes;
            lifetime.needers += 1 - makes;
            lifetime.from = lifetime.from.min((returned, Some(at)));
            lifetime.until_if = lifetime.until_if.max((invoked, at));
            if reply.is_some() {
                lifetime.until = lifetime.until.max((invoked, at));
            }
        }
    }
    let never_returns = model.never_returns(history);
    let states: Vec<M::State> = lifetimes.iter().map(|lifetime| lifetime.state.clone()).collect();
    let mut reach = model.reach(history, &states).into_iter();
    lifetimes.retain_mut(|lifetime| {
        let by_anything = reach.next() != Some(Reach::ByItsMakers);
        let has_one_maker = lifetime.makers == 1 && !(is_wild && by_anything);
        if has_one_maker {
            lifetime.until = lifetime.until_if; // The only maker must have happened if a call needs the state.
        }
        let comes_once = never_returns || has_one_maker;
        comes_once && lifetime.needers > 0 && lifetime.from.0 < lifetime.until.0
    });
    lifetimes.sort_by_key(|lifetime| lifetime.from);
    lifetimes
}

impl<S: std::fmt::Debug> Lifetime<S> {
    /// Describes the lifetime and the two calls that it follows from.
    fn tell<C: std::fmt::Debug, R: std::fmt::Debug>(&self, history: &[Operation<C, R>]) -> String {
        let Lifetime {
            state, from, until, ..
        } = self;
        let first = from.1.map_or_else(
            || "the history begins with it".to_owned(),
            |at| describe(&history[at]),
        );
        let last = describe(&history[until.1]);
        format!(
            "the state {state:?} must be there from {} to {} ns, as it comes once, and by\n  {first}\nand for\n  {last}",
            from.0, until.0
        )
    }
}
