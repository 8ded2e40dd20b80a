//! Samples keys for eviction, and says what each is worth by a policy.
//!
//! S3-FIFO (Yang and others, "FIFO queues are all you need for cache eviction", 2023) needs queues that see every read, which replicas
//! can't share. Here a sample is sorted as those queues would hold it. The newest tenth of the keys without a hit are the small queue, and
//! stay. Older ones without a hit go first. The others are the main queue, where a key lasts longer for each hit. The ghost queue is in
//! `access.rs`.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use super::access::Use;
use super::evictable::{Eviction, INDEXED_BELOW, Index};
use super::{Database, Key, Keyspace, Stored};
use quorate_base::Millis;
use quorate_base::database::key_in;
use quorate_base::memory::Policy;
use quorate_base::slot::SLOTS;

/// At most this many keys are looked at for each wanted candidate.
const LOOKED_AT: usize = 2 * INDEXED_BELOW;
/// A walk leaves a slot after this many spared keys in a row, since a queue may have millions under one hash tag. Without an index, some
/// slot has one evictable key in [`INDEXED_BELOW`], and the order within a slot is random, so the walk hardly ever leaves that one.
const SPARED_IN_A_ROW_MAX: usize = 16 * INDEXED_BELOW;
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

/// The position of a walk over the evictable keys of each database. After the last key it starts again at the first.
#[derive(Debug, Clone, Default)]
pub struct Walk(BTreeMap<u16, Position>);

#[derive(Debug, Clone, Default)]
struct Position {
    slot: u16,
    /// The first place of a page, and the position in it.
    page: u64,
    at: usize,
    /// The last key that was taken from the index.
    indexed: Option<(u64, Key)>,
    /// The fraction of a key by which the database's last sample was too small.
    owed: f64,
}

impl Keyspace {
    /// About `most` keys that may be evicted and for which `is_free` holds, from each database in proportion to such keys.
    pub(crate) fn sample(
        &self,
        walk: &mut Walk,
        eviction: &Eviction,
        most: usize,
        now: Millis,
        is_free: impl Fn(&[u8]) -> bool,
    ) -> Vec<Candidate> {
        let fraction = most as f64 / self.evictable(eviction).keys as f64;
        let mut found = Vec::new();
        for (number, database, evictable) in self.evictable_by_database(eviction) {
            let candidate = |stored: Stored<'_>| {
                let is_allowed = database.census.allows(eviction, stored);
                let key = is_allowed.then(|| key_in(number, &Bytes::copy_from_slice(stored.name())))?;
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
            let position = walk.0.entry(number).or_default();
            let wanted = position.share(evictable.keys, fraction);
            let soonest = (eviction.policy == Policy::VolatileTtl).then(|| {
                // One database may have all keys that expire next.
                expiring_soonest(database, most.min(evictable.keys), candidate)
            });
            found.extend(
                match (soonest.flatten(), database.census.index(&eviction.filter)) {
                    (Some(soonest), _) => soonest,
                    (None, Some(index)) => position.walk_index(database, index, wanted, candidate),
                    (None, None) => position.walk_slots(database, wanted, candidate),
                },
            );
        }
        rank(&mut found);
        found
    }
}

/// The candidates that expire next. `None` if too many spared keys expire before them.
fn expiring_soonest(
    database: &Database,
    wanted: usize,
    candidate: impl Fn(Stored<'_>) -> Option<Candidate>,
) -> Option<Vec<Candidate>> {
    let mut names = database.expiring().map(|(_, name)| name);
    let looked_at = names.by_ref().take(wanted * 4);
    let found: Vec<_> = looked_at
        .filter_map(|name| candidate(database.get(name)?))
        .take(wanted)
        .collect();
    (found.len() == wanted || names.next().is_none()).then_some(found)
}

impl Position {
    /// How many of a database's keys to sample. Rounding up each time would make a small database lose its keys much sooner.
    #[expect(clippy::cast_sign_loss, reason = "no term is negative")]
    fn share(&mut self, keys: usize, fraction: f64) -> usize {
        let share = keys as f64 * fraction.min(1.0) + self.owed;
        self.owed = share.fract();
        share as usize
    }

    fn walk_index(
        &mut self,
        database: &Database,
        index: &Index,
        wanted: usize,
        candidate: impl Fn(Stored<'_>) -> Option<Candidate>,
    ) -> Vec<Candidate> {
        let after = self.indexed.clone().map_or(Bound::Unbounded, Bound::Excluded);
        let entries = index.range((after, Bound::Unbounded)).chain(index);
        let looked_at = entries.take(index.len().min(wanted * LOOKED_AT));
        let found = looked_at.filter_map(|entry| {
            self.indexed = Some(entry.clone());
            candidate(database.get(&entry.1)?)
        });
        found.take(wanted).collect()
    }

    fn walk_slots(
        &mut self,
        database: &Database,
        wanted: usize,
        candidate: impl Fn(Stored<'_>) -> Option<Candidate>,
    ) -> Vec<Candidate> {
        let (mut found, mut left) = (Vec::<Candidate>::new(), SPARED_IN_A_ROW_MAX + wanted * LOOKED_AT);

        // The walk may start in the middle of a slot, whose beginning then comes last.
        for _ in 0..=SLOTS {
            if let Some(slot) = database.slot_at(self.slot) {
                let mut spared = 0;
                'slot: for (start, page) in slot.pages_from(self.page) {
                    if start > self.page {
                        (self.page, self.at) = (start, 0);
                    }
                    for stored in page.iter().skip(self.at) {
                        if left == 0 || found.len() == wanted {
                            return found;
                        }
                        let one = candidate(stored);
                        let has_come_round = |(one, first): (&Candidate, &Candidate)| one.key == first.key;
                        if one.as_ref().zip(found.first()).is_some_and(has_come_round) {
                            return found;
                        }
                        spared = if one.is_some() { 0 } else { spared + 1 };
                        found.extend(one);
                        (left, self.at) = (left - 1, self.at + 1);
                        if spared == SPARED_IN_A_ROW_MAX {
                            break 'slot;
                        }
                    }
                }
            }
            (self.slot, self.page, self.at) = ((self.slot + 1) % SLOTS, 0, 0);
        }
        found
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
