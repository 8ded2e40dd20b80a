use proptest::prelude::*;

use super::*;
use crate::place;
use quorate_base::GroupId;
use quorate_machine::map::Member;

/// A map, and what the planner is told besides. Checks each change that the planner makes.
struct World {
    map: ClusterMap,
    seen: Seen,
    /// Zones that the nodes are in by turns. 0: none.
    zones: u64,
}

impl World {
    /// A balanced cluster with 17 groups.
    fn new(nodes: u64, replication: u16, zones: u64) -> World {
        let shards = (0..16).map(GroupId::Shard);
        let groups: Vec<GroupId> = std::iter::once(GroupId::Coordinator(0)).chain(shards).collect();
        let ids: Vec<(NodeId, Option<String>)> = (1..=nodes).map(|id| (id, zone(id, zones))).collect();
        let mut world = World {
            map: ClusterMap {
                epoch: 1,
                replication,
                groups: place(&groups, &ids, usize::from(replication)),
                ..ClusterMap::default()
            },
            seen: Seen {
                replace_after_ms: Some(60_000),
                ..Seen::default()
            },
            zones,
        };
        for _ in 0..nodes {
            world.join();
        }
        world
    }

    /// A cluster with these groups of two, on nodes with these zones.
    fn of_pairs(pairs: &[[NodeId; 2]], zones: &[&str]) -> World {
        let mut world = World::new(2, 2, 0);
        world.map.groups = (0..)
            .zip(pairs)
            .map(|(n, pair)| (GroupId::Shard(n), pair.to_vec()))
            .collect();
        world.map.nodes = (1..)
            .zip(zones)
            .map(|(id, zone)| (id, member(Some((*zone).to_owned()))))
            .collect();
        world
    }

    fn join(&mut self) -> NodeId {
        let id = self.map.next_node();
        self.change(MapChange::Node(id, member(zone(id, self.zones))));
        id
    }

    fn change(&mut self, change: MapChange) {
        let text = format!("{change:?}");
        let done = self.map.change(change);
        assert_eq!(done, Ok(()), "{text}");
    }

    /// Logs the planner's next changes.
    fn plan(&mut self) {
        let changes = next_changes(&self.map, &self.seen);
        assert_eq!(changes, next_changes(&self.map, &self.seen));
        for waiting in waits(&self.map, &self.seen) {
            assert!(!waiting.to_string().is_empty());
        }
        for change in changes {
            self.check(&change);
            self.change(change);
        }
    }

    fn is_away(&self, node: NodeId) -> bool {
        self.seen.away.contains_key(&node)
    }

    fn has_majority(&self, voters: &[NodeId]) -> bool {
        voters.iter().filter(|&&node| self.is_away(node)).count() * 2 < voters.len()
    }

    fn check(&self, change: &MapChange) {
        let (map, seen) = (&self.map, &self.seen);
        match change {
            MapChange::Begin(group, step) => {
                let voters = &map.groups[group];
                assert!(
                    self.has_majority(voters),
                    "{change:?} without a majority of {voters:?}"
                );
                assert!(step.from.is_none_or(|from| voters.contains(&from)), "{change:?}");
                assert!(
                    step.to.is_some() || voters.len() > usize::from(map.wanted_replicas()),
                    "{change:?}"
                );
                if let Some(to) = step.to {
                    let busy = map.moves.values().filter(|other| other.to == Some(to)).count();
                    assert!(busy < RECEIVES_MAX, "{change:?}: the node receives {busy}");
                    assert!(
                        !voters.contains(&to) && !self.is_away(to) && !seen.full.contains(&to),
                        "{change:?}"
                    );
                    assert!(!map.nodes[&to].leaves, "{change:?}");
                }
            }
            MapChange::Moved(group, voters, None) => {
                let (mut new, mut old) = (voters.clone(), map.groups[group].clone());
                new.sort_unstable();
                old.sort_unstable();
                assert!(new == old && !map.moves.contains_key(group), "{change:?}");
            }
            MapChange::CallOff(group) => assert!(map.moves.contains_key(group)),
            MapChange::Remove(node) => assert!(map.nodes[node].leaves),
            MapChange::Create(group, members) => {
                let nodes: BTreeSet<&NodeId> = members.iter().collect();
                assert_eq!(nodes.len(), usize::from(map.wanted_replicas()), "{change:?}");
                assert!(members.iter().all(|id| !map.nodes[id].leaves), "{change:?}");
                assert!(self.has_majority(members) && !map.groups.contains_key(group));
            }
            other => panic!("{other:?} is no change of the planner's"),
        }
    }

