//! The cluster as it will be when its moves are done. Nodes and groups are numbered here, because a plan looks at
//! them very often.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::Seen;
use crate::room::Room;
use crate::zones;
use quorate_base::{GroupId, NodeId};
use quorate_machine::map::ClusterMap;

/// A node's place in [`Sketch::nodes`].
pub(crate) type At = usize;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Standing {
    Stays,
    Leaves,
    /// Away for so long that its replicas are replaced, or unknown to the map.
    Lost,
}

#[derive(Debug)]
pub(crate) struct Node {
    pub id: NodeId,
    /// The same for all nodes of a zone. A node without a zone has a number of its own.
    pub zone: usize,
    pub standing: Standing,
    pub away: bool,
    /// It has been sick for long enough to lose replicas.
    pub sick: bool,
    /// Replicas by the map, as `ClusterMap::groups_of` counts them.
    pub holds: usize,
    /// Replicas when all planned moves are done.
    pub replicas: usize,
    /// Those of them that are shards. The others are coordinators, which have next to no data.
    pub shards: usize,
    /// Replicas when those moves are done that have begun or begin now.
    pub begun: usize,
    /// With all that is planned to arrive. What is planned to leave still counts, since it may leave later.
    pub room: Room,
    /// Moves towards this node.
    pub receives: usize,
    /// Moves of groups that this node leads.
    pub sends: usize,
}

impl Node {
    fn new(id: NodeId, zone: usize, standing: Standing, away: bool) -> Node {
        Node {
            id,
            zone,
            standing,
            away,
            sick: false,
            holds: 0,
            replicas: 0,
            shards: 0,
            begun: 0,
            room: Room::unlimited(),
            receives: 0,
            sends: 0,
        }
    }
}

#[derive(Debug)]
pub(crate) struct Group {
    pub id: GroupId,
    /// Those after its move, if it has one that has begun or begins now. The first one is the preferred leader.
    pub voters: Vec<At>,
    /// See [`Rooms::shards`](crate::room::Rooms::shards). With the slots that are on their way to it.
    pub bytes: u64,
    /// It has such a move.
    pub moves: bool,
    /// It has such a move, or one is planned, or it is new and can't move yet.
    pub settled: bool,
}

#[derive(Debug)]
pub(crate) struct Sketch {
    /// Replicas that a group should have.
    pub replication: usize,
    pub nodes: Vec<Node>,
    pub groups: Vec<Group>,
    /// The groups on each node, by their places in `groups`. Right for groups that don't move.
    pub held: Vec<Vec<usize>>,
    /// The nodes that may get replicas now, zone by zone.
    pub open: Vec<At>,
    /// The part of `open` that belongs to each zone.
    pub zones: Vec<Range<usize>>,
}

impl Sketch {
    pub(crate) fn new(map: &ClusterMap, seen: &Seen) -> Sketch {
        let mut sketch = Sketch {
            replication: usize::from(map.wanted_replicas()).max(1),
            nodes: nodes(map, seen),
            groups: Vec::with_capacity(map.groups.len()),
            held: Vec::new(),
            open: Vec::new(),
            zones: Vec::new(),
        };
        let nodes = &sketch.nodes;
        let is_open = |at: &At| {
            let node = &nodes[*at];
            node.standing == Standing::Stays
                && !node.away
                && !seen.full.contains(&node.id)
                && !seen.sick.contains_key(&node.id)
        };
        sketch.open = (0..nodes.len()).filter(is_open).collect();
        let unplaced = zones::unplaced_newcomers(map);
        let is_placed = |at: &At| !unplaced.contains(&nodes[*at].id);
        let zones: BTreeSet<usize> = (sketch
            .open
            .iter()
            .copied()
            .filter(is_placed)
            .map(|at| nodes[at].zone))
        .collect();
        if zones.len() >= sketch.replication {
            sketch.open.retain(is_placed);
        }
        sketch.open.sort_by_key(|&at| nodes[at].zone);
        let mut end = 0;
        for zone in sketch.open.chunk_by(|&a, &b| nodes[a].zone == nodes[b].zone) {
            sketch.zones.push(end..end + zone.len());
            end += zone.len();
        }
        sketch.add_groups(map, seen);
        sketch
    }

    fn add_groups(&mut self, map: &ClusterMap, seen: &Seen) {
        let mut places: BTreeMap<NodeId, At> =
            (0..).zip(&self.nodes).map(|(at, node)| (node.id, at)).collect();
        let slots = map.slots.moves.iter();
        let arriving: BTreeMap<GroupId, u64> = slots
            .map(|(&from, step)| {
                (
                    GroupId::Shard(step.to),
                    seen.rooms.of_slots(map, from, &step.slots),
                )
            })
            .collect();
        for (&id, voters) in &map.groups {
            let mut place = |id: NodeId| {
                *places.entry(id).or_insert_with(|| {
                    let at = self.nodes.len();
                    self.nodes.push(Node::new(id, at, Standing::Lost, true));
                    at
                })
            };
            let mut voters: Vec<At> = voters.iter().map(|&voter| place(voter)).collect();
            let step = map.moves.get(&id);
            let to = step.and_then(|step| step.to).map(&mut place);
            let from = step.and_then(|step| step.from).map(&mut place);
            for &at in voters.iter().chain(to.iter().filter(|to| !voters.contains(to))) {
                self.nodes[at].holds += 1;
            }
            if step.is_some_and(|step| !seen.is_in_vain(map, id, step)) {
                if let Some(to) = to {
                    self.nodes[to].receives += 1;
                    let sender = voters.iter().copied().find(|&at| !self.nodes[at].away);
                    if let Some(sender) = sender {
                        self.nodes[sender].sends += 1;
                    }
                }
                exchange(&mut voters, to, from);
            }
            self.held.resize_with(self.nodes.len(), Vec::new);
            self.add(Group {
                id,
                voters,
                bytes: seen.rooms.of_group(id) + arriving.get(&id).unwrap_or(&0),
                moves: step.is_some(),
                settled: step.is_some() || map.fresh.contains(&id),
            });
        }
        self.held.resize_with(self.nodes.len(), Vec::new);
    }

