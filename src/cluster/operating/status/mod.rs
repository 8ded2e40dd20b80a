//! The state of a node, for `quorate status` and the admin port.

pub(crate) mod diagnosis;
pub(crate) mod figures;
mod halted;
pub(crate) mod measured;
mod open;
pub(crate) mod readiness;
pub(crate) mod safety;
mod sick;
pub(crate) mod slow;
mod traffic;
pub(crate) mod transactions;
pub(crate) mod upgrade;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::Serialize;

use self::diagnosis::{FullGroup, LostGroup};
pub use self::figures::{replicated, save, saved, sizes, tallies};
pub use self::halted::{halted, retry_entry, skip_entry};
pub use self::measured::{
    conflicts, log_figures, moves, outcomes, replica_figures, retries, sent_home, take_longest,
};
pub use self::open::open_transactions;
pub use self::readiness::{has_stalled_disk, lacks_nodes, readiness};
pub use self::safety::not_safe;
pub use self::sick::FindingStatus;
pub use self::slow::slow_steps;
pub use self::traffic::traffic_of_others;
pub use self::transactions::overview;
pub use self::upgrade::{finalize_upgrade, upgrade};
use crate::health::{Delay, Finding, Slowness};
use crate::node::Node;
use crate::settings::SettingStatus;
use quorate_base::{GroupId, NodeId};

use quorate_machine::map::ClusterMap;
use quorate_raft::GroupStatus;

#[derive(Debug, Clone, Serialize)]
pub struct NodeStatus {
    pub node: NodeId,
    pub version: &'static str,
    pub cluster_id: String,
    pub cluster_name: String,
    /// Number of nodes in the cluster.
    pub nodes: usize,
    /// Nodes that were removed from it.
    pub removed: Vec<NodeId>,
    /// The client address of each node.
    pub clients: BTreeMap<NodeId, String>,
    /// How many replicas each group should have, and how many more nodes may fail now.
    pub replication: u16,
    pub survives: usize,
    pub connected: Vec<NodeId>,
    pub refilling: bool,
    pub groups: Vec<GroupStatus>,
    pub ring: Vec<ShardShare>,
    pub memory: MemoryStatus,
    pub disk: DiskStatus,
    /// How many seconds this node's clock is ahead of the others (negative: behind), if it is too wrong for the
    /// node to lead.
    pub clock_off_s: Option<i64>,
    /// How many seconds replicated time is ahead of the clocks, if that is more than their skew may be.
    pub log_time_ahead_s: Option<u64>,
    /// In how many seconds the node's certificate expires (negative: it has expired). `None`: it has none.
    pub certificate_expires_s: Option<i64>,
    /// Users whose passwords in this node's config are not in effect.
    pub ignored_passwords: Vec<String>,
    /// Groups that this node can't use.
    pub lost: Vec<LostGroup>,
    /// A sentence on each replica here that is halted at a log entry, and on each that is still replaying its log.
    pub halted: Vec<String>,
    pub replaying: Vec<String>,
    /// Groups that refuse writes because of full disks.
    pub unwritable: Vec<FullGroup>,
    pub slow: Slowness,
    /// The sick nodes and relayed links that this node knows of.
    pub findings: Vec<FindingStatus>,
    /// Nodes that have joined later and aren't linked, each with the reason. The cluster's config file doesn't tell of them.
    pub missing_newcomers: BTreeMap<NodeId, String>,
    /// The settings that were given a value, by `CONFIG SET` or in the config file.
    pub settings: Vec<SettingStatus>,
    /// Groups that no node archives, in a cluster with an archive.
    pub unarchived: Vec<String>,
    /// The age of the newest complete backup, in seconds. `None`: none is recorded.
    pub backup_age_s: Option<u64>,
}

