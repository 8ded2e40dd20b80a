//! Plays the planners to their end on a copy of the map, to find out in advance whether a change fits. Each move ends at once, and nobody
//! writes meanwhile.

use std::collections::BTreeMap;

use super::{Plan, Seen, Waiting, voters_after};
use crate::room::{Rooms, growing};
use crate::slots::{Hurdle, flows};
use quorate_base::GroupId;
use quorate_machine::map::{ClusterMap, MapChange};

/// Far more than spreading the slots over the most shards takes, even a slot at a time.
const ROUNDS_MAX: usize = 40_000;

/// The cluster when nothing moves any more.
#[derive(Debug)]
pub struct Rehearsal {
    pub map: ClusterMap,
    pub rooms: Rooms,
    /// The data that is copied to other nodes on the way.
    pub copied: u64,
    /// A replica, and slots, that can't move for want of room, with the figures.
    pub replica_shortage: Option<String>,
    pub slot_shortage: Option<String>,
}

#[must_use]
pub fn rehearse(mut map: ClusterMap, mut seen: Seen) -> Rehearsal {
    let mut copied = 0;
    for _ in 0..ROUNDS_MAX {
        copied += end_moves(&mut map, &mut seen.rooms);
        let sizes = seen.rooms.shards.iter();
        seen.sizes
            .learn(sizes.map(|(&shard, &bytes)| (GroupId::Shard(shard), bytes)));
        let epoch = map.epoch;
        let changes = super::all_changes(&map, &seen);
        if map.change(MapChange::Planned(epoch, changes)).is_err() || map.epoch == epoch {
            break;
        }
    }
    let mut replicas = Plan::new(&map, &seen).stuck.into_iter();
    let replicas = replicas.find(|it| matches!(it, Waiting::NoRoom { .. }));
    let slots = flows(&map, &seen)
        .into_iter()
        .find_map(|flow| match flow.waits_for? {
            Hurdle::NoRoom(shortage) => Some(format!(
                "shard-{} can't give {} slots to shard-{}: {shortage}",
                flow.from, flow.slots, flow.to
            )),
            _ => None,
        });
    Rehearsal {
        replica_shortage: replicas.map(|it| it.to_string()),
        slot_shortage: slots,
        map,
        rooms: seen.rooms,
        copied,
    }
}

/// Returns the bytes that nodes have got.
fn end_moves(map: &mut ClusterMap, rooms: &mut Rooms) -> u64 {
    let (before, mut copied) = (rooms.held(map), 0);
    for group in std::mem::take(&mut map.fresh) {
        if let GroupId::Shard(shard) = group {
            rooms.shards.entry(shard).or_default();
        }
    }
    for (group, step) in std::mem::take(&mut map.moves) {
        copied += step.to.map_or(0, |_| rooms.of_group(group));
        map.groups
            .entry(group)
            .and_modify(|voters| *voters = voters_after(voters, &step));
    }
    for (from, step) in std::mem::take(&mut map.slots.moves) {
        let bytes = rooms.of_slots(map, from, &step.slots);
        copied += bytes * growing(map, from, step.to).count() as u64;
        *rooms.shards.entry(from).or_default() -= bytes;
        *rooms.shards.entry(step.to).or_default() += bytes;
        for slot in step.slots.iter() {
            map.slots.owners[usize::from(slot)] = step.to;
        }
    }
    let after = rooms.held(map);
    for (node, room) in &mut rooms.nodes {
        let of = |held: &BTreeMap<_, u64>| held.get(node).copied().unwrap_or(0);
        // What a node has besides its shards, such as sessions, stays.
        room.used = room.used.saturating_sub(of(&before)) + of(&after);
    }
    copied
}
