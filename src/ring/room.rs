//! How much data each node can hold, and how much it has (promise P31). All sizes are bytes of keys and values, as `used_memory` counts them.
//!
//! A node's own figure is up to a second old, and lacks what is on its way there. So a node counts as having at least the shards that the
//! map gives it, and in addition all that moves towards it. What moves away counts until the node reports that it is gone.

use std::collections::BTreeMap;
use std::fmt;

use quorate_base::limits::MEMORY_RESERVE_BYTES_MIN;
use quorate_base::{GroupId, Mutant, NodeId, mutant};
use quorate_machine::SlotSet;
use quorate_machine::map::ClusterMap;

/// Moves leave this fraction of `maxmemory` free, as a divisor, for what clients write meanwhile.
const KEPT_FREE: u64 = 16;
/// Once clients have filled a node beyond that, others may get as full as it is, and fuller by this fraction. A cache that evicts is always
/// full, and could otherwise never replace a node.
const FULLER: u64 = 64;
/// A replica takes so many times its size on disk: a snapshot, the next one, and the log between them.
const ON_DISK: u64 = 3;

/// What bounds the data of a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Limit {
    /// The node has not reported yet, so it gets no data.
    #[default]
    Unknown,
    Maxmemory,
    Machine,
    Disk,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Room {
    pub used: u64,
    /// Moves fill the node up to this, because of `limit`.
    pub most: u64,
    pub limit: Limit,
    /// The same with all of `maxmemory`.
    pub brim: u64,
    /// 0: it has none.
    pub maxmemory: u64,
    /// What its machine has free for a second copy of moving slots, which `maxmemory` doesn't count.
    pub for_copies: u64,
}

impl Room {
    /// `machine`: the limit that the node's memory guard gives its keys now. `disk`: the free space beyond the reserve.
    #[must_use]
    pub fn new(used: u64, maxmemory: u64, machine: Option<u64>, disk: Option<u64>) -> Room {
        // The guard offers half of the free memory at a time.
        let free = machine.map(|bound| bound.saturating_sub(used).saturating_mul(2));
        let limits = [
            (maxmemory > 0).then(|| (maxmemory - maxmemory / KEPT_FREE, Limit::Maxmemory)),
            // A quarter stays for fragmentation and snapshots.
            free.map(|free| (used.saturating_add(free / 4 * 3), Limit::Machine)),
            disk.map(|free| (used.saturating_add(free / ON_DISK), Limit::Disk)),
        ];
        let others = limits[1..].iter().flatten().map(|(most, _)| *most);
        let brim = others.chain((maxmemory > 0).then_some(maxmemory)).min();
        let tightest = limits.into_iter().flatten().min();
        let (most, limit) = tightest.unwrap_or((u64::MAX, Limit::Machine));
        Room {
            used,
            most,
            limit,
            brim: brim.unwrap_or(most),
            maxmemory,
            // Copies may borrow from the guard's reserve.
            for_copies: free.map_or(u64::MAX, |free| free.saturating_add(MEMORY_RESERVE_BYTES_MIN / 4)),
        }
    }

    pub(crate) fn unlimited() -> Room {
        Room::new(0, 0, None, None)
    }

    #[must_use]
    pub fn free(&self) -> u64 {
        self.most.saturating_sub(self.used)
    }

    pub(crate) fn fits(&self, bytes: u64) -> bool {
        bytes <= self.free() || mutant::is(Mutant::MovesIgnoreRoom)
    }

    /// Whether a move that isn't needed may bring so much from `giver`. It must leave the node half empty, or no fuller than the giver was.
    /// Otherwise a small node would be filled beside large ones that have room, and would limit the whole cluster.
    pub(crate) fn suits(&self, bytes: u64, giver: &Room) -> bool {
        let (after, most) = (u128::from(self.used) + u128::from(bytes), u128::from(self.most));
        let is_no_fuller = after * u128::from(giver.most) <= u128::from(giver.used) * most;
        self.fits(bytes) && (bytes == 0 || after * 2 <= most || is_no_fuller)
    }
}

