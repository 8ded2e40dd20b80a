//! Reads a reply to `CLUSTER NODES`: which nodes a Redis Cluster has, and their slots.

use crate::base::host_port;
use crate::base::slot::{SLOTS, slot_of_name};

/// Ranges of slots with their first and last one, in order. None of them touches the next.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Slots(Vec<(u16, u16)>);

impl Slots {
    pub(crate) fn all() -> Slots {
        Slots(vec![(0, SLOTS - 1)])
    }

    fn of(mut ranges: Vec<(u16, u16)>) -> Slots {
        ranges.sort_unstable();
        ranges.dedup_by(|next, before| {
            let touches = next.0.checked_sub(1) == Some(before.1);
            if touches {
                before.1 = next.1;
            }
            touches
        });
        Slots(ranges)
    }

    /// Whether each slot is in exactly one of these.
    pub(crate) fn are_complete<'a>(each: impl Iterator<Item = &'a Slots>) -> bool {
        Slots::of(each.flat_map(|slots| slots.0.clone()).collect()).are_all()
    }

    fn are_all(&self) -> bool {
        self.0 == [(0, SLOTS - 1)]
    }

    pub(crate) fn first(&self) -> Option<u16> {
        self.0.first().map(|range| range.0)
    }

    pub(crate) fn has(&self, slot: u16) -> bool {
        let at = self.0.partition_point(|range| range.1 < slot);
        self.0.get(at).is_some_and(|range| range.0 <= slot)
    }

    pub(crate) fn has_key(&self, name: &[u8]) -> bool {
        self.are_all() || self.has(slot_of_name(name))
    }
}

/// A node as some node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Node {
    pub id: String,
    pub address: String,
    /// It is the one that has replied.
    pub is_myself: bool,
    /// Of two claims to a slot, the one with the higher epoch counts.
    pub epoch: u64,
    /// None for a replica.
    pub slots: Slots,
    /// It gives or takes a slot. Only the node itself tells.
    pub moves_slots: bool,
}

/// `asked` is the address that has replied. With `by_name`, a node's host name is preferred, since certificates usually have that.
pub(crate) fn parse(text: &str, asked: &str, by_name: bool) -> Option<Vec<Node>> {
    let lines = text.lines().filter(|line| !line.trim().is_empty());
    lines.map(|line| node(line, asked, by_name)).collect()
}

fn node(line: &str, asked: &str, by_name: bool) -> Option<Node> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let [
        id,
        address,
        flags,
        _master,
        _ping,
        _pong,
        epoch,
        _link,
        slots @ ..,
    ] = &words[..]
    else {
        return None;
    };
    let is_myself = flags.split(',').any(|flag| flag == "myself");
    // ip:port@bus,name
    let (ip, port) = address.split(['@', ',']).next()?.rsplit_once(':')?;
    let name = address
        .split(',')
        .nth(1)
        .filter(|name| by_name && !name.is_empty());
    let range = |word: &&str| {
        let (first, last) = word.split_once('-').unwrap_or((word, word));
        Some((first.parse().ok()?, last.parse().ok()?))
    };
    let (moving, owned): (Vec<&str>, Vec<&str>) = slots.iter().partition(|word| word.starts_with('['));
    Some(Node {
        id: (*id).into(),
        address: if is_myself {
            asked.into()
        } else {
            host_port(name.unwrap_or(ip), port)
        },
        is_myself,
        epoch: epoch.parse().ok()?,
        slots: Slots::of(owned.iter().map(range).collect::<Option<_>>()?),
        moves_slots: !moving.is_empty(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_have_their_addresses_and_slots() {
        let text = "a :7@17 myself,master - 0 0 1 connected 0-99 100 9000-16383 [5->-b]\n\
                    b ::1:8@18,db2,shard-id=x master - 0 0 2 connected 101-8999\n\
                    c 10.0.0.3:9@19, slave b 0 0 2 connected\n";
        let addresses = |by_name| {
            let nodes = parse(text, "old:7", by_name).expect("it is valid");
            nodes.into_iter().map(|node| node.address).collect::<Vec<_>>()
        };
        assert_eq!(addresses(false), ["old:7", "[::1]:8", "10.0.0.3:9"]);
        assert_eq!(addresses(true), ["old:7", "db2:8", "10.0.0.3:9"]);
        let nodes = parse(text, "old:7", false).expect("it is valid");
        assert_eq!(nodes[0].slots, Slots(vec![(0, 100), (9000, 16383)]));
        assert!(nodes[0].moves_slots && !nodes[1].moves_slots);
        assert!(nodes[0].slots.has(100) && !nodes[0].slots.has(101) && nodes[0].slots.has(9000));
        let are_complete = |of: &[usize]| Slots::are_complete(of.iter().map(|&at| &nodes[at].slots));
        assert!(are_complete(&[0, 1, 2]) && !are_complete(&[0, 2]) && !are_complete(&[0, 1, 1]));
    }
}
