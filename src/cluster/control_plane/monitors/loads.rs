//! How busy the threads of this node and of its peers are, for the choice of leaders (`leaders/`). Peers tell it with their pulse
//! (`leader_watch.rs`).

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use quorate_base::NodeId;
use quorate_host::BusyTime;

const MEASURE_EVERY: Duration = Duration::from_millis(500);
/// A load is the average of so many intervals.
const INTERVALS: usize = 4;
/// Without a further report, a node's load is unknown after this time.
const KNOWN_FOR: Duration = Duration::from_secs(5);
/// A node is busy from this percentage on.
pub(crate) const BUSY: u8 = 85;
/// It stays so until it has been below this percentage for [`CALM_FOR`]. Otherwise it would get back each leader that it hands over.
pub(super) const CALM: u8 = 75;
const CALM_FOR: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Load {
    /// The share of the time in which the node's threads have worked.
    pub percent: u8,
    /// The node has reached [`BUSY`], and has not calmed down since.
    pub busy: bool,
}

#[derive(Debug)]
struct Report {
    percent: u8,
    at: Instant,
    busy_until: Instant,
}

/// The newest loads of all nodes. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct Loads(Arc<Mutex<BTreeMap<NodeId, Report>>>);

impl Loads {
    pub(crate) fn note(&self, node: NodeId, percent: u8, now: Instant) {
        let mut all = self.0.lock();
        let before = all.get(&node).map_or(now, |report| report.busy_until);
        let limit = if now < before { CALM } else { BUSY };
        let report = Report {
            percent,
            at: now,
            busy_until: if percent >= limit { now + CALM_FOR } else { before },
        };
        all.insert(node, report);
    }

    /// `None`: the node has not told its load lately.
    pub(crate) fn of(&self, node: NodeId, now: Instant) -> Option<Load> {
        let all = self.0.lock();
        let report = all.get(&node).filter(|report| now < report.at + KNOWN_FOR)?;
        Some(Load {
            percent: report.percent,
            busy: now < report.busy_until,
        })
    }

    /// Measures this node's load until the runtime ends.
    pub(crate) async fn measure(self, me: NodeId, busy_time: BusyTime) {
        let mut readings = VecDeque::new();
        loop {
            let (now, worked) = (Instant::now(), busy_time());
            readings.push_back((now, worked));
            if readings.len() > INTERVALS
                && let Some((then, before)) = readings.pop_front()
            {
                let percent =
                    worked.saturating_sub(before).as_micros() * 100 / (now - then).as_micros().max(1);
                self.note(me, percent.min(100) as u8, now);
            }
            tokio::time::sleep(MEASURE_EVERY).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_busy_until_it_has_been_calm_for_a_while() {
        let (loads, start) = (Loads::default(), Instant::now());
        let at = |second| start + Duration::from_secs(second);
        for (second, percent, busy) in [
            (0, 84, false),
            (1, 85, true),
            (30, 75, true),
            (59, 10, true),
            (60, 74, false),
            (61, 84, false),
        ] {
            loads.note(2, percent, at(second));
            assert_eq!(
                loads.of(2, at(second)),
                Some(Load { percent, busy }),
                "at {second} s"
            );
        }
        assert_eq!(loads.of(2, at(61) + KNOWN_FOR), None);
        assert_eq!(loads.of(3, start), None);
    }

    #[tokio::test(start_paused = true)]
    async fn the_load_is_the_share_of_time_in_which_threads_have_worked() {
        let (loads, start) = (Loads::default(), Instant::now());
        let measuring = loads
            .clone()
            .measure(1, Arc::new(move || start.elapsed() * 3 / 5));
        let _ = tokio::time::timeout(MEASURE_EVERY * 10, measuring).await;
        assert_eq!(loads.of(1, Instant::now()).map(|load| load.percent), Some(60));
    }
}
