//! The values that keys hold: strings, and collections that are packed while small and persistent trees when large.
//!
//! ```text
//!  Value ─┬─ Str(Blob)              a string, in one allocation
//!         ├─ Packed(Kind, Packed)   a small collection, in one allocation that each change rewrites
//!         ├─ Large(Arc<Large>)      persistent trees: a copy shares everything, a change costs O(log n)
//!         ├─ Flagged(Box<Flagged>)  a string with the metadata of memcached clients
//!         ├─ Locked(Box<Locked>)    a string that is a lock with a fencing token
//!         ├─ Chunked(Arc<Chunks>)   a long string of which parts were changed
//!         ├─ Json(Short)            a short JSON document; long ones are `Large`
//!         ├─ SessionLock(Box<…>)    a lock that ends with a connection
//!         └─ Remote(Arc<Remote>)    only at gateways: a reference to a value at another node
//! ```
//!
//! As in Redis, a collection that has become large stays large until its key is removed. A collection is never stored
//! empty: the command that removes the last element removes the key. Streams are different: they are never packed, and
//! an empty one stays. A hash, packed or large, is inside of a `Large::ExpiringHash` while some of its fields expire.
//!
//! Commands read values through a [`ValueRef`]. The commands on values are in `machine/commands`; `machine/keyspace.rs` maps keys to values.

mod borrowed;
mod chunks;
pub(crate) mod diff;
mod encoded;
mod expiring;
mod flagged;
pub mod hash;
mod integers;
pub mod list;
mod locked;
mod marks;
pub mod members;
pub mod packed;
mod ranked;
mod remote;
pub mod set;
mod stored;
pub mod stream;
mod text;
pub mod zset;

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::json;
use quorate_base::Millis;

pub use borrowed::ValueRef;
pub use chunks::Chunks;
pub use expiring::Expiring;
pub use flagged::Flagged;
pub use locked::{Locked, SessionLock};
pub use marks::Marks;
pub use members::{Cursor, Members, Page};
pub use packed::{Item, PACKED_BYTES_MAX, Packed};
pub use remote::{Outline, Remote};
pub use stored::{Blob, Key};
pub use text::Text;

use list::Sequence;
use stream::Stream;
use zset::Scored;

/// The type of a collection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Kind {
    List,
    Set,
    Zset,
    Hash,
    Stream,
    Json,
}

/// What a key holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Value {
    Str(Blob),
    /// A small collection. Items are the elements of a list, the members of a set, the scores and members of a sorted
    /// set in order of score, or the fields and values of a hash.
    Packed(Kind, Packed),
    Large(Arc<Large>),
    /// A string that a memcached client has written. Redis clients see a plain string.
    Flagged(Box<Flagged>),
    /// A string that `LOCK` has written. Other commands see a plain string.
    Locked(Box<Locked>),
    /// A long string of which parts were changed.
    Chunked(Arc<Chunks>),
    Json(json::Short),
    /// A string that `LOCK … SESSION` has written.
    SessionLock(Box<SessionLock>),
    #[serde(skip)]
    Remote(Arc<Remote>),
}

const _: () = assert!(size_of::<Value>() == 16);

/// A collection too large to be packed. `encoded.rs` defines its encoding.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "encoded::Decoded")]
pub enum Large {
    List(Sequence),
    Set(Members<()>),
    Zset(Scored),
    Hash(Members<Blob>),
    Stream(Stream),
    /// A hash of any size with fields that expire.
    ExpiringHash(Expiring),
    Json(json::Rope),
}

impl Value {
    /// A collection without elements, to be filled.
    #[must_use]
    pub fn empty(kind: Kind) -> Value {
        match kind {
            Kind::Stream => Value::Large(Arc::new(Large::Stream(Stream::default()))),
            Kind::Json => json::value_of(b"null"),
            _ => Value::Packed(kind, Packed::default()),
        }
    }

    /// The type of a collection; `None` for strings.
    #[must_use]
    pub fn kind(&self) -> Option<Kind> {
        match self {
            Value::Str(_)
            | Value::Flagged(_)
            | Value::Locked(_)
            | Value::SessionLock(_)
            | Value::Chunked(_)
            | Value::Remote(_) => None,
            Value::Packed(kind, _) => Some(*kind),
            Value::Large(large) => Some(large.kind()),
            Value::Json(_) => Some(Kind::Json),
        }
    }

