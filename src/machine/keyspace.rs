//! Stores the keys of one shard, by database and slot. Slots are copied on write: a snapshot copies at most 16384 pointers a database, and
//! the first write to a slot after that copies one page of some dozens of keys.
//!
//! Submodules: `object` has a key's value, expiry and cost; `database` the keys of one database; `slots`, `page` and `slot_counts` the keys
//! of one slot and their number; `arriving` keys that move between shards; `grants` the tokens of locks; `reserved` keys that
//! outlast a flush. The others differ between replicas: `access` records uses of keys for eviction, `evictable` counts and `sampling` finds
//! candidates for it, `interest` and `tracked` writes that this node wants to hear of, `tally` counts for `INFO`, and `absent` has the
//! absent keys that clients watch. `unloading` makes room for the keys of a snapshot.

pub(crate) mod absent;
pub mod access;
pub mod arriving;
mod chores;
pub mod database;
pub(crate) mod evictable;
pub mod grants;
pub mod interest;
pub mod object;
mod page;
mod reserved;
mod reuse;
pub(crate) mod sampling;
mod slot_counts;
pub mod slots;
pub mod tally;
pub mod tracked;
mod unloading;
mod warming;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use self::access::Access;
pub use self::database::Database;
use self::grants::Grants;
use self::interest::WriteWatch;
pub use self::object::{Object, Record, cost};
use self::page::Expiries;
pub use self::page::Stored;
pub use self::slots::Slot;
use self::tally::Tally;
use super::arrangement::Arrangement;
use super::feed::{Feed, Open, Queues};
use super::request::Response;
use super::rules::Rules;
pub use super::values::{Blob, Key, Value, ValueRef};
use quorate_base::Millis;
use quorate_base::database::{LEDGERS, key_in, split};

/// The effect of a change on a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Edited {
    Nothing,
    Changed,
    Removed,
}

/// All keys of a shard. Expired ones stay until a log entry removes them.
#[derive(Debug, Clone, Default)]
pub struct Keyspace {
    /// Database 0.
    first: Database,
    /// The other databases that have had keys, and those of ledgers.
    others: BTreeMap<u16, Database>,
    /// Keys that arrive from another shard, by database.
    arriving: BTreeMap<u16, Database>,
    garbage: Garbage,
    /// See `unloading.rs`.
    pub(crate) is_unloaded: bool,
    pub interest: WriteWatch,
    pub access: Access,
    pub tally: Arc<Tally>,
    /// For [`Keyspace::stamp`]: the current log entry, and the last number that it has used.
    stamps: (u64, u32),
    pub grants: Grants,
    /// The rules that commands on these keys follow.
    pub rules: Rules,
    /// The changes that are captured for feeds, and those of the current transaction (`feed/capture.rs`).
    pub queues: Queues,
    pub(crate) open: Open,
}

/// Large values and replies that were removed, and the slots and indexes of databases. Freeing one takes milliseconds, so another thread does it.
#[derive(Debug, Clone, Default)]
pub struct Garbage(
    Vec<Value>,
    Vec<Arc<Slot>>,
    Vec<Expiries>,
    Vec<Arc<crate::Response>>,
);

impl Garbage {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty() && self.1.is_empty() && self.2.is_empty() && self.3.is_empty()
    }

    pub(crate) fn add_replies(&mut self, replies: impl Iterator<Item = Arc<crate::Response>>) {
        self.3.extend(replies);
    }

    fn add(&mut self, old: Option<Value>) {
        if let Some(old) = old {
            self.add_value(old);
        }
    }

    /// Keeps the value if it is a large collection.
    pub fn add_value(&mut self, value: Value) {
        if value.kind().is_some() && value.weight() >= GARBAGE_BYTES_MIN {
            self.0.push(value);
        }
    }

    fn add_slots(&mut self, slots: impl IntoIterator<Item = Option<Arc<Slot>>>) {
        self.1.extend(slots.into_iter().flatten());
    }

    fn add_database(&mut self, mut database: Database) {
        database.census.drop_index(self);
        self.add_slots(database.slots);
        self.2
            .extend([database.expiries, database.field_expiries, database.chores]);
    }
}

