//! The keys of one database in a shard, by slot. Here keys are called by their names alone, without the number of their database.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;

use super::evictable::{Census, Filter, is_pinned};
use super::object::{Object, Record, cost};
use super::page::{Expiries, Stored};
use super::slot_counts::SlotCounts;
use super::slots::{Hashed, Scanned, Slot};
use super::{Edited, Key, Value};
use crate::digest::{share_by_bytes, share_of};
use crate::rules::Rules;
use crate::values::stream::{self, Stream};
use quorate_base::Millis;
use quorate_base::slot::{SLOTS, slot_of_name};

/// See the module.
#[derive(Debug, Clone)]
pub struct Database {
    /// By slot number. `None`: the slot has never had a key, or its keys have left for another shard.
    pub(super) slots: Vec<Option<Arc<Slot>>>,
    pub(super) counts: SlotCounts,
    pub(super) sums: Sums,
    /// The key of each page that expires first.
    pub(super) expiries: Expiries,
    /// Hashes with fields that expire, by the earliest such field.
    pub(super) field_expiries: Expiries,
    /// Streams with delayed entries or dead letters, by the time of their next chore.
    pub(super) chores: Expiries,
    /// Log index of the `SWAPDB` that has brought the keys here. They count as written by it.
    pub(super) placed: u64,
    pub(super) census: Census,
}

impl Default for Database {
    fn default() -> Self {
        Database {
            slots: vec![None; usize::from(SLOTS)],
            counts: SlotCounts::default(),
            sums: Sums::default(),
            expiries: Expiries::new(),
            field_expiries: Expiries::new(),
            chores: Expiries::new(),
            placed: 0,
            census: Census::default(),
        }
    }
}

/// What a database knows of its keys without a walk over them.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Sums {
    pub len: usize,
    /// Of the keys' hashes, see `digest.rs`.
    pub digest: u64,
    /// Of the keys' costs.
    pub bytes: u64,
    /// Of what they count for under earlier rules.
    pub earlier_bytes: u64,
    /// The number of keys with an expiry, and the sum of their times.
    pub expiring: usize,
    expiry_times: u128,
}

impl Sums {
    fn add(&mut self, other: Sums) {
        self.len += other.len;
        self.digest = self.digest.wrapping_add(other.digest);
        self.bytes += other.bytes;
        self.earlier_bytes += other.earlier_bytes;
        self.expiring += other.expiring;
        self.expiry_times += other.expiry_times;
    }

    fn subtract(&mut self, other: Sums) {
        self.len -= other.len;
        self.digest = self.digest.wrapping_sub(other.digest);
        self.bytes -= other.bytes;
        self.earlier_bytes -= other.earlier_bytes;
        self.expiring -= other.expiring;
        self.expiry_times -= other.expiry_times;
    }
}

/// What a key contributes to the sums and to the indexes of fields and chores. The default is that of an absent key.
#[derive(Clone, Copy, Default)]
pub(super) struct Part {
    pub sums: Sums,
    pub is_pinned: bool,
    field_expiry: Option<Millis>,
    chore: Option<Millis>,
}

impl Part {
    pub(super) fn of(key: Stored<'_>) -> Part {
        let (name, value, expires) = (key.name(), key.value(), key.expires());
        Part {
            sums: Sums {
                len: 1,
                digest: share_of(name, expires, key.version(), value.hash()),
                bytes: cost(name, value, expires, Rules::COMPACT_VALUES),
                earlier_bytes: cost(name, value, expires, Rules::FIRST),
                expiring: expires.is_some().into(),
                expiry_times: expires.unwrap_or(0).into(),
            },
            is_pinned: is_pinned(value),
            field_expiry: value.next_expiry(),
            chore: stream::of(value).and_then(Stream::next_chore),
        }
    }
}

fn move_entry(index: &mut Expiries, name: &[u8], before: Option<Millis>, now: Option<Millis>) {
    if before == now {
        return;
    }
    let name = Key::from(name);
    if let Some(at) = before {
        index.remove(&(at, name.clone()));
    }
    if let Some(at) = now {
        index.insert((at, name));
    }
}

impl Database {
    /// The number of keys, with expired ones that were not removed yet.
    #[must_use]
    pub fn len(&self) -> usize {
        self.sums.len
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    #[must_use]
    pub fn get(&self, name: &[u8]) -> Option<Stored<'_>> {
        self.slots[usize::from(slot_of_name(name))].as_ref()?.get(name)
    }

