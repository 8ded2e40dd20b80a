//! Adds up the costs of the requests that were admitted in this period and in the one before, and have not ended.

use std::time::Duration;

use tokio::time::Instant;

pub(super) struct Window {
    /// For this period, and for the one before.
    used: [usize; 2],
    period: u64,
    began: Instant,
}

impl Window {
    pub(super) fn new() -> Window {
        Window {
            used: [0; 2],
            period: 0,
            began: Instant::now(),
        }
    }

    pub(super) fn used(&self) -> usize {
        self.used[0] + self.used[1]
    }

    /// A cost beyond the limit fits if it is alone.
    pub(super) fn fits(&self, cost: usize, limit: f64) -> bool {
        self.used() == 0 || (self.used() + cost) as f64 <= limit
    }

    /// Returns the period in which the cost counts.
    pub(super) fn add(&mut self, cost: usize) -> u64 {
        self.used[0] += cost;
        self.period
    }

    /// Changes a cost of that period. Returns false if it has lapsed.
    pub(super) fn resize(&mut self, from: usize, to: usize, period: u64) -> bool {
        let age = usize::try_from(self.period - period).unwrap_or(usize::MAX);
        self.used
            .get_mut(age)
            .map(|used| *used = *used - from + to)
            .is_some()
    }

    /// Begins the next period if this one has reached its `length`. Returns the costs that lapse.
    pub(super) fn advance(&mut self, now: Instant, length: Duration) -> usize {
        if now < self.began + length {
            return 0;
        }
        let [newer, lapsed] = self.used;
        (self.used, self.period, self.began) = ([0, newer], self.period + 1, now);
        lapsed
    }
}