/// Memory that keys and values take on a node, and what was removed to limit it.
#[derive(Debug, Clone, Serialize)]
pub struct MemoryStatus {
    /// Bytes.
    pub used: u64,
    /// The part of that which may be evicted, and the rest.
    pub evictable: u64,
    pub protected: u64,
    /// Bytes; 0 means no limit.
    pub limit: u64,
    pub policy: &'static str,
    /// Whether writes that need memory are refused, or evict keys.
    pub full: bool,
    /// Whether they are refused, because no key may be evicted.
    pub refuses: bool,
    /// Keys that this node's replicas have evicted or expired since the node started.
    pub evicted: u64,
    pub expired: u64,
}

/// The disk of a node's data directory.
#[derive(Debug, Clone, Serialize)]
pub struct DiskStatus {
    /// Bytes.
    pub free: u64,
    /// Bytes that must stay free for snapshots and the log.
    pub reserve: u64,
    /// Whether writes are refused because less than that is free.
    pub refuses: bool,
}

/// A shard's part of the ring, and the content of its replica here.
#[derive(Debug, Clone, Serialize)]
pub struct ShardShare {
    pub shard: u16,
    pub slots: usize,
    /// Percentage of the 16384 slots.
    pub share: f64,
    /// Keys in the replica on this node; `None` if there is none, or if it is being filled.
    pub keys: Option<usize>,
    /// Whether the replica on this node still gets its data from the others.
    pub filling: bool,
    /// Prepared transactions without a decision, in that replica.
    pub prepared: Option<usize>,
}

/// The current state, as this node sees it.
#[must_use]
pub fn of_node(node: &Node) -> NodeStatus {
    let map = node.known_map();
    let disk = node.disk_level();
    NodeStatus {
        node: node.id(),
        version: env!("CARGO_PKG_VERSION"),
        cluster_id: format!("{:032x}", node.cluster_id()),
        cluster_name: node.config().cluster.name.clone(),
        nodes: map.nodes.len(),
        removed: map.removed.iter().copied().collect(),
        clients: (map.nodes.iter().map(|(&id, member)| (id, member.client.clone()))).collect(),
        replication: map.replication,
        survives: survives(node, &map),
        connected: node.connected(),
        refilling: node.is_refilling(),
        groups: node
            .local_groups()
            .iter()
            .map(|group| GroupStatus {
                // Only a confirmed leader: the one that the replica believes in may have lost its quorum.
                leader: node.leader(group.id()),
                ..group.status()
            })
            .collect(),
        ring: shares(node),
        memory: memory_status(node),
        disk: DiskStatus {
            free: disk.free,
            reserve: disk.reserve,
            refuses: disk.refuses,
        },
        clock_off_s: node.clock_off().map(|ms| ms / 1000),
        log_time_ahead_s: node.log_time_ahead().map(|ms| ms / 1000),
        certificate_expires_s: node.node_state().certificate_expires_s(),
        ignored_passwords: node.users().ignored_passwords(),
        lost: lost(node),
        halted: own_absences(node, true),
        replaying: own_absences(node, false),
        unwritable: unwritable(node),
        slow: node.node_state().health.delays.slowness(&node.connected()),
        findings: findings(node).into_iter().map(Into::into).collect(),
        missing_newcomers: missing_newcomers(node),
        settings: node.settings().status(),
        unarchived: unarchived(node),
        backup_age_s: backup_age_s(node),
    }
}

fn own_absences(node: &Node, halted: bool) -> Vec<String> {
    let all = node.router().absences().into_iter();
    let own = all.filter(|one| one.node == node.id() && one.halt.is_some() == halted);
    own.map(|one| one.to_string()).collect()
}

/// How many more nodes may fail before some group loses its quorum. All but the [`healthy_nodes`] count as failed.
#[must_use]
pub fn survives(node: &Node, map: &ClusterMap) -> usize {
    let healthy = healthy_nodes(node);
    map.survives(|id| healthy.contains(&id))
}

/// This node and its linked peers, except those that are sick, are being refilled, or have a replica that is out of service.
#[must_use]
pub fn healthy_nodes(node: &Node) -> BTreeSet<NodeId> {
    let (linked, hellos) = (node.connected(), node.inner.links.hellos());
    let absences = node.router().absences();
    let hellos = hellos.borrow();
    let is_healthy = |&id: &NodeId| match hellos.get(&id) {
        _ if absences.iter().any(|one| one.node == id) || !node.node_state().health.is_healthy(id) => false,
        _ if id == node.id() => !node.is_refilling(),
        peer => peer.is_some_and(|peer| peer.formed),
    };
    linked.into_iter().chain([node.id()]).filter(is_healthy).collect()
}

