//! Has all groups follow the rules in the cluster map (`machine/rules.rs`).
//!
//! ```text
//!  `quorate upgrade --finalize` ─▶ map, in the first coordinator ─▶ all nodes, by their pulses ─▶ each group's leader logs it
//! ```
//!
//! So until an operator makes an upgrade final, logs and snapshots have nothing that the release before can't read.
//! [`bootstrap`](super::bootstrap) tells with which rules a cluster begins.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::rpc::agreed::{Agreed, HOME};
use crate::rpc::failpoints;
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::payloads::Release;
use crate::rpc::router::Router;
use quorate_base::{GroupId, NodeId};
use quorate_machine::{Body, Coordinator, Machine, Request, Rules};
use quorate_raft::Group;

/// Pause before a leader tries again to log new rules.
const AGAIN: Duration = Duration::from_secs(1);

/// The rules in the cluster map of this replica. `None`: it has no map.
pub(crate) fn in_map(machine: &Machine) -> Option<Rules> {
    let map = machine.as_coordinator().and_then(Coordinator::map);
    map.map(|map| map.version.into())
}

/// Logs new rules for the groups that are led here.
pub(crate) struct Raising {
    agreed: Agreed,
    /// When a group was last asked to follow newer rules.
    asked: BTreeMap<GroupId, Instant>,
}

impl Raising {
    #[must_use]
    pub(crate) fn new(agreed: Agreed) -> Raising {
        Raising {
            agreed,
            asked: BTreeMap::new(),
        }
    }

    /// Looks at a replica. To be called a few times a second.
    pub(crate) fn look(&mut self, group: &Group) {
        if group.id() == HOME
            && let Some(rules) = group.peek(in_map)
        {
            self.agreed.hear(rules);
        }
        // If this program is too old for the cluster, a log entry will tell it.
        let rules = self.agreed.get().min(Rules::newest());
        if !group.is_leader() || group.peek(Machine::rules) >= rules || failpoints::delays_rules() {
            return;
        }
        let now = Instant::now();
        if self.asked.get(&group.id()).is_some_and(|&at| now < at + AGAIN) {
            return;
        }
        self.asked.insert(group.id(), now);
        let group = group.clone();
        quorate_host::spawn(async move {
            match group.propose(Request::anonymous(Body::Rules(rules))).await {
                Ok(_) => tracing::debug!(group = %group.id(), "log entries now use rules version {rules}"),
                Err(e) => tracing::debug!(group = %group.id(), "rules {rules} are not logged yet: {e}"),
            }
        });
    }
}

/// Asks nodes which programs they run. `None`: no answer within `timeout`.
pub(crate) async fn releases(
    nodes: &[NodeId],
    router: &Router,
    timeout: Duration,
) -> BTreeMap<NodeId, Option<Release>> {
    let limit = Instant::now() + timeout;
    let mut releases: BTreeMap<NodeId, Option<Release>> = nodes.iter().map(|&node| (node, None)).collect();
    for (node, reply) in router
        .ask_nodes(nodes.to_vec(), &PeerRequest::Release, limit)
        .await
    {
        if let PeerReply::Release(release) = reply {
            releases.insert(node, Some(release));
        }
    }
    releases
}
