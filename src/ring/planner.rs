//! Decides which replicas move to which nodes, a few at a time. Pure: equal inputs give equal changes.
//!
//! ```text
//!  map and moves under way ─▶ sketch: the map when they are done ─▶ new groups ─▶ repairs ─▶ balance ─▶ leaders ─▶ what may begin now
//! ```
//!
//! Whoever runs it logs the changes in their order, and asks again when the map has changed or nodes have come or gone. Changes are for the
//! map that they were made from: if another change was logged meanwhile, ask again instead.
//!
//! **No move fills a node** (`room.rs`). A group whose replica fits nowhere stays short of one: two replicas that serve are better than three
//! of which one refuses writes for all.
//!
//! **A plan ends**, as long as no node comes, goes, fills up or falls sick, and no shard's size changes much ([`Sizes::learn`]), because each move
//! lowers the first of these numbers that it alters:
//!
//! 1. replicas that groups lack or have too many
//! 2. replicas on nodes that are lost or leave
//! 3. replicas on sick nodes
//! 4. zones that groups could use but don't
//! 5. the sum of the squares of the nodes' replicas
//! 6. the sum of the squares of the nodes' data
//!
//! There are two exceptions. Detours (`planner/balance.rs`) leave the fifth number as it is, to lower it by the next move. Exchanges
//! (`planner/data.rs`) are two moves that lower the sixth number together, and leave the others as they are. An exchange begins only when
//! no way is left to lower the fifth number, so neither takes back the other.

mod balance;
mod creating;
mod data;
mod outlook;
mod rehearsal;
mod repairs;
mod sketch;
#[cfg(test)]
mod tests;
mod waiting;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

pub use data::Sizes;
pub use outlook::{Outlook, outlook};
pub use rehearsal::{Rehearsal, rehearse};
use sketch::{At, Sketch, Standing, exchange, is_shard};
pub use waiting::{HeldUp, Waiting, waits};

use crate::room::Rooms;
use crate::slots::next_slots;
use quorate_base::{GroupId, Millis, Mutant, NodeId, mutant};
use quorate_machine::map::{ClusterMap, MapChange, Move, MoveReason};

/// Moves towards one node at a time. A replica arrives as a snapshot, and is written to the disk that the node's other replicas sync their
/// logs to. While one of two is written, the other one uses the network.
const RECEIVES_MAX: usize = 2;
/// Moves of groups that one node leads, at a time. Their leader sends the snapshot, beside the work for its clients.
const SENDS_MAX: usize = 2;
/// Moves that one call plans ahead, so that it takes milliseconds however much there is to do. Later calls plan the others.
const STEPS_MAX: usize = 500;
/// A move is called off when its new node has been away for so long, even if nodes are never replaced or much later. A restart is shorter.
/// Also when the node is full so long after the move began: another one may have space.
const TIMEOUT_MS: Millis = 300_000;

/// A group without a healthy majority leaves a node that has been sick for so long. That is longer than a brief sickness and its probation.
const SICK_MS: Millis = 20_000;

/// What the planner knows besides the map.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Seen {
    /// Replicated time.
    pub now: Millis,
    /// Nodes that are not seen now, and since when, by replicated time.
    pub away: BTreeMap<NodeId, Millis>,
    /// Nodes that are sick or recovering, and since when. They get no replicas.
    pub sick: BTreeMap<NodeId, Millis>,
    /// A node that is away for so long is lost: other nodes get its replicas. `None`: never.
    pub replace_after_ms: Option<u64>,
    /// Nodes whose disks refuse writes. They get no replicas, not even of coordinators.
    pub full: BTreeSet<NodeId>,
    /// If some are missing, only the numbers of replicas are evened out, and not the nodes' data.
    pub sizes: Sizes,
    pub rooms: Rooms,
    /// The memory that one move of slots may take for its copy of their keys. `None`: no limit.
    pub copy_bytes_max: Option<u64>,
}

impl Seen {
    fn away_ms(&self, node: NodeId) -> Option<Millis> {
        self.away.get(&node).map(|since| self.now.saturating_sub(*since))
    }

    #[must_use]
    pub fn is_lost(&self, node: NodeId) -> bool {
        let away = self.away_ms(node);
        away.is_some_and(|away| self.replace_after_ms.is_some_and(|after| away >= after))
    }

    fn is_long_sick(&self, node: NodeId) -> bool {
        let since = self.sick.get(&node);
        since.is_some_and(|since| self.now >= since + SICK_MS) && !mutant::is(Mutant::SickNodesKeepReplicas)
    }

    /// Whether a move waits for its new node in vain.
    fn is_in_vain(&self, map: &ClusterMap, group: GroupId, step: &Move) -> bool {
        step.to.is_some_and(|to| {
            let stays = map.nodes.get(&to).is_some_and(|member| !member.leaves);
            let is_late = self.now.saturating_sub(step.since) >= TIMEOUT_MS;
            !stays
                || self.is_lost(to)
                || self.away_ms(to).is_some_and(|away| away >= TIMEOUT_MS)
                || is_late && self.full.contains(&to)
                || self.rooms.is_outgrown(map, group, to)
        })
    }
}

