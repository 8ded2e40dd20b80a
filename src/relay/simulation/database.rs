//! A model of PostgreSQL with its outbox and its slot. Its answers follow those of `postgres::outbox`.

use std::collections::{BTreeMap, BTreeSet};

use crate::commit::Entry;
use crate::ledger::{Census, Id, Ledger, Question};
use crate::postgres::outbox::Scope;
use crate::queue::Page;
use crate::wal::{Header, Lsn, Snapshot, Timestamp};

#[derive(Clone)]
pub(super) struct Transaction {
    /// Unique, also across restores.
    pub serial: usize,
    pub id: Id,
    pub entries: Vec<Entry>,
}

impl Transaction {
    fn began(&self) -> Timestamp {
        self.entries[0].time
    }

    fn last(&self) -> Lsn {
        self.entries[self.entries.len() - 1].lsn
    }
}

#[derive(Clone, Default)]
pub(super) struct Database {
    pub era: i64,
    pub next_xid: u64,
    pub wal_end: Lsn,
    pub running: Vec<Transaction>,
    /// Committed in the WAL, but still running for other sessions.
    pub invisible: Vec<Transaction>,
    pub outbox: BTreeMap<Id, Transaction>,
    /// The serials of all commits that this state has.
    pub history: BTreeSet<usize>,
    pub wal: Vec<(Id, Header)>,
    /// Where the slot has begun, and how far it is confirmed.
    pub slot: Option<(Lsn, Lsn)>,
    pub is_slot_new: bool,
    /// The notes of the simulated relays, and of another name that follows them.
    pub noted: [Ledger; 2],
    pub skipped: BTreeSet<Id>,
}

impl Database {
    pub(super) fn write(&mut self) -> Lsn {
        self.wal_end.0 += 1;
        Lsn(self.wal_end.0 - 1)
    }

    pub(super) fn commit(&mut self, transaction: Transaction) {
        let header = Header {
            lsn: self.write(),
            time: 0,
            xid: transaction.id.xid as u32,
        };
        self.wal.push((transaction.id, header));
        self.history.insert(transaction.serial);
        self.invisible.push(transaction);
    }

    pub(super) fn show(&mut self, mut is_chosen: impl FnMut() -> bool) {
        let shown = self.invisible.extract_if(.., |_| is_chosen());
        self.outbox
            .extend(shown.map(|transaction| (transaction.id, transaction)));
    }

    pub(super) fn snapshot(&self) -> Snapshot {
        let running = self
            .running
            .iter()
            .chain(&self.invisible)
            .map(|transaction| transaction.id.xid);
        Snapshot {
            xmax: self.next_xid,
            running: running.collect(),
        }
    }

    pub(super) fn page(&self, ids: &[Id], after: Lsn, rows: usize) -> Page {
        let found = ids
            .iter()
            .enumerate()
            .filter_map(|(at, id)| Some((at, self.outbox.get(id)?)));
        let entries = found
            .flat_map(|(at, transaction)| transaction.entries.iter().map(move |entry| (at, entry.clone())));
        let entries: Vec<_> = entries
            .filter(|(at, entry)| *at > 0 || entry.lsn > after)
            .take(rows)
            .collect();
        Page {
            snapshot: self.snapshot(),
            era: self.era,
            is_full: entries.len() == rows,
            entries,
        }
    }

    pub(super) fn census(&self, questions: &[Question]) -> Census {
        let mut open = BTreeSet::new();
        for Question { era, range, others } in questions {
            let is_asked = |id: &&Id| id.era == *era && (range.contains(&id.xid) || others.contains(&id.xid));
            open.extend(self.outbox.keys().filter(is_asked));
            let running = self
                .snapshot()
                .running
                .into_iter()
                .filter(|_| !mutant!(RunningIgnored));
            open.extend(running.map(|xid| Id { era: *era, xid }));
        }
        let eras = self.outbox.keys().map(|id| id.era).chain([self.era]).collect();
        Census {
            open,
            skipped: self.skipped.clone(),
            eras: questions.iter().any(Question::is_new).then_some(eras),
        }
    }

    pub(super) fn search(&self, scope: &Scope, ledger: &Ledger, most: usize) -> Vec<(Id, Timestamp)> {
        let is_wanted = |one: &&Transaction| {
            let (id, is_old) = (one.id, one.id.era != self.era);
            let is_in_scope = match scope {
                Scope::All => true,
                Scope::Before(lsn) => is_old || one.last() < *lsn,
                Scope::Ended(ended) => !ended.running.contains(&id.xid) && (is_old || id.xid < ended.xmax),
            };
            is_in_scope
                && if ledger.has(id) {
                    self.noted.iter().all(|noted| noted.has(id))
                } else {
                    !self.skipped.contains(&id)
                }
        };
        let mut found: Vec<&Transaction> = self.outbox.values().filter(is_wanted).collect();
        let began = |era| {
            found
                .iter()
                .filter(|one| one.id.era == era)
                .map(|one| one.began())
                .min()
        };
        let eras: BTreeMap<i64, _> = found.iter().map(|one| (one.id.era, began(one.id.era))).collect();
        found.sort_by_key(|one| (one.id.era == self.era, eras[&one.id.era], one.last()));
        found.iter().take(most).map(|one| (one.id, one.began())).collect()
    }
}
