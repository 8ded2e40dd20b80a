//! What an interactive transaction has read and written so far. It exists only in its gateway's memory.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tokio::time::Instant;

use super::moment::Moment;
use crate::data_plane::executor::computed::fetcher::{ByKey, Fetched};
use quorate_base::limits::TXN_COMMAND_BYTES;
use quorate_base::{Events, Micros, Millis, Mutant, mutant};
use quorate_machine::key_table::key_hash;
use quorate_machine::{
    ChannelMessage, Command, Condition, Effects, KeyContent, Publication, as_of, is_remote, soonest,
};
use quorate_txn::{Changes, ClientsNumber, Execution};

/// Measured memory of a draft's tables and lists, for each key and for each command that writes.
const KEY_OVERHEAD_BYTES: usize = 256;
const WRITE_OVERHEAD_BYTES: usize = 512;

pub struct Draft {
    /// No command goes on beyond this.
    pub(super) deadline: Instant,
    pub(super) moment: Moment,
    read: BTreeMap<Bytes, Read>,
    /// The values as the transaction sees them.
    values: BTreeMap<Bytes, KeyContent>,
    effects: Effects,
    /// `LOCKCHECK` and `XACKCHECK` of keys that it hasn't read. They are left to the commit.
    checks: Vec<Command>,
    published: Vec<Publication>,
    /// When its first write ran, and its last command.
    first_time: Option<Millis>,
    last_time: Millis,
    script_time: Option<Micros>,
    bytes: usize,
    /// What it takes beyond these.
    overhead: usize,
}

/// A key as its shard has it.
struct Read {
    condition: Condition,
    /// When it or a field of it expires, which is a change.
    expires: Option<Millis>,
}

pub(super) fn weight_of(held: &KeyContent) -> usize {
    held.as_ref().map_or(0, |(value, _)| value.weight())
}

impl Draft {
    #[must_use]
    pub fn until(deadline: Instant) -> Draft {
        Draft {
            deadline,
            moment: Moment::default(),
            read: BTreeMap::new(),
            values: BTreeMap::new(),
            effects: Effects::default(),
            checks: Vec::new(),
            published: Vec::new(),
            first_time: None,
            last_time: 0,
            script_time: None,
            bytes: 0,
            overhead: 0,
        }
    }

    /// The keys that it has read or written.
    pub fn keys(&self) -> impl ExactSizeIterator<Item = &Bytes> {
        self.read.keys()
    }

    /// Its estimated memory.
    #[must_use]
    pub fn memory(&self) -> usize {
        self.bytes + self.overhead
    }

    /// The size of its values and writes, as a `MULTI` would count it.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether its commit has any effect.
    #[must_use]
    pub fn has_effects(&self) -> bool {
        !self.effects.is_empty() || !self.published.is_empty() || self.checks.iter().any(Command::is_write)
    }

    /// Adds a message to its commit.
    pub fn publish(&mut self, message: ChannelMessage) {
        self.bytes += message.weight() + TXN_COMMAND_BYTES;
        self.published.push(Publication::Message(message));
    }

    pub(super) fn has(&self, key: &[u8]) -> bool {
        self.read.contains_key(key)
    }

    /// The hashes of the keys that it has written.
    pub(super) fn written(&self) -> BTreeSet<u64> {
        self.effects.written().map(|key| key_hash(key)).collect()
    }

    /// The number of its keys and checks.
    pub(super) fn uses(&self) -> usize {
        self.read.len() + self.checks.len()
    }

    /// Whether an earlier `XACKCHECK` has acknowledged the same entry.
    pub(super) fn has_acknowledged(&self, check: &Command) -> bool {
        let entry = check.acknowledges();
        entry.is_some() && self.checks.iter().any(|earlier| earlier.acknowledges() == entry)
    }

    pub(super) fn defer(&mut self, check: Command) {
        self.bytes += check.weight() + TXN_COMMAND_BYTES;
        self.checks.push(check);
    }

    /// Takes back a check of one of these keys. Returns it with its key.
    pub(super) fn take_check_of(&mut self, keys: &[Bytes]) -> Option<(Command, Bytes)> {
        let key_of = |check: &Command| check.requires()?.key().filter(|key| keys.contains(key)).cloned();
        let (at, key) = (0..)
            .zip(&self.checks)
            .find_map(|(at, check)| Some((at, key_of(check)?)))?;
        Some((self.checks.remove(at), key))
    }