/// The room on all nodes, and the sizes of what may move.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rooms {
    /// A node that is missing has no limit.
    pub nodes: BTreeMap<NodeId, Room>,
    /// By the shard's number.
    pub shards: BTreeMap<u16, u64>,
    /// The slots that have been measured. Any other counts as the mean of its shard.
    pub slots: BTreeMap<u16, u64>,
}

impl Rooms {
    pub(crate) fn of_group(&self, group: GroupId) -> u64 {
        match group {
            GroupId::Shard(shard) => self.shards.get(&shard).copied().unwrap_or(0),
            GroupId::Coordinator(_) => 0,
        }
    }

    #[must_use]
    pub fn total(&self) -> u64 {
        self.shards.values().sum()
    }

    /// Whether each node could take all data twice, so that neither the places nor the exact sizes matter.
    #[must_use]
    pub fn are_ample(&self) -> bool {
        let rooms = || self.nodes.values();
        let all = rooms().map(|room| room.used).fold(self.total(), u64::max);
        rooms().all(|room| room.free().min(room.for_copies) / 2 >= all)
    }

    /// The size of each slot of a shard.
    pub(crate) fn slot_sizes(&self, map: &ClusterMap, shard: u16) -> impl Fn(u16) -> u64 {
        let count = map.slots.owners.iter().filter(|owner| **owner == shard).count();
        let mean = self.of_group(GroupId::Shard(shard)).div_ceil(count.max(1) as u64);
        move |slot| self.slots.get(&slot).copied().unwrap_or(mean)
    }

    pub(crate) fn of_slots(&self, map: &ClusterMap, shard: u16, slots: &SlotSet) -> u64 {
        let bytes: u64 = slots.iter().map(self.slot_sizes(map, shard)).sum();
        bytes.min(self.of_group(GroupId::Shard(shard)))
    }

    /// The data of the shards in which each node votes.
    pub(crate) fn held(&self, map: &ClusterMap) -> BTreeMap<NodeId, u64> {
        let mut held = BTreeMap::new();
        for (&group, voters) in &map.groups {
            for &node in voters {
                *held.entry(node).or_default() += self.of_group(group);
            }
        }
        held
    }

    /// The nodes that clients have filled further than moves would.
    fn brimful(&self) -> impl Iterator<Item = &Room> {
        let is_brimful =
            |room: &&Room| room.maxmemory > 0 && room.used > room.maxmemory - room.maxmemory / KEPT_FREE;
        self.nodes.values().filter(is_brimful)
    }

    /// The room on each node with a limit, once all has arrived that is on its way.
    #[must_use]
    pub fn after_arrivals(&self, map: &ClusterMap) -> BTreeMap<NodeId, Room> {
        let (mut rooms, held) = (self.nodes.clone(), self.held(map));
        let per_mille = |room: &Room| room.used.saturating_mul(1000) / room.maxmemory;
        let fullest = self.brimful().map(per_mille).max();
        for (node, room) in &mut rooms {
            room.used = room.used.max(held.get(node).copied().unwrap_or(0));
            if let Some(share) = fullest.filter(|_| room.limit == Limit::Maxmemory) {
                let as_full = room.maxmemory.saturating_mul(share) / 1000;
                room.most = room.brim.min(as_full.saturating_add(room.maxmemory / FULLER));
            }
        }
        let replicas = map
            .moves
            .iter()
            .filter_map(|(&group, step)| Some((step.to?, self.of_group(group))));
        let slots = map.slots.moves.iter().flat_map(|(&from, step)| {
            let bytes = self.of_slots(map, from, &step.slots);
            growing(map, from, step.to).map(move |node| (node, bytes))
        });
        for (node, bytes) in replicas.chain(slots) {
            if let Some(room) = rooms
                .get_mut(&node)
                .filter(|_| !mutant::is(Mutant::ArrivalsUncounted))
            {
                room.used += bytes;
            }
        }
        rooms
    }