/// Smaller values are freed at once.
const GARBAGE_BYTES_MIN: usize = 64 << 10;

/// The slots of one database, for a snapshot.
#[derive(Debug, Clone)]
pub struct FrozenDatabase {
    pub number: u16,
    /// Log index of the `SWAPDB` that has brought the keys here.
    pub placed: u64,
    pub slots: Vec<Arc<Slot>>,
}

impl FrozenDatabase {
    /// Whether it is database 0 as it was when there were no others.
    #[must_use]
    pub fn is_plain(&self) -> bool {
        self.number == 0 && self.placed == 0
    }
}

impl Keyspace {
    /// The number of keys in all databases. As in Redis, it includes expired keys that were not removed yet.
    #[must_use]
    pub fn len(&self) -> usize {
        self.databases().map(|(_, database)| database.len()).sum()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The databases that have or had keys, with their numbers.
    pub fn databases(&self) -> impl Iterator<Item = (u16, &Database)> {
        let others = self.others.iter().map(|(&number, database)| (number, database));
        std::iter::once((0, &self.first)).chain(others.take_while(|(number, _)| *number < LEDGERS))
    }

    #[must_use]
    pub fn database(&self, number: u16) -> Option<&Database> {
        match number {
            0 => Some(&self.first),
            _ => self.others.get(&number),
        }
    }

    /// The sum of the keys' hashes, with their values, versions and expiries. Doesn't depend on the order of writes.
    #[must_use]
    pub fn digest(&self) -> u64 {
        let digests = self
            .stored()
            .map(|(number, all)| all.whole_digest(number, all.sums.digest));
        digests.fold(0, u64::wrapping_add)
    }

    /// The memory that all keys count for, in bytes. See [`cost`].
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.stored().map(|(_, database)| self.bytes_of(database)).sum()
    }

    fn bytes_of(&self, database: &Database) -> u64 {
        if self.rules >= Rules::COMPACT_VALUES {
            database.sums.bytes
        } else {
            database.sums.earlier_bytes
        }
    }

    /// The same, computed by a walk over all keys.
    #[must_use]
    pub fn bytes_by_walk(&self) -> u64 {
        let all = self.stored().flat_map(|(_, database)| database.iter());
        all.map(|key| key.cost(self.rules)).sum()
    }

    /// The same as [`Keyspace::digest`], computed by a walk over all keys.
    #[must_use]
    pub fn digest_by_walk(&self) -> u64 {
        let digests = self
            .stored()
            .map(|(number, all)| all.whole_digest(number, all.digest_by_walk()));
        digests.fold(0, u64::wrapping_add)
    }

