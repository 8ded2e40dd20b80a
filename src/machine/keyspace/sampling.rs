//! Samples keys for eviction, and says what each is worth by a policy.
//!
//! S3-FIFO (Yang and others, "FIFO queues are all you need for cache eviction", 2023) needs queues that see every read, which replicas
//! can't share. Here a sample is sorted as those queues would hold it. The newest tenth of the keys without a hit are the small queue, and
//! stay. Older ones without a hit go first. The others are the main queue, where a key lasts longer for each hit. The ghost queue is in
//! `access.rs`.

use bytes::Bytes;

use super::access::Use;
use super::{Keyspace, Stored};
use quorate_base::Millis;
use quorate_base::database::key_in;
use quorate_base::memory::Policy;
use quorate_base::slot::SLOTS;

/// How many keys are looked at for each wanted candidate, if only keys with an expiry may be evicted.
const LOOKED_AT: usize = 16;
/// The small queue of S3-FIFO has one key in this many.
const SMALL_QUEUE: usize = 10;

/// A key that may be evicted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    pub key: Bytes,
    pub version: u64,
    /// The memory that it takes, in bytes.
    pub cost: u64,
    pub used: Use,
    expires: Option<Millis>,
    /// When it was last written, compared with the others of its sample: from 0 for the oldest to `u16::MAX`.
    recency: u16,
    is_in_small_queue: bool,
}

impl Candidate {
    /// Keys with the smallest worth are evicted first. It never falls when more uses become known. `seed` is for random policies.
    #[must_use]
    pub fn worth(&self, policy: Policy, seed: u64) -> u64 {
        let recent = u64::from(u32::MAX - self.used.idle) << 16 | u64::from(self.recency);
        if policy.is_lru() || policy.is_lrm() {
            recent
        } else if policy.is_lfu() {
            u64::from(self.used.counter) << 48 | recent
        } else if policy.is_s3fifo() {
            match self.used.hits() {
                _ if self.is_in_small_queue => u64::MAX,
                0 => recent,
                hits => {
                    1 << 62
                        | ((u64::from(hits) << 40) / (2 * u64::from(self.used.idle) + 1)) << 16
                        | u64::from(self.recency)
                }
            }
        } else if policy == Policy::VolatileTtl {
            self.expires.unwrap_or(Millis::MAX)
        } else {
            xxhash_rust::xxh3::xxh3_64_with_seed(&self.key, seed)
        }
    }
}

/// The position of a walk over all keys. After the last key it starts again at the first.
#[derive(Debug, Clone, Default)]
pub struct Walk {
    database: u16,
    slot: u16,
    /// The first place of a page, and the position in it.
    page: u64,
    at: usize,
}

impl Keyspace {
    /// Up to `most` keys that the policy may evict and for which `is_free` holds. Empty if there are none.
    pub(crate) fn sample(
        &self,
        walk: &mut Walk,
        policy: Policy,
        most: usize,
        now: Millis,
        is_free: impl Fn(&[u8]) -> bool,
    ) -> Vec<Candidate> {
        if policy == Policy::NoEviction || policy.only_volatile() && !self.has_expiries() {
            return Vec::new();
        }
        let candidate = |key: Bytes, stored: Stored<'_>| {
            is_free(&key).then(|| Candidate {
                key,
                version: stored.version(),
                cost: stored.cost(self.rules),
                used: self.access.of(stored, now),
                expires: stored.expires(),
                recency: 0,
                is_in_small_queue: false,
            })
        };
        let mut found = Vec::new();
        if policy != Policy::VolatileTtl {
            self.walk(walk, most * LOOKED_AT, |database, stored| {
                if !policy.only_volatile() || stored.expires().is_some() {
                    found.extend(candidate(
                        key_in(database, &Bytes::copy_from_slice(stored.name())),
                        stored,
                    ));
                }
                found.len() < most
            });
        }
        // If few keys have an expiry, the walk may miss them all, but the index of expiries has them.
        if found.is_empty() {
            let soonest = self.expiring(Millis::MAX).map(|(_, key)| (self.get(&key), key));
            found.extend(
                soonest
                    .filter_map(|(stored, key)| candidate(key, stored?))
                    .take(most),
            );
        }
        rank(&mut found);
        found
    }

    /// Passes keys to `look` until it returns `false`, or until `most` keys were passed. Starts after the last key of the previous call,
    /// and passes each key at most once.
    fn walk(&self, walk: &mut Walk, most: usize, mut look: impl FnMut(u16, Stored<'_>) -> bool) {
        let mut left = most.min(self.len());
        // One more than there are slots: the walk may have started in the middle of a slot, whose beginning comes last.
        for _ in 0..=usize::from(SLOTS) * self.databases().count() {
            let database = self
                .database(walk.database)
                .filter(|database| !database.is_empty());
            if let Some(slot) = database.and_then(|database| database.slot_at(walk.slot)) {
                for (start, page) in slot.pages_from(walk.page) {
                    if start > walk.page {
                        (walk.page, walk.at) = (start, 0);
                    }
                    for stored in page.iter().skip(walk.at) {
                        if left == 0 {
                            return;
                        }
                        (left, walk.at) = (left - 1, walk.at + 1);
                        if !look(walk.database, stored) {
                            return;
                        }
                    }
                }
            }
            (walk.slot, walk.page, walk.at) = ((walk.slot + 1) % SLOTS, 0, 0);
            if walk.slot == 0 || database.is_none() {
                let later = self
                    .databases()
                    .map(|(number, _)| number)
                    .find(|number| *number > walk.database);
                (walk.database, walk.slot) = (later.unwrap_or(0), 0);
            }
            if left == 0 {
                return;
            }
        }
    }
}

/// Notes which keys of a shard's sample were written last. Versions tell that more exactly than the seconds of their uses.
fn rank(sample: &mut [Candidate]) {
    sample.sort_unstable_by_key(|candidate| candidate.version);
    let len = sample.len();
    let mut small = len.div_ceil(SMALL_QUEUE);
    for (at, candidate) in sample.iter_mut().enumerate().rev() {
        candidate.recency = u16::try_from((at + 1) * usize::from(u16::MAX) / len).unwrap_or(u16::MAX);
        candidate.is_in_small_queue = small > 0 && candidate.used.hits() == 0;
        small -= usize::from(candidate.is_in_small_queue);
    }
}
