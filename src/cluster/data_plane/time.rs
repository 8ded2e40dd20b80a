//! The time that `TIME` replies: a hybrid logical clock (Kulkarni and others, 2014) in microseconds. It follows the node's clock, never
//! gives a value twice, and is later than any time that it has seen.
//!
//! ```text
//!  script calls TIME ─▶ commit with the time ─▶ the shard remembers it ─▶ next script reads the keys, and its node sees that time
//! ```
//!
//! So a script sees a later time than the one whose writes it reads, however the nodes' clocks differ.

use std::sync::atomic::{AtomicU64, Ordering};

use quorate_base::limits::SCRIPT_TIME_AHEAD_MS;
use quorate_base::{Micros, Millis, Mutant, mutant};
use quorate_host::micros_at;

#[derive(Debug, Default)]
pub(crate) struct HybridClock {
    /// The latest time that was given or observed.
    latest: AtomicU64,
    observed: AtomicU64,
}

impl HybridClock {
    /// The current time. `now` is the node's.
    pub(crate) fn tick(&self, now: Millis) -> Micros {
        let wall = micros_at(now);
        // A clock that was far ahead and has been corrected must not leave this one ahead for good.
        let limit = wall + SCRIPT_TIME_AHEAD_MS * 1000;
        let next = |last: Micros| if last > limit { wall } else { wall.max(last + 1) };
        let (Ok(last) | Err(last)) = self
            .latest
            .try_update(Ordering::SeqCst, Ordering::SeqCst, |last| Some(next(last)));
        next(last)
    }

    /// The microsecond after the latest one. The scripts of a batch get these, so that they stay close to the time by which their keys
    /// expire.
    pub(crate) fn next(&self) -> Micros {
        self.latest.fetch_add(1, Ordering::SeqCst) + 1
    }

    /// Makes all further times later than this one.
    pub(crate) fn observe(&self, time: Micros) {
        if !mutant::is(Mutant::ScriptTimeUnseen) {
            self.latest.fetch_max(time, Ordering::SeqCst);
            self.observed.fetch_max(time, Ordering::SeqCst);
        }
    }

    /// The latest time that was given or observed.
    pub(crate) fn latest(&self) -> Micros {
        self.latest.load(Ordering::SeqCst)
    }

    /// Follows the [latest](HybridClock::latest) time of a node that has sent a job here, or has run one for this node. So a client's time
    /// never goes back, wherever its scripts run.
    pub(crate) fn follow(&self, time: Micros) {
        if !mutant::is(Mutant::ScriptTimeUnseen) {
            self.latest.fetch_max(time, Ordering::SeqCst);
        }
    }

    /// Whether this time or a later one was observed.
    pub(crate) fn has_observed(&self, time: Micros) -> bool {
        self.observed.load(Ordering::SeqCst) >= time
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_rises_past_what_was_seen_unless_that_is_far_ahead() {
        let clock = HybridClock::default();
        assert_eq!([clock.tick(5), clock.tick(5), clock.next()], [5000, 5001, 5002]);
        clock.observe(9000);
        assert_eq!([clock.tick(6), clock.tick(10)], [9001, 10_000]);
        clock.observe(86_400_000_000);
        assert_eq!(clock.tick(11), 11_000);
    }
}
