//! Runs the real decisions against models of PostgreSQL and a cluster, with racing relays, crashes, lost and late requests, failing and
//! skipped commits, lost slots, failovers, dumps and restores.

mod cluster;
mod database;
mod relay;

use std::cell::Cell;

use rand::rngs::SmallRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};

use self::cluster::{Cluster, TrackedTransaction};
use self::database::{Database, Transaction};
use self::relay::{Mode, Relay};
use crate::batch::Batch;
use crate::commit::{Entry, Kind, Message};
use crate::ledger::Id;
use crate::queue::Outcome;
use crate::wal::{Lsn, Timestamp};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mutant {
    NoSkipping,
    Unconditional,
    UnsureIsFailed,
    GapIgnored,
    RestoreIgnored,
    HorizonIgnored,
    ForgetsPresent,
    NoExceptions,
    RunningIgnored,
    OneEra,
    DeletesUnnoted,
    ConfirmsUnnoted,
    OldCommitsLast,
    SearchOvertakes,
    VisibilityIgnored,
    PageEndsCommit,
    BlamesFirst,
    SkippedIsApplied,
    PartialLetters,
    FailureKeepsCache,
    CommandsInChunks,
    InvalidationOvertakes,
}

thread_local! {
    pub(crate) static MUTANT: Cell<Option<Mutant>> = const { Cell::new(None) };
}

const SEEDS: u64 = 300;
const STEPS: usize = 3000;
const ONCE: &str = "once and atomically";
const ORDER: &str = "in order";
const NO_LOSS: &str = "all is applied in the end";

/// The promise that was broken.
type Verdict<T = ()> = Result<T, &'static str>;

fn ensure(holds: bool, promise: &'static str) -> Verdict {
    holds.then_some(()).ok_or(promise)
}

struct World {
    random: SmallRng,
    now: Timestamp,
    has_faults: bool,
    /// By serial.
    known: Vec<TrackedTransaction>,
    database: Database,
    /// A standby that is behind, or a dump.
    copy: Database,
    /// The other relay may go on with what it has read, but can't confirm.
    holder: usize,
    relays: [Option<Relay>; 2],
    cluster: Cluster,
    /// All that the cluster has had.
    states: Vec<Cluster>,
    has_restored: bool,
    /// Requests that their relays have given up, and that may still arrive.
    late: Vec<Batch>,
}

impl World {
    fn new(seed: u64) -> World {
        let database = Database {
            era: 1,
            wal_end: Lsn(1),
            slot: Some((Lsn(1), Lsn(1))),
            ..Database::default()
        };
        World {
            random: SmallRng::seed_from_u64(seed),
            now: 1,
            has_faults: true,
            known: Vec::new(),
            copy: database.clone(),
            database,
            holder: 0,
            relays: [None, None],
            cluster: Cluster::default(),
            states: vec![Cluster::default()],
            has_restored: false,
            late: Vec::new(),
        }
    }

    /// Runs a transaction up to its last `emit`.
    fn emit(&mut self) {
        let serial = self.known.len();
        let mut texts = vec![(Kind::Command, format!("JOB {serial}"))];
        for at in 0..self.random.random_range(0..6) {
            let key = format!("{serial}:{}", self.random.random_range(0..2));
            texts.push(match self.random.random_range(0..30) {
                0 => (Kind::Command, "SELECT 1".into()),
                1..4 => (Kind::Command, "EVEN".into()),
                4..8 => (Kind::Command, format!("SET {key}")),
                8..14 => (Kind::Command, format!("JOB {serial}:{at}")),
                _ => (Kind::Invalidation, key),
            });
        }
        let message = |(kind, text): (Kind, String)| Message {
            kind,
            database: 0,
            words: text.split(' ').map(|word| word.to_owned().into()).collect(),
        };
        let mut messages: Vec<Option<Message>> = texts.into_iter().map(message).map(Some).collect();
        // A commit with an unreadable row gets no receipt, so it must have no commands and no dead letter.
        let is_whole = self.random.random_ratio(19, 20);
        messages.push(is_whole.then(|| message((Kind::Receipt, serial.to_string()))));
        let entries = messages
            .into_iter()
            .map(|message| Entry {
                lsn: self.database.write(),
                time: self.now,
                message,
            })
            .collect();
        let transaction = Transaction {
            serial,
            id: Id {
                era: self.database.era,
                xid: self.database.next_xid,
            },
            entries,
        };
        self.database.next_xid += self.random.random_range(1..3);
        let saw = self.database.outbox.values().map(|one| one.serial).collect();
        self.known.push(TrackedTransaction {
            transaction: transaction.clone(),
            saw,
            follows: Vec::new(),
            is_moved: !is_whole,
            is_copied: false,
        });
        self.database.running.push(transaction);
    }

