//! Reads the keys of an [`Overlay`]'s chosen database for `SCAN`, page by page, and for `RANDOMKEY`. Both see the keyspace together with the
//! overlay's buffered writes.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;

use super::glob;
use super::keyspace::Database;
use super::keyspace::slots::{PLACES, place_of};
use super::overlay::Overlay;
use super::values::ValueRef;
use super::writes::Written;
use quorate_base::database::{key_in, name_of, split};
use quorate_base::slot::{SLOTS, slot_of_name};

/// How often `RANDOMKEY` draws again after an expired key.
const DRAWS_MAX: usize = 64;

/// Keys of one slot. See `slots.rs` for their places.
#[derive(Debug)]
pub(crate) struct KeyPage<'a> {
    /// Keys that exist, with their values.
    pub keys: Vec<(Bytes, ValueRef<'a>)>,
    /// How many keys were read, expired ones included.
    pub looked_at: usize,
    /// The place where the next page begins. `None`: the slot has no more keys.
    pub next: Option<u64>,
}

/// A key behind its database, slot and place.
pub(super) type Placed = (u16, u16, u64, Bytes);

pub(super) fn placed(key: &Bytes) -> Placed {
    let (database, name) = split(key);
    (database, slot_of_name(name), place_of(name), key.clone())
}

