//! Records when or how often keys are used, for eviction, `OBJECT IDLETIME` and `OBJECT FREQ`. Each object stores it in 24 bits beside
//! its version (`object.rs`). It isn't replicated state: each replica records the reads that it answers, and all replicas record writes.
//! Digests and snapshots don't include it.
//!
//! ```text
//!  policy      highest bit   other bits
//!  not LFU     1             seconds since 1970 (23 bits)
//!  LFU         0             minutes since 1970 (15 bits), logarithmic counter (8 bits)
//!  any         0             all 0: not used since this replica has its state
//! ```
//!
//! An idle time may be too short but never too long, because clients delete keys by it. So keys count as just used when a
//! replica starts or installs a snapshot, and idle times wrap to 0 after 97 days.
//!
//! The counter and its decay follow "LFU mode" in `redis/src/evict.c`, version 7.0.

use std::sync::atomic::{AtomicU64, Ordering};

use super::object::{Object, USES_BITS};
use quorate_base::Millis;

/// What is recorded about the uses of keys, which depends on the eviction policy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Counted {
    /// The time of the last use.
    #[default]
    Last,
    /// How often a key is used. A larger factor makes the counter grow more slowly. It loses 1 every `decay_minutes` (0: never).
    Often { log_factor: u32, decay_minutes: u32 },
}

/// The counter of a new key. Above 0, so that the key isn't evicted before it can be used.
const OFTEN_AT_FIRST: u32 = 5;
const COUNTER_MAX: u32 = 255;
const IS_TIME: u32 = 1 << (USES_BITS - 1);
const SECONDS: u32 = IS_TIME - 1;
const MINUTES: u32 = SECONDS >> 8;
/// A time that is ahead by less than this comes from another node's clock, and counts as now.
const AHEAD_SECONDS: u32 = 24 * 60 * 60;

/// Records the uses of keys in one replica of a shard.
#[derive(Debug, Default)]
pub struct Access {
    counted: Counted,
    /// Since when uses are recorded. `None` before the first call of [`Access::count`].
    since: Option<Millis>,
    /// The time of the entry that is being applied.
    entry: Millis,
    /// State of the random numbers for the counters.
    throws: AtomicU64,
}

/// Copies of the state don't need it.
impl Clone for Access {
    fn clone(&self) -> Self {
        Access::default()
    }
}

impl Access {
    /// Sets what is recorded from now on. Called periodically, the first time soon after the replica has its state.
    pub fn count(&mut self, counted: Counted, now: Millis) {
        self.counted = counted;
        self.since.get_or_insert(now);
    }

    /// Must be called before a log entry of this time is applied.
    pub(crate) fn apply(&mut self, time: Millis) {
        self.entry = time;
    }

    /// Records a read.
    pub(crate) fn read(&self, object: &Object, now: Millis) {
        object.note_uses(match self.counted {
            Counted::Last => IS_TIME | seconds(now),
            Counted::Often { log_factor, .. } => {
                let counter = self.raised(self.counter(object.uses(), now), log_factor);
                minutes(now) << 8 | counter
            }
        });
    }

    /// Records a write by the current log entry. There is none while a snapshot is loaded.
    pub(crate) fn write(&self, object: &Object) {
        if self.entry == 0 {
            return;
        }
        if object.uses() == 0 && self.counted != Counted::Last {
            object.note_uses(minutes(self.entry) << 8 | OFTEN_AT_FIRST);
        } else {
            self.read(object, self.entry);
        }
    }

    /// Idle time in seconds, and the counter after its decay.
    #[must_use]
    pub fn of(&self, object: &Object, now: Millis) -> (u32, u8) {
        let uses = object.uses();
        let passed = now.saturating_sub(self.since.unwrap_or(now)) / 1000;
        let most = u32::try_from(passed).unwrap_or(u32::MAX);
        let idle = match uses {
            0 => most,
            _ if uses & IS_TIME != 0 => since(seconds(now), uses & SECONDS, SECONDS, AHEAD_SECONDS),
            // The use may have been in the last second of that minute.
            _ => (minutes_since(uses, now) * 60).saturating_sub(60),
        };
        let counter = u8::try_from(self.counter(uses, now)).unwrap_or(u8::MAX);
        (idle.min(most), counter)
    }

    fn counter(&self, uses: u32, now: Millis) -> u32 {
        let Counted::Often { decay_minutes, .. } = self.counted else {
            return 0;
        };
        // A key that wasn't used since the policy became LFU.
        let (counter, passed) = if uses == 0 || uses & IS_TIME != 0 {
            let passed = now.saturating_sub(self.since.unwrap_or(now)) / 60_000;
            (OFTEN_AT_FIRST, u32::try_from(passed).unwrap_or(u32::MAX))
        } else {
            (uses & COUNTER_MAX, minutes_since(uses, now))
        };
        counter.saturating_sub(passed.checked_div(decay_minutes).unwrap_or(0))
    }

