//! Finds out what a committed batch has left behind, from its own result and the stamps of its shards (`machine/shard/stamps.rs`).

use std::collections::BTreeMap;

use bytes::Bytes;

use quorate_base::{Mutant, Reply, mutant};
use quorate_machine::keyspace::Keyspace;
use quorate_machine::{Command, Condition, KeyContent, Stamp, Touches};

/// A key as a transaction has left it.
#[derive(Debug, Clone, PartialEq)]
pub struct Stamped {
    pub held: KeyContent,
    /// The key's version; 0 if it is absent.
    pub version: u64,
    /// The version of the transaction's writes at the key's shard.
    pub since: u64,
    /// Whether the value shares most of its memory with the one before: it was only read, or some of its elements were changed.
    pub is_similar: bool,
}

/// The keys that a batch has used, as it has left them.
#[derive(Debug, Default)]
pub struct Used {
    shards: BTreeMap<u16, Vec<Key>>,
}

#[derive(Debug)]
struct Key {
    name: Bytes,
    held: KeyContent,
    fate: Fate,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    /// It was only read, with this version.
    Read(u64),
    Edited,
    Replaced,
}

impl Used {
    /// `touched` and `commands` are those of the batch's commit, and `values` those after its run.
    #[must_use]
    pub fn new(
        touched: &[Condition],
        commands: &[Command],
        values: &Keyspace,
        shard_of: impl Fn(&[u8]) -> u16,
    ) -> Used {
        let mut written = BTreeMap::new();
        for command in commands {
            let fate = match command {
                Command::Put { .. } => Fate::Replaced,
                Command::Loan { .. } => continue,
                _ => Fate::Edited,
            };
            if let Touches::Keys(keys) = command.touches() {
                written.extend(keys.into_iter().map(|key| (key, fate)));
            }
        }
        let mut used = Used::default();
        for condition in touched {
            if let Condition::Key { key: name, version } = condition.clone().for_commit()
                // A reference is valid only for as long as its transaction.
                && values.get(&name).is_none_or(|it| it.value().remote().is_none())
            {
                used.shards.entry(shard_of(&name)).or_default().push(Key {
                    held: values.get(&name).map(|it| (it.value().to_value(), it.expires())),
                    fate: written.get(&name).copied().unwrap_or(Fate::Read(version)),
                    name,
                });
            }
        }
        used
    }

    pub(crate) fn shards(&self) -> impl Iterator<Item = u16> {
        self.shards.keys().copied()
    }

    /// The commands that ask each shard for its stamp, for a commit in two phases. They have to be the last ones.
    pub(crate) fn ask(&self) -> Vec<Command> {
        if self.written().next().is_none() {
            return Vec::new();
        }
        let firsts = self.shards.values().filter_map(|keys| keys.first());
        firsts
            .map(|key| Command::Stamp {
                key: key.name.clone(),
            })
            .collect()
    }

    /// The keys that the batch writes.
    pub fn written(&self) -> impl Iterator<Item = &Bytes> {
        let written = self
            .shards
            .values()
            .flatten()
            .filter(|key| !matches!(key.fate, Fate::Read(_)));
        written.map(|key| &key.name)
    }

    /// What each key is like after the commit; `None` if that isn't known. `replies` are from [`Commit::stamps`](crate::Commit::stamps).
    pub fn stamped(self, replies: &[Reply]) -> impl Iterator<Item = (Bytes, Option<Stamped>)> {
        self.shards.into_values().zip(replies).flat_map(|(keys, reply)| {
            let stamp = Stamp::from_reply(reply);
            let stamped = move |key: Key| {
                (
                    key.name.clone(),
                    stamp.as_ref().and_then(|stamp| key.stamped(stamp)),
                )
            };
            keys.into_iter().map(stamped)
        })
    }
}

impl Key {
    /// `None` if the shard has come to another value.
    fn stamped(self, stamp: &Stamp) -> Option<Stamped> {
        let version = match (self.fate, &self.held) {
            (Fate::Read(version), _) => version,
            (_, Some(held)) => stamp.covers(&self.name, held).then_some(stamp.version)?,
            (_, None) => 0,
        };
        Some(Stamped {
            version,
            since: stamp.version,
            is_similar: self.fate != Fate::Replaced,
            held: self.into_held(),
        })
    }

    fn into_held(self) -> KeyContent {
        if mutant::is(Mutant::StampedValueLost) && self.fate == Fate::Replaced {
            return None;
        }
        self.held
    }
}
