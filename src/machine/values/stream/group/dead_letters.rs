//! Entries that were delivered too often. Instead of another delivery they become pending for [`DEAD_LETTERS`], from where the leader moves
//! them to another stream (`shard/chores.rs`). So the commands that claim entries never write a key that they don't name.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Group, Id, Key, OVERHEAD_BYTES, Pending};
use quorate_base::Millis;

/// The consumer that holds a group's dead letters until they are moved.
pub const DEAD_LETTERS: &[u8] = b"quorate:dead-letters";

/// The consumer that holds them after a restore.
const RESTORED: &[u8] = b"quorate:restored";

/// What `XDEADLETTER` sets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetters {
    /// The name of a key in the database of the group's stream.
    pub stream: Key,
    pub deliveries_max: u64,
}

impl DeadLetters {
    pub(super) fn weight(&self) -> usize {
        self.stream.len() + OVERHEAD_BYTES
    }

    pub(super) fn digest(&self) -> u64 {
        xxh3_64_with_seed(&self.stream, !self.deliveries_max)
    }
}

impl Group {
    /// Whether a pending entry waits to be moved. No consumer can claim it.
    pub(crate) fn is_dead(&self, id: Id) -> bool {
        self.dead_letters.is_some()
            && self
                .pending_of(id)
                .is_some_and(|pending| pending.consumer[..] == *DEAD_LETTERS)
    }

    /// The entries that wait to be moved.
    pub(crate) fn dead(&self) -> impl Iterator<Item = Id> {
        let holder = self
            .dead_letters
            .as_ref()
            .and_then(|_| self.consumer(DEAD_LETTERS));
        holder.into_iter().flat_map(|holder| holder.pending(Id::ZERO))
    }

    pub(crate) fn has_dead(&self) -> bool {
        self.dead_letters.is_some()
            && self
                .consumer(DEAD_LETTERS)
                .is_some_and(|holder| !holder.is_empty())
    }

    /// Whether an entry's delivery with this number would be one too many.
    pub(crate) fn forbids(&self, next: u64) -> bool {
        self.dead_letters
            .as_ref()
            .is_some_and(|it| next > it.deliveries_max)
    }

    /// Makes an entry a dead letter if the group [forbids](Group::forbids) its next delivery. Returns whether it did.
    pub(crate) fn gives_up(&mut self, id: Id, next: u64, now: Millis) -> bool {
        let is_exhausted = self.forbids(next);
        if is_exhausted {
            let times = self.pending_of(id).map_or(0, |pending| pending.times);
            let consumer = Key::from(DEAD_LETTERS);
            self.see(DEAD_LETTERS, now);
            self.set(
                id,
                Pending {
                    consumer,
                    at: now,
                    times,
                },
            );
        }
        is_exhausted
    }

    /// Gives the entries that wait to be moved to [`RESTORED`]. They become dead letters again when a consumer claims them. Releasing them
    /// instead would make a stream that only Redis 8.8 can load.
    pub(crate) fn set_dead_aside(&mut self) {
        for id in self.dead().collect::<Vec<_>>() {
            let times = self.pending_of(id).map_or(0, |pending| pending.times);
            let (consumer, at) = (Key::from(RESTORED), 0);
            self.see(RESTORED, at);
            self.set(id, Pending { consumer, at, times });
        }
    }
}
