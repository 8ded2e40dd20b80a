//! Tells whether a condition looks lost at a replica that may be behind. This is only a hint (`cluster/data_plane/executor/conflicts.rs`).
//!
//! A client that repeats a transaction usually finds its keys still locked by its last one, and a follower may not have that one at all.
//! Neither is a reason for a doubt. Only a write after the one that the client has seen is.

use std::slice;

use crate::keyspace::grants;
use crate::{Condition, Machine};

impl Condition {
    /// The version of the write that the client has seen. 0 if the condition doesn't tell.
    #[must_use]
    pub fn seen(&self) -> u64 {
        match self {
            Condition::Key { version, .. } => *version,
            Condition::Absent { expired, removed, .. } => *expired.max(removed),
            Condition::Held { token, .. } => grants::version_of(*token),
            _ => 0,
        }
    }
}

impl Machine {
    /// Whether the condition's key has been written since, or will be by a prepared transaction. `None`: this replica can't tell.
    #[must_use]
    pub fn doubts(&self, condition: &Condition) -> Option<bool> {
        let shard = self.as_shard().filter(|_| !self.is_unloaded())?;
        let (key, seen) = (condition.key()?, condition.seen());
        let writer = shard.owner(key).filter(|it| it.writes.keys.contains_key(key));
        Some(match (writer, condition) {
            (Some(intent), Condition::Value { wanted, .. }) => {
                let written = intent.writes.keys.get(key)?.as_ref();
                wanted.holds(written.map(|(value, _)| value.view())) != Ok(true)
            }
            // Its writes get the version of its prepare, or a later one.
            (Some(intent), _) => intent.at + shard.slots().ahead > seen,
            (None, _) => shard.last_write() >= seen && !shard.hold(slice::from_ref(condition)),
        })
    }
}
