//! The keys of a shard that its leader evicts next.

use std::time::Duration;

use tokio::time::Instant;

use quorate_base::limits::EVICT_POOL_KEYS;
use quorate_machine::{Candidate, Walk};

/// How long candidates are valid. New ones are looked for after half of this time.
pub(crate) const POOL_LASTS: Duration = Duration::from_secs(2);

/// Candidates of a shard, and the position of the search for more.
pub(crate) struct Pool {
    pub walk: Walk,
    /// The next one to evict is the last.
    pub keys: Vec<Candidate>,
    pub filled: Instant,
    /// Not filled again before.
    pub refill_from: Instant,
}

impl Default for Pool {
    fn default() -> Self {
        Pool {
            walk: Walk::default(),
            keys: Vec::new(),
            filled: Instant::now(),
            refill_from: Instant::now(),
        }
    }
}

impl Pool {
    /// Keeps the least used of the keys that were found, one in `one_in`.
    pub(crate) fn fill(&mut self, mut found: Vec<Candidate>, one_in: usize) {
        found.sort_unstable_by_key(|candidate| candidate.worth);
        found.truncate(found.len().div_ceil(one_in));
        found.reverse();
        self.keys = found;
        self.filled = Instant::now();
    }

    pub(crate) fn has_few(&self) -> bool {
        self.keys.len() < EVICT_POOL_KEYS / 2
    }

    /// Whether candidates are few or old.
    pub(crate) fn is_low(&self) -> bool {
        let old = self.filled.elapsed() > POOL_LASTS / 2;
        (self.has_few() || old) && Instant::now() >= self.refill_from
    }
}
