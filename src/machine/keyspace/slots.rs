//! Stores the keys of one slot.
//!
//! ```text
//!  Slot ─┬─ Small   one tree, sorted by key
//!        └─ Large   several such trees, each for a range of places
//! ```
//!
//! Each key has a *place*: a number from its hash. `SCAN` visits keys in the order of their places. So its cursor can stop anywhere in a
//! slot, and no key that exists all the time is missed, whatever is added or removed meanwhile.
//!
//! A tree has about a thousand keys at the most. That bounds the cost of a page of `SCAN`, and of the first write after a snapshot, which
//! copies a tree, even if millions of keys share a hash tag.
//!
//! How keys are distributed over trees depends on a slot's history, and differs between replicas. So replies and stored data must not
//! depend on it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::ops::Bound;
use std::sync::Arc;

use imbl::OrdMap;
use xxhash_rust::xxh3::xxh3_64;

use super::object::Object;
use super::tree::Tree;
use crate::values::Key;
use quorate_base::limits::SCAN_PAGE_BYTES_MAX;

/// Upper limit of places. A cursor of `SCAN` consists of a slot and a place, which together take 53 bits.
pub const PLACES: u64 = 1 << 39;
/// The first place. Smaller numbers are cursors of the first release, which consist of a shard and a slot in 24 bits.
pub(crate) const PLACE_FIRST: u64 = 1 << 24;
/// A tree with more keys is split.
const TREE_KEYS_MAX: usize = 1024;
/// A tree with fewer keys is merged with a neighbour.
const TREE_KEYS_MIN: usize = TREE_KEYS_MAX / 8;
/// What a key takes in a reply besides its own bytes.
const KEY_REPLY_BYTES: usize = 32;

/// A key's place in its slot: at least [`PLACE_FIRST`], and below `PLACES - 1`, so that a cursor can point behind the last key.
#[must_use]
pub fn place_of(key: &[u8]) -> u64 {
    let places = u128::from(PLACES - 1 - PLACE_FIRST);
    let scaled = (u128::from(xxh3_64(key)) * places) >> u64::BITS;
    PLACE_FIRST + u64::try_from(scaled).unwrap_or(0)
}

/// The keys of a slot; see the module.
#[derive(Debug, Clone)]
pub enum Slot {
    Small(Tree),
    Large(Trees),
}

/// Trees by the lowest place of their range, which is 0 for the first one. No tree is empty.
#[derive(Debug, Clone)]
pub struct Trees {
    /// Number of keys in all trees.
    len: usize,
    by_place: OrdMap<u64, Arc<Tree>>,
}

/// Some keys of a slot, sorted by place and then by key.
#[derive(Debug)]
pub struct SlotPage<'a> {
    pub keys: Vec<(&'a Key, &'a Object)>,
    /// The place where the next page begins. `None`: the slot has no more keys.
    pub next: Option<u64>,
}

impl Default for Slot {
    fn default() -> Slot {
        Slot::Small(Tree::default())
    }
}

