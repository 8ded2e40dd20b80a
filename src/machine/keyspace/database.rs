//! The keys of one database in a shard, by slot. Here keys are called by their names alone, without the number of their database.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::object::{Object, cost};
use super::slot_counts::SlotCounts;
use super::slots::{Slot, SlotPage};
use super::{Edited, Key, Value};
use crate::digest::{share, share_by_bytes};
use quorate_base::Millis;
use quorate_base::slot::{SLOTS, slot_of_name};

/// Keys by the time at which something of them expires.
pub(super) type Expiries = BTreeSet<(Millis, Key)>;

/// See the module.
#[derive(Debug, Clone)]
pub struct Database {
    /// By slot number. `None`: the slot has never had a key, or its keys have left for another shard.
    pub(super) slots: Vec<Option<Arc<Slot>>>,
    pub(super) counts: SlotCounts,
    pub(super) len: usize,
    /// Sum of the keys' hashes, see `digest.rs`.
    pub(super) digest: u64,
    /// Sum of the keys' costs, see [`cost`].
    pub(super) bytes: u64,
    /// Keys that expire.
    pub(super) expiries: Expiries,
    /// Sum of the expiry times of all keys that have one.
    pub(super) expiry_sum: u128,
    /// Hashes with fields that expire, by the earliest such field.
    pub(super) field_expiries: Expiries,
    /// Log index of the `SWAPDB` that has brought the keys here. They count as written by it.
    pub(super) placed: u64,
}

impl Default for Database {
    fn default() -> Self {
        Database {
            slots: vec![None; usize::from(SLOTS)],
            counts: SlotCounts::default(),
            len: 0,
            digest: 0,
            bytes: 0,
            expiries: BTreeSet::new(),
            expiry_sum: 0,
            field_expiries: BTreeSet::new(),
            placed: 0,
        }
    }
}

/// When a key and the earliest of its fields expire.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Expiry {
    key: Option<Millis>,
    field: Option<Millis>,
}

impl Expiry {
    fn of(object: &Object) -> Expiry {
        Expiry {
            key: object.expires(),
            field: object.value().next_expiry(),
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
        self.len
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    #[must_use]
    pub fn get(&self, name: &[u8]) -> Option<&Object> {
        self.get_in(slot_of_name(name), name)
    }

    /// As [`Database::get`], for callers that know the key's slot.
    #[must_use]
    pub(crate) fn get_in(&self, slot: u16, name: &[u8]) -> Option<&Object> {
        self.slots[usize::from(slot)].as_ref()?.get(name)
    }

    /// Stores the object that `make` returns. `make` gets the current object, and returns `None` if it has changed that one in place.
    /// `note` gets the object that is stored then. Returns the one that was replaced.
    pub(super) fn put_with(
        &mut self,
        name: &[u8],
        make: impl FnOnce(Option<&mut Object>) -> Option<Object>,
        note: impl FnOnce(&Object),
    ) -> Option<Object> {
        let number = slot_of_name(name);
        let slot = Arc::make_mut(self.slots[usize::from(number)].get_or_insert_default());
        let Some(object) = slot.get_mut(name) else {
            let object = make(None)?;
            self.digest = self.digest.wrapping_add(share(name, &object));
            self.bytes += cost(name, &object);
            self.len += 1;
            let expiry = Expiry::of(&object);
            note(&object);
            slot.insert(Key::from(name), object);
            self.counts.set(number, slot.len());
            self.expires(name, Expiry::default(), expiry);
            return None;
        };
        let (share_before, cost_before) = (share(name, object), cost(name, object));
        let expiry_before = Expiry::of(object);
        let old = make(Some(object)).map(|new| {
            new.note_uses(object.uses());
            std::mem::replace(object, new)
        });
        note(object);
        self.digest = self
            .digest
            .wrapping_sub(share_before)
            .wrapping_add(share(name, object));
        self.bytes = self.bytes + cost(name, object) - cost_before;
        let expiry = Expiry::of(object);
        self.expires(name, expiry_before, expiry);
        old
    }

    /// Removes a key, and returns what it held.
    pub(super) fn remove(&mut self, name: &[u8]) -> Option<Object> {
        let number = slot_of_name(name);
        let slot = self.slots[usize::from(number)].as_mut();
        let slot = Arc::make_mut(slot.filter(|slot| slot.get(name).is_some())?);
        let object = slot.remove(name)?;
        self.len -= 1;
        self.counts.set(number, slot.len());
        self.digest = self.digest.wrapping_sub(share(name, &object));
        self.bytes -= cost(name, &object);
        self.expires(name, Expiry::of(&object), Expiry::default());
        Some(object)
    }

    /// Updates the indexes after an expiry has changed.
    fn expires(&mut self, name: &[u8], before: Expiry, now: Expiry) {
        if before == now {
            return;
        }
        self.expiry_sum += u128::from(now.key.unwrap_or(0));
        self.expiry_sum -= u128::from(before.key.unwrap_or(0));
        move_entry(&mut self.expiries, name, before.key, now.key);
        move_entry(&mut self.field_expiries, name, before.field, now.field);
    }

    /// Changes the value of an existing key as part of the log entry `version`. `edit` also returns whether it has changed the value. An
    /// empty collection stays, for the caller to remove.
    pub(super) fn edit<R>(
        &mut self,
        name: &[u8],
        version: u64,
        edit: impl FnOnce(&mut Value) -> (R, bool),
        note: impl FnOnce(&Object),
    ) -> Option<(R, Edited)> {
        let slot = self.slots[usize::from(slot_of_name(name))].as_mut()?;
        let object = Arc::make_mut(slot).get_mut(name)?;
        let (before, cost_before) = (share(name, object), cost(name, object));
        let expiry_before = Expiry::of(object);
        let (result, changed) = edit(object.value_mut());
        if !changed {
            return Some((result, Edited::Nothing));
        }
        object.set_version(version);
        note(object);
        let after = share(name, object);
        self.digest = self.digest.wrapping_sub(before).wrapping_add(after);
        self.bytes = self.bytes + cost(name, object) - cost_before;
        let (expiry, is_empty) = (Expiry::of(object), object.value().is_empty());
        self.expires(name, expiry_before, expiry);
        Some((
            result,
            if is_empty {
                Edited::Removed
            } else {
                Edited::Changed
            },
        ))
    }

    /// The keys of one slot after this one, or all for `None`. The order is stable as long as the slot doesn't change.
    pub(crate) fn slot_behind<'a>(
        &'a self,
        slot: u16,
        after: Option<&[u8]>,
    ) -> impl Iterator<Item = (&'a Key, &'a Object)> + use<'a> {
        let keys = self.slots[usize::from(slot)].as_ref();
        keys.map(|keys| keys.behind(after)).into_iter().flatten()
    }

