//! Chooses the coordinator for a transaction that has no number from its client.

use quorate_base::NodeId;

/// Index of the coordinator whose leader also leads most of the transaction's shards. Its messages to those
/// shards stay on that node, and their log entries reach the followers together with its own. Ties go to a
/// coordinator that is led here, then to the first one, so that a gateway's transactions over the same shards
/// are queued by the same coordinator instead of conflicting.
///
/// `coordinators` and `shards` are the nodes that lead them; `me` is this node. If the chosen node leads several
/// coordinators, `pick` selects one of them.
pub(crate) fn nearest(coordinators: &[NodeId], shards: &[NodeId], me: NodeId, pick: usize) -> usize {
    let suits = |&place: &usize| {
        let leader = coordinators[place];
        let led = shards.iter().filter(|&&shard| shard == leader).count();
        (led, leader == me)
    };
    let all = 0..coordinators.len();
    let first = all.clone().rev().max_by_key(suits).unwrap_or(0);
    let beside = all.filter(|&other| coordinators[other] == coordinators[first]);
    beside.cycle().nth(pick).unwrap_or(first)
}

#[cfg(test)]
mod tests {
    use super::nearest;

    #[test]
    fn the_coordinator_is_led_where_most_shards_are_led() {
        let coordinators = [1, 2, 3];
        assert_eq!(nearest(&coordinators, &[2, 3, 3], 1, 0), 2, "two of three shards");
        assert_eq!(
            nearest(&coordinators, &[2, 1], 1, 0),
            0,
            "a tie: the one led here"
        );
        assert_eq!(
            nearest(&coordinators, &[3, 2], 1, 0),
            1,
            "a tie between two other nodes: the first one"
        );
        assert_eq!(
            nearest(&[2, 2, 3], &[1, 1], 1, 0),
            0,
            "none leads a shard: the first one"
        );
        assert_eq!(
            nearest(&[2, 1, 3], &[4, 5], 1, 0),
            1,
            "none leads a shard: the one led here"
        );
        assert_eq!(nearest(&[7], &[1], 1, 0), 0, "the only one");
    }

    #[test]
    fn only_the_coordinators_of_the_nearest_node_are_picked() {
        let picked = [0, 1, 2].map(|pick| nearest(&[1, 2, 3, 1, 2, 3], &[2, 2, 3], 1, pick));
        assert_eq!(picked, [1, 4, 1]);
    }
}