/// The nodes and links that are sick, as far as this node hears of them.
#[must_use]
pub fn findings(node: &Node) -> Vec<Finding> {
    node.node_state().health.findings(&node.connected())
}

/// Whether clients should be kept away from this node or a peer, because it is sick and the others can do without it.
#[must_use]
pub fn is_drained(node: &Node, id: NodeId) -> bool {
    node.node_state().health.is_drained(id)
}

/// The groups that no node archives, in a cluster with an archive.
#[must_use]
pub fn unarchived(node: &Node) -> Vec<String> {
    let groups = node.node_state().coverage.unarchived();
    groups.iter().map(ToString::to_string).collect()
}

fn backup_age_s(node: &Node) -> Option<u64> {
    let time = node.settings().stored().last_backup()?;
    Some(node.now().saturating_sub(time) / 1000)
}

fn shares(node: &Node) -> Vec<ShardShare> {
    let (ring, map) = (node.ring(), node.known_map());
    // A replica that moves here becomes a voter when it has the data.
    let votes = |group| {
        map.groups
            .get(&group)
            .is_some_and(|voters| voters.contains(&node.id()))
    };
    let share = |shard: u16| {
        let group = GroupId::Shard(shard);
        let held = node.group(group).and_then(|group| {
            group.peek(|machine| {
                machine
                    .as_shard()
                    .map(|s| (s.keyspace().len(), s.prepared().count()))
            })
        });
        let slots = ring.slots_of(shard);
        let filling = held.is_some() && (node.is_refilling() || !votes(group));
        ShardShare {
            shard,
            slots,
            share: slots as f64 * 100.0 / f64::from(quorate_ring::SLOTS),
            keys: held.filter(|_| !filling).map(|(keys, _)| keys),
            filling,
            prepared: held.map(|(_, prepared)| prepared),
        }
    };
    (0..ring.shards()).map(share).collect()
}

fn missing_newcomers(node: &Node) -> BTreeMap<NodeId, String> {
    let map = node.known_map();
    let has_joined = |node| map.nodes.get(&node).is_some_and(|member| member.nonce != 0);
    let missing = node.missing().into_iter().filter(|peer| has_joined(peer.node));
    missing.map(|peer| (peer.node, peer.why)).collect()
}

/// The shortest of the last few round trips to a peer.
#[must_use]
pub fn round_trip(node: &Node, peer: NodeId) -> Option<Duration> {
    node.node_state().health.delays.shortest(Delay::RoundTrip(peer))
}

fn memory_status(node: &Node) -> MemoryStatus {
    let (evicted, expired) = node.gone();
    let used = node.memory_used();
    let evictable = node.memory_evictable().min(used);
    MemoryStatus {
        used,
        evictable,
        protected: used - evictable,
        limit: node.settings().maxmemory(),
        policy: node.settings().maxmemory_policy().name(),
        full: memory_is_full(node),
        refuses: memory_refuses_writes(node),
        evicted,
        expired,
    }
}

fn memory_is_full(node: &Node) -> bool {
    let limit = node.settings().maxmemory();
    // Without any command to judge, the machine's memory alone decides.
    limit > 0 && node.memory_used() >= limit || node.node_state().memory.refuses(&[])
}

/// Whether writes that need memory are refused, because it is full and no key may be evicted.
#[must_use]
pub fn memory_refuses_writes(node: &Node) -> bool {
    memory_is_full(node) && node.memory_evictable() == 0
}

/// The groups with a leader that refuse writes: without the full disks, no majority is left.
#[must_use]
pub fn unwritable(node: &Node) -> Vec<FullGroup> {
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
#[must_use]
pub fn lost(node: &Node) -> Vec<LostGroup> {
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
