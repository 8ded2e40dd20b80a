//! Chooses the coordinator for a transaction that has no number from its client.

use quorate_base::NodeId;

/// Index of the coordinator whose leader also leads most of the transaction's shards, if that is at least a third of them. Its messages to
/// those shards stay on that node, and their log entries reach the followers together with its own. Ties go to a coordinator that is led
/// here. Otherwise the gateways divide the equal ones among themselves, each always taking the same, so that its transactions are queued
/// instead of conflicting.
///
/// `coordinators` and `shards` are the nodes that lead them; `me` is this node. If the chosen node leads several
/// coordinators, `pick` selects one of them.
pub(crate) fn nearest(coordinators: &[NodeId], shards: &[NodeId], me: NodeId, pick: usize) -> usize {
    let suits = |&place: &usize| {
        let leader = coordinators[place];
        let led = shards.iter().filter(|&&shard| shard == leader).count();
        (if led * 3 >= shards.len() { led } else { 0 }, leader == me)
    };
    let all = 0..coordinators.len();
    let best = all.clone().map(|place| suits(&place)).max();
    let equal = all.clone().filter(|place| Some(suits(place)) == best);
    let turn = me % equal.clone().count().max(1) as u64;
    let chosen = equal.clone().nth(turn as usize).unwrap_or(0);
    let beside = all.filter(|&other| coordinators[other] == coordinators[chosen]);
    beside.cycle().nth(pick).unwrap_or(chosen)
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
            nearest(&[2, 1, 3], &[4, 5], 1, 0),
            1,
            "none leads a shard: the one led here"
        );
        assert_eq!(nearest(&[7], &[1], 1, 0), 0, "the only one");
    }

    #[test]
    fn gateways_divide_the_coordinators_that_suit_equally() {
        let of = |shards: &[u64]| [4, 5, 6, 7].map(|gateway| nearest(&[1, 2, 3], shards, gateway, 0));
        assert_eq!(of(&[8, 9]), [1, 2, 0, 1]);
        assert_eq!(of(&[3, 2]), [1, 2, 1, 2]);
        assert_eq!(of(&[1, 8, 9, 10]), [1, 2, 0, 1], "one shard of four is no reason");
    }

    #[test]
    fn only_the_coordinators_of_the_nearest_node_are_picked() {
        let picked = [0, 1, 2].map(|pick| nearest(&[1, 2, 3, 1, 2, 3], &[2, 2, 3], 1, pick));
        assert_eq!(picked, [1, 4, 1]);
    }
}