    /// The string, whoever has written it; `None` for collections.
    #[must_use]
    pub fn as_str(&self) -> Option<Text<'_>> {
        match self {
            Value::Str(blob) => Some(Text::Blob(blob)),
            Value::Flagged(flagged) => Some(Text::Blob(&flagged.data)),
            Value::Locked(locked) => Some(Text::Blob(&locked.owner)),
            Value::SessionLock(held) => Some(Text::Blob(&held.lock.owner)),
            Value::Chunked(chunks) => Some(Text::Chunks(chunks)),
            Value::Packed(..) | Value::Large(_) | Value::Json(_) | Value::Remote(_) => None,
        }
    }

    /// Approximate size in bytes, for limits. What log entries do depends on it, so it stays the same whatever the layout in memory.
    #[must_use]
    pub fn weight(&self) -> usize {
        match self {
            Value::Str(blob) | Value::Json(json::Short(blob)) => blob.len(),
            Value::Packed(_, packed) => packed.bytes(),
            Value::Large(large) => large.weight(),
            Value::Flagged(flagged) => flagged.weight(),
            Value::Locked(locked) => locked.weight(),
            Value::SessionLock(held) => held.weight(),
            Value::Remote(remote) => remote.outline.weight,
            Value::Chunked(chunks) => chunks.len(),
        }
    }

    /// The memory that the value has allocated, in bytes. An estimate that is the same on every replica.
    pub(crate) fn memory(&self) -> usize {
        match self {
            Value::Large(large) => match &**large {
                Large::Stream(stream) => size_of::<Large>() + stream.memory(),
                Large::Json(rope) => json::memory(rope.weight()),
                _ => size_of::<Large>() + large.weight(),
            },
            Value::Chunked(chunks) => chunks.len(),
            _ => allocated(Blob::HEADER_BYTES + self.weight()),
        }
    }

    /// Number of elements; 1 for strings.
    #[must_use]
    pub fn len(&self) -> usize {
        self.view().len()
    }

    /// True for a collection without elements, whose key must be removed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        match self {
            Value::Str(_)
            | Value::Flagged(_)
            | Value::Locked(_)
            | Value::SessionLock(_)
            | Value::Chunked(_)
            | Value::Json(_)
            | Value::Remote(_) => false,
            Value::Packed(_, packed) => packed.bytes() == 0,
            Value::Large(large) => large.len() == 0 && large.kind() != Kind::Stream,
        }
    }

    /// Removes the fields of a hash that expire at `now` or before; returns how many. The hash may be empty afterwards.
    pub fn drop_expired(&mut self, now: Millis) -> usize {
        hash::drop_expired(self, now)
    }

    /// A hash of the whole value. Cheap: the hashes of its parts are kept up to date with every change.
    #[must_use]
    pub fn hash(&self) -> u64 {
        match self {
            Value::Str(blob) => blob.hash(),
            Value::Packed(kind, packed) => kind.seed() ^ packed.hash(),
            Value::Large(large) => large.kind().seed().wrapping_add(large.digest()),
            Value::Flagged(flagged) => flagged.mix(flagged.data.hash()),
            Value::Locked(locked) => locked.mix(locked.owner.hash()),
            Value::SessionLock(held) => held.mix(held.lock.owner.hash()),
            Value::Chunked(chunks) => chunks.digest(),
            Value::Json(short) => Kind::Json.seed() ^ short.0.hash(),
            Value::Remote(remote) => remote.id,
        }
    }

    /// The same hash, computed from the bytes of all elements. A difference reveals that memory was corrupted.
    #[must_use]
    pub fn hash_by_bytes(&self) -> u64 {
        match self {
            Value::Str(blob) => xxh3_64(blob),
            Value::Packed(kind, packed) => kind.seed() ^ packed.hash_by_bytes(),
            Value::Large(large) => large.kind().seed().wrapping_add(large.digest_by_walk()),
            Value::Flagged(flagged) => flagged.mix(xxh3_64(&flagged.data)),
            Value::Locked(locked) => locked.mix(xxh3_64(&locked.owner)),
            Value::SessionLock(held) => held.mix(xxh3_64(&held.lock.owner)),
            Value::Chunked(chunks) => chunks.digest_by_walk(),
            Value::Json(short) => Kind::Json.seed() ^ xxh3_64(&short.0),
            Value::Remote(remote) => remote.id,
        }
    }

    /// Adds the next piece that [`ValueRef::pieces`] has returned.
    ///
    /// # Errors
    /// The piece belongs to another type, or has elements that are already here.
    pub fn absorb(&mut self, piece: Value) -> Result<(), &'static str> {
        match (self, piece) {
            (Value::Large(large), Value::Large(piece)) => {
                Arc::make_mut(large).absorb(Arc::unwrap_or_clone(piece))
            }
            _ => Err("only large values consist of several pieces"),
        }
    }
}

