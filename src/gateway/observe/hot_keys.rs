//! The keys that clients use most, for the console. Estimated from one of some hundred commands, by the algorithm "space saving" (Metwally,
//! Agrawal, El Abbadi, 2005): a key that has no counter takes over the lowest one.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde::Serialize;
use tokio::time::Instant;

use quorate_base::bounds::HOT_KEYS_MAX;
use quorate_base::database;
use quorate_machine::{Command, Touches};

/// One of this many commands is sampled. A prime, so that a regular pattern of commands doesn't hide some of them.
const ONE_OF: usize = 257;
const KEYS_OF_ONE_MAX: usize = 16;
/// Longer keys count as the same if they begin alike.
const KEY_BYTES_MAX: usize = 128;
/// All counts are halved after this time, so that keys that were hot earlier are forgotten.
const HALF_LIFE: Duration = Duration::from_secs(60);
/// The least that makes a key hot: a share of the sampled commands, in percent, and a number of them.
const PERCENT_MIN: u64 = 2;
const USES_MIN: u64 = 3;
/// Most keys that are shown.
const SHOWN_MAX: usize = 10;

/// A key that many commands use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct HotKey {
    pub key: String,
    /// Percentage of this node's data commands that use it, and of those the percentage that may write it.
    pub share: u64,
    pub writes: u64,
}

#[derive(Debug, Default)]
pub(crate) struct HotKeys {
    /// Commands so far.
    commands: AtomicU64,
    sketch: Mutex<Sketch>,
}

#[derive(Debug, Default)]
struct Sketch {
    /// Commands that were looked at.
    looked: u64,
    counters: Vec<Counter>,
    halved: Option<Instant>,
}

#[derive(Debug)]
struct Counter {
    key: Vec<u8>,
    uses: u64,
    writes: u64,
    /// How many of the counted uses may belong to keys that had the counter before.
    others: u64,
}

impl Counter {
    fn own(&self) -> u64 {
        self.uses - self.others
    }
}

impl HotKeys {
    /// Looks at some of the commands that run together. `command` gives the one with an index, unless it was refused.
    pub(crate) fn look<'a>(&self, count: usize, command: impl Fn(usize) -> Option<&'a Command>) {
        let before = self.commands.fetch_add(count as u64, Ordering::Relaxed);
        let first = ONE_OF - 1 - (before % ONE_OF as u64) as usize;
        for at in (first..count).step_by(ONE_OF) {
            if let Some(command) = command(at)
                && let Touches::Keys(keys) = command.touches()
            {
                let keys = keys.iter().take(KEYS_OF_ONE_MAX).map(|key| &key[..]);
                self.sketch.lock().note(keys, command.is_write(), Instant::now());
            }
        }
    }

    /// As [`HotKeys::look`], for commands of which none was refused.
    pub(crate) fn look_at(&self, commands: &[Command]) {
        self.look(commands.len(), |at| commands.get(at));
    }

    /// The hot keys, the hottest first.
    #[must_use]
    pub(crate) fn hottest(&self) -> Vec<HotKey> {
        self.sketch.lock().hottest(Instant::now())
    }
}

impl Sketch {
    fn note<'a>(&mut self, keys: impl Iterator<Item = &'a [u8]>, writes: bool, now: Instant) {
        self.fade(now);
        self.looked += 1;
        for key in keys {
            self.count(&key[..key.len().min(KEY_BYTES_MAX)], u64::from(writes));
        }
    }

    fn count(&mut self, key: &[u8], writes: u64) {
        if let Some(known) = self.counters.iter_mut().find(|counter| counter.key == key) {
            known.uses += 1;
            known.writes += writes;
            return;
        }
        let mut new = Counter {
            key: key.to_vec(),
            uses: 1,
            writes,
            others: 0,
        };
        if !HOT_KEYS_MAX.is_reached(self.counters.len()) {
            self.counters.push(new);
        } else if let Some(lowest) = self.counters.iter_mut().min_by_key(|counter| counter.uses) {
            new.uses += lowest.uses;
            new.others = lowest.uses;
            *lowest = new;
        }
    }

    fn fade(&mut self, now: Instant) {
        let halved = *self.halved.get_or_insert(now);
        let times = (now - halved).as_secs() / HALF_LIFE.as_secs();
        if times == 0 {
            return;
        }
        self.halved = Some(now);
        let by = times.min(63);
        self.looked >>= by;
        for counter in &mut self.counters {
            // Halved one by one, so that rounding leaves no counter with less than the others' part.
            let (own, writes) = (counter.own() >> by, counter.writes >> by);
            counter.others >>= by;
            counter.uses = own + counter.others;
            counter.writes = writes;
        }
        self.counters.retain(|counter| counter.uses > 0);
    }

    fn hottest(&mut self, now: Instant) -> Vec<HotKey> {
        self.fade(now);
        let percent = |part: u64, whole: u64| (part * 100 / whole.max(1)).min(100);
        let is_hot = |counter: &&Counter| {
            counter.own() >= USES_MIN && percent(counter.own(), self.looked) >= PERCENT_MIN
        };
        let mut hot: Vec<&Counter> = self.counters.iter().filter(is_hot).collect();
        hot.sort_by_key(|counter| std::cmp::Reverse(counter.own()));
        let shown = hot.into_iter().take(SHOWN_MAX).map(|counter| HotKey {
            key: database::shown(&counter.key).into_owned(),
            share: percent(counter.own(), self.looked),
            writes: percent(counter.writes, counter.own()),
        });
        shown.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn keys_that_many_commands_use_are_found_among_many_others_and_forgotten_later() {
        let mut sketch = Sketch::default();
        let now = Instant::now();
        for n in 0..3_000_u32 {
            let other = format!("other:{n}");
            sketch.note([other.as_bytes()].into_iter(), false, now);
            if n % 3 == 0 {
                sketch.note([&b"hot"[..]].into_iter(), n % 2 == 0, now);
            }
        }
        let hot = sketch.hottest(now);
        assert_eq!(hot.len(), 1, "{hot:?}");
        assert_eq!(hot[0].key, "hot");
        assert!((20..=25).contains(&hot[0].share), "{hot:?}");
        assert!((45..=55).contains(&hot[0].writes), "{hot:?}");
        assert_eq!(sketch.hottest(now + HALF_LIFE * 20), []);
    }

    #[test]
    fn one_of_some_hundred_commands_is_looked_at_whatever_their_number_in_a_burst() {
        for burst in [1, 3, 256, 1000] {
            let (keys, looked) = (HotKeys::default(), AtomicU64::new(0));
            for _ in 0..10_000 / burst {
                keys.look(burst, |_| {
                    looked.fetch_add(1, Ordering::Relaxed);
                    None
                });
            }
            let looked = looked.load(Ordering::Relaxed);
            assert!((36..=39).contains(&looked), "{looked} in bursts of {burst}");
        }
    }
}
