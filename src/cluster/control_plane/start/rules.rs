//! Keeps a starting node from serving under rules that its code doesn't expect.
//!
//! Outside `machine`, all code takes [`Rules::KNOWN_TO_ALL`] for granted. A cluster that the release before has never finalized follows older
//! ones, so the node finalizes that earlier upgrade. This rules out no rollback, since the release before knows these rules too.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::join::SETTLES;
use crate::control_plane::status::upgrade::agree_on;
use crate::node::Node;
use quorate_base::{Mutant, mutant};
use quorate_machine::Rules;

const POLL_EVERY: Duration = Duration::from_millis(10);
/// How many times a node waits [`SETTLES`] for its replicas to follow the cluster's rules.
const WAITS_MAX: usize = 5;

/// Waits until the cluster map has at least [`Rules::KNOWN_TO_ALL`], and raises its rules if they are older.
///
/// That is enough for groups that have yet to log the new rules: their leaders refuse a request that needs them, and the router tries again.
async fn require_known_to_all(node: &Node) {
    let agreed = node.node_state().leader_watch.agreed();
    // A simulation begins such a cluster with nodes that pretend to know only older rules.
    let required = Rules::KNOWN_TO_ALL.min(Rules::newest());
    loop {
        let map = node.known_map();
        // Before the first epoch there is no map, and the cluster is about to begin with the newest rules that its nodes know.
        if map.epoch > 0 {
            agreed.hear(map.version.into());
        }
        if agreed.get() >= required || mutant::is(Mutant::ServesUnderOldRules) {
            return;
        }
        if map.epoch == 0 {
            sleep(POLL_EVERY).await;
        } else if let Err(why) = raise_to(required, node).await {
            tracing::warn!("this node serves no client before the cluster's last upgrade is final: {why}");
            sleep(5 * SETTLES).await;
        } else {
            tracing::info!(
                "finalized the cluster's last upgrade: log entries now use rules version {required}"
            );
            agreed.hear(required);
        }
    }
}

/// A member that still runs an earlier release would stop at the new rules, and might take a quorum with it. One that is down can't be
/// asked, and must not keep the others from serving. It says what to do when it returns.
async fn raise_to(rules: Rules, node: &Node) -> Result<(), String> {
    node.inner.links.settle(2 * SETTLES).await;
    match node
        .router()
        .missing()
        .into_iter()
        .find(|peer| peer.is_incompatible)
    {
        Some(peer) => Err(peer.why),
        None => agree_on(node, rules).await,
    }
}

/// Waits until the node may serve, and then for a while until its replicas follow the cluster's rules. Stops waiting for those after
/// [`SETTLES`] if a group has no leader.
pub async fn newest_rules(node: &Node) {
    require_known_to_all(node).await;
    let groups = node.local_groups();
    let agreed = node.node_state().leader_watch.agreed();
    for _ in 0..WAITS_MAX {
        if timeout(SETTLES, agreed.followed_by(&groups)).await.is_ok() {
            return;
        }
        if groups.iter().any(|group| group.leader().0.is_none()) {
            break;
        }
    }
    tracing::info!("serving clients although some groups still follow older rules");
}