    fn raised(&self, counter: u32, log_factor: u32) -> u32 {
        // SplitMix64 (Steele, Lea, Flood, 2014) over a count. Replicas may draw different numbers.
        let thrown = self.throws.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed);
        let mixed = (thrown ^ (thrown >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let one_of = u64::from(counter.saturating_sub(OFTEN_AT_FIRST)) * u64::from(log_factor) + 1;
        let up = (mixed >> 32).is_multiple_of(one_of);
        (counter + u32::from(up)).min(COUNTER_MAX)
    }
}

fn seconds(now: Millis) -> u32 {
    (now / 1000) as u32 & SECONDS
}

fn minutes(now: Millis) -> u32 {
    (now / 60_000) as u32 & MINUTES
}

fn minutes_since(uses: u32, now: Millis) -> u32 {
    since(minutes(now), uses >> 8, MINUTES, AHEAD_SECONDS / 60)
}

/// The difference of two times that wrap after `most`. 0 if `then` is ahead by less than `ahead`.
fn since(now: u32, then: u32, most: u32, ahead: u32) -> u32 {
    let passed = now.wrapping_sub(then) & most;
    if passed > most - ahead { 0 } else { passed }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::values::{Blob, Value};

    const DAY: Millis = 24 * 60 * 60 * 1000;
    const OFTEN: Counted = Counted::Often {
        log_factor: 10,
        decay_minutes: 1,
    };

    fn access(counted: Counted, since: Millis) -> Access {
        let mut access = Access::default();
        access.count(counted, since);
        access
    }

    fn object() -> Object {
        Object::new(Value::Str(Blob::from(&b"v"[..])), None, 7)
    }

    #[test]
    fn idle_times_are_those_of_the_last_use_and_never_longer_than_the_replica_runs() {
        let mut access = access(Counted::Last, 1_000_000);
        let (written, read, loaded) = (object(), object(), object());
        access.apply(400_000);
        access.write(&written);
        access.read(&read, 1_010_000);
        let idle = |object, now| access.of(object, now).0;
        assert_eq!(
            idle(&written, 1_025_000),
            25,
            "its entry was logged before the start"
        );
        assert_eq!(idle(&read, 1_025_000), 15);
        assert_eq!(idle(&loaded, 1_025_000), 25);
        assert_eq!(idle(&read, 1_003_000), 0, "another clock is behind");
        assert_eq!((read.version(), loaded.version()), (7, 7));
    }

    #[test]
    fn keys_are_not_idle_before_the_first_call_of_count() {
        let access = Access::default();
        assert_eq!(access.of(&object(), 50 * 365 * DAY).0, 0);
    }

    #[test]
    fn idle_times_are_never_too_long_whatever_the_time_and_the_policy() {
        for counted in [Counted::Last, OFTEN] {
            for used in (0..400).map(|n| 20_000 * DAY + n * 7 * DAY / 5 + n * 977) {
                let mut access = access(counted, 1000);
                let key = object();
                access.read(&key, used);
                for passed in [0, 1, 59, 60, 61, 3600, 100_000, 1_900_000, 8_000_000, 30_000_000] {
                    for policy in [Counted::Last, OFTEN] {
                        access.count(policy, 0);
                        let (idle, _) = access.of(&key, used + passed * 1000 + 999);
                        assert!(u64::from(idle) <= passed + 1, "{idle} s, not {passed}");
                        let exact = counted == Counted::Last && passed < 8_000_000;
                        assert!(!exact || u64::from(idle) >= passed, "{idle} s, not {passed}");
                    }
                    access.count(counted, 0);
                }
            }
        }
    }

    #[test]
    fn counters_rise_with_hits_and_fade_with_time() {
        let access = access(OFTEN, 0);
        let (hot, cold) = (object(), object());
        access.write(&hot);
        assert_eq!(access.of(&hot, 1).1, 5);
        (0..1000).for_each(|_| access.read(&hot, 1));
        let counter = |object, now| access.of(object, now).1;
        assert_eq!(counter(&cold, 1), 5);
        let before = counter(&hot, 1);
        assert!((15..40).contains(&before), "{before}");
        assert_eq!(counter(&hot, 3 * 60_000), before - 3);
        assert_eq!(counter(&cold, 2 * 60_000), 3);
    }
}
