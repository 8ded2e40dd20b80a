//! Decides which slots move to which shards, a few at a time. Pure: equal inputs give equal changes.
//!
//! ```text
//!  wanted number of shards ─▶ shares: how many slots each should have ─▶ flows from those with too many to others ─┬─▶ next moves
//!  orders of operators ────────────────────────────────────────────────▶ flows ────────────────────────────────────┘
//! ```
//!
//! **As few slots move as possible.** A shard that isn't wanted gives all it has to those with the fewest. A new one gets its fair share
//! from those with the most. All others keep what they have, unless it is far more than their share.
//!
//! **No move fills a node.** It carries only as many slots as fit on the nodes that get them (`room.rs`), and waits if not even one does.
//!
//! **A plan ends**, because each move takes slots from a shard that has too many to one that has too few, and the shares are the same after
//! it. Moves under way count as done.

mod shares;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use self::shares::shares;
use super::planner::Seen;
use crate::room::{Limit, Room, Shortage, growing};
use quorate_base::{GroupId, NodeId};
use quorate_machine::SlotSet;
use quorate_machine::map::{ClusterMap, MapChange, SlotMove, Slots};

/// Most slots of one move. More would take longer to copy, and clients wait longer for the last changes. Fewer would need more moves, and each
/// takes some log entries.
const AT_ONCE: usize = 512;

/// Slots that one shard has to give to another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Flow {
    pub from: u16,
    pub to: u16,
    /// How many are left to move, without those that are on their way.
    pub slots: usize,
    /// Why they don't begin to move now. `None`: they do.
    pub waits_for: Option<Hurdle>,
    /// Those that begin now.
    next: SlotSet,
}

/// What has to happen before slots can move.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Hurdle {
    /// Other slots move first.
    Turn,
    /// The shard is new, and has had no leader yet.
    New(u16),
    /// A majority of the shard's replicas is away.
    NoMajority(u16),
    /// A node with one of the shard's replicas has a full disk.
    Full(u16, NodeId),
    NoRoom(Shortage),
}

impl fmt::Display for Hurdle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Hurdle::Turn => write!(f, "its turn"),
            Hurdle::New(shard) => write!(f, "the first leader of shard-{shard}"),
            Hurdle::NoMajority(shard) => write!(f, "a majority of the replicas of shard-{shard}"),
            Hurdle::Full(shard, node) => write!(f, "space on node {node} for shard-{shard}"),
            Hurdle::NoRoom(shortage) => write!(f, "room: {shortage}"),
        }
    }
}

/// The next changes to log. Empty if nothing has to move, or if moves that are under way have to end first.
#[must_use]
pub fn next_slots(map: &ClusterMap, seen: &Seen) -> Vec<MapChange> {
    let slots = &map.slots;
    let flows = flows(map, seen);
    if flows.is_empty() && slots.moves.is_empty() && slots.spreading.is_some() {
        return vec![MapChange::SlotsSettled];
    }
    let begin = |flow: Flow| {
        let step = SlotMove {
            id: 0,
            to: flow.to,
            slots: flow.next,
            since: seen.now,
        };
        MapChange::BeginSlots(flow.from, step)
    };
    let now = flows.into_iter().filter(|flow| flow.waits_for.is_none());
    now.map(begin).collect()
}

/// All slots that have to move and haven't begun to.
#[must_use]
pub fn flows(map: &ClusterMap, seen: &Seen) -> Vec<Flow> {
    let slots = &map.slots;
    let wanted: Vec<(u16, u16, usize)> = match slots.spreading {
        _ if slots.owners.is_empty() => Vec::new(),
        Some(first) => spread(slots, first),
        None => {
            let orders = slots.orders.iter();
            orders
                .map(|(&(from, to), slots)| (from, to, slots.len()))
                .collect()
        }
    };
    let mut busy = Busy::new(map, seen);
    let flow = |(from, to, count)| {
        // What a shard has to give may still be on its way there.
        let begun = if slots.owners.contains(&from) {
            busy.begin(map, seen, (from, to, count))
        } else {
            Err(Hurdle::Turn)
        };
        Flow {
            from,
            to,
            slots: count,
            waits_for: begun.clone().err(),
            next: begun.unwrap_or_default(),
        }
    };
    wanted.into_iter().map(flow).collect()
}

/// Pairs the shards that have too many slots with those that have too few.
fn spread(slots: &Slots, first: u16) -> Vec<(u16, u16, usize)> {
    let loads = loads(slots);
    let shares = shares(&loads, usize::from(slots.wanted), usize::from(first));
    let share = |shard: usize| shares.get(shard).copied().unwrap_or(0);
    let differing = |over: bool| {
        let left = loads.iter().enumerate().map(move |(shard, &load)| {
            let (more, less) = if over {
                (load, share(shard))
            } else {
                (share(shard), load)
            };
            (shard as u16, more.saturating_sub(less))
        });
        left.filter(|(_, slots)| *slots > 0)
    };
    let (mut givers, mut getters) = (differing(true), differing(false));
    let (mut giver, mut getter) = (givers.next(), getters.next());
    let mut pairs = Vec::new();
    while let (Some((from, gives)), Some((to, gets))) = (giver, getter) {
        let count = gives.min(gets);
        pairs.push((from, to, count));
        giver = Some((from, gives - count)).filter(|(_, left)| *left > 0);
        giver = giver.or_else(|| givers.next());
        getter = Some((to, gets - count)).filter(|(_, left)| *left > 0);
        getter = getter.or_else(|| getters.next());
    }
    pairs
}

