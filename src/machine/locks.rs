//! The locks of a shard's keys, and the requests that wait for them. Transactions hold locks from prepare to decision. Part of the
//! replicated state.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::commands::Copies;
use super::key_table::{self, KeyTable};
use super::request::Condition;
use super::{Command, Ticket, Touches};
use quorate_base::{AttemptId, Mutant, codec, mutant};

/// The keys that a request reads or writes in one shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Scope {
    Keys(#[serde(deserialize_with = "codec::shared_list")] Vec<Bytes>),
    /// All keys, also those that don't exist yet (`FLUSHALL`, `DBSIZE`).
    All,
}

impl Scope {
    /// A copy that doesn't share the keys' bytes, which may be slices of a large buffer.
    #[must_use]
    pub fn detached(&self) -> Scope {
        let mut copies = Copies::default();
        match self {
            Scope::Keys(keys) => Scope::Keys(keys.iter().map(|key| copies.of(key)).collect()),
            Scope::All => Scope::All,
        }
    }
}

/// Exclusive locks, and the requests that wait for them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Locks {
    /// Locks of single keys.
    #[serde(serialize_with = "key_table::in_order")]
    owners: KeyTable<Bytes, AttemptId>,
    /// The owner of the whole shard.
    whole: Option<AttemptId>,
    /// Requests by the keys that they wait for, locked or not.
    waiting: BTreeMap<Bytes, BTreeSet<Ticket>>,
    /// Requests that wait for the whole shard.
    waiting_whole: BTreeSet<Ticket>,
}

impl Locks {
    #[must_use]
    pub fn is_free(&self) -> bool {
        self.owners.is_empty() && self.whole.is_none()
    }

    /// Number of locked keys, without a lock of the whole shard.
    #[must_use]
    pub fn len(&self) -> usize {
        self.owners.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.owners.is_empty()
    }

    /// The attempt that has locked the key or the whole shard.
    #[must_use]
    pub fn owner(&self, key: &[u8]) -> Option<AttemptId> {
        self.owners.get(key).copied().or(self.whole)
    }

    /// The attempts that hold a lock on any part of `scope`.
    #[must_use]
    pub(crate) fn in_the_way(&self, scope: &Scope) -> BTreeSet<AttemptId> {
        if mutant::is(Mutant::WholeLockSeesNoKeys) && *scope == Scope::All {
            return self.whole.into_iter().collect();
        }
        if self.is_free() {
            return BTreeSet::new();
        }
        let mut owners: BTreeSet<AttemptId> = self.whole.into_iter().collect();
        match scope {
            Scope::Keys(keys) => owners.extend(keys.iter().filter_map(|key| self.owners.get(key))),
            Scope::All => owners.extend(self.owners.values()),
        }
        owners
    }

    /// Locks `scope` for `owner`.
    ///
    /// # Panics
    /// If another attempt has locked any part of it. The caller has to check that first.
    pub fn lock(&mut self, scope: &Scope, owner: AttemptId) {
        let was_free = match scope {
            // A scope may name a key twice.
            Scope::Keys(keys) => {
                self.whole.is_none()
                    && keys
                        .iter()
                        .all(|key| *self.owners.entry(key.clone()).or_insert(owner) == owner)
            }
            Scope::All => self.in_the_way(scope).is_empty() && self.whole.replace(owner).is_none(),
        };
        assert!(was_free, "{owner} locks what another transaction holds");
    }

    /// Unlocks `scope` and returns the requests that waited for any part of it, in the order of their arrival.
    ///
    /// # Panics
    /// If another attempt holds any part of it.
    pub fn unlock(&mut self, scope: &Scope, owner: AttemptId) -> BTreeSet<Ticket> {
        let mut woken = self.waiting_whole.clone();
        match scope {
            Scope::Keys(keys) => {
                for key in keys {
                    // A scope may name a key twice.
                    let held_by = self.owners.remove(key).unwrap_or(owner);
                    assert!(held_by == owner, "{owner} frees a key it does not hold");
                    woken.extend(self.waiting.get(key).into_iter().flatten());
                }
                key_table::trim(&mut self.owners);
            }
            Scope::All => {
                assert_eq!(
                    self.whole.take(),
                    Some(owner),
                    "{owner} frees a shard it does not hold"
                );
                woken.extend(self.waiting.values().flatten());
            }
        }
        woken
    }

    /// Registers a request that waits for any part of `scope`.
    pub fn wait(&mut self, scope: &Scope, ticket: Ticket) {
        match scope {
            Scope::Keys(keys) => {
                for key in keys {
                    self.waiting.entry(key.clone()).or_default().insert(ticket);
                }
            }
            Scope::All => drop(self.waiting_whole.insert(ticket)),
        }
    }

    /// Whether a request waits for the whole shard, or for a key that `is_meant` accepts.
    pub(crate) fn is_awaited(&self, is_meant: impl Fn(&[u8]) -> bool) -> bool {
        !self.waiting_whole.is_empty() || self.waiting.keys().any(|key| is_meant(key))
    }

    /// Reverses [`Locks::wait`].
    pub(crate) fn stop_waiting(&mut self, scope: &Scope, ticket: Ticket) {
        self.waiting_whole.remove(&ticket);
        if let Scope::Keys(keys) = scope {
            for key in keys {
                if let Some(tickets) = self.waiting.get_mut(key) {
                    tickets.remove(&ticket);
                    if tickets.is_empty() {
                        self.waiting.remove(key);
                    }
                }
            }
        }
    }
}

/// The keys that commands and conditions read or write.
#[must_use]
pub fn scope_of(commands: &[Command], conditions: &[Condition]) -> Scope {
    let mut keys = Vec::new();
    for command in commands {
        match command.touches() {
            Touches::Keys(more) => keys.extend(more.into_iter().cloned()),
            Touches::Everything | Touches::Shard(_) => return Scope::All,
        }
    }
    for condition in conditions {
        match condition {
            Condition::Whole { .. } => return Scope::All,
            other => keys.extend(other.key().cloned()),
        }
    }
    Scope::Keys(keys)
}
