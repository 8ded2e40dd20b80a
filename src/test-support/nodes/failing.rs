//! Starts a cluster in which one node dies at a failpoint.

use std::time::Duration;

use quorate_base::GroupId;

use super::{NODES, Nodes};
use crate::wait::eventually;

/// How long it may take until the leadership is back at the preferred node.
const HAND_OVER: Duration = Duration::from_secs(30);

pub fn wait_leading(nodes: &Nodes, node: u64, group: GroupId) {
    eventually(&format!("node {node} leads {group}"), HAND_OVER, || {
        // A leader that has been replaced may not know it yet.
        let agrees = |&each: &u64| nodes.leader(each, &group.to_string()) == Some(node);
        NODES.iter().all(agrees).then_some(())
    });
}

/// Starts all nodes; `node` dies when it reaches `point`.
pub fn start_with_failpoint(nodes: &mut Nodes, node: u64, point: &str) {
    for each in NODES {
        nodes.launch(each, (each == node).then_some(point));
    }
    for each in NODES {
        nodes.wait_ready(each);
        nodes.wait_member(each);
    }
}

/// The node that leads a group when all nodes are up.
pub fn preferred(nodes: &Nodes, group: GroupId) -> u64 {
    nodes.config.placement()[&group][0]
}

/// Starts all nodes, and returns the leader of `group`, which dies when it reaches `point`.
pub fn start_with_failing_leader(nodes: &mut Nodes, group: GroupId, point: &str) -> u64 {
    let leader = preferred(nodes, group);
    start_with_failpoint(nodes, leader, point);
    wait_leading(nodes, leader, group);
    leader
}