/// How many slots each shard has when the moves under way are done.
fn loads(slots: &Slots) -> Vec<usize> {
    let last = slots.owners.iter().copied().max().unwrap_or(0);
    let last = slots.moves.values().map(|step| step.to).fold(last, u16::max);
    let mut loads = vec![0; usize::from(slots.wanted.max(last + 1))];
    for &owner in &slots.owners {
        loads[usize::from(owner)] += 1;
    }
    for (&from, step) in &slots.moves {
        loads[usize::from(from)] -= step.slots.len();
        loads[usize::from(step.to)] += step.slots.len();
    }
    loads
}

/// The slots of a flow in the order in which they move.
fn in_order(slots: &Slots, from: u16, to: u16, count: usize) -> Vec<u16> {
    if let Some(ordered) = slots.orders.get(&(from, to)) {
        return ordered.iter().take(count).collect();
    }
    let owned = (0..).zip(&slots.owners).filter(|(_, owner)| **owner == from);
    owned.map(|(slot, _)| slot).take(count).collect()
}

/// The shards that take part in moves.
struct Busy {
    give: BTreeSet<u16>,
    get: BTreeSet<u16>,
    /// Moves that may still begin. Each copies keys on two nodes, beside their work for clients.
    left: usize,
    rooms: BTreeMap<NodeId, Room>,
}

impl Busy {
    fn new(map: &ClusterMap, seen: &Seen) -> Busy {
        let moves = &map.slots.moves;
        Busy {
            give: moves.keys().copied().collect(),
            get: moves.values().map(|step| step.to).collect(),
            left: map.nodes.len().saturating_sub(moves.len()),
            rooms: seen.rooms.after_arrivals(map),
        }
    }

    /// The slots with which a flow begins now. Its two shards are busy from then on.
    fn begin(
        &mut self,
        map: &ClusterMap,
        seen: &Seen,
        (from, to, count): (u16, u16, usize),
    ) -> Result<SlotSet, Hurdle> {
        let hurdle = [from, to].into_iter().find_map(|shard| absence(map, seen, shard));
        if let Some(hurdle) = hurdle.or_else(|| fullness(map, seen, to)) {
            return Err(hurdle);
        }
        if self.left == 0 || self.give.contains(&from) || self.get.contains(&to) {
            return Err(Hurdle::Turn);
        }
        let (all, size) = (
            in_order(&map.slots, from, to, count),
            seen.rooms.slot_sizes(map, from),
        );
        let (mut chosen, mut bytes) = (Vec::new(), 0);
        let (growing, tightest): (Vec<NodeId>, _) =
            (growing(map, from, to).collect(), self.tightest(map, from, to));
        for &slot in all.iter().take(AT_ONCE) {
            // Their keys take memory twice meanwhile, so fewer move at once when that is short.
            let is_much =
                !chosen.is_empty() && seen.copy_bytes_max.is_some_and(|most| bytes + size(slot) > most);
            if is_much || tightest.is_some_and(|(_, room)| !room.fits(bytes + size(slot))) {
                break;
            }
            chosen.push(slot);
            bytes += size(slot);
        }
        if let Some((node, room)) = tightest.filter(|_| chosen.is_empty()) {
            let needed = all.into_iter().map(size).sum();
            return Err(Hurdle::NoRoom(Shortage::on(map, node, &room, needed)));
        }
        for node in growing {
            self.rooms.entry(node).and_modify(|room| room.used += bytes);
        }
        self.left -= 1;
        self.give.insert(from);
        self.get.insert(to);
        Ok(chosen.into_iter().collect())
    }

    /// The node with the least room for slots that move between two shards. One that has both needs room only for the copy.
    fn tightest(&self, map: &ClusterMap, from: u16, to: u16) -> Option<(NodeId, Room)> {
        let growing: Vec<NodeId> = growing(map, from, to).collect();
        let room_on = |node: NodeId| {
            let room = *self.rooms.get(&node)?;
            let for_copy = Room {
                used: 0,
                most: room.for_copies,
                limit: Limit::Machine,
                ..room
            };
            let is_known = room.limit != Limit::Unknown;
            Some((
                node,
                if growing.contains(&node) {
                    room
                } else {
                    is_known.then_some(for_copy)?
                },
            ))
        };
        let getters = map.replicas(GroupId::Shard(to)).into_iter();
        getters.filter_map(room_on).min_by_key(|(_, room)| room.free())
    }
}

/// Why a shard can neither give nor get slots.
fn absence(map: &ClusterMap, seen: &Seen, shard: u16) -> Option<Hurdle> {
    let group = GroupId::Shard(shard);
    let voters = map.groups.get(&group);
    let Some(voters) = voters.filter(|_| !map.fresh.contains(&group)) else {
        return Some(Hurdle::New(shard));
    };
    let away = voters.iter().filter(|&node| seen.away.contains_key(node));
    (away.count() * 2 >= voters.len()).then_some(Hurdle::NoMajority(shard))
}

fn fullness(map: &ClusterMap, seen: &Seen, shard: u16) -> Option<Hurdle> {
    let voters = map.groups.get(&GroupId::Shard(shard))?;
    let full = voters.iter().find(|&node| seen.full.contains(node));
    full.map(|&node| Hurdle::Full(shard, node))
}
