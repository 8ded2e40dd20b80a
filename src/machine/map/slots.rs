//! Which shard has which slot, and the moves between them.
//!
//! ```text
//!  Shards(n), or GiveSlots ─▶ planner (`ring/slots.rs`) ─▶ BeginSlots ─▶ the leader of the giving shard moves them ─▶ SlotsMoved ─▶ next move
//! ```
//!
//! The map tells gateways whom to ask. Safety doesn't depend on it: a shard refuses requests for slots that it has given away.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::MapRefusal;
use crate::slots::SlotSet;
use quorate_base::Millis;
use quorate_base::limits::SHARDS_MAX;
use quorate_base::slot::SLOTS;

/// Slots on their way from one shard to another.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotMove {
    /// The map sets it to an epoch that it skips. So later moves have higher ids, and no two have the same.
    pub id: u64,
    pub to: u16,
    pub slots: SlotSet,
    /// Replicated time when it began.
    pub since: Millis,
}

/// Has the number of slots, not all of them, since the leader of the map logs its changes.
impl fmt::Debug for SlotMove {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SlotMove")
            .field("id", &self.id)
            .field("to", &self.to)
            .field("slots", &self.slots.len())
            .field("since", &self.since)
            .finish()
    }
}

/// Which shard has which slot, and what is to change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slots {
    /// The shard of each slot. Empty until slots first move: then they are where the ring of the cluster's first start has them.
    pub owners: Vec<u16>,
    /// How many moves have taken slots from a shard.
    pub given: BTreeMap<u16, u64>,
    /// The moves under way, by the shard that gives. A shard gives to one other at a time, and gets from one.
    pub moves: BTreeMap<u16, SlotMove>,
    /// Only shards with smaller numbers should have slots. 0: as many as at the cluster's first start.
    pub wanted: u16,
    /// Slots are being spread over the wanted shards. Those from this number on get their fair share, also from shards that keep theirs.
    pub spreading: Option<u16>,
    /// Slots that shards have to give by command: from, to.
    pub orders: BTreeMap<(u16, u16), SlotSet>,
}

impl Slots {
    /// Has the slots spread over so many shards.
    pub(super) fn spread(&mut self, shards: u16) -> Result<(), MapRefusal> {
        if !(1..=SHARDS_MAX).contains(&shards) {
            return Err(MapRefusal::NumberOfShards(shards));
        }
        if self.owners.is_empty() {
            return Err(MapRefusal::NoOwners);
        }
        // The number that is wanted already evens the shards out, unless that is under way.
        let first = match self.spreading {
            Some(first) => first.min(shards),
            None if shards == self.wanted => 0,
            None => self.wanted.min(shards),
        };
        self.wanted = shards;
        self.spreading = Some(first);
        self.orders.clear();
        Ok(())
    }

    /// Has one shard give these slots to another.
    pub(super) fn order(&mut self, from: u16, to: u16, slots: &SlotSet) -> Result<(), MapRefusal> {
        if self.spreading.is_some() {
            return Err(MapRefusal::Spreading);
        }
        if to >= self.wanted {
            return Err(MapRefusal::UnusedShard(to));
        }
        self.check(from, to, slots)?;
        for ((giver, _), ordered) in &mut self.orders {
            if *giver == from {
                *ordered = ordered.subtract(slots);
            }
        }
        let ordered = self.orders.entry((from, to)).or_default();
        *ordered = ordered.union(slots);
        self.orders.retain(|_, ordered| !ordered.is_empty());
        Ok(())
    }

    /// Checks that the slots belong to `from` and aren't on their way.
    fn check(&self, from: u16, to: u16, slots: &SlotSet) -> Result<(), MapRefusal> {
        let moves = self.moves.get(&from);
        let is_free = |slot: u16| moves.is_none_or(|step| !step.slots.contains(slot));
        let is_there = |slot: u16| self.owners.get(usize::from(slot)) == Some(&from);
        if from == to || slots.is_empty() || !slots.iter().all(|slot| is_there(slot) && is_free(slot)) {
            return Err(MapRefusal::NotItsSlots(from));
        }
        Ok(())
    }

    pub(super) fn begin(&mut self, from: u16, step: SlotMove) -> Result<(), MapRefusal> {
        let gets = |to| self.moves.values().any(|other| other.to == to);
        if self.moves.contains_key(&from) || gets(step.to) {
            return Err(MapRefusal::MovesSlots(from));
        }
        self.check(from, step.to, &step.slots)?;
        for ordered in self.orders.values_mut() {
            *ordered = ordered.subtract(&step.slots);
        }
        self.orders.retain(|_, ordered| !ordered.is_empty());
        self.moves.insert(from, step);
        Ok(())
    }

    /// Whether this move from the shard is under way.
    #[must_use]
    pub fn is_moving(&self, from: u16, id: u64) -> bool {
        self.moves.get(&from).is_some_and(|step| step.id == id)
    }

    /// Ends a move. Has no effect if another one is under way.
    pub(super) fn end(&mut self, from: u16, id: u64, moved: bool) {
        if !self.is_moving(from, id) {
            return;
        }
        let Some(step) = self.moves.remove(&from) else {
            return;
        };
        if moved {
            for slot in step.slots.iter() {
                if let Some(owner) = self.owners.get_mut(usize::from(slot)) {
                    *owner = step.to;
                }
            }
            *self.given.entry(from).or_default() += 1;
        } else if self.spreading.is_none() {
            // An operator wanted it, so it is tried again.
            let ordered = self.orders.entry((from, step.to)).or_default();
            *ordered = ordered.union(&step.slots);
        }
    }

    /// Stops planning moves. Those that are under way end.
    pub(super) fn settle(&mut self) {
        self.spreading = None;
        self.orders.clear();
    }

