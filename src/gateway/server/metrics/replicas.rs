//! Metrics of the replicas on a node, of its links, and of groups that change their replicas.

use quorate_base::prometheus::{Labels, Page, labels};
use quorate_cluster::{Node, NodeStatus, ReplicaFigures, ShardFigures, status};
use quorate_raft::GroupStatus;

pub(crate) fn write(page: &mut Page, node: &Node, status: &NodeStatus) {
    let replicas = status::replica_figures(node);
    write_groups(page, status);
    write_replication(page, &replicas);
    write_shards(page, &replicas);
    let connected = node.connected();
    page.gauge("quorate_peers_connected", "Connected peers", connected.len());
    let peers = node.known_map().nodes.keys().copied().collect::<Vec<_>>();
    let linked = peers.iter().filter(|&&peer| peer != node.id()).map(|peer| {
        let is_linked = connected.contains(peer);
        (labels(&[("peer", &peer.to_string())]), u8::from(is_linked))
    });
    page.gauges(
        "quorate_peer_linked",
        "1 if this node is connected to the peer",
        linked,
    );
    let round_trips = connected.iter().filter_map(|&peer| {
        Some((
            labels(&[("peer", &peer.to_string())]),
            status::round_trip(node, peer)?.as_secs_f64(),
        ))
    });
    page.gauges(
        "quorate_peer_round_trip_seconds",
        "Minimum of the last five round-trip times to the peer",
        round_trips,
    );
    page.gauge(
        "quorate_halted_replicas",
        "Replicas on this node that are halted at a log entry",
        status.report.halted.len(),
    );
    let moves = status::moves(node);
    page.gauge(
        "quorate_moves",
        "Groups with a replica move or slot migration in progress",
        moves.count,
    );
    page.gauge(
        "quorate_move_age_seconds",
        "Age of the oldest replica move or slot migration in progress",
        moves.longest.as_secs_f64(),
    );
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
    by_group(
        "quorate_log_size_bytes",
        "Size of the group's log entries",
        &|group| group.log_bytes as u64,
    );
    by_group(
        "quorate_apply_lag_entries",
        "Committed log entries that the local replica has not applied yet",
        &|group| group.committed.saturating_sub(group.applied),
    );
}

fn write_replication(page: &mut Page, replicas: &[ReplicaFigures]) {
    page.gauges(
        "quorate_snapshot_size_bytes",
        "Size of the replica's last snapshot",
        replicas
            .iter()
            .map(|replica| (of(replica), replica.snapshot_bytes)),
    );
    let lags = replicas.iter().flat_map(|replica| {
        let group = replica.group.to_string();
        let lag = move |(peer, &lag): (&u64, &u64)| {
            let labels = labels(&[("group", &group), ("replica", &peer.to_string())]);
            (labels, lag)
        };
        replica.lags.iter().map(lag)
    });
    page.gauges(
        "quorate_replica_lag_entries",
        "Replication lag of a follower in log entries, as seen by the leader on this node",
        lags,
    );
}

fn of(replica: &ReplicaFigures) -> Labels {
    labels(&[("group", &replica.group.to_string())])
}

/// A value of each shard.
fn each(replicas: &[ReplicaFigures], value: fn(&ShardFigures) -> u64) -> impl Iterator<Item = (Labels, u64)> {
    let sample = move |replica: &ReplicaFigures| Some((of(replica), value(replica.shard.as_ref()?)));
    replicas.iter().filter_map(sample)
}

fn write_shards(page: &mut Page, replicas: &[ReplicaFigures]) {
    page.gauges(
        "quorate_keys",
        "Keys in the local replica of the shard",
        each(replicas, |shard| shard.keys as u64),
    );
    page.gauges(
        "quorate_lock_waiting_requests",
        "Requests waiting for keys locked by transactions",
        each(replicas, |shard| shard.waiting as u64),
    );
    page.gauges(
        "quorate_prepared_transactions",
        "Prepared transactions that hold locks and are waiting for a decision",
        each(replicas, |shard| shard.prepared as u64),
    );
    for (name, help, value) in COUNTERS {
        page.counters(name, help, each(replicas, *value));
    }
}

type Counter = (&'static str, &'static str, fn(&ShardFigures) -> u64);

/// Each replica executes the same log, so these are about the same on all nodes. Only reads run on one of them.
const COUNTERS: &[Counter] = &[
    (
        "quorate_key_hits_total",
        "Key lookups by reads on this node that found the key (hits)",
        |shard| shard.tally.hits.get(),
    ),
    (
        "quorate_key_misses_total",
        "Key lookups by reads on this node that found no key (misses)",
        |shard| shard.tally.misses.get(),
    ),
    (
        "quorate_expired_keys_total",
        "Expired keys that the replica has removed",
        |shard| shard.tally.expired.get(),
    ),
    (
        "quorate_evicted_keys_total",
        "Keys that the replica has evicted to free memory",
        |shard| shard.tally.evicted.get(),
    ),
    (
        "quorate_lock_waits_total",
        "Requests that had to wait for keys locked by transactions",
        |shard| shard.tally.waits.get(),
    ),
    (
        "quorate_lock_refusals_total",
        "Transaction attempts that were retried after a lock conflict",
        |shard| shard.tally.refused.get(),
    ),
];
