//! The set of all SQL transactions that the cluster has applied. It is stored there, and changes in the same transaction as the data.
//!
//! It stays small because ids grow: for each era, it has a bound, and the few ids below it that may still have to be applied. The other
//! ids below it were applied, were rolled back, or have emitted nothing. So it also tells which rows of an old dump are applied.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};
use crate::wal::Timestamp;

/// How many eras a ledger remembers, unless more have rows in the outbox.
const ERAS_MAX: usize = if cfg!(test) { 3 } else { 32 };

/// Names a SQL transaction, also across failovers and restores.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Id {
    /// Stands for one run of one server, and one table. Only within it are PostgreSQL's ids unique. See `quorate.era()`.
    pub era: i64,
    pub xid: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Era {
    pub below: u64,
    pub except: BTreeSet<u64>,
    /// No applied transaction has begun to emit later.
    pub newest: Timestamp,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ledger {
    /// The `id` in `quorate.progress`.
    pub database: String,
    /// Grows with each change.
    pub version: u64,
    /// Differs between sessions. Without it, a restored cluster could reach an earlier ledger again, but by other deletions.
    pub writer: u64,
    /// A version that `quorate.progress` is known to have reached.
    pub noted: u64,
    pub eras: BTreeMap<i64, Era>,
    /// The [`Era::newest`] of all that were forgotten.
    pub horizon: Option<Timestamp>,
}

/// The ids of an era about which a [`Census`] must know.
#[derive(Debug)]
pub(crate) struct Question {
    pub era: i64,
    pub range: Range<u64>,
    pub others: BTreeSet<u64>,
}

impl Question {
    pub(crate) fn is_new(&self) -> bool {
        self.range.start == 0
    }
}

/// PostgreSQL's answer to some [`Question`]s, from one snapshot that shows the transactions which are about to be applied.
#[derive(Debug, Default)]
pub(crate) struct Census {
    /// Those that have rows in the outbox, or are still running. The others will never have any.
    pub open: BTreeSet<Id>,
    /// All in `quorate.skipped`.
    pub skipped: BTreeSet<Id>,
    /// The current one, and all that have rows. Known only if a question is about a [new](Question::is_new) one.
    pub eras: Option<BTreeSet<i64>>,
}

impl fmt::Display for Ledger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&serde_json::to_string(self).map_err(|_| fmt::Error)?)
    }
}

impl Ledger {
    pub(crate) fn parse(text: &[u8]) -> Option<Ledger> {
        serde_json::from_slice(text).ok()
    }

    /// Whether a transaction that has rows in the outbox is applied.
    pub(crate) fn has(&self, id: Id) -> bool {
        let era = self.eras.get(&id.era);
        era.is_some_and(|era| id.xid < era.below && !era.except.contains(&id.xid))
    }

    /// Whether a transaction of an earlier era, which began to emit at this time, may have been applied and forgotten.
    pub(crate) fn may_have_forgotten(&self, time: Timestamp) -> bool {
        Some(time) <= self.horizon && !mutant!(HorizonIgnored)
    }

    /// What has to be known before any of these can be added.
    pub(crate) fn questions(&self, ids: impl Iterator<Item = Id>) -> Vec<Question> {
        // The highest id of each era remains.
        let highest: BTreeMap<i64, u64> = ids
            .collect::<BTreeSet<_>>()
            .iter()
            .map(|id| (id.era, id.xid))
            .collect();
        let question = |(era, xid)| {
            let known = self.eras.get(&era).cloned().unwrap_or_default();
            Question {
                era,
                range: known.below..xid,
                others: known.except,
            }
        };
        highest.into_iter().map(question).collect()
    }

    /// Adds transactions, each with the time of its first row.
    pub(crate) fn add(&mut self, applied: &BTreeMap<Id, Timestamp>, census: &Census) {
        let mut changed = BTreeMap::new();
        for (id, time) in applied {
            let known = || self.eras.get(&id.era).cloned().unwrap_or_default();
            let era: &mut Era = changed.entry(id.era).or_insert_with(known);
            (era.below, era.newest) = (era.below.max(id.xid + 1), era.newest.max(*time));
        }
        for (&era, Era { below, except, .. }) in &mut changed {
            let open = census.open.range(Id { era, xid: 0 }..Id { era, xid: *below });
            let waiting = open.filter(|id| !self.has(**id) && !applied.contains_key(id));
            *except = waiting
                .map(|id| id.xid)
                .filter(|_| !mutant!(NoExceptions))
                .collect();
        }
        self.eras.extend(changed);
        if let Some(present) = &census.eras {
            self.forget(present);
        }
    }

    /// Forgets the oldest eras beyond the limit. One that has rows stays, or they could be neither applied nor deleted.
    fn forget(&mut self, present: &BTreeSet<i64>) {
        while self.eras.len() > ERAS_MAX {
            let gone = self
                .eras
                .iter()
                .filter(|(era, _)| !present.contains(era) || mutant!(ForgetsPresent));
            let Some((newest, era)) = gone.map(|(era, known)| (known.newest, *era)).min() else {
                return;
            };
            self.eras.remove(&era);
            self.horizon = self.horizon.max(Some(newest));
        }
    }

    /// Whether it has all that an earlier one has. The version alone can't tell that if the cluster has been restored twice.
    fn covers(&self, earlier: &Ledger) -> bool {
        let covers = |(era, was): (&i64, &Era)| {
            let has_all = |now: &Era| {
                now.below >= was.below && now.except.range(..was.below).all(|xid| was.except.contains(xid))
            };
            Some(was.newest) <= self.horizon || self.eras.get(era).is_some_and(has_all)
        };
        self.version >= earlier.version && earlier.eras.iter().all(covers)
    }

    /// Checks the cluster's ledger against what `quorate.progress` had before it was read. Rows are deleted only after a ledger with them
    /// was noted there. So a cluster that is behind the note lacks commands which PostgreSQL no longer has.
    pub(crate) fn check(stored: Option<Ledger>, database: &str, noted: Option<&Ledger>) -> Result<Ledger> {
        let gap = |why: &str| Err(Error::Gap(why.into()));
        match stored {
            None => gap(
                "there is a gap: the cluster has no position for this relay, so it was emptied or restored, or is the wrong one",
            ),
            Some(stored) if stored.database != database => gap(
                "the cluster's position is from another PostgreSQL system or database. Check the URL, and give each database its own --name",
            ),
            Some(stored) if noted.is_some_and(|noted| !stored.covers(noted)) && !mutant!(GapIgnored) => {
                gap("there is a gap: the cluster was restored, and lacks commits that have left the outbox")
            }
            Some(stored) => Ok(stored),
        }
    }
}
