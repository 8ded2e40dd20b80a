//! Reads strings, however they are stored.

use std::borrow::Cow;
use std::ops::Range;

use bytes::Bytes;
use serde::{Serialize, Serializer};

use super::{Blob, Chunks};

/// A borrowed string.
#[derive(Debug, Clone, Copy)]
pub enum Text<'a> {
    Slice(&'a [u8]),
    Blob(&'a Blob),
    Chunks(&'a Chunks),
}

impl Default for Text<'_> {
    fn default() -> Self {
        Text::Slice(&[])
    }
}

impl<'a> Text<'a> {
    #[must_use]
    pub fn len(self) -> usize {
        match self {
            Text::Slice(bytes) => bytes.len(),
            Text::Blob(blob) => blob.len(),
            Text::Chunks(chunks) => chunks.len(),
        }
    }

    #[must_use]
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// The bytes in a range, as far as the string has them.
    #[must_use]
    pub fn part(self, range: Range<usize>) -> Cow<'a, [u8]> {
        let range = range.start.min(self.len())..range.end.min(self.len());
        match self {
            Text::Slice(bytes) => Cow::Borrowed(&bytes[range]),
            Text::Blob(blob) => Cow::Borrowed(&blob[range]),
            Text::Chunks(chunks) => Cow::Owned(chunks.read(range)),
        }
    }

    /// All bytes. Chunks are copied for that.
    #[must_use]
    pub fn whole(self) -> Cow<'a, [u8]> {
        self.part(0..self.len())
    }

    /// The bytes for a reply; a long [`Blob`] is shared, not copied.
    #[must_use]
    pub fn to_bytes(self) -> Bytes {
        match self {
            Text::Slice(bytes) => Bytes::copy_from_slice(bytes),
            Text::Blob(blob) => blob.to_bytes(),
            Text::Chunks(_) => self.whole().into_owned().into(),
        }
    }

    pub(crate) fn to_blob(self) -> Blob {
        match self {
            Text::Blob(blob) => blob.clone(),
            _ => Blob::from(&self.whole()[..]),
        }
    }

    pub(crate) fn to_chunks(self) -> Chunks {
        let mut chunks = Chunks::default();
        match self {
            Text::Chunks(own) => chunks.clone_from(own),
            flat => chunks.write(0, &flat.whole()),
        }
        chunks
    }

    /// Whether the string consists of these bytes.
    #[must_use]
    pub fn is(self, bytes: &[u8]) -> bool {
        self == Text::Slice(bytes)
    }
}

impl PartialEq for Text<'_> {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Text::Chunks(one), Text::Chunks(other)) => one == other,
            (Text::Blob(one), Text::Blob(other)) => one.hash() == other.hash() && one == other,
            _ => self.len() == other.len() && self.whole() == other.whole(),
        }
    }
}

impl Serialize for Text<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.whole())
    }
}
