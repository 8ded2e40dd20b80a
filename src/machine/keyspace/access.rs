//! Records when and how often keys are used, for eviction, `OBJECT IDLETIME` and `OBJECT FREQ`. Each key has 32 bits for that: the second
//! of its last use (24 bits), and a counter. All bits are 0 if nothing is known.
//!
//! This isn't replicated state, and digests don't include it. Each replica records the reads that it answers, and all record writes. If
//! the policy depends on uses, snapshots have them, and replicas report a sample of their reads through the log
//! ([`Body::Used`](crate::Body::Used)), so that a failover or a restart doesn't forget what is hot.
//!
//! The counter of LFU and its decay follow "LFU mode" in `redis/src/evict.c`, version 7.0.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::Stored;
use quorate_base::Millis;
use quorate_base::bounds::{REPORTED_READS_BYTES_MAX, REPORTED_READS_MAX};

/// What is recorded about the uses of keys, which depends on the eviction policy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Counted {
    /// The time of the last use, which eviction doesn't need.
    #[default]
    Idle,
    /// The time of the last use.
    Last,
    /// The time of the last write.
    Written,
    /// How often a key is used. A larger factor makes the counter grow more slowly. It loses 1 every `decay_minutes` (0: never).
    Often { log_factor: u32, decay_minutes: u32 },
    /// The uses since the key was added, up to three. A key that returns soon after its eviction starts with one.
    Hits,
}

impl Counted {
    /// Whether eviction depends on reads, which only the replica that answers them sees.
    #[must_use]
    pub fn needs_reads(self) -> bool {
        !matches!(self, Counted::Idle | Counted::Written)
    }
}

/// The counter of a new key. Above 0, so that LFU doesn't evict the key before it can be used.
const COUNTER_AT_FIRST: u8 = 5;
const HITS_MAX: u8 = 3;
const SECONDS: u32 = (1 << 24) - 1;
/// A time that is ahead by less than this comes from another node's clock, and counts as now.
const AHEAD_SECONDS: u32 = 24 * 60 * 60;
/// A read that doesn't change a key's counter is reported once in this many seconds.
const REPORT_SECONDS: u32 = 4;

/// The uses of a key as of some moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Use {
    /// Seconds since the last one.
    pub idle: u32,
    pub counter: u8,
}

impl Use {
    /// Of an absent key.
    pub const NONE: Use = Use {
        idle: u32::MAX,
        counter: 0,
    };

    /// What two replicas know together.
    #[must_use]
    pub fn merge(self, other: Use) -> Use {
        Use {
            idle: self.idle.min(other.idle),
            counter: self.counter.max(other.counter),
        }
    }

    /// See [`Counted::Hits`].
    pub(super) fn hits(self) -> u8 {
        self.counter.saturating_sub(COUNTER_AT_FIRST).min(HITS_MAX)
    }
}

/// Reads that are to be reported: keys with their 32 bits.
#[derive(Debug, Default)]
struct Unreported {
    reads: Vec<(Bytes, u32)>,
    bytes: usize,
}

/// Records the uses of keys in one replica of a shard.
#[derive(Debug, Default)]
pub struct Access {
    counted: Counted,
    /// Since when this replica answers reads. `None` before the first call of [`Access::count`].
    since: Option<Millis>,
    /// The time of the entry that is being applied.
    entry: Millis,
    /// State of the random numbers for the counters.
    throws: AtomicU64,
    unreported: Mutex<Unreported>,
    /// For [`Counted::Hits`]: fingerprints of evicted keys, each at a position from its hash. About one for each key of the shard.
    ghosts: Vec<u16>,
}

/// A copy records uses in the same way, but has no reports and no record of evicted keys.
impl Clone for Access {
    fn clone(&self) -> Self {
        Access {
            counted: self.counted,
            since: self.since,
            entry: self.entry,
            throws: self.throws.load(Ordering::Relaxed).into(),
            ..Access::default()
        }
    }
}