impl Overlay<'_> {
    /// As [`Overlay::kept`], for all keys of the chosen database.
    pub(super) fn kept_database(&self) -> Option<&Database> {
        self.base().database(self.writes.databases.source(self.database)?)
    }

    /// The buffered writes in the chosen database, by the keys' names.
    pub(super) fn written(&self) -> impl Iterator<Item = (Bytes, &Written)> {
        let here = |key: &Bytes| split(key).0 == self.database;
        let keys = self.writes.keys.iter().filter(move |(key, _)| here(key));
        keys.map(|(key, write)| (name_of(key), write))
    }

    /// Those of [`Overlay::written`] that are at these places of a slot.
    fn written_at(&self, slot: u16, places: Range<u64>) -> impl Iterator<Item = (Bytes, &Written)> {
        let all = self
            .in_scan_order
            .get_or_init(|| self.writes.keys.keys().map(placed).collect());
        let from = all.range((self.database, slot, places.start, Bytes::new())..);
        from.take_while(move |it| (it.0, it.1, it.2) < (self.database, slot, places.end))
            .filter_map(|(.., key)| Some((name_of(key), self.writes.keys.get(key)?)))
    }

    /// Whether there is a buffered write of a key in the chosen database.
    pub(super) fn has_written(&self, name: &[u8]) -> bool {
        !self.writes.keys.is_empty() && {
            let key = key_in(self.database, &Bytes::copy_from_slice(name));
            self.writes.keys.contains_key(&key)
        }
    }

    /// The number of keys in the chosen database, as `DBSIZE` counts them.
    #[must_use]
    pub fn len(&self) -> usize {
        let kept = self.kept_database();
        let written: isize = self
            .written()
            .map(|(name, write)| {
                let before = kept.is_some_and(|database| database.get(&name).is_some());
                isize::from(write.is_some()) - isize::from(before)
            })
            .sum();
        kept.map_or(0, Database::len).saturating_add_signed(written)
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The names and values of one slot of the chosen database, sorted by name, without expired ones.
    #[must_use]
    pub(crate) fn slot_keys(&self, slot: u16) -> Vec<(Bytes, ValueRef<'_>)> {
        self.slot_keys_if(slot, |_| true)
    }

    /// Only the wanted names are copied and sorted.
    fn slot_keys_if(&self, slot: u16, is_wanted: impl Fn(&[u8]) -> bool) -> Vec<(Bytes, ValueRef<'_>)> {
        let mut keys: BTreeMap<Bytes, ValueRef<'_>> = BTreeMap::new();
        if let Some(database) = self.kept_database() {
            let live = database
                .slot(slot)
                .filter(|object| is_wanted(object.name()) && !object.is_gone(self.now()));
            keys.extend(live.map(|key| (Bytes::copy_from_slice(key.name()), key.value())));
        }
        for (name, write) in self
            .written_at(slot, 0..PLACES)
            .filter(|(name, _)| is_wanted(name))
        {
            match write {
                Some((value, _)) => drop(keys.insert(name, value.view())),
                None => drop(keys.remove(&name)),
            }
        }
        keys.into_iter().collect()
    }

    /// The names in the chosen database that match a pattern, by slot and then by name, without expired ones.
    pub(crate) fn matching_keys(&self, pattern: &[u8]) -> impl Iterator<Item = Bytes> {
        let of_slot = move |slot| self.slot_keys_if(slot, |name| glob::matches(pattern, name));
        self.slots_from(0).flat_map(of_slot).map(|(name, _)| name)
    }

    /// The slots from `first` on that may have keys.
    pub(crate) fn slots_from(&self, first: u16) -> impl Iterator<Item = u16> {
        let kept = |slot| {
            self.kept_database()
                .is_some_and(|database| database.slot_len(slot) > 0)
        };
        (first..SLOTS).filter(move |slot| {
            kept(*slot) || !self.writes.keys.is_empty() && self.written_at(*slot, 0..PLACES).next().is_some()
        })
    }

    /// Keys of a slot from a place on: at least `count`, unless the slot has fewer or they exceed the bytes of a page.
    #[must_use]
    pub(crate) fn key_page(&self, slot: u16, from: u64, count: usize) -> KeyPage<'_> {
        let kept = self
            .kept_database()
            .and_then(|database| database.scan(slot, from, count));
        let next = kept.as_ref().and_then(|page| page.next);
        let kept = kept.map_or_else(Vec::new, |page| page.keys);
        let places = from..next.unwrap_or(PLACES);
        let written: BTreeMap<Bytes, &Written> = self.written_at(slot, places).collect();
        let added = written
            .iter()
            .filter_map(|(name, write)| Some((name.clone(), write.as_ref()?.0.view())));
        let added: Vec<(Bytes, ValueRef<'_>)> = added.collect();
        let looked_at = kept.len() + added.len();
        let live = kept
            .into_iter()
            .filter(|key| !key.is_gone(self.now()) && !written.contains_key(key.name()));
        let live = live.map(|key| (Bytes::copy_from_slice(key.name()), key.value()));
        KeyPage {
            keys: live.chain(added).collect(),
            looked_at,
            next,
        }
    }

    /// A random key, all with equal probability. `None` if there is none. The same seed gives the same key whether writes are buffered
    /// or applied directly, so that replicas agree.
    pub fn random_key(&mut self) -> Option<Bytes> {
        let all = self.len() as u64;
        let changes = self.changes();
        for _ in 0..DRAWS_MAX {
            let drawn = (u128::from(self.random()) * u128::from(all)) >> u64::BITS;
            let found = self.nth(usize::try_from(drawn).unwrap_or(0), &changes);
            if found.is_some() {
                return found;
            }
        }
        // Nearly all keys have expired, or there is none.
        self.matching_keys(b"*").next()
    }

    /// The keys that the buffered writes add or remove, in the order of [`super::keyspace::Database::nth`].
    fn changes(&self) -> Vec<Change> {
        let kept = self.kept_database();
        let change = |(key, write): (Bytes, &Written)| {
            let kept = kept.is_some_and(|database| database.get(&key).is_some());
            (kept != write.is_some()).then(|| Change {
                place: (slot_of_name(&key), place_of(&key)),
                key,
                added: !kept,
                more: 0,
            })
        };
        let mut changes: Vec<Change> = self.written().filter_map(change).collect();
        changes.sort_unstable_by(|a, b| (a.place, &a.key).cmp(&(b.place, &b.key)));
        let mut more = 0;
        for change in &mut changes {
            change.more = more;
            more += if change.added { 1 } else { -1 };
        }
        changes
    }

    /// The nth key after all buffered writes, unless it has expired.
    fn nth(&self, nth: usize, changes: &[Change]) -> Option<Bytes> {
        // The number of keys before a change. It never falls from one change to the next, so a binary search works.
        let before = |change: &Change| {
            let kept = self.kept_database();
            kept.map_or(0, |database| database.rank(&change.key))
                .saturating_add_signed(change.more)
        };
        let passed = changes.partition_point(|change| before(change) <= nth);
        let last = passed.checked_sub(1).map(|last| &changes[last]);
        let more = match last {
            Some(last) if last.added && before(last) == nth => return Some(last.key.clone()),
            Some(last) if last.added => last.more + 1,
            Some(last) => last.more - 1,
            None => 0,
        };
        let key = self.kept_database()?.nth(nth.checked_add_signed(-more)?)?;
        let live = !key.is_gone(self.now()) || self.has_written(key.name());
        live.then(|| Bytes::copy_from_slice(key.name()))
    }
}

/// A key, by its name, that the buffered writes add or remove.
struct Change {
    /// The key's slot, and its place there.
    place: (u16, u64),
    key: Bytes,
    added: bool,
    /// How many keys the changes before this one add, minus those that they remove.
    more: isize,
}
