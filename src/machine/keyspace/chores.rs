//! Finds the keys for which the leader has something to do.

use bytes::Bytes;

use super::{Database, Keyspace, in_order};
use crate::commands::loans;
use quorate_base::Millis;
use quorate_base::database::{LEDGERS, key_in};

impl Keyspace {
    /// The hidden databases with the loans of keys (`commands/loans.rs`).
    pub(crate) fn ledgers(&self) -> impl Iterator<Item = (u16, &Database)> {
        self.others
            .range(LEDGERS..)
            .map(|(&number, database)| (number, database))
    }

    /// The keys with loans to reclaim at or before `until`. Most ledgers last only milliseconds, so they have no index.
    pub(crate) fn with_due_loans(&self, until: Millis) -> impl Iterator<Item = (Millis, Bytes)> {
        self.ledgers().flat_map(move |(number, ledgers)| {
            (0..ledgers.len()).filter_map(move |nth| {
                let ledger = ledgers.nth(nth)?;
                let at = loans::due(ledger.value(), until)?;
                Some((
                    at,
                    key_in(number - LEDGERS, &Bytes::copy_from_slice(ledger.name())),
                ))
            })
        })
    }

    /// The streams with a chore at or before `until`, earliest first.
    pub(crate) fn with_chores(&self, until: Millis) -> impl Iterator<Item = (Millis, Bytes)> {
        let needed = self
            .databases()
            .filter(|(_, database)| !database.chores.is_empty());
        let indexes = needed
            .map(|(number, database)| (number, database.chores.iter().map(|(at, name)| (*at, &name[..]))));
        in_order(indexes, until)
    }
}
