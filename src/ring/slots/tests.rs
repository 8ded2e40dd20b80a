use proptest::prelude::*;

use super::*;
use crate::planner::next_changes;
use crate::{Ring, VIRTUAL_NODES_DEFAULT, place};
use quorate_base::slot::SLOTS;
use quorate_machine::map::Member;

const ALL: usize = SLOTS as usize;

/// A cluster of three nodes, and what the planners are told besides.
struct World {
    map: ClusterMap,
    seen: Seen,
}

impl World {
    fn new(shards: u16) -> World {
        let shard_groups = (0..shards).map(GroupId::Shard);
        let groups: Vec<GroupId> = std::iter::once(GroupId::Coordinator(0))
            .chain(shard_groups)
            .collect();
        let ids: Vec<(NodeId, Option<String>)> = (1..=3).map(|id| (id, None)).collect();
        let mut world = World {
            map: ClusterMap {
                epoch: 1,
                replication: 3,
                nodes: (1..=3).map(|id| (id, Member::default())).collect(),
                groups: place(&groups, &ids, 3),
                ..ClusterMap::default()
            },
            seen: Seen::default(),
        };
        let ring = Ring::new(1, shards, VIRTUAL_NODES_DEFAULT);
        world.change(MapChange::Owners(ring.owners().to_vec()));
        world
    }

    fn change(&mut self, change: MapChange) {
        let text = format!("{change:?}");
        assert_eq!(self.map.change(change), Ok(()), "{text}");
    }

    /// Logs the planners' next changes, and gives new groups their leaders.
    fn plan(&mut self) {
        let mut changes = next_changes(&self.map, &self.seen);
        changes.extend(next_slots(&self.map, &self.seen));
        for change in changes {
            if let MapChange::BeginSlots(_, step) = &change {
                assert!((1..=AT_ONCE).contains(&step.slots.len()), "{change:?}");
            }
            self.change(change);
        }
        assert!(self.map.slots.moves.len() <= self.map.nodes.len());
        for group in self.map.fresh.clone() {
            self.change(MapChange::Formed(group));
        }
    }

    /// Ends a shard's move.
    fn end(&mut self, from: u16, moved: bool) {
        let id = self.map.slots.moves[&from].id;
        self.change(if moved {
            MapChange::SlotsMoved { from, id }
        } else {
            MapChange::SlotsCalledOff { from, id }
        });
    }

    /// Plans and moves until nothing is left to do. Returns the number of slots that have moved.
    fn settle(&mut self) -> usize {
        let mut moved = 0;
        for _ in 0..200 {
            self.plan();
            let slots = &self.map.slots;
            if slots.moves.is_empty() && slots.spreading.is_none() && slots.orders.is_empty() {
                assert!(next_slots(&self.map, &self.seen).is_empty());
                return moved;
            }
            for (from, step) in slots.moves.clone() {
                moved += step.slots.len();
                self.end(from, true);
            }
        }
        panic!("the plan doesn't end: {:?}", self.map.slots);
    }

    fn loads(&self) -> Vec<usize> {
        loads(&self.map.slots)
    }

    /// The least and the most slots of a wanted shard. Asserts that the others have none.
    fn range(&self) -> (usize, usize) {
        let loads = self.loads();
        let (used, unused) = loads.split_at(self.map.slots.wanted.into());
        assert!(unused.iter().all(|load| *load == 0), "{loads:?}");
        assert_eq!(used.iter().sum::<usize>(), ALL);
        let (least, most) = (used.iter().min(), used.iter().max());
        (*least.expect("a shard"), *most.expect("a shard"))
    }
}

#[test]
fn each_number_of_shards_moves_hardly_more_than_it_has_to_and_ends_balanced() {
    let (mut world, mut before) = (World::new(4), 4);
    for shards in [8_u16, 3, 1, 5] {
        world.change(MapChange::Shards(shards));
        let moved = world.settle();
        let (few, many) = (before.min(shards), before.max(shards));
        let share = ALL * usize::from(many - few) / usize::from(many);
        assert!(
            moved * 10 <= share * 11,
            "{before} → {shards}: {moved}, fair: {share}"
        );
        let (least, most) = world.range();
        let fair = ALL / usize::from(shards);
        assert!(
            least * 10 >= fair * 9 && most * 10 <= fair * 11,
            "{before} → {shards}: {least} to {most}"
        );
        before = shards;
    }
    assert_eq!(world.map.groups.len(), 9, "groups stay for the next time");
}

