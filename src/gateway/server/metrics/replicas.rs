//! Metrics of the replicas on a node, of its links, and of groups that change their replicas.

use quorate_base::prometheus::{Labels, Page, labels};
use quorate_cluster::{Node, NodeStatus, ReplicaFigures, ShardFigures, status};

pub(crate) fn write(page: &mut Page, node: &Node, status: &NodeStatus) {
    let replicas = status::replica_figures(node);
    write_replication(page, status, &replicas);
    write_shards(page, &replicas);
    let connected = node.connected();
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

fn write_replication(page: &mut Page, status: &NodeStatus, replicas: &[ReplicaFigures]) {
    let logs = status.groups.iter();
    page.gauges(
        "quorate_log_size_bytes",
        "Size of the group's log entries",
        logs.map(|group| (labels(&[("group", &group.group)]), group.log_bytes)),
    );
    page.gauges(
        "quorate_snapshot_size_bytes",
        "Size of the replica's last snapshot",
        replicas
            .iter()
            .map(|replica| (of(replica), replica.snapshot_bytes)),
    );
    let behind = status.groups.iter().map(|group| {
        let behind = group.committed.saturating_sub(group.applied);
        (labels(&[("group", &group.group)]), behind)
    });
    page.gauges(
        "quorate_apply_lag_entries",
        "Committed log entries that the local replica has not applied yet",
        behind,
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