    /// Stores a key, and shows it to `note`. Returns the old value if that was stored apart.
    pub(super) fn put(
        &mut self,
        name: &[u8],
        record: Record<'_>,
        note: impl FnOnce(Stored<'_>),
    ) -> Option<Value> {
        let number = slot_of_name(name);
        let slot = Arc::make_mut(self.slots[usize::from(number)].get_or_insert_default());
        let (mut before, mut now) = (Part::default(), Part::default());
        let stored = |key: Stored<'_>| {
            now = Part::of(key);
            note(key);
        };
        let old = slot.put(
            Hashed::of(name),
            record,
            &mut self.expiries,
            |key| before = Part::of(key),
            stored,
        );
        if before.sums.len == 0 {
            self.counts.set(number, slot.len());
        }
        self.account(name, before, now);
        old
    }

    /// Removes a key. `None` if it is absent; otherwise its value, if that was stored apart.
    #[expect(clippy::option_option, reason = "both are documented, and callers need both")]
    pub(super) fn remove(&mut self, name: &[u8]) -> Option<Option<Value>> {
        let number = slot_of_name(name);
        let slot = self.slots[usize::from(number)].as_mut()?;
        let before = Part::of(slot.get(name)?);
        let old = Arc::make_mut(slot).remove(Hashed::of(name), &mut self.expiries);
        self.counts.set(number, slot.len());
        self.account(name, before, Part::default());
        Some(old)
    }

    fn account(&mut self, name: &[u8], before: Part, now: Part) {
        self.sums.add(now.sums);
        self.sums.subtract(before.sums);
        self.census.account(name, &before, &now);
        move_entry(
            &mut self.field_expiries,
            name,
            before.field_expiry,
            now.field_expiry,
        );
        move_entry(&mut self.chores, name, before.chore, now.chore);
    }

    /// Changes the value of an existing key as part of the log entry `version`. `edit` also returns whether it has changed the value. An
    /// empty collection stays, for the caller to remove.
    pub(super) fn edit<R>(
        &mut self,
        name: &[u8],
        version: u64,
        edit: impl FnOnce(&mut Value) -> (R, bool),
        note: impl FnOnce(Stored<'_>),
    ) -> Option<(R, Edited)> {
        let (slot, key) = (
            self.slots[usize::from(slot_of_name(name))].as_mut()?,
            Hashed::of(name),
        );
        let (_, page) = Arc::make_mut(slot).page_mut(key);
        let at = page.find(name, key.tag).ok()?;
        let before = Part::of(page.at(at));
        let (result, changed) = page.edit(at, name, version, edit);
        if !changed {
            return Some((result, Edited::Nothing));
        }
        note(page.at(at));
        let (now, is_empty) = (Part::of(page.at(at)), page.at(at).value().is_empty());
        self.account(name, before, now);
        Some((
            result,
            if is_empty {
                Edited::Removed
            } else {
                Edited::Changed
            },
        ))
    }

    /// The keys of a slot, if it has ever had any.
    pub(crate) fn slot_at(&self, slot: u16) -> Option<&Slot> {
        self.slots[usize::from(slot)].as_deref()
    }

    /// The keys of one slot, in no particular order.
    pub fn slot(&self, slot: u16) -> impl Iterator<Item = Stored<'_>> {
        self.slot_at(slot).into_iter().flat_map(Slot::iter)
    }

