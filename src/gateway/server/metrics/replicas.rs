//! Metrics of the replicas on a node, of its links, and of groups that change their replicas.

use crate::observe::page::{Labels, Page, labels};
use quorate_cluster::{Node, NodeStatus, ReplicaFigures, ShardFigures};

pub fn write(page: &mut Page, node: &Node, status: &NodeStatus) {
    let replicas = node.replica_figures();
    write_replication(page, status, &replicas);
    write_shards(page, &replicas);
    let peers = node.known_map().nodes.keys().copied().collect::<Vec<_>>();
    let linked = peers.iter().filter(|&&peer| peer != node.id()).map(|peer| {
        let is_linked = status.connected.contains(peer);
        (labels(&[("peer", &peer.to_string())]), u8::from(is_linked))
    });
    page.gauges(
        "quorate_peer_linked",
        "1 if this node is linked with the other",
        linked,
    );
    let round_trips = status.connected.iter().filter_map(|&peer| {
        Some((
            labels(&[("peer", &peer.to_string())]),
            node.round_trip(peer)?.as_secs_f64(),
        ))
    });
    page.gauges(
        "quorate_peer_round_trip_seconds",
        "The shortest of the last five round trips to the other node",
        round_trips,
    );
    let moves = node.moves();
    page.gauge(
        "quorate_moves",
        "Groups of the cluster that change their replicas or slots",
        moves.count,
    );
    page.gauge(
        "quorate_move_age_seconds",
        "How long the oldest of these changes has been under way",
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
        "Committed log entries that the replica here hasn't executed yet",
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
        "Log entries that the replica on another node lacks, as the group's leader here knows",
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
        "Keys of the shard's replica here",
        each(replicas, |shard| shard.keys as u64),
    );
    page.gauges(
        "quorate_lock_waiting_requests",
        "Requests that wait for keys which transactions have locked",
        each(replicas, |shard| shard.waiting as u64),
    );
    page.gauges(
        "quorate_prepared_transactions",
        "Transactions that have locked keys and wait for their decision",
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
        "Existing keys that reads have looked up here",
        |shard| shard.tally.hits.get(),
    ),
    (
        "quorate_key_misses_total",
        "Absent keys that reads have looked up here",
        |shard| shard.tally.misses.get(),
    ),
    (
        "quorate_expired_keys_total",
        "Expired keys that the replica has removed",
        |shard| shard.tally.expired.get(),
    ),
    (
        "quorate_evicted_keys_total",
        "Keys that the replica has removed to free memory",
        |shard| shard.tally.evicted.get(),
    ),
    (
        "quorate_lock_waits_total",
        "Requests that had to wait for keys which transactions had locked",
        |shard| shard.tally.waits.get(),
    ),
    (
        "quorate_lock_refusals_total",
        "Attempts of transactions that were refused for locked keys, and repeated",
        |shard| shard.tally.refused.get(),
    ),
];
