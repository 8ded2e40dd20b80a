//! What commands that ran outside the log have done to each key, in the form in which it is committed: the new value, or commands that make
//! the same changes. Adding an element to a large collection costs as much as the element that way, not as the collection.
//!
//! Such commands are committed with the time at which they ran (`cluster/data_plane/executor/time.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::Command;
use super::arrangement::Arrangement;
use super::commands::{Lend, Redo, Touches};
use super::key_table::KeyTable;
use super::keyspace::Keyspace;
use super::overlay::Overlay;
use super::values::ValueRef;
use super::writes::{Writes, moved};
use quorate_base::limits::TXN_COMMAND_BYTES;
use quorate_base::slot::slot_of;
use quorate_base::{Millis, Reply};

/// Values up to this size are committed as they are.
const SMALL_BYTES: usize = 512;

/// The effects of commands.
#[derive(Debug, Clone, Default)]
pub struct Effects {
    /// What has happened to whole databases before the other changes.
    databases: Arrangement,
    written: BTreeSet<Bytes>,
    /// Those written keys of which only the value tells what was changed.
    replaced: BTreeSet<Bytes>,
    /// Commands that repeat all other changes, in order. Each uses only keys of one slot.
    steps: Vec<Command>,
    /// Commands that record the loans of pops.
    loans: Vec<Command>,
}

/// Keys that are committed in the same form: a single key, or those of one slot that commands have used together.
#[derive(Default)]
struct Group {
    keys: Vec<Bytes>,
    steps: Vec<Command>,
}

fn keys_of(command: &Command) -> smallvec::SmallVec<&Bytes, 2> {
    match command.touches() {
        Touches::Keys(keys) => keys,
        Touches::Everything | Touches::Shard(_) => smallvec::SmallVec::new(),
    }
}

fn has_one_key(command: &Command) -> bool {
    let keys = keys_of(command);
    keys.first()
        .is_some_and(|first| keys.iter().all(|key| key == first))
}

/// Commands that repeat what `command` has done. `None`: there are none, or they would cost as much as the values.
fn steps_for(command: &Command, reply: &Reply) -> Option<Vec<Command>> {
    if reply.is_error() {
        return None;
    }
    let mut steps = Vec::new();
    if command.again(reply, &mut steps).is_some() && steps.iter().all(has_one_key) {
        return Some(steps);
    }
    // The others depend on the time or on several keys, which only `Redo` provides for.
    match command {
        _ if command.is_unrepeatable() => None,
        _ if has_one_key(command) => Some(vec![command.clone()]),
        Command::Call(call) => Some(call.shares()?.0.map(|(_, share)| share).collect()),
        Command::Rename { .. } | Command::Move { .. } | Command::Copy(_) => {
            let keys = keys_of(command);
            (slot_of(keys[0]) == slot_of(keys[1])).then(|| vec![command.clone()])
        }
        _ => None,
    }
}

impl Effects {
    /// Adds the command that has just run on `view`, with its reply.
    pub fn note(&mut self, command: &Command, reply: &Reply, view: &mut Overlay<'_>) {
        if let Command::Lend(lend) = command {
            self.loans.extend(lend.record(reply));
            return self.note(&lend.pop, Lend::open(reply).0, view);
        }
        let written = view.take_written();
        if written.is_empty() {
            return;
        }
        match steps_for(command, reply) {
            Some(steps) => self.steps.extend(steps),
            None => self.replaced.extend(written),
        }
    }

    /// Adds the effects of the next transaction, which has written `writes`.
    pub fn extend(&mut self, next: Effects, writes: &Writes) {
        self.loans.extend(next.loans);
        if writes.databases.is_unchanged() {
            self.written.extend(writes.keys.keys().cloned());
            self.replaced.extend(next.replaced);
            self.steps.extend(next.steps);
            return;
        }
        // Commands before and after such a change may name the same key and mean different ones.
        self.databases = self.databases.then(&writes.databases);
        let before = self
            .written
            .iter()
            .filter_map(|key| moved(key, &writes.databases));
        self.written = before.chain(writes.keys.keys().cloned()).collect();
        self.replaced.clone_from(&self.written);
        self.steps.clear();
    }