    /// Whether clients have written so much since a move began that the replica would take its node beyond `maxmemory`. The other limits
    /// don't count here, since the arriving replica itself lowers them before the node counts it as used.
    pub(crate) fn is_outgrown(&self, map: &ClusterMap, group: GroupId, to: NodeId) -> bool {
        let limit = self.nodes.get(&to).map_or(0, |room| room.maxmemory);
        // Eviction lags behind writes, so the shards of a full cache are at times a little too large for the nodes that have them, too.
        let limit = limit + self.brimful().next().map_or(0, |_| limit / FULLER);
        let held = || {
            map.groups_of(to)
                .into_iter()
                .map(|group| self.of_group(group))
                .sum::<u64>()
        };
        limit > 0 && self.of_group(group) > 0 && held() > limit && !mutant::is(Mutant::MovesIgnoreRoom)
    }
}

/// The nodes that get more data if slots move from one shard to the other. A replica of the giver that is moving away doesn't count as held.
pub(crate) fn growing(map: &ClusterMap, from: u16, to: u16) -> impl Iterator<Item = NodeId> {
    let givers = map.groups.get(&GroupId::Shard(from));
    let getters = map.replicas(GroupId::Shard(to)).into_iter();
    getters.filter(move |node| givers.is_none_or(|givers| !givers.contains(node)))
}

/// Data that doesn't fit. Its text says what to add.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shortage {
    pub bytes: u64,
    /// The node that would get it, or that comes nearest.
    pub node: NodeId,
    pub zone: Option<String>,
    pub free: u64,
    pub limit: Limit,
}

impl Shortage {
    pub(crate) fn on(map: &ClusterMap, node: NodeId, room: &Room, bytes: u64) -> Shortage {
        Shortage {
            bytes,
            node,
            zone: map.nodes.get(&node).and_then(|member| member.zone.clone()),
            free: room.free(),
            limit: room.limit,
        }
    }
}

impl fmt::Display for Shortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (node, needed, free) = (self.node, Size(self.bytes), Size(self.free));
        let (within, remedy) = match self.limit {
            Limit::Unknown => {
                return write!(
                    f,
                    "{needed} are needed, and node {node} has not reported its room yet"
                );
            }
            Limit::Maxmemory => ("below its maxmemory", "raise maxmemory"),
            Limit::Machine => ("in its machine's memory", "give it more memory"),
            Limit::Disk => ("on its disk", "enlarge that disk"),
        };
        let zone = self
            .zone
            .as_ref()
            .map_or_else(String::new, |zone| format!(" in zone {zone}"));
        write!(
            f,
            "{needed} are needed, and node {node} has room for {free} {within}. Add a node{zone}, {remedy}, or delete keys"
        )
    }
}

/// Shows bytes with one decimal, rounded down.
pub struct Size(pub u64);

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")].into_iter();
        let Some((shift, unit)) = units.find(|(shift, _)| self.0 >> shift > 0) else {
            return write!(f, "{} B", self.0);
        };
        let tenths = (u128::from(self.0) * 10) >> shift;
        write!(f, "{}.{} {unit}", tenths / 10, tenths % 10)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tightest_limit_counts_and_keeps_a_margin() {
        let of = |maxmemory, machine, disk| {
            let room = Room::new(100, maxmemory, machine, disk);
            (room.free(), room.limit)
        };
        assert_eq!(of(1600, Some(9000), Some(9000)), (1400, Limit::Maxmemory));
        assert_eq!(of(1600, Some(300), Some(9000)), (300, Limit::Machine));
        assert_eq!(of(0, None, Some(900)), (300, Limit::Disk));
        assert_eq!(of(100, None, None), (0, Limit::Maxmemory));
    }

    #[test]
    fn a_small_node_is_not_filled_beside_large_ones_with_room() {
        let [small, large, full] =
            [(0, 160), (120, 1600), (1400, 1600)].map(|(used, limit)| Room::new(used, limit, None, None));
        assert!(small.fits(120) && !small.suits(120, &large));
        assert!(small.suits(60, &large) && small.suits(120, &full));
    }
}
