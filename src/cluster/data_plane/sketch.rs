//! Finds the keys that occur most often in a stream of events, by the algorithm "space saving" (Metwally, Agrawal, El Abbadi, 2005): a key
//! that has no counter takes over the lowest one.

use std::time::Duration;

use tokio::time::Instant;

use quorate_base::bounds::HOT_KEYS_MAX;

const KEYS_OF_ONE_MAX: usize = 16;
/// Longer keys count as the same if they begin alike.
const KEY_BYTES_MAX: usize = 128;
/// All counts are halved after this time, so that keys that were hot earlier are forgotten.
const HALF_LIFE: Duration = Duration::from_secs(60);

/// In how many recent events a key has occurred at least, and how many of these were writes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyUses {
    pub key: Vec<u8>,
    pub uses: u64,
    pub writes: u64,
}

#[derive(Debug, Default)]
pub struct KeySketch {
    /// The number of events.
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

impl KeySketch {
    /// Counts an event with these keys.
    pub fn note<'a>(&mut self, keys: impl Iterator<Item = &'a [u8]>, writes: bool, now: Instant) {
        self.fade(now);
        self.looked += 1;
        for key in keys.take(KEYS_OF_ONE_MAX) {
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

    /// The number of recent events, and their keys.
    pub fn counted(&mut self, now: Instant) -> (u64, Vec<KeyUses>) {
        self.fade(now);
        let uses = |counter: &Counter| KeyUses {
            key: counter.key.clone(),
            uses: counter.own(),
            writes: counter.writes,
        };
        (self.looked, self.counters.iter().map(uses).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn keys_that_many_commands_use_are_found_among_many_others_and_forgotten_later() {
        let mut sketch = KeySketch::default();
        let now = Instant::now();
        for n in 0..3_000_u32 {
            let other = format!("other:{n}");
            sketch.note([other.as_bytes()].into_iter(), false, now);
            if n % 3 == 0 {
                sketch.note([&b"hot"[..]].into_iter(), n % 2 == 0, now);
            }
        }
        let (looked, mut hot) = sketch.counted(now);
        hot.retain(|it| it.uses > 2);
        assert_eq!(
            (looked, hot),
            (
                4000,
                vec![KeyUses {
                    key: "hot".into(),
                    uses: 1000,
                    writes: 500
                }]
            )
        );
        assert_eq!(sketch.counted(now + HALF_LIFE * 20), (0, Vec::new()));
    }
}