    /// Ends a group's move, if it can be. Returns whether it could.
    fn complete(&mut self, group: GroupId, sorted: bool) -> bool {
        let Some(step) = self.map.moves.get(&group).copied() else {
            return false;
        };
        let voters = &self.map.groups[&group];
        if !self.has_majority(voters) || step.to.is_some_and(|to| self.is_away(to)) {
            return false;
        }
        let mut voters = voters_after(voters, &step);
        if sorted {
            voters.sort_unstable();
        }
        self.change(MapChange::Moved(group, voters, Some(step)));
        true
    }

    /// Gives new groups their leaders, if a majority of their nodes is there.
    fn form(&mut self) {
        let can_form = |group: &GroupId| self.has_majority(&self.map.groups[group]);
        let formed: Vec<GroupId> = self.map.fresh.iter().copied().filter(can_form).collect();
        for group in formed {
            self.change(MapChange::Formed(group));
        }
    }

    /// Plans and moves until nothing has changed for longer than any time-out. Returns the number of replicas that have moved.
    fn settle(&mut self) -> usize {
        let (mut moved, mut quiet) = (0, 0);
        for _ in 0..5000 {
            let before = self.map.epoch;
            self.plan();
            self.form();
            let moving: Vec<GroupId> = self.map.moves.keys().copied().collect();
            moved += moving
                .into_iter()
                .filter(|&group| self.complete(group, false))
                .count();
            quiet = if self.map.epoch == before { quiet + 1 } else { 0 };
            if quiet > 40 {
                return moved;
            }
            self.seen.now += 10_000;
        }
        panic!("the plan doesn't end: {:?}", self.map);
    }

    fn counts(&self, of: impl Fn(&[NodeId], NodeId) -> bool) -> Vec<usize> {
        let count = |node: &NodeId| {
            self.map
                .groups
                .values()
                .filter(|voters| of(voters, *node))
                .count()
        };
        self.map.nodes.keys().map(count).collect()
    }

    fn replicas(&self) -> Vec<usize> {
        self.counts(|voters, node| voters.contains(&node))
    }

    fn leads(&self) -> Vec<usize> {
        self.counts(|voters, node| voters.first() == Some(&node))
    }

    fn leads_of_shards(&self) -> Vec<usize> {
        let shards = || self.map.groups.iter().filter(|(id, _)| sketch::is_shard(**id));
        let count = |node: &NodeId| {
            shards()
                .filter(|(_, voters)| voters.first() == Some(node))
                .count()
        };
        self.map.nodes.keys().map(count).collect()
    }

    fn zones_of(&self, voters: &[NodeId]) -> usize {
        let zones = voters.iter().map(|node| self.map.nodes[node].zone.as_deref());
        zones.collect::<BTreeSet<_>>().len()
    }

    fn assert_quiet(&self) {
        let changes = next_changes(&self.map, &self.seen);
        assert!(changes.is_empty(), "{changes:?} of {:?}", self.map);
    }

    /// Asserts that all is as it should be, with all nodes there.
    fn assert_balanced(&self) {
        self.assert_quiet();
        let map = &self.map;
        assert!(map.moves.is_empty(), "{map:?}");
        assert!(map.nodes.values().all(|node| !node.leaves), "{map:?}");
        let (replicas, leads) = (self.replicas(), self.leads());
        let all: Vec<NodeId> = map.nodes.keys().copied().collect();
        for voters in map.groups.values() {
            assert_eq!(voters.len(), usize::from(map.wanted_replicas()), "{map:?}");
            if self.zones > 0 {
                assert_eq!(
                    self.zones_of(voters),
                    self.zones_of(&all).min(voters.len()),
                    "{map:?}"
                );
            }
        }
        if self.zones < 2 {
            assert!(spread(&replicas) <= 1, "replicas {replicas:?}: {map:?}");
            // Shards even out among themselves, and coordinators fill the gaps, as far as the places of their replicas allow.
            let of_shards = self.leads_of_shards();
            for (&group, voters) in &map.groups {
                let leads = if sketch::is_shard(group) {
                    &of_shards
                } else {
                    &leads
                };
                let led = |node: &NodeId| leads[all.binary_search(node).expect("a node of the map")];
                assert!(
                    voters.iter().all(|other| led(&voters[0]) <= led(other) + 1),
                    "{group}, leaders {leads:?}: {map:?}"
                );
            }
            return;
        }
        // Zones of different sizes may stand against an even distribution. But no single move would make it more even.
        for voters in map.groups.values() {
            for (from, to) in voters
                .iter()
                .flat_map(|from| all.iter().map(move |to| (*from, *to)))
            {
                let held = |node: NodeId| replicas[all.binary_search(&node).expect("a node of the map")];
                if !voters.contains(&to) && held(from) >= held(to) + 2 {
                    let mut others = voters.clone();
                    exchange(&mut others, Some(to), Some(from));
                    assert!(
                        self.zones_of(&others) < self.zones_of(voters),
                        "{voters:?} could be {others:?}: {map:?}"
                    );
                }
            }
        }
    }
}

