//! Changes of the cluster map, as the log has them. Each may be logged again without harm.

use std::collections::btree_map::Entry;

use serde::{Deserialize, Serialize};

use super::{ClusterMap, Member, Move, SlotMove};
use crate::Rules;
use crate::slots::SlotSet;
use quorate_base::limits::SHARDS_MAX;
use quorate_base::mutant::{self, Mutant};
use quorate_base::{GroupId, NodeId};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MapChange {
    /// The first map of a cluster. Has no effect if there is one.
    Bootstrap(Box<ClusterMap>),
    /// A node joins, or is reached at other addresses.
    Node(NodeId, Member),
    /// A node has to leave, or may stay after all.
    Leaves(NodeId, bool),
    /// A group begins to change its replicas.
    Begin(GroupId, Move),
    /// The group doesn't change its replicas after all.
    CallOff(GroupId),
    /// The group's log has these voters now. Ends this move, or reports a group without one. Has no effect if the group has begun another.
    Moved(GroupId, Vec<NodeId>, Option<Move>),
    /// The node has no replicas any more, and is removed for good.
    Remove(NodeId),
    /// All of these, unless the map has changed since this epoch.
    Planned(u64, Vec<MapChange>),
    /// All nodes know these rules, and none goes back to a release that doesn't. Older rules than the map's have no effect.
    Version(u32),
    /// The shard of each slot at the cluster's first start. Has no effect if the map knows where they are.
    Owners(Vec<u16>),
    /// Slots are to be spread over so many shards. Those that don't exist are created.
    Shards(u16),
    /// A new group begins with these members, the preferred leader first. Has no effect if there is such a group.
    Create(GroupId, Vec<NodeId>),
    /// A new group has a leader, and follows the cluster's rules.
    Formed(GroupId),
    /// One shard is to give slots to another, by command.
    GiveSlots { from: u16, to: u16, slots: SlotSet },
    /// This shard begins to give slots away. The map chooses the move's id.
    BeginSlots(u16, SlotMove),
    /// The move has ended, and the other shard serves the slots.
    SlotsMoved { from: u16, id: u64 },
    /// The move has ended, and the shard keeps its slots.
    SlotsCalledOff { from: u16, id: u64 },
    /// No more slots begin to move: they are spread, or an operator stops it.
    SlotsSettled,
    /// Each group is to have so many replicas.
    Replicas(u16),
    /// The node has an empty data directory with this nonce. Its earlier directory no longer counts.
    Emptied(NodeId, u64),
}

/// Why a change has no effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum MapRefusal {
    #[error("there is no map yet")]
    NoMap,
    #[error("node {0} was removed from the cluster, and its id is never used again")]
    WasRemoved(NodeId),
    #[error("there is no node {0}")]
    UnknownNode(NodeId),
    #[error("there is no {0}")]
    UnknownGroup(GroupId),
    #[error("{0} is changing its replicas already")]
    Moves(GroupId),
    #[error("node {0} still has replicas")]
    HasReplicas(NodeId),
    #[error("too few nodes would be left for {0} replicas: add one, or see `quorate replicas set`")]
    TooFewNodes(u16),
    #[error("another node has got the id {0}")]
    Taken(NodeId),
    #[error("the map has changed meanwhile")]
    HasChanged,
    #[error("{0} has had no leader yet")]
    IsNew(GroupId),
    #[error("{0} shards: must be 1 to {max}", max = SHARDS_MAX)]
    NumberOfShards(u16),
    #[error("the map doesn't tell yet which shard has which slot")]
    NoOwners,
    #[error("slots are still being spread over the shards")]
    Spreading,
    #[error("shard-{0} isn't in use: set a higher number of shards")]
    UnusedShard(u16),
    #[error("shard-{0} doesn't have all of these slots, or they are on their way already")]
    NotItsSlots(u16),
    #[error("shard-{0} or the other one is moving slots already")]
    MovesSlots(u16),
    #[error("{0} replicas: must be odd, for majorities")]
    EvenReplicas(u16),
    #[error("{0} replicas do not fit on {1} node(s): add nodes first")]
    TooManyReplicas(u16, usize),
}

