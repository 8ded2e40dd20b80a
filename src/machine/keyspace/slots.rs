//! Stores the keys of one slot.
//!
//! ```text
//!  Slot ─┬─ Small   one page
//!        └─ Large   several pages, each for a range of places
//! ```
//!
//! Each key has a *place*: a number from its hash. `SCAN` visits keys in the order of their places. So its cursor can stop anywhere in a
//! slot, and no key that exists all the time is missed, whatever is added or removed meanwhile.
//!
//! The size of pages bounds the cost of each write and of a step of `SCAN`, even if millions of keys share a hash tag.
//!
//! How keys are distributed over pages depends on a slot's history, and differs between replicas. So replies and stored data must not
//! depend on it.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;

use imbl::OrdMap;
use xxhash_rust::xxh3::xxh3_64;

use super::object::Record;
use super::page::{Expiries, Page, Stored, tag_of};
use crate::values::Value;
use quorate_base::limits::SCAN_PAGE_BYTES_MAX;

/// Upper limit of places. A cursor of `SCAN` consists of a slot and a place, which together take 53 bits.
pub const PLACES: u64 = 1 << 39;
/// The first place. Smaller numbers are cursors of the first release, which consist of a shard and a slot in 24 bits.
pub(crate) const PLACE_FIRST: u64 = 1 << 24;
/// A page with more keys is split.
const PAGE_KEYS_MAX: usize = 64;
/// A page with fewer keys is merged with a neighbour.
const PAGE_KEYS_MIN: usize = PAGE_KEYS_MAX / 4;
/// What a key takes in a reply besides its own bytes.
const KEY_REPLY_BYTES: usize = 32;

/// A key's place in its slot: at least [`PLACE_FIRST`], and below `PLACES - 1`, so that a cursor can point behind the last key.
#[must_use]
pub fn place_of(key: &[u8]) -> u64 {
    Hashed::of(key).place
}

/// A name with what its hash says: its place, and its tag within a page.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Hashed<'a> {
    pub name: &'a [u8],
    place: u64,
    pub tag: u16,
}

impl<'a> Hashed<'a> {
    pub(crate) fn of(name: &'a [u8]) -> Hashed<'a> {
        let (hash, places) = (xxh3_64(name), u128::from(PLACES - 1 - PLACE_FIRST));
        let scaled = (u128::from(hash) * places) >> u64::BITS;
        Hashed {
            name,
            place: PLACE_FIRST + u64::try_from(scaled).unwrap_or(0),
            tag: tag_of(hash),
        }
    }
}

/// The keys of a slot; see the module.
#[derive(Debug, Clone)]
pub enum Slot {
    Small(Page),
    Large(Pages),
}

/// Pages by the lowest place of their range, which is 0 for the first one. No page is empty.
#[derive(Debug, Clone)]
pub struct Pages {
    /// Number of keys in all pages.
    len: usize,
    by_place: OrdMap<u64, Arc<Page>>,
}

/// Some keys of a slot, sorted by place and then by name.
#[derive(Debug)]
pub struct Scanned<'a> {
    pub keys: Vec<Stored<'a>>,
    /// The place where the next keys begin. `None`: the slot has no more.
    pub next: Option<u64>,
}

impl Default for Slot {
    fn default() -> Slot {
        Slot::Small(Page::default())
    }
}

impl Slot {
    #[must_use]
    pub fn len(&self) -> usize {
        match self {
            Slot::Small(page) => page.len(),
            Slot::Large(pages) => pages.len,
        }
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The page that has a key if it exists.
    pub(crate) fn page_of(&self, key: Hashed<'_>) -> Option<&Page> {
        match self {
            Slot::Small(page) => Some(page),
            Slot::Large(pages) => Some(pages.by_place.get_prev(&key.place)?.1),
        }
    }

    /// The same, to be changed, with the first place of its range.
    pub(super) fn page_mut(&mut self, key: Hashed<'_>) -> (u64, &mut Page) {
        match self {
            Slot::Small(page) => (0, page),
            Slot::Large(pages) => {
                let found = pages.by_place.get_prev_mut(&key.place);
                let (start, page) = found.expect("the first page begins at place 0");
                (*start, Arc::make_mut(page))
            }
        }
    }

    #[must_use]
    pub fn get(&self, name: &[u8]) -> Option<Stored<'_>> {
        let key = Hashed::of(name);
        let page = self.page_of(key)?;
        Some(page.at(page.find(name, key.tag).ok()?))
    }

