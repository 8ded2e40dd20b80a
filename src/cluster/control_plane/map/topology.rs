//! The cluster as Redis clients in cluster mode see it: the master of a shard's slots is its preferred leader in the cluster map. Actual
//! leaders also move in a healthy cluster, and a client that scans one master after another would miss a shard that moved with them.
//!
//! Every node serves all keys, so masters only tell clients the shortest way, and no slot is ever without one: if the preferred node is
//! away, or has no port for these clients, another takes its place. A node without slots is the replica of one master, because clients
//! expect a node to have one role. Such nodes are spread over the masters, for clients that read from replicas.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use crate::control_plane::membership::remembered::member_of;
use crate::findings::Usable;
use crate::node::Node;
use quorate_base::slot::SLOTS;
use quorate_base::{GroupId, NodeId};
use quorate_machine::SlotSet;
use quorate_machine::map::{ClusterMap, Member};
use quorate_raft::LeaseScope;
use quorate_ring::Ring;

/// The cluster at one moment. It has only nodes with a port for clients in cluster mode.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Topology {
    /// The cluster map's.
    pub epoch: u64,
    /// In the order of their ids.
    pub nodes: Vec<ShownNode>,
    /// The master of each shard.
    pub masters: Vec<NodeId>,
    /// All slots in ascending order: the first and the last one of a range, and their master.
    pub ranges: Vec<(u16, u16, NodeId)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShownNode {
    pub id: NodeId,
    /// A name, or an IP address without brackets. Empty: the host that the client has connected to.
    pub host: String,
    pub port: u16,
    pub peer_port: u16,
    pub zone: Option<String>,
    /// Whose replica it is; `None` for a master.
    pub master: Option<NodeId>,
    /// Whether it is linked with the node that tells this, and not drained. Otherwise it is shown as failed.
    pub is_usable: bool,
}

/// Which node leads which slots, for clients that send each request to the leader of its key. Unlike [`Topology`], it is about the ordinary
/// port.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Routes {
    /// The cluster map's.
    pub epoch: u64,
    /// Ids of the nodes in `ranges` and their addresses. An empty host: the one that the client has connected to.
    pub nodes: Vec<(NodeId, String, u16)>,
    /// The first and the last slot of a range, and their leader, followed by the other nodes that answer their reads by themselves. Slots
    /// without a known leader are left out.
    pub ranges: Vec<(u16, u16, Vec<NodeId>)>,
}

impl Topology {
    #[must_use]
    pub fn node(&self, id: NodeId) -> Option<&ShownNode> {
        self.nodes.iter().find(|node| node.id == id)
    }

    /// The replicas of a master.
    pub fn replicas(&self, master: NodeId) -> impl Iterator<Item = &ShownNode> {
        self.nodes.iter().filter(move |node| node.master == Some(master))
    }

    /// The ranges of a master's slots.
    pub fn slots_of(&self, master: NodeId) -> impl Iterator<Item = (u16, u16)> {
        let own = self.ranges.iter().filter(move |range| range.2 == master);
        own.map(|&(first, last, _)| (first, last))
    }

    /// The shards whose keys a node counts and lists: its own, or, as a replica, those of its master.
    #[must_use]
    pub fn shards_of(&self, node: NodeId) -> Vec<u16> {
        let master = self.master_of(node);
        let shards = (0..).zip(&self.masters);
        let own = shards.filter(|(_, other)| **other == master);
        own.map(|(shard, _)| shard).collect()
    }

    /// The slots of [`Topology::shards_of`].
    #[must_use]
    pub fn slots_at(&self, node: NodeId) -> SlotSet {
        let own = self.slots_of(self.master_of(node));
        own.flat_map(|(first, last)| first..=last).collect()
    }

    /// The node itself, unless it is a replica.
    fn master_of(&self, node: NodeId) -> NodeId {
        self.node(node).and_then(|node| node.master).unwrap_or(node)
    }
}

