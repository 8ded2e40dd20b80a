//! The cache of configurations that the search has visited.
//!
//! A set of ordered calls is represented by the 128-bit sum of one pseudo-random number per call (Zobrist 1970), so an update costs the
//! same for a history of any length. If two different sets had the same sum, the search would skip a branch; with ten million
//! configurations the probability of that is below 10^-24. States are compared exactly.

use std::collections::HashSet;
use std::hash::{BuildHasherDefault, DefaultHasher, Hash};

use quorate_base::splitmix::mix;

/// The sum for a set of calls.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct Fingerprint(u128);

impl Fingerprint {
    pub(super) fn add(&mut self, operation: usize) {
        self.0 = self.0.wrapping_add(scatter(operation));
    }

    pub(super) fn remove(&mut self, operation: usize) {
        self.0 = self.0.wrapping_sub(scatter(operation));
    }
}

/// The pseudo-random number of a call.
fn scatter(operation: usize) -> u128 {
    let seed = operation as u64;
    u128::from(mix(seed)) << 64 | u128::from(mix(!seed))
}

/// A hash set with a fixed seed, so that runs are reproducible. Nothing iterates over it.
#[derive(Debug)]
pub(super) struct Memo<T>(HashSet<T, BuildHasherDefault<DefaultHasher>>);

impl<T: Eq + Hash> Memo<T> {
    pub(super) fn new() -> Memo<T> {
        Memo(HashSet::default())
    }

    /// Adds a configuration. Returns false if it was visited before.
    pub(super) fn enter(&mut self, configuration: T) -> bool {
        self.0.insert(configuration)
    }
}
