//! Evens out the data of nodes that have equally many replicas: coordinators have nearly none, and the sizes of shards differ.
//!
//! ```text
//!  node with much data ──large shard───────────────▶ node with less
//!                      ◀──small one, or coordinator──
//! ```
//!
//! Both moves begin together, and nothing else moves meanwhile. After one of them alone, the nodes would differ by two replicas, so the
//! planner would move one back.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::sketch::{At, Group, Sketch, Standing};
use super::{Plan, Step};
use quorate_base::GroupId;
use quorate_machine::map::MoveReason;

/// What a shard counts in addition to its size, in MiB. So shards are spread evenly before they have data.
const SHARD_MIB: u64 = 1024;
/// A difference of this size, in MiB, is not worth a move.
const SLACK_MIB: u64 = 256;
/// An exchange has to lower the difference between two nodes by this fraction of it, as a divisor.
const WORTH: u64 = 8;
/// How many nodes with the most data, and with the least, are looked at.
const NODES_TRIED: usize = 8;

/// Whether one size exceeds another one by more than a quarter.
fn is_much_more(more: u64, less: u64) -> bool {
    more > less + less / 4 + SLACK_MIB
}

/// The sizes of shards, in MiB. Those whose leaders haven't answered yet are missing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Sizes(BTreeMap<GroupId, u64>);

impl Sizes {
    /// Takes the present sizes of some shards, in bytes, if one of them is new or has changed much. Otherwise all stay as they were, so
    /// that a plan ends although clients write.
    pub fn learn(&mut self, sizes: impl IntoIterator<Item = (GroupId, u64)>) {
        let mut now = self.0.clone();
        now.extend(sizes.into_iter().map(|(group, bytes)| (group, bytes >> 20)));
        let has_changed = |(group, &size): (&GroupId, &u64)| {
            let before = self.0.get(group);
            before.is_none_or(|&before| is_much_more(size, before) || is_much_more(before, size))
        };
        if now.iter().any(has_changed) {
            self.0 = now;
        }
    }

    /// How much data a group counts as. `None`: not known yet.
    /// `in_use` is [`Slots::wanted`](quorate_machine::map::Slots::wanted): shards that a merge has emptied will get no data.
    fn of(&self, group: GroupId, in_use: u16) -> Option<u64> {
        match group {
            GroupId::Coordinator(_) => Some(0),
            GroupId::Shard(shard) if in_use > 0 && shard >= in_use => Some(0),
            GroupId::Shard(_) => self.0.get(&group).map(|size| size + SHARD_MIB),
        }
    }
}

impl Plan {
    /// Begins the best exchange between two nodes, if there is nothing else to do and the sizes of all shards are known.
    pub(crate) fn balance_data(&mut self, sizes: &Sizes, in_use: u16) {
        if self.moving || self.steps > 0 || !self.stuck.is_empty() {
            return;
        }
        let groups = self.sketch.groups.iter();
        let Some(sizes) = groups
            .map(|group| sizes.of(group.id, in_use))
            .collect::<Option<Vec<u64>>>()
        else {
            return;
        };
        for step in self.sketch.even_out(&sizes) {
            self.add(step, true);
        }
    }
}

impl Sketch {
    /// The moves that even out the data of a node with much and one with little. Empty if none are worth it. `sizes`: of each group.
    fn even_out(&self, sizes: &[u64]) -> Vec<Step> {
        let on = |held: &Vec<usize>| -> u64 { held.iter().map(|&group| sizes[group]).sum() };
        let data: Vec<u64> = self.held.iter().map(on).collect();
        let gives = |at: &At| self.nodes[*at].standing == Standing::Stays && !self.nodes[*at].away;
        let mut most: Vec<At> = (0..self.nodes.len()).filter(gives).collect();
        most.sort_by_key(|&at| Reverse(data[at]));
        let mut least = self.open.clone();
        least.sort_by_key(|&at| data[at]);
        for &from in most.iter().take(NODES_TRIED) {
            for &to in least.iter().take(NODES_TRIED) {
                if !is_much_more(data[from], data[to]) {
                    break;
                }
                let steps = self.between(from, to, data[from] - data[to], sizes);
                if !steps.is_empty() {
                    return steps;
                }
            }
        }
        Vec::new()
    }

    /// The moves that lower the `difference` between the data of two nodes the most. The numbers of their replicas stay, or change places.
    fn between(&self, from: At, to: At, difference: u64, sizes: &[u64]) -> Vec<Step> {
        let mut large = self.movable(from, to);
        large.retain(|&large| self.suits(large, from, to));
        let mut small: Vec<Option<usize>> = Vec::new();
        if self.open.contains(&from) {
            // It may arrive before the large one has left.
            let fits = |small: &usize| self.nodes[from].room.fits(self.groups[*small].bytes);
            small.extend(self.movable(to, from).into_iter().filter(fits).map(Some));
        }
        if self.nodes[from].replicas > self.nodes[to].replicas {
            small.push(None);
        }
        let pairs = large
            .iter()
            .flat_map(|&large| small.iter().map(move |&small| (large, small)));
        let best = pairs.filter_map(|(large, small)| {
            let moved = sizes[large].checked_sub(small.map_or(0, |small| sizes[small]))?;
            let lowered = moved.min(difference.checked_sub(moved)?);
            (lowered * WORTH >= difference).then_some((lowered, large, small))
        });
        let Some((_, large, small)) = best.max() else {
            return Vec::new();
        };
        let step = |group, from, to| Step {
            group,
            to: Some(to),
            from: Some(from),
            why: MoveReason::Balance,
        };
        let back = small.map(|group| step(group, to, from));
        std::iter::once(step(large, from, to)).chain(back).collect()
    }

    /// The groups on a node that could be on another one instead, without using fewer zones.
    pub(super) fn movable(&self, from: At, to: At) -> Vec<usize> {
        let can_go = |group: &usize| {
            let Group { voters, settled, .. } = &self.groups[*group];
            let keeps_zones =
                self.shares_zone(voters, from) || !self.uses_zone(voters, self.nodes[to].zone, Some(from));
            !settled && !voters.contains(&to) && keeps_zones && self.are_all_present(voters)
        };
        self.held[from].iter().copied().filter(can_go).collect()
    }
}
