//! Values that were read from the shards, and what transactions that run outside the log have made of them so far. Transactions run one after
//! another, and each sees what those before it have written. All are then committed together, on condition that nothing that was read has
//! changed.
//!
//! ```text
//!  values that were read ─▶ transaction ─▶ transaction ─▶ … ─▶ commands to commit
//!                              └─ failed, or can't go on here: its writes are dropped, the next one runs on the same state
//! ```

use std::cell::RefCell;

use bytes::Bytes;

use super::{Optimistic, Transaction};
use quorate_base::{Millis, Mutant, Reply, mutant};
use quorate_machine::keyspace::{Keyspace, Object};
use quorate_machine::overlay::Overlay;
use quorate_machine::{Command, Condition, Effects, KeyContent, Publication, Rules, Writes};

/// The result of one transaction.
#[derive(Debug, Default)]
pub struct Ran {
    pub replies: Vec<Reply>,
    /// For a strict transaction: index and reply of the command that failed. It has no effect then.
    pub failed: Option<(usize, Reply)>,
    /// The keys that it has written.
    pub written: Vec<Bytes>,
}

/// What transactions have done, for a caller that commits it later.
#[derive(Debug, Default)]
pub struct Changes {
    /// The keys that were written.
    pub values: Vec<(Bytes, KeyContent)>,
    pub effects: Effects,
    pub published: Vec<Publication>,
}

#[derive(Debug)]
pub struct Scratch {
    keyspace: Keyspace,
    now: Millis,
    /// Whether to collect keyspace events.
    records: bool,
    effects: Effects,
    published: Vec<Publication>,
    claimed: u64,
    /// After [`Scratch::keep_apart`]: the commands that repeat each transaction, and their ranges.
    apart: Option<(Vec<Command>, Vec<Transaction>)>,
}

impl Scratch {
    #[must_use]
    pub fn new(now: Millis, records: bool) -> Scratch {
        Scratch::of(Keyspace::default(), now, records)
    }

    /// Begins with all keys of `keyspace`.
    #[must_use]
    pub fn of(keyspace: Keyspace, now: Millis, records: bool) -> Scratch {
        Scratch {
            keyspace,
            now,
            records,
            effects: Effects::default(),
            published: Vec::new(),
            claimed: 0,
            apart: None,
        }
    }

    /// Runs later commands by these rules instead of the newest. What they write is stored, so all nodes must be able to read it.
    pub fn follow(&mut self, rules: Rules) {
        self.keyspace.rules = rules;
    }

    /// Commits the effects of each transaction, for feeds. Otherwise a key that several have written is committed once.
    pub fn keep_apart(&mut self) {
        self.apart = Some(Default::default());
    }

    /// Which of the commands of [`Scratch::commit`] belong to which transaction. Empty unless they are kept apart.
    #[must_use]
    pub fn transactions(&self) -> Vec<Transaction> {
        self.apart
            .as_ref()
            .map(|(_, all)| all.clone())
            .unwrap_or_default()
    }

    /// Adds the value of a key.
    pub fn hold(&mut self, key: &[u8], held: KeyContent) {
        let object = held.map(|(value, expires)| Object::new(value, expires, 1));
        self.keyspace.set(key, object);
    }

    /// Runs the commands of one transaction. `execute` runs a single command and notes what it does in `effects`; the caller provides it,
    /// because another module runs scripts. If it returns `None`, the transaction can't go on here, and has no effect.
    pub fn run<'a>(
        &mut self,
        commands: impl IntoIterator<Item = &'a Command>,
        strict: bool,
        seed: u64,
        effects: &RefCell<Effects>,
        mut execute: impl FnMut(&Command, &mut Overlay<'_>) -> Option<Reply>,
    ) -> Option<Ran> {
        let mut view = Overlay::scratch(&mut self.keyspace, self.now, seed);
        view.record(self.records);
        let run = |command| execute(command, &mut view);
        let replies: Vec<Reply> = commands.into_iter().map(run).collect::<Option<_>>()?;
        let failed = Optimistic::rolls_back(strict, &replies);
        let mut written = Vec::new();
        if failed.is_none() {
            self.claimed += view.claimed();
            self.published.extend(view.take_published());
            let writes = std::mem::take(&mut view.writes);
            written.extend(writes.keys.keys().cloned());
            self.apply(effects.take(), writes);
        }
        Some(Ran {
            replies,
            failed,
            written,
        })
    }