    /// After `quorate recover`: forgets all moves, and gives the slots these owners. `first` are those of the cluster's first start.
    pub fn repair(&mut self, first: &[u16], owners: Vec<u16>) {
        self.moves.clear();
        self.orders.clear();
        if !self.owners.is_empty() || owners != first {
            self.found(first.to_vec());
            self.owners = owners;
        }
    }

    /// Sets where the slots are before any has moved.
    pub(super) fn found(&mut self, owners: Vec<u16>) {
        if self.owners.is_empty() && owners.len() == usize::from(SLOTS) {
            if self.wanted == 0 {
                self.wanted = owners.iter().max().map_or(0, |last| last + 1);
            }
            self.owners = owners;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::{ClusterMap, MapChange, Member};
    use quorate_base::GroupId;

    /// Four shards with a quarter of the slots each.
    fn map() -> ClusterMap {
        let mut map = ClusterMap {
            epoch: 1,
            replication: 1,
            nodes: [(1, Member::default())].into(),
            groups: (0..4).map(|shard| (GroupId::Shard(shard), vec![1])).collect(),
            ..ClusterMap::default()
        };
        let owners = (0..SLOTS).map(|slot| slot / (SLOTS / 4)).collect();
        assert_eq!(map.change(MapChange::Owners(owners)), Ok(()));
        map
    }

    fn step(to: u16, slots: impl IntoIterator<Item = u16>) -> SlotMove {
        SlotMove {
            id: 0,
            to,
            slots: slots.into_iter().collect(),
            since: 7,
        }
    }

    #[test]
    fn slots_have_one_owner_and_moves_have_ids_of_their_own() {
        let mut map = map();
        let before = map.epoch;
        let begins = vec![
            MapChange::BeginSlots(0, step(1, 0..9)),
            MapChange::BeginSlots(2, step(3, 8192..8200)),
        ];
        assert_eq!(map.change(MapChange::Planned(before, begins)), Ok(()));
        let ids = [map.slots.moves[&0].id, map.slots.moves[&2].id];
        assert!(
            before < ids[0] && ids[0] < ids[1] && ids[1] < map.epoch,
            "{ids:?}"
        );
        for (from, other, why) in [
            (0, step(2, 20..30), MapRefusal::MovesSlots(0)),
            (2, step(1, 8300..8301), MapRefusal::MovesSlots(2)),
            (1, step(3, 5000..5001), MapRefusal::MovesSlots(1)),
            (1, step(0, 0..1), MapRefusal::NotItsSlots(1)),
            (1, step(0, []), MapRefusal::NotItsSlots(1)),
        ] {
            assert_eq!(map.change(MapChange::BeginSlots(from, other)), Err(why));
        }
        let moved = |id| MapChange::SlotsMoved { from: 0, id };
        assert_eq!(map.change(moved(ids[1])), Ok(()));
        assert_eq!(map.slots.owners[0], 0, "another move has ended");
        for _ in 0..2 {
            assert_eq!(map.change(moved(ids[0])), Ok(()));
            assert!(!map.slots.is_moving(0, ids[0]) && map.slots.is_moving(2, ids[1]));
            assert_eq!((map.slots.owners[8], map.slots.owners[9]), (1, 0));
            assert_eq!(map.slots.given, [(0, 1)].into(), "a report may come twice");
        }
    }

    #[test]
    fn an_order_that_was_called_off_is_tried_again() {
        let mut map = map();
        let order = |to, slots: std::ops::Range<u16>| MapChange::GiveSlots {
            from: 0,
            to,
            slots: slots.collect(),
        };
        assert_eq!(map.change(order(1, 0..20)), Ok(()));
        assert_eq!(map.change(order(2, 10..30)), Ok(()), "the last word counts");
        assert_eq!(map.change(order(4, 0..1)), Err(MapRefusal::UnusedShard(4)));
        assert_eq!(map.change(order(1, 4095..4097)), Err(MapRefusal::NotItsSlots(0)));
        let ordered = |map: &ClusterMap| -> Vec<(u16, usize)> {
            let all = map.slots.orders.iter();
            all.map(|((_, to), slots)| (*to, slots.len())).collect()
        };
        assert_eq!(ordered(&map), [(1, 10), (2, 20)]);
        assert_eq!(map.change(MapChange::BeginSlots(0, step(2, 10..15))), Ok(()));
        assert_eq!(ordered(&map), [(1, 10), (2, 15)]);
        let id = map.slots.moves[&0].id;
        assert_eq!(map.change(MapChange::SlotsCalledOff { from: 0, id }), Ok(()));
        assert_eq!(ordered(&map), [(1, 10), (2, 20)]);
        assert_eq!(map.change(MapChange::SlotsSettled), Ok(()));
        assert!(map.slots.orders.is_empty());
    }

    #[test]
    fn a_number_of_shards_says_which_ones_are_filled() {
        let mut map = map();
        let mut set = |shards: u16, settled: bool| {
            if settled {
                assert_eq!(map.change(MapChange::SlotsSettled), Ok(()));
            }
            assert_eq!(map.change(MapChange::Shards(shards)), Ok(()));
            map.slots.spreading
        };
        assert_eq!(set(8, true), Some(4));
        assert_eq!(set(10, false), Some(4), "4 to 7 may not be full yet");
        assert_eq!(set(3, false), Some(3));
        assert_eq!(set(5, false), Some(3));
        assert_eq!(set(5, true), Some(0), "all are evened out");
        for wrong in [0, 1025] {
            assert_eq!(
                map.change(MapChange::Shards(wrong)),
                Err(MapRefusal::NumberOfShards(wrong))
            );
        }
    }
}
