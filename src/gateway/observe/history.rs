//! How busy and how slow a node was in the last hour, in steps of some seconds: for the console, and for `quorate status`, which shows the
//! last step.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use hdrhistogram::Histogram;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::stats::Stats;
use quorate_base::Millis;
use quorate_base::bounds::TRAFFIC_POINTS_MAX;
use quorate_cluster::TrafficPoint;

/// Length of a step.
const STEP: Duration = Duration::from_secs(5);
/// Range of the latencies, in microseconds.
const MICROS_MIN: u64 = 1;
const MICROS_MAX: u64 = 60_000_000;

#[derive(Debug, Default)]
pub(crate) struct History {
    /// Latencies since the last step ended. Created at the first command.
    recent: Mutex<Option<Histogram<u64>>>,
    steps: Mutex<Steps>,
}

#[derive(Debug, Default)]
struct Steps {
    /// When the current step began, and the totals of commands and errors at that moment.
    begun: Option<(Instant, [u64; 2])>,
    points: VecDeque<TrafficPoint>,
}

impl History {
    /// Notes data commands that ran together and took so long.
    pub(crate) fn took(&self, took: Duration, commands: usize) {
        // If another thread is noting some, these are left out, which changes no percentile by much.
        let Some(mut recent) = self.recent.try_lock() else {
            return;
        };
        if recent.is_none() {
            *recent = Histogram::new_with_bounds(MICROS_MIN, MICROS_MAX, 2).ok();
        }
        if let Some(spread) = recent.as_mut() {
            let micros = u64::try_from(took.as_micros()).unwrap_or(MICROS_MAX);
            spread.saturating_record_n(micros.max(MICROS_MIN), commands as u64);
        }
    }

    /// Ends the step if it is time. To be called several times a second.
    pub(crate) fn sample(&self, stats: &Stats, clients: &AtomicUsize, memory: u64, at: Millis) {
        let now = Instant::now();
        let mut steps = self.steps.lock();
        let due = steps.begun.is_none_or(|(begun, _)| now - begun >= STEP);
        if !due {
            return;
        }
        let totals = [stats.commands.get(), stats.error_replies.get()];
        let Some((begun, before)) = steps.begun.replace((now, totals)) else {
            return;
        };
        let millis = u64::try_from((now - begun).as_millis()).unwrap_or(u64::MAX);
        // `CONFIG RESETSTAT` lowers the totals.
        let a_second = |which: usize| totals[which].saturating_sub(before[which]) * 1000 / millis.max(1);
        let latencies = self.latencies();
        if TRAFFIC_POINTS_MAX.is_reached(steps.points.len()) {
            steps.points.pop_front();
        }
        steps.points.push_back(TrafficPoint {
            at,
            commands: a_second(0),
            errors: a_second(1),
            clients: clients.load(Ordering::Relaxed),
            memory,
            p50_us: latencies.map(|(half, _)| half),
            p99_us: latencies.map(|(_, most)| most),
        });
    }

    /// The 50th and the 99th percentile of the latencies since the last call.
    fn latencies(&self) -> Option<(u64, u64)> {
        let mut recent = self.recent.lock();
        let spread = recent.as_mut()?;
        if spread.is_empty() {
            return None;
        }
        let found = (spread.value_at_quantile(0.5), spread.value_at_quantile(0.99));
        spread.reset();
        Some(found)
    }

    /// The last complete step.
    #[must_use]
    pub(crate) fn last(&self) -> Option<TrafficPoint> {
        self.steps.lock().points.back().copied()
    }

    /// The newest steps, at most those of an hour.
    #[must_use]
    pub(crate) fn newest(&self, steps: usize) -> Vec<TrafficPoint> {
        let points = &self.steps.lock().points;
        points
            .range(points.len().saturating_sub(steps)..)
            .copied()
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn steps_have_rates_and_latencies_of_their_own_and_an_hour_of_them_is_kept() {
        let (history, stats, clients) = (History::default(), Stats::new(), AtomicUsize::new(3));
        history.sample(&stats, &clients, 0, 0);
        stats.commands.add(500);
        history.took(Duration::from_millis(1), 99);
        history.took(Duration::from_millis(80), 1);
        history.sample(&stats, &clients, 0, 1);
        assert_eq!(history.last(), None, "the step isn't over");
        tokio::time::advance(STEP).await;
        history.sample(&stats, &clients, 0, 5_000);
        let first = history.last().expect("the step is over");
        assert_eq!(
            (first.at, first.commands, first.errors, first.clients),
            (5_000, 100, 0, 3)
        );
        let near = |micros: Option<u64>| micros.is_some_and(|micros| (990..1_010).contains(&micros));
        assert!(near(first.p50_us) && near(first.p99_us), "{first:?}");
        for _ in 0..TRAFFIC_POINTS_MAX.get() {
            tokio::time::advance(STEP).await;
            history.sample(&stats, &clients, 0, 9_000);
        }
        let hour = history.newest(usize::MAX);
        assert_eq!(history.newest(2).len(), 2);
        assert_eq!((hour.len(), hour[0].at), (TRAFFIC_POINTS_MAX.get(), 9_000));
        assert_eq!((hour[0].commands, hour[0].p99_us), (0, None));
        TRAFFIC_POINTS_MAX.assert_reached();
    }
}