    /// Adds a group, and counts its replicas.
    pub(super) fn add(&mut self, group: Group) {
        for &at in &group.voters {
            let node = &mut self.nodes[at];
            node.replicas += 1;
            node.shards += usize::from(is_shard(group.id));
            node.begun += 1;
            self.held[at].push(self.groups.len());
        }
        self.groups.push(group);
    }

    /// For how many of the groups that `count` each node is the preferred leader.
    pub(crate) fn leads(&self, counts: impl Fn(GroupId) -> bool) -> Vec<usize> {
        let (mut leads, groups) = (vec![0; self.nodes.len()], self.groups.iter());
        for first in groups
            .filter(|group| counts(group.id))
            .filter_map(|group| group.voters.first())
        {
            leads[*first] += 1;
        }
        leads
    }

    /// The nodes that could get a new replica of a group now.
    pub(crate) fn takers<'a>(&'a self, group: &'a Group) -> impl Iterator<Item = At> + 'a {
        let others = self.open.iter().copied().filter(|at| !group.voters.contains(at));
        others.filter(|&at| self.nodes[at].room.fits(group.bytes))
    }

    /// See [`Room::suits`].
    pub(crate) fn suits(&self, group: usize, from: At, to: At) -> bool {
        self.nodes[to]
            .room
            .suits(self.groups[group].bytes, &self.nodes[from].room)
    }

    /// Whether a group with these voters can change them: a majority has to agree.
    pub(crate) fn has_quorum(&self, voters: &[At]) -> bool {
        let present = voters.iter().filter(|&&at| !self.nodes[at].away);
        present.count() * 2 > voters.len()
    }

    /// Whether no other node can take any of this node's replicas now.
    pub(crate) fn is_irreplaceable(&self, at: At) -> bool {
        let can_move = |group: &Group| self.has_quorum(&group.voters) && self.takers(group).next().is_some();
        let held = self.groups.iter().filter(|group| group.voters.contains(&at));
        let mut held = held.peekable();
        held.peek().is_some() && !held.any(can_move)
    }

    pub(crate) fn are_all_present(&self, voters: &[At]) -> bool {
        voters.iter().all(|&at| !self.nodes[at].away)
    }

    /// Whether another one of the voters than `but` is in this zone.
    pub(crate) fn uses_zone(&self, voters: &[At], zone: usize, but: Option<At>) -> bool {
        voters
            .iter()
            .any(|&at| Some(at) != but && self.nodes[at].zone == zone)
    }

    /// Whether a voter shares its zone with another one.
    pub(crate) fn shares_zone(&self, voters: &[At], at: At) -> bool {
        self.uses_zone(voters, self.nodes[at].zone, Some(at))
    }
}

pub(crate) fn is_shard(group: GroupId) -> bool {
    matches!(group, GroupId::Shard(_))
}

/// The nodes of the map, in its order.
fn nodes(map: &ClusterMap, seen: &Seen) -> Vec<Node> {
    let mut zones: BTreeMap<&str, usize> = BTreeMap::new();
    let (numbered, rooms) = ((0..).zip(&map.nodes), seen.rooms.after_arrivals(map));
    numbered
        .map(|(at, (&id, member))| {
            // A zone has the number of its first node.
            let zone = member.zone.as_deref();
            let zone = zone.map_or(at, |zone| *zones.entry(zone).or_insert(at));
            let standing = if member.leaves {
                Standing::Leaves
            } else if seen.is_lost(id) {
                Standing::Lost
            } else {
                Standing::Stays
            };
            Node {
                sick: seen.is_long_sick(id),
                room: rooms.get(&id).copied().unwrap_or_else(Room::unlimited),
                ..Node::new(id, zone, standing, seen.away.contains_key(&id))
            }
        })
        .collect()
}

/// Changes a group's voters as a move does.
pub(crate) fn exchange<T: Copy + PartialEq>(voters: &mut Vec<T>, to: Option<T>, from: Option<T>) {
    let to = to.filter(|to| !voters.contains(to));
    let place = from.and_then(|from| voters.iter().position(|&voter| voter == from));
    match (place, to) {
        (Some(place), Some(to)) => voters[place] = to,
        (Some(place), None) => {
            voters.remove(place);
        }
        (None, Some(to)) => voters.push(to),
        (None, None) => {}
    }
}
