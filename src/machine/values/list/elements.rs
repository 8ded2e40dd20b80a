//! The elements of a large list, in blocks that copies of the list share. The short elements of a block lie in one allocation, so many
//! of them are copied or freed in one step.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use imbl::Vector;
use serde::ser::SerializeSeq;
use serde::{Serialize, Serializer};
use xxhash_rust::xxh3::xxh3_64;

use super::End;
use crate::values::{Blob, Item, Text};

const BLOCK_LEN: usize = 64;
/// A longer element has an allocation of its own, so that a block is cheap to copy.
const SHORT_BYTES_MAX: usize = 256;

/// An element with the hash of its bytes.
#[derive(Clone, Copy)]
pub(super) struct Element<'a> {
    pub(super) item: Item<'a>,
    pub(super) hash: u64,
}

impl<'a> From<&'a Blob> for Element<'a> {
    fn from(blob: &'a Blob) -> Self {
        Element {
            item: Item::Blob(blob),
            hash: blob.hash(),
        }
    }
}

impl Element<'_> {
    /// Calls `then` with an element of these bytes, which are hashed only once on their way into a list.
    pub(super) fn with(bytes: &[u8], then: impl FnOnce(Element<'_>)) {
        if bytes.len() > SHORT_BYTES_MAX {
            then(Element::from(&Blob::from(bytes)));
        } else {
            then(Element {
                item: Item::Slice(bytes),
                hash: xxh3_64(bytes),
            });
        }
    }
}

impl PartialEq for Element<'_> {
    fn eq(&self, other: &Self) -> bool {
        let (one, two): (&[u8], &[u8]) = (&self.item, &other.item);
        self.hash == other.hash && (std::ptr::eq(one, two) || one == two)
    }
}

#[derive(Debug, Clone)]
enum Slot {
    Short { hash: u64, start: u32, len: u16 },
    Long(Blob),
}

#[derive(Debug, Clone, Default)]
struct Block {
    slots: VecDeque<Slot>,
    /// The short elements in any order. Removed ones stay until the capacity is used up.
    bytes: Vec<u8>,
}

impl Block {
    #[inline]
    fn element<'a>(&'a self, slot: &'a Slot) -> Element<'a> {
        match slot {
            &Slot::Short { hash, start, len } => Element {
                item: Item::Slice(&self.bytes[start as usize..][..usize::from(len)]),
                hash,
            },
            Slot::Long(blob) => blob.into(),
        }
    }

