//! Drops the keys of a replica that is about to load a snapshot, so that it never holds two copies of them.
//!
//! ```text
//!  old state ─unload─▶ old state without its keys ─the snapshot is loaded─▶ new state
//! ```
//!
//! In between, no entry is applied. All but the keys stays, so versions, time and rules never go back. But the state is not that of any log
//! index: reads wait, and nobody may copy it.

use std::mem::take;

use super::{Garbage, Keyspace};
use crate::Machine;
use quorate_base::{Mutant, mutant};

impl Keyspace {
    fn unload(&mut self) -> Garbage {
        self.is_unloaded = !mutant::is(Mutant::ReadsSeeUnloaded);
        self.drop_arriving();
        self.garbage.add_database(take(&mut self.first));
        for database in take(&mut self.others).into_values() {
            self.garbage.add_database(database);
        }
        self.take_garbage()
    }
}

impl Machine {
    /// Takes all keys out of a shard, for another thread to free them. The caller has to replace the state before it applies an entry.
    #[must_use]
    pub fn unload(&mut self) -> Garbage {
        let shard = self.as_shard_mut();
        shard.map(|shard| shard.keyspace.unload()).unwrap_or_default()
    }

    /// Whether the keys are missing because of [`Machine::unload`].
    #[must_use]
    pub fn is_unloaded(&self) -> bool {
        self.as_shard().is_some_and(|shard| shard.keyspace.is_unloaded)
    }
}
