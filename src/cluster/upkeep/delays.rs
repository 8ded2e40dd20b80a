//! Notices a disk or a link that stays slow. Clients see only that writes take long, and operators need to know where to look.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::rpc::payloads::Slowness;
use quorate_base::NodeId;

/// The shortest of so many measurements counts, so that a single hiccup doesn't.
const MEASUREMENTS: usize = 5;
const SLOW: Duration = Duration::from_millis(100);
/// Without a further measurement, nothing is known after this time.
const KNOWN_FOR: Duration = Duration::from_secs(30);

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
struct Recent(VecDeque<(Instant, Duration)>);

impl Recent {
    fn shortest(&self) -> Option<Duration> {
        let (newest, _) = self.0.get(MEASUREMENTS - 1)?;
        let times = self.0.iter().map(|&(_, took)| took);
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
        if recent.0.len() == MEASUREMENTS {
            recent.0.pop_front();
        }
        recent.0.push_back((Instant::now(), took));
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
