//! Which of the other nodes clients can be sent to. `commands/sentinel/masters.rs` chooses among them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use quorate_base::NodeId;

/// A node is gone when it has had no link for this time. Nodes renew their links now and then, which takes milliseconds.
const GONE_AFTER: Duration = Duration::from_millis(300);
/// A node is back when it has been linked again for this time. Before, it may still be starting. And clients shouldn't come and go with a
/// node that keeps failing.
const BACK_AFTER: Duration = Duration::from_secs(5);

/// The other nodes that were ever linked.
#[derive(Debug, Default)]
pub(crate) struct Alive {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The time of the first look.
    begun: Option<Instant>,
    others: BTreeMap<NodeId, PeerLiveness>,
}

#[derive(Debug, Clone, Copy)]
struct PeerLiveness {
    is_linked: bool,
    /// When the link was made or broke.
    since: Instant,
    is_alive: bool,
}

impl Alive {
    /// Notes which nodes are linked now, and returns those that are alive. To be called several times a second.
    pub(crate) fn look(&self, linked: &[NodeId], now: Instant) -> BTreeSet<NodeId> {
        let mut state = self.state.lock();
        let begun = *state.begun.get_or_insert(now);
        // A node that starts gets its links one after another.
        let is_early = now - begun < BACK_AFTER;
        for &node in linked {
            state.others.entry(node).or_insert(PeerLiveness {
                is_linked: true,
                since: now,
                is_alive: is_early,
            });
        }
        for (node, seen) in &mut state.others {
            let is_linked = linked.contains(node);
            if seen.is_linked != is_linked {
                seen.is_linked = is_linked;
                seen.since = now;
            }
            let settles = if is_linked { BACK_AFTER } else { GONE_AFTER };
            if now - seen.since >= settles {
                seen.is_alive = is_linked;
            }
        }
        let alive = state.others.iter().filter(|(_, seen)| seen.is_alive);
        alive.map(|(&node, _)| node).collect()
    }

    /// Those of the linked nodes that are alive.
    #[must_use]
    pub(crate) fn among(&self, linked: &[NodeId]) -> BTreeSet<NodeId> {
        let state = self.state.lock();
        let is_alive = |node: &NodeId| state.others.get(node).is_some_and(|seen| seen.is_alive);
        linked.iter().copied().filter(is_alive).collect()
    }

    /// How long ago a node's link was made or broke. Zero if there was none yet.
    #[must_use]
    pub(crate) fn unchanged_for(&self, node: NodeId, now: Instant) -> Duration {
        let state = self.state.lock();
        let seen = state.others.get(&node);
        seen.map_or(Duration::ZERO, |seen| now - seen.since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_gone_soon_and_back_when_it_has_stayed() {
        let (alive, start) = (Alive::default(), Instant::now());
        let look = |ms: u64, linked: &[NodeId]| {
            let alive = alive.look(linked, start + Duration::from_millis(ms));
            Vec::from_iter(alive)
        };
        assert_eq!(look(0, &[2]), [2]);
        assert_eq!(look(1_000, &[2, 3]), [2, 3], "this node has just started");
        assert_eq!(look(6_000, &[3]), [2, 3], "the link may be renewed");
        assert_eq!(alive.among(&[3]), [3].into());
        assert_eq!(look(6_200, &[2, 3]), [2, 3]);
        assert_eq!(look(7_000, &[3]), [2, 3]);
        assert_eq!(look(7_300, &[3]), [3]);
        assert_eq!(look(8_000, &[2, 3, 4]), [3], "2 and 4 may be starting");
        let now = start + Duration::from_secs(9);
        assert_eq!(alive.unchanged_for(2, now), Duration::from_secs(1));
        assert_eq!(look(13_000, &[2, 3, 4]), [2, 3, 4]);
    }
}
