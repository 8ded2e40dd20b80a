//! Byte strings as the keyspace stores them ([`Key`], [`Blob`]): compact, and cheap to share with a snapshot that is
//! being written.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::fmt;
use std::marker::PhantomData;
use std::ops::Deref;

use bytes::Bytes;
use compact_bytes::CompactBytes;
use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use triomphe::ThinArc;
use xxhash_rust::xxh3::xxh3_64;

/// Up to this length a string is copied into a reply; longer ones are shared.
const COPIED_BYTES_MAX: usize = 1 << 10;

/// A key. Up to 23 bytes are stored inside the tree's nodes, so that a search needn't follow a pointer for each key
/// that it compares.
#[derive(Clone)]
pub struct Key(CompactBytes);

const _: () = assert!(size_of::<Key>() == 24);

/// A string and its hash, in one allocation that all copies share. Thanks to the hash, a write that replaces the string
/// can update the digest without reading the old bytes: it touches only the cache line of the reference count.
#[derive(Clone)]
pub struct Blob(ThinArc<u64, u8>);

impl Blob {
    /// The reference count, the hash and the length.
    pub(crate) const HEADER_BYTES: usize = 24;

    /// A string of this length that `fill` writes in place. `None` if that fails.
    pub(crate) fn filled(len: usize, fill: impl FnOnce(&mut [u8]) -> Option<()>) -> Option<Blob> {
        let mut new = ThinArc::from_header_and_iter(0, std::iter::repeat_n(0, len));
        new.with_arc_mut(|shared| {
            let own = triomphe::Arc::get_mut(shared)?;
            fill(own.slice_mut())?;
            *own.header_mut() = xxh3_64(own.slice());
            Some(())
        })?;
        Some(Blob(new))
    }

    /// XXH3 of the bytes, computed when they were stored.
    #[must_use]
    pub fn hash(&self) -> u64 {
        self.0.header.header
    }

    /// The bytes for a reply; see [`COPIED_BYTES_MAX`].
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        if self.len() <= COPIED_BYTES_MAX {
            Bytes::copy_from_slice(self)
        } else {
            Bytes::from_owner(self.clone())
        }
    }
}

impl From<&[u8]> for Key {
    fn from(bytes: &[u8]) -> Key {
        Key(CompactBytes::new(bytes))
    }
}

impl From<&[u8]> for Blob {
    fn from(bytes: &[u8]) -> Blob {
        Blob(ThinArc::from_header_and_slice(xxh3_64(bytes), bytes))
    }
}

impl Deref for Key {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl Deref for Blob {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0.slice
    }
}

/// Correct because keys are compared and ordered by their bytes.
impl Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        self
    }
}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Key) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Key {
    fn cmp(&self, other: &Key) -> Ordering {
        self[..].cmp(&other[..])
    }
}

/// Implements equality, `Debug` and serde as `Bytes` has them.
macro_rules! like_bytes {
    ($($name:ident)*) => {$(
        impl AsRef<[u8]> for $name {
            fn as_ref(&self) -> &[u8] {
                self
            }
        }

        impl PartialEq for $name {
            fn eq(&self, other: &$name) -> bool {
                let (one, other) = (&self[..], &other[..]);
                std::ptr::eq(one, other) || one == other
            }
        }

        impl Eq for $name {}

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "b\"{}\"", self.escape_ascii())
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_bytes(self)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                deserializer.deserialize_bytes(FromBytes(PhantomData))
            }
        }
    )*};
}

like_bytes!(Key Blob);

struct FromBytes<T>(PhantomData<T>);

impl<T: for<'a> From<&'a [u8]>> Visitor<'_> for FromBytes<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("bytes")
    }

    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<T, E> {
        Ok(T::from(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::codec;

    #[test]
    fn keys_and_strings_are_ordered_and_encoded_like_bytes() {
        let all: Vec<Vec<u8>> = [0, 1, 16, 24, 25, 1024, 1025]
            .map(|n| (0..=255_u8).cycle().take(n).collect())
            .to_vec();
        for a in &all {
            let (key, blob, bytes) = (Key::from(&a[..]), Blob::from(&a[..]), Bytes::copy_from_slice(a));
            for b in &all {
                assert_eq!(key.cmp(&Key::from(&b[..])), a.cmp(b));
            }
            assert_eq!(blob.to_bytes(), bytes);
            let filled = Blob::filled(a.len(), |out| {
                out.copy_from_slice(a);
                Some(())
            });
            assert_eq!(
                filled.map(|it| (it.hash(), it)),
                Some((blob.hash(), blob.clone()))
            );
            let encoded = codec::encode(&bytes).expect("it encodes");
            assert_eq!(codec::encode(&key).expect("it encodes"), encoded);
            assert_eq!(codec::encode(&blob).expect("it encodes"), encoded);
            assert_eq!(codec::decode::<Key>(&encoded).expect("it decodes"), key);
            assert_eq!(codec::decode::<Blob>(&encoded).expect("it decodes"), blob);
        }
    }

    #[test]
    fn a_long_string_is_shared_with_its_reply() {
        let blob = Blob::from(&vec![b'x'; COPIED_BYTES_MAX + 1][..]);
        assert_eq!(blob.to_bytes().as_ptr(), blob.as_ptr());
    }
}
