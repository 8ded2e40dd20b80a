//! Draws sizes, limits and zones, and then deaths, joins and operators' commands (P31). Moves end in any order, and nodes report late.

use std::collections::BTreeMap;

use quorate_base::slot::SLOTS;
use quorate_base::{GroupId, NodeId};
use quorate_machine::map::{ClusterMap, MapChange, Member};
use quorate_ring::planner::{Seen, all_changes, outlook, rehearse, voters_after};
use quorate_ring::room::{Room, Rooms};
use quorate_ring::{Ring, VIRTUAL_NODES_DEFAULT, place, zones};
use test_support::mutants::mutate;
use test_support::rng::Rng;

struct World {
    rng: Rng,
    map: ClusterMap,
    zones: u64,
    /// The bytes in each slot.
    slots: Vec<u64>,
    maxmemory: BTreeMap<NodeId, u64>,
    /// What each node has last said that it holds.
    reported: BTreeMap<NodeId, u64>,
    dead: Vec<NodeId>,
}

impl World {
    fn draw(seed: u64) -> World {
        let mut rng = Rng::new(seed);
        let (nodes, shards, zones) = (
            4 + rng.below(9),
            1 + rng.below(8) as u16,
            [0, 3, 3, 4][rng.index(4)],
        );
        let mut slots = vec![1000; SLOTS.into()];
        // Hash tags.
        (0..rng.below(3)).for_each(|_| slots[rng.index(SLOTS.into())] = rng.below(4_000_000));
        let mut world = World {
            rng,
            map: ClusterMap {
                epoch: 1,
                replication: 3,
                ..ClusterMap::default()
            },
            zones,
            slots,
            maxmemory: BTreeMap::new(),
            reported: BTreeMap::new(),
            dead: Vec::new(),
        };
        (0..nodes).for_each(|_| world.join());
        let groups: Vec<GroupId> = (0..3)
            .map(GroupId::Coordinator)
            .chain((0..shards).map(GroupId::Shard))
            .collect();
        let ids: Vec<_> = world
            .map
            .nodes
            .iter()
            .map(|(&id, it)| (id, it.zone.clone()))
            .collect();
        world.map.groups = place(&groups, &ids, 3);
        world.change(MapChange::Owners(
            Ring::new(seed, shards, VIRTUAL_NODES_DEFAULT).owners().to_vec(),
        ));
        for (node, held) in world.held() {
            let limit = held.max(1_000_000) * (100 + world.rng.below(150)) / 100;
            world.maxmemory.insert(node, limit);
        }
        world.reported = world.held();
        world
    }

    fn change(&mut self, change: MapChange) {
        self.map.change(change).expect("the change is accepted");
    }

    fn join(&mut self) {
        let id = self.map.next_node();
        let has_zone = self.zones > 0 && !self.rng.per_mille(100);
        let member = Member {
            zone: has_zone.then(|| format!("z{}", id % self.zones)),
            ..Member::default()
        };
        self.change(MapChange::Node(id, member));
        self.maxmemory.insert(id, 1_000_000 + self.rng.below(20_000_000));
    }

    fn sizes(&self) -> BTreeMap<u16, u64> {
        let mut sizes = vec![0; self.map.groups.len()];
        for (&owner, bytes) in self.map.slots.owners.iter().zip(&self.slots) {
            sizes[usize::from(owner)] += bytes;
        }
        (0..).zip(sizes).collect()
    }

    /// What the nodes really hold.
    fn held(&self) -> BTreeMap<NodeId, u64> {
        let mut held: BTreeMap<NodeId, u64> = self.map.nodes.keys().map(|&node| (node, 0)).collect();
        for (shard, bytes) in self.sizes() {
            for node in self.map.groups.get(&GroupId::Shard(shard)).into_iter().flatten() {
                held.entry(*node).and_modify(|held| *held += bytes);
            }
        }
        held
    }

    fn seen(&self) -> Seen {
        let room = |node: &NodeId| {
            let used = self.reported.get(node).copied().unwrap_or(0);
            (*node, Room::new(used, self.maxmemory[node], None, None))
        };
        let mut seen = Seen {
            away: self.dead.iter().map(|&node| (node, 0)).collect(),
            replace_after_ms: Some(0),
            rooms: Rooms {
                nodes: self.map.nodes.keys().map(room).collect(),
                shards: self.sizes(),
                slots: (0..)
                    .zip(self.slots.iter().copied())
                    .filter(|_| self.map.slots.spreading.is_some())
                    .collect(),
            },
            ..Seen::default()
        };
        let sizes = seen.rooms.shards.iter();
        seen.sizes
            .learn(sizes.map(|(&shard, &bytes)| (GroupId::Shard(shard), bytes)));
        seen
    }

    fn end_some_moves(&mut self) {
        for group in self.map.fresh.clone() {
            self.change(MapChange::Formed(group));
        }
        for (group, step) in self.map.moves.clone() {
            if self.rng.per_mille(500) {
                self.change(MapChange::Moved(
                    group,
                    voters_after(&self.map.groups[&group], &step),
                    Some(step),
                ));
            }
        }
        for (from, step) in self.map.slots.moves.clone() {
            if self.rng.per_mille(700) {
                self.change(MapChange::SlotsMoved { from, id: step.id });
            }
        }
    }