    fn iter(&self, from: usize) -> impl DoubleEndedIterator<Item = Element<'_>> {
        self.slots.range(from..).map(|slot| self.element(slot))
    }

    fn store(&mut self, Element { item, hash }: Element<'_>) -> Slot {
        if item.len() > SHORT_BYTES_MAX {
            return Slot::Long(item.to_blob());
        }
        if self.bytes.len() + item.len() > self.bytes.capacity() {
            self.repack(item.len());
        }
        let (start, len) = (self.bytes.len() as u32, item.len() as u16);
        self.bytes.extend_from_slice(&item);
        Slot::Short { hash, start, len }
    }

    /// Drops the bytes of removed elements. Leaves space for an element of `more` bytes, and for some of average length.
    fn repack(&mut self, more: usize) {
        const SPARE_MIN: usize = 4;
        let lens = self.slots.iter().map(|slot| match slot {
            Slot::Short { len, .. } => usize::from(*len),
            Slot::Long(_) => 0,
        });
        let (needed, count) = (more + lens.sum::<usize>(), self.slots.len() + 1);
        let spare = BLOCK_LEN.saturating_sub(count).clamp(SPARE_MIN, 7 * count);
        let mut bytes = Vec::with_capacity(needed + needed * spare / count);
        for slot in &mut self.slots {
            if let Slot::Short { start, len, .. } = slot {
                let old = std::mem::replace(start, bytes.len() as u32);
                bytes.extend_from_slice(&self.bytes[old as usize..][..usize::from(*len)]);
            }
        }
        self.bytes = bytes;
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct Elements {
    /// None is empty, and all but the first and the last are full.
    blocks: Vector<Arc<Block>>,
    len: usize,
}

impl Elements {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// The number of an element's block, and its index there.
    fn place(&self, index: usize) -> (usize, usize) {
        let first = self.blocks.front().map_or(0, |block| block.slots.len());
        index
            .checked_sub(first)
            .map_or((0, index), |rest| (1 + rest / BLOCK_LEN, rest % BLOCK_LEN))
    }

    /// The number of the block at an end, and its length.
    fn outer(&self, end: End) -> Option<(usize, usize)> {
        let last = self.blocks.len().checked_sub(1)?;
        let number = if end == End::Left { 0 } else { last };
        Some((number, self.blocks[number].slots.len()))
    }

    pub(super) fn get(&self, index: usize) -> Option<Element<'_>> {
        let (number, at) = self.place(index);
        let block = self.blocks.get(number)?;
        block.slots.get(at).map(|slot| block.element(slot))
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = Element<'_>> {
        self.blocks.iter().flat_map(|block| block.iter(0))
    }

    /// The range must lie within the list.
    pub(super) fn range(&self, range: Range<usize>) -> impl Iterator<Item = Element<'_>> {
        let (first, at) = self.place(range.start);
        let of_block = move |number: usize| self.blocks[number].iter(if number == first { at } else { 0 });
        (first..self.blocks.len()).flat_map(of_block).take(range.len())
    }

    /// Pushes elements one after another.
    pub(super) fn extend<'a>(&mut self, end: End, elements: impl Iterator<Item = Element<'a>>) {
        let mut elements = elements.peekable();
        while elements.peek().is_some() {
            let Some((number, len @ ..BLOCK_LEN)) = self.outer(end) else {
                match end {
                    End::Left => self.blocks.push_front(Arc::default()),
                    End::Right => self.blocks.push_back(Arc::default()),
                }
                continue;
            };
            let block = Arc::make_mut(&mut self.blocks[number]);
            for element in elements.by_ref().take(BLOCK_LEN - len) {
                let (slot, len) = (block.store(element), block.slots.len());
                // A copy has any capacity, and doubling that could exceed a full block.
                if len == block.slots.capacity() {
                    block.slots.reserve_exact((3 * len).max(4).min(BLOCK_LEN - len));
                }
                match end {
                    End::Left => block.slots.push_front(slot),
                    End::Right => block.slots.push_back(slot),
                }
                self.len += 1;
            }
        }
    }

    /// Removes up to `count` elements from an end.
    pub(super) fn shorten(&mut self, end: End, mut count: usize) {
        while count > 0
            && let Some((number, len)) = self.outer(end)
        {
            match (end, len <= count) {
                (End::Left, true) => drop(self.blocks.pop_front()),
                (End::Right, true) => drop(self.blocks.pop_back()),
                (End::Left, false) => drop(Arc::make_mut(&mut self.blocks[number]).slots.drain(..count)),
                (End::Right, false) => Arc::make_mut(&mut self.blocks[number])
                    .slots
                    .truncate(len - count),
            }
            self.len -= len.min(count);
            count -= len.min(count);
        }
    }

    /// A copy of a range, which must lie within the list. It shares the blocks that it has as a whole.
    pub(super) fn part(&self, mut range: Range<usize>) -> Elements {
        let mut part = Elements::default();
        while !range.is_empty() {
            let (number, at) = self.place(range.start);
            let mut block = Arc::clone(&self.blocks[number]);
            let len = range.len().min(block.slots.len() - at);
            if len < block.slots.len() {
                let mut own = Block::default();
                for element in block.iter(at).take(len) {
                    let slot = own.store(element);
                    own.slots.push_back(slot);
                }
                block = Arc::new(own);
            }
            part.blocks.push_back(block);
            part.len += len;
            range.start += len;
        }
        part
    }

    /// Replaces the element at `index`, which must exist.
    pub(super) fn set(&mut self, index: usize, element: Element<'_>) {
        let (number, at) = self.place(index);
        let block = Arc::make_mut(&mut self.blocks[number]);
        block.slots[at] = block.store(element);
    }

    /// Calls `unequal` with the hashes at each of these offsets at which two lists differ, until it returns `false`. Each list comes
    /// with the index from which offsets count. A shared block takes one step.
    pub(super) fn compare(
        lists: [(&Elements, usize); 2],
        mut offsets: Range<usize>,
        mut unequal: impl FnMut(usize, u64, u64) -> bool,
    ) {
        while !offsets.is_empty() {
            let [(old, old_at), (new, new_at)] = lists.map(|(list, start)| {
                let (number, at) = list.place(start + offsets.start);
                (&list.blocks[number], at)
            });
            if !Arc::ptr_eq(old, new) || old_at != new_at {
                for (offset, (was, is)) in offsets.clone().zip(old.iter(old_at).zip(new.iter(new_at))) {
                    if was != is && !unequal(offset, was.hash, is.hash) {
                        return;
                    }
                }
            }
            offsets.start += (old.slots.len() - old_at).min(new.slots.len() - new_at);
        }
    }
}

impl PartialEq for Elements {
    fn eq(&self, other: &Elements) -> bool {
        let mut is_equal = self.len == other.len;
        if is_equal && !self.blocks.ptr_eq(&other.blocks) {
            Elements::compare([(self, 0), (other, 0)], 0..self.len, |_, _, _| {
                is_equal = false;
                false
            });
        }
        is_equal
    }
}

