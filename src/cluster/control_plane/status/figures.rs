//! Figures for `INFO`, `SAVE` and `WAIT`: the number of keys, counters of hits and evictions, and how far
//! snapshots and replicas have got.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;

use crate::node::Node;
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::payloads::{Size, sizes_in};
use quorate_base::limits::WAIT_STEP_MS;
use quorate_base::{GroupId, Millis};
use quorate_machine::Tally;
use quorate_raft::Group;

/// Time for a group to answer.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The state of the snapshots of this node's replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Saved {
    /// When the last snapshot was written. `None` if this process has written none.
    pub last: Option<Millis>,
    /// How long it took to write.
    pub took: Duration,
    /// Whether a snapshot is being written.
    pub under_way: bool,
    /// Bytes of log after the last snapshots.
    pub unsaved_bytes: u64,
}

/// The size of each database in all shards together. If a leader doesn't answer, the replica here counts, so that an outage doesn't look
/// like a loss of keys. Without such a replica, the shard is left out.
pub async fn sizes(node: &Node) -> BTreeMap<u16, Size> {
    let (deadline, lacks_nodes) = (Instant::now() + TIMEOUT, super::lacks_nodes(node));
    let shards = (0..node.ring().shards()).map(GroupId::Shard);
    let asked = shards.map(|shard| async move {
        let is_lost = lacks_nodes && node.leader(shard).is_none();
        if !is_lost
            && let Ok(PeerReply::Sizes(sizes)) = node.router().ask(shard, &PeerRequest::Size, deadline).await
        {
            return sizes;
        }
        node.group(shard)
            .map(|group| sizes_in(&group))
            .unwrap_or_default()
    });
    let mut all: BTreeMap<u16, Size> = BTreeMap::new();
    for sizes in join_all(asked).await {
        // A database beyond the clients' holds the replication stream.
        for (number, size) in sizes.into_iter().filter(|(number, _)| *number < node.databases()) {
            all.entry(number).or_default().add(&size);
        }
    }
    all
}

/// The counters of the shards' replicas on this node.
#[must_use]
pub fn tallies(node: &Node) -> Vec<Arc<Tally>> {
    let groups = node.local_groups();
    let tally = |group: &Group| group.peek(|machine| Some(Arc::clone(machine.as_shard()?.tally())));
    groups.iter().filter_map(tally).collect()
}

/// How many other members of a shard a client waits for that has asked for `wanted`.
///
/// `INFO` lists all peers and the `redis_replicas` as replicas, and Redisson waits for that many at each lock. If the shard doesn't have
/// so many members, its healthy ones are enough.
fn awaited(node: &Node, shard: u16, wanted: usize, redis_replicas: usize) -> usize {
    let map = node.known_map();
    match map.groups.get(&GroupId::Shard(shard)) {
        Some(voters) if (voters.len()..map.nodes.len() + redis_replicas).contains(&wanted) => {
            let usable = node.usable();
            let healthy = voters.iter().filter(|&&id| usable.counts(id)).count();
            healthy.saturating_sub(1).max(voters.len() / 2)
        }
        _ => wanted,
    }
}

/// Waits until `wanted` other members of each shard have all writes that are committed now (but see `awaited`), or `timeout`
/// has passed. Returns the number of such members at the shard that has fewest.
pub async fn replicated(
    node: &Node,
    shards: &BTreeSet<u16>,
    wanted: usize,
    redis_replicas: usize,
    timeout: Duration,
) -> usize {
    let until = Instant::now() + timeout;
    let asked = shards.iter().map(|&shard| async move {
        loop {
            let least = awaited(node, shard, wanted, redis_replicas);
            let left = until.saturating_duration_since(Instant::now());
            // Asked in steps, because the leader may change.
            let step = left.min(Duration::from_millis(WAIT_STEP_MS));
            let timeout_ms = u64::try_from(step.as_millis()).unwrap_or(WAIT_STEP_MS);
            let request = PeerRequest::Replicas { least, timeout_ms };
            let deadline = Instant::now() + step + TIMEOUT;
            let reply = node.router().ask(GroupId::Shard(shard), &request, deadline).await;
            match reply {
                Ok(PeerReply::Replicas(have)) if have >= least || Instant::now() >= until => return have,
                Err(_) if Instant::now() >= until => return 0,
                _ => {}
            }
        }
    });
    join_all(asked).await.into_iter().min().unwrap_or(0)
}

/// Writes snapshots of all replicas on this node, one after another.
///
/// # Errors
/// A replica has stopped, or its snapshot could not be written.
pub async fn save(node: &Node) -> Result<(), String> {
    for group in node.local_groups() {
        group.save().await?;
    }
    Ok(())
}

#[must_use]
pub fn saved(node: &Node) -> Saved {
    let groups = node.local_groups();
    let last = groups.iter().filter_map(Group::snapshot_written).max();
    Saved {
        last: last.map(|(at, _)| {
            let ago = u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX);
            node.now().saturating_sub(ago)
        }),
        took: last.map_or(Duration::ZERO, |(_, took)| took),
        under_way: groups.iter().any(Group::writes_snapshot),
        unsaved_bytes: groups.iter().map(Group::bytes_since_snapshot).sum(),
    }
}
