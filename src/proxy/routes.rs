//! Which node is best for a step, by the last `ROUTES` frame. All of this is a hint: any node can run any step. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::time::Instant;

use crate::crowds::{Crowd, OpenWrite};
use crate::requests::Hint;

pub(crate) struct Member {
    pub address: String,
    /// Whether it is in the proxy's zone.
    pub is_near: bool,
    crowd: Arc<Crowd>,
}

struct Range {
    first: u16,
    last: u16,
    leader: u64,
    /// The nodes that answer reads by themselves; only the near ones, if there are any.
    readers: Vec<u64>,
    /// The leader, and then those of them that lead nothing, which share a crowd of writes. Empty if the leader isn't among the readers: one
    /// follower might get most writes then, and so draw the leadership to itself.
    helpers: Vec<u64>,
}

#[derive(Default)]
pub(crate) struct Routes {
    pub digest: Vec<u8>,
    pub members: BTreeMap<u64, Member>,
    /// In the order of their slots.
    ranges: Vec<Range>,
    /// Whether some nodes are the home of far fewer connections than others, as new and returned ones are.
    pub is_uneven: bool,
}

impl Routes {
    /// Lines of other kinds are from a later release.
    pub(crate) fn read(digest: &[u8], lines: &[u8], zone: Option<&str>) -> Routes {
        let mut routes = Routes {
            digest: digest.to_vec(),
            ..Routes::default()
        };
        for line in String::from_utf8_lossy(lines).lines() {
            match line.split_once(' ') {
                Some(("node", rest)) => routes.members.extend(member(rest, zone)),
                Some(("slots", rest)) => routes.ranges.extend(range(rest, &routes.members)),
                _ => {}
            }
        }
        let leaders: BTreeSet<u64> = routes.ranges.iter().map(|range| range.leader).collect();
        for range in &mut routes.ranges {
            if range.readers.contains(&range.leader) {
                let idle = range.readers.iter().filter(|node| !leaders.contains(node));
                range.helpers = [&range.leader].into_iter().chain(idle).copied().collect();
            }
        }
        routes
    }

    fn range_of(&self, slot: u16) -> Option<&Range> {
        let at = self.ranges.partition_point(|range| range.last < slot);
        self.ranges.get(at).filter(|range| range.first <= slot)
    }

    /// The best node for a step of a connection with this home. `pick` is a number that stays the same for the connection. With what counts
    /// the step towards a crowd.
    pub(crate) fn best(
        &self,
        hint: Hint,
        (home, pick): (u64, usize),
        now: Instant,
    ) -> (u64, Option<OpenWrite>) {
        let Some(range) = self.range_of(hint.slot) else {
            return (home, None);
        };
        let home_or = |suitable: &[u64], others: &[u64]| {
            let stays = !self.is_uneven && suitable.contains(&home);
            if stays { home } else { others[pick % others.len()] }
        };
        if !hint.may_write {
            return (home_or(&range.readers, &range.readers), None);
        }
        // Two-phase commit costs the same at any node, so the leaders are spared the rest.
        let second = hint.second.and_then(|slot| self.range_of(slot));
        if second.is_some_and(|second| second.leader != range.leader) {
            return (home, None);
        }
        let leader = self
            .members
            .get(&range.leader)
            .filter(|_| hint.is_light && range.helpers.len() > 1);
        match leader.map(|leader| leader.crowd.join(now)) {
            Some((open, true)) => {
                // The leader also has the work of leading. So if several followers help, they take the connections from other homes.
                let is_spared = range.helpers.len() > 2 && !range.helpers.contains(&home);
                let others = &range.helpers[usize::from(is_spared)..];
                (home_or(&range.helpers, others), Some(open))
            }
            other => (range.leader, other.map(|(open, _)| open)),
        }
    }
}

fn member(line: &str, zone: Option<&str>) -> Option<(u64, Member)> {
    let mut words = line.splitn(3, ' ');
    let (id, address) = (words.next()?.parse().ok()?, words.next()?.into());
    let is_near = zone.is_some() && words.next() == zone;
    let crowd = Arc::default();
    Some((
        id,
        Member {
            address,
            is_near,
            crowd,
        },
    ))
}

fn range(line: &str, members: &BTreeMap<u64, Member>) -> Option<Range> {
    let mut words = line.split(' ');
    let (first, last) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
    let mut readers: Vec<u64> = words.map(|id| id.parse().ok()).collect::<Option<_>>()?;
    let (leader, is_near) = (*readers.first()?, |id: &u64| {
        members.get(id).is_some_and(|member| member.is_near)
    });
    if readers.iter().any(is_near) {
        readers.retain(is_near);
    }
    // So a connection keeps its reader when the leader changes.
    readers.sort_unstable();
    Some(Range {
        first,
        last,
        leader,
        readers,
        helpers: Vec::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINES: &[u8] = b"node 1 a:1 east 1\nnode 2 b:1 west\nnode 3 - west\nnode 4 d:1 \nlater 1\nslots 0 9 2 1 3\nslots 10 19 4\nslots 20 29\n";

    fn hint(slot: u16, may_write: bool) -> Hint {
        Hint {
            slot,
            may_write,
            is_light: true,
            second: None,
        }
    }

    #[test]
    fn a_crowd_of_small_writes_is_shared_with_followers_that_lead_nothing() {
        let crowded = |lines: &[u8], hint: Hint| {
            let (routes, now) = (Routes::read(b"", lines, None), Instant::now());
            let open: Vec<_> = (0..100).map(|pick| routes.best(hint, (4, pick), now)).collect();
            assert_eq!(open[0].0, 2);
            [open[98].0, open[99].0, routes.best(hint, (3, 0), now).0]
        };
        assert_eq!(crowded(LINES, hint(0, true)), [1, 3, 3]);
        assert_eq!(
            crowded(
                LINES,
                Hint {
                    is_light: false,
                    ..hint(0, true)
                }
            ),
            [2; 3]
        );
        assert_eq!(
            crowded(&[LINES, b"slots 30 39 1\n"].concat(), hint(0, true)),
            [2, 3, 3],
            "one follower alone would get most writes"
        );
    }

    #[test]
    fn a_transaction_with_several_leaders_stays_at_home() {
        let routes = Routes::read(b"", LINES, None);
        let best = |second| {
            routes
                .best(
                    Hint {
                        second,
                        ..hint(0, true)
                    },
                    (3, 0),
                    Instant::now(),
                )
                .0
        };
        assert_eq!([None, Some(9), Some(10)].map(best), [2, 2, 3]);
    }

    #[test]
    fn writes_go_to_the_leader_and_reads_to_a_near_replica() {
        let best = |routes: &Routes, slot, may_write, home| {
            [0, 1].map(|pick| routes.best(hint(slot, may_write), (home, pick), Instant::now()).0)
        };
        let mut anywhere = Routes::read(b"", LINES, None);
        assert_eq!(best(&anywhere, 9, true, 1), [2, 2]);
        assert_eq!(best(&anywhere, 0, false, 3), [3, 3], "the home has a replica");
        assert_eq!(best(&anywhere, 0, false, 4), [1, 2]);
        assert_eq!(best(&anywhere, 20, true, 3), [3, 3], "no leader is known");
        anywhere.is_uneven = true;
        assert_eq!(best(&anywhere, 0, false, 3), [1, 2]);
        let east = Routes::read(b"", LINES, Some("east 1"));
        assert_eq!(
            [best(&east, 0, false, 3), best(&east, 10, false, 1)],
            [[1, 1], [4, 4]]
        );
    }
}