/// What allocations of this size take on average: the allocator has four size classes for each power of two.
pub(crate) fn allocated(bytes: usize) -> usize {
    bytes + bytes / 8
}

impl Kind {
    /// Number of packed items for each element.
    #[must_use]
    pub(crate) fn stride(self) -> usize {
        match self {
            Kind::List | Kind::Set | Kind::Stream | Kind::Json => 1,
            Kind::Zset | Kind::Hash => 2,
        }
    }

    /// Lets collections of different types with equal bytes have different hashes.
    fn seed(self) -> u64 {
        (self as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }
}

/// Evaluates the same expression for whichever collection it is.
macro_rules! each {
    ($self:expr, $it:ident => $do:expr) => {
        match $self {
            Large::List($it) => $do,
            Large::Set($it) => $do,
            Large::Zset($it) => $do,
            Large::Hash($it) => $do,
            Large::Stream($it) => $do,
            Large::ExpiringHash($it) => $do,
            Large::Json($it) => $do,
        }
    };
}

impl Large {
    fn kind(&self) -> Kind {
        match self {
            Large::List(_) => Kind::List,
            Large::Set(_) => Kind::Set,
            Large::Zset(_) => Kind::Zset,
            Large::Hash(_) | Large::ExpiringHash(_) => Kind::Hash,
            Large::Stream(_) => Kind::Stream,
            Large::Json(_) => Kind::Json,
        }
    }

    /// Number of elements.
    #[must_use]
    pub fn len(&self) -> usize {
        each!(self, it => it.len())
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn weight(&self) -> usize {
        each!(self, it => it.weight())
    }

    fn digest(&self) -> u64 {
        each!(self, it => it.digest())
    }

    fn digest_by_walk(&self) -> u64 {
        each!(self, it => it.digest_by_walk())
    }

    fn pieces(&self, bytes: usize) -> Box<dyn Iterator<Item = Large> + '_> {
        match self {
            Large::List(it) => Box::new(it.pieces(bytes).map(Large::List)),
            Large::Set(it) => Box::new(it.pieces(bytes).map(Large::Set)),
            Large::Zset(it) => Box::new(it.pieces(bytes).map(Large::Zset)),
            Large::Hash(it) => Box::new(it.pieces(bytes).map(Large::Hash)),
            Large::Stream(it) => Box::new(it.pieces(bytes).map(Large::Stream)),
            Large::ExpiringHash(it) => it.pieces(bytes),
            // A document is no longer than a string, which is one piece, too.
            Large::Json(_) => Box::new(std::iter::once(self.clone())),
        }
    }

    fn absorb(&mut self, piece: Large) -> Result<(), &'static str> {
        match (self, piece) {
            (Large::List(it), Large::List(piece)) => it.absorb(&piece),
            (Large::Set(it), Large::Set(piece)) => it.absorb(piece),
            (Large::Zset(it), Large::Zset(piece)) => it.absorb(&piece),
            (Large::Hash(it), Large::Hash(piece)) => it.absorb(piece),
            (Large::Stream(it), Large::Stream(piece)) => it.absorb(piece),
            (hash, piece) if hash.kind() == Kind::Hash && piece.kind() == Kind::Hash => {
                expiring::absorb(hash, piece)
            }
            _ => Err("the piece belongs to a value of another type"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::codec;

    #[test]
    fn a_claimed_length_allocates_nothing() {
        // `u64::MAX` as bincode encodes it.
        let huge = [&[253][..], &u64::MAX.to_le_bytes()].concat();
        let claims = |mut bytes: Vec<u8>, behind: usize| {
            let at = bytes.len() - behind;
            assert_eq!(bytes[at - 1], 0, "an empty length");
            bytes.splice(at - 1..at, huge.iter().copied());
            bytes
        };
        let large = |large: Large| codec::encode(&Value::Large(Arc::new(large))).expect("it is encoded");
        let list = claims(large(Large::List(Sequence::new(0, std::iter::empty()))), 0);
        assert!(codec::decode_whole::<Value>(&list).is_err());
        // The groups are encoded after the entries.
        let stream = claims(large(Large::Stream(Stream::default())), 1);
        assert!(codec::decode_whole::<Value>(&stream).is_err());
        let group = stream::Group::new(stream::Id::ZERO, None);
        let group = claims(codec::encode(&group).expect("it is encoded"), 0);
        assert!(codec::decode_whole::<stream::Group>(&group).is_err());
    }
}