fn zone(id: NodeId, zones: u64) -> Option<String> {
    (zones > 0).then(|| format!("z{}", id % zones))
}

fn member(zone: Option<String>) -> Member {
    Member {
        zone,
        ..Member::default()
    }
}

fn spread(counts: &[usize]) -> usize {
    counts.iter().max().unwrap_or(&0) - counts.iter().min().unwrap_or(&0)
}

#[test]
fn a_new_clusters_placement_stays_as_it_is() {
    for nodes in [3, 4, 5, 7] {
        for replication in [1, 3] {
            let world = World::new(nodes, replication, 0);
            world.assert_quiet();
        }
    }
}

#[test]
fn a_new_node_gets_its_share_and_nothing_else_moves() {
    let mut world = World::new(3, 3, 0);
    let id = world.join();
    world.plan();
    assert_eq!(world.map.moves.len(), RECEIVES_MAX);
    assert!(world.map.moves.values().all(|step| step.to == Some(id)));
    let queued = Waiting::Queued {
        node: id,
        replicas: 10,
        at_least: false,
    };
    assert!(waits(&world.map, &world.seen).contains(&queued));
    assert_eq!(world.settle(), 12, "51 replicas on 4 nodes");
    world.assert_balanced();
}

#[test]
fn a_lost_node_is_replaced_after_its_time_and_gets_its_share_when_it_is_back() {
    let mut world = World::new(5, 3, 0);
    let held = world.replicas()[2];
    world.seen.away.insert(3, 0);
    world.seen.now = 59_999;
    world.assert_quiet();
    let away = Waiting::Away {
        node: 3,
        replicas: held,
        ms: 59_999,
        replaced_in: Some(1),
        irreplaceable: false,
    };
    assert_eq!(waits(&world.map, &world.seen), [away]);
    world.seen.now = 60_000;
    let first = next_changes(&world.map, &world.seen).into_iter().next();
    assert!(
        matches!(first, Some(MapChange::Begin(_, step)) if step.why == MoveReason::Lost && step.from == Some(3))
    );
    assert!(world.settle() >= held);
    assert_eq!(world.replicas()[2], 0);
    world.seen.away.clear();
    world.settle();
    world.assert_balanced();
}

#[test]
fn without_a_spare_node_nobody_is_told_to_wait_for_new_replicas() {
    let mut world = World::new(3, 3, 0);
    world.seen.away.insert(3, 0);
    for (now, count) in [(59_999, 1), (60_000, 17)] {
        world.seen.now = now;
        let said = waits(&world.map, &world.seen).into_iter();
        let said = said.filter(|waiting| waiting.to_string().contains("no other node can take"));
        assert_eq!(said.count(), count);
    }
}

#[test]
fn a_node_that_leaves_is_empty_before_it_is_removed() {
    let mut world = World::new(4, 3, 0);
    let held = world.replicas()[1];
    world.change(MapChange::Leaves(2, true));
    assert_eq!(world.settle(), held);
    assert!(world.map.removed.contains(&2));
    world.assert_balanced();
}

#[test]
fn a_group_without_a_majority_keeps_its_replicas_and_says_so() {
    let mut world = World::new(5, 3, 0);
    let group = GroupId::Shard(0);
    world.map.groups = [(group, vec![1, 2, 3])].into();
    world.seen.away = [(1, 0), (2, 0)].into();
    world.seen.now = 100_000;
    world.assert_quiet();
    let waiting = Waiting::NoMajority {
        group,
        away: vec![1, 2],
    };
    assert_eq!(waits(&world.map, &world.seen), [waiting]);
}

#[test]
fn a_move_is_called_off_when_its_new_node_is_lost() {
    for replace_after_ms in [None, Some(60_000)] {
        let mut world = World::new(3, 3, 0);
        world.seen.replace_after_ms = replace_after_ms;
        let id = world.join();
        world.plan();
        world.seen.away.insert(id, 0);
        world.seen.now = replace_after_ms.unwrap_or(TIMEOUT_MS) - 1;
        world.assert_quiet();
        world.seen.now += 1;
        world.plan();
        assert!(world.map.moves.is_empty());
    }
}

