//! Loads keys into the processor's cache before they are needed.
//!
//! Finding a key follows several pointers, and in a large state each of them is a cache miss. For a single key, one miss waits for the
//! other. Those of many keys overlap if all keys take the first step, then all take the second, and so on, with little other work in
//! between ("group prefetching": Chen, Ailamaki, Gibbons, Mowry, "Improving hash join performance through prefetching", 2004).

use std::hint::black_box;

use bytes::Bytes;
use smallvec::SmallVec;

use super::Keyspace;
use super::slots::{Hashed, Slot};
use quorate_base::database::split;
use quorate_base::slot::slot_of_name;

/// With fewer keys it doesn't pay.
const KEYS_MIN: usize = 4;
/// More keys would displace each other from the cache.
const KEYS_MAX: usize = 16 << 10;

type Some64<T> = SmallVec<T, 64>;

impl Keyspace {
    pub(crate) fn warm(&self, keys: &[&Bytes]) {
        if !(KEYS_MIN..=KEYS_MAX).contains(&keys.len()) {
            return;
        }
        let slots = keys.iter().filter_map(|key| {
            let (number, name) = split(key);
            Some((
                self.database(number)?.slot_at(slot_of_name(name))?,
                Hashed::of(name),
            ))
        });
        let slots: Some64<(&Slot, Hashed<'_>)> = slots.collect();
        for (slot, _) in &slots {
            black_box(slot.len());
        }
        // A search branches, and the processor loads nothing ahead behind a mispredicted branch. So what each search finds is read in a
        // loop of its own.
        let pages = slots
            .iter()
            .filter_map(|(slot, key)| Some((slot.page_of(*key)?, key.tag)));
        let pages: Some64<_> = pages.collect();
        for (page, tag) in &pages {
            page.warm_head(*tag);
        }
        // Only tags are compared, since the names aren't loaded yet. A wrong match just loads another key.
        let found: Some64<_> = pages
            .iter()
            .filter_map(|(page, tag)| page.probably(*tag))
            .collect();
        for key in &found {
            black_box((key.name().first().copied(), key.expires()));
        }
        for key in found {
            black_box(key.tail().last().copied());
        }
    }
}