impl ClusterMap {
    /// Applies a change to an existing map.
    ///
    /// # Errors
    /// The map is unchanged.
    pub fn change(&mut self, change: MapChange) -> Result<(), MapRefusal> {
        let before = self.clone();
        if mutant::is(Mutant::IdUsedAgain)
            && let MapChange::Node(id, _) = &change
        {
            self.removed.remove(id);
        }
        let changed = self.try_change(change);
        if changed.is_err() {
            *self = before;
        } else if *self != before {
            self.epoch += 1;
        }
        changed
    }

    fn set_node(&mut self, id: NodeId, member: Member) -> Result<(), MapRefusal> {
        let before = self.nodes.get(&id);
        let nonce = before.map_or(member.nonce, |before| before.nonce);
        // Two leaders, one after the other, may have chosen the same id for two nodes.
        if member.nonce != 0 && member.nonce != nonce {
            return Err(MapRefusal::Taken(id));
        }
        let leaves = before.is_some_and(|before| before.leaves);
        self.nodes.insert(
            id,
            Member {
                leaves,
                nonce,
                ..member
            },
        );
        Ok(())
    }

    fn try_change(&mut self, change: MapChange) -> Result<(), MapRefusal> {
        match change {
            MapChange::Bootstrap(_) => {}
            MapChange::Node(id, _) if self.removed.contains(&id) => return Err(MapRefusal::WasRemoved(id)),
            MapChange::Node(id, member) => self.set_node(id, member)?,
            MapChange::Leaves(id, leaves) => self.set_leaves(id, leaves)?,
            MapChange::Begin(group, step) => {
                if !self.groups.contains_key(&group) {
                    return Err(MapRefusal::UnknownGroup(group));
                }
                if self.moves.contains_key(&group) {
                    return Err(MapRefusal::Moves(group));
                }
                if self.fresh.contains(&group) {
                    return Err(MapRefusal::IsNew(group));
                }
                if let Some(id) = step.to.filter(|id| !self.nodes.contains_key(id)) {
                    return Err(MapRefusal::UnknownNode(id));
                }
                self.moves.insert(group, step);
            }
            MapChange::CallOff(group) => drop(self.moves.remove(&group)),
            MapChange::Moved(group, voters, step) => {
                let known = self
                    .groups
                    .get_mut(&group)
                    .ok_or(MapRefusal::UnknownGroup(group))?;
                // The order alone may change.
                let has_others =
                    voters.len() != known.len() || voters.iter().any(|node| !known.contains(node));
                if has_others && self.fresh.contains(&group) {
                    return Err(MapRefusal::IsNew(group));
                }
                if self.moves.get(&group) == step.as_ref() {
                    *known = voters;
                    self.moves.remove(&group);
                }
            }
            MapChange::Remove(id) => self.remove(id)?,
            MapChange::Emptied(id, nonce) => {
                self.nodes.get_mut(&id).ok_or(MapRefusal::UnknownNode(id))?.nonce = nonce;
            }
            MapChange::Planned(epoch, _) if epoch != self.epoch => return Err(MapRefusal::HasChanged),
            MapChange::Planned(_, changes) => {
                // One that the map refuses is planned again, if it is still needed.
                for change in changes {
                    let _ = self.try_change(change);
                }
            }
            MapChange::Replicas(replicas) => self.set_replication(replicas)?,
            MapChange::Version(version) => self.version = self.version.max(version),
            MapChange::Create(group, members) => self.create(group, members)?,
            MapChange::Formed(group) => drop(self.fresh.remove(&group)),
            other => self.change_slots(other)?,
        }
        Ok(())
    }

