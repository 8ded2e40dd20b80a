//! The entries of a stream, in blocks. How they are divided depends on the stream's history, and differs between replicas. So replies,
//! sizes and stored data must not depend on it.

use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use imbl::OrdMap;
use serde::ser::SerializeSeq;
use serde::{Serialize, Serializer};

use super::block::{Block, Fields, size};
use super::{Id, share};
use crate::values::{Packed, allocated};

#[derive(Debug, Clone, Default)]
pub(super) struct Entries {
    /// By the id of the first entry that they had.
    pub(super) blocks: OrdMap<Id, Arc<Block>>,
    len: usize,
    /// Sum of [`size`] for all entries.
    bytes: usize,
}

impl Entries {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn memory(&self) -> usize {
        allocated(self.bytes)
    }

    pub(super) fn get(&self, id: Id) -> Option<Fields<'_>> {
        let (found, fields) = self.range(id..).next()?;
        (found == id).then_some(fields)
    }

    /// The block with the first entry from this id on, and its key. Most lookups are near an end, which needs no search of the tree.
    fn block_from(&self, id: Id) -> Option<(Id, &Block)> {
        let (oldest, newest) = (self.blocks.get_min()?, self.blocks.get_max()?);
        let reaches = |block: &Block| block.last().0 >= id;
        let (first, block) = if reaches(&oldest.1) {
            (&oldest.0, &oldest.1)
        } else if newest.0 <= id {
            reaches(&newest.1).then_some((&newest.0, &newest.1))?
        } else {
            let around = self.blocks.get_prev(&id).filter(|(_, block)| reaches(block));
            around.or_else(|| self.blocks.get_next(&id))?
        };
        Some((*first, block))
    }

    pub(super) fn range(&self, range: impl RangeBounds<Id>) -> impl Iterator<Item = (Id, Fields<'_>)> {
        let range = (range.start_bound().cloned(), range.end_bound().cloned());
        let mut next = match range.0 {
            Bound::Included(id) => Some(id),
            Bound::Excluded(id) => id.next(),
            Bound::Unbounded => Some(Id::ZERO),
        };
        let blocks = std::iter::from_fn(move || {
            let from = next?;
            let (_, block) = self.block_from(from)?;
            next = block.last().0.next();
            Some(block.iter_from(from))
        });
        blocks.flatten().take_while(move |(id, _)| range.contains(id))
    }

    /// As [`Entries::range`], beginning with the newest entry.
    pub(super) fn range_back(&self, range: impl RangeBounds<Id>) -> impl Iterator<Item = (Id, Fields<'_>)> {
        let range = (range.start_bound().cloned(), range.end_bound().cloned());
        let id_of = |bound, unbounded| match bound {
            Bound::Included(id) | Bound::Excluded(id) => id,
            Bound::Unbounded => unbounded,
        };
        let (from, to) = (id_of(range.0, Id::ZERO), id_of(range.1, Id::MAX));
        let blocks = self.blocks.range(..=to).rev().map(|(_, block)| block);
        let blocks = blocks.take_while(move |block| block.last().0 >= from);
        let entries =
            blocks.flat_map(move |block| block.iter_from(from).collect::<Vec<_>>().into_iter().rev());
        entries.filter(move |(id, _)| range.contains(id))
    }

    pub(super) fn newest(&self) -> Option<Id> {
        self.blocks.get_max().map(|(_, block)| block.last().0)
    }

    /// Appends an entry. Returns `false`, and does nothing, unless its id is above all others.
    pub(super) fn push(&mut self, id: Id, fields: &Packed) -> bool {
        let (share, mut buffer) = (share(id, fields.hash()), Vec::new());
        let fields = Fields::split(fields, &mut buffer);
        let last = self.blocks.get_max();
        let (last_id, names) = last.map(|(_, block)| block.last()).unzip();
        if last_id >= Some(id) {
            return false;
        }
        self.len += 1;
        self.bytes += size(names.unwrap_or_default(), fields);
        let open = last
            .filter(|(_, block)| block.has_room(fields))
            .map(|(first, _)| *first);
        match open.and_then(|first| self.blocks.get_mut(&first)) {
            Some(block) => Arc::make_mut(block).push(id, fields, share),
            None => drop(self.blocks.insert(id, Arc::new(Block::of(id, fields, share)))),
        }
        true
    }

    /// Removes the oldest block if `goes` says so, and returns it.
    pub(super) fn pop_block_if(&mut self, goes: impl FnOnce(&Block) -> bool) -> Option<Arc<Block>> {
        let first = self.blocks.get_min().filter(|(_, block)| goes(block))?.0;
        let block = self.blocks.remove(&first)?;
        let (_, names) = block.last();
        // The next entry can't share its names any more.
        let next = self.range(..).next();
        let unshared = next.map_or(0, |(_, next)| size(&[], next) - size(names, next));
        self.bytes = self.bytes + unshared - block.sums().memory;
        self.len -= block.len();
        Some(block)
    }

    /// Removes an entry, and returns it.
    pub(super) fn remove(&mut self, id: Id) -> Option<Packed> {
        let (first, block) = self.block_from(id)?;
        let of_earlier_block = || {
            let is_oldest = self.blocks.get_min()?.0 == first;
            let (_, earlier) = self.blocks.get_prev(&first.prev().filter(|_| !is_oldest)?)?;
            Some(earlier.last().1)
        };
        let before = block
            .names_before(id)
            .or_else(of_earlier_block)
            .unwrap_or_default();
        let (removed, freed, added) = {
            let mut following = self.range(id..);
            let (_, fields) = following.next().filter(|(found, _)| *found == id)?;
            let next = following.next().map(|(_, next)| next);
            let next_after = |names| next.map_or(0, |next| size(names, next));
            let freed = size(before, fields) + next_after(fields.names);
            (fields.to_packed(), freed, next_after(before))
        };
        let is_only = block.len() == 1;
        (self.len, self.bytes) = (self.len - 1, self.bytes + added - freed);
        if is_only {
            self.blocks.remove(&first);
        } else if let Some(block) = self.blocks.get_mut(&first) {
            Arc::make_mut(block).remove(id, share(id, removed.hash()));
        }
        Some(removed)
    }
}