    #[must_use]
    pub fn get(&self, key: &[u8]) -> Option<Stored<'_>> {
        let (database, name) = split(key);
        self.database(database)?.get(name)
    }

    /// As [`Keyspace::get`], with the log index of the entry that last changed the key, be it by `SWAPDB`.
    #[must_use]
    pub(crate) fn get_versioned(&self, key: &[u8]) -> Option<(Stored<'_>, u64)> {
        let (database, name) = split(key);
        let database = self.database(database)?;
        let object = database.get(name)?;
        Some((object, object.version().max(database.placed)))
    }

    /// Sets a key, or removes it if `object` is `None`.
    pub fn set(&mut self, key: &[u8], object: Option<Object>) {
        match object {
            Some(object) => self.put(key, object.as_record()),
            None => self.remove(key),
        }
    }

    pub(crate) fn put_str(&mut self, key: &[u8], value: &[u8], expires: Option<Millis>, version: u64) {
        let value = ValueRef::of_flat(None, value);
        self.put(
            key,
            Record {
                value,
                expires,
                version,
            },
        );
    }

    fn put(&mut self, key: &[u8], record: Record<'_>) {
        if let Some(feed) = Feed::of(record.value) {
            self.queues.start(&feed.filter);
        }
        self.capture(key);
        self.interest.absent.note(key);
        self.interest.note(key);
        let (number, name) = split(key);
        let database = match number {
            0 => &mut self.first,
            _ => self.others.entry(number).or_default(),
        };
        let access = &self.access;
        let old = database.put(name, record, |key| access.write(key));
        self.garbage.add(old);
    }

    fn remove(&mut self, key: &[u8]) {
        self.interest.absent.note(key);
        self.capture(key);
        let (number, name) = split(key);
        let removed = self
            .database_mut(number)
            .and_then(|database| database.remove(name));
        if let Some(old) = removed {
            self.interest.note(key);
            self.garbage.add(old);
        }
    }

    fn database_mut(&mut self, number: u16) -> Option<&mut Database> {
        match number {
            0 => Some(&mut self.first),
            _ => self.others.get_mut(&number),
        }
    }

    /// Changes the value of an existing key as part of the log entry `version`. `edit` also returns whether it has changed the value. If
    /// a collection becomes empty, the key is removed.
    pub fn edit<R>(
        &mut self,
        key: &[u8],
        version: u64,
        edit: impl FnOnce(&mut Value) -> (R, bool),
    ) -> Option<(R, Edited)> {
        self.capture(key);
        let (number, name) = split(key);
        let database = match number {
            0 => &mut self.first,
            _ => self.others.get_mut(&number)?,
        };
        let access = &self.access;
        let (result, edited) = database.edit(name, version, edit, |key| access.write(key))?;
        match edited {
            Edited::Nothing => {}
            Edited::Changed => self.interest.note(key),
            Edited::Removed => self.remove(key),
        }
        Some((result, edited))
    }

    /// Applies further entries by these rules, unless newer ones are in force already.
    pub(super) fn follow(&mut self, rules: Rules) -> Response {
        self.rules = self.rules.max(rules);
        Response::Done
    }

    /// Removes or exchanges whole databases as part of the log entry `version`.
    pub(crate) fn arrange(&mut self, arrangement: &Arrangement, version: u64) {
        if arrangement.is_unchanged() {
            return;
        }
        let feeds = self.capture_arrangement(arrangement);
        self.remove_reserved(arrangement);
        let mut before = std::mem::take(&mut self.others);
        before.insert(0, std::mem::take(&mut self.first));
        // Snapshots leave out databases without keys, so only some replicas have them.
        before.retain(|_, database| !database.is_empty());
        let numbers: Vec<u16> = before.keys().copied().collect();
        for number in numbers {
            let Some(target) = arrangement.target(number) else {
                continue;
            };
            let Some(mut database) = before.remove(&number) else {
                continue;
            };
            if target != number {
                database.placed = version;
            }
            match target {
                0 => self.first = database,
                _ => drop(self.others.insert(target, database)),
            }
        }
        self.interest.note_all();
        self.interest.absent.note_databases(arrangement);
        for removed in before.into_values() {
            self.garbage.add_database(removed);
        }
        self.put_back(feeds, arrangement);
    }

    /// Returns a number, from 1, that is unique within the log entry `version`. All replicas apply the entry from its beginning, so they
    /// get the same numbers, and snapshots needn't contain the last one.
    pub fn stamp(&mut self, version: u64) -> u32 {
        if self.stamps.0 != version {
            self.stamps = (version, 0);
        }
        self.stamps.1 = self.stamps.1.saturating_add(1);
        self.stamps.1
    }

    /// Takes the large values that were removed, so that another thread can free them.
    #[must_use]
    pub fn take_garbage(&mut self) -> Garbage {
        std::mem::take(&mut self.garbage)
    }

    /// Whether a key, or a field of a hash, expires at or before `now`.
    #[must_use]
    pub fn has_expired(&self, now: Millis) -> bool {
        self.next_expiry().is_some_and(|at| at <= now)
    }

    /// The earliest expiry of a key or field, even if that has passed.
    pub(crate) fn next_expiry(&self) -> Option<Millis> {
        let each = self
            .databases()
            .filter_map(|(_, database)| database.next_expiry());
        each.min()
    }

    /// Whether a field of any hash expires at or before `now`.
    #[must_use]
    pub(crate) fn has_expired_fields(&self, now: Millis) -> bool {
        let mut first = self
            .databases()
            .filter_map(|(_, database)| database.field_expiries.get_min());
        first.any(|(at, _)| *at <= now)
    }

    /// The keys that expire at or before `now`, earliest first.
    pub fn expiring(&self, now: Millis) -> impl Iterator<Item = (Millis, Bytes)> {
        let indexes = self
            .databases()
            .map(|(number, database)| (number, database.expiring()));
        in_order(indexes, now)
    }

    /// The hashes with fields that expire at or before `now`, earliest first.
    pub fn expiring_fields(&self, now: Millis) -> impl Iterator<Item = (Millis, Bytes)> {
        let indexes = self.databases().map(|(number, database)| {
            let hashes = database.field_expiries.iter();
            (number, hashes.map(|(at, name)| (*at, &name[..])))
        });
        in_order(indexes, now)
    }

    /// The current slots, for a snapshot. Later writes don't change them.
    #[must_use]
    pub fn freeze(&self) -> Vec<FrozenDatabase> {
        let needed = self
            .stored()
            .filter(|(_, database)| !database.is_empty() || database.placed > 0);
        let frozen = needed.map(|(number, database)| FrozenDatabase {
            number,
            placed: database.placed,
            slots: database.slots.iter().flatten().cloned().collect(),
        });
        frozen.collect()
    }

    /// Adds a database from a snapshot.
    pub(crate) fn load_database(&mut self, number: u16, placed: u64) {
        self.loaded(number).placed = placed;
    }

    /// Adds keys of one slot of a database from a snapshot, with their uses as far as these are given.
    ///
    /// # Errors
    /// The keys belong to several slots, or one of them exists already.
    pub fn load(&mut self, number: u16, keys: &[(Key, Object)], uses: &[u32]) -> Result<(), String> {
        self.loaded(number).load(keys, uses)
    }

    /// Adds a further piece of a large value from a snapshot.
    ///
    /// # Errors
    /// The key doesn't exist, or the piece doesn't fit its value.
    pub(crate) fn load_more(&mut self, number: u16, name: &[u8], piece: Value) -> Result<(), String> {
        let database = self.loaded(number);
        let version = database.get(name).map_or(0, Stored::version);
        match database.edit(name, version, |value| (value.absorb(piece), true), |_| {}) {
            Some((taken, _)) => taken.map_err(|why| format!("the snapshot holds {why}")),
            None => Err("the snapshot holds a piece of a value without its beginning".into()),
        }
    }

    /// Adds all keys of another shard. No slot may have keys in both.
    pub fn add_shard(&mut self, other: &Keyspace) {
        for (number, database) in other.databases() {
            match number {
                0 => self.first.add(database),
                _ => self.others.entry(number).or_default().add(database),
            }
        }
    }
}

