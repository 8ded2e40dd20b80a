//! Which nodes a client of Sentinel may get as its master, and the message when that one is gone. `cluster/control_plane/sentinel.rs` chooses among them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use tokio::time::Instant;

use crate::shared::Shared;
use quorate_base::NodeId;
use quorate_cluster::{HostMasters, Node};
use quorate_machine::map::{ClusterMap, Member};

/// Clients listen to this channel to hear of another master.
const CHANNEL: &[u8] = b"+switch-master";

/// Where clients reach a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Endpoint {
    /// An IP address, without brackets, or a name.
    pub host: String,
    pub port: String,
}

impl Endpoint {
    #[must_use]
    pub(crate) fn at(address: &str) -> Endpoint {
        let (host, port) = parts(address);
        Endpoint {
            host: host.into(),
            port: port.into(),
        }
    }

    #[must_use]
    pub(crate) fn of(member: &Member) -> Endpoint {
        let (host, port) = parts(&member.client);
        let is_everywhere = host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified());
        // A node that listens at all addresses of its machine: the one for other nodes is one of them.
        let host = if is_everywhere {
            parts(&member.peer).0
        } else {
            host
        };
        Endpoint {
            host: host.into(),
            port: port.into(),
        }
    }
}

/// The host and the port in an address.
fn parts(address: &str) -> (&str, &str) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    (host.trim_start_matches('[').trim_end_matches(']'), port)
}

/// The host of a client. A node that listens at `[::]` sees IPv4 addresses in another form than the others.
#[must_use]
pub(crate) fn host_of(client: &str) -> String {
    let address = client.parse::<SocketAddr>();
    address.map_or_else(
        |_| client.into(),
        |address| address.ip().to_canonical().to_string(),
    )
}

/// The nodes that clients may get as their master.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Masters(BTreeMap<NodeId, Endpoint>);

impl Masters {
    /// `alive` has this node, too. If more than half of the nodes are away, this one is probably cut off. Then there are no masters, so that
    /// clients ask the next node. A node that is `linked` isn't away, although it may have returned too recently to get clients.
    #[must_use]
    pub(crate) fn of(map: &ClusterMap, alive: &BTreeSet<NodeId>, linked: &[NodeId]) -> Masters {
        let here = || map.nodes.iter().filter(|(id, _)| alive.contains(*id));
        let reached = map
            .nodes
            .keys()
            .filter(|id| alive.contains(*id) || linked.contains(id));
        if reached.count() * 2 < map.nodes.len() {
            return Masters::default();
        }
        // Nodes that leave the cluster get clients only if there are no others.
        let all_leave = here().all(|(_, member)| member.leaves);
        let chosen = here().filter(|(_, member)| all_leave || !member.leaves);
        Masters(chosen.map(|(&id, member)| (id, Endpoint::of(member))).collect())
    }

    /// Leaves out the drained nodes, unless there are no others.
    #[must_use]
    pub(crate) fn without(mut self, is_drained: impl Fn(NodeId) -> bool) -> Masters {
        if !self.ids().all(&is_drained) {
            self.0.retain(|&id, _| !is_drained(id));
        }
        self
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = NodeId> {
        self.0.keys().copied()
    }
}

/// Tells this node's subscribers when their master is gone, is drained, or leaves the cluster.
#[derive(Debug, Default)]
pub(crate) struct Switches {
    last: Masters,
}

impl Switches {
    /// Looks for changes since the last call. To be called several times a second.
    pub(crate) fn look(&mut self, node: &Node, shared: &Shared) {
        let mut alive = shared.alive.look(&node.connected(), Instant::now());
        alive.insert(node.id());
        let usable = node.usable();
        let now =
            Masters::of(&node.known_map(), &alive, &node.connected()).without(|id| usable.is_drained(id));
        if now == self.last {
            return;
        }
        let switches = self.change(now, node.host_masters(), &shared.clients.addresses());
        if switches.is_empty() {
            return;
        }
        for name in &node.config().cluster.sentinel_names {
            let message_for = |client: u64| Some(format!("{name} {}", switches.get(&client)?).into());
            node.pubsub().tell_each(&Bytes::from_static(CHANNEL), message_for);
        }
    }

