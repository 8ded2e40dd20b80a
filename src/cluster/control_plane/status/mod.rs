//! The state of a node, for `quorate status` and the admin port.

mod clients;
mod facts;
pub(crate) mod figures;
mod halted;
pub(crate) mod measured;
pub(crate) mod outlook;
pub(crate) mod readiness;
pub(crate) mod report;
pub(crate) mod slow;
pub(crate) mod transactions;
pub(crate) mod upgrade;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;

pub use self::clients::{open_transactions, traffic_of_others};
pub use self::facts::{verdict, verdict_by, why_not_caught_up};
pub use self::figures::{replicated, save, saved, sizes, tallies};
pub use self::halted::{halted, retry_entry, skip_entry};
pub use self::measured::{
    conflicts, log_figures, moves, outcomes, replica_figures, retries, sent_home, take_longest,
};
pub use self::readiness::{has_stalled_disk, lacks_nodes, readiness};
pub use self::report::{note_caught_up, note_clients, note_stopping};
pub use self::slow::slow_steps;
pub use self::transactions::overview;
pub use self::upgrade::{finalize_upgrade, upgrade};
use crate::control_plane::monitors::standby::Standby;
use crate::findings::{self, FullGroup, LostGroup, Quorum, Verdict};
use crate::health::{Delay, Report, SickStatus};
use crate::node::Node;
use crate::settings::SettingStatus;
use quorate_base::{GroupId, NodeId};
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
    #[serde(flatten)]
    pub report: Arc<Report>,
    pub groups: Vec<GroupStatus>,
    pub ring: Vec<ShardShare>,
    /// Groups that this node can't use.
    pub lost: Vec<LostGroup>,
    /// Groups that refuse writes because of full disks.
    pub unwritable: Vec<FullGroup>,
    /// The sick nodes and relayed links that this node knows of.
    #[serde(rename = "findings")]
    pub sick: Vec<SickStatus>,
    /// The zones of the nodes that have one.
    pub zones: BTreeMap<NodeId, String>,
    pub quorums: Vec<Quorum>,
    /// The last reports of its linked peers.
    pub peers: BTreeMap<NodeId, Arc<Report>>,
    /// What this node makes of all that.
    pub verdict: Verdict,
    /// Nodes that have joined later and aren't linked, each with the reason. The cluster's config file doesn't tell of them.
    pub missing_newcomers: BTreeMap<NodeId, String>,
    /// The settings that were given a value, by `CONFIG SET` or in the config file.
    pub settings: Vec<SettingStatus>,
    /// Groups that no node archives, in a cluster with an archive.
    pub unarchived: Vec<String>,
    /// The age of the newest complete backup, in seconds. `None`: none is recorded.
    pub backup_age_s: Option<u64>,
    /// `None`: no import follows another server into this cluster.
    pub standby: Option<Standby>,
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
    let facts = facts::gather(node, &map);
    let (verdict, members) = (findings::verdict(&facts), &facts.nodes.members);
    let peers = node.connected().into_iter();
    NodeStatus {
        node: node.id(),
        version: env!("CARGO_PKG_VERSION"),
        cluster_id: format!("{:032x}", node.cluster_id()),
        cluster_name: node.config().cluster.name.clone(),
        nodes: map.nodes.len(),
        removed: map.removed.iter().copied().collect(),
        clients: (map.nodes.iter().map(|(&id, member)| (id, member.client.clone()))).collect(),
        replication: map.replication,
        survives: verdict.survives.unwrap_or(0),
        report: Arc::clone(&members[&node.id()].report),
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
        zones: (members
            .iter()
            .filter_map(|(&id, member)| Some((id, member.zone.clone()?))))
        .collect(),
        peers: peers
            .filter_map(|id| Some((id, Arc::clone(&members.get(&id)?.report))))
            .collect(),
        verdict,
        lost: facts.lost,
        unwritable: facts.unwritable,
        sick: facts.nodes.sick,
        quorums: facts.quorums,
        missing_newcomers: missing_newcomers(node),
        settings: node.settings().status(),
        unarchived: facts.unarchived,
        backup_age_s: backup_age_s(node),
        standby: node.node_state().import_mark.standby(node.router(), node.now()),
    }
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
