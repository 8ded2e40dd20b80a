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
const ENTRIES_MAX: usize = 256;
/// Room for the numbers of an entry.
const NUMBERS_BYTES: usize = 32;
/// With the numbers of the last entry, this is one of the allocator's size classes.
const BYTES_MAX: usize = (4 << 10) - NUMBERS_BYTES;
/// Memory of an entry besides its names and values: its id, and a share of its block.
const ENTRY_BYTES: usize = 4;
/// Longer names count for each entry, since few entries may share a block with them.
const SHARED_NAMES_BYTES_MAX: usize = 256;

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

/// The memory of an entry that follows one with these names.
pub(super) fn size(before: &[u8], fields: Fields<'_>) -> usize {
    let is_shared = fields.names == before && before.len() <= SHARED_NAMES_BYTES_MAX;
    ENTRY_BYTES
        + if is_shared {
            fields.values.len()
        } else {
            fields.bytes()
        }
}

/// Sums over the entries of a block, so that trimming drops it without decoding it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Sums {
    /// Of [`Fields::bytes`].
    pub(super) bytes: usize,
    /// Of [`size`], as if this were the oldest block.
    pub(super) memory: usize,
    /// Of their shares of the stream's digest.
    pub(super) digest: u64,
}

/// At least one entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Block {
    bytes: Vec<u8>,
    count: usize,
    sums: Sums,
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

/// Appends an entry that follows the one with the id `before`. `has_names`: their names differ.
fn encode(bytes: &mut Vec<u8>, before: Id, has_names: bool, id: Id, fields: Fields<'_>) {
    let has_id = id.ms != before.ms || id.seq != before.seq.wrapping_add(1);
    let flags = u64::from(has_id) * HAS_ID + u64::from(has_names) * HAS_NAMES;
    put_number(bytes, fields.values.len() as u64 * 4 + flags);
    if has_id {
        put_number(bytes, id.ms - before.ms);
        put_number(bytes, id.seq);
    }
    if has_names {
        put_number(bytes, fields.names.len() as u64);
        bytes.extend_from_slice(fields.names);
    }
    bytes.extend_from_slice(fields.values);
}

impl Block {
    pub(super) fn of(id: Id, fields: Fields<'_>, share: u64) -> Block {
        let mut block = Block {
            bytes: Vec::new(),
            count: 0,
            sums: Sums::default(),
            last: Id::ZERO,
            last_names: 0..0,
        };
        block.push(id, fields, share);
        block
    }

    pub(super) fn len(&self) -> usize {
        self.count
    }

    pub(super) fn sums(&self) -> Sums {
        self.sums
    }

    pub(super) fn last(&self) -> (Id, &[u8]) {
        (self.last, &self.bytes[self.last_names.clone()])
    }

    pub(super) fn has_room(&self, fields: Fields<'_>) -> bool {
        self.count < ENTRIES_MAX && self.bytes.len() + fields.bytes() <= BYTES_MAX
    }

    /// Appends an entry, whose id must be above the last one.
    pub(super) fn push(&mut self, id: Id, fields: Fields<'_>, share: u64) {
        self.sums = Sums {
            bytes: self.sums.bytes + fields.bytes(),
            memory: self.sums.memory + size(self.last().1, fields),
            digest: self.sums.digest.wrapping_add(share),
        };
        let has_names = fields.names != self.last().1;
        self.bytes.reserve_exact(fields.bytes() + NUMBERS_BYTES);
        encode(&mut self.bytes, self.last, has_names, id, fields);
        if has_names {
            let end = self.bytes.len() - fields.values.len();
            self.last_names = end - fields.names.len()..end;
        }
        (self.last, self.count) = (id, self.count + 1);
    }

    #[inline]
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

    /// The last entry with a smaller id, or the beginning of the block.
    fn before(&self, id: Id) -> Decoded {
        let mut before = Decoded::default();
        while let Some(next) = self.after(&before).filter(|next| next.id < id) {
            before = next;
        }
        before
    }

    fn fields(&self, entry: &Decoded) -> Fields<'_> {
        Fields {
            names: &self.bytes[entry.names.clone()],
            values: &self.bytes[entry.values.clone()],
        }
    }

    /// The entries with this id or a greater one.
    pub(super) fn iter_from(&self, id: Id) -> impl Iterator<Item = (Id, Fields<'_>)> {
        let mut current = self.before(id);
        std::iter::from_fn(move || {
            current = self.after(&current)?;
            Some((current.id, self.fields(&current)))
        })
    }

    /// The names of the last entry with a smaller id, if the block has one.
    pub(super) fn names_before(&self, id: Id) -> Option<&[u8]> {
        let before = self.before(id);
        (!before.at.is_empty()).then(|| self.fields(&before).names)
    }

    /// Removes an entry, which must not be the only one.
    pub(super) fn remove(&mut self, id: Id, share: u64) {
        let before = self.before(id);
        let Some(entry) = self.after(&before).filter(|entry| entry.id == id) else {
            return;
        };
        let (names, gone, next) = (
            self.fields(&before).names,
            self.fields(&entry),
            self.after(&entry),
        );
        let next_after = |names| next.as_ref().map_or(0, |next| size(names, self.fields(next)));
        self.sums = Sums {
            bytes: self.sums.bytes - gone.bytes(),
            memory: self.sums.memory + next_after(names) - next_after(gone.names) - size(names, gone),
            digest: self.sums.digest.wrapping_sub(share),
        };
        self.count -= 1;
        let Some(next) = next else {
            self.bytes.truncate(entry.at.start);
            self.bytes.shrink_to_fit();
            (self.last, self.last_names) = (before.id, before.names);
            return;
        };
        let fields = self.fields(&next);
        let has_names = fields.names != self.fields(&before).names;
        let mut new = Vec::with_capacity(fields.bytes() + NUMBERS_BYTES);
        encode(&mut new, before.id, has_names, next.id, fields);
        let (old_end, new_end) = (next.at.end, entry.at.start + new.len());
        let moved = |range: &Range<usize>| range.start + new_end - old_end..range.end + new_end - old_end;
        self.last_names = if self.last_names.start > old_end {
            moved(&self.last_names)
        } else if !has_names {
            before.names
        } else {
            let end = new_end - next.values.len();
            end - next.names.len()..end
        };
        self.bytes.splice(entry.at.start..old_end, new);
        self.bytes.shrink_to_fit();
    }
}