    /// Notes that the masters are these `now`. Returns the old and the new place for each of the `clients` that may have lost its master.
    /// Both maps are by the ids of connections; `clients` has their addresses.
    fn change(
        &mut self,
        now: Masters,
        table: &HostMasters,
        clients: &BTreeMap<u64, String>,
    ) -> BTreeMap<u64, String> {
        // There is no node to send clients to. They are told of their loss when there is one again.
        if now.0.is_empty() {
            return BTreeMap::new();
        }
        let hosts: BTreeSet<String> = clients.values().map(|address| host_of(address)).collect();
        let switches = table.change(&now.ids().collect(), &hosts);
        let before = std::mem::replace(&mut self.last, now);
        let places = |(&client, address): (&u64, &String)| {
            let (lost, new) = switches.get(&host_of(address))?;
            let (from, to) = (before.0.get(lost)?, self.last.0.get(new)?);
            Some((
                client,
                format!("{} {} {} {}", from.host, from.port, to.host, to.port),
            ))
        };
        clients.iter().filter_map(places).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(client: &str, peer: &str) -> Member {
        Member {
            client: client.into(),
            peer: peer.into(),
            ..Member::default()
        }
    }

    fn map() -> ClusterMap {
        let node = |id: NodeId| (id, member(&format!("db{id}:7001"), &format!("db{id}:7101")));
        ClusterMap {
            nodes: (1..=3).map(node).collect(),
            ..ClusterMap::default()
        }
    }

    fn place(host: &str, port: &str) -> Endpoint {
        Endpoint {
            host: host.into(),
            port: port.into(),
        }
    }

    #[test]
    fn clients_reach_a_node_where_it_says() {
        assert_eq!(
            Endpoint::of(&member("db1:7001", "db1:7101")),
            place("db1", "7001")
        );
        assert_eq!(
            Endpoint::of(&member("[2001:db8::1]:7001", "db1:7101")),
            place("2001:db8::1", "7001")
        );
        assert_eq!(
            Endpoint::of(&member("0.0.0.0:7001", "192.0.2.1:7101")),
            place("192.0.2.1", "7001")
        );
        assert_eq!(host_of("192.0.2.7:50000"), "192.0.2.7");
        assert_eq!(host_of("[::ffff:192.0.2.7]:50001"), "192.0.2.7");
    }

    #[test]
    fn a_loss_while_there_are_no_masters_is_told_afterwards_to_the_clients_of_that_node() {
        let clients: BTreeMap<u64, String> = (0..240).map(|n| (n, format!("10.0.0.{n}"))).collect();
        let (mut switches, table) = (Switches::default(), HostMasters::default());
        let mut told = |alive: &[NodeId]| {
            switches.change(
                Masters::of(&map(), &alive.iter().copied().collect(), &[]),
                &table,
                &clients,
            )
        };
        assert!(told(&[1, 2, 3]).is_empty() && told(&[3]).is_empty());
        let messages = told(&[2, 3]);
        assert!(messages.len() < clients.len() * 2 / 3);
        let texts: BTreeSet<&str> = messages.values().map(String::as_str).collect();
        assert_eq!(texts, BTreeSet::from(["db1 7001 db2 7001", "db1 7001 db3 7001"]));
    }

    #[test]
    fn a_node_whose_only_peer_has_just_returned_is_not_cut_off() {
        let named = |linked: &[NodeId]| Masters::of(&map(), &[1].into(), linked).ids().collect::<Vec<_>>();
        assert_eq!((named(&[2]), named(&[])), (vec![1], vec![]));
    }

    #[test]
    fn nodes_that_leave_or_are_drained_get_clients_only_if_there_are_no_others() {
        let (mut map, alive) = (map(), BTreeSet::from([1, 2, 3]));
        let (all, others) = (
            Masters::of(&map, &alive, &[]),
            Masters::of(&map, &[1, 3].into(), &[]),
        );
        assert_eq!(all.clone().without(|id| id == 2), others);
        assert_eq!(all.clone().without(|_| true), all);
        map.nodes.get_mut(&2).expect("it is there").leaves = true;
        assert_eq!(Masters::of(&map, &alive, &[]), others);
        for member in map.nodes.values_mut() {
            member.leaves = true;
        }
        assert_eq!(Masters::of(&map, &alive, &[]), all);
    }
}
