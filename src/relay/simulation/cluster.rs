//! A model of the cluster, and the checker: after each transaction, the cluster must hold exactly the effects of the commits that have
//! receipts, one after another.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::database::{Database, Transaction};
use super::{ONCE, ORDER, Verdict, ensure};
use crate::batch::Batch;
use crate::commit::{Kind, Message};
use crate::ledger::Ledger;
use crate::queue::Outcome;

/// What the checker knows about a SQL transaction.
pub(super) struct TrackedTransaction {
    pub transaction: Transaction,
    /// The commits that were visible at its last `emit`.
    pub saw: Vec<usize>,
    /// The earlier commits in the slot, for as long as that lives.
    pub follows: Vec<usize>,
    /// Whether an operator has taken it out of its order, by skipping it or loading it from a dump.
    pub is_moved: bool,
    /// Whether a copy of the database may bring its rows back.
    pub is_copied: bool,
}

#[derive(Clone, Default)]
struct Data {
    jobs: Vec<Bytes>,
    /// All other cache keys are stale.
    deleted: BTreeSet<Bytes>,
    /// Their keys, which are serials, and their texts.
    receipts: Vec<(Bytes, Bytes)>,
    dead_xids: Vec<Bytes>,
}

impl Data {
    /// False if the command fails. Whether `EVEN` does depends on the earlier commits.
    fn execute(&mut self, words: &[Bytes]) -> bool {
        match &words[0][..] {
            b"JOB" => self.jobs.push(words[1].clone()),
            b"EVEN" => return self.jobs.len().is_multiple_of(2),
            b"SET" => drop(self.deleted.remove(&words[1])),
            b"DEL" => self.deleted.extend(words[1..].iter().cloned()),
            b"RPUSH" => self.receipts.push((words[1].clone(), words[2].clone())),
            b"XADD" => self.dead_xids.push(words[6].clone()),
            name => return name == b"EXPIRE",
        }
        true
    }

    /// Does what a SQL commit is meant to do. Returns whether its commands work.
    fn commit(&mut self, transaction: &Transaction, may_work: bool) -> bool {
        let messages = || {
            transaction
                .entries
                .iter()
                .filter_map(|entry| entry.message.as_ref())
        };
        let mut trial = Data {
            jobs: self.jobs.clone(),
            ..Data::default()
        };
        let works = may_work
            && messages().all(|message| message.kind != Kind::Command || trial.execute(&message.words));
        for Message { kind, words, .. } in messages() {
            match kind {
                Kind::Command => assert!(!works || self.execute(words)),
                Kind::Receipt => {}
                _ => drop(self.deleted.insert(words[0].clone())),
            }
        }
        self.dead_xids
            .extend((!works).then(|| transaction.id.xid.to_string().into()));
        works
    }
}

#[derive(Clone, Default)]
pub(super) struct Cluster {
    pub ledger: Ledger,
    data: Data,
    expected: Data,
    /// The serials of the commits that are applied or dead letters.
    pub ended: BTreeSet<usize>,
}

impl Cluster {
    pub(super) fn execute(
        &mut self,
        batch: &Batch,
        known: &[TrackedTransaction],
        database: &Database,
    ) -> Verdict<Outcome> {
        if !batch.follows(Some(&self.ledger)) {
            return Ok(Outcome::Moved(Some(self.ledger.clone())));
        }
        let mut data = self.data.clone();
        if !batch.commands.iter().all(|command| data.execute(&command.words)) {
            return Ok(Outcome::Failed("ERR".into()));
        }
        for (key, text) in std::mem::take(&mut data.receipts) {
            let one = &known[str::from_utf8(&key).unwrap().parse::<usize>().unwrap()];
            let is_forgotten = str::from_utf8(&text).unwrap().contains("so old");
            let is_repeated = self.ended.contains(&one.transaction.serial);
            ensure(
                !(is_forgotten && is_repeated) || one.is_copied,
                "no needless dead letter",
            )?;
            ensure(self.ended.insert(one.transaction.serial) || is_forgotten, ONCE)?;
            let waits = |serial: &usize| {
                database.history.contains(serial) && !self.ended.contains(serial) && !known[*serial].is_moved
            };
            let is_lost = !database.history.contains(&one.transaction.serial);
            ensure(
                one.is_moved || is_lost || !one.saw.iter().chain(&one.follows).any(waits),
                ORDER,
            )?;
            ensure(
                self.expected.commit(&one.transaction, !is_forgotten) == (text == "applied"),
                "true receipts",
            )?;
        }
        ensure(data.jobs == self.expected.jobs, ONCE)?;
        ensure(
            data.dead_xids == self.expected.dead_xids,
            "one whole dead letter for each failure",
        )?;
        ensure(data.deleted.is_superset(&self.expected.deleted), "no stale keys")?;
        (self.ledger, self.data) = (batch.next.clone(), data);
        Ok(Outcome::Applied)
    }
}