#[test]
fn a_move_is_called_off_when_its_new_node_stays_full() {
    let mut world = World::new(3, 3, 0);
    let id = world.join();
    world.plan();
    assert!(!world.map.moves.is_empty());
    world.seen.full.insert(id);
    world.seen.now += TIMEOUT_MS - 1;
    world.assert_quiet();
    world.seen.now += 1;
    world.plan();
    assert!(world.map.moves.is_empty());
}

#[test]
fn groups_leave_sick_nodes_until_they_have_healthy_majorities() {
    let mut world = World::new(5, 3, 0);
    let with_both = |world: &World| {
        world
            .map
            .groups
            .values()
            .filter(|it| it.contains(&1) && it.contains(&2))
            .count()
    };
    assert!(with_both(&world) > 0);
    (world.seen.sick, world.seen.now) = ([(1, 0), (2, 0)].into(), SICK_MS - 1);
    assert_eq!(next_changes(&world.map, &world.seen), [], "they may recover");
    world.settle();
    assert_eq!(with_both(&world), 0);
    world.seen.sick.clear();
    world.settle();
    world.assert_balanced();
}

#[test]
fn nothing_moves_to_a_full_node() {
    let mut world = World::new(3, 3, 0);
    let id = world.join();
    world.seen.full.insert(id);
    world.assert_quiet();
    assert_eq!(waits(&world.map, &world.seen), [Waiting::Full { node: id }]);
}

#[test]
fn new_groups_go_where_the_fewest_replicas_are_and_move_nothing() {
    for zones in [0, 3] {
        let mut world = World::new(6, 3, zones);
        let old = world.map.groups.clone();
        world.map.slots.wanted = 40;
        world.plan();
        assert_eq!((world.map.groups.len(), world.map.fresh.len()), (41, 24));
        assert!(
            old.iter()
                .all(|(group, voters)| world.map.groups[group] == *voters)
        );
        world.form();
        world.assert_balanced();
    }
}

#[test]
fn a_new_group_needs_a_majority_of_its_nodes() {
    let mut world = World::new(3, 3, 0);
    world.map.slots.wanted = 17;
    let group = GroupId::Shard(16);
    world.seen.away = [(1, 0), (2, 0)].into();
    world.assert_quiet();
    let why = MoveReason::TooFew;
    assert!(waits(&world.map, &world.seen).contains(&Waiting::NoNode { group, why }));
    world.seen.away.pop_first();
    world.plan();
    assert_eq!(world.map.groups[&group].len(), 3);
    assert_ne!(
        world.map.groups[&group][0], 2,
        "a node that is away leads nothing"
    );
}

/// Node 1 has five replicas and node 3 has three, but each group of node 1 uses the zone of node 3 already.
#[test]
fn replicas_take_a_detour_where_zones_are_in_the_way() {
    let pairs = [
        [1, 2],
        [1, 2],
        [1, 2],
        [1, 3],
        [1, 3],
        [2, 5],
        [4, 3],
        [4, 5],
        [4, 5],
        [4, 5],
    ];
    let mut world = World::of_pairs(&pairs, &["x", "y", "y", "w", "v"]);
    assert_eq!(world.replicas(), [5, 4, 3, 4, 4]);
    assert_eq!(world.settle(), 2);
    assert_eq!(world.replicas(), [4; 5]);
    assert_eq!(world.leads(), [2; 5]);
}

proptest! {
    #[test]
    fn any_plan_ends_with_a_balanced_map(
        replication in 1..=3_u16,
        more in 0..4_u64,
        zones in 0..4_u64,
        sizes in prop::collection::vec(0..20_u64, 16),
        steps in prop::collection::vec((0..13_u8, any::<prop::sample::Index>()), 0..80),
    ) {
        let mut world = World::new(u64::from(replication) + more, replication, zones);
        let sizes = sizes.into_iter().map(|size| size << 29);
        world.seen.sizes.learn((0..).map(GroupId::Shard).zip(sizes));
        for (what, which) in steps {
            let all: Vec<NodeId> = world.map.nodes.keys().copied().collect();
            let node = *which.get(&all);
            match what {
                0 => drop(world.join()),
                1 | 2 => drop(world.seen.away.insert(node, world.seen.now)),
                3 => drop(world.seen.away.pop_first()),
                // Refused if too few nodes would be left.
                4 => drop(world.map.change(MapChange::Leaves(node, true))),
                5 => drop(world.map.change(MapChange::Leaves(node, false))),
                6 => drop(world.seen.full.insert(node)),
                7 => drop(world.seen.full.pop_first()),
                8 => world.seen.now += 40_000,
                9 => drop(world.settle()),
                12 => world.map.slots.wanted = 16 + which.index(8) as u16,
                _ => {
                    world.plan();
                    let moving: Vec<GroupId> = world.map.moves.keys().copied().collect();
                    if !moving.is_empty() {
                        world.complete(*which.get(&moving), what == 10);
                    }
                }
            }
        }
        world.seen.away.clear();
        world.seen.full.clear();
        world.settle();
        world.assert_balanced();
    }
}