/// Merges the indexes of several databases up to `now`.
fn in_order<'a>(
    indexes: impl Iterator<Item = (u16, impl Iterator<Item = (Millis, &'a [u8])>)>,
    now: Millis,
) -> impl Iterator<Item = (Millis, Bytes)> {
    let mut indexes: Vec<_> = indexes
        .map(|(number, index)| (number, index.peekable()))
        .collect();
    std::iter::from_fn(move || {
        let next = indexes.iter_mut().enumerate().filter_map(|(at, (_, index))| {
            let (expires, _) = index.peek()?;
            (*expires <= now).then_some((*expires, at))
        });
        let (_, at) = next.min()?;
        let (number, index) = &mut indexes[at];
        let (expires, name) = index.next()?;
        Some((expires, key_in(*number, &Bytes::copy_from_slice(name))))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(keys: &[&str]) -> Vec<(Key, Object)> {
        let object = |key: &&str| {
            let value = Value::Str(Blob::from(key.as_bytes()));
            let object = Object::new(value, Some(7), 1);
            (Key::from(key.as_bytes()), object)
        };
        keys.iter().map(object).collect()
    }

    #[test]
    fn a_slot_is_loaded_in_pieces_without_duplicates_and_keys_of_other_slots() {
        let mut keyspace = Keyspace::default();
        assert_eq!(keyspace.load(0, &keys(&["{a}1", "{a}2"]), &[]), Ok(()));
        assert_eq!(keyspace.load(0, &keys(&["{a}3"]), &[]), Ok(()));
        assert_eq!((keyspace.len(), keyspace.expiring(7).count()), (3, 3));
        assert_eq!(keyspace.digest(), keyspace.digest_by_walk());
        assert_eq!(keyspace.bytes(), keyspace.bytes_by_walk());
        assert!(
            keyspace.load(0, &keys(&["{a}3"]), &[]).is_err(),
            "the key exists already"
        );
        assert!(
            keyspace.load(0, &keys(&["{b}1", "{c}1"]), &[]).is_err(),
            "two slots in one piece"
        );
    }

    /// Also when the old object is overwritten in place: a copy of the keyspace, as a snapshot has one, must not change.
    #[test]
    fn a_new_object_replaces_all_of_the_old_one_but_not_in_a_copy() {
        let steps = [
            ("one", None),
            ("two", None),
            ("six", Some(9)),
            ("sixty", Some(9)),
            ("seven", Some(8)),
            ("eight", None),
            ("ten", None),
            ("eleven", None),
            ("twelve", None),
        ];
        let object = |at: usize| {
            let (text, expires) = steps[at];
            Object::new(Value::Str(Blob::from(text.as_bytes())), expires, at as u64)
        };
        for hold in [false, true] {
            let mut keyspace = Keyspace::default();
            let mut copy = None;
            for (at, (_, expires)) in steps.iter().enumerate() {
                keyspace.set(b"key", Some(object(at)));
                assert_eq!(keyspace.get(b"key").map(Stored::to_object), Some(object(at)));
                assert_eq!(keyspace.digest(), keyspace.digest_by_walk());
                assert_eq!(keyspace.bytes(), keyspace.bytes_by_walk());
                let expiring: Vec<Millis> = keyspace.expiring(10).map(|(at, _)| at).collect();
                assert_eq!(expiring, Vec::from_iter(*expires));
                if let Some(copy) = copy.as_ref().map(|copy: &Keyspace| copy.get(b"key")) {
                    assert_eq!(copy.map(Stored::to_object), Some(object(at - 1)));
                }
                copy = hold.then(|| keyspace.clone());
            }
        }
    }

    #[test]
    fn a_combined_keyspace_has_all_keys_and_its_changes_stay_its_own() {
        let object = |expires| Some(Object::new(Value::Str(Blob::from(&b"v"[..])), expires, 1));
        let (mut one, mut two, mut all) = (Keyspace::default(), Keyspace::default(), Keyspace::default());
        one.set(b"a", object(Some(5)));
        two.set(b"b", object(None));
        all.add_shard(&one);
        all.add_shard(&two);
        assert_eq!((all.len(), all.bytes()), (2, all.bytes_by_walk()));
        all.set(b"a", None);
        all.set(b"b", object(Some(7)));
        assert_eq!((all.len(), all.digest()), (1, all.digest_by_walk()));
        assert!(one.get(b"a").is_some() && two.get(b"b").is_some_and(|object| object.expires().is_none()));
    }
}
