//! Lists. A large one is a persistent vector of blocks: changes at its ends are cheap, access to its middle takes O(log n).

mod elements;

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use self::elements::{Element, Elements};
use super::packed::{fits, insert_at};
use super::{Blob, Item, Large, Packed, Value, ValueRef};
use crate::Rules;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum End {
    Left,
    Right,
}

/// A large list. Its elements are numbered from `first` on, which moves with the left end, so a push or pop at either
/// end changes no other element's number. The digest is a sum over numbered elements and can therefore be updated with
/// each push and pop.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sequence {
    first: i64,
    bytes: usize,
    digest: u64,
    elements: Elements,
}

fn mixed(at: i64, element: u64) -> u64 {
    xxh3_64_with_seed(&at.to_le_bytes(), element)
}

fn weight(element: Element<'_>) -> usize {
    element.item.len() + 8
}

impl Sequence {
    pub(super) fn new(first: i64, elements: impl IntoIterator<Item = Blob>) -> Sequence {
        let mut sequence = Sequence {
            first,
            elements: Elements::default(),
            bytes: 0,
            digest: 0,
        };
        for element in elements {
            sequence.push(End::Right, [Element::from(&element)]);
        }
        sequence
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.elements.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(super) fn weight(&self) -> usize {
        self.bytes
    }

    pub(super) fn digest(&self) -> u64 {
        self.digest
    }

    pub(super) fn digest_by_walk(&self) -> u64 {
        let shares = (self.first..)
            .zip(self.elements.iter())
            .map(|(at, element)| mixed(at, xxh3_64(&element.item)));
        shares.fold(0, u64::wrapping_add)
    }

    /// The shares of these elements in the digest and the weight. Visits them or the others, whichever are fewer.
    fn shares(&self, range: Range<usize>) -> (u64, usize) {
        let sum = |range: Range<usize>| {
            let start = range.start;
            self.elements
                .range(range)
                .enumerate()
                .fold((0_u64, 0), |(digest, bytes), (offset, element)| {
                    (
                        digest.wrapping_add(mixed(self.at(start + offset), element.hash)),
                        bytes + weight(element),
                    )
                })
        };
        if range.len() <= self.len() / 2 {
            return sum(range);
        }
        let others = [0..range.start, range.end..self.len()]
            .into_iter()
            .filter(|it| !it.is_empty());
        others.map(sum).fold((self.digest, self.bytes), |all, part| {
            (all.0.wrapping_sub(part.0), all.1 - part.1)
        })
    }

    /// The number of the element at `index`.
    fn at(&self, index: usize) -> i64 {
        self.first.wrapping_add_unsigned(index as u64)
    }

    fn push<'a>(&mut self, end: End, elements: impl IntoIterator<Item = Element<'a>>) {
        let mut last = self.at(self.len()).wrapping_sub(1);
        let (at, step) = match end {
            End::Left => (&mut self.first, -1),
            End::Right => (&mut last, 1),
        };
        let counted = elements.into_iter().inspect(|element| {
            *at = at.wrapping_add(step);
            self.bytes += weight(*element);
            self.digest = self.digest.wrapping_add(mixed(*at, element.hash));
        });
        self.elements.extend(end, counted);
    }

    fn set(&mut self, index: usize, element: Element<'_>) {
        let (digest, bytes) = self.shares(index..index + 1);
        self.digest = self
            .digest
            .wrapping_sub(digest)
            .wrapping_add(mixed(self.at(index), element.hash));
        self.bytes = self.bytes - bytes + weight(element);
        self.elements.set(index, element);
    }

    fn trim(&mut self, kept: Range<usize>) {
        (self.digest, self.bytes) = self.shares(kept.clone());
        self.first = self.at(kept.start);
        self.elements.shorten(End::Right, self.len() - kept.end);
        self.elements.shorten(End::Left, kept.start);
    }

