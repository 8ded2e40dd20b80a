//! What the zones of the nodes mean for a cluster's safety and capacity.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use quorate_base::{Mutant, NodeId, mutant};
use quorate_machine::map::ClusterMap;

/// Each zone with the nodes that may be lost with it. A node without a zone may be in any.
#[must_use]
pub fn with_unplaced<'a>(
    nodes: impl Iterator<Item = (NodeId, Option<&'a str>)>,
) -> BTreeMap<&'a str, Vec<NodeId>> {
    let (mut zones, mut unplaced) = (BTreeMap::<_, Vec<NodeId>>::new(), Vec::new());
    for (id, zone) in nodes {
        zone.map_or(&mut unplaced, |zone| zones.entry(zone).or_default())
            .push(id);
    }
    for ids in zones
        .values_mut()
        .filter(|_| !mutant::is(Mutant::UnplacedNodesSurvive))
    {
        ids.extend(&unplaced);
    }
    zones
}

/// The zones of the nodes that stay.
#[must_use]
pub fn staying(map: &ClusterMap) -> BTreeMap<&str, Vec<NodeId>> {
    let mut zones: BTreeMap<&str, Vec<NodeId>> = BTreeMap::new();
    for (&id, member) in map.nodes.iter().filter(|(_, member)| !member.leaves) {
        if let Some(zone) = &member.zone {
            zones.entry(zone).or_default().push(id);
        }
    }
    zones
}

/// The zones that have so many of some group's voters that it has no quorum without them.
#[must_use]
pub fn indispensable(map: &ClusterMap) -> BTreeSet<&str> {
    let of_group = |voters: &Vec<NodeId>| {
        let zones: Vec<&str> = voters
            .iter()
            .filter_map(|id| map.nodes.get(id)?.zone.as_deref())
            .collect();
        let has_half = |zone: &&str| zones.iter().filter(|other| *other == zone).count() * 2 >= voters.len();
        zones.iter().copied().filter(has_half).collect::<Vec<_>>()
    };
    map.groups.values().flat_map(of_group).collect()
}

/// The nodes that have no zone and no replica, in a cluster with a zone for each replica. A replica there would end the safety that the
/// zones give, so they get one only while a zone is down.
#[must_use]
pub fn unplaced_newcomers(map: &ClusterMap) -> Vec<NodeId> {
    let unplaced = map
        .nodes
        .iter()
        .filter(|(_, member)| member.zone.is_none() && !member.leaves);
    let has_zones = staying(map).len() >= usize::from(map.replication.max(3));
    let ids = unplaced.take_while(|_| has_zones).map(|(&id, _)| id);
    ids.filter(|&id| map.groups_of(id).is_empty()).collect()
}

/// The newest nodes of zones that are larger than the others can match, and why they add no capacity. A zone holds at most one replica
/// of each key, so the smaller zones limit the data.
#[must_use]
pub fn surplus(map: &ClusterMap) -> Option<(Vec<NodeId>, String)> {
    let unplaced = unplaced_newcomers(map);
    if !unplaced.is_empty() {
        let why = "a node without a zone may be lost with any, so it gets no replicas. Set its `zone`, and restart it";
        return Some((unplaced, why.into()));
    }
    let mut zones: Vec<(&str, Vec<NodeId>)> = staying(map).into_iter().collect();
    let (mut copies, mut nodes) = (usize::from(map.wanted_replicas()), map.staying());
    if zones.len() < copies || zones.iter().map(|(_, ids)| ids.len()).sum::<usize>() < nodes {
        return None;
    }
    zones.sort_by_key(|(_, ids)| Reverse(ids.len()));
    let mut large = 0;
    // A zone with more than its share of the nodes holds one whole copy, and the others share the remaining copies.
    while let Some((_, ids)) = zones
        .get(large)
        .filter(|(_, ids)| ids.len() * copies > nodes && copies > 1)
    {
        (large, copies, nodes) = (large + 1, copies - 1, nodes - ids.len());
    }
    let (large, small) = zones.split_at(large);
    let surplus = large
        .iter()
        .flat_map(|(_, ids)| ids.iter().skip(nodes.div_ceil(copies.max(1))));
    let surplus: Vec<NodeId> = surplus.copied().collect();
    let small: Vec<&str> = small.iter().map(|(zone, _)| *zone).collect();
    (!surplus.is_empty()).then(|| {
        let why = "the replicas of each key are in different zones, so the smallest zones limit the data";
        (
            surplus,
            format!("{why}. Add nodes in zone {}", small.join(" and zone ")),
        )
    })
}

/// The number of nodes that stay and add capacity.
#[must_use]
pub fn useful_nodes(map: &ClusterMap) -> usize {
    map.staying() - surplus(map).map_or(0, |(nodes, _)| nodes.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_machine::map::Member;

    #[test]
    fn a_zone_adds_capacity_only_as_far_as_the_others_match_it() {
        let of = |zones: &str| {
            let member = |zone: char| Member {
                zone: (zone != '-').then(|| zone.into()),
                ..Member::default()
            };
            let map = ClusterMap {
                replication: 3,
                nodes: (1..).zip(zones.chars().map(member)).collect(),
                ..ClusterMap::default()
            };
            surplus(&map).map(|(nodes, why)| {
                (
                    nodes,
                    why.rsplit(". ").next().map(String::from).unwrap_or_default(),
                )
            })
        };
        assert_eq!(
            of("abca"),
            Some((vec![4], "Add nodes in zone b and zone c".into()))
        );
        assert_eq!(of("abcab"), Some((vec![4, 5], "Add nodes in zone c".into())));
        assert_eq!(of("abcdaa").map(|(nodes, _)| nodes), Some(vec![6]));
        assert_eq!(of("abc-").map(|(nodes, _)| nodes), Some(vec![4]));
        for even in ["abc", "abcabc", "abcd", "abcda", "aab", "ab--", "----"] {
            assert_eq!(of(even), None, "{even}");
        }
    }
}
