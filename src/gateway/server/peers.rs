//! Logs when a peer is lost and when it is there again, one line each.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use quorate_base::NodeId;
use quorate_cluster::Node;
use quorate_host::until_beat;
use quorate_raft::Missing;

const LOOK_EVERY: Duration = Duration::from_millis(500);
/// A peer counts as lost after this time. By then it is known why it can't be reached. Nodes renew their links now and then, which takes
/// milliseconds.
const SETTLED: Duration = Duration::from_secs(3);

/// The peers that aren't linked.
#[derive(Debug, Default)]
struct Away(BTreeMap<NodeId, Absence>);

#[derive(Debug)]
struct Absence {
    since: Instant,
    logged: bool,
}

impl Away {
    /// Compares the peers that are missing now with those before. Returns the ones to be logged as lost, and those that are back, each
    /// with the time that it was away.
    fn look<'a>(
        &mut self,
        missing: &'a [Missing],
        now: Instant,
    ) -> (Vec<&'a Missing>, Vec<(NodeId, Duration)>) {
        let mut back = Vec::new();
        self.0.retain(|&node, absence| {
            let is_away = missing.iter().any(|missing| missing.node == node);
            if !is_away && absence.logged {
                back.push((node, now - absence.since));
            }
            is_away
        });
        let is_new = |missing: &&Missing| {
            let first = Absence {
                since: now,
                logged: false,
            };
            let absence = self.0.entry(missing.node).or_insert(first);
            let settled = now - absence.since >= SETTLED;
            settled && !std::mem::replace(&mut absence.logged, settled)
        };
        (missing.iter().filter(is_new).collect(), back)
    }
}

/// Logs changes until the runtime ends.
pub(crate) async fn watch(node: Node) {
    let mut away = Away::default();
    loop {
        tokio::time::sleep(until_beat(LOOK_EVERY)).await;
        let missing = node.missing();
        let (lost, mut back) = away.look(&missing, Instant::now());
        for missing in lost {
            tracing::warn!("no connection to {missing}");
        }
        // The others were removed from the cluster.
        back.retain(|(peer, _)| node.connected().contains(peer));
        for (peer, after) in back {
            tracing::info!(
                "node {peer} is connected after {} s without a connection",
                after.as_secs()
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_peer_is_logged_once_and_once_when_it_is_back() {
        let missing = [Missing {
            is_incompatible: false,
            node: 3,
            address: "db3:7101".into(),
            why: "connection refused".into(),
        }];
        let (mut away, start) = (Away::default(), Instant::now());
        let mut look = |second: u64, missing: &[Missing]| {
            let (lost, back) = away.look(missing, start + Duration::from_secs(second));
            (lost.len(), back)
        };
        assert_eq!(look(0, &missing), (0, vec![]));
        assert_eq!(look(1, &[]), (0, vec![]), "a new link");
        for second in [2, 3, 4] {
            assert_eq!(look(second, &missing), (0, vec![]));
        }
        assert_eq!(look(5, &missing), (1, vec![]));
        assert_eq!(look(6, &missing), (0, vec![]), "it is logged already");
        assert_eq!(look(9, &[]), (0, vec![(3, Duration::from_secs(7))]));
        assert_eq!(look(10, &[]), (0, vec![]));
    }
}