    /// Removes and returns the elements from `changed` to the nearer end, with that end. They are numbered anew when they are pushed again.
    fn detach(&mut self, changed: Range<usize>, rules: Rules) -> (Elements, End) {
        let len = self.len();
        let (end, taken, kept) =
            if changed.end < len - changed.start && rules >= Rules::LISTS_SHIFT_NEARER_END {
                (End::Left, 0..changed.end, changed.end..len)
            } else {
                (End::Right, changed.start..len, 0..changed.start)
            };
        let part = self.elements.part(taken);
        self.trim(kept);
        (part, end)
    }

    fn insert(&mut self, index: usize, element: Element<'_>, rules: Rules) {
        let (part, end) = self.detach(index..index, rules);
        self.push(end, [element]);
        match end {
            End::Left => self.push(end, part.iter().rev()),
            End::Right => self.push(end, part.iter()),
        }
    }

    /// Removes the elements in a range that equal `unwanted`.
    fn remove(&mut self, range: Range<usize>, unwanted: &[u8], rules: Rules) {
        let (part, end) = self.detach(range.clone(), rules);
        // Seen from the rest of the list, the range comes first.
        let kept = |(at, element): &(usize, Element<'_>)| *at >= range.len() || *element.item != *unwanted;
        match end {
            End::Left => self.push(end, part.iter().rev().enumerate().filter(kept).map(|(_, it)| it)),
            End::Right => self.push(end, part.iter().enumerate().filter(kept).map(|(_, it)| it)),
        }
    }

    pub(super) fn pieces(&self, bytes: usize) -> impl Iterator<Item = Sequence> {
        let mut rest = (self.first..).zip(self.elements.iter()).peekable();
        std::iter::from_fn(move || {
            let mut piece = Sequence::new(rest.peek()?.0, []);
            while piece.bytes < bytes
                && let Some((_, element)) = rest.next()
            {
                piece.push(End::Right, [element]);
            }
            Some(piece)
        })
    }

    pub(super) fn absorb(&mut self, piece: &Sequence) -> Result<(), &'static str> {
        if piece.first != self.at(self.len()) {
            return Err("elements of a list are missing");
        }
        self.push(End::Right, piece.elements.iter());
        Ok(())
    }
}

/// The elements that have the same numbers in two large lists.
#[derive(Debug)]
pub(crate) struct Overlap {
    /// The index of the first of them in each list.
    pub(crate) before: usize,
    pub(crate) after: usize,
    pub(crate) len: usize,
    /// The offsets in the overlap at which the lists differ, ascending.
    pub(crate) unequal: Vec<usize>,
}

/// Compares two large lists by the numbers of their elements. `None` if one is packed, they have no number in common, or more than
/// `most` elements differ.
///
/// imbl doesn't tell which subtrees two vectors share. So a long overlap is compared only until the differences that were found account
/// for the difference of the digests. After pushes and pops that is the case at once.
pub(crate) fn overlap(before: ValueRef<'_>, after: ValueRef<'_>, most: usize) -> Option<Overlap> {
    /// The 1,024 elements at the right end are compared first, and whatever the digests say.
    const TAIL: usize = 1024;
    let (old, new) = (sequence(before)?, sequence(after)?);
    let shift = new.first.wrapping_sub(old.first);
    let distance = usize::try_from(shift.unsigned_abs()).ok()?;
    let (before, after) = if shift < 0 { (0, distance) } else { (distance, 0) };
    let len = old.len().checked_sub(before)?.min(new.len().checked_sub(after)?);
    if len == 0 {
        return None;
    }
    let mut unexplained = new
        .shares(after..after + len)
        .0
        .wrapping_sub(old.shares(before..before + len).0);
    let (mut unequal, tail) = (Vec::new(), len.saturating_sub(TAIL));
    for (offsets, is_tail) in [(tail..len, true), (0..tail, false)] {
        if is_tail || unexplained != 0 {
            Elements::compare(
                [(&old.elements, before), (&new.elements, after)],
                offsets,
                |offset, was, is| {
                    let at = new.at(after + offset);
                    unexplained = unexplained
                        .wrapping_add(mixed(at, was))
                        .wrapping_sub(mixed(at, is));
                    unequal.push(offset);
                    unequal.len() <= most && (is_tail || unexplained != 0)
                },
            );
        }
    }
    unequal.sort_unstable();
    (unequal.len() <= most).then_some(Overlap {
        before,
        after,
        len,
        unequal,
    })
}

