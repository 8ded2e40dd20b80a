//! The metrics of the first release. Their names and types stay, though some aren't what Prometheus recommends: users have them in their
//! alert rules and dashboards.

use crate::shared::Shared;
use quorate_base::prometheus::{Page, labels};
use quorate_cluster::{Node, NodeStatus, status};
use quorate_raft::GroupStatus;

pub(crate) fn write(page: &mut Page, node: &Node, shared: &Shared, status: &NodeStatus) {
    let (counts, readiness) = (shared.counts(), status::readiness(node));
    page.gauge(
        "quorate_connections",
        "Open client connections",
        counts.connections,
    );
    page.gauge(
        "quorate_connections_accepted",
        "Client connections since the node started; see quorate_client_connections_total",
        counts.accepted,
    );
    page.gauge(
        "quorate_commands",
        "Commands received from clients; see quorate_commands_received_total",
        counts.commands,
    );
    page.gauge(
        "quorate_failed_logins",
        "Logins that have failed; see quorate_access_denied_total",
        counts.failed_logins,
    );
    page.gauge(
        "quorate_peers_connected",
        "Connected peers",
        node.connected().len(),
    );
    page.gauge(
        "quorate_ready",
        "1 if clients can be served here",
        u8::from(readiness.is_ready),
    );
    page.gauge(
        "quorate_groups_without_leader",
        "Groups without a leader that a quorum has recently confirmed",
        readiness.lost.len(),
    );
    page.gauge(
        "quorate_clock_off_milliseconds",
        "Same as quorate_clock_off_seconds",
        node.clock_off().unwrap_or(0),
    );
    page.gauge(
        "quorate_disk_free_bytes",
        "Bytes free on the disk",
        status.report.disk.free,
    );
    page.gauge(
        "quorate_disk_reserve_bytes",
        "Bytes that must be free on the disk, or writes are refused",
        status.report.disk.reserve,
    );
    page.gauge(
        "quorate_disk_refuses_writes",
        "1 if this node refuses writes because its disk is full",
        u8::from(status.report.disk.refuses),
    );
    write_groups(page, status);
}

fn write_groups(page: &mut Page, status: &NodeStatus) {
    let mut by_group = |name: &str, help: &str, value: &dyn Fn(&GroupStatus) -> u64| {
        let sample = |group: &GroupStatus| (labels(&[("group", &group.group)]), value(group));
        page.gauges(name, help, status.groups.iter().map(sample));
    };
    by_group("quorate_term", "Raft term", &|group| group.term);
    by_group("quorate_committed_index", "Last committed log index", &|group| {
        group.committed
    });
    by_group("quorate_applied_index", "Last applied log index", &|group| {
        group.applied
    });
    by_group("quorate_leads", "1 if this node leads the group", &|group| {
        u64::from(group.leader == Some(status.node))
    });
}