    /// Stores a key. `before` sees what it replaces, and `after` what is stored then. Returns the old value if that was stored apart.
    pub(super) fn put(
        &mut self,
        key: Hashed<'_>,
        record: Record<'_>,
        index: &mut Expiries,
        before: impl FnOnce(Stored<'_>),
        after: impl FnOnce(Stored<'_>),
    ) -> Option<Value> {
        let (start, page) = self.page_mut(key);
        let at = match page.find(key.name, key.tag) {
            Ok(at) => {
                before(page.at(at));
                let old = page.replace(at, key.name, record, index);
                after(page.at(at));
                return old;
            }
            Err(at) => at,
        };
        page.insert(at, (key.name, key.tag), record, index);
        after(page.at(at));
        let keys = page.len();
        // Keys that all have the same place can't be split. The next attempt is when there are twice as many.
        let split = keys > PAGE_KEYS_MAX && (keys - 1).is_power_of_two();
        let behind = split.then(|| split_off(page, key.tag, index)).flatten();
        match self {
            Slot::Large(pages) => {
                pages.len += 1;
                pages.by_place.extend(behind);
            }
            Slot::Small(page) => {
                if let Some(behind) = behind {
                    let before = (start, Arc::new(std::mem::take(page)));
                    *self = Slot::Large(Pages {
                        len: keys,
                        by_place: [before, behind].into_iter().collect(),
                    });
                }
            }
        }
        None
    }

    /// Removes a key. Returns its value if that was stored apart.
    pub(super) fn remove(&mut self, key: Hashed<'_>, index: &mut Expiries) -> Option<Value> {
        let (start, page) = self.page_mut(key);
        let old = page.remove(page.find(key.name, key.tag).ok()?, index);
        let is_small = page.len() < PAGE_KEYS_MIN;
        if let Slot::Large(pages) = self {
            pages.len -= 1;
            if is_small {
                pages.join(start, index);
            }
            if pages.by_place.len() == 1
                && let Some(last) = pages.by_place.remove(&0)
            {
                *self = Slot::Small(Arc::unwrap_or_clone(last));
            }
        }
        old
    }

    /// The page whose range contains this place, and all later ones, each with the first place of its range.
    pub(super) fn pages_from(&self, place: u64) -> impl Iterator<Item = (u64, &Page)> {
        let (small, large) = match self {
            Slot::Small(page) => (Some((0, page)), None),
            Slot::Large(pages) => {
                let start = pages.by_place.get_prev(&place).map_or(0, |(start, _)| *start);
                (None, Some(Box::new(pages.by_place.range(start..))))
            }
        };
        let large = large.into_iter().flatten().map(|(start, page)| (*start, &**page));
        small.into_iter().chain(large)
    }

    /// All keys, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = Stored<'_>> {
        self.pages_from(0).flat_map(|(_, page)| page.iter())
    }

    /// All keys, sorted by name.
    pub fn in_order(&self) -> impl Iterator<Item = Stored<'_>> {
        let sorted = |(_, page)| {
            let page: &Page = page;
            let mut names: Vec<(&[u8], u32)> = page.iter().map(Stored::name).zip(0..).collect();
            names.sort_unstable();
            let positions: Vec<u32> = names.iter().map(|(_, at)| *at).collect();
            positions
                .into_iter()
                .map(move |at| page.at(at as usize))
                .peekable()
        };
        let mut pages: Vec<_> = self.pages_from(0).map(sorted).collect();
        let firsts = pages.iter_mut().enumerate();
        let firsts = firsts.filter_map(|(at, page)| Some(Reverse((page.peek()?.name(), at))));
        let mut heads: BinaryHeap<_> = firsts.collect();
        std::iter::from_fn(move || {
            let Reverse((_, at)) = heads.pop()?;
            let next = pages[at].next();
            heads.extend(pages[at].peek().map(|key| Reverse((key.name(), at))));
            next
        })
    }