impl Serialize for Sequence {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (self.first, &self.elements).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Sequence {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (first, elements) = <(i64, Vec<Blob>)>::deserialize(deserializer)?;
        Ok(Sequence::new(first, elements))
    }
}

/// Changes a list. `packed` is called if the list is packed and has space for `new`. Otherwise the list is made a
/// [`Sequence`], if it isn't one, and `large` is called.
fn change<R>(
    list: &mut Value,
    new: &[u8],
    packed: impl for<'a> FnOnce(&mut Vec<&'a [u8]>, &'a [u8]) -> R,
    large: impl FnOnce(&mut Sequence) -> R,
) -> R {
    if let Value::Packed(kind, old) = list
        && old.fits(new.len())
    {
        let old = old.clone();
        let mut items: Vec<&[u8]> = old.items().collect();
        let result = packed(&mut items, new);
        *list = Value::Packed(*kind, Packed::of(&items));
        return result;
    }
    large(sequence_mut(list))
}

/// Makes the list a [`Sequence`], if it isn't one.
fn sequence_mut(list: &mut Value) -> &mut Sequence {
    if let Value::Packed(_, old) = list {
        let elements = Sequence::new(0, old.items().map(Blob::from));
        *list = Value::Large(Arc::new(Large::List(elements)));
    }
    match list {
        Value::Large(it) => match Arc::make_mut(it) {
            Large::List(sequence) => sequence,
            other => unreachable!("expected a list, found {other:?}"),
        },
        other => unreachable!("expected a list, found {other:?}"),
    }
}

fn sequence(list: ValueRef<'_>) -> Option<&Sequence> {
    match list.large()? {
        Large::List(sequence) => Some(sequence),
        _ => None,
    }
}

