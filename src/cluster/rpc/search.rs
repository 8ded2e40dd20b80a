//! Chooses the nodes that a request tries while it looks for a group's leader. Hints may be out of date and lead in a circle, so every
//! reachable replica gets its turn, whatever they say.

use quorate_base::NodeId;

/// How many hints are followed in a row. A node without a replica names one, which names the leader.
const HINTS_MAX: u8 = 3;

/// What one request has tried.
#[derive(Debug, Default)]
pub(crate) struct Search {
    hints: u8,
    /// The leader that this node knew of, once it was tried.
    known: Option<NodeId>,
    /// The replica that had the last turn.
    turn: Option<NodeId>,
}

impl Search {
    /// Whether to try the node that the last one has named as leader.
    pub(crate) fn follows_hint(&mut self) -> bool {
        self.hints = self.hints.saturating_add(1);
        self.hints <= HINTS_MAX
    }

    /// The node to try after `failed`. `known` is the leader that this node knows of. It and `replicas` are reachable.
    pub(crate) fn next(&mut self, failed: NodeId, known: Option<NodeId>, replicas: &[NodeId]) -> NodeId {
        self.hints = 0;
        let is_new = std::mem::replace(&mut self.known, known) != known;
        if let Some(known) = known.filter(|&known| is_new && known != failed) {
            return known;
        }
        let last = self.turn.unwrap_or(failed);
        let at = replicas.iter().position(|&replica| replica == last);
        let (before, after) = replicas.split_at(at.map_or(0, |at| at + 1));
        let mut others = after.iter().chain(before).copied();
        self.turn = others.find(|&replica| replica != failed);
        self.turn.unwrap_or(failed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEADER: NodeId = 5;

    /// Whether a search that begins at `known` reaches the leader. `hint` says whom the other nodes name.
    fn finds(known: NodeId, replicas: &[NodeId], hint: impl Fn(NodeId) -> Option<NodeId>) -> bool {
        let (mut search, mut target) = (Search::default(), known);
        (0..20).any(|_| {
            let named = hint(target).filter(|_| search.follows_hint());
            target = named.unwrap_or_else(|| search.next(target, Some(known), replicas));
            target == LEADER
        })
    }

    #[test]
    fn a_former_leader_that_names_a_dead_node_does_not_hide_the_leader() {
        let hint = |node| (node == 2).then_some(1);
        assert!(finds(2, &[4, LEADER], hint), "the map is new");
        assert!(finds(2, &[2, 4, LEADER], hint), "the map still has node 2");
    }

    #[test]
    fn nodes_that_name_each_other_do_not_hide_the_leader() {
        assert!(finds(1, &[1, 2, LEADER], |node| Some(3 - node)));
    }

    #[test]
    fn a_newly_known_leader_comes_first_and_a_lone_node_is_tried_again() {
        let mut search = Search::default();
        assert_eq!(search.next(1, Some(1), &[1, 2, 3]), 2);
        assert_eq!(search.next(2, Some(4), &[1, 2, 3]), 4);
        assert_eq!(search.next(4, Some(4), &[1, 2, 3]), 3);
        assert_eq!(search.next(3, None, &[3]), 3);
    }
}
