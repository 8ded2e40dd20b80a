//! What commands that ran at a gateway have done to each key, in the form in which it is committed: the new value, or commands that make the
//! same changes. Adding an element to a large collection costs as much as the element that way, not as the collection.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Command;
use super::arrangement::Arrangement;
use super::commands::Touches;
use super::keyspace::{Keyspace, Object};
use super::writes::{Writes, moved};
use quorate_base::Reply;

/// Values up to this size are committed as they are.
const SMALL_BYTES: usize = 512;

/// The effects of commands on each key.
#[derive(Debug, Clone, Default)]
pub struct Effects {
    /// What has happened to whole databases before the changes in `keys`.
    databases: Arrangement,
    keys: BTreeMap<Bytes, Effect>,
}

#[derive(Debug, Clone)]
enum Effect {
    /// These commands, which need no other key, repeat all changes of the key.
    Commands { commands: Vec<Command>, bytes: usize },
    /// Only the key's value tells what was changed.
    Value,
}

impl Default for Effect {
    fn default() -> Self {
        Effect::Commands {
            commands: Vec::new(),
            bytes: 0,
        }
    }
}

impl Effects {
    /// Adds an executed command with its reply.
    pub fn note(&mut self, command: &Command, reply: &Reply) {
        let mut again = Vec::new();
        if command.again(reply, &mut again).is_none() {
            return self.need_values(command);
        }
        for command in again {
            let only_key = match command.touches() {
                Touches::Keys(keys) if keys.iter().all(|key| *key == keys[0]) => {
                    keys.first().map(|key| (*key).clone())
                }
                _ => None,
            };
            match only_key {
                Some(key) => self.add(key, command),
                None => self.need_values(&command),
            }
        }
    }

    fn add(&mut self, key: Bytes, command: Command) {
        if let Effect::Commands { commands, bytes } = self.keys.entry(key).or_default() {
            *bytes += command.weight();
            commands.push(command);
        }
    }

    fn need_values(&mut self, command: &Command) {
        if let Touches::Keys(keys) = command.touches() {
            for key in keys {
                self.keys.insert(key.clone(), Effect::Value);
            }
        }
    }

    /// Adds the effects of the next transaction, which has written `writes`.
    pub fn extend(&mut self, next: Effects, writes: &Writes) {
        if !writes.databases.is_unchanged() {
            self.databases = self.databases.then(&writes.databases);
            let before = std::mem::take(&mut self.keys);
            let stays = |(key, effect): (Bytes, Effect)| {
                let now = moved(&key, &writes.databases)?;
                // Its commands name the key that it had before.
                Some(if now == key {
                    (now, effect)
                } else {
                    (now, Effect::Value)
                })
            };
            self.keys = before.into_iter().filter_map(stays).collect();
        }
        // Commands before and after such a change may name the same key and mean different ones.
        let mut next = if writes.databases.is_unchanged() {
            next.keys
        } else {
            BTreeMap::new()
        };
        for key in writes.keys.keys() {
            match (next.remove(key), self.keys.entry(key.clone()).or_default()) {
                (
                    Some(Effect::Commands {
                        commands: more,
                        bytes: added,
                    }),
                    Effect::Commands { commands, bytes },
                ) => {
                    commands.extend(more);
                    *bytes += added;
                }
                (_, effect) => *effect = Effect::Value,
            }
        }
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.databases.is_unchanged()
    }

    /// The commands to commit, with the values that the keys have now. Also returns the keys that are not committed as values: their shards
    /// tell which events have led to them.
    #[must_use]
    pub fn commit(self, now: &Keyspace) -> (Vec<Command>, Vec<Bytes>) {
        let mut all = Vec::new();
        if !self.databases.is_unchanged() {
            all.push(Command::Arrange(self.databases));
        }
        let mut repeated = Vec::new();
        for (key, effect) in self.keys {
            let object = now.get(&key);
            match effect {
                Effect::Commands { commands, bytes } if is_better(&commands, bytes, object) => {
                    all.extend(commands);
                    repeated.push(key);
                }
                _ => {
                    let value = object.map(|object| (object.value().clone(), object.expires()));
                    all.push(Command::Put { key, value });
                }
            }
        }
        (all, repeated)
    }
}

/// Whether to commit the commands instead of the value. If memory is full, commands that only remove something are still accepted, while a
/// value is not.
fn is_better(commands: &[Command], bytes: usize, object: Option<&Object>) -> bool {
    let Some(object) = object else { return false };
    !commands.iter().any(Command::grows) || object.value().weight() > SMALL_BYTES.max(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::parsed;
    use crate::overlay::Overlay;

    /// Runs each line as one transaction. Returns the state, and what has to be committed.
    fn run(keyspace: &mut Keyspace, lines: &[&str]) -> Vec<Command> {
        let mut effects = Effects::default();
        for line in lines {
            let (mut own, mut view) = (Effects::default(), Overlay::scratch(keyspace, 1000, 1));
            for command in line.split("; ").map(parsed) {
                let reply = command.run(&mut view);
                own.note(&command, &reply);
            }
            let writes = std::mem::take(&mut view.writes);
            effects.extend(own, &writes);
            writes.apply(keyspace, 1);
        }
        effects.commit(keyspace).0
    }

    fn shown(keyspace: &Keyspace) -> Vec<String> {
        let shown =
            |(key, object): (&_, &Object)| format!("{key:?} {:?} {:?}", object.value(), object.expires());
        let databases = keyspace.databases();
        let mut all: Vec<String> = databases
            .flat_map(|(_, database)| database.iter().map(shown))
            .collect();
        all.sort();
        all
    }

    #[test]
    fn the_committed_commands_lead_to_the_same_state() {
        let long = "x".repeat(600);
        let before = [
            format!("RPUSH wait {long} b c d"),
            format!("SADD s {long} 1 2"),
            format!("HSET h a {long}"),
            format!("ZADD z 1 {long} 2 b 3 c"),
            format!("RPUSH one {long}; EXPIRE one 100"),
        ];
        let before: Vec<&str> = before.iter().map(String::as_str).collect();
        let (mut here, mut shard) = (Keyspace::default(), Keyspace::default());
        run(&mut here, &before);
        run(&mut shard, &before);
        let commands = run(
            &mut here,
            &[
                "RPOPLPUSH wait active; LPUSH wait e",
                "LMOVE wait wait LEFT RIGHT; SMOVE s t 1; SMOVE s t 9; GET h",
                "SET n 5; INCR n",
                "HSET h b 2; RENAME n m",
                "DEL m active; ZMPOP 2 none z MAX COUNT 2; LMPOP 1 wait LEFT",
                "SET gone 1; DEL gone; HINCRBY h n 4; EXPIRE t 100; LMOVE one one LEFT RIGHT",
            ],
        );
        assert!(
            commands.iter().map(Command::weight).sum::<usize>() < 1200,
            "{commands:?}"
        );
        let mut view = Overlay::direct(&mut shard, 2, 1000, 1);
        for command in &commands {
            assert!(!command.run(&mut view).is_error(), "{command:?}");
        }
        assert_eq!(shown(&shard), shown(&here));
    }

    #[test]
    fn commands_that_only_remove_something_are_kept_for_a_full_memory() {
        let mut keyspace = Keyspace::default();
        run(&mut keyspace, &["RPUSH l a b c"]);
        let commands = run(&mut keyspace, &["LPOP l"]);
        assert!(!commands.iter().any(Command::grows), "{commands:?}");
        let commands = run(&mut keyspace, &["SETNX l x"]);
        assert!(commands.is_empty(), "it has changed nothing: {commands:?}");
    }
}
