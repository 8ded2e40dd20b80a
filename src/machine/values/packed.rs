//! Small collections: byte strings one after another in one allocation, which each change rewrites. Up to
//! [`PACKED_BYTES_MAX`] that costs less than the nodes of a tree.

use std::fmt;
use std::ops::Deref;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::integers::DIGITS_MAX;
use super::stored::Blob;

/// Larger collections are stored as trees, except for hashes with short fields (`hash.rs`).
pub const PACKED_BYTES_MAX: usize = 1 << 10;

/// An item's length takes one byte; from 255 on it takes this marker and four bytes.
const LONG: u8 = u8::MAX;

/// Byte strings, each after its length.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Packed(Blob);

impl Default for Packed {
    fn default() -> Packed {
        Packed(Blob::from(&[][..]))
    }
}

impl Packed {
    /// Packs items in the given order.
    #[must_use]
    pub fn of<T: AsRef<[u8]>>(items: &[T]) -> Packed {
        let mut bytes = Vec::with_capacity(items.iter().map(|item| item.as_ref().len() + 1).sum());
        for item in items {
            push(&mut bytes, item.as_ref());
        }
        Packed::from_bytes(&bytes)
    }

    /// The inverse of [`Packed::as_bytes`].
    pub(super) fn from_bytes(bytes: &[u8]) -> Packed {
        Packed(Blob::from(bytes))
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    #[must_use]
    pub fn items(&self) -> Items<'_> {
        Items::of(&self.0)
    }

    #[must_use]
    pub fn bytes(&self) -> usize {
        self.0.len()
    }

    /// Whether another item of `more` bytes fits.
    #[must_use]
    pub fn fits(&self, more: usize) -> bool {
        fits(&self.0, more)
    }

    /// A copy of the bytes to be edited, with capacity for a short item.
    pub(super) fn draft(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.bytes() + 128);
        bytes.extend_from_slice(&self.0);
        bytes
    }

    #[must_use]
    pub fn hash(&self) -> u64 {
        self.0.hash()
    }

    #[must_use]
    pub fn hash_by_bytes(&self) -> u64 {
        xxh3_64(&self.0)
    }
}

/// As [`Packed::fits`], for a draft.
pub(super) fn fits(bytes: &[u8], more: usize) -> bool {
    bytes.len() + more + 5 <= PACKED_BYTES_MAX
}

/// Inserts items at a position between two others.
pub(super) fn insert_at(bytes: &mut Vec<u8>, at: usize, items: &[&[u8]]) {
    let before = bytes.len();
    for item in items {
        push(bytes, item);
    }
    let added = bytes.len() - before;
    bytes[at..].rotate_right(added);
}

/// Appends an item after its length.
pub(super) fn push(bytes: &mut Vec<u8>, item: &[u8]) {
    match u8::try_from(item.len()) {
        Ok(len) if len != LONG => bytes.push(len),
        _ => {
            bytes.push(LONG);
            bytes.extend_from_slice(&u32::try_from(item.len()).unwrap_or(u32::MAX).to_le_bytes());
        }
    }
    bytes.extend_from_slice(item);
}

impl fmt::Debug for Packed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let items = self.items().map(|item| item.escape_ascii().to_string());
        f.debug_list().entries(items).finish()
    }
}

/// Iterates over the items. Ends early at malformed bytes, which can only come from a damaged message.
#[derive(Debug, Clone)]
pub struct Items<'a> {
    rest: &'a [u8],
}

impl<'a> Items<'a> {
    pub(super) fn of(bytes: &'a [u8]) -> Items<'a> {
        Items { rest: bytes }
    }

    /// The bytes of the items that are left.
    pub(super) fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// The items two by two.
    pub(super) fn pairs(mut self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        std::iter::from_fn(move || Some((self.next()?, self.next()?)))
    }
}

impl<'a> Iterator for Items<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        let (&len, rest) = self.rest.split_first()?;
        let (len, rest) = match len {
            LONG => {
                let (len, rest) = rest.split_first_chunk::<4>()?;
                (usize::try_from(u32::from_le_bytes(*len)).ok()?, rest)
            }
            short => (usize::from(short), rest),
        };
        let (item, rest) = rest.split_at_checked(len)?;
        self.rest = rest;
        Some(item)
    }
}

/// A byte string inside a packed or a large value.
#[derive(Debug, Clone, Copy)]
pub enum Item<'a> {
    Slice(&'a [u8]),
    Blob(&'a Blob),
    /// An integer, and the position of its first digit.
    Digits([u8; DIGITS_MAX], u8),
}

impl Item<'_> {
    /// The bytes for a large value. Those of another one are shared.
    pub(super) fn to_blob(self) -> Blob {
        match self {
            Item::Blob(blob) => blob.clone(),
            short => Blob::from(&short[..]),
        }
    }

    /// The bytes for a reply; long ones are shared, not copied.
    #[must_use]
    pub fn to_bytes(self) -> Bytes {
        match self {
            Item::Blob(blob) => blob.to_bytes(),
            short => Bytes::copy_from_slice(&short),
        }
    }
}

impl Deref for Item<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Item::Slice(slice) => slice,
            Item::Blob(blob) => blob,
            Item::Digits(digits, start) => &digits[usize::from(*start)..],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_of_every_length_come_back_and_damage_ends_the_iteration() {
        let items: Vec<Vec<u8>> = [0, 1, 254, 255, 256, 70_000].map(|len| vec![7; len]).to_vec();
        let packed = Packed::of(&items);
        assert!(packed.items().eq(items.iter().map(|item| &item[..])));
        let cut = Packed(Blob::from(&[3, 1, 2][..]));
        assert_eq!(cut.items().count(), 0);
    }
}
