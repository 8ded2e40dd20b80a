//! Plans the groups that the cluster should have and doesn't have yet.

use super::Plan;
use super::sketch::{At, Group, Sketch, Standing, is_shard};
use super::waiting::Waiting;
use quorate_base::GroupId;
use quorate_base::limits::COORDINATORS_MAX;
use quorate_machine::map::{ClusterMap, MapChange, MoveReason};

/// Groups that one call creates. They start on their nodes and elect their leaders at the same time.
const CREATES_MAX: usize = 64;

impl Plan {
    /// A cluster that nodes have joined gets a coordinator for each, as `quorate init` gives a new one. None is ever removed, so they are
    /// added only while all nodes are there to stay. A config that has asked for fewer than its nodes is respected.
    fn coordinators(&self, map: &ClusterMap) -> u16 {
        let nodes = &self.sketch.nodes;
        let founders = map.nodes.values().filter(|member| member.nonce == 0).count();
        let grows = founders < map.nodes.len()
            && founders <= map.coordinators().into()
            && nodes
                .iter()
                .all(|node| node.standing == Standing::Stays && !node.away);
        if grows {
            nodes.len().min(COORDINATORS_MAX.into()) as u16
        } else {
            0
        }
    }

    /// `bytes` is the size of all shards.
    pub(crate) fn create(&mut self, map: &ClusterMap, bytes: u64) {
        let wanted = (0..map.slots.wanted).map(GroupId::Shard);
        let wanted = wanted.chain((0..self.coordinators(map)).map(GroupId::Coordinator));
        let missing = wanted.filter(|group| !map.groups.contains_key(group));
        let missing: Vec<GroupId> = missing.take(CREATES_MAX).collect();
        if missing.is_empty() {
            return;
        }
        let (mut leads, mut shards_led) = (self.sketch.leads(|_| true), self.sketch.leads(is_shard));
        let each = bytes / u64::from(map.slots.wanted.max(1));
        for id in missing {
            let Some(mut voters) = self.sketch.voters_of_new(id, each) else {
                let why = MoveReason::TooFew;
                self.stuck.push(Waiting::NoNode { group: id, why });
                continue;
            };
            // The preferred leader comes first; the others keep their order.
            let nodes = &self.sketch.nodes;
            if let Some(first) = voters
                .iter()
                .copied()
                .min_by_key(|&at| (nodes[at].away, is_shard(id).then_some(shards_led[at]), leads[at]))
            {
                voters.sort_by_key(|&at| at != first);
                leads[first] += 1;
                shards_led[first] += usize::from(is_shard(id));
            }
            let members = voters.iter().map(|&at| nodes[at].id).collect();
            self.changes.push(MapChange::Create(id, members));
            self.sketch.add(Group {
                id,
                voters,
                bytes: 0,
                moves: false,
                settled: true,
            });
        }
    }
}

impl Sketch {
    /// The nodes for a new group: those with the fewest replicas, in different zones if there are enough. A shard goes to those with the
    /// fewest shards, unless they are too small for one more of `each` bytes. `None`: there are too few nodes.
    fn voters_of_new(&self, id: GroupId, each: u64) -> Option<Vec<At>> {
        let mut voters = Vec::with_capacity(self.replication);
        while voters.len() < self.replication {
            let others = self.open.iter().copied().filter(|at| !voters.contains(at));
            let present = others.min_by_key(|&at| {
                let node = &self.nodes[at];
                let shards =
                    is_shard(id).then_some(((node.shards as u64 + 1) * each > node.room.most, node.shards));
                (
                    self.uses_zone(&voters, node.zone, None),
                    shards,
                    node.replicas,
                    at,
                )
            });
            voters.push(present.or_else(|| self.absent_node(&voters))?);
        }
        self.has_quorum(&voters).then_some(voters)
    }

    /// A node that can't take a replica now. A majority of others is enough for a group to begin.
    fn absent_node(&self, voters: &[At]) -> Option<At> {
        let stays = |at: &At| self.nodes[*at].standing == Standing::Stays && !voters.contains(at);
        let others = (0..self.nodes.len()).filter(stays);
        others.min_by_key(|&at| {
            let node = &self.nodes[at];
            (self.uses_zone(voters, node.zone, None), node.replicas, at)
        })
    }
}