    /// Adds a key that was read. Its value takes so many `bytes` here.
    pub(super) fn hold(&mut self, key: Bytes, (held, condition): Fetched, bytes: usize) {
        self.bytes += key.len() + TXN_COMMAND_BYTES + bytes;
        self.overhead += KEY_OVERHEAD_BYTES;
        let read = Read {
            // Its conditions are only ever checked as of one moment.
            condition: condition.for_commit(),
            expires: soonest(&held),
        };
        self.values.entry(key.clone()).or_insert(held);
        self.read.insert(key, read);
    }

    /// That no key has changed, and that its checks hold.
    pub(super) fn conditions(&self) -> Vec<Condition> {
        let of_keys = self.read.values().map(|read| read.condition.clone());
        of_keys
            .chain(self.checks.iter().filter_map(Command::requires))
            .collect()
    }

    /// The time for a command on these keys, if the clock shows `now`. The `fresh` ones were just found alive.
    ///
    /// # Errors
    /// One of the keys has expired since it was read. Other keys may have changed before that, so the transaction must not see it.
    pub(super) fn time_for(&mut self, keys: &[Bytes], fresh: &[Bytes], now: Millis) -> Result<Millis, Bytes> {
        let expiry = |key: &Bytes| self.read.get(key)?.expires;
        let alive = fresh.iter().filter_map(expiry).map(|at| at.saturating_sub(1));
        let now = alive.fold(now, Millis::min).max(self.last_time);
        if let Some(key) = keys.iter().find(|key| expiry(key).is_some_and(|at| at <= now)) {
            return Err(key.clone());
        }
        self.last_time = now;
        Ok(now)
    }

    /// The values for a command. What the transaction has written itself may have expired by `now`.
    pub(super) fn values_at(&mut self, keys: &[Bytes], now: Millis) -> ByKey {
        let mut values = ByKey::default();
        for key in keys {
            let (Some(read), Some(held)) = (self.read.get(key), self.values.get(key)) else {
                continue;
            };
            let mut held = held.clone();
            if soonest(&held).is_some_and(|at| at <= now) {
                // Commands that are repeated would still find the fields that are dropped here.
                self.effects.replace(key);
                held = as_of(held, now);
            }
            values.insert(key.clone(), (held, read.condition.clone()));
        }
        values
    }

    /// Adds what a command has done at the time `now`.
    pub(super) fn add(&mut self, changes: Changes, now: Millis, script_time: Option<Micros>) {
        let mut grown = 0;
        for (key, held) in changes.values {
            let (weight, stays_remote) = (weight_of(&held), is_remote(&held));
            let mut before = self.values.insert(key, held).flatten();
            // A value that has come from another node takes memory here only now.
            if is_remote(&before) && !stays_remote {
                before = None;
            }
            grown += weight.saturating_sub(weight_of(&before));
        }
        let message_bytes = |one: &Publication| match one {
            Publication::Message(message) => message.weight() + TXN_COMMAND_BYTES,
            Publication::Event(_) => TXN_COMMAND_BYTES,
        };
        // The commit has either the values or the commands, but until then both are kept.
        self.bytes += grown.max(changes.effects.weight());
        self.overhead += grown.min(changes.effects.weight())
            + usize::from(!changes.effects.is_empty()) * WRITE_OVERHEAD_BYTES;
        self.bytes += changes.published.iter().map(message_bytes).sum::<usize>();
        self.published.extend(changes.published);
        self.script_time = self.script_time.max(script_time);
        if !changes.effects.is_empty() {
            let first = *self.first_time.get_or_insert(now);
            self.effects
                .append(changes.effects, (now != first).then_some(now));
        }
    }

    /// The request that commits it. It has no commands if there is nothing to commit.
    pub(super) fn take_commit(&mut self, events: Events, number: Option<ClientsNumber>) -> Execution {
        let value_of = |key: &[u8]| {
            let (value, expires) = self.values.get(key)?.as_ref()?;
            Some((value.view(), *expires))
        };
        let is_checked = |condition: &Condition| {
            !mutant::is(Mutant::OnlyWritesChecked)
                || condition.key().is_some_and(|key| self.effects.includes(key))
        };
        let conditions = self.conditions().into_iter().filter(is_checked).collect();
        let time = self.first_time.unwrap_or_default();
        let mut commands = std::mem::take(&mut self.effects).commit_of(value_of, time);
        commands.extend(self.checks.iter().filter(|check| check.is_write()).cloned());
        let messages = Publication::messages(std::mem::take(&mut self.published), events);
        if !messages.is_empty() {
            let key = self.keys().next().cloned().unwrap_or_default();
            commands.push(Command::Publish { key, messages });
        }
        Execution {
            commands,
            conditions,
            script_time: self.script_time,
            exec: true,
            ..Execution::under(number)
        }
    }
}