    fn apply(&mut self, mut effects: Effects, writes: Writes) {
        let mut own = Effects::default();
        if self.apart.is_some() {
            own.extend(std::mem::take(&mut effects), &writes);
        }
        self.effects.extend(effects, &writes);
        if !mutant::is(Mutant::BatchForgetsWrites) {
            writes.apply(&mut self.keyspace, 1);
        }
        if let Some((commands, transactions)) = &mut self.apart {
            let first = commands.len();
            commands.extend(own.commit(&self.keyspace, self.now));
            transactions.push(Transaction {
                commands: first..commands.len(),
                is_strict: false,
            });
        }
    }

    /// Whether a transaction with these conditions may run now. They are checked at the commit, which doesn't see the writes of the
    /// transactions that have run here.
    #[must_use]
    pub fn may_run(&self, conditions: &[Condition]) -> bool {
        let mut keys = conditions.iter().filter_map(Condition::key);
        mutant::is(Mutant::WatchedWritesUnseen) || !keys.any(|key| self.effects.includes(key))
    }

    /// The memory that the transactions have claimed for their results.
    #[must_use]
    pub fn claimed(&self) -> u64 {
        self.claimed
    }

    /// The commands to commit, and the events and messages that go with them.
    #[must_use]
    pub fn commit(&mut self) -> (Vec<Command>, Vec<Publication>) {
        let commands = match &mut self.apart {
            Some((commands, _)) => std::mem::take(commands),
            None => std::mem::take(&mut self.effects).commit(&self.keyspace, self.now),
        };
        (commands, std::mem::take(&mut self.published))
    }

    /// In place of [`Scratch::commit`].
    #[must_use]
    pub fn take_changes(&mut self) -> Changes {
        let held = |key: &Bytes| {
            self.keyspace
                .get(key)
                .map(|it| (it.value().to_value(), it.expires()))
        };
        Changes {
            values: self
                .effects
                .written()
                .map(|key| (key.clone(), held(key)))
                .collect(),
            effects: std::mem::take(&mut self.effects),
            published: std::mem::take(&mut self.published),
        }
    }

    /// The values after all transactions.
    #[must_use]
    pub fn values(&self) -> &Keyspace {
        &self.keyspace
    }

    #[must_use]
    pub fn into_values(self) -> Keyspace {
        self.keyspace
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use quorate_machine::commands::parsed;
    use quorate_machine::keyspace::{Blob, Value};

    /// Runs a transaction, in which `PING` stands for a command that can't go on.
    fn run(scratch: &mut Scratch, commands: &[&str], strict: bool) -> Option<Ran> {
        let commands: Vec<Command> = commands.iter().map(|text| parsed(text)).collect();
        let effects = RefCell::default();
        scratch.run(&commands, strict, 1, &effects, |command, view| {
            let reply = command.run(view);
            effects.borrow_mut().note(command, &reply, view);
            (*command != parsed("GET stop")).then_some(reply)
        })
    }

    #[test]
    fn each_transaction_sees_the_writes_of_those_before_it_but_not_of_failed_ones() {
        let mut scratch = Scratch::new(1000, false);
        scratch.hold(b"n", Some((Value::Str(Blob::from(&b"5"[..])), None)));
        assert_eq!(
            run(&mut scratch, &["INCR n"], false).map(|ran| ran.replies),
            Some(vec![Reply::Int(6)])
        );
        let failed = run(&mut scratch, &["INCR n", "SET w x", "LPUSH w y"], true).and_then(|ran| ran.failed);
        assert_eq!(failed.map(|(at, _)| at), Some(2));
        assert!(run(&mut scratch, &["INCR n", "GET stop"], false).is_none());
        let ran = run(&mut scratch, &["INCR n", "EXISTS w"], false);
        assert_eq!(
            ran.map(|ran| ran.replies),
            Some(vec![Reply::Int(7), Reply::Int(0)])
        );
        let (commands, _) = scratch.commit();
        let value = Some((Value::Str(Blob::from(&b"7"[..])), None));
        let key = Bytes::from_static(b"n");
        assert_eq!(commands, [Command::Put { key, value }]);
    }
}
