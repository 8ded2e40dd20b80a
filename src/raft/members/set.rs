//! The members of a group at one moment, and what a quorum of them is.

use std::collections::BTreeSet;

use crate::Membership;
use quorate_base::{Mutant, NodeId, mutant};

/// The members of a group at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Members {
    /// One set of voters, or the old and the new one while they are being changed (a joint configuration). None before the group is
    /// initialized.
    voters: Vec<BTreeSet<NodeId>>,
    /// Nodes that only receive the log. They count for nothing.
    learners: BTreeSet<NodeId>,
}

impl Members {
    /// Whether the nodes that `counts` accepts are a quorum: a majority of each set of voters.
    pub(crate) fn is_quorum(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        let has_majority = |voters: &BTreeSet<NodeId>| {
            let accepted = voters.iter().filter(|&&node| counts(node));
            2 * accepted.count() > voters.len()
        };
        !self.voters.is_empty() && self.voters.iter().all(has_majority)
    }

    /// Whether a leader and one follower are a quorum without any other node.
    pub(crate) fn are_quorum(&self, leader: NodeId, follower: NodeId) -> bool {
        mutant::is(Mutant::LearnerConfirmsReads) && self.learners.contains(&follower)
            || self.is_quorum(|node| node == leader || node == follower)
    }

    /// Whether a follower may answer reads. A learner may not: the vote that it would send to the leader doesn't count.
    pub(crate) fn may_answer(&self, follower: NodeId) -> bool {
        mutant::is(Mutant::LearnerConfirmsReads) || self.is_voter(follower)
    }

    /// All voters. While they are being changed, the old and the new ones.
    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.voters.iter().flatten().copied().collect()
    }

    /// The voters when the change under way has ended.
    pub(crate) fn next_voters(&self) -> BTreeSet<NodeId> {
        self.voters.last().cloned().unwrap_or_default()
    }

    /// The joint configuration that leads from these voters to others.
    pub(crate) fn joint(&self, add: Option<NodeId>, remove: Option<NodeId>) -> Membership {
        let old = self.next_voters();
        let new = old
            .iter()
            .copied()
            .chain(add)
            .filter(|node| Some(*node) != remove);
        Membership::new_with_defaults(vec![old.clone(), new.collect()], self.learners.iter().copied())
    }

    pub fn learners(&self) -> &BTreeSet<NodeId> {
        &self.learners
    }

    pub(crate) fn is_voter(&self, node: NodeId) -> bool {
        self.voters.iter().any(|voters| voters.contains(&node))
    }

    /// Whether the voters are being changed.
    pub(crate) fn is_joint(&self) -> bool {
        self.voters.len() > 1
    }

    /// Whether there are no voters, because the group isn't initialized or this replica doesn't know its members yet.
    pub fn is_unknown(&self) -> bool {
        self.voters.is_empty()
    }
}

/// These nodes are all voters.
impl FromIterator<NodeId> for Members {
    fn from_iter<T: IntoIterator<Item = NodeId>>(nodes: T) -> Members {
        let voters: BTreeSet<NodeId> = nodes.into_iter().collect();
        Members {
            voters: if voters.is_empty() {
                Vec::new()
            } else {
                vec![voters]
            },
            learners: BTreeSet::new(),
        }
    }
}

impl From<&Membership> for Members {
    fn from(membership: &Membership) -> Members {
        Members {
            voters: membership.get_joint_config().clone(),
            learners: membership.non_write_voter_ids().collect(),
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Members with these sets of voters and these learners.
    pub(crate) fn members(voters: &[&[NodeId]], learners: &[NodeId]) -> Members {
        let sets = voters.iter().map(|set| set.iter().copied().collect());
        let membership = Membership::new_with_defaults(sets.collect(), learners.iter().copied());
        Members::from(&membership)
    }

    fn has_quorum(members: &Members, nodes: &[NodeId]) -> bool {
        members.is_quorum(|node| nodes.contains(&node))
    }

    #[test]
    fn a_joint_quorum_is_a_majority_of_the_old_and_of_the_new_voters() {
        let joint = members(&[&[1, 2, 3], &[2, 3, 4]], &[]);
        assert!(has_quorum(&joint, &[2, 3]));
        assert!(has_quorum(&joint, &[1, 2, 4]));
        assert!(!has_quorum(&joint, &[1, 2]), "one of three new voters");
        assert!(!has_quorum(&joint, &[3, 4]), "one of three old voters");
        assert_eq!(joint.voters(), [1, 2, 3, 4].into());
        assert_eq!(joint.next_voters(), [2, 3, 4].into());
        let other = members(&[&[1, 2, 3], &[4, 5, 6]], &[]);
        assert!(!has_quorum(&other, &[1, 2, 3, 4]) && has_quorum(&other, &[1, 2, 4, 5]));
    }

    #[test]
    fn learners_never_count() {
        let members = members(&[&[1, 2, 3]], &[4, 5]);
        assert!(!has_quorum(&members, &[1, 4, 5]) && has_quorum(&members, &[1, 3]));
        assert!(!members.are_quorum(1, 4) && members.are_quorum(1, 2));
        assert!(!members.may_answer(4) && members.may_answer(2));
        assert_eq!(members.learners(), &BTreeSet::from([4, 5]));
    }

    #[test]
    fn two_nodes_suffice_only_if_they_are_a_majority_of_each_set() {
        assert!(!members(&[&[1, 2, 3, 4]], &[]).are_quorum(1, 2));
        assert!(members(&[&[1, 2, 3], &[1, 2, 4]], &[]).are_quorum(1, 2));
        assert!(!members(&[&[1, 2, 3], &[1, 2, 4]], &[]).are_quorum(1, 3));
        // A leader that was removed counts no longer.
        assert!(!members(&[&[2, 3, 4]], &[]).are_quorum(1, 2));
    }

    #[test]
    fn nobody_is_a_quorum_of_unknown_members() {
        assert!(!Members::default().is_quorum(|_| true));
        assert!(!std::iter::empty().collect::<Members>().is_quorum(|_| true));
    }
}
