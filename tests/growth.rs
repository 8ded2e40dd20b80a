//! Plays the planners while nodes are added to a nearly full cluster, of which only the map exists.

mod drawn;

use std::collections::BTreeMap;

use quorate_base::slot::SLOTS;
use quorate_base::{GroupId, NodeId};
use quorate_machine::map::{ClusterMap, MapChange, Member};
use quorate_ring::planner::{Seen, all_changes, voters_after};
use quorate_ring::room::Room;
use quorate_ring::sharding::fair_number;
use quorate_ring::{Ring, VIRTUAL_NODES_DEFAULT, place};

const SLOT_BYTES: u64 = 1 << 20;

struct World {
    map: ClusterMap,
    seen: Seen,
    /// The slots that fit into a node's memory.
    limit: usize,
    /// The most slots that any node has held, and that a move has carried.
    fullest: usize,
    largest_move: usize,
}

impl World {
    fn new(nodes: u64, shards: u16) -> World {
        let coordinators = (0..nodes as u16).map(GroupId::Coordinator);
        let groups: Vec<GroupId> = coordinators.chain((0..shards).map(GroupId::Shard)).collect();
        let ids: Vec<(NodeId, Option<String>)> = (1..=nodes).map(|id| (id, None)).collect();
        let mut world = World {
            map: ClusterMap {
                epoch: 1,
                replication: 3,
                version: quorate_machine::Rules::NEWEST.into(),
                nodes: (1..=nodes).map(|id| (id, Member::default())).collect(),
                groups: place(&groups, &ids, 3),
                ..ClusterMap::default()
            },
            seen: Seen::default(),
            limit: SLOTS.into(),
            fullest: 0,
            largest_move: 0,
        };
        let ring = Ring::new(1, shards, VIRTUAL_NODES_DEFAULT);
        world.change(MapChange::Owners(ring.owners().to_vec()));
        world
    }

    fn change(&mut self, change: MapChange) {
        self.map.change(change).expect("the change is accepted");
    }

    fn slots_by_shard(&self) -> BTreeMap<GroupId, usize> {
        let mut counts = vec![0; usize::from(self.map.slots.wanted)];
        for &owner in &self.map.slots.owners {
            counts[usize::from(owner)] += 1;
        }
        (0..).map(GroupId::Shard).zip(counts).collect()
    }

    /// The slots of each node, with those of the replicas that are on their way there.
    fn held(&self) -> BTreeMap<NodeId, usize> {
        let slots = self.slots_by_shard();
        let held = |&node: &NodeId| {
            let groups = self.map.groups_of(node);
            (node, groups.iter().filter_map(|group| slots.get(group)).sum())
        };
        self.map.nodes.keys().map(held).collect()
    }

    fn most_held(&self) -> usize {
        self.held().into_values().max().unwrap_or(0)
    }

    fn settle(&mut self) {
        loop {
            // The limit is that for moves, which keep a sixteenth of `maxmemory` free.
            let maxmemory = self.limit as u64 * SLOT_BYTES * 16 / 15 + 1;
            let room = |(node, held)| (node, Room::new(held as u64 * SLOT_BYTES, maxmemory, None, None));
            self.seen.rooms.nodes = self.held().into_iter().map(room).collect();
            let slots = self.slots_by_shard().into_values();
            self.seen.rooms.shards = (0..).zip(slots.map(|slots| slots as u64 * SLOT_BYTES)).collect();
            let sizes = self.slots_by_shard().into_iter();
            self.seen
                .sizes
                .learn(sizes.map(|(shard, slots)| (shard, slots as u64 * SLOT_BYTES)));
            let changes = all_changes(&self.map, &self.seen);
            if changes.is_empty() {
                return;
            }
            for change in changes {
                self.change(change);
            }
            self.fullest = self.fullest.max(self.most_held());
            for group in self.map.fresh.clone() {
                self.change(MapChange::Formed(group));
            }
            for (group, step) in self.map.moves.clone() {
                let voters = voters_after(&self.map.groups[&group], &step);
                self.change(MapChange::Moved(group, voters, Some(step)));
            }
            for (from, step) in self.map.slots.moves.clone() {
                self.largest_move = self.largest_move.max(step.slots.len());
                self.change(MapChange::SlotsMoved { from, id: step.id });
                self.fullest = self.fullest.max(self.most_held());
            }
        }
    }

    /// Adds a node, and splits as `shards = "auto"` does.
    fn grow(&mut self) {
        let member = Member {
            nonce: 1,
            ..Member::default()
        };
        self.change(MapChange::Node(self.map.next_node(), member));
        self.settle();
        let shards = self.map.slots.wanted;
        let fair = fair_number(shards, self.map.nodes.len(), 3);
        if fair > shards {
            self.change(MapChange::Shards(fair));
            self.settle();
        }
    }
}

#[test]
fn while_a_node_is_added_none_holds_more_than_the_fullest_did_before() {
    for founders in 3..=8 {
        for shards in [fair_number(1, founders, 3), 4, 16] {
            let mut world = World::new(founders as u64, shards);
            world.settle();
            for nodes in founders + 1..=12 {
                let before = world.most_held();
                (world.limit, world.fullest) = (before, 0);
                world.grow();
                let peak = world.fullest;
                assert_eq!(
                    world.map.slots.spreading, None,
                    "node {nodes}, after {founders} founders with {shards} shards"
                );
                assert!(
                    peak <= before,
                    "{peak} slots, {before} before: node {nodes}, after {founders} founders with {shards} shards"
                );
            }
        }
    }
}

#[test]
fn a_move_carries_only_as_many_slots_as_fit_into_memory() {
    for (room, expected) in [(None, 512), (Some(4096), 512), (Some(40), 40), (Some(0), 1)] {
        let mut world = World::new(3, 64);
        world.seen.copy_bytes_max = room.map(|slots| slots * SLOT_BYTES);
        let owners = (0..SLOTS).zip(world.map.slots.owners.clone());
        let slots: Vec<u16> = owners
            .filter(|(_, owner)| *owner == 0)
            .map(|(slot, _)| slot)
            .collect();
        let (from, to, count) = (0, 1, slots.len());
        let slots = slots.into_iter().collect();
        world.change(MapChange::GiveSlots { from, to, slots });
        world.settle();
        assert_eq!(world.largest_move, count.min(expected));
        assert!(!world.map.slots.owners.contains(&0));
    }
}
