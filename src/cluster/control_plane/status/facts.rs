//! Gathers what this node knows of the cluster, for `findings/`. Asks nobody, so it answers at once in an outage too.

use std::collections::{BTreeMap, BTreeSet};

use super::report;
use crate::control_plane::monitors::members;
use crate::findings::{self, Facts, FullGroup, LostGroup, Quorum, Verdict};
use crate::node::Node;
use quorate_base::NodeId;
use quorate_machine::map::ClusterMap;
use quorate_ring::planner::voters_after;

/// What is wrong with the cluster, as far as this node knows.
#[must_use]
pub fn verdict(node: &Node) -> Verdict {
    verdict_by(node, &node.known_map())
}

/// The same, with the voters of a map that may be newer than this node's.
#[must_use]
pub fn verdict_by(node: &Node, map: &ClusterMap) -> Verdict {
    findings::verdict(&gather(node, map))
}

/// See [`findings::why_not_caught_up`].
#[must_use]
pub fn why_not_caught_up(node: &Node) -> Option<String> {
    let facts = gather(node, &node.known_map());
    // Obstacles in its config don't count: all nodes may have them, and would then get no clients.
    let lost = node
        .node_state()
        .obstacles
        .of_data()
        .map(|_| "the node's data directory is missing or damaged".into());
    lost.or_else(|| findings::why_not_caught_up(&facts.nodes.members[&node.id()].report, &facts))
}

pub(super) fn gather(node: &Node, map: &ClusterMap) -> Facts {
    report::renew(node);
    let unarchived = node.node_state().coverage.unarchived();
    let standby = node.node_state().import_mark.standby(node.router(), node.now());
    Facts {
        standby_lag_s: standby.and_then(|standby| standby.lag_s),
        nodes: members::facts(node.router(), &node.node_state().health),
        room: node.node_state().room.outlook(),
        silent_addresses: Vec::new(),
        quorums: quorums(map),
        groups: node.all_groups().len(),
        lost: lost(node),
        unwritable: unwritable(node),
        unarchived: unarchived.iter().map(ToString::to_string).collect(),
    }
}

fn quorums(map: &ClusterMap) -> Vec<Quorum> {
    let mut alike: BTreeMap<BTreeSet<NodeId>, Vec<String>> = BTreeMap::new();
    for (group, voters) in &map.groups {
        let after = map.moves.get(group).map(|step| voters_after(voters, step));
        for voters in after.iter().chain([voters]) {
            let groups = alike.entry(voters.iter().copied().collect()).or_default();
            groups.push(group.to_string());
        }
    }
    let quorum = |(voters, groups): (BTreeSet<NodeId>, _)| Quorum {
        voters: voters.into_iter().collect(),
        groups,
    };
    alike.into_iter().map(quorum).collect()
}

/// The groups with a leader that refuse writes: without the full disks, no majority is left.
fn unwritable(node: &Node) -> Vec<FullGroup> {
    let full = node.router().full_disks().into_iter();
    let full: BTreeSet<NodeId> = full.map(|(id, _)| id).collect();
    if full.is_empty() {
        return Vec::new();
    }
    let (map, linked) = (node.known_map(), node.connected());
    let takes_writes = |id: &&NodeId| !full.contains(*id) && (**id == node.id() || linked.contains(*id));
    let refuses = |voters: &[NodeId]| {
        let has_full = voters.iter().any(|id| full.contains(id));
        has_full && voters.iter().filter(takes_writes).count() * 2 <= voters.len()
    };
    let groups = map.groups.iter();
    let groups = groups.filter(|(group, voters)| refuses(voters) && node.leader(**group).is_some());
    groups
        .map(|(group, voters)| FullGroup {
            group: group.to_string(),
            full: voters.iter().copied().filter(|id| full.contains(id)).collect(),
        })
        .collect()
}

/// The groups that this node can't use, with the replicas that it has no link to.
fn lost(node: &Node) -> Vec<LostGroup> {
    let (map, linked) = (node.known_map(), node.connected());
    let is_away = |id: &NodeId| *id != node.id() && !linked.contains(id);
    let all = node.all_groups().into_iter();
    let lost = all.filter(|&group| node.leader(group).is_none());
    lost.map(|group| {
        // Sorted, because the map has them in the order in which they should lead.
        let mut replicas = map.replicas(group);
        replicas.sort_unstable();
        LostGroup {
            group: group.to_string(),
            absent: replicas.iter().copied().filter(is_away).collect(),
            replicas,
        }
    })
    .collect()
}