impl Access {
    /// Sets what is recorded from now on. Called periodically, the first time soon after the replica has its state.
    pub fn count(&mut self, counted: Counted, now: Millis) {
        self.counted = counted;
        self.since.get_or_insert(now);
        if counted != Counted::Hits {
            self.ghosts = Vec::new();
        }
    }

    /// Whether eviction depends on the recorded uses.
    pub(crate) fn is_needed(&self) -> bool {
        self.counted != Counted::Idle
    }

    /// Must be called before a log entry of this time is applied.
    pub(crate) fn apply(&mut self, time: Millis) {
        self.entry = time;
    }

    /// Records a read of `key`, which has the number of its database.
    pub(crate) fn read(&self, key: &[u8], stored: Stored<'_>, now: Millis) {
        if self.counted == Counted::Written {
            return;
        }
        let before = stored.uses();
        let uses = bits(now, self.raised(self.decoded(before, now).counter));
        stored.note_uses(uses);
        let coarse = |uses: u32| ((uses >> 8) / REPORT_SECONDS, uses & 0xff);
        if self.counted.needs_reads() && coarse(uses) != coarse(before) {
            let mut unreported = self.unreported.lock().unwrap_or_else(PoisonError::into_inner);
            if !REPORTED_READS_MAX.is_reached(unreported.reads.len())
                && !REPORTED_READS_BYTES_MAX.is_exceeded(unreported.bytes + key.len())
            {
                unreported.bytes += key.len();
                unreported.reads.push((Bytes::copy_from_slice(key), uses));
            }
        }
    }

    /// Records that a write command has looked at a key. It may not change it.
    pub(crate) fn touch(&self, stored: Stored<'_>, now: Millis) {
        if self.counted != Counted::Written {
            self.note_write(stored, now);
        }
    }

    /// Records a write by the current log entry. There is none while a snapshot is loaded.
    pub(crate) fn write(&self, stored: Stored<'_>) {
        if self.entry == 0 {
            return;
        }
        if stored.uses() == 0 {
            let (at, fingerprint) = self.ghost(stored.name());
            let has_returned = self.ghosts.get(at) == Some(&fingerprint);
            stored.note_uses(bits(self.entry, COUNTER_AT_FIRST + u8::from(has_returned)));
        } else {
            self.note_write(stored, self.entry);
        }
    }

    fn note_write(&self, stored: Stored<'_>, now: Millis) {
        let known = self.decoded(stored.uses(), now);
        // `HSET` and `EXPIRE` of a new key are one use, and no sign that it is needed again.
        if known.idle > 0 || self.counted != Counted::Hits {
            stored.note_uses(bits(now, self.raised(known.counter)));
        }
    }

    /// Takes the reads that the other replicas should hear of.
    pub fn take_unreported(&mut self) -> Vec<(Bytes, u32)> {
        std::mem::take(self.unreported.get_mut().unwrap_or_else(PoisonError::into_inner)).reads
    }

    /// Adds what a replica has reported.
    pub(crate) fn merge(&self, stored: Stored<'_>, reported: u32) {
        let own = stored.uses();
        let is_later = own == 0 || (reported >> 8).wrapping_sub(own >> 8) & SECONDS < SECONDS / 2;
        let (earlier, later) = if is_later {
            (own, reported)
        } else {
            (reported, own)
        };
        let counter = self.decayed(
            earlier.to_le_bytes()[0],
            (later >> 8).wrapping_sub(earlier >> 8) & SECONDS,
        );
        stored.note_uses(later & !0xff | (later & 0xff).max(counter.into()));
    }

    /// Records the eviction of a key from a shard that has `keys` keys.
    pub(crate) fn evicted(&mut self, name: &[u8], keys: usize) {
        if self.counted != Counted::Hits {
            return;
        }
        if !(keys / 2..=keys * 2).contains(&self.ghosts.len()) {
            self.ghosts = vec![0; keys];
        }
        let (at, fingerprint) = self.ghost(name);
        if let Some(ghost) = self.ghosts.get_mut(at) {
            *ghost = fingerprint;
        }
    }

