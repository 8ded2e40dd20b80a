//! The cluster map: which nodes there are, where they are reached, which of them hold each group's replicas, and which shard has which
//! slot. It is part of the replicated state of the first coordinator's group.
//!
//! ```text
//!  planner (`ring/planner.rs`) ─▶ Begin(group, move) ─▶ the group's leader changes its members ─▶ Moved(group, members) ─▶ next move
//! ```
//!
//! The map tells what should be and what was last reported. Safety never depends on it: a group's members are those in its own log.

mod changes;
mod slots;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use changes::{MapChange, MapRefusal};
pub use slots::{SlotMove, Slots};

use quorate_base::mutant::{self, Mutant};
use quorate_base::{GroupId, Millis, NodeId};

/// A node of the cluster, as others reach it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// `host:port` for other nodes.
    pub peer: String,
    /// `host:port` for Redis's clients.
    pub client: String,
    pub memcached: Option<String>,
    pub admin: String,
    pub zone: Option<String>,
    /// Its replicas are moved to other nodes, and then it is removed.
    pub leaves: bool,
    /// The random number of the node's data directory: if it asks again, it gets the same id. 0 for nodes of the cluster's config file.
    pub nonce: u64,
    /// `host:port` for Redis's clients in cluster mode.
    pub redis_cluster: Option<String>,
}

/// Why a replica is moved.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum MoveReason {
    /// The group has fewer replicas than it should.
    TooFew,
    /// The node leaves the cluster.
    Leaves,
    /// The node has not been seen for too long.
    Lost,
    /// Other nodes have more replicas.
    Balance,
    /// The node is sick, and the group has no healthy majority. Since [`Rules::SICK_MOVES`](super::Rules::SICK_MOVES).
    Sick,
}

/// One step of a plan: a group gets a replica, loses one, or both.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    pub to: Option<NodeId>,
    pub from: Option<NodeId>,
    pub why: MoveReason,
    /// Replicated time when it began.
    pub since: Millis,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterMap {
    /// Grows with each change.
    pub epoch: u64,
    /// Replicas a group should have.
    pub replication: u16,
    pub nodes: BTreeMap<NodeId, Member>,
    /// Nodes that were removed. Their ids are never used again.
    pub removed: BTreeSet<NodeId>,
    /// The voters of each group. The first one is the preferred leader.
    pub groups: BTreeMap<GroupId, Vec<NodeId>>,
    /// The moves under way: one at a time for each group.
    pub moves: BTreeMap<GroupId, Move>,
    /// When nodes were removed, in replicated time.
    pub removed_at: BTreeMap<NodeId, Millis>,
    /// The rules that all groups follow ([`Rules`](super::Rules)). All nodes know them. They rise when an operator makes an upgrade final.
    pub version: u32,
    /// Which shard has which slot.
    pub slots: Slots,
    /// Groups that were created while the cluster ran and have had no leader yet. Their replicas begin with the nodes in `groups` as
    /// members, which therefore don't change before.
    pub fresh: BTreeSet<GroupId>,
}

impl ClusterMap {
    /// The nodes that have to run a replica of this group: its voters, and the one that is being added.
    #[must_use]
    pub fn replicas(&self, group: GroupId) -> Vec<NodeId> {
        let voters = self.groups.get(&group).into_iter().flatten().copied();
        let new = self.moves.get(&group).and_then(|step| step.to);
        let mut all: Vec<NodeId> = voters.collect();
        all.extend(new.filter(|node| !all.contains(node)));
        all
    }

    /// The groups with a replica on a node.
    #[must_use]
    pub fn groups_of(&self, node: NodeId) -> Vec<GroupId> {
        let all = self.groups.keys().copied();
        all.filter(|group| self.replicas(*group).contains(&node))
            .collect()
    }

    /// The number of coordinators up to the first that has had no leader yet.
    #[must_use]
    pub fn coordinators(&self) -> u16 {
        let all = self.groups.range(..GroupId::Shard(0));
        all.take_while(|(group, _)| !self.fresh.contains(group)).count() as u16
    }

    /// The number of nodes that don't leave.
    #[must_use]
    pub fn staying(&self) -> usize {
        self.nodes.values().filter(|node| !node.leaves).count()
    }

    /// How many replicas groups are heading for. Two are only for a pair of nodes, and one of these may leave.
    #[must_use]
    pub fn wanted_replicas(&self) -> u16 {
        if self.replication == 2 && self.staying() < 2 {
            1
        } else {
            self.replication
        }
    }

    /// Whether one node has the only replica of everything, and a second one has nothing yet.
    #[must_use]
    pub fn has_unused_second(&self) -> bool {
        self.replication == 1
            && self.nodes.len() == 2
            && self.staying() == 2
            && self.nodes.keys().any(|&node| self.groups_of(node).is_empty())
    }

    /// Each shard, and whether these nodes are a quorum of it, both before and after a move that is under way.
    pub fn quorums<'a>(&'a self, nodes: &'a BTreeSet<NodeId>) -> impl Iterator<Item = (GroupId, bool)> + 'a {
        let shards = self
            .groups
            .keys()
            .filter(|group| matches!(group, GroupId::Shard(_)));
        shards.map(|&shard| {
            let replicas = self.replicas(shard);
            let among = replicas.iter().filter(|node| nodes.contains(node)).count();
            (shard, among * 2 > replicas.len())
        })
    }

    /// Notes the time of removals. To be called after each change.
    pub fn date_removals(&mut self, now: Millis) {
        for id in &self.removed {
            self.removed_at.entry(*id).or_insert(now);
        }
    }

    /// The id for the next node.
    #[must_use]
    pub fn next_node(&self) -> NodeId {
        if mutant::is(Mutant::IdUsedAgain) {
            return self.nodes.keys().max().map_or(1, |last| last + 1);
        }
        let last = self.nodes.keys().chain(&self.removed).max();
        last.map_or(1, |last| last + 1)
    }
}
