//! Consecutive entries of a stream in one allocation. Each is encoded as its difference to the one before:
//!
//! ```text
//!  bytes of values × 4 + flags │ if HAS_ID: milliseconds since, number │ if HAS_NAMES: bytes of names, names │ values
//! ```
//!
//! Numbers have 7 bits in each byte. Names and values are packed items. Without `HAS_ID`, the id is the next one in the same millisecond.

use std::ops::Range;

use super::Id;
use crate::values::Packed;
use crate::values::integers::{put_number, take_number};
use crate::values::packed::{Items, push};

const HAS_ID: u64 = 1;
const HAS_NAMES: u64 = 2;
/// A lookup decodes a block from its beginning, and the first write after a snapshot copies it.
const ENTRIES_MAX: usize = 512;
/// A little below one of the allocator's size classes, which leaves room for the last entry's id.
const BYTES_MAX: usize = (4 << 10) - 32;

/// The fields and values of an entry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Fields<'a> {
    pub(super) names: &'a [u8],
    pub(super) values: &'a [u8],
}

impl<'a> Fields<'a> {
    /// Separates names and values, with `buffer` as their storage.
    pub(super) fn split(packed: &Packed, buffer: &'a mut Vec<u8>) -> Fields<'a> {
        buffer.reserve(packed.bytes());
        packed.items().step_by(2).for_each(|name| push(buffer, name));
        let middle = buffer.len();
        packed
            .items()
            .skip(1)
            .step_by(2)
            .for_each(|value| push(buffer, value));
        let (names, values) = buffer.split_at(middle);
        Fields { names, values }
    }

    /// Names and values in turns.
    pub fn items(self) -> impl Iterator<Item = &'a [u8]> + Clone {
        let mut both = [Items::of(self.values), Items::of(self.names)];
        std::iter::from_fn(move || {
            both.swap(0, 1);
            both[0].next()
        })
    }

    /// The size of [`Fields::to_packed`].
    #[must_use]
    pub fn bytes(self) -> usize {
        self.names.len() + self.values.len()
    }

    #[must_use]
    pub fn to_packed(self) -> Packed {
        let mut bytes = Vec::with_capacity(self.bytes());
        self.items().for_each(|item| push(&mut bytes, item));
        Packed::from_bytes(&bytes)
    }
}

/// At least one entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Block {
    bytes: Vec<u8>,
    count: usize,
    /// The id of the last entry, and where its names are.
    last: Id,
    last_names: Range<usize>,
}

/// A decoded entry, with its position and that of its names in the block.
#[derive(Clone, Default)]
struct Decoded {
    id: Id,
    at: Range<usize>,
    names: Range<usize>,
    values: Range<usize>,
}

/// Appends an entry that follows one with this id and these names.
fn encode(bytes: &mut Vec<u8>, before: (Id, &[u8]), id: Id, fields: Fields<'_>) {
    let has_id = id.ms != before.0.ms || id.seq != before.0.seq.wrapping_add(1);
    let has_names = fields.names != before.1;
    let flags = u64::from(has_id) * HAS_ID + u64::from(has_names) * HAS_NAMES;
    put_number(bytes, fields.values.len() as u64 * 4 + flags);
    if has_id {
        put_number(bytes, id.ms - before.0.ms);
        put_number(bytes, id.seq);
    }
    if has_names {
        put_number(bytes, fields.names.len() as u64);
        bytes.extend_from_slice(fields.names);
    }
    bytes.extend_from_slice(fields.values);
}

impl Block {
    pub(super) fn of(id: Id, fields: Fields<'_>) -> Block {
        let mut block = Block {
            bytes: Vec::new(),
            count: 0,
            last: Id::ZERO,
            last_names: 0..0,
        };
        block.push(id, fields);
        block
    }

    pub(super) fn len(&self) -> usize {
        self.count
    }

    pub(super) fn last(&self) -> (Id, &[u8]) {
        (self.last, &self.bytes[self.last_names.clone()])
    }

    pub(super) fn has_room(&self, fields: Fields<'_>) -> bool {
        self.count < ENTRIES_MAX && self.bytes.len() + fields.bytes() <= BYTES_MAX
    }

    /// Appends an entry, whose id must be above the last one.
    pub(super) fn push(&mut self, id: Id, fields: Fields<'_>) {
        let mut entry = Vec::with_capacity(fields.bytes() + 32);
        encode(&mut entry, self.last(), id, fields);
        let has_names = fields.names != self.last().1;
        self.bytes.reserve_exact(entry.len());
        self.bytes.extend_from_slice(&entry);
        if has_names {
            let end = self.bytes.len() - fields.values.len();
            self.last_names = end - fields.names.len()..end;
        }
        (self.last, self.count) = (id, self.count + 1);
    }

    fn after(&self, before: &Decoded) -> Option<Decoded> {
        let (bytes, mut at) = (&self.bytes[..], before.at.end);
        let head = take_number(bytes, &mut at)?;
        let mut id = Id {
            seq: before.id.seq.wrapping_add(1),
            ..before.id
        };
        if head & HAS_ID != 0 {
            id.ms += take_number(bytes, &mut at)?;
            id.seq = take_number(bytes, &mut at)?;
        }
        let mut names = before.names.clone();
        if head & HAS_NAMES != 0 {
            let len = usize::try_from(take_number(bytes, &mut at)?).ok()?;
            names = at..at + len;
            at += len;
        }
        let end = at + usize::try_from(head / 4).ok()?;
        Some(Decoded {
            id,
            at: before.at.end..end,
            names,
            values: at..end,
        })
    }

    fn decoded(&self) -> impl Iterator<Item = Decoded> {
        let mut current = Decoded::default();
        std::iter::from_fn(move || {
            current = self.after(&current)?;
            Some(current.clone())
        })
    }

    fn fields(&self, entry: &Decoded) -> Fields<'_> {
        Fields {
            names: &self.bytes[entry.names.clone()],
            values: &self.bytes[entry.values.clone()],
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (Id, Fields<'_>)> {
        self.decoded().map(|entry| (entry.id, self.fields(&entry)))
    }

    /// Removes an entry, which must not be the only one.
    pub(super) fn remove(&mut self, id: Id) {
        let before = self.decoded().take_while(|entry| entry.id < id).last();
        let before = before.unwrap_or_default();
        let Some(entry) = self.after(&before).filter(|entry| entry.id == id) else {
            return;
        };
        self.count -= 1;
        let Some(next) = self.after(&entry) else {
            self.bytes.truncate(entry.at.start);
            self.bytes.shrink_to_fit();
            (self.last, self.last_names) = (before.id, before.names);
            return;
        };
        let (mut new, names) = (Vec::new(), self.fields(&before).names);
        encode(&mut new, (before.id, names), next.id, self.fields(&next));
        let (old_end, new_end) = (next.at.end, entry.at.start + new.len());
        let moved = |range: &Range<usize>| range.start + new_end - old_end..range.end + new_end - old_end;
        self.last_names = if self.last_names.start > old_end {
            moved(&self.last_names)
        } else if self.fields(&next).names == names {
            before.names
        } else {
            let end = new_end - next.values.len();
            end - next.names.len()..end
        };
        self.bytes.splice(entry.at.start..old_end, new);
        self.bytes.shrink_to_fit();
    }
}
