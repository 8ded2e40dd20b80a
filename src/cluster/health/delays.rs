//! The last durations of this node's syncs and round trips.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use quorate_base::NodeId;

/// The shortest of so many measurements counts, so that a single hiccup doesn't.
const MEASUREMENTS: usize = 5;
pub(super) const SLOW: Duration = Duration::from_millis(100);
/// Without a further measurement, nothing is known after this time.
const KNOWN_FOR: Duration = Duration::from_secs(30);

/// What has lately been slow at a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slowness {
    /// How long a sync takes at least, if the disk is slow.
    pub sync_ms: Option<u64>,
    /// The same for a round trip to each peer whose link is slow.
    pub round_trip_ms: BTreeMap<NodeId, u64>,
}

/// What is measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Delay {
    Sync,
    RoundTrip(NodeId),
}

impl fmt::Display for Delay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Delay::Sync => write!(f, "disk fsyncs"),
            Delay::RoundTrip(peer) => write!(f, "round trips to node {peer}"),
        }
    }
}

#[derive(Debug, Default)]
struct Recent {
    last: VecDeque<(Instant, Duration)>,
    /// The shortest since the node has started.
    best: Option<Duration>,
}

impl Recent {
    fn shortest(&self) -> Option<Duration> {
        let (newest, _) = self.last.get(MEASUREMENTS - 1)?;
        let times = self.last.iter().map(|&(_, took)| took);
        times.min().filter(|_| newest.elapsed() < KNOWN_FOR)
    }

    fn slow_ms(&self) -> Option<u64> {
        let slow = self.shortest().filter(|&took| took >= SLOW);
        slow.map(|took| took.as_millis() as u64)
    }
}

/// The newest measurements of a node. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct Delays(Arc<Mutex<BTreeMap<Delay, Recent>>>);

impl Delays {
    /// Records a measurement, and logs when something has become slow or fast.
    pub(crate) fn note(&self, what: Delay, took: Duration) {
        let mut all = self.0.lock();
        let recent = all.entry(what).or_default();
        let before = recent.slow_ms();
        if recent.last.len() == MEASUREMENTS {
            recent.last.pop_front();
        }
        recent.last.push_back((Instant::now(), took));
        recent.best = Some(recent.best.map_or(took, |best| best.min(took)));
        match (before, recent.slow_ms()) {
            (None, Some(ms)) => tracing::warn!("{what} take {ms} ms or more"),
            (Some(_), None) => tracing::info!("{what} are fast again"),
            _ => {}
        }
    }

    /// The shortest of the newest measurements.
    pub(crate) fn shortest(&self, what: Delay) -> Option<Duration> {
        self.0.lock().get(&what)?.shortest()
    }

    /// The longest of the newest measurements, if the last one isn't older than this.
    pub(super) fn longest(&self, what: Delay, within: Duration) -> Option<Duration> {
        let all = self.0.lock();
        let last = &all.get(&what)?.last;
        last.back().filter(|(at, _)| at.elapsed() < within)?;
        last.iter().map(|&(_, took)| took).max()
    }

    /// By how much the median of the newest measurements exceeds twice the best there has been.
    pub(super) fn added(&self, what: Delay) -> Option<Duration> {
        let all = self.0.lock();
        let recent = all.get(&what).filter(|recent| recent.shortest().is_some())?;
        let mut times: Vec<Duration> = recent.last.iter().map(|&(_, took)| took).collect();
        times.sort_unstable();
        Some(times[MEASUREMENTS / 2].saturating_sub(2 * recent.best?))
    }

    /// Tells whether the disk is slow, and which of these peers' links are.
    pub(crate) fn slowness(&self, linked: &[NodeId]) -> Slowness {
        let all = self.0.lock();
        let slow_ms = |what| all.get(&what)?.slow_ms();
        let link = |&peer: &NodeId| Some((peer, slow_ms(Delay::RoundTrip(peer))?));
        Slowness {
            sync_ms: slow_ms(Delay::Sync),
            round_trip_ms: linked.iter().filter_map(link).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_delays_that_last_count_as_slow() {
        let delays = Delays::default();
        let note = |what, all: &[u64]| {
            for &ms in all {
                delays.note(what, Duration::from_millis(ms));
            }
        };
        note(Delay::Sync, &[1, 900, 300, 400, 500]);
        note(Delay::RoundTrip(2), &[150; 4]);
        assert_eq!(delays.slowness(&[2]), Slowness::default());
        note(Delay::Sync, &[350]);
        note(Delay::RoundTrip(2), &[150]);
        assert_eq!(delays.slowness(&[]).sync_ms, Some(300));
        assert_eq!(delays.slowness(&[2, 3]).round_trip_ms, [(2, 150)].into());
        note(Delay::RoundTrip(2), &[1]);
        assert!(delays.slowness(&[2]).round_trip_ms.is_empty());
        tokio::time::advance(KNOWN_FOR).await;
        assert_eq!(delays.slowness(&[2]), Slowness::default());
    }
}
