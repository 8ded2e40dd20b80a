//! Tells which nodes are far away, by round trips. Pure.
//!
//! A write takes as long as the round trip from its leader to the nearest quorum. So that is what a leader's place is judged by, and what a
//! follower with a lease must not exceed, since writes wait for it too. The place of the clients doesn't count: a far leader saves its own
//! clients the way to a near one, but they wait about as long for its quorum instead.

use std::time::Duration;

/// Differences below these are noise, or those between zones of one region.
const NEAR_MARGIN: Duration = Duration::from_millis(2);
const FAR_MARGIN: Duration = Duration::from_millis(4);

/// The round trip from a leader to the last follower that it needs for a quorum of so many `voters`. `to_followers` has those that work.
/// `None`: too few are known.
pub(crate) fn to_quorum(voters: usize, mut to_followers: Vec<Duration>) -> Option<Duration> {
    to_followers.push(Duration::ZERO);
    to_followers.sort_unstable();
    to_followers.get(voters / 2).copied()
}

/// Whether a round trip is about as short as the `best`.
pub(crate) fn is_near(round_trip: Duration, best: Duration) -> bool {
    round_trip <= best * 5 / 4 + NEAR_MARGIN
}

/// Whether it is so much longer that work has to move. The gap to [`is_near`] keeps it from moving back and forth.
pub(crate) fn is_far(round_trip: Duration, best: Duration) -> bool {
    round_trip > best * 3 / 2 + FAR_MARGIN
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quorum_is_as_far_as_its_farthest_member() {
        let ms = |all: &[u64]| all.iter().copied().map(Duration::from_millis).collect();
        let found = [
            (1, &[][..]),
            (3, &[30, 1]),
            (5, &[30, 1, 80, 2]),
            (5, &[1]),
            (2, &[7]),
        ];
        let found = found.map(|(voters, trips)| to_quorum(voters, ms(trips)).map(|it| it.as_millis()));
        assert_eq!(found, [Some(0), Some(1), Some(2), None, Some(7)]);
    }
}
