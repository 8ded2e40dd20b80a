//! Checks whether a history of calls on one object is linearizable, by the algorithm of Wing & Gong, "Testing and verifying concurrent
//! objects" (1993), with the cache of visited configurations of Lowe, "Testing for linearizability" (2017).
//!
//! ```text
//! history ──timeline──▶ calls and returns, sorted by time
//!                         │  search: append one call after another to the order. A call can come next if it was
//!                         │          invoked before the first return of the calls that aren't in the order yet.
//!                         │  dead end ─▶ backtrack. Each configuration (set of ordered calls, state) is visited once.
//!                         ▼
//!             all known calls in order: linearizable        nothing left to try: Violation
//! ```
//!
//! *Known* calls have returned; *unknown* ones have no known outcome and may have happened or not.
//!
//! The problem is NP-complete. These steps make the time for real histories almost linear, without changing a verdict:
//!
//! 0. A state that only one call can make lasts from that call to the last one that needs the state. If two such states must exist at the
//!    same time, the history is refuted without a search (`lifetimes.rs`).
//! 1. A call that only reads and can come next does come next; no alternative is tried (`Search::settle`).
//! 2. An unknown call is tried only directly before a call that needs its effect (`search.rs`, `Debt`).
//! 3. Interchangeable unknown calls are tried in one order only ([`Model::classes`]).
//! 4. A branch ends if a call still needs a state that can't be reached any more (`starvation.rs`).
//! 5. Writes that no call sees are added all at once, before the next overwrite ([`Model::blind`]).
//!
//! Not here: a time limit. A history that isn't linearizable and has many concurrent writes can take exponential time; [`check_within`]
//! limits the number of configurations.

mod lifetimes;
mod memo;
mod search;
mod starvation;
mod timeline;
mod violation;

use std::fmt::Debug;
use std::hash::Hash;

pub use violation::{Reason, Violation};

/// The sequential behaviour of an object: the reply and the next state for each call in each state.
///
/// Only [`start`](Model::start) and [`step`](Model::step) are needed. The other methods make the check faster; their defaults are correct
/// for every model.
pub trait Model {
    type State: Clone + Eq + Hash + Debug;
    type Call: Debug;
    type Reply: Debug;

    /// The state before the first call.
    fn start(&self) -> Self::State;

    /// The state after `call`, if it can return `reply` in `state`, else `None`. Without a reply the outcome is unknown, and the call may
    /// have returned anything.
    fn step(
        &self,
        state: &Self::State,
        call: &Self::Call,
        reply: Option<&Self::Reply>,
    ) -> Option<Self::State>;

    /// For each unknown operation, in the history's order: `None` if it can be left out without changing the verdict on this history, else
    /// the number of its class. Operations of one class must be interchangeable: swapping two of them in a legal order leaves it legal. By
    /// default, each has its own class.
    fn classes(&self, history: &[Operation<Self::Call, Self::Reply>]) -> Vec<Option<u64>> {
        let unknown = history
            .iter()
            .filter(|operation| matches!(operation.outcome, Outcome::Unknown));
        (0..).zip(unknown).map(|(class, _)| Some(class)).collect()
    }

    /// For each of `states`, whether an operation with [`Makes::Anything`] can make it.
    fn reach(&self, history: &[Operation<Self::Call, Self::Reply>], states: &[Self::State]) -> Vec<Reach> {
        let _ = history;
        vec![Reach::ByAnything; states.len()]
    }

    /// True if a state that was left can't come back in this history, as with a counter.
    fn never_returns(&self, history: &[Operation<Self::Call, Self::Reply>]) -> bool {
        let _ = history;
        false
    }

    /// For each operation of the history, whether it is a blind write: one that doesn't depend on the state before it.
    fn blind(&self, history: &[Operation<Self::Call, Self::Reply>]) -> Vec<Blind> {
        vec![Blind::No; history.len()]
    }

    /// The state in which the call can return `reply`, if there is only one such state.
    fn needs(&self, call: &Self::Call, reply: &Self::Reply) -> Option<Self::State> {
        let _ = (call, reply);
        None
    }

    /// The states that the call can change other states to. Must hold for every state in which the call can return `reply`.
    fn makes(&self, call: &Self::Call, reply: Option<&Self::Reply>) -> Makes<Self::State> {
        let _ = (call, reply);
        Makes::Anything
    }
}

/// Which operations can make a state; see [`Model::reach`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// Operations with [`Makes::Anything`] may make it as well.
    ByAnything,
    /// Only operations with [`Makes::Only`] this state make it.
    ByItsMakers,
}

/// Whether an operation with a known outcome is a blind write; see [`Model::blind`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Blind {
    /// No: its reply or the state that it leaves depends on the state before.
    No,
    /// Yes: it can return its reply in every state, and always leaves the same one.
    Overwrites,
    /// Yes, and no other call needs its effect: any legal order of this history stays legal without the effect, if necessary after leaving
    /// out some unknown operations. All such operations are interchangeable.
    Unseen,
}

/// The states that a call can make; see [`Model::makes`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Makes<S> {
    /// It only reads and never changes the state.
    Nothing,
    /// If it changes the state, then to this one.
    Only(S),
    Anything,
}

/// One call by one client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation<C, R> {
    /// Only used to describe a violation. A client may have several calls at the same time.
    pub client: u64,
    pub call: C,
    /// Nanoseconds, on the history's one clock.
    pub invoked: u64,
    pub outcome: Outcome<R>,
}

impl<C, R> Operation<C, R> {
    /// The reply, or `None` if the outcome is unknown.
    pub fn reply(&self) -> Option<&R> {
        match &self.outcome {
            Outcome::Returned { reply, .. } => Some(reply),
            Outcome::Unknown => None,
        }
    }

    /// The times between which the call took effect, in nanoseconds: when it was invoked and when it returned (`u64::MAX` if unknown).
    pub fn span(&self) -> (u64, u64) {
        match self.outcome {
            Outcome::Returned { at, .. } => (self.invoked, at),
            Outcome::Unknown => (self.invoked, u64::MAX),
        }
    }
}

/// The outcome of a call as its client saw it. Leave calls out of the history that certainly had no effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome<R> {
    /// It took effect between `invoked` and `at`.
    Returned { at: u64, reply: R },
    /// It took effect once, at any time after `invoked`, or never.
    Unknown,
}

/// The result of [`check_within`], if no violation was found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answer {
    Linearizable,
    /// The limit was reached before the history was proved or refuted.
    GaveUp,
}

/// Checks that all operations can be put in one order that the model allows, with each known one between its invocation and its return.
/// Unknown ones may be anywhere after their invocation, or left out.
///
/// Needs about 100 bytes of memory per configuration. A linearizable history usually has at most one configuration per operation.
///
/// # Errors
/// The history is not linearizable. The violation says which states contradict each other, or how far an order could be found and which
/// calls don't fit then.
///
/// # Panics
/// If an operation returned before it was invoked.
pub fn check<M: Model>(model: &M, history: &[Operation<M::Call, M::Reply>]) -> Result<(), Box<Violation>> {
    match check_within(model, history, u64::MAX)? {
        Answer::Linearizable | Answer::GaveUp => Ok(()),
    }
}

/// As [`check`], but gives up after visiting this number of configurations.
///
/// # Errors
/// As [`check`].
///
/// # Panics
/// As [`check`].
pub fn check_within<M: Model>(
    model: &M,
    history: &[Operation<M::Call, M::Reply>],
    configurations: u64,
) -> Result<Answer, Box<Violation>> {
    lifetimes::check(model, history)?;
    search::Search::new(model, history).run(configurations)
}