    fn end_transaction(&mut self) {
        let database = &mut self.database;
        let Some(at) = (0..database.running.len()).choose(&mut self.random) else {
            return;
        };
        let transaction = database.running.remove(at);
        if self.random.random_ratio(9, 10) {
            if database
                .slot
                .is_some_and(|(start, _)| start <= transaction.entries[0].lsn)
                && !database.is_slot_new
            {
                let earlier = database.outbox.values().chain(&database.invisible);
                self.known[transaction.serial].follows = earlier.map(|one| one.serial).collect();
            }
            database.commit(transaction);
        }
    }

    fn lose_slot(&mut self) {
        (self.database.slot, self.relays) = (None, [None, None]);
        for known in &mut self.known {
            known.follows.clear();
        }
    }

    fn create_slot(&mut self) {
        let database = &mut self.database;
        if database.slot.is_none() && database.invisible.is_empty() {
            (database.slot, database.is_slot_new) = (Some((database.wal_end, database.wal_end)), true);
            for relay in &mut self.relays {
                relay.take_if(|relay| relay.mode == Mode::WithoutSlot);
            }
        }
    }

    /// The slot has only an older state on the disk.
    fn restart(&mut self) {
        let database = &mut self.database;
        database.era = if mutant!(OneEra) { 1 } else { self.now };
        database.running.clear();
        database.show(|| true);
        if let Some((start, confirmed)) = &mut database.slot {
            *confirmed = Lsn(confirmed.0.saturating_sub(20)).max(*start);
        }
        self.relays = [None, None];
    }

    /// Loads the rows of the copy's outbox, as from a dump without a schema.
    fn load_data(&mut self) {
        // Another table has another era.
        for (id, transaction) in self
            .copy
            .outbox
            .iter()
            .filter(|(id, _)| id.era != self.database.era)
        {
            if self.database.outbox.insert(*id, transaction.clone()).is_none() {
                self.known[transaction.serial].is_moved = true;
            }
        }
    }

    fn execute(&mut self, batch: &Batch) -> Verdict<Outcome> {
        let outcome = self.cluster.execute(batch, &self.known, &self.database)?;
        self.states
            .extend((outcome == Outcome::Applied).then(|| self.cluster.clone()));
        Ok(outcome)
    }

    fn restore_cluster(&mut self) {
        let is_earlier = |state: &&Cluster| state.ledger.version < self.cluster.ledger.version;
        if let Some(state) = self
            .states
            .iter()
            .rev()
            .filter(is_earlier)
            .nth(self.random.random_range(0..3))
        {
            (self.cluster, self.has_restored) = (state.clone(), true);
            // A relay that has lost its slot is gone long before a cluster is restored.
            self.relays[1 - self.holder] = None;
            self.late.clear();
        }
    }