impl Eq for Elements {}

impl Serialize for Elements {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut all = serializer.serialize_seq(Some(self.len))?;
        self.iter()
            .try_for_each(|element| all.serialize_element(&Text::Slice(&element.item)))?;
        all.end()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::Rules;
    use crate::values::{Kind, Value, list};
    use quorate_base::codec;

    fn blobs<'a>(elements: impl Iterator<Item = Element<'a>>) -> Vec<Blob> {
        elements.map(|element| Blob::from(&element.item[..])).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn blocks_behave_like_a_vector(steps in prop::collection::vec((0..8_u8, 0..200_usize, 0..300_usize), 1..30)) {
            let (mut list, mut model) = (Elements::default(), Vec::<Blob>::new());
            for (step, count, bytes) in steps {
                let (before, was) = (list.clone(), model.clone());
                let new: Vec<Blob> = (0..count).map(|n| Blob::from(&vec![n as u8; bytes + n % 9][..])).collect();
                let fewer = count.min(model.len());
                match step {
                    0 | 1 => {
                        list.extend(End::Left, new.iter().rev().map(Element::from));
                        model.splice(0..0, new);
                    }
                    2 | 3 => {
                        list.extend(End::Right, new.iter().map(Element::from));
                        model.extend(new);
                    }
                    4 => {
                        list.shorten(End::Left, count);
                        model.drain(..fewer);
                    }
                    5 => {
                        list.shorten(End::Right, count);
                        model.truncate(was.len() - fewer);
                    }
                    6 => (list, model) = (list.part(fewer / 5..fewer), model[fewer / 5..fewer].to_vec()),
                    _ => for (n, blob) in new.iter().enumerate().take(fewer) {
                        Element::with(blob, |element| list.set(n * 7 % was.len(), element));
                        model[n * 7 % was.len()] = blob.clone();
                    },
                }
                let (len, from) = (model.len(), count.min(model.len()));
                prop_assert!(blobs(before.iter()) == was, "a copy doesn't change");
                prop_assert!(blobs(list.range(from..len)) == model[from..]);
                prop_assert!((0..=len).all(|at| list.get(at) == model.get(at).map(Element::from)));
                prop_assert!(codec::encode(&list).expect("it encodes") == codec::encode(&model).expect("it encodes"));
                prop_assert_eq!(before == list, was == model);
                let (mut found, common) = (Vec::new(), was.len().min(len - from));
                Elements::compare([(&before, 0), (&list, from)], 0..common, |at, _, _| {
                    found.push(at);
                    true
                });
                prop_assert!((0..common).filter(|at| was[*at] != model[from + at]).eq(found));
            }
        }
    }

    /// Digests depend on the numbers of the elements.
    #[test]
    fn edits_keep_the_numbers_at_the_farther_end() {
        let mut model: Vec<Blob> = (0..3000_u32)
            .map(|n| Blob::from(&[(n % 200) as u8][..]))
            .collect();
        let mut value = Value::empty(Kind::List);
        let check = |value: &Value, first: i64, model: &[Blob]| {
            assert!(list::sequence(value.view()) == Some(&list::Sequence::new(first, model.to_vec())));
            assert_eq!(value.hash(), value.hash_by_bytes());
        };
        list::push_all(&mut value, End::Right, &model);
        list::trim(&mut value, 600..1600);
        model = model[600..1600].to_vec();
        check(&value, 600, &model);
        for (at, rules) in [(150, Rules::NEWEST), (800, Rules::NEWEST), (9, Rules::FIRST)] {
            list::insert(&mut value, at, b"new", rules);
            model.insert(at, Blob::from(&b"new"[..]));
            check(&value, 599, &model);
        }
        for (end, at, rules) in [
            (End::Left, 9, Rules::NEWEST),
            (End::Left, 150, Rules::FIRST),
            (End::Right, 799, Rules::NEWEST),
        ] {
            assert_eq!(list::remove(&mut value, end, 1, b"new", rules), 1);
            model.remove(at);
            check(&value, 600, &model);
        }
        list::pop(&mut value, End::Left, 70);
        list::pop(&mut value, End::Right, 100);
        check(&value, 670, &model[70..900]);
    }

    #[test]
    fn the_space_of_removed_elements_is_used_again() {
        let (mut list, blob) = (Elements::default(), Blob::from(&[7; 100][..]));
        list.extend(End::Right, std::iter::repeat_n(Element::from(&blob), BLOCK_LEN));
        for _ in 0..1000 {
            list.shorten(End::Left, 1);
            list.extend(End::Right, std::iter::once(Element::from(&blob)));
            list.set(9, Element::from(&blob));
            assert!(list.blocks[0].bytes.capacity() <= 110 * BLOCK_LEN);
        }
    }
}