    fn ghost(&self, name: &[u8]) -> (usize, u16) {
        if self.ghosts.is_empty() {
            return (0, 0);
        }
        let hash = xxh3_64(name);
        let at = (u128::from(hash) * self.ghosts.len() as u128) >> u64::BITS;
        (at as usize, (hash as u16).max(1))
    }

    /// The uses of a key, for eviction.
    #[must_use]
    pub fn of(&self, stored: Stored<'_>, now: Millis) -> Use {
        self.decoded(stored.uses(), now)
    }

    /// The same for clients, who delete keys by their idle time. So that may be too short but never too long: before this replica started,
    /// it may have answered reads that it has forgotten.
    #[must_use]
    pub fn at_least(&self, stored: Stored<'_>, now: Millis) -> Use {
        let passed = now.saturating_sub(self.since.unwrap_or(now)) / 1000;
        self.of(stored, now).merge(Use {
            idle: u32::try_from(passed).unwrap_or(u32::MAX),
            counter: 0,
        })
    }

    fn decoded(&self, uses: u32, now: Millis) -> Use {
        if uses == 0 {
            let passed = now.saturating_sub(self.since.unwrap_or(now)) / 1000;
            return Use {
                idle: SECONDS,
                counter: self.decayed(COUNTER_AT_FIRST, u32::try_from(passed).unwrap_or(u32::MAX)),
            };
        }
        let passed = seconds(now).wrapping_sub(uses >> 8) & SECONDS;
        let idle = if passed > SECONDS - AHEAD_SECONDS {
            0
        } else {
            passed
        };
        Use {
            idle,
            counter: self.decayed(uses.to_le_bytes()[0], idle),
        }
    }

    fn decayed(&self, counter: u8, seconds: u32) -> u8 {
        let Counted::Often { decay_minutes, .. } = self.counted else {
            return counter;
        };
        let periods = (seconds / 60).checked_div(decay_minutes).unwrap_or(0);
        counter.saturating_sub(u8::try_from(periods).unwrap_or(u8::MAX))
    }