    fn set_leaves(&mut self, id: NodeId, leaves: bool) -> Result<(), MapRefusal> {
        let others = self
            .nodes
            .iter()
            .filter(|(other, node)| **other != id && !node.leaves);
        let needed = if self.replication == 2 {
            1
        } else {
            self.replication
        };
        if leaves && others.count() < usize::from(needed) {
            return Err(MapRefusal::TooFewNodes(self.replication));
        }
        self.nodes.get_mut(&id).ok_or(MapRefusal::UnknownNode(id))?.leaves = leaves;
        Ok(())
    }

    fn remove(&mut self, id: NodeId) -> Result<(), MapRefusal> {
        if !self.groups_of(id).is_empty() {
            return Err(MapRefusal::HasReplicas(id));
        }
        if self.nodes.remove(&id).is_some() {
            self.removed.insert(id);
        }
        self.replication = self.wanted_replicas();
        Ok(())
    }

    fn set_replication(&mut self, replicas: u16) -> Result<(), MapRefusal> {
        let is_pair = replicas == 2 && self.staying() == 2 && Rules::from(self.version) >= Rules::PAIRS;
        if replicas.is_multiple_of(2) && !is_pair {
            return Err(MapRefusal::EvenReplicas(replicas));
        }
        if usize::from(replicas) > self.staying() {
            return Err(MapRefusal::TooManyReplicas(replicas, self.staying()));
        }
        self.replication = replicas;
        Ok(())
    }

    fn create(&mut self, group: GroupId, members: Vec<NodeId>) -> Result<(), MapRefusal> {
        if let Some(id) = members.iter().find(|id| !self.nodes.contains_key(id)) {
            return Err(MapRefusal::UnknownNode(*id));
        }
        if let Entry::Vacant(new) = self.groups.entry(group) {
            new.insert(members);
            self.fresh.insert(group);
        }
        Ok(())
    }

