//! What a node has measured since it started, for metrics and consoles. Asks no other node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::data_plane::commit::outcomes::Outcomes;
use crate::data_plane::executor::conflicts::Conflicts;
use crate::node::Node;
use quorate_base::measures::Counted;
use quorate_base::{GroupId, NodeId, RetryReason};
use quorate_machine::{Machine, Tally};
use quorate_raft::Group;
use quorate_storage::archive::{Archive, ArchiveFigures};

/// Measurements of the node's log and disk. Times are in nanoseconds.
#[derive(Debug, Clone, Default)]
pub struct LogFigures {
    /// Requests of each log entry that this node has proposed.
    pub requests: Counted,
    /// Times from the proposal of an entry to its execution, after a majority had it on disk.
    pub commits: Counted,
    /// How often a replica here has learnt of a new leader or term.
    pub elections: u64,
    /// Reads that were answered under a lease, and waits of writes for the end of one.
    pub lease_reads: u64,
    pub lease_waits: u64,
    /// Times to write to the journal, and to sync it.
    pub writes: Counted,
    pub syncs: Counted,
    /// The age of the oldest unfinished write or sync.
    pub stalled: Duration,
    /// Size of the journal's files that are in use.
    pub journal_bytes: u64,
    /// Memory of the newest log entries.
    pub memory_bytes: u64,
    /// `None`: the node has no archive.
    pub archive: Option<ArchiveFigures>,
}

/// A replica on this node.
#[derive(Debug, Clone)]
pub struct ReplicaFigures {
    pub group: GroupId,
    pub snapshot_bytes: u64,
    /// How many log entries each other replica lacks. Empty unless this one leads.
    pub lags: BTreeMap<NodeId, u64>,
    /// `None` for a coordinator.
    pub shard: Option<ShardFigures>,
}

#[derive(Debug, Clone)]
pub struct ShardFigures {
    pub keys: usize,
    /// Requests that wait now for keys which transactions have locked.
    pub waiting: usize,
    /// Transactions that have locked keys.
    pub prepared: usize,
    pub tally: Arc<Tally>,
}

/// The groups that change their replicas or slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Moves {
    pub count: usize,
    /// How long the oldest change has been under way.
    pub longest: Duration,
}

#[must_use]
pub fn log_figures(node: &Node) -> LogFigures {
    let figures = node.inner.groups.figures();
    let mut all = LogFigures {
        requests: figures.requests.look(),
        commits: figures.commits.look(),
        elections: figures.elections.get(),
        lease_reads: figures.lease_reads.get(),
        lease_waits: figures.lease_waits.get(),
        ..LogFigures::default()
    };
    // Without any replica, nothing is written.
    if let Some(group) = node.local_groups().first() {
        let (journal, measured) = (group.journal(), group.journal().figures());
        all.writes = measured.writes.look();
        all.syncs = measured.syncs.look();
        all.stalled = measured.stalled_for();
        all.journal_bytes = measured.bytes();
        all.memory_bytes = journal.memory_bytes() as u64;
        all.archive = group.archive().map(Archive::figures);
    }
    all
}

/// The longest sync of the journal and the longest commit of a log entry since the last call.
#[must_use]
pub fn take_longest(node: &Node) -> (Duration, Duration) {
    let groups = node.local_groups();
    let sync = groups
        .first()
        .map(|group| group.journal().figures().longest_sync.take());
    let commit = node.inner.groups.figures().longest_commit.take();
    (sync.unwrap_or_default(), commit)
}

/// The replicas on this node.
#[must_use]
pub fn replica_figures(node: &Node) -> Vec<ReplicaFigures> {
    let shard = |machine: &Machine| {
        let shard = machine.as_shard()?;
        Some(ShardFigures {
            keys: shard.keyspace().len(),
            waiting: shard.parked(),
            prepared: shard.prepared().count(),
            tally: Arc::clone(shard.tally()),
        })
    };
    let figures = |group: &Group| ReplicaFigures {
        group: group.id(),
        snapshot_bytes: group.snapshot_bytes(),
        lags: group.lags(),
        shard: group.peek(shard),
    };
    node.local_groups().iter().map(figures).collect()
}

/// How transactions of this node's clients over several shards have ended.
#[must_use]
pub fn outcomes(node: &Node) -> &Outcomes {
    &node.parts().basics.writer.outcomes
}

#[must_use]
pub fn conflicts(node: &Node) -> &Conflicts {
    &node.parts().basics.conflicts
}

/// How often this node has planned requests again, by the name of the reason.
#[must_use]
pub fn retries(node: &Node) -> [(&'static str, u64); RetryReason::ALL.len()] {
    RetryReason::ALL.map(|reason| (reason.name(), node.planner().retried[reason as usize].get()))
}

/// How many transactions of this node's clients were sent to the homes of their keys, by what became of them.
#[must_use]
pub fn sent_home(node: &Node) -> [(&'static str, u64); 3] {
    let sent = &node.parts().basics.jobs.sent_home;
    [
        ("committed", sent.committed.get()),
        ("returned", sent.returned.get()),
        ("looked_up", sent.looked_up.get()),
    ]
}

/// The groups of the cluster that change their replicas or give slots away, as far as this node knows.
#[must_use]
pub fn moves(node: &Node) -> Moves {
    let (map, now) = (node.known_map(), node.now());
    let of_slots = map.slots.moves.values().map(|step| step.since);
    let begun = map.moves.values().map(|step| step.since).chain(of_slots).min();
    Moves {
        count: map.moves.len() + map.slots.moves.len(),
        longest: Duration::from_millis(begun.map_or(0, |since| now.saturating_sub(since))),
    }
}
