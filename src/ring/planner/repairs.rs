//! Groups with too few, too many or misplaced replicas.

use std::cmp::Reverse;

use super::sketch::{At, Group, Node, Sketch, Standing};
use super::waiting::Waiting;
use super::{Plan, RECEIVES_MAX, STEPS_MAX, Step};
use crate::room::Shortage;
use quorate_machine::map::{ClusterMap, MoveReason};

/// What a group needs, most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Need {
    /// To replace a replica that is away, on a node that is lost or leaves.
    Replace,
    /// To have one more.
    Add,
    /// To empty a node that leaves.
    Leave,
    /// To have one less.
    Drop,
    /// To get a healthy majority.
    Heal,
    /// To use one more zone.
    Spread,
}

impl Plan {
    pub(crate) fn repair(&mut self, map: &ClusterMap) {
        let groups = 0..self.sketch.groups.len();
        let needs = groups.filter_map(|group| Some((self.sketch.need(group)?, group)));
        let mut needs: Vec<(Need, usize)> = needs.collect();
        // The largest first, while the most room is left.
        needs.sort_unstable_by_key(|&(need, group)| (need, Reverse(self.sketch.groups[group].bytes), group));
        for (need, group) in needs {
            if self.steps >= STEPS_MAX {
                break;
            }
            match self.sketch.repair(map, need, group) {
                Ok(step) => self.add(step, true),
                Err(waiting) => self.stuck.push(waiting),
            }
        }
    }
}

impl Sketch {
    fn need(&self, group: usize) -> Option<Need> {
        let group = &self.groups[group];
        let voters = &group.voters;
        let goes = |away: bool| {
            let mut nodes = voters.iter().map(|&at| &self.nodes[at]);
            nodes.any(|node| node.standing != Standing::Stays && node.away == away)
        };
        if group.settled {
            None
        } else if goes(true) {
            Some(Need::Replace)
        } else if voters.len() < self.replication {
            Some(Need::Add)
        } else if goes(false) {
            Some(Need::Leave)
        } else if voters.len() > self.replication {
            Some(Need::Drop)
        } else if self.could_heal(group) {
            Some(Need::Heal)
        } else {
            self.could_spread(group).then_some(Need::Spread)
        }
    }

    /// Whether each write has to wait for a sick voter, while a healthy node could take its place. A sick minority holds nobody up.
    fn could_heal(&self, group: &Group) -> bool {
        let voters = &group.voters;
        let nodes = || voters.iter().map(|&at| &self.nodes[at]);
        nodes().filter(|node| !node.sick && !node.away).count() * 2 <= voters.len()
            && nodes().any(|node| node.sick)
            && self.has_quorum(voters)
            && self.takers(group).next().is_some()
    }

    /// Whether two voters share a zone while another zone has a node for one of them. Each replica counts, so this waits for those that are
    /// away.
    fn could_spread(&self, group: &Group) -> bool {
        let voters = &group.voters;
        voters.iter().any(|&at| self.shares_zone(voters, at))
            && self.are_all_present(voters)
            && self
                .takers(group)
                .any(|at| !self.uses_zone(voters, self.nodes[at].zone, None))
    }

    /// The move that a group needs, or why there is none.
    fn repair(&self, map: &ClusterMap, need: Need, group: usize) -> Result<Step, Waiting> {
        let id = self.groups[group].id;
        let voters = &self.groups[group].voters;
        if !self.has_quorum(voters) {
            let away = voters.iter().map(|&at| &self.nodes[at]).filter(|node| node.away);
            let away = away.map(|node| node.id).collect();
            return Err(Waiting::NoMajority { group: id, away });
        }
        let from = self.leaving(need, voters);
        let why = match from.map(|at| self.nodes[at].standing) {
            None => MoveReason::TooFew,
            Some(Standing::Lost) => MoveReason::Lost,
            Some(Standing::Leaves) => MoveReason::Leaves,
            Some(Standing::Stays) if need == Need::Heal => MoveReason::Sick,
            Some(Standing::Stays) => MoveReason::Balance,
        };
        // Two replicas need each other, so a single one waits for a node that is away if that is to get the third.
        let is_awaited = |node: &Node| node.away && node.standing == Standing::Stays;
        if need == Need::Add
            && voters.len() == 1
            && self.replication > 2
            && self.open.len() < 3
            && self.nodes.iter().any(is_awaited)
        {
            return Err(Waiting::NoNode { group: id, why });
        }
        // A group with too many replicas needs no new one.
        let to = if from.is_some() && voters.len() > self.replication {
            None
        } else {
            let urgent = matches!(need, Need::Replace | Need::Add);
            let to = self.best_node(&self.groups[group], from, urgent);
            Some(to.ok_or_else(|| self.why_no_node(map, &self.groups[group], from, why))?)
        };
        Ok(Step { group, to, from, why })
    }

    /// The voter that a group should lose.
    fn leaving(&self, need: Need, voters: &[At]) -> Option<At> {
        let standing = |at: At| self.nodes[at].standing;
        let mut all = voters.iter().copied();
        match need {
            Need::Add => None,
            Need::Replace => all.find(|&at| standing(at) != Standing::Stays && self.nodes[at].away),
            Need::Leave => all.find(|&at| standing(at) != Standing::Stays),
            Need::Heal => all
                .filter(|&at| self.nodes[at].sick)
                .max_by_key(|&at| (self.nodes[at].away, self.shares_zone(voters, at))),
            Need::Drop | Need::Spread => all.max_by_key(|&at| {
                let node = &self.nodes[at];
                (
                    node.away,
                    self.shares_zone(voters, at),
                    node.sick,
                    node.replicas,
                    Reverse(at),
                )
            }),
        }
    }

    /// The node for a group's new replica: in a zone that the group doesn't use, if there is one, and with the fewest replicas. If it is
    /// `urgent`, a node that can begin at once comes first.
    fn best_node(&self, group: &Group, from: Option<At>, urgent: bool) -> Option<At> {
        self.takers(group).min_by_key(|&at| {
            let node = &self.nodes[at];
            let waits = urgent && node.receives >= RECEIVES_MAX;
            (
                self.uses_zone(&group.voters, node.zone, from),
                waits,
                node.replicas,
                at,
            )
        })
    }

    fn why_no_node(&self, map: &ClusterMap, group: &Group, from: Option<At>, why: MoveReason) -> Waiting {
        let others = self.open.iter().filter(|at| !group.voters.contains(at));
        let nearest = others.map(|&at| &self.nodes[at]).min_by_key(|node| {
            (
                self.uses_zone(&group.voters, node.zone, from),
                Reverse(node.room.free()),
            )
        });
        let (bytes, group) = (group.bytes, group.id);
        nearest.map_or(Waiting::NoNode { group, why }, |node| Waiting::NoRoom {
            group,
            why,
            shortage: Shortage::on(map, node.id, &node.room, bytes),
        })
    }
}
