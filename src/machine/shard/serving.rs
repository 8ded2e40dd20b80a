//! Tells the wait queues of blocking commands (`cluster/blocking/blocked_clients.rs`) whether a key has something for them, and the
//! leader which writes would take that away ([`Preview`]).

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Shard;
use crate::commands::{Command, Need, Touches};
use crate::keyspace::{Object, Value};
use crate::overlay::Overlay;
use crate::request::{Body, Mode, Request};
use crate::rules::Rules;
use quorate_base::Millis;

impl Shard {
    /// How many blocking commands with this need could now run on the key one after another.
    #[must_use]
    pub fn serves(&self, key: &[u8], need: &Need, now: Millis) -> usize {
        need.served_by(self.live(key, now), now.max(self.head.time))
    }

    /// Whether a command with this need doesn't wait: the key has a value of the wrong type, or is a lock that its owner holds already.
    #[must_use]
    pub fn refuses(&self, key: &[u8], need: &Need, now: Millis) -> bool {
        self.live(key, now).is_some_and(|value| !need.suits(value))
    }

    /// `None` if no client waits for any key.
    #[must_use]
    pub fn preview(&self) -> Option<Preview<'_>> {
        (!self.keyspace.interest.wanted.is_empty()).then(|| Preview {
            view: Overlay::new(&self.keyspace, self.head.time, 0),
            served: BTreeMap::new(),
        })
    }

    fn live(&self, key: &[u8], now: Millis) -> Option<&Value> {
        let found = self.keyspace.get(key);
        let found = found.filter(|object| !object.expired(now.max(self.head.time)));
        found.map(Object::value)
    }
}

/// Runs the requests of the next log entry on the keys that clients wait for, without any effect. It only decides the order of requests, so
/// it may ignore locks and conditions.
pub struct Preview<'a> {
    view: Overlay<'a>,
    /// How many called clients have run their commands on each key.
    served: BTreeMap<Bytes, usize>,
}

impl Request {
    /// Whether this is how a blocked client runs its command when it was called.
    #[must_use]
    pub fn is_of_called_client(&self) -> bool {
        matches!(&self.body, Body::Run { commands, mode: Mode::Each, .. }
            if matches!(&commands[..], [only] if only.waits().is_some()))
    }
}

impl Preview<'_> {
    /// Adds the next request, unless it would take something that is due to a blocked client. Of independent commands, those before the
    /// first such one are added, and the request loses the others: its gateway sends them again.
    pub fn admits(&mut self, request: &mut Request) -> bool {
        let Body::Run { commands, mode, .. } = &request.body else {
            return true;
        };
        if commands.iter().all(|command| self.wanted_by(command).is_empty()) || request.is_long() {
            return true;
        }
        if request.is_of_called_client() {
            commands[0].run(&mut self.view);
            for key in self.wanted_by(&commands[0]) {
                *self.served.entry(key).or_default() += 1;
            }
            return true;
        }
        let may_split = *mode == Mode::Each && self.view.rules() >= Rules::WHOLE_REPLIES;
        let mut steps = commands.chunks(if may_split { 1 } else { commands.len() });
        let first_held = steps.position(|step| !self.add(step));
        if let (Some(count @ 1..), Body::Run { commands, .. }) = (first_held, &mut request.body) {
            commands.truncate(count);
        }
        first_held != Some(0)
    }

    /// Runs commands that are atomic. Takes them back and returns false if less is due afterwards.
    fn add(&mut self, commands: &[Command]) -> bool {
        let keys: Vec<Bytes> = commands
            .iter()
            .flat_map(|command| self.wanted_by(command))
            .collect();
        if keys.is_empty() {
            return true;
        }
        let (before, writes) = (self.due(&keys), self.view.writes.clone());
        for command in commands {
            if !self.wanted_by(command).is_empty() {
                command.run(&mut self.view);
            }
        }
        let keeps = self
            .due(&keys)
            .iter()
            .zip(&before)
            .all(|(after, before)| after >= before);
        if !keeps {
            self.view.writes = writes;
        }
        keeps
    }

    /// The keys that the command may write and that clients wait for.
    fn wanted_by(&self, command: &Command) -> Vec<Bytes> {
        let wanted = &self.view.base().interest.wanted;
        match command.touches() {
            Touches::Keys(keys) if command.is_write() => keys
                .into_iter()
                .filter(|&key| wanted.contains_key(key))
                .cloned()
                .collect(),
            _ => Vec::new(),
        }
    }

    /// For each queue at these keys, how many of its clients would find something now. Locks are granted by their own rules.
    fn due(&self, keys: &[Bytes]) -> Vec<usize> {
        let mut due = Vec::new();
        for key in keys {
            let (value, served) = (
                self.view.get(key).map(|(value, _)| value),
                self.served.get(key).copied().unwrap_or(0),
            );
            let queues = self.view.base().interest.wanted.get(key).into_iter().flatten();
            for (need, clients) in queues.filter(|(need, _)| !matches!(need, Need::Turn | Need::Lock(_))) {
                due.push(
                    need.served_by(value, self.view.now())
                        .min(clients.saturating_sub(served)),
                );
            }
        }
        due
    }
}