/// What clients in cluster mode are told of the cluster.
#[must_use]
pub fn topology(node: &Node) -> Topology {
    let (map, ring) = (node.router().map().get(), node.ring());
    let usable = node.usable();
    let masters = shown_masters(node, &map, &ring, &usable);
    // The map may not have this node's addresses yet.
    let own = node.config().node(node.id()).ok().map(member_of);
    let shown = |(&id, member): (&NodeId, &Member)| {
        let is_me = id == node.id();
        let member = own.as_ref().filter(|_| is_me).unwrap_or(member);
        let (host, port) = reached_at(member.redis_cluster.as_deref()?, &member.peer)?;
        Some(ShownNode {
            id,
            host,
            port,
            peer_port: split(&member.peer).map_or(0, |(_, port)| port),
            zone: member.zone.clone(),
            master: None,
            is_usable: masters.contains(&id) || usable.is_up(id) && !usable.is_drained(id),
        })
    };
    let mut nodes: Vec<ShownNode> = map.nodes.iter().filter_map(shown).collect();
    let ids: Vec<NodeId> = nodes.iter().map(|node| node.id).collect();
    let chosen = masters_of_replicas(&map, &masters, &ids);
    for node in &mut nodes {
        node.master = chosen.get(&node.id).copied();
    }
    Topology {
        epoch: map.epoch,
        nodes,
        ranges: ranges(&ring, &masters),
        masters,
    }
}

/// Which node leads which slots, as far as this node knows.
#[must_use]
pub fn routes(node: &Node) -> Routes {
    let (map, ring) = (node.router().map().get(), node.ring());
    let mut readers = Vec::new();
    if node.settings().lease_scope() == LeaseScope::Voters {
        let usable = node.usable();
        readers.extend(
            map.nodes
                .keys()
                .filter(|&&id| usable.is_up(id) && !usable.is_drained(id)),
        );
    }
    let shards = (0..ring.shards()).map(GroupId::Shard);
    let route = |shard| route(&map, shard, newest_leader(node, shard), &readers);
    let routes: Vec<Vec<NodeId>> = shards.map(route).collect();
    let mut ranges = ranges(&ring, &routes);
    ranges.retain(|(_, _, nodes)| !nodes.is_empty());
    let named: BTreeSet<&NodeId> = ranges.iter().flat_map(|(_, _, nodes)| nodes).collect();
    let place = |(&id, member): (&NodeId, &Member)| {
        let (host, port) = reached_at(&member.client, &member.peer)?;
        Some((id, host, port))
    };
    let nodes = map.nodes.iter().filter(|(id, _)| named.contains(id));
    Routes {
        epoch: map.epoch,
        nodes: nodes.filter_map(place).collect(),
        ranges,
    }
}

/// The master of each shard.
fn shown_masters(node: &Node, map: &ClusterMap, ring: &Ring, usable: &Usable) -> Vec<NodeId> {
    let is_open = |id: &NodeId| {
        let node = map.nodes.get(id);
        node.is_some_and(|node| node.redis_cluster.is_some())
    };
    let mut open: Vec<NodeId> = node.connected().into_iter().filter(is_open).collect();
    open.retain(|&id| usable.is_up(id));
    open.push(node.id());
    if open.iter().any(|&id| !usable.is_drained(id)) {
        open.retain(|&id| !usable.is_drained(id));
    }
    open.sort_unstable();
    only_with_slots(masters(map, ring.shards(), &open), ring)
}

/// The leader that the replica here knows, since that hears of a new one at once. Without a replica, the one that was confirmed last.
fn newest_leader(node: &Node, group: GroupId) -> Option<NodeId> {
    let known = node
        .router()
        .live_replica(group)
        .and_then(|replica| replica.leader().0);
    known.or_else(|| node.leader(group))
}

/// A shard's leader, and then its other voters that are among the `readers`. Empty without a leader.
fn route(map: &ClusterMap, shard: GroupId, leader: Option<NodeId>, readers: &[NodeId]) -> Vec<NodeId> {
    let Some(leader) = leader else {
        return Vec::new();
    };
    let voters = map.groups.get(&shard).into_iter().flatten().copied();
    // In one order, so that shards with the same nodes make one range.
    let others: BTreeSet<NodeId> = voters
        .filter(|id| *id != leader && readers.contains(id))
        .collect();
    [leader].into_iter().chain(others).collect()
}

/// The master of each shard: its preferred leader, if that is one of the `open` nodes, or else one of these, with a replica if possible.
fn masters(map: &ClusterMap, shards: u16, open: &[NodeId]) -> Vec<NodeId> {
    let master = |shard: u16| {
        let mut others = map.replicas(GroupId::Shard(shard));
        if let Some(preferred) = others.first().copied().filter(|first| open.contains(first)) {
            return Some(preferred);
        }
        others.retain(|node| open.contains(node));
        let others: &[NodeId] = if others.is_empty() { open } else { &others };
        // Spreads the shards over the nodes.
        others.iter().cycle().nth(shard.into()).copied()
    };
    (0..shards).filter_map(master).collect()
}