    fn change_slots(&mut self, change: MapChange) -> Result<(), MapRefusal> {
        match change {
            MapChange::Owners(owners) => self.slots.found(owners),
            MapChange::Shards(shards) => self.slots.spread(shards)?,
            MapChange::GiveSlots { from, to, slots } => self.slots.order(from, to, &slots)?,
            MapChange::BeginSlots(from, step) => {
                if let Some(shard) = [from, step.to]
                    .into_iter()
                    .map(GroupId::Shard)
                    .find(|shard| !self.groups.contains_key(shard))
                {
                    return Err(MapRefusal::UnknownGroup(shard));
                }
                let id = self.epoch + 1;
                self.slots.begin(from, SlotMove { id, ..step })?;
                self.epoch = id;
            }
            MapChange::SlotsMoved { from, id } => self.slots.end(from, id, true),
            MapChange::SlotsCalledOff { from, id } => self.slots.end(from, id, false),
            MapChange::SlotsSettled => self.slots.settle(),
            // `try_change` carries out all other changes.
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::MoveReason;

    fn map() -> ClusterMap {
        let group = GroupId::Shard(0);
        ClusterMap {
            epoch: 1,
            replication: 3,
            nodes: (1..=4).map(|id| (id, Member::default())).collect(),
            groups: [(group, vec![1, 2, 3])].into(),
            ..ClusterMap::default()
        }
    }

    #[test]
    fn a_plan_for_an_older_map_has_no_effect() {
        let (mut map, group) = (map(), GroupId::Shard(0));
        let plan = |epoch| MapChange::Planned(epoch, vec![MapChange::Moved(group, vec![2, 1, 3], None)]);
        assert_eq!(map.change(MapChange::Moved(group, vec![1, 2, 4], None)), Ok(()));
        assert_eq!(map.change(plan(1)), Err(MapRefusal::HasChanged));
        assert_eq!(map.groups[&group], [1, 2, 4]);
        assert_eq!(map.change(plan(2)), Ok(()));
        assert_eq!((map.epoch, &map.groups[&group]), (3, &vec![2, 1, 3]));
    }

    #[test]
    fn a_node_leaves_after_its_replicas_have_moved_and_never_comes_back() {
        let (mut map, group) = (map(), GroupId::Shard(0));
        let step = Move {
            to: Some(4),
            from: Some(3),
            why: MoveReason::Leaves,
            since: 7,
        };
        assert_eq!(map.change(MapChange::Leaves(3, true)), Ok(()));
        assert_eq!(
            map.change(MapChange::Leaves(4, true)),
            Err(MapRefusal::TooFewNodes(3))
        );
        assert_eq!(map.change(MapChange::Remove(3)), Err(MapRefusal::HasReplicas(3)));
        assert_eq!(map.change(MapChange::Begin(group, step)), Ok(()));
        assert_eq!(
            map.change(MapChange::Begin(group, step)),
            Err(MapRefusal::Moves(group))
        );
        assert_eq!(map.replicas(group), [1, 2, 3, 4]);
        let late = Move { since: 6, ..step };
        for other in [None, Some(late)] {
            assert_eq!(map.change(MapChange::Moved(group, vec![1, 2, 3], other)), Ok(()));
            assert_eq!(
                map.moves.get(&group),
                Some(&step),
                "a late report ends no other move"
            );
        }
        assert_eq!(
            map.change(MapChange::Moved(group, vec![1, 2, 4], Some(step))),
            Ok(())
        );
        assert_eq!(map.epoch, 4, "refused changes don't count");
        assert_eq!(map.change(MapChange::Remove(3)), Ok(()));
        assert_eq!(
            map.change(MapChange::Node(3, Member::default())),
            Err(MapRefusal::WasRemoved(3))
        );
        assert_eq!(map.next_node(), 5);
        map.date_removals(70);
        map.date_removals(80);
        assert_eq!(map.removed_at, [(3, 70)].into());
    }

    #[test]
    fn the_members_of_a_new_group_stay_until_it_has_a_leader() {
        let (mut map, new) = (map(), GroupId::Shard(1));
        let create = |members: &[NodeId]| MapChange::Create(new, members.to_vec());
        assert_eq!(map.change(create(&[1, 2, 9])), Err(MapRefusal::UnknownNode(9)));
        assert_eq!(map.change(create(&[2, 3, 4])), Ok(()));
        assert_eq!(map.change(create(&[1, 2, 3])), Ok(()));
        assert_eq!((&map.groups[&new], map.epoch), (&vec![2, 3, 4], 2));
        let step = Move {
            to: Some(1),
            from: Some(4),
            why: MoveReason::Leaves,
            since: 7,
        };
        assert_eq!(
            map.change(MapChange::Begin(new, step)),
            Err(MapRefusal::IsNew(new))
        );
        let moved = |voters: &[NodeId]| MapChange::Moved(new, voters.to_vec(), None);
        assert_eq!(map.change(moved(&[1, 2, 3])), Err(MapRefusal::IsNew(new)));
        assert_eq!(map.change(moved(&[4, 2, 3])), Ok(()), "only the order changes");
        assert_eq!(map.change(MapChange::Formed(new)), Ok(()));
        assert_eq!(map.change(MapChange::Begin(new, step)), Ok(()));
    }

    #[test]
    fn an_id_belongs_to_the_node_that_got_it_first() {
        let mut map = map();
        let node = |peer: &str, nonce| Member {
            peer: peer.into(),
            nonce,
            ..Member::default()
        };
        assert_eq!(map.change(MapChange::Node(5, node("a:1", 7))), Ok(()));
        assert_eq!(
            map.change(MapChange::Node(5, node("b:1", 8))),
            Err(MapRefusal::Taken(5))
        );
        assert_eq!(
            map.change(MapChange::Node(1, node("b:1", 8))),
            Err(MapRefusal::Taken(1))
        );
        assert_eq!(map.change(MapChange::Node(5, node("c:1", 0))), Ok(()));
        assert_eq!(map.nodes[&5], node("c:1", 7), "it has moved");
    }

    #[test]
    fn the_version_only_grows() {
        let mut map = map();
        for (version, then) in [(2, (2, 2)), (1, (2, 2)), (3, (3, 3))] {
            assert_eq!(map.change(MapChange::Version(version)), Ok(()));
            assert_eq!((map.version, map.epoch), then);
        }
    }
}
