//! Measures for how much of the time the process isn't allowed to run, as under a CPU quota. A thread that does nothing else notices that,
//! and isn't delayed by the node's own work: a node that is only busy is healthy.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

const TICK: Duration = Duration::from_millis(30);
/// A busy machine wakes a thread this much too late.
const JITTER: Duration = Duration::from_millis(15);
/// An interval ends with the first tick after this time, so that even a long pause falls into only one.
const INTERVAL: Duration = Duration::from_millis(500);
/// Of so many intervals, the worst few don't count.
const INTERVALS: usize = 8;
const FORGIVEN: usize = 2;

#[derive(Debug, Default)]
struct Meter {
    passed: Duration,
    lost: Duration,
    percents: VecDeque<u64>,
}

impl Meter {
    fn tick(&mut self, took: Duration) {
        self.passed += took;
        if took > TICK + JITTER {
            self.lost += took.saturating_sub(TICK);
        }
        if self.passed >= INTERVAL {
            self.percents
                .push_front((100 * self.lost.as_millis() / self.passed.as_millis()) as u64);
            self.percents.truncate(INTERVALS);
            (self.passed, self.lost) = Default::default();
        }
    }

    fn percent(&self) -> u64 {
        let mut all = Vec::from(self.percents.clone());
        all.sort_unstable();
        all.into_iter().nth_back(FORGIVEN).unwrap_or(0)
    }
}

/// Measures until it is dropped.
pub(crate) struct Pauses(Arc<Mutex<Meter>>);

impl Pauses {
    pub(crate) fn start() -> Pauses {
        let pauses = Pauses(Arc::default());
        let (meter, mut last) = (Arc::downgrade(&pauses.0), Instant::now());
        let mut tick = move || {
            let before = std::mem::replace(&mut last, Instant::now());
            meter
                .upgrade()
                .inspect(|meter| meter.lock().tick(last - before))
                .is_some()
        };
        if quorate_host::is_simulated() {
            quorate_host::spawn(async move {
                while tick() {
                    tokio::time::sleep(TICK).await;
                }
            });
            return pauses;
        }
        let run = move || {
            while tick() {
                std::thread::sleep(TICK);
            }
        };
        if let Err(e) = std::thread::Builder::new()
            .name("quorate-pauses".into())
            .spawn(run)
        {
            tracing::warn!(
                "this node won't notice if it is throttled, because a thread cannot be started: {e}"
            );
        }
        pauses
    }

    pub(crate) fn percent(&self) -> u64 {
        self.0.lock().percent()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn percent(ticks: &[u64]) -> u64 {
        let mut meter = Meter::default();
        for &ms in ticks {
            meter.tick(Duration::from_millis(ms));
        }
        meter.percent()
    }

    #[test]
    fn only_pauses_that_keep_coming_count() {
        assert_eq!(percent(&[30, 30, 30, 210].repeat(20)), 60);
        assert_eq!(percent(&[40; 200]), 0);
        assert_eq!(percent(&[&[30; 50][..], &[60_000], &[30; 50]].concat()), 0);
    }
}