/// The next changes to log, most urgent first. Empty if all is as it should be, or if moves that are under way have to end first.
#[must_use]
pub fn next_changes(map: &ClusterMap, seen: &Seen) -> Vec<MapChange> {
    Plan::new(map, seen).changes
}

/// The next changes of both replicas and slots. The slots are planned as if the replicas had begun, so that no room is given away twice.
#[must_use]
pub fn all_changes(map: &ClusterMap, seen: &Seen) -> Vec<MapChange> {
    let (mut changes, mut begun) = (next_changes(map, seen), Cow::Borrowed(map));
    for change in &changes {
        if let MapChange::Begin(group, step) = change {
            begun.to_mut().moves.insert(*group, *step);
        }
    }
    changes.extend(next_slots(&begun, seen));
    changes
}

/// A group's voters after a move. The new one takes the place of the old one, so it is the preferred leader if that was. To be reported by
/// [`MapChange::Moved`], or the planner has to spread the leaders again.
#[must_use]
pub fn voters_after(voters: &[NodeId], step: &Move) -> Vec<NodeId> {
    let mut voters = voters.to_vec();
    exchange(&mut voters, step.to, step.from);
    voters
}

/// A move of a plan.
#[derive(Debug, Clone, Copy)]
struct Step {
    group: usize,
    to: Option<At>,
    from: Option<At>,
    why: MoveReason,
}

struct Plan {
    sketch: Sketch,
    /// Replicated time.
    now: Millis,
    /// Whether moves were under way before.
    moving: bool,
    /// Moves planned by this call, including those that can't begin yet.
    steps: usize,
    changes: Vec<MapChange>,
    /// Planned moves towards each node that can't begin yet.
    queued: BTreeMap<NodeId, usize>,
    /// Groups that can't be repaired.
    stuck: Vec<Waiting>,
}

impl Plan {
    fn empty(map: &ClusterMap, seen: &Seen) -> Plan {
        let in_vain = map
            .moves
            .iter()
            .filter(|(group, step)| seen.is_in_vain(map, **group, step));
        Plan {
            sketch: Sketch::new(map, seen),
            now: seen.now,
            moving: !map.moves.is_empty(),
            steps: 0,
            changes: in_vain.map(|(group, _)| MapChange::CallOff(*group)).collect(),
            queued: BTreeMap::new(),
            stuck: Vec::new(),
        }
    }

    fn new(map: &ClusterMap, seen: &Seen) -> Plan {
        let mut plan = Plan::empty(map, seen);
        plan.create(map, seen.rooms.total());
        plan.repair(map);
        plan.balance_replicas();
        // The sizes of shards change while slots are spread over them.
        if map.slots.spreading.is_none() {
            plan.balance_data(&seen.sizes, map.slots.wanted);
        }
        plan.balance_leaders();
        let nodes = plan.sketch.nodes.iter();
        let empty = nodes.filter(|node| node.standing == Standing::Leaves && node.holds == 0);
        plan.changes.extend(empty.map(|node| MapChange::Remove(node.id)));
        plan
    }

    /// Adds a move to the plan. It begins now if it may, and if its nodes aren't busy with others.
    fn add(&mut self, step: Step, may_begin: bool) {
        self.steps += 1;
        let Sketch { nodes, groups, .. } = &mut self.sketch;
        let group = &mut groups[step.group];
        let sender = group.voters.iter().copied().find(|&at| !nodes[at].away);
        let begins = may_begin
            && match (step.to, sender) {
                (Some(to), Some(sender)) => {
                    nodes[to].receives < RECEIVES_MAX && nodes[sender].sends < SENDS_MAX
                }
                (to, _) => to.is_none(),
            };
        if let Some(to) = step.to {
            nodes[to].replicas += 1;
            nodes[to].room.used += group.bytes;
            nodes[to].shards += usize::from(is_shard(group.id));
        }
        if let Some(from) = step.from {
            nodes[from].replicas -= 1;
            nodes[from].shards -= usize::from(is_shard(group.id));
        }
        group.settled = true;
        let id = |at: At| nodes[at].id;
        if begins {
            let begun = Move {
                to: step.to.map(id),
                from: step.from.map(id),
                why: step.why,
                since: self.now,
            };
            self.changes.push(MapChange::Begin(group.id, begun));
            exchange(&mut group.voters, step.to, step.from);
            group.moves = true;
            if let Some(from) = step.from {
                nodes[from].begun -= 1;
            }
            if let (Some(to), Some(sender)) = (step.to, sender) {
                nodes[to].begun += 1;
                nodes[to].receives += 1;
                nodes[sender].sends += 1;
            }
        } else if let Some(to) = step.to {
            *self.queued.entry(id(to)).or_default() += 1;
        }
    }
}