    fn raised(&self, counter: u8) -> u8 {
        match self.counted {
            Counted::Hits => counter.clamp(COUNTER_AT_FIRST, COUNTER_AT_FIRST + HITS_MAX - 1) + 1,
            Counted::Often { log_factor, .. } => {
                // SplitMix64 (Steele, Lea, Flood, 2014) over a count. Replicas may draw different numbers.
                let thrown = self.throws.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed);
                let mixed = (thrown ^ (thrown >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
                let one_of = u64::from(counter.saturating_sub(COUNTER_AT_FIRST)) * u64::from(log_factor) + 1;
                counter.saturating_add((mixed >> 32).is_multiple_of(one_of).into())
            }
            Counted::Idle | Counted::Last | Counted::Written => counter,
        }
    }
}

fn seconds(now: Millis) -> u32 {
    (now / 1000) as u32 & SECONDS
}

fn bits(now: Millis, counter: u8) -> u32 {
    seconds(now) << 8 | u32::from(counter)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::Keyspace;

    const DAY: Millis = 24 * 60 * 60 * 1000;

    fn often(log_factor: u32) -> Counted {
        Counted::Often {
            log_factor,
            decay_minutes: 1,
        }
    }

    fn access(counted: Counted, since: Millis) -> Access {
        let mut access = Access::default();
        access.count(counted, since);
        access
    }

    /// Keys `a`, `b` and `c`, of whose uses nothing is known.
    fn keyspace() -> Keyspace {
        let mut keyspace = Keyspace::default();
        for name in [b"a", b"b", b"c"] {
            keyspace.put_str(name, b"v", None, 7);
        }
        keyspace
    }

    fn keys(keyspace: &Keyspace) -> [Stored<'_>; 3] {
        [b"a", b"b", b"c"].map(|name| keyspace.get(name).expect("it exists"))
    }

    #[test]
    fn clients_see_no_idle_time_that_is_longer_than_the_replica_runs() {
        let (mut access, keyspace) = (access(Counted::Last, 1_000_000), keyspace());
        let [written, read, loaded] = keys(&keyspace);
        access.apply(400_000);
        access.write(written);
        access.read(b"b", read, 1_010_000);
        let idle = |key, now| access.at_least(key, now).idle;
        assert_eq!(
            [written, read, loaded].map(|key| idle(key, 1_025_000)),
            [25, 15, 25]
        );
        assert_eq!(idle(read, 1_003_000), 0, "another clock is behind");
        assert_eq!(access.of(written, 1_025_000).idle, 625, "eviction knows better");
        assert_eq!(Access::default().at_least(loaded, 50 * 365 * DAY).idle, 0);
    }

    #[test]
    fn idle_times_are_never_too_long_whatever_the_time() {
        let (access, keyspace) = (access(Counted::Last, 1000), keyspace());
        let [key, ..] = keys(&keyspace);
        for used in (0..400).map(|n| 20_000 * DAY + n * 7 * DAY / 5 + n * 977) {
            access.read(b"a", key, used);
            for passed in [0, 1, 59, 3600, 1_900_000, 16_000_000, 30_000_000] {
                let idle = u64::from(access.at_least(key, used + passed * 1000 + 999).idle);
                assert!(idle <= passed + 1, "{idle} s, not {passed}");
                assert!(passed > 16_000_000 || idle >= passed, "{idle} s, not {passed}");
            }
        }
    }

    #[test]
    fn counters_rise_with_hits_and_fade_with_time() {
        let (access, keyspace) = (access(often(10), 0), keyspace());
        let [hot, cold, _] = keys(&keyspace);
        (0..1000).for_each(|_| access.read(b"a", hot, 1));
        let counter = |key, now| access.of(key, now).counter;
        assert_eq!(counter(cold, 1), 5);
        let before = counter(hot, 1);
        assert!((15..40).contains(&before), "{before}");
        assert_eq!(counter(hot, 3 * 60_000), before - 3);
        assert_eq!(counter(cold, 2 * 60_000), 3);
    }

    #[test]
    fn a_report_adds_to_what_a_replica_knows_and_takes_nothing_away() {
        let (mut here, there) = (access(often(0), 0), access(often(0), 0));
        let (ours, theirs) = (keyspace(), keyspace());
        let (ours, theirs) = (keys(&ours), keys(&theirs));
        for (key, name) in ours.into_iter().zip([b"a", b"b", b"c"]) {
            (0..4).for_each(|_| here.read(name, key, 10_000));
        }
        there.read(b"b", theirs[1], 20_000);
        (0..9).for_each(|_| there.read(b"c", theirs[2], 5000));
        for (name, uses) in here.take_unreported() {
            there.merge(theirs[usize::from(name[0] - b'a')], uses);
        }
        let merged = theirs
            .map(|key| there.of(key, 30_000))
            .map(|it| (it.idle, it.counter));
        assert_eq!(merged, [(20, 9), (10, 9), (20, 14)]);
        assert!(here.take_unreported().is_empty());
    }

    #[test]
    fn unreported_reads_are_bounded() {
        let (mut access, keyspace) = (access(Counted::Last, 0), keyspace());
        let [key, ..] = keys(&keyspace);
        (1..10_000).for_each(|n| access.read(b"a", key, n * 5000));
        assert_eq!(access.take_unreported().len(), REPORTED_READS_MAX.get());
        REPORTED_READS_MAX.assert_reached();
        let long = vec![b'a'; REPORTED_READS_BYTES_MAX.get() / 4];
        (10_000..10_010).for_each(|n| access.read(&long, key, n * 5000));
        assert_eq!(access.take_unreported().len(), 4);
        REPORTED_READS_BYTES_MAX.assert_reached();
    }
}