    /// The keys of one slot, in no particular order.
    pub fn slot(&self, slot: u16) -> impl Iterator<Item = (&Key, &Object)> {
        self.slots[usize::from(slot)].iter().flat_map(|slot| slot.iter())
    }

    /// See [`Slot::page`].
    #[must_use]
    pub(crate) fn slot_page(&self, slot: u16, from: u64, count: usize) -> Option<SlotPage<'_>> {
        let slot = self.slots[usize::from(slot)].as_ref()?;
        Some(slot.page(from, count))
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
    pub fn nth(&self, nth: usize) -> Option<(&Key, &Object)> {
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

    /// See [`Slot::any`].
    #[must_use]
    pub(crate) fn any_of_slot(&self, slot: u16) -> Option<&Object> {
        self.slots[usize::from(slot)].as_ref()?.any()
    }

    /// All keys, by slot.
    pub fn iter(&self) -> impl Iterator<Item = (&Key, &Object)> {
        self.slots.iter().flatten().flat_map(|slot| slot.iter())
    }

    /// The number of keys with an expiry, and the sum of their expiry times.
    #[must_use]
    pub fn expiries(&self) -> (usize, u128) {
        (self.expiries.len(), self.expiry_sum)
    }

    /// The next time at which a key or a field expires.
    pub(super) fn next_expiry(&self) -> Option<Millis> {
        let first = |index: &Expiries| index.first().map(|(at, _)| *at);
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
        let shares = self.iter().map(|(name, object)| share_by_bytes(name, object));
        shares.fold(0, u64::wrapping_add)
    }

    /// Adds keys of one slot from a snapshot. They must be sorted.
    pub(super) fn load(&mut self, keys: Vec<(Key, Object)>) -> Result<(), String> {
        let Some(number) = keys.first().map(|(name, _)| slot_of_name(name)) else {
            return Ok(());
        };
        for (name, object) in &keys {
            if slot_of_name(name) != number {
                return Err(format!("slot {number} of the snapshot holds keys of other slots"));
            }
            self.digest = self.digest.wrapping_add(share(name, object));
            self.bytes += cost(name, object);
            self.expires(name, Expiry::default(), Expiry::of(object));
        }
        let slot = Arc::make_mut(self.slots[usize::from(number)].get_or_insert_default());
        let len = slot.len() + keys.len();
        self.len += keys.len();
        if slot.is_empty() {
            *slot = keys.into_iter().collect();
        } else {
            slot.extend(keys);
        }
        self.counts.set(number, slot.len());
        if slot.len() != len {
            return Err(format!("a key of slot {number} is twice in the snapshot"));
        }
        Ok(())
    }

    /// Takes all keys of a slot out. That takes one walk over them, for the sums and the indexes.
    pub(super) fn take_slot(&mut self, number: u16) -> Option<Arc<Slot>> {
        let slot = self.slots[usize::from(number)].take()?;
        for (name, object) in slot.iter() {
            self.digest = self.digest.wrapping_sub(share(name, object));
            self.bytes -= cost(name, object);
            self.expires(name, Expiry::of(object), Expiry::default());
        }
        self.len -= slot.len();
        self.counts.set(number, 0);
        Some(slot)
    }

    /// Takes all keys of another database. Their slots are empty here.
    pub(super) fn take_in(&mut self, other: Database) {
        self.add(&other);
        self.expiries.extend(other.expiries);
        self.field_expiries.extend(other.field_expiries);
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
        for (number, slot) in (0..).zip(&other.slots) {
            if let Some(slot) = slot {
                self.counts.set(number, slot.len());
                self.slots[usize::from(number)] = Some(Arc::clone(slot));
            }
        }
        self.len += other.len;
        self.digest = self.digest.wrapping_add(other.digest);
        self.bytes += other.bytes;
        // The indexes of expiries stay empty: they are only for the removal of expired keys, which the shards do.
        self.expiry_sum += other.expiry_sum;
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
        assert_eq!((garbage.1.len(), garbage.2[0].len()), (1, 3));
    }
}