impl PartialEq for Entries {
    fn eq(&self, other: &Entries) -> bool {
        self.len == other.len && self.range(..).eq(other.range(..))
    }
}

impl Eq for Entries {}

impl Serialize for Entries {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut all = serializer.serialize_seq(Some(self.len))?;
        for (id, fields) in self.range(..) {
            all.serialize_element(&(id, fields.to_packed()))?;
        }
        all.end()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn packed(names: u8, bytes: usize) -> Packed {
        let value = vec![names; bytes];
        match names {
            0 => Packed::of(&[b"other", &value[..]]),
            1 => Packed::of(&[&[b'n'; 300][..], &value]),
            _ => Packed::of(&[b"a", &value[..], b"b", b""]),
        }
    }

    fn owned<'a>(entries: impl Iterator<Item = (Id, Fields<'a>)>) -> Vec<(Id, Packed)> {
        entries.map(|(id, fields)| (id, fields.to_packed())).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]
        #[test]
        fn entries_behave_like_a_sorted_map(
            steps in prop::collection::vec((0..10_u8, 0..8_u8, prop_oneof![9 => 0..9_usize, 1 => 0..3000_usize], any::<prop::sample::Index>()), 1..500),
        ) {
            let (mut entries, mut model, mut last) = (Entries::default(), BTreeMap::new(), Id::ZERO);
            let mut ids = vec![last];
            for (step, names, bytes, index) in steps {
                let some = *index.get(&ids);
                let gone = match step {
                    0 => some,
                    1 => last,
                    2 => model.keys().next().copied().unwrap_or(some),
                    _ => {
                        last = if step < 7 { Id { seq: last.seq + 1, ..last } } else { Id { ms: last.ms + 1 + bytes as u64, seq: names.into() } };
                        prop_assert!(entries.push(last, &packed(names, bytes)));
                        prop_assert!(!entries.push(some, &packed(0, 0)));
                        model.insert(last, packed(names, bytes));
                        ids.push(last);
                        continue;
                    }
                };
                prop_assert_eq!(entries.remove(gone), model.remove(&gone));
                prop_assert_eq!(entries.newest(), model.keys().next_back().copied());
                prop_assert_eq!(entries.get(some).map(Fields::to_packed), model.get(&some).cloned());
            }
            let (from, to) = (ids[ids.len() / 3], ids[ids.len() * 2 / 3]);
            let mut wanted: Vec<_> = model.range(from..=to).map(|(id, fields)| (*id, fields.clone())).collect();
            prop_assert_eq!(&owned(entries.range(from..=to)), &wanted);
            wanted.reverse();
            prop_assert_eq!(owned(entries.range_back(from..=to)), wanted);
            let mut fresh = Entries::default();
            prop_assert!(model.iter().all(|(id, fields)| fresh.push(*id, fields)));
            prop_assert_eq!(entries.memory(), fresh.memory(), "the size doesn't depend on the history");
            prop_assert_eq!(&entries, &fresh);
            while let Some(block) = entries.pop_block_if(|_| true) {
                let (mut bytes, mut digest) = (0, 0_u64);
                for (id, fields) in owned(block.iter_from(Id::ZERO)) {
                    bytes += fields.bytes();
                    digest = digest.wrapping_add(share(id, fields.hash()));
                    prop_assert_eq!(fresh.remove(id), Some(fields));
                }
                prop_assert_eq!((block.sums().bytes, block.sums().digest), (bytes, digest));
                prop_assert_eq!((entries.len, entries.bytes), (fresh.len, fresh.bytes));
            }
        }
    }
}
