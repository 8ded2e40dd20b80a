//! What all clients observed, for the checkers. A single counter serves as the clock that orders it.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use test_support::checker::linear;
use test_support::checker::list_append::{self, Txn};
use test_support::checker::register::{Register, RegisterOperation};

use crate::once::ClientOutcome;
use crate::shape::Lists;

#[derive(Default)]
pub struct History {
    clock: Cell<u64>,
    pub lists: Lists,
    pub txns: RefCell<Vec<Txn>>,
    /// Operations on each register, by key.
    pub registers: RefCell<BTreeMap<String, Vec<RegisterOperation>>>,
    /// Elements written in pairs: by acknowledged transactions, and by those with an unknown outcome.
    pub acked: RefCell<BTreeSet<u64>>,
    pub open: RefCell<BTreeSet<u64>>,
    /// Elements of strict transactions that always fail, so they must never be visible.
    pub rolled_back: RefCell<Vec<u64>>,
    /// For each counter, how many increments were acknowledged and how many have an unknown outcome.
    pub counts: RefCell<BTreeMap<String, (u64, u64)>>,
    /// Transactions with an unknown outcome: the id to ask for, and their index in `txns`.
    pub unknown: RefCell<Vec<(String, usize)>>,
    /// Requests that carry the client's own number: their element, and what the client learned about them.
    pub numbered: RefCell<Vec<(u64, ClientOutcome)>>,
    /// Nodes that have crashed at least once.
    pub crashed: RefCell<BTreeSet<u64>>,
    /// Nodes whose disks are gone for good. Nobody may get their ids.
    pub retired: RefCell<BTreeSet<u64>>,
    /// Keys that were set once, with a time to live.
    pub expiring: RefCell<Vec<String>>,
    /// When a read first found an expiring key gone.
    pub gone: RefCell<BTreeMap<String, u64>>,
    /// The largest fencing token of each lock that a client has got.
    pub tokens: RefCell<BTreeMap<u64, i64>>,
    pub stats: RefCell<BTreeMap<&'static str, u64>>,
    pub story: RefCell<Vec<String>>,
}

pub type Shared = Rc<History>;

impl History {
    pub fn of(lists: Lists) -> History {
        History {
            lists,
            ..History::default()
        }
    }

    /// The next timestamp.
    pub fn now(&self) -> u64 {
        self.clock.set(self.clock.get() + 1);
        self.clock.get()
    }

    pub fn count(&self, what: &'static str) {
        *self.stats.borrow_mut().entry(what).or_default() += 1;
    }

    pub fn counted(&self, what: &str) -> u64 {
        self.stats.borrow().get(what).copied().unwrap_or(0)
    }

    pub fn tell(&self, line: impl FnOnce() -> String) {
        let at = turmoil::sim_elapsed().map_or(0, |at| at.as_millis());
        self.story.borrow_mut().push(format!("{at:>6} {}", line()));
    }

    /// Runs the consistency checkers on the history. Panics if it is not consistent.
    pub fn check(&self) {
        if let Err(violations) = list_append::check(&self.txns.borrow()) {
            panic!("not strictly serializable:\n{violations}");
        }
        for (key, operations) in self.registers.borrow().iter() {
            if let Err(violation) = linear::check(&Register::default(), operations) {
                panic!("{key} is not linearizable:\n{violation}");
            }
        }
    }
}