    /// Keys from this place on: at least `count`, unless the slot has fewer or they exceed [`SCAN_PAGE_BYTES_MAX`]. Keys with the same
    /// place always come together.
    #[must_use]
    pub fn scan(&self, from: u64, count: usize) -> Scanned<'_> {
        let mut pages = self.pages_from(from);
        let (mut found, mut bytes) = (Vec::new(), 0);
        for (_, page) in pages.by_ref() {
            let placed = page.iter().map(|key| (place_of(key.name()), key));
            let before = found.len();
            found.extend(placed.filter(|(place, _)| *place >= from));
            bytes += found[before..]
                .iter()
                .map(|(_, key)| reply_bytes(*key))
                .sum::<usize>();
            if found.len() > count || bytes > SCAN_PAGE_BYTES_MAX {
                break;
            }
        }
        found.sort_unstable_by(by_place);
        let (mut last, mut bytes) = (0, 0);
        let end = found.iter().enumerate().position(|(at, &(place, key))| {
            let full = at >= count || bytes >= SCAN_PAGE_BYTES_MAX;
            let ends = full && place != last;
            last = if ends { last } else { place };
            bytes += reply_bytes(key);
            ends
        });
        let more = end.is_some() || pages.next().is_some();
        found.truncate(end.unwrap_or(found.len()));
        Scanned {
            keys: found.into_iter().map(|(_, key)| key).collect(),
            next: more.then_some(last + 1),
        }
    }

    /// How many keys come before this one in the order of [`Slot::nth`]. The key itself needn't exist.
    #[must_use]
    pub fn rank(&self, name: &[u8]) -> usize {
        let place = place_of(name);
        let Some((start, own)) = self.pages_from(place).next() else {
            return 0;
        };
        let in_front = self.pages_from(0).take_while(|(other, _)| *other < start);
        let before = |other: &Stored<'_>| (place_of(other.name()), other.name()) < (place, name);
        in_front.map(|(_, page)| page.len()).sum::<usize>() + own.iter().filter(before).count()
    }

    /// The nth key, counted from 0, sorted by place and then by name.
    #[must_use]
    pub fn nth(&self, nth: usize) -> Option<Stored<'_>> {
        let mut left = nth;
        let (_, page) = self.pages_from(0).find(|(_, page)| {
            let here = left < page.len();
            if !here {
                left -= page.len();
            }
            here
        })?;
        let mut keys: Vec<_> = page.iter().map(|key| (place_of(key.name()), key)).collect();
        Some(keys.select_nth_unstable_by(left, by_place).1.1)
    }
}

fn by_place(one: &(u64, Stored<'_>), other: &(u64, Stored<'_>)) -> std::cmp::Ordering {
    one.0.cmp(&other.0).then_with(|| one.1.name().cmp(other.1.name()))
}

fn reply_bytes(key: Stored<'_>) -> usize {
    key.name().len() + KEY_REPLY_BYTES
}

/// Removes the later keys of a page, by place, and returns them with their first place. `None` if all keys have the same place.
///
/// Between a fifth and four fifths of them go, depending on `lot`. With equal halves, all pages of a node would grow through the allocator's
/// size classes at the same pace, and leave each class nearly empty but resident: that takes 40 % more memory.
fn split_off(page: &mut Page, lot: u16, index: &mut Expiries) -> Option<(u64, Arc<Page>)> {
    let places: Vec<u64> = page.iter().map(|key| place_of(key.name())).collect();
    let mut sorted = places.clone();
    sorted.sort_unstable();
    let percent = 20 + usize::from(lot) % 61;
    let middle = *sorted[sorted.len() * percent / 100..]
        .iter()
        .find(|place| **place > sorted[0])?;
    page.leave(index);
    let [before, behind] = [true, false].map(|is_before| {
        let keys = page
            .iter()
            .zip(&places)
            .filter(|(_, place)| (**place < middle) == is_before);
        Page::of(keys.map(|(key, _)| key).collect(), index)
    });
    *page = before;
    Some((middle, Arc::new(behind)))
}

impl Pages {
    /// Merges the page that begins at `start` with a neighbour, if they are small together or one is empty.
    fn join(&mut self, start: u64, index: &mut Expiries) {
        let neighbours = match self.by_place.get_next(&(start + 1)) {
            Some(next) => self.by_place.get_key_value(&start).zip(Some(next)),
            None => self
                .by_place
                .get_prev(&start.saturating_sub(1))
                .zip(self.by_place.get_key_value(&start)),
        };
        let Some(((&first, some), (&second, more))) = neighbours else {
            return;
        };
        if some.len().min(more.len()) > 0 && some.len() + more.len() > PAGE_KEYS_MAX * 3 / 4 {
            return;
        }
        some.leave(index);
        more.leave(index);
        let joined = Page::of(some.iter().chain(more.iter()).collect(), index);
        self.by_place.remove(&second);
        self.by_place.insert(first, Arc::new(joined));
    }
}

#[cfg(test)]
mod tests;
