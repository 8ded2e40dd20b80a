//! Which node is best for a step, by the last `ROUTES` frame. All of this is a hint: any node can run any step. Does no I/O.

use std::collections::BTreeMap;

use crate::requests::Hint;

pub(crate) struct Member {
    pub address: String,
    /// Whether it is in the proxy's zone.
    pub is_near: bool,
}

struct Range {
    first: u16,
    last: u16,
    leader: u64,
    /// The nodes that answer reads by themselves; only the near ones, if there are any.
    readers: Vec<u64>,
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
        routes
    }

    /// The best node for a step of a connection with this home. `pick` is a number that stays the same for the connection.
    pub(crate) fn best(&self, hint: Hint, home: u64, pick: usize) -> u64 {
        let at = self.ranges.partition_point(|range| range.last < hint.slot);
        match self.ranges.get(at).filter(|range| range.first <= hint.slot) {
            Some(range) if hint.may_write => range.leader,
            Some(range) if self.is_uneven || !range.readers.contains(&home) => {
                range.readers[pick % range.readers.len()]
            }
            _ => home,
        }
    }
}

fn member(line: &str, zone: Option<&str>) -> Option<(u64, Member)> {
    let mut words = line.splitn(3, ' ');
    let (id, address) = (words.next()?.parse().ok()?, words.next()?.into());
    let is_near = zone.is_some() && words.next() == zone;
    Some((id, Member { address, is_near }))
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
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINES: &[u8] = b"node 1 a:1 east 1\nnode 2 b:1 west\nnode 3 - west\nnode 4 d:1 \nlater 1\nslots 0 9 2 1 3\nslots 10 19 4\nslots 20 29\n";

    #[test]
    fn writes_go_to_the_leader_and_reads_to_a_near_replica() {
        let best = |routes: &Routes, slot, may_write, home| {
            [0, 1].map(|pick| routes.best(Hint { slot, may_write }, home, pick))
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
