//! How many threads serve a node's clients and groups.

use std::net::SocketAddr;

use super::{Config, NodeSection};
use quorate_base::NodeId;

/// Largest number that can be configured.
pub(crate) const THREADS_MAX: usize = 64;

impl NodeSection {
    /// Number of threads that serve clients and groups. For a node that leaves it open, call [`Config::choose_threads`] first.
    #[must_use]
    pub fn threads(&self) -> usize {
        self.threads.max(1)
    }

    /// The host in the node's peer address. `None` for all addresses that mean this machine.
    fn machine(&self) -> Option<String> {
        let address = self.peer_address().to_lowercase();
        if let Ok(address) = address.parse::<SocketAddr>() {
            let ip = address.ip().to_canonical();
            return (!ip.is_loopback() && !ip.is_unspecified()).then(|| ip.to_string());
        }
        let (host, _) = address.rsplit_once(':')?;
        (host != "localhost").then(|| host.into())
    }
}

impl Config {
    /// [`NodeSection::threads`] of a node; 1 if it is not in the config.
    #[must_use]
    pub fn threads_of(&self, id: NodeId) -> usize {
        self.node(id).map_or(1, NodeSection::threads)
    }

    /// Gives a node that runs on this machine its share of the processors, unless it has a number of threads. Only the processors count
    /// that the process's affinity mask and cgroup quota allow.
    pub fn choose_threads(&mut self, id: NodeId) {
        self.share_processors(id, std::thread::available_parallelism().map_or(1, usize::from));
    }

    /// The nodes on a machine get equal shares, rounded down: a thread without a processor of its own only adds task switches.
    fn share_processors(&mut self, id: NodeId, processors: usize) {
        let Some(at) = self
            .nodes
            .iter()
            .position(|node| node.id == id && node.threads == 0)
        else {
            return;
        };
        let machine = self.nodes[at].machine();
        let sharing = self.nodes.iter().filter(|node| node.machine() == machine).count();
        self.nodes[at].threads = (processors / sharing).clamp(1, THREADS_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dev(nodes: u16) -> Config {
        Config::dev(nodes, 1, 7001, "./quorate-data".into()).expect("valid")
    }

    /// The threads that each node chooses on a machine with so many processors.
    fn threads(mut config: Config, processors: usize) -> Vec<usize> {
        for id in 1..=config.nodes.len() as NodeId {
            config.share_processors(id, processors);
        }
        config.nodes.iter().map(NodeSection::threads).collect()
    }

    /// Nodes with these peer addresses, as a node that has joined knows them.
    fn at(peers: &[&str]) -> Config {
        let section = |(id, peer): (NodeId, &&str)| {
            NodeSection::elsewhere(id, ["a:1", peer, "a:2"], [None; 2], None).expect("valid")
        };
        let founded = dev(1);
        let nodes = (1..).zip(peers).map(section).collect();
        founded.shared().config(nodes, founded.placement(), "data".into())
    }

    #[test]
    fn a_node_with_a_machine_of_its_own_uses_all_processors() {
        for (processors, expected) in [(1, 1), (2, 2), (16, 16), (1000, 64)] {
            assert_eq!(threads(dev(1), processors), [expected]);
            let apart = at(&["db1:7101", "192.0.2.2:7101", "[2001:db8::3]:7101"]);
            assert_eq!(threads(apart, processors), [expected; 3]);
        }
    }

    #[test]
    fn nodes_on_one_machine_share_its_processors() {
        assert_eq!(threads(dev(3), 2), [1; 3]);
        assert_eq!(threads(dev(3), 16), [5; 3]);
        let here = at(&["127.0.0.1:1", "127.0.0.2:1", "[::1]:1", "localhost:2"]);
        assert_eq!(threads(here, 16), [4; 4]);
        assert_eq!(threads(at(&["db1:1", "DB1:2", "db2:1"]), 16), [8, 8, 16]);
    }

    #[test]
    fn the_configured_number_takes_precedence() {
        let mut config = dev(2);
        config.nodes[0].threads = 3;
        assert_eq!(threads(config, 16), [3, 8]);
    }
}
