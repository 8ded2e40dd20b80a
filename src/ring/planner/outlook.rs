//! Tells how much more data a cluster takes, and whether it could rebuild the replicas of a lost node or zone.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Plan, Seen, Waiting};
use crate::room::{Limit, Rooms};
use crate::zones;
use quorate_base::slot::SLOTS;
use quorate_base::{GroupId, NodeId};
use quorate_machine::map::ClusterMap;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Outlook {
    /// The size of all keys, without their replicas.
    pub data_bytes: u64,
    /// How much more fits if it spreads evenly over the slots, and the node that is full then. `None`: no limit is known.
    pub more_bytes: Option<u64>,
    pub fullest: Option<NodeId>,
    /// Each node and zone, with the reason if the cluster could not rebuild its replicas elsewhere.
    pub without_node: BTreeMap<NodeId, Option<String>>,
    pub without_zone: BTreeMap<String, Option<String>>,
    /// A replica that is needed now, or will be unless the nodes that are down return, and that fits nowhere.
    pub shortage: Option<String>,
    /// Nodes that add no capacity, and why.
    pub unused: Vec<NodeId>,
    pub why_unused: Option<String>,
}

/// `map` must tell the owners of the slots. `is_auto`: the cluster chooses its number of shards.
#[must_use]
pub fn outlook(map: &ClusterMap, seen: &Seen, is_auto: bool) -> Outlook {
    let stuck_without = |gone: &[NodeId]| {
        let mut seen = Seen {
            replace_after_ms: Some(0),
            ..seen.clone()
        };
        seen.away.extend(gone.iter().map(|&node| (node, 0)));
        let mut plan = Plan::empty(map, &seen);
        plan.repair(map);
        plan.stuck
    };
    let is_shortage = |it: &&Waiting| matches!(it, Waiting::NoRoom { .. });
    let without = |gone: &[NodeId]| {
        let stuck = stuck_without(gone);
        Some(match stuck.iter().find(is_shortage).or(stuck.first())? {
            Waiting::NoMajority { group, .. } => format!("{group} would have no quorum"),
            Waiting::NoNode { .. } => "no other node could take the replicas".into(),
            other => other.to_string(),
        })
    };
    let present = map.nodes.keys().filter(|node| !seen.away.contains_key(node));
    let zones = zones::with_unplaced(map.nodes.iter().map(|(&id, member)| (id, member.zone.as_deref())));
    // A node beside one that is down or leaves is its replacement.
    let is_settled = seen.away.is_empty() && map.staying() == map.nodes.len();
    let (unused, why_unused) = unused(map, is_auto).filter(|_| is_settled).unzip();
    let more = more(map, &seen.rooms);
    Outlook {
        data_bytes: seen.rooms.total(),
        more_bytes: more.map(|(bytes, _)| bytes),
        fullest: more.map(|(_, node)| node),
        without_node: present.map(|&node| (node, without(&[node]))).collect(),
        without_zone: (zones
            .into_iter()
            .map(|(zone, nodes)| (zone.to_owned(), without(&nodes))))
        .collect(),
        shortage: stuck_without(&[])
            .iter()
            .find(is_shortage)
            .map(ToString::to_string),
        unused: unused.unwrap_or_default(),
        why_unused,
    }
}

fn more(map: &ClusterMap, rooms: &Rooms) -> Option<(u64, NodeId)> {
    let mut of_shards: BTreeMap<u16, u128> = BTreeMap::new();
    for &owner in &map.slots.owners {
        *of_shards.entry(owner).or_default() += 1;
    }
    let mut of_nodes: BTreeMap<NodeId, u128> = BTreeMap::new();
    for (shard, slots) in of_shards {
        for node in map.replicas(GroupId::Shard(shard)) {
            *of_nodes.entry(node).or_default() += slots;
        }
    }
    let rooms = rooms.after_arrivals(map);
    let fitting = of_nodes.into_iter().filter_map(|(node, slots)| {
        let room = rooms
            .get(&node)
            .filter(|room| room.most < u64::MAX && room.limit != Limit::Unknown)?;
        Some((
            u64::try_from(u128::from(room.free()) * u128::from(SLOTS) / slots).ok()?,
            node,
        ))
    });
    fitting.min()
}

fn unused(map: &ClusterMap, is_auto: bool) -> Option<(Vec<NodeId>, String)> {
    zones::surplus(map).or_else(|| {
        let (shards, replicas) = (map.slots.wanted, map.replication);
        let is_short = !is_auto && usize::from(shards) * usize::from(replicas) < map.staying();
        let holds = |node: &NodeId| (0..shards).any(|shard| map.replicas(GroupId::Shard(shard)).contains(node));
        let staying = map.nodes.iter().filter(|(_, member)| !member.leaves);
        is_short.then(|| {
            let why = format!(
                "the number of shards is fixed at {shards}, and each is on {replicas} nodes. Run `quorate shards set auto`"
            );
            (staying.map(|(&node, _)| node).filter(|node| !holds(node)).collect(), why)
        })
    })
}
