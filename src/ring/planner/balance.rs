//! Spreads replicas and leaders evenly over the nodes.
//!
//! ```text
//!  node with most ──group──▶ another node … ──group──▶ node with at least two less
//! ```
//!
//! Each arrow is a group that can exchange the one node for the other. Usually one arrow is enough. If zones forbid that, or if no group of
//! the first node could be led by the last one, a way over other nodes evens the two out. If there is no such way, no other distribution is
//! more even.

use std::collections::BTreeSet;
use std::ops::Range;

use super::sketch::{At, Node, Sketch, Standing, is_shard};
use super::{Plan, STEPS_MAX, Step};
use quorate_machine::map::{MapChange, MoveReason};

/// Groups for which one call changes the preferred leader. Each may hand over its leadership, during which its writes wait.
const LEADERS_MAX: usize = 50;

/// A group that can have `to` in place of `from`, as a replica or as its leader.
#[derive(Debug, Clone, Copy)]
struct Exchange {
    group: usize,
    from: At,
    to: At,
}

impl Plan {
    /// Plans moves from the nodes with the most replicas to those with the fewest, until they differ by one at the most.
    ///
    /// If it takes a way over other nodes, its last move comes first. That one may only swap the loads of two nodes, which is called a
    /// detour here: afterwards the way is shorter. So that nothing takes it back, a detour begins only while nothing else moves.
    pub(crate) fn balance_replicas(&mut self) {
        // Spreading single copies that wait for more would only add nodes whose loss loses keys.
        if self.sketch.replication > 1 && self.sketch.groups.iter().any(|group| group.voters.len() == 1) {
            return;
        }
        let nodes = 0..self.sketch.nodes.len();
        let is_closed = |at: At| {
            let node = &self.sketch.nodes[at];
            node.away || node.standing != Standing::Stays
        };
        let mut closed: Vec<bool> = nodes.clone().map(is_closed).collect();
        while self.steps < STEPS_MAX {
            let sketch = &self.sketch;
            let load = |at: At| sketch.nodes[at].replicas;
            let candidates = nodes.clone().filter(|&at| !closed[at]);
            let most = candidates.map(load).max().unwrap_or(0);
            if !sketch.open.iter().any(|&at| load(at) + 2 <= most) {
                break;
            }
            let starts: Vec<At> = nodes
                .clone()
                .filter(|&at| !closed[at] && load(at) == most)
                .collect();
            let mut left = sketch.zones.clone();
            let way = shortest(&starts, &mut closed, load, |from, found| {
                sketch.find_nodes(from, &mut left, found);
            });
            let Some(&Exchange { group, from, to }) = way.first() else {
                continue;
            };
            let is_detour = load(from) < load(to) + 2;
            if is_detour && (self.moving || self.steps > 0) {
                for at in starts {
                    closed[at] = true;
                }
                continue;
            }
            // Moves that were planned before this one may have to wait. Without them it may not be an improvement yet.
            let may_begin = is_detour || sketch.nodes[from].begun >= sketch.nodes[to].begun + 2;
            let lightest = if is_detour {
                Some(group)
            } else {
                sketch.lightest(group, from, to)
            };
            let Some(group) = lightest else {
                closed[from] = true;
                continue;
            };
            let step = Step {
                group,
                to: Some(to),
                from: Some(from),
                why: MoveReason::Balance,
            };
            self.add(step, may_begin);
            if is_detour {
                break;
            }
        }
    }

    /// Changes the order of voters until the nodes' shares of preferred leaders differ by one at the most. Shards come first and count
    /// alone, since they are most of the work: with a shard for each node, each leads one. Then coordinators even out the rest.
    pub(crate) fn balance_leaders(&mut self) {
        let mut changed = BTreeSet::new();
        self.sketch.even_leaders(true, &mut changed);
        self.sketch.even_leaders(false, &mut changed);
        for group in changed {
            let group = &self.sketch.groups[group];
            let voters = group.voters.iter().map(|&at| self.sketch.nodes[at].id);
            self.changes
                .push(MapChange::Moved(group.id, voters.collect(), None));
        }
    }
}

