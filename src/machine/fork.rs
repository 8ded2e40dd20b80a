//! Copies of the state for long work in another thread. They share keys and values with the original, like a snapshot.
//!
//! ```text
//!  original ─┬─ others go on using it, as if the entry were not committed yet ─┬─▶ dropped
//!            └─ fork ─▶ apply one entry ───────────────────────────────────────┴─ join ─▶ the new state
//! ```
//!
//! Meanwhile, clients may begin to wait for keys or to cache them, and only the original knows. So the fork lists the keys that it writes,
//! and the join reports them to those who are interested by then.

use std::mem::{replace, swap, take};

use super::Machine;

impl Machine {
    /// A copy that answers reads as this state does now.
    #[must_use]
    pub fn copy_for_reads(&mut self) -> Machine {
        // The tracked keys may be millions, and the copy has no use for them.
        let interest = self.interest().map(take);
        let copy = self.clone();
        if let (Some(own), Some(interest)) = (self.interest(), interest) {
            *own = interest;
        }
        copy
    }

    /// A copy for the next log entry. No entry may be applied to this state before [`Machine::join`].
    #[must_use]
    pub fn fork(&mut self) -> Machine {
        let mut fork = self.copy_for_reads();
        if let (Machine::Shard(own), Machine::Shard(other)) = (self, &mut fork) {
            other.keyspace.interest = own.keyspace.interest.fork();
            // Writes need the record of evicted keys, which copies lack.
            swap(&mut own.keyspace.access, &mut other.keyspace.access);
        }
        fork
    }

    /// Replaces this state by its fork. Returns the old one, which may take long to free.
    #[must_use]
    pub fn join(&mut self, fork: Machine) -> Machine {
        let mut old = replace(self, fork);
        if let (Some(new), Some(before)) = (self.interest(), old.interest()) {
            swap(new, before);
            new.join(before);
        }
        old
    }
}