/// Gives the shards without slots to the master of slot 0. `CLUSTER SLOTS` can show neither a master without slots nor its replicas, so
/// clients would forget these nodes, and might know none to ask when another one is lost.
fn only_with_slots(mut masters: Vec<NodeId>, ring: &Ring) -> Vec<NodeId> {
    if let Some(&first) = masters.get(usize::from(ring.shard_of_slot(0))) {
        for (shard, master) in (0..).zip(&mut masters) {
            if ring.slots_of(shard) == 0 {
                *master = first;
            }
        }
    }
    masters
}

/// For each of the `nodes` that is no master, the master of which it is shown as a replica: one with the fewest replicas so far, since
/// clients that scan the replicas need one of each master, and of these the one with which it shares the most shards.
fn masters_of_replicas(map: &ClusterMap, masters: &[NodeId], nodes: &[NodeId]) -> BTreeMap<NodeId, NodeId> {
    let mut counts: BTreeMap<NodeId, usize> = masters.iter().map(|&master| (master, 0)).collect();
    let mut chosen = BTreeMap::new();
    for &node in nodes.iter().filter(|node| !masters.contains(node)) {
        let shared = |master: NodeId| {
            let shards = (0..).zip(masters).filter(|(_, leader)| **leader == master);
            let replicas = shards.filter(|(shard, _)| map.replicas(GroupId::Shard(*shard)).contains(&node));
            replicas.count()
        };
        let ranked = counts
            .iter()
            .map(|(&master, &count)| (count, Reverse(shared(master)), master));
        if let Some((_, _, master)) = ranked.min() {
            *counts.entry(master).or_default() += 1;
            chosen.insert(node, master);
        }
    }
    chosen
}

/// The ranges of slots whose shards have the same value in `of_shards`.
fn ranges<T: Clone + PartialEq>(ring: &Ring, of_shards: &[T]) -> Vec<(u16, u16, T)> {
    let mut ranges: Vec<(u16, u16, T)> = Vec::new();
    for slot in 0..SLOTS {
        let Some(value) = of_shards.get(usize::from(ring.shard_of_slot(slot))) else {
            continue;
        };
        match ranges.last_mut() {
            Some((_, last, known)) if known == value => *last = slot,
            _ => ranges.push((slot, slot, value.clone())),
        }
    }
    ranges
}

/// Where clients reach a node's port, from the address at which it listens and the one for its peers.
fn reached_at(listens: &str, peer: &str) -> Option<(String, u16)> {
    let (host, port) = split(listens)?;
    let is_usable = |host: &&str| !host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified());
    // A node that listens at all addresses of its machine is reached where its peers find it.
    let peer = split(peer).map(|(host, _)| host);
    let host = Some(host).filter(is_usable).or(peer.filter(is_usable));
    Some((host.unwrap_or_default().into(), port))
}

/// Where clients reach the nodes, as `host:port`.
#[must_use]
pub fn client_addresses(map: &ClusterMap) -> Vec<String> {
    map.nodes.values().filter_map(client_address).collect()
}

/// `None` if the node has no address that others could use.
#[must_use]
pub fn client_address(member: &Member) -> Option<String> {
    let (host, port) = reached_at(&member.client, &member.peer)?;
    (!host.is_empty()).then(|| quorate_base::host_port(&host, port))
}