impl Sketch {
    /// Adds the shards or the coordinators whose leaders change. Nodes that are away keep theirs, or each restart would change leaders.
    fn even_leaders(&mut self, of_shards: bool, changed: &mut BTreeSet<usize>) {
        let nodes = 0..self.nodes.len();
        let mut leads = self.leads(|group| !of_shards || is_shard(group));
        let is_closed = |node: &Node| node.standing != Standing::Stays;
        let mut closed: Vec<bool> = self.nodes.iter().map(is_closed).collect();
        while changed.len() < LEADERS_MAX {
            let load = |at: At| leads[at];
            let candidates = nodes.clone().filter(|&at| !closed[at]);
            let least = candidates.clone().map(load).min().unwrap_or(0);
            // The first one of those that lead the most.
            let Some(start) = candidates.rev().max_by_key(|&at| load(at)) else {
                break;
            };
            if load(start) < least + 2 {
                break;
            }
            let way = shortest(&[start], &mut closed, load, |from, found| {
                self.find_leaders(from, of_shards, found);
            });
            let Some(end) = way.first().map(|last| last.to) else {
                continue;
            };
            leads[start] -= 1;
            leads[end] += 1;
            for Exchange { group, to, .. } in way {
                // Stable: the others keep their order.
                self.groups[group].voters.sort_by_key(|&at| at != to);
                changed.insert(group);
            }
        }
    }

    /// A coordinator to move in place of a shard, unless the shard evens out the two nodes' data. Otherwise a new node would get nothing but
    /// shards, and for a while hold more than any node did before. In a cluster that is nearly full, writes would be refused.
    ///
    /// `None`: it is better to wait for a coordinator that can't move yet.
    fn lightest(&self, group: usize, from: At, to: At) -> Option<usize> {
        let (more, less) = (self.nodes[from].shards, self.nodes[to].shards);
        let is_light = |group: &usize| !is_shard(self.groups[*group].id);
        if more >= less + 2 || is_light(&group) {
            return Some(group);
        }
        let mut held = self.held[from].iter();
        let waits = more <= less && held.any(|other| is_light(other) && self.groups[*other].settled);
        let light = self.movable(from, to).into_iter().find(is_light);
        light.or((!waits).then_some(group))
    }

    /// Finds nodes that can take over a replica from this one, without a group using fewer zones. They are taken out of `left`, which has
    /// parts of `open`, each within one zone.
    fn find_nodes(&self, from: At, left: &mut Vec<Range<usize>>, found: &mut Vec<Exchange>) {
        // Shards first, because a transaction on any shard may need a coordinator.
        for &group in self.held[from].iter().rev() {
            if left.is_empty() {
                return;
            }
            let voters = &self.groups[group].voters;
            if self.groups[group].settled || !self.are_all_present(voters) {
                continue;
            }
            let shares = self.shares_zone(voters, from);
            let mut kept = Vec::new();
            left.retain(|part| {
                let zone = self.nodes[self.open[part.start]].zone;
                if !shares && self.uses_zone(voters, zone, Some(from)) {
                    return true;
                }
                for place in part.clone() {
                    let to = self.open[place];
                    let end = place + 1;
                    if voters.contains(&to) || !self.suits(group, from, to) {
                        kept.push(place..end);
                    } else {
                        found.push(Exchange { group, from, to });
                    }
                }
                false
            });
            left.append(&mut kept);
        }
    }

    /// Finds nodes that can take over a group's leadership from this one.
    fn find_leaders(&self, from: At, of_shards: bool, found: &mut Vec<Exchange>) {
        let held = self.held[from].iter().rev();
        for &group in held.filter(|group| is_shard(self.groups[**group].id) == of_shards) {
            let Some((&first, others)) = self.groups[group].voters.split_first() else {
                continue;
            };
            if first == from && !self.groups[group].moves {
                found.extend(others.iter().map(|&to| Exchange { group, from, to }));
            }
        }
    }
}

/// Finds the shortest way from one of `starts`, whose loads are equal, to a node whose load is at least two less. Returns its last exchange
/// first. If there is none, all nodes that were reached are closed, since none of them is of use to a start with less load either.
fn shortest(
    starts: &[At],
    closed: &mut [bool],
    load: impl Fn(At) -> usize,
    mut find: impl FnMut(At, &mut Vec<Exchange>),
) -> Vec<Exchange> {
    let most = starts.first().map_or(0, |&at| load(at));
    let mut reached = closed.to_vec();
    for &at in starts {
        reached[at] = true;
    }
    let mut came: Vec<Option<Exchange>> = vec![None; reached.len()];
    let (mut level, mut found) = (starts.to_vec(), Vec::new());
    while !level.is_empty() {
        let mut next = Vec::new();
        for from in level {
            find(from, &mut found);
            for exchange in found.drain(..) {
                if !reached[exchange.to] {
                    reached[exchange.to] = true;
                    came[exchange.to] = Some(exchange);
                    next.push(exchange.to);
                }
            }
        }
        let ends = next.iter().copied().filter(|&at| load(at) + 2 <= most);
        if let Some(end) = ends.min_by_key(|&at| (load(at), at)) {
            let last = came[end];
            return std::iter::successors(last, |exchange| came[exchange.from]).collect();
        }
        level = next;
    }
    closed.copy_from_slice(&reached);
    Vec::new()
}