impl Slot {
    #[must_use]
    pub fn len(&self) -> usize {
        match self {
            Slot::Small(tree) => tree.len(),
            Slot::Large(trees) => trees.len,
        }
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The object of any key, found without branches that depend on the slot's contents. `None` for a large slot.
    #[must_use]
    pub fn any(&self) -> Option<&Object> {
        match self {
            Slot::Small(tree) => tree.first_key_value().map(|(_, object)| object),
            // The caller wants to load the tree of a certain key into the cache. Here only a search would find that tree.
            Slot::Large(_) => None,
        }
    }

    #[must_use]
    pub fn get(&self, key: &[u8]) -> Option<&Object> {
        match self {
            Slot::Small(tree) => tree.get(key),
            Slot::Large(trees) => trees.by_place.get_prev(&place_of(key))?.1.get(key),
        }
    }

    pub fn get_mut(&mut self, key: &[u8]) -> Option<&mut Object> {
        match self {
            Slot::Small(tree) => tree.get_mut(key),
            Slot::Large(trees) => {
                let (_, tree) = trees.by_place.get_prev_mut(&place_of(key))?;
                Arc::make_mut(tree).get_mut(key)
            }
        }
    }

    /// Sets a key's object, and returns the old one.
    pub fn insert(&mut self, key: Key, object: Object) -> Option<Object> {
        let (start, tree) = match self {
            Slot::Small(tree) => (0, tree),
            Slot::Large(trees) => {
                let (start, tree) = trees.by_place.get_prev_mut(&place_of(&key))?;
                (*start, Arc::make_mut(tree))
            }
        };
        let old = tree.insert(key, object);
        let keys = tree.len();
        if old.is_some() {
            return old;
        }
        // Keys that all have the same place can't be split. The next attempt is when there are twice as many.
        let split = keys > TREE_KEYS_MAX && (keys - 1).is_power_of_two();
        let behind = split.then(|| split_off(tree)).flatten();
        match self {
            Slot::Large(trees) => {
                trees.len += 1;
                trees.by_place.extend(behind);
            }
            Slot::Small(tree) => {
                if let Some(behind) = behind {
                    let before = (start, Arc::new(std::mem::take(tree)));
                    *self = Slot::Large(Trees {
                        len: keys,
                        by_place: [before, behind].into_iter().collect(),
                    });
                }
            }
        }
        None
    }

    pub fn remove(&mut self, key: &[u8]) -> Option<Object> {
        let trees = match self {
            Slot::Small(tree) => return tree.remove(key),
            Slot::Large(trees) => trees,
        };
        let (&start, tree) = trees.by_place.get_prev_mut(&place_of(key))?;
        let tree = Arc::make_mut(tree);
        let old = tree.remove(key)?;
        trees.len -= 1;
        if tree.len() < TREE_KEYS_MIN {
            trees.join(start);
        }
        if trees.by_place.len() == 1
            && let Some(last) = trees.by_place.remove(&0)
        {
            *self = Slot::Small(Arc::unwrap_or_clone(last));
        }
        Some(old)
    }

    /// The tree whose range contains this place, and all later ones.
    fn trees_from(&self, place: u64) -> impl Iterator<Item = &Tree> {
        let (small, large) = match self {
            Slot::Small(tree) => (Some(tree), None),
            Slot::Large(trees) => {
                let start = trees.by_place.get_prev(&place).map_or(0, |(start, _)| *start);
                (None, Some(trees.by_place.range(start..)))
            }
        };
        let large = large.into_iter().flatten().map(|(_, tree)| &**tree);
        small.into_iter().chain(large)
    }

    /// All keys, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = (&Key, &Object)> {
        self.trees_from(0).flat_map(|tree| tree.iter())
    }

    /// All keys, sorted.
    pub fn in_order(&self) -> impl Iterator<Item = (&Key, &Object)> {
        let mut trees: Vec<_> = self.trees_from(0).map(|tree| tree.iter().peekable()).collect();
        let first = |(at, tree): (usize, &mut std::iter::Peekable<_>)| {
            let (key, _): &(&Key, &Object) = tree.peek()?;
            Some(Reverse((*key, at)))
        };
        let mut heads: BinaryHeap<_> = trees.iter_mut().enumerate().filter_map(first).collect();
        std::iter::from_fn(move || {
            let Reverse((_, at)) = heads.pop()?;
            let next = trees[at].next();
            heads.extend(trees[at].peek().map(|(key, _)| Reverse((*key, at))));
            next
        })
    }

