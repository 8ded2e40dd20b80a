//! Which node a client of Sentinel gets as its master, and the message when that one is gone.
//!
//! Every node serves every key, so any that is alive will do. The clients on a host get the node for which the hash of both is the highest
//! (rendezvous hashing). So hosts are spread over the nodes, a host hears the same from each node, and if a node is gone, only its clients
//! have to move.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::shared::Shared;
use quorate_base::NodeId;
use quorate_cluster::{Node, status};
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
    /// clients ask the next node.
    #[must_use]
    pub(crate) fn of(map: &ClusterMap, alive: &BTreeSet<NodeId>) -> Masters {
        let here = || map.nodes.iter().filter(|(id, _)| alive.contains(*id));
        if here().count() * 2 < map.nodes.len() {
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

    /// The master of a host's clients.
    #[must_use]
    pub(crate) fn for_host(&self, host: &str) -> Option<(NodeId, &Endpoint)> {
        let rank = |id: NodeId| xxh3_64_with_seed(host.as_bytes(), id);
        let first = self.0.iter().max_by_key(|(id, _)| rank(**id));
        first.map(|(&id, place)| (id, place))
    }
}

/// Tells this node's subscribers when their master is gone, is drained, or leaves the cluster.
///
/// When a node joins or comes back, it becomes the master of some hosts. Their clients aren't told, since they would close connections that
/// work. So a client may use any node that was its master since it was last told, and has to hear of the loss of each: some clients, such as
/// Jedis, never ask again by themselves.
#[derive(Debug, Default)]
pub(crate) struct Switches {
    last: Masters,
    /// The earlier masters that a client may still use, by the id of its connection.
    earlier: BTreeMap<u64, BTreeSet<NodeId>>,
}

impl Switches {
    /// Looks for changes since the last call. To be called several times a second.
    pub(crate) fn look(&mut self, node: &Node, shared: &Shared) {
        let mut alive = shared.alive.look(&node.connected(), Instant::now());
        alive.insert(node.id());
        let now = Masters::of(&node.known_map(), &alive).without(|id| status::is_drained(node, id));
        if now == self.last {
            return;
        }
        let switches = self.change(now, &shared.clients.addresses());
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
    fn change(&mut self, now: Masters, clients: &BTreeMap<u64, String>) -> BTreeMap<u64, String> {
        let mut switches = BTreeMap::new();
        // There is no node to send clients to. They are told of their loss when there is one again.
        if now.0.is_empty() {
            return switches;
        }
        let before = std::mem::replace(&mut self.last, now);
        let mut earlier = std::mem::take(&mut self.earlier);
        for (&client, address) in clients {
            let host = host_of(address);
            let (Some((old, _)), Some((new, to))) = (before.for_host(&host), self.last.for_host(&host))
            else {
                continue;
            };
            let mut used = earlier.remove(&client).unwrap_or_default();
            used.insert(old);
            used.remove(&new);
            let lost = used.iter().find(|id| !self.last.0.contains_key(id));
            if let Some(from) = lost.and_then(|id| before.0.get(id)) {
                let places = format!("{} {} {} {}", from.host, from.port, to.host, to.port);
                switches.insert(client, places);
            } else if !used.is_empty() {
                self.earlier.insert(client, used);
            }
        }
        switches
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

    /// Follows changes of the live nodes for a client whose master is node 1, or else node 2. Returns its message after each.
    fn told(changes: &[&[NodeId]]) -> Vec<String> {
        let masters = |alive: &[NodeId]| Masters::of(&map(), &alive.iter().copied().collect());
        let named = |host: &str, alive: &[NodeId]| masters(alive).for_host(host).map(|(id, _)| id);
        let fits = |host: &String| named(host, &[1, 2, 3]) == Some(1) && named(host, &[2, 3]) == Some(2);
        let host = (0..240).map(|n| format!("10.0.0.{n}")).find(fits);
        let clients = BTreeMap::from([(7, host.expect("one of six hosts fits"))]);
        let mut switches = Switches::default();
        let message = |alive: &&[NodeId]| switches.change(masters(alive), &clients).remove(&7);
        changes
            .iter()
            .map(message)
            .map(Option::unwrap_or_default)
            .collect()
    }

    #[test]
    fn a_client_hears_of_the_loss_of_each_node_that_it_may_still_use() {
        let all: &[NodeId] = &[1, 2, 3];
        assert_eq!(
            told(&[all, &[2, 3], all, &[1, 3], all, &[1, 3]]),
            ["", "db1 7001 db2 7001", "", "db2 7001 db1 7001", "", ""],
            "it stays at node 2 when node 1 is back, and leaves it once"
        );
        assert_eq!(
            told(&[&[2, 3], all, &[1, 2], all, &[1, 3]]),
            ["", "", "", "", "db2 7001 db1 7001"],
            "node 1 comes later, and node 3 was never its master"
        );
    }

    #[test]
    fn a_loss_while_there_are_no_masters_is_told_afterwards() {
        assert_eq!(told(&[&[1, 2, 3], &[3], &[2, 3]]), ["", "", "db1 7001 db2 7001"]);
    }

    #[test]
    fn closed_connections_are_forgotten() {
        let masters = |alive: &[NodeId]| Masters::of(&map(), &alive.iter().copied().collect());
        let clients = (0..240).map(|n| (n, format!("10.0.0.{n}"))).collect();
        let mut switches = Switches::default();
        switches.change(masters(&[2, 3]), &clients);
        switches.change(masters(&[1, 2, 3]), &clients);
        assert!(!switches.earlier.is_empty());
        switches.change(masters(&[1, 2]), &BTreeMap::new());
        assert!(switches.earlier.is_empty());
    }

    #[test]
    fn hosts_are_spread_and_move_only_if_their_node_is_gone() {
        let (mut map, all) = (map(), BTreeSet::from([1, 2, 3]));
        let before = Masters::of(&map, &all);
        let after = Masters::of(&map, &BTreeSet::from([1, 3]));
        let hosts: Vec<String> = (0..240).map(|n| format!("10.0.0.{n}")).collect();
        let (mut switches, mut counts) = (Switches::default(), BTreeMap::new());
        let clients: BTreeMap<u64, String> = (0..).zip(hosts).collect();
        assert_eq!(switches.change(before.clone(), &clients), BTreeMap::new());
        let mut told = switches.change(after.clone(), &clients);
        for (client, host) in &clients {
            let (old, _) = before.for_host(host).expect("there are nodes");
            let (new, to) = after.for_host(host).expect("there are nodes");
            *counts.entry(old).or_insert(0) += 1;
            let message = told.remove(client);
            if old == 2 {
                assert_eq!(message, Some(format!("db2 7001 {} 7001", to.host)));
            } else {
                assert_eq!((new, message), (old, None));
            }
        }
        assert!(
            counts.len() == 3 && counts.values().all(|count| *count > 40),
            "{counts:?}"
        );
        map.nodes.get_mut(&2).expect("it is there").leaves = true;
        assert_eq!(
            Masters::of(&map, &all),
            after,
            "a node that leaves gets no clients"
        );
        let cut_off = Masters::of(&map, &BTreeSet::from([2]));
        assert_eq!(cut_off.for_host("10.0.0.1"), None);
        for member in map.nodes.values_mut() {
            member.leaves = true;
        }
        assert_eq!(Masters::of(&map, &all), before, "there are no others");
    }

    #[test]
    fn a_drained_node_loses_its_clients_unless_all_are_drained() {
        let all = Masters::of(&map(), &[1, 2, 3].into());
        let (sick, _) = all.for_host("app").expect("there are nodes");
        let (mut switches, clients) = (Switches::default(), BTreeMap::from([(7, "app".to_owned())]));
        switches.change(all.clone(), &clients);
        let told = switches.change(all.clone().without(|id| id == sick), &clients);
        assert!(told[&7].starts_with(&format!("db{sick} 7001 ")), "{told:?}");
        assert_eq!(all.clone().without(|_| true), all);
    }
}