    /// See [`Slot::scan`].
    #[must_use]
    pub(crate) fn scan(&self, slot: u16, from: u64, count: usize) -> Option<Scanned<'_>> {
        Some(self.slot_at(slot)?.scan(from, count))
    }

    /// How many keys come before this one in the order of [`Database::nth`]. The key itself needn't exist.
    #[must_use]
    pub fn rank(&self, name: &[u8]) -> usize {
        let number = slot_of_name(name);
        let slot = self.slots[usize::from(number)].as_ref();
        self.counts.before(number) + slot.map_or(0, |slot| slot.rank(name))
    }

    /// The nth key, counted from 0. The order is the same on all replicas.
    #[must_use]
    pub fn nth(&self, nth: usize) -> Option<Stored<'_>> {
        let (slot, nth) = self.counts.find(nth)?;
        self.slots[usize::from(slot)].as_ref()?.nth(nth)
    }

    /// The number of keys in a slot.
    #[must_use]
    pub(crate) fn slot_len(&self, slot: u16) -> usize {
        self.slots[usize::from(slot)]
            .as_ref()
            .map_or(0, |slot| slot.len())
    }

    /// All keys, by slot.
    pub fn iter(&self) -> impl Iterator<Item = Stored<'_>> {
        self.slots.iter().flatten().flat_map(|slot| slot.iter())
    }

    /// The number of keys with an expiry, and the sum of their expiry times.
    #[must_use]
    pub fn expiries(&self) -> (usize, u128) {
        (self.sums.expiring, self.sums.expiry_times)
    }

    /// The keys with an expiry, sorted by time and then by name.
    pub(super) fn expiring(&self) -> impl Iterator<Item = (Millis, &[u8])> {
        let mut firsts = self.expiries.iter().map(|(at, name)| (*at, &name[..])).peekable();
        // The next key of each page that has had its turn.
        let mut later = BinaryHeap::new();
        std::iter::from_fn(move || {
            let first = firsts.next_if(|first| later.peek().is_none_or(|Reverse(other)| first < other));
            let (at, name) = first.or_else(|| later.pop().map(|Reverse(next)| next))?;
            later.extend(
                self.get(name)
                    .and_then(|key| key.next_to_expire()?.expiry())
                    .map(Reverse),
            );
            Some((at, name))
        })
    }

    /// The next time at which a key or a field expires.
    pub(super) fn next_expiry(&self) -> Option<Millis> {
        let first = |index: &Expiries| index.get_min().map(|(at, _)| *at);
        match (first(&self.expiries), first(&self.field_expiries)) {
            (Some(key), Some(field)) => Some(key.min(field)),
            (key, field) => key.or(field),
        }
    }

    /// The digest of the whole database, which has this number.
    pub(super) fn whole_digest(&self, number: u16, keys: u64) -> u64 {
        // Odd, so that equal keys in different databases count differently. Database 0 counts as all did before there were others.
        let factor = u64::from(number) * 2 + 1;
        let placed = self.placed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        keys.wrapping_mul(factor)
            .wrapping_add(placed.wrapping_mul(factor))
    }

    /// The sum of the keys' hashes, computed by a walk over all.
    pub(super) fn digest_by_walk(&self) -> u64 {
        let shares = self.iter().map(share_by_bytes);
        shares.fold(0, u64::wrapping_add)
    }

    /// Adds keys of one slot from a snapshot, with their uses as far as these are given.
    pub(super) fn load(&mut self, keys: &[(Key, Object)], uses: &[u32]) -> Result<(), String> {
        let Some(number) = keys.first().map(|(name, _)| slot_of_name(name)) else {
            return Ok(());
        };
        let len = self.slot_len(number) + keys.len();
        for (at, (name, object)) in keys.iter().enumerate() {
            let uses = uses.get(at).copied().unwrap_or(0);
            self.put(name, object.as_record(), |key| key.note_uses(uses));
        }
        if self.slot_len(number) != len {
            return Err(format!(
                "slot {number} of the snapshot holds a key twice, or keys of other slots"
            ));
        }
        Ok(())
    }

    /// Takes all keys of a slot out. That takes one walk over them, for the sums and the indexes.
    pub(super) fn take_slot(&mut self, number: u16) -> Option<Arc<Slot>> {
        let slot = self.slots[usize::from(number)].take()?;
        for (_, page) in slot.pages_from(0) {
            page.leave(&mut self.expiries);
            for key in page.iter() {
                self.account(key.name(), Part::of(key), Part::default());
            }
        }
        self.counts.set(number, 0);
        Some(slot)
    }

    /// Takes all keys of another database. Their slots are empty here.
    pub(super) fn take_in(&mut self, other: Database) {
        self.census.take_in(&other);
        self.share_slots(&other);
        self.expiries.extend(other.expiries);
        self.field_expiries.extend(other.field_expiries);
        self.chores.extend(other.chores);
    }

    /// Log index of the `SWAPDB` that has brought the keys here. 0: there was none.
    #[must_use]
    pub fn placed(&self) -> u64 {
        self.placed
    }

    /// The keys of a slot. Later writes don't change them.
    #[must_use]
    pub(crate) fn frozen_slot(&self, slot: u16) -> Option<Arc<Slot>> {
        self.slots[usize::from(slot)].clone()
    }

    /// Adds all keys of the same database in another shard. Their slots are shared until one of the two changes them.
    pub(super) fn add(&mut self, other: &Database) {
        self.census = Census::uncounted(Filter::default());
        self.share_slots(other);
    }

    fn share_slots(&mut self, other: &Database) {
        for (number, slot) in (0..).zip(&other.slots) {
            if let Some(slot) = slot {
                self.counts.set(number, slot.len());
                self.slots[usize::from(number)] = Some(Arc::clone(slot));
            }
        }
        // The indexes of expiries stay empty: they are only for the removal of expired keys, which the shards do.
        self.sums.add(other.sums);
        self.placed = self.placed.max(other.placed);
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Blob, Keyspace};
    use super::*;
    use crate::Arrangement;

    #[test]
    fn a_removed_database_is_freed_with_its_indexes_by_another_thread() {
        let mut keyspace = Keyspace::default();
        for key in ["{a}1", "{a}2", "{a}3"] {
            let value = Value::Str(Blob::from(key.as_bytes()));
            keyspace.set(key.as_bytes(), Some(Object::new(value, Some(7), 1)));
        }
        keyspace.arrange(&Arrangement::all_empty(), 2);
        let garbage = keyspace.take_garbage();
        assert!(!garbage.is_empty() && keyspace.is_empty());
        assert_eq!((garbage.1.len(), garbage.2[0].len()), (1, 1));
    }
}