#[test]
fn one_more_shard_moves_its_share_also_where_the_founding_ring_is_uneven() {
    for shards in [3, 7, 64] {
        let mut world = World::new(shards);
        world.change(MapChange::Shards(shards + 1));
        let (moved, share) = (world.settle(), ALL / usize::from(shards + 1));
        assert!(moved * 10 <= share * 11, "{shards}: {moved}, fair: {share}");
        assert!(world.loads()[usize::from(shards)] >= share);
        let (_, most) = world.range();
        assert!(most * 100 <= share * 115, "{shards}: {most}, fair: {share}");
    }
}

#[test]
fn slots_that_move_by_command_stay_until_the_shards_are_evened_out() {
    let mut world = World::new(4);
    let owned = (0..SLOTS).filter(|slot| world.map.slots.owners[usize::from(*slot)] == 0);
    let slots: SlotSet = owned.take(1500).collect();
    let before = world.loads();
    world.change(MapChange::GiveSlots {
        from: 0,
        to: 2,
        slots: slots.clone(),
    });
    world.plan();
    assert_eq!(world.map.slots.moves[&0].slots.len(), AT_ONCE);
    // A new leader of the shard has called the move off.
    world.end(0, false);
    assert_eq!(world.settle(), 1500);
    assert_eq!(
        world.loads()[..3],
        [before[0] - 1500, before[1], before[2] + 1500]
    );
    assert!(
        slots
            .iter()
            .all(|slot| world.map.slots.owners[usize::from(slot)] == 2)
    );
    world.change(MapChange::Shards(4));
    world.settle();
    assert_eq!(world.range(), (ALL / 4, ALL / 4));
}

#[test]
fn slots_say_what_they_wait_for() {
    let mut world = World::new(2);
    world.change(MapChange::Shards(3));
    let waits = |world: &World| -> Vec<Option<Hurdle>> {
        let all = flows(&world.map, &world.seen).into_iter();
        all.map(|flow| flow.waits_for).collect()
    };
    assert_eq!(waits(&world), [const { Some(Hurdle::New(2)) }; 2]);
    for change in next_changes(&world.map, &world.seen) {
        world.change(change);
    }
    assert_eq!(
        waits(&world),
        [const { Some(Hurdle::New(2)) }; 2],
        "it has no leader"
    );
    world.change(MapChange::Formed(GroupId::Shard(2)));
    assert_eq!(waits(&world), [None, Some(Hurdle::Turn)]);
    world.seen.full.insert(3);
    assert_eq!(waits(&world), [const { Some(Hurdle::Full(2, 3)) }; 2]);
    world.seen.away = [(1, 0), (2, 0)].into();
    assert_eq!(
        waits(&world),
        [Some(Hurdle::NoMajority(0)), Some(Hurdle::NoMajority(1))]
    );
    assert!(next_slots(&world.map, &world.seen).is_empty());
}

proptest! {
    // Each case changes the map some hundred times.
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn any_plan_ends_with_all_slots_on_wanted_shards(
        steps in prop::collection::vec((0..6_u8, any::<prop::sample::Index>()), 0..30),
    ) {
        let mut world = World::new(4);
        for (what, which) in steps {
            let moving: Vec<u16> = world.map.slots.moves.keys().copied().collect();
            match what {
                0 => world.change(MapChange::Shards(1 + which.index(9) as u16)),
                1 if !moving.is_empty() => world.end(*which.get(&moving), false),
                2 | 3 if !moving.is_empty() => world.end(*which.get(&moving), true),
                _ => world.plan(),
            }
        }
        let is_set = world.map.slots.spreading.is_some();
        world.settle();
        let (least, most) = world.range();
        let fair = ALL / usize::from(world.map.slots.wanted);
        prop_assert!(!is_set || most * 100 <= fair * 113, "{least} to {most}, fair: {fair}");
        prop_assert!(least * 2 >= fair, "{least} to {most}, fair: {fair}");
    }
}