    /// Runs until the plan ends. Nobody writes, so a node that gets too full has been filled by the cluster.
    #[expect(clippy::panic, reason = "a test fails by panicking")]
    fn settle(&mut self, what: &str) {
        for _ in 0..5000 {
            let (epoch, before) = (self.map.epoch, self.held());
            self.change(MapChange::Planned(epoch, all_changes(&self.map, &self.seen())));
            self.end_some_moves();
            let held = self.held();
            for (node, held) in &held {
                let limit = self.maxmemory[node];
                assert!(
                    *held <= limit.max(before[node]),
                    "a move has filled node {node} with {held} of {limit}, {what}"
                );
            }
            let is_over =
                self.map.epoch == epoch && self.map.moves.is_empty() && self.map.slots.moves.is_empty();
            if is_over && self.reported == held {
                return;
            }
            if is_over || self.rng.per_mille(300) {
                self.reported = held;
            }
        }
        panic!("the plan doesn't end, {what}");
    }

    fn is_whole(&self) -> bool {
        let stays = |node: &NodeId| !self.dead.contains(node) && !self.map.nodes[node].leaves;
        let mut groups = self.map.groups.values();
        groups.all(|voters| voters.len() == usize::from(self.map.replication) && voters.iter().all(stays))
    }

    fn any_node(&mut self) -> NodeId {
        let alive: Vec<NodeId> = self
            .map
            .nodes
            .keys()
            .copied()
            .filter(|id| !self.dead.contains(id))
            .collect();
        alive[self.rng.index(alive.len())]
    }

    /// Returns what has happened, and whether that was foretold.
    fn strike(&mut self, seed: u64) -> Option<(&'static str, bool)> {
        let node = self.any_node();
        let change = match self.rng.below(6) {
            0 | 1 if self.is_whole() => {
                let could = outlook(&self.map, &self.seen(), true).without_node[&node].is_none();
                self.dead.push(node);
                self.settle(&format!("after the death of node {node}, seed {seed}"));
                return Some((
                    if self.is_whole() { "repaired" } else { "short" },
                    could == self.is_whole(),
                ));
            }
            2 => MapChange::Leaves(node, true),
            3 => MapChange::Shards(1 + self.rng.below(8) as u16),
            4 => MapChange::Replicas(5),
            _ => {
                self.join();
                self.settle(&format!("after a join, seed {seed}"));
                return None;
            }
        };
        let (what, is_of_slots) = (
            format!("after {change:?}, seed {seed}"),
            matches!(change, MapChange::Shards(_)),
        );
        self.map.change(change).ok()?;
        let end = rehearse(self.map.clone(), self.seen());
        self.settle(&what);
        let is_done = if is_of_slots {
            self.map.slots.spreading.is_none()
        } else {
            self.is_whole()
        };
        let shortage = if is_of_slots {
            end.slot_shortage
        } else {
            end.replica_shortage
        };
        let is_certain = self.dead.is_empty();
        is_certain.then(|| {
            (
                if is_done { "finished" } else { "stuck" },
                shortage.is_none() == is_done,
            )
        })
    }
}

#[test]
fn no_move_fills_a_node_and_the_outcome_is_mostly_foretold() {
    mutate();
    let mut seen: BTreeMap<&str, (u32, u32)> = BTreeMap::new();
    for seed in 0..test_support::seeds::number_from("QUORATE_SIM_SEEDS").unwrap_or(40) {
        let mut world = World::draw(seed);
        world.settle(&format!("at the start, seed {seed}"));
        for (what, was_foretold) in (0..4).filter_map(|_| world.strike(seed)) {
            let (all, foretold) = seen.entry(what).or_default();
            (*all, *foretold) = (*all + 1, *foretold + u32::from(was_foretold));
        }
    }
    println!("{seen:?}");
    // Where room is tight, the order in which moves end can decide.
    assert!(
        seen.len() == 4 && seen.values().all(|(all, foretold)| foretold * 10 >= all * 9),
        "{seen:?}"
    );
}

#[test]
fn a_zone_is_not_spared_if_nodes_without_one_could_be_in_it() {
    mutate();
    for seed in 0..200 {
        let mut world = World::draw(seed);
        let found = outlook(&world.map, &world.seen(), true).without_zone;
        let named = zones::staying(&world.map)
            .into_keys()
            .map(String::from)
            .collect::<Vec<_>>();
        for zone in named.into_iter().filter(|zone| found[zone].is_none()) {
            let may_be_there = |member: &Member| member.zone.as_ref().is_none_or(|own| *own == zone);
            world.dead = (world
                .map
                .nodes
                .iter()
                .filter(|(_, it)| may_be_there(it))
                .map(|(&id, _)| id))
            .collect();
            for (group, voters) in &world.map.groups {
                let left = voters.iter().filter(|node| !world.dead.contains(node));
                assert!(
                    left.count() >= 2,
                    "{group} has no quorum without zone {zone}, seed {seed}"
                );
            }
        }
    }
}

#[cfg(any(feature = "mutants", debug_assertions))]
#[test]
#[ignore = "extended suite"]
fn the_model_finds_its_mutants() {
    let filters = ["growth::drawn::no_move", "growth::drawn::a_zone"];
    test_support::mutants::assert_found(quorate_base::mutant::Hunt::Growth, &filters);
}
