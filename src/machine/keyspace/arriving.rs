//! Keys that arrive from another shard or leave for one. Arriving keys are in databases of their own, which no command, expiry or eviction
//! sees. Snapshots, digests and the count of memory have them, with numbers from [`ARRIVING`] on.

use super::database::Database;
use super::{Keyspace, Object, Stored, Value};
use crate::slots::SlotSet;
use quorate_base::database::split;

/// The keys that arrive for a database have this number plus the database's own.
pub(super) const ARRIVING: u16 = 1 << 15;

/// The part of a database's keys in the digest of moving slots.
#[must_use]
pub(crate) fn digest_in(number: u16, keys: u64) -> u64 {
    // Odd, so that equal keys in different databases count differently.
    keys.wrapping_mul(u64::from(number) * 2 + 1)
}

impl Keyspace {
    /// As [`Keyspace::databases`], and then those of ledgers and of arriving keys.
    pub(super) fn stored(&self) -> impl Iterator<Item = (u16, &Database)> {
        let arriving = self
            .arriving()
            .map(|(number, database)| (ARRIVING + number, database));
        self.databases().chain(self.ledgers()).chain(arriving)
    }

    /// The arriving keys, by the number of their database.
    pub(crate) fn arriving(&self) -> impl Iterator<Item = (u16, &Database)> {
        self.arriving.iter().map(|(&number, database)| (number, database))
    }

    /// The part of [`Keyspace::bytes`] that arriving keys take.
    #[must_use]
    pub fn arriving_bytes(&self) -> u64 {
        self.arriving
            .values()
            .map(|database| self.bytes_of(database))
            .sum()
    }

    /// The database with this number, for keys from a snapshot.
    pub(super) fn loaded(&mut self, number: u16) -> &mut Database {
        match number {
            0 => &mut self.first,
            ARRIVING.. => self.arriving.entry(number - ARRIVING).or_default(),
            _ => self.others.entry(number).or_default(),
        }
    }

    /// Stores an arriving key.
    pub fn arrive(&mut self, key: &[u8], object: &Object) {
        let (number, name) = split(key);
        let access = &self.access;
        let database = self.arriving.entry(number).or_default();
        let old = database.put(name, object.as_record(), |key| access.write(key));
        self.garbage.add(old);
    }

    /// Adds a further piece to the value of an arriving key. One that doesn't fit shows in the digest.
    pub(crate) fn arrive_more(&mut self, key: &[u8], piece: Value) {
        let (number, name) = split(key);
        if let Some(database) = self.arriving.get_mut(&number) {
            let version = database.get(name).map_or(0, Stored::version);
            database.edit(name, version, |value| (value.absorb(piece).is_ok(), true), |_| {});
        }
    }

    /// Removes an arriving key.
    pub(crate) fn arrive_not(&mut self, key: &[u8]) {
        let (number, name) = split(key);
        let database = self.arriving.get_mut(&number);
        let removed = database.and_then(|database| database.remove(name));
        self.garbage.add(removed.flatten());
    }

    /// The digest of all arriving keys, see [`digest_in`].
    #[must_use]
    pub(crate) fn arriving_digest(&self) -> u64 {
        let databases = self.arriving.iter();
        let digests = databases.map(|(&number, database)| digest_in(number, database.sums.digest));
        digests.fold(0, u64::wrapping_add)
    }

    /// Drops all arriving keys.
    pub(crate) fn drop_arriving(&mut self) {
        for database in std::mem::take(&mut self.arriving).into_values() {
            self.garbage.add_database(database);
        }
    }

    /// Drops the arriving keys of all other slots.
    pub(crate) fn keep_arriving(&mut self, slots: &SlotSet) {
        let others = SlotSet::all().subtract(slots);
        for database in self.arriving.values_mut() {
            self.garbage
                .add_slots(others.iter().map(|slot| database.take_slot(slot)));
        }
    }

    /// Makes the arriving keys, which all belong to these slots, visible to commands.
    pub fn adopt(&mut self, slots: &SlotSet) {
        self.drop_slots(slots);
        for (number, database) in std::mem::take(&mut self.arriving) {
            match number {
                0 => self.first.take_in(database),
                _ => self.others.entry(number).or_default().take_in(database),
            }
        }
    }

    /// Removes all keys of these slots, which another shard has now.
    pub(crate) fn drop_slots(&mut self, slots: &SlotSet) {
        for database in std::iter::once(&mut self.first).chain(self.others.values_mut()) {
            let dropped = slots.iter().map(|slot| database.take_slot(slot));
            self.garbage.add_slots(dropped);
        }
    }
}