/// The elements at `range`, which must lie within the list.
#[must_use]
pub fn range(list: ValueRef<'_>, range: Range<usize>) -> Vec<Item<'_>> {
    match sequence(list) {
        Some(it) => {
            let mut items = Vec::with_capacity(range.len());
            it.elements
                .range(range)
                .for_each(|element| items.push(element.item));
            items
        }
        None => {
            let wanted = list.items().skip(range.start).take(range.len());
            wanted.map(Item::Slice).collect()
        }
    }
}

#[must_use]
pub fn get(list: ValueRef<'_>, index: usize) -> Option<Item<'_>> {
    match sequence(list) {
        Some(it) => it.elements.get(index).map(|element| element.item),
        None => list.items().nth(index).map(Item::Slice),
    }
}

/// All elements, beginning at one end.
#[must_use]
pub fn iter(list: ValueRef<'_>, from: End) -> Box<dyn Iterator<Item = Item<'_>> + '_> {
    match (sequence(list), from) {
        (Some(it), End::Left) => Box::new(it.elements.iter().map(|element| element.item)),
        (Some(it), End::Right) => Box::new(it.elements.iter().rev().map(|element| element.item)),
        (None, End::Left) => Box::new(list.items().map(Item::Slice)),
        (None, End::Right) => Box::new(range(list, 0..list.len()).into_iter().rev()),
    }
}

pub fn push(list: &mut Value, end: End, element: &[u8]) {
    push_all(list, end, &[element]);
}

/// Pushes elements one after another.
pub fn push_all<T: AsRef<[u8]>>(list: &mut Value, end: End, mut elements: &[T]) {
    if let Value::Packed(_, packed) = list {
        let mut bytes = packed.draft();
        while let [element, rest @ ..] = elements
            && fits(&bytes, element.as_ref().len())
        {
            let at = if end == End::Left { 0 } else { bytes.len() };
            insert_at(&mut bytes, at, &[element.as_ref()]);
            elements = rest;
        }
        *packed = Packed::from_bytes(&bytes);
    }
    if !elements.is_empty() {
        let sequence = sequence_mut(list);
        for element in elements {
            Element::with(element.as_ref(), |element| sequence.push(end, [element]));
        }
    }
}

/// Removes up to `count` elements from an end and returns them.
pub fn pop(list: &mut Value, end: End, count: usize) -> Vec<bytes::Bytes> {
    let len = list.len();
    let count = count.min(len);
    change(
        list,
        &[],
        |items, _| {
            let copy = |item: &[u8]| bytes::Bytes::copy_from_slice(item);
            match end {
                End::Left => items.drain(..count).map(copy).collect(),
                End::Right => items.drain(len - count..).rev().map(copy).collect(),
            }
        },
        |sequence| {
            let (taken, kept) = match end {
                End::Left => (0..count, count..len),
                End::Right => (len - count..len, 0..len - count),
            };
            let mut popped = Vec::with_capacity(count);
            popped.extend(
                sequence
                    .elements
                    .range(taken)
                    .map(|element| element.item.to_bytes()),
            );
            if end == End::Right {
                popped.reverse();
            }
            sequence.trim(kept);
            popped
        },
    )
}

/// Replaces the element at `index`, which must exist.
pub fn set(list: &mut Value, index: usize, element: &[u8]) {
    change(
        list,
        element,
        |items, new| items[index] = new,
        |sequence| Element::with(element, |element| sequence.set(index, element)),
    );
}

/// Inserts an element before the one at `index`, which may be the length of the list.
pub fn insert(list: &mut Value, index: usize, element: &[u8], rules: Rules) {
    change(
        list,
        element,
        |items, new| items.insert(index, new),
        |sequence| Element::with(element, |element| sequence.insert(index, element, rules)),
    );
}

/// Removes all elements outside of `kept`.
pub fn trim(list: &mut Value, kept: Range<usize>) {
    change(
        list,
        &[],
        |items, _| {
            items.truncate(kept.end);
            items.drain(..kept.start);
        },
        |sequence| sequence.trim(kept.clone()),
    );
}

/// Removes up to `most` elements equal to `element`, beginning at an end; returns how many.
pub fn remove(list: &mut Value, end: End, most: usize, element: &[u8], rules: Rules) -> usize {
    let len = list.len();
    let mut found: Vec<usize> = iter(list.view(), end)
        .enumerate()
        .filter(|(_, item)| **item == *element)
        .take(most)
        .map(|(at, _)| if end == End::Left { at } else { len - 1 - at })
        .collect();
    if end == End::Right {
        found.reverse();
    }
    let (Some(&lowest), Some(&highest)) = (found.first(), found.last()) else {
        return 0;
    };
    change(
        list,
        &[],
        |items, _| {
            let mut indexes = 0..;
            items.retain(|_| indexes.next().is_some_and(|at| found.binary_search(&at).is_err()));
        },
        |sequence| sequence.remove(lowest..highest + 1, element, rules),
    );
    found.len()
}

/// Converts a Redis index, which counts from the end if it is negative. `None` if it lies before the first element.
#[must_use]
pub fn index(len: usize, index: i64) -> Option<usize> {
    match index.cmp(&0) {
        Ordering::Less => len.checked_sub(usize::try_from(index.unsigned_abs()).ok()?),
        _ => usize::try_from(index).ok(),
    }
}

/// Converts the inclusive range of `LRANGE` to positions within a list of `len` elements.
#[must_use]
pub fn span(len: usize, start: i64, stop: i64) -> Range<usize> {
    let start = index(len, start).unwrap_or(0);
    let end = index(len, stop).map_or(0, |stop| stop.saturating_add(1)).min(len);
    if start >= end { 0..0 } else { start..end }
}
