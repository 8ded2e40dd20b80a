//! A Bloom filter of the keys in a part of a rope, with which a lookup skips most of a large object.
//!
//! All versions of that part share one filter, and keys are only ever added to it. A key too many costs a search some time, and never
//! changes its result.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use xxhash_rust::xxh3::xxh3_64_with_seed;

/// With four bits for each key, about one in 40 absent keys seems to be there.
const KEYS_PER_WORD: usize = 6;

/// Includes the depth, because nested objects often have the same keys.
pub(super) fn hash(key: &[u8], depth: u8) -> u64 {
    xxh3_64_with_seed(key, depth.into())
}

#[derive(Debug, Clone)]
pub(super) struct Keys(Arc<Filter>);

#[derive(Debug)]
struct Filter {
    words: Box<[AtomicU64]>,
    keys: AtomicUsize,
}

impl Keys {
    pub(super) fn of(mut hashes: Vec<u64>) -> Keys {
        hashes.sort_unstable();
        hashes.dedup();
        let words = (0..=hashes.len() / KEYS_PER_WORD).map(|_| AtomicU64::new(0));
        let keys = Keys(Arc::new(Filter {
            words: words.collect(),
            keys: AtomicUsize::new(0),
        }));
        keys.add(&hashes);
        keys
    }

    fn place(&self, hash: u64) -> (&AtomicU64, u64) {
        let word = ((hash >> 32) * self.0.words.len() as u64) >> 32;
        let bits = (0..4).fold(0, |bits, at| bits | 1 << (hash >> (6 * at) & 63));
        (&self.0.words[word as usize], bits)
    }

    pub(super) fn may_have(&self, hash: u64) -> bool {
        let (word, bits) = self.place(hash);
        word.load(Relaxed) & bits == bits
    }

    pub(super) fn add(&self, hashes: &[u64]) {
        for &hash in hashes.iter().filter(|hash| !self.may_have(**hash)) {
            let (word, bits) = self.place(hash);
            word.fetch_or(bits, Relaxed);
            self.0.keys.fetch_add(1, Relaxed);
        }
    }

    /// Whether it has grown so much that a new filter is worth its cost.
    pub(super) fn is_crowded(&self) -> bool {
        self.0.keys.load(Relaxed) > self.0.words.len() * (KEYS_PER_WORD + 2)
    }
}
