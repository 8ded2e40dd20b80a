//! Tells whether a node can serve clients. Load balancers ask this at the admin port, and `findings/` says why it can't.

use crate::node::Node;
use quorate_base::{GroupId, NodeId};

/// A node can serve if it can use at least half of the shards. Shards without a leader are usually lost to all
/// nodes, and a load balancer must not remove the whole cluster because of one of them. Shards without slots don't count.
#[derive(Debug, Clone)]
pub struct Readiness {
    pub can_serve: bool,
    /// Groups that this node cannot use: [`Node::leader`] knows none for them.
    pub lost: Vec<GroupId>,
}

impl Readiness {
    /// Whether the node can serve, and isn't [drained](crate::findings::Usable::is_drained). That judges all members, which would take too
    /// long for each new connection.
    #[must_use]
    pub fn is_ready(&self, node: &Node) -> bool {
        self.can_serve && !node.usable().is_drained(node.id())
    }
}

/// Whether a group has too few replicas on linked nodes for a majority. Such a group stays without a leader until more nodes are up.
#[must_use]
pub fn lacks_nodes(node: &Node) -> bool {
    let (map, linked) = (node.router().map().get(), node.connected());
    let is_here = |id: &&NodeId| **id == node.id() || linked.contains(*id);
    let mut groups = map.groups.values();
    groups.any(|voters| voters.iter().filter(is_here).count() * 2 <= voters.len())
}

/// Whether this node's disk has been found to be stalled, and still is.
#[must_use]
pub fn has_stalled_disk(node: &Node) -> bool {
    node.router().bypasses_replicas()
}

#[must_use]
pub fn readiness(node: &Node) -> Readiness {
    let all = node.all_groups();
    let ring = node.ring();
    let is_used = |group: &&GroupId| matches!(group, GroupId::Shard(shard) if ring.slots_of(*shard) > 0);
    let lost: Vec<GroupId> = all
        .iter()
        .copied()
        .filter(|&group| node.leader(group).is_none())
        .collect();
    let (shards, without) = (
        all.iter().filter(is_used).count(),
        lost.iter().filter(is_used).count(),
    );
    let can_serve = without * 2 <= shards && without < shards;
    Readiness { can_serve, lost }
}
