//! The absent keys that clients have watched at this replica, and that nobody has written since (`shard/watching.rs`). It isn't part of
//! the replicated state, and forgetting a key is always safe.

use std::mem::take;

use xxhash_rust::xxh3::xxh3_128;

use crate::arrangement::Arrangement;
use crate::key_table::KeyTable;
use quorate_base::bounds::ABSENT_KEYS_MAX;
use quorate_base::database::split;
use quorate_base::{Mutant, mutant};

/// The fields of a key's [`Condition::Absent`](crate::Condition::Absent) at some moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Since {
    pub expired: u64,
    pub removed: u64,
}

/// A key's database and hash, so that a long key takes no more memory than a short one.
type Id = (u16, [u8; 16]);

fn id_of(key: &[u8]) -> Id {
    (split(key).0, xxh3_128(key).to_le_bytes())
}

#[derive(Debug, Clone)]
enum Change {
    Key(Id),
    Databases(Arrangement),
}

#[derive(Debug, Clone, Default)]
pub(crate) struct AbsentKeys {
    /// Shards don't hear of the end of a `WATCH`. So when this is full, it replaces `older`.
    newer: KeyTable<Id, Since>,
    older: KeyTable<Id, Since>,
    /// Only in a fork of the state (`fork.rs`): what its one log entry has changed.
    listed: Option<Vec<Change>>,
}

impl AbsentKeys {
    /// Adds a key that is absent `now`. One that is known keeps its earlier moment.
    pub(crate) fn add(&mut self, key: &[u8], now: Since) {
        let id = id_of(key);
        if self.newer.contains_key(&id) {
            return;
        }
        let since = self.older.remove(&id).unwrap_or(now);
        if ABSENT_KEYS_MAX.is_reached(self.newer.len()) {
            self.older = take(&mut self.newer);
        }
        self.newer.insert(id, since);
    }

    /// Whether the key is known not to have been written after it was `seen` to be absent.
    pub(crate) fn is_unwritten(&self, key: &[u8], seen: Since) -> bool {
        let id = id_of(key);
        let known = self.newer.get(&id).or_else(|| self.older.get(&id));
        // `removed` only grows, so a larger one is of a later moment. Between moments with equal fields, the key wasn't written.
        known.is_some_and(|known| seen.removed > known.removed || seen == *known)
    }

    /// To be called for each key that is set or deleted, whether it was stored or not.
    pub(crate) fn note(&mut self, key: &[u8]) {
        let is_unused = self.newer.is_empty() && self.older.is_empty() && self.listed.is_none();
        if !is_unused && !mutant::is(Mutant::WrittenWatchRenewed) {
            self.forget(Change::Key(id_of(key)));
        }
    }

    /// Forgets the keys of the databases that change. Even an empty one may have had any key: a transaction's buffer doesn't keep the
    /// writes before a flush.
    pub(crate) fn note_databases(&mut self, arrangement: &Arrangement) {
        self.forget(Change::Databases(arrangement.clone()));
    }

    pub(crate) fn note_all(&mut self) {
        self.note_databases(&Arrangement::all_empty());
    }

    fn forget(&mut self, change: Change) {
        if let Some(listed) = &mut self.listed {
            return listed.push(change);
        }
        for table in [&mut self.newer, &mut self.older] {
            match &change {
                Change::Key(id) => _ = table.remove(id),
                Change::Databases(now) => table.retain(|&(number, _), _| now.source(number) == Some(number)),
            }
        }
    }

    pub(super) fn for_fork() -> AbsentKeys {
        AbsentKeys {
            listed: Some(Vec::new()),
            ..AbsentKeys::default()
        }
    }

    pub(super) fn join(&mut self, fork: &mut AbsentKeys) {
        for change in fork.listed.take().unwrap_or_default() {
            self.forget(change);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_keys_that_were_watched_longest_ago_are_forgotten() {
        let (mut keys, since) = (
            AbsentKeys::default(),
            Since {
                expired: 0,
                removed: 0,
            },
        );
        let key = |number: usize| number.to_string().into_bytes();
        for number in 0..=2 * ABSENT_KEYS_MAX.get() {
            keys.add(&key(number), since);
        }
        assert!(!keys.is_unwritten(&key(ABSENT_KEYS_MAX.get() - 1), since));
        assert!(keys.is_unwritten(&key(ABSENT_KEYS_MAX.get()), since));
        keys.note(&key(ABSENT_KEYS_MAX.get()));
        assert!(!keys.is_unwritten(&key(ABSENT_KEYS_MAX.get()), since));
    }
}