    /// The keys after this one, or all for `None`. The order is stable as long as the slot doesn't change.
    pub fn behind<'a>(
        &'a self,
        after: Option<&[u8]>,
    ) -> impl Iterator<Item = (&'a Key, &'a Object)> + use<'a> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut trees = self.trees_from(after.map_or(0, place_of));
        let first = trees.next();
        let first = first.map(|tree| tree.range::<[u8], _>((from, Bound::Unbounded)));
        first
            .into_iter()
            .flatten()
            .chain(trees.flat_map(|tree| tree.iter()))
    }

    /// Keys from this place on: at least `count`, unless the slot has fewer or they exceed [`SCAN_PAGE_BYTES_MAX`]. Keys with the same
    /// place are always on the same page.
    #[must_use]
    pub fn page(&self, from: u64, count: usize) -> SlotPage<'_> {
        let mut trees = self.trees_from(from);
        let (mut found, mut bytes) = (Vec::new(), 0);
        for tree in trees.by_ref() {
            let placed = tree.iter().map(|(key, object)| (place_of(key), key, object));
            let before = found.len();
            found.extend(placed.filter(|(place, ..)| *place >= from));
            bytes += found[before..]
                .iter()
                .map(|(_, key, _)| reply_bytes(key))
                .sum::<usize>();
            if found.len() > count || bytes > SCAN_PAGE_BYTES_MAX {
                break;
            }
        }
        found.sort_unstable_by_key(|&(place, key, _)| (place, key));
        let (mut last, mut bytes) = (0, 0);
        let end = found.iter().enumerate().position(|(at, &(place, key, _))| {
            let full = at >= count || bytes >= SCAN_PAGE_BYTES_MAX;
            let ends = full && place != last;
            last = if ends { last } else { place };
            bytes += reply_bytes(key);
            ends
        });
        let more = end.is_some() || trees.next().is_some();
        found.truncate(end.unwrap_or(found.len()));
        SlotPage {
            keys: found.into_iter().map(|(_, key, object)| (key, object)).collect(),
            next: more.then_some(last + 1),
        }
    }

    /// How many keys come before this one in the order of [`Slot::nth`]. The key itself needn't exist.
    #[must_use]
    pub fn rank(&self, key: &[u8]) -> usize {
        let place = place_of(key);
        let in_front: usize = match self {
            Slot::Small(_) => 0,
            Slot::Large(trees) => {
                let start = trees.by_place.get_prev(&place).map_or(0, |(start, _)| *start);
                trees.by_place.range(..start).map(|(_, tree)| tree.len()).sum()
            }
        };
        let own = self
            .trees_from(place)
            .next()
            .into_iter()
            .flat_map(|tree| tree.iter());
        let before = |(other, _): &(&Key, &Object)| (place_of(other), &other[..]) < (place, key);
        in_front + own.filter(before).count()
    }

    /// The nth key, counted from 0, sorted by place and then by key.
    #[must_use]
    pub fn nth(&self, nth: usize) -> Option<(&Key, &Object)> {
        let mut left = nth;
        let tree = self.trees_from(0).find(|tree| {
            let here = left < tree.len();
            if !here {
                left -= tree.len();
            }
            here
        })?;
        let mut keys: Vec<_> = tree
            .iter()
            .map(|(key, object)| (place_of(key), key, object))
            .collect();
        let (_, &mut (_, key, object), _) =
            keys.select_nth_unstable_by_key(left, |&(place, key, _)| (place, key));
        Some((key, object))
    }
}

fn reply_bytes(key: &Key) -> usize {
    key.len() + KEY_REPLY_BYTES
}

/// Removes the second half of a tree's keys, by place, and returns it with its first place. `None` if all keys have the same place.
fn split_off(tree: &mut Tree) -> Option<(u64, Arc<Tree>)> {
    let mut places: Vec<u64> = tree.keys().map(|key| place_of(key)).collect();
    places.sort_unstable();
    let first = *places.first()?;
    let middle = places.split_off(places.len() / 2);
    let middle = middle.into_iter().find(|place| *place > first)?;
    let (before, behind) = std::mem::take(&mut tree.0)
        .into_iter()
        .partition(|(key, _)| place_of(key) < middle);
    tree.0 = before;
    Some((middle, Arc::new(Tree(behind))))
}

impl Trees {
    /// Merges the tree that begins at `start` with a neighbour, if they are small together or one is empty.
    fn join(&mut self, start: u64) {
        let next = self.by_place.get_next(&(start + 1));
        let before = || {
            self.by_place
                .get_prev(&start.checked_sub(1)?)
                .map(|(before, _)| *before)
        };
        let Some((first, second)) = next
            .map(|(next, _)| (start, *next))
            .or_else(|| Some((before()?, start)))
        else {
            return;
        };
        let keys = |start: &u64| self.by_place.get(start).map_or(0, |tree| tree.len());
        let (some, more) = (keys(&first), keys(&second));
        if some > 0 && more > 0 && some + more > TREE_KEYS_MAX / 2 {
            return;
        }
        if let Some(more) = self.by_place.remove(&second)
            && let Some(tree) = self.by_place.get_mut(&first)
        {
            Arc::make_mut(tree).append(&mut Arc::unwrap_or_clone(more).0);
        }
    }
}

impl Extend<(Key, Object)> for Slot {
    fn extend<T: IntoIterator<Item = (Key, Object)>>(&mut self, keys: T) {
        for (key, object) in keys {
            self.insert(key, object);
        }
    }
}