    fn disturb(&mut self) {
        match self.random.random_range(0..24) {
            0 => self.restore_cluster(),
            1 => self.lose_slot(),
            2 | 3 => self.restart(),
            4 => {
                self.copy = self.database.clone();
                for transaction in self.copy.outbox.values().chain(&self.copy.invisible) {
                    self.known[transaction.serial].is_copied = true;
                }
            }
            5 => {
                self.database = self.copy.clone();
                self.restart();
                self.lose_slot();
            }
            6 => self.load_data(),
            7 | 8 => {
                if let Some(transaction) = self.database.outbox.values().choose(&mut self.random) {
                    self.database.skipped.insert(transaction.id);
                    self.known[transaction.serial].is_moved = true;
                }
            }
            9 => self.database.skipped.clear(),
            10..14 => self.relays[self.random.random_range(0..2)] = None,
            14..19 => self.database.noted[1] = self.database.noted[0].clone(),
            _ => self.create_slot(),
        }
    }

    fn run(mut self) -> Verdict {
        for _ in 0..STEPS {
            self.now += 1;
            match self.random.random_range(0..500) {
                0..10 => self.disturb(),
                10..20 => self.emit(),
                20..32 => self.end_transaction(),
                32..52 => self.database.show(|| self.random.random()),
                52..57 => drop(self.late.pop().map(|batch| self.execute(&batch)).transpose()?),
                57..150 if !self.has_restored => self.step_relay(1 - self.holder)?,
                _ => self.step_relay(self.holder)?,
            }
        }
        self.finish()
    }

    fn finish(mut self) -> Verdict {
        self.database.running.clear();
        self.database.show(|| true);
        self.database.skipped.clear();
        self.create_slot();
        self.has_faults = false;
        let is_whole = |one: &Transaction| one.entries.iter().all(|entry| entry.message.is_some());
        for _ in 0..10 * STEPS {
            self.step_relay(self.holder)?;
            let (database, known) = (&mut self.database, &self.known);
            database.noted[1] = database.noted[0].clone();
            let is_kept = |one: &Transaction| {
                self.cluster.ended.contains(&one.serial)
                    || !is_whole(one) && database.outbox.contains_key(&one.id)
            };
            if !database.outbox.values().any(is_whole)
                && database
                    .history
                    .iter()
                    .all(|serial| is_kept(&known[*serial].transaction))
            {
                return Ok(());
            }
        }
        Err(NO_LOSS)
    }
}

#[test]
fn commits_take_effect_once_atomically_and_in_order() {
    // `tests/long` names a fresh one.
    let first = std::env::var("QUORATE_SIM_FIRST").map_or(0, |text| text.parse().expect("a number"));
    for seed in first..first + SEEDS {
        assert_eq!(World::new(seed).run(), Ok(()), "seed {seed}");
    }
}

#[test]
fn the_checker_catches_each_mutant() {
    for (mutant, promise) in [
        (Mutant::NoSkipping, ONCE),
        (Mutant::Unconditional, ONCE),
        (Mutant::UnsureIsFailed, "true receipts"),
        (Mutant::GapIgnored, NO_LOSS),
        (Mutant::RestoreIgnored, ORDER),
        (Mutant::HorizonIgnored, ONCE),
        (Mutant::ForgetsPresent, "no needless dead letter"),
        (Mutant::NoExceptions, NO_LOSS),
        (Mutant::RunningIgnored, NO_LOSS),
        (Mutant::OneEra, NO_LOSS),
        (Mutant::DeletesUnnoted, "rows stay for other names"),
        (Mutant::ConfirmsUnnoted, ORDER),
        (Mutant::OldCommitsLast, ORDER),
        (Mutant::SearchOvertakes, ORDER),
        (Mutant::VisibilityIgnored, ORDER),
        (Mutant::PageEndsCommit, ONCE),
        (Mutant::BlamesFirst, "true receipts"),
        (Mutant::SkippedIsApplied, NO_LOSS),
        (Mutant::PartialLetters, "one whole dead letter for each failure"),
        (Mutant::FailureKeepsCache, "no stale keys"),
        (Mutant::CommandsInChunks, ONCE),
        (Mutant::InvalidationOvertakes, "no stale keys"),
    ] {
        MUTANT.set(Some(mutant));
        let is_caught = (0..SEEDS).any(|seed| World::new(seed).run() == Err(promise));
        MUTANT.set(None);
        assert!(is_caught, "{mutant:?} never breaks: {promise}");
    }
}