#[test]
fn emptied_shards_do_not_stand_in_for_those_in_use() {
    let mut world = World::new(2, 1, 0);
    world.map.groups = (0..8_u16)
        .map(|n| (GroupId::Shard(n), vec![u64::from(1 + n / 4)]))
        .collect();
    world.map.slots.wanted = 4;
    world.seen.sizes.learn((0..8).map(|n| (GroupId::Shard(n), 0)));
    assert_eq!(world.settle(), 4);
}

/// Without data, because a new cluster will get some.
#[test]
fn coordinators_do_not_stand_in_for_shards() {
    let mut world = World::new(2, 1, 0);
    let coordinators = (0..4).map(|n| (GroupId::Coordinator(n), vec![1]));
    let shards = (0..4).map(|n| (GroupId::Shard(n), vec![2]));
    world.map.groups = coordinators.chain(shards).collect();
    world.assert_quiet();
    world.seen.sizes.learn((0..4).map(|n| (GroupId::Shard(n), 0)));
    world.map.fresh = (0..4).map(GroupId::Shard).collect();
    world.assert_quiet();
    world.map.fresh.clear();
    assert_eq!(world.settle(), 4);
    world.assert_balanced();
    let shards = (0..4).filter(|&n| world.map.groups[&GroupId::Shard(n)] == [1]);
    assert_eq!(shards.count(), 2);
}

/// Nodes 1 and 2 have one shard with data and one without, each. Node 3 has two with data, and node 4 two without.
#[test]
fn nodes_with_equally_many_shards_get_equally_much_data() {
    let mut world = World::new(4, 1, 0);
    let on = [1, 1, 2, 2, 3, 3, 4, 4];
    world.map.groups = (0..).map(GroupId::Shard).zip(on.map(|node| vec![node])).collect();
    let gib = |of: [u64; 8]| (0..).map(GroupId::Shard).zip(of.map(|size| size << 30));
    world.seen.sizes.learn(gib([5, 0, 5, 0, 5, 5, 0, 0]));
    world.plan();
    assert_eq!(world.map.moves.len(), 2, "one alone would be taken back");
    assert_eq!(world.settle(), 2);
    world.assert_balanced();
    let full: BTreeSet<NodeId> = [0, 2, 4, 5]
        .map(|n| world.map.groups[&GroupId::Shard(n)][0])
        .into();
    assert_eq!(full.len(), 4, "{:?}", world.map);
    // As long as no shard grows or shrinks much, no replica moves.
    world.seen.sizes.learn(gib([6, 0, 5, 0, 5, 5, 0, 0]));
    world.assert_quiet();
    world.seen.sizes.learn(gib([5, 5, 0, 0, 5, 5, 0, 0]));
    assert!(!next_changes(&world.map, &world.seen).is_empty());
}

#[test]
fn single_replicas_grow_only_when_three_nodes_are_there() {
    let mut world = World::new(3, 1, 0);
    world.map.groups.values_mut().for_each(|voters| *voters = vec![1]);
    world.seen.away.insert(3, 0);
    world.change(MapChange::Replicas(3));
    world.plan();
    assert_eq!(world.map.moves, BTreeMap::new());
    world.seen.away.clear();
    world.settle();
    assert!(world.map.groups.values().all(|voters| voters.len() == 3));
}

#[test]
fn a_cluster_that_has_grown_gets_a_coordinator_for_each_node() {
    let mut world = World::new(3, 3, 0);
    let created = |world: &mut World| {
        world.plan();
        world.map.fresh.len()
    };
    world.change(MapChange::Node(
        4,
        Member {
            nonce: 7,
            ..member(None)
        },
    ));
    assert_eq!(
        created(&mut world),
        0,
        "its config has asked for one on three nodes"
    );
    world
        .map
        .nodes
        .values_mut()
        .skip(1)
        .for_each(|member| member.nonce = 7);
    assert_eq!(created(&mut world), 3);
    for (formed, usable) in [(2, 1), (1, 3), (3, 4)] {
        world.change(MapChange::Formed(GroupId::Coordinator(formed)));
        assert_eq!(world.map.coordinators(), usable);
    }
}