/// The host, without brackets, and the port.
fn split(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    let host = host.trim_start_matches('[').trim_end_matches(']');
    Some((host, port.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_machine::map::Slots;

    /// Five nodes. Nodes 1 to 3 have shards 0 and 1, nodes 3 to 5 have shard 2.
    fn map() -> ClusterMap {
        let groups = [vec![1, 2, 3], vec![2, 3, 1], vec![3, 4, 5]];
        ClusterMap {
            epoch: 7,
            nodes: (1..=5).map(|id| (id, Member::default())).collect(),
            groups: (0..).map(GroupId::Shard).zip(groups).collect(),
            ..ClusterMap::default()
        }
    }

    #[test]
    fn preferred_leaders_are_masters_and_every_shard_has_one() {
        let of = |open: &[NodeId]| masters(&map(), 3, open);
        assert_eq!(of(&[1, 2, 3, 4, 5]), [1, 2, 3]);
        assert_eq!(of(&[1, 3, 4, 5]), [1, 1, 3], "another replica");
        assert_eq!(of(&[4]), [4, 4, 4], "any node will do");
    }

    #[test]
    fn a_route_has_the_leader_and_then_the_voters_that_answer_reads() {
        let of = |leader, readers: &[NodeId]| route(&map(), GroupId::Shard(1), leader, readers);
        assert_eq!(of(Some(2), &[1, 2, 3, 4, 5]), [2, 1, 3]);
        assert_eq!(of(Some(2), &[2, 3]), [2, 3], "node 1 is away");
        assert_eq!(of(Some(2), &[]), [2], "reads aren't local");
        assert!(of(None, &[1, 2, 3]).is_empty());
    }

    #[test]
    fn a_node_that_leads_nothing_is_the_replica_of_one_master() {
        let of = |masters: &[NodeId], nodes: &[NodeId]| {
            let chosen = masters_of_replicas(&map(), masters, nodes);
            chosen.into_iter().collect::<Vec<_>>()
        };
        assert_eq!(of(&[1, 2, 4], &[1, 2, 3, 4, 5]), [(3, 1), (5, 4)]);
        assert_eq!(of(&[1, 2, 4], &[9]), [(9, 1)], "a new node has no replicas yet");
        assert_eq!(
            of(&[3, 3, 4], &[1, 2, 3, 4, 5]),
            [(1, 3), (2, 4), (5, 4)],
            "each master gets a replica before any gets two"
        );
        // Node 3 has replicas of all shards, and node 2 already has one of node 1's.
        assert_eq!(of(&[1, 1, 4], &[2, 3]), [(2, 1), (3, 4)]);
    }

    #[test]
    fn a_node_that_leads_only_shards_without_slots_is_a_replica() {
        let founding = Ring::new(1, 3, 64);
        assert_eq!(only_with_slots(vec![1, 2, 3], &founding), [1, 2, 3]);
        let slots = Slots {
            owners: (0..SLOTS).map(|slot| 1 + slot % 2).collect(),
            ..Slots::default()
        };
        let masters = only_with_slots(vec![1, 2, 3], &Ring::from_map(&founding, &slots));
        assert_eq!(masters, [2, 2, 3]);
        let replicas = masters_of_replicas(&map(), &masters, &[1, 2, 3]);
        assert_eq!(replicas, [(1, 2)].into());
    }

    #[test]
    fn a_replica_answers_for_the_keys_of_its_master() {
        let node = |id, master| ShownNode {
            id,
            host: "db".into(),
            port: 7401,
            peer_port: 7101,
            zone: None,
            master,
            is_usable: true,
        };
        let topology = Topology {
            epoch: 1,
            nodes: vec![node(1, None), node(2, None), node(3, Some(1))],
            masters: vec![1, 2, 1],
            ranges: vec![(0, 9, 1), (10, 19, 2), (20, SLOTS - 1, 1)],
        };
        let of = |node| (topology.shards_of(node), topology.slots_at(node).ranges());
        let first = (vec![0, 2], vec![(0, 9), (20, SLOTS - 1)]);
        assert_eq!([of(1), of(2)], [first.clone(), (vec![1], vec![(10, 19)])]);
        assert_eq!(of(3), first);
    }

    #[test]
    fn ranges_have_each_slot_once_with_the_master_of_its_shard() {
        let (ring, masters) = (Ring::new(1, 3, 64), [1, 2, 1]);
        let ranges = ranges(&ring, &masters);
        let mut next = 0;
        for &(first, last, master) in &ranges {
            assert_eq!(first, next);
            let of = |slot: u16| masters[usize::from(ring.shard_of_slot(slot))];
            assert!((first..=last).all(|slot| of(slot) == master));
            next = last + 1;
        }
        assert_eq!(next, SLOTS);
        assert!(
            ranges.windows(2).all(|pair| pair[0].2 != pair[1].2),
            "no range is split"
        );
    }

    #[test]
    fn hosts_are_those_at_which_others_reach_the_node() {
        let found = |host: &str| Some((host.to_owned(), 7401));
        assert_eq!(reached_at("", "db1:7101"), None);
        assert_eq!(reached_at("192.0.2.1:7401", "db1:7101"), found("192.0.2.1"));
        assert_eq!(reached_at("[2001:db8::1]:7401", "db1:7101"), found("2001:db8::1"));
        assert_eq!(reached_at("0.0.0.0:7401", "db1:7101"), found("db1"));
        assert_eq!(reached_at("[::]:7401", "0.0.0.0:7101"), found(""));
    }
}