impl FromIterator<(Key, Object)> for Slot {
    fn from_iter<T: IntoIterator<Item = (Key, Object)>>(keys: T) -> Slot {
        // Collected at once, so that the tree's nodes are full.
        let tree: BTreeMap<Key, Object> = keys.into_iter().collect();
        if tree.len() <= TREE_KEYS_MAX {
            return Slot::Small(Tree(tree));
        }
        let mut slot = Slot::default();
        slot.extend(tree);
        slot
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::values::{Blob, Value};

    fn key(n: u64) -> Key {
        Key::from(format!("{{tag}}:{n}").as_bytes())
    }

    fn object(version: u64) -> Object {
        Object::new(Value::Str(Blob::from(&b"v"[..])), None, version)
    }

    /// All pages of `count` keys: the place where each begins, and its keys.
    fn pages(slot: &Slot, count: usize) -> Vec<(u64, Vec<Key>)> {
        let (mut from, mut pages) = (Some(0), Vec::new());
        while let Some(at) = from {
            let page = slot.page(at, count);
            from = page.next;
            pages.push((at, page.keys.into_iter().map(|(key, _)| key.clone()).collect()));
        }
        pages
    }

    /// Checks that a slot has the same keys as the model, and answers like a new slot with the same keys.
    fn compare(slot: &Slot, model: &Tree) {
        assert_eq!(slot.len(), model.len());
        assert!(slot.in_order().eq(model.iter()));
        let new: Slot = model
            .iter()
            .map(|(key, object)| (key.clone(), object.clone()))
            .collect();
        for count in [1, 100, 5000] {
            let pages = pages(slot, count);
            assert_eq!(pages, self::pages(&new, count));
            assert!(
                pages.iter().all(|(_, keys)| keys.len() <= count),
                "no two of these keys have the same place"
            );
            let mut all: Vec<Key> = pages.into_iter().flat_map(|(_, keys)| keys).collect();
            all.sort();
            assert!(all.iter().eq(model.keys()));
        }
        for nth in (0..=model.len()).step_by(97) {
            assert_eq!(slot.nth(nth), new.nth(nth));
            assert_eq!(slot.nth(nth).is_some(), nth < model.len());
            assert!(slot.nth(nth).is_none_or(|(key, _)| slot.rank(key) == nth));
        }
        let (mut after, mut walked) = (None, Vec::new());
        while let Some((key, _)) = slot.behind(after).next() {
            walked.push(key);
            after = Some(&key[..]);
        }
        walked.sort();
        assert!(walked.into_iter().eq(model.keys()));
    }

    #[test]
    fn a_slot_that_grows_and_shrinks_behaves_like_a_single_tree() {
        const KEYS: u64 = 6000;
        let (mut slot, mut model) = (Slot::default(), Tree::default());
        compare(&slot, &model);
        let mut copy = slot.clone();
        for n in 0..KEYS {
            assert_eq!(slot.insert(key(n), object(n)), model.insert(key(n), object(n)));
            if n == KEYS / 2 {
                copy = slot.clone();
            }
        }
        assert!(matches!(&slot, Slot::Large(trees) if trees.by_place.len() > 5));
        compare(&slot, &model);
        assert_eq!(slot.insert(key(7), object(8)), Some(object(7)));
        assert_eq!(model.insert(key(7), object(8)), Some(object(7)));
        // Every 600th key stays, so that the trees become nearly empty one after another.
        for n in (0..KEYS).filter(|n| n % 600 != 0) {
            if n % 1500 == 1 {
                compare(&slot, &model);
            }
            assert_eq!(slot.remove(&key(n)), model.remove(&key(n)));
            assert_eq!(slot.remove(&key(n)), None);
        }
        compare(&slot, &model);
        assert!(matches!(slot, Slot::Small(_)), "its trees were merged");
        assert_eq!(copy.len(), 3001, "later changes don't affect a copy");
        assert!((0..=3000).all(|n| copy.get(&key(n)) == Some(&object(n))));
    }

    #[test]
    fn keys_with_the_same_place_are_on_the_same_page() {
        let alike = [key(140_355), key(398_325)];
        assert_eq!(place_of(&alike[0]), place_of(&alike[1]));
        let mut slot: Slot = (0..3000).map(|n| (key(n), object(n))).collect();
        slot.extend(alike.iter().map(|key| (key.clone(), object(1))));
        let pages = pages(&slot, 1);
        assert_eq!(pages.len(), 3001);
        let (_, of_two) = pages.iter().find(|(_, keys)| keys.len() == 2).expect("both");
        assert!(alike.iter().all(|key| of_two.contains(key)));
    }

    #[test]
    fn the_size_of_a_page_is_limited_in_bytes() {
        let long = |n: u64| {
            Key::from(
                [vec![b'x'; 1 << 20], n.to_le_bytes().to_vec()]
                    .concat()
                    .as_slice(),
            )
        };
        let slot: Slot = (0..40).map(|n| (long(n), object(n))).collect();
        let pages = pages(&slot, usize::MAX);
        let keys: Vec<usize> = pages.iter().map(|(_, keys)| keys.len()).collect();
        assert_eq!(keys, [16, 16, 8]);
    }
}