    /// Adds the effects of a later command of the same transaction, which has changed no whole database. `time` is when that ran, unless
    /// it is the time of the commit's commands.
    pub fn append(&mut self, next: Effects, time: Option<Millis>) {
        self.written.extend(next.written);
        self.replaced.extend(next.replaced);
        self.loans.extend(next.loans);
        self.steps.extend(next.steps.into_iter().map(|step| match time {
            Some(time) => Command::Redo(Arc::new(Redo {
                keys: keys_of(&step).into_iter().cloned().collect(),
                time,
                commands: vec![step],
            })),
            None => step,
        }));
    }

    /// Commits the key by its value, if it is written.
    pub fn replace(&mut self, key: &Bytes) {
        self.replaced.insert(key.clone());
    }

    pub fn written(&self) -> impl Iterator<Item = &Bytes> {
        self.written.iter()
    }

    /// Approximate size of the commands that are kept, in bytes.
    #[must_use]
    pub fn weight(&self) -> usize {
        self.steps
            .iter()
            .map(|step| step.weight() + TXN_COMMAND_BYTES)
            .sum()
    }

    /// Whether the key may have been written.
    #[must_use]
    pub fn includes(&self, key: &[u8]) -> bool {
        self.written.contains(key) || !self.databases.is_unchanged()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.written.is_empty() && self.databases.is_unchanged()
    }

    /// Divides the keys and the steps into groups.
    fn groups(&mut self) -> Vec<Group> {
        let joint = self.steps.iter().filter(|step| !has_one_key(step));
        let joint: BTreeSet<Bytes> = joint.flat_map(keys_of).cloned().collect();
        let mut groups: Vec<Group> = Vec::with_capacity(self.written.len());
        let (mut by_key, mut by_slot) = (KeyTable::default(), BTreeMap::new());
        by_key.reserve(self.written.len());
        for key in self.written.union(&joint) {
            let mut at = groups.len();
            if joint.contains(key) {
                at = *by_slot.entry(slot_of(key)).or_insert(at);
            }
            if at == groups.len() {
                groups.push(Group::default());
            }
            groups[at].keys.push(key.clone());
            by_key.insert(&key[..], at);
        }
        for step in std::mem::take(&mut self.steps) {
            let at = keys_of(&step)
                .first()
                .and_then(|key| by_key.get(&key[..]).copied());
            // Without a group, it has changed nothing.
            if let Some(at) = at {
                groups[at].steps.push(step);
            }
        }
        groups
    }

    /// The commands to commit. `now` has the new values, and the commands ran at `time`.
    #[must_use]
    pub fn commit(self, now: &Keyspace, time: Millis) -> Vec<Command> {
        self.commit_of(|key| now.get(key).map(|it| (it.value(), it.expires())), time)
    }

    /// As [`Effects::commit`], with a function for the new value and expiry of a key.
    #[must_use]
    pub fn commit_of<'a>(
        mut self,
        now: impl Fn(&[u8]) -> Option<(ValueRef<'a>, Option<Millis>)>,
        time: Millis,
    ) -> Vec<Command> {
        let mut all = Vec::new();
        if !self.databases.is_unchanged() {
            all.push(Command::Arrange(std::mem::take(&mut self.databases)));
        }
        for group in self.groups() {
            let is_replaced = group.keys.iter().any(|key| self.replaced.contains(key));
            if is_replaced || !group.is_cheaper_than(|key| Some(now(key)?.0.weight())) {
                for key in group.keys.into_iter().filter(|key| self.written.contains(key)) {
                    let value = now(&key).map(|(value, expires)| (value.to_value(), expires));
                    all.push(Command::Put { key, value });
                }
            } else {
                let (keys, commands) = (group.keys, group.steps);
                all.push(Command::Redo(Arc::new(Redo { keys, time, commands })));
            }
        }
        all.append(&mut self.loans);
        all
    }
}

impl Group {
    /// Whether to commit the steps instead of the values. If memory is full, commands that only remove something are still accepted, while
    /// a value may not be.
    fn is_cheaper_than(&self, weight_of: impl Fn(&Bytes) -> Option<usize>) -> bool {
        let weights = self.keys.iter().filter_map(weight_of);
        let Some(weight) = weights.max().filter(|_| !self.steps.is_empty()) else {
            return false;
        };
        !self.steps.iter().any(Command::grows)
            || weight > SMALL_BYTES && weight > self.steps.iter().map(Command::weight).sum()
    }
}

#[cfg(test)]
mod tests;
