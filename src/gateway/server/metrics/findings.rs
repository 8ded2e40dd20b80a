//! Metrics of a node's readiness, of its verdict on the cluster, and of the cluster's role.

use std::collections::BTreeSet;

use quorate_base::prometheus::{Page, labels};
use quorate_cluster::{Node, NodeStatus, status};

pub(crate) fn write(page: &mut Page, node: &Node, status: &NodeStatus) {
    let readiness = status::readiness(node);
    page.gauge(
        "quorate_ready",
        "1 if clients can be served here",
        u8::from(readiness.is_ready(node)),
    );
    page.gauge(
        "quorate_groups_without_leader",
        "Groups without a leader that a quorum has recently confirmed",
        readiness.lost.len(),
    );
    let verdict = &status.verdict;
    // A node may have the same fault twice, as with two slow links.
    let all = verdict
        .findings
        .iter()
        .map(|it| (it.severity.name(), &*it.cause, &*it.culprit));
    let samples = all
        .collect::<BTreeSet<_>>()
        .into_iter()
        .map(|(severity, cause, culprit)| {
            (
                labels(&[("severity", severity), ("cause", cause), ("culprit", culprit)]),
                1,
            )
        });
    page.gauges(
        "quorate_finding",
        "1 for each thing that is wrong with the cluster, as far as this node knows",
        samples,
    );
    let may_stop = verdict
        .nodes
        .get(&status.node)
        .is_some_and(|own| own.why_keep.is_none());
    page.gauge(
        "quorate_may_stop",
        "1 if this node may be stopped now",
        u8::from(may_stop),
    );
    let zones = verdict.zones.iter();
    let zones = zones.map(|(zone, needed)| (labels(&[("spared_zone", zone)]), u8::from(needed.is_none())));
    page.gauges(
        "quorate_may_lose_zone",
        "1 if the cluster can do without the zone now",
        zones,
    );
    let lag = status
        .standby
        .iter()
        .map(|it| (labels(&[("source", &it.source)]), it.lag_s.map_or(-1, i128::from)));
    page.gauges(
        "quorate_standby_lag_seconds",
        "How old the data of this standby may be; -1 if that is not known",
        lag,
    );
    write_sick(page, status);
    write_room(page, status);
}

fn write_room(page: &mut Page, status: &NodeStatus) {
    let room = status.verdict.room.as_deref();
    page.gauges(
        "quorate_room_bytes",
        "How much more data fits into the cluster, if it spreads evenly over the slots",
        room.and_then(|room| room.more_bytes)
            .map(|bytes| (labels(&[]), bytes)),
    );
    let repairs = room.into_iter().flat_map(|room| {
        let nodes = ("node", room.without_node.values().all(Option::is_none));
        let zones = ("zone", room.without_zone.values().all(Option::is_none));
        [Some(nodes), (!room.without_zone.is_empty()).then_some(zones)]
            .into_iter()
            .flatten()
    });
    page.gauges(
        "quorate_could_repair",
        "1 if the cluster could rebuild the replicas of any one node, or zone, on the others",
        repairs.map(|(loss, could)| (labels(&[("loss", loss)]), u8::from(could))),
    );
}

fn write_sick(page: &mut Page, status: &NodeStatus) {
    let (mut nodes, mut links) = (Vec::new(), Vec::new());
    for sick in &status.sick {
        let (node, cause) = (sick.node.to_string(), ("cause", sick.cause.as_str()));
        match sick.peer {
            None => nodes.push((labels(&[("sick_node", &node), cause]), 1)),
            Some(peer) => links.push((labels(&[("from", &node), ("to", &peer.to_string()), cause]), 1)),
        }
    }
    page.gauges(
        "quorate_node_sick",
        "1 for each node that is sick or recovering, as far as this node knows",
        nodes,
    );
    page.gauges(
        "quorate_link_relayed",
        "1 for each link that goes through a third node, as far as this node knows",
        links,
    );
}
