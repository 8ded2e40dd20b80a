//! Hash tables for keys that are in use for a moment, such as locked ones. Each key of a transaction is added to several of them and
//! removed again, which costs several times as much in a tree.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::hash::{BuildHasher, BuildHasherDefault, Hash, Hasher};

use bytes::Bytes;
use serde::{Serialize, Serializer};
use xxhash_rust::xxh3::xxh3_64;

/// The order of its entries depends on its history, so nothing may depend on that order.
pub type KeyTable<K, V> = HashMap<K, V, BuildHasherDefault<KeyHasher>>;
/// As [`KeyTable`], without values.
pub type KeySet = HashSet<Bytes, BuildHasherDefault<KeyHasher>>;

/// A table with at most this capacity keeps its memory.
const SMALL: usize = 8 << 10;

/// Stands for a key where a collision only makes somebody wait.
#[must_use]
pub fn key_hash(key: &[u8]) -> u64 {
    xxh3_64(key)
}

/// Hashes a key, and leaves a [`key_hash`] as it is.
#[derive(Default)]
pub struct KeyHasher(u64);

impl Hasher for KeyHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0 ^= key_hash(bytes);
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 ^= hash;
    }

    /// The length of a key, which its hash covers already.
    fn write_usize(&mut self, _: usize) {}

    fn finish(&self) -> u64 {
        self.0
    }
}

/// Frees the memory that a large transaction has left behind.
pub fn trim<K: Eq + Hash, V, S: BuildHasher>(table: &mut HashMap<K, V, S>) {
    if table.capacity() > SMALL.max(8 * table.len()) {
        table.shrink_to_fit();
    }
}

/// Encodes a table in the order of its keys.
pub(crate) fn in_order<K: Ord + Serialize, V: Serialize, S: Serializer>(
    table: &KeyTable<K, V>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    table.iter().collect::<BTreeMap<_, _>>().serialize(serializer)
}
