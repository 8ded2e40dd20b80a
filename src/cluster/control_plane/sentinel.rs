//! Which node the Sentinel clients on a host get as their master.
//!
//! Every node serves every key, so any usable one will do. A new host gets the node for which the hash of both is the highest (rendezvous
//! hashing), which spreads the hosts. It keeps that node until it is lost, because clients close their connections at another answer.
//!
//! Some clients ask the nodes in turn, so these have to agree, also one that was away. Each has a table of hosts in its memory, and answers
//! what most tables say.
//!
//! The tables aren't replicated, since a wrong answer costs only a reconnect.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::router::Router;
use quorate_base::NodeId;
use quorate_base::bounds::SENTINEL_HOSTS_MAX;

/// Time for the other nodes to answer. A frozen one delays clients by this much, until its link counts as broken.
const TIMEOUT: Duration = Duration::from_millis(250);

/// A node's table of hosts and their masters. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct HostMasters(Arc<Mutex<Table>>);

#[derive(Debug, Default)]
struct Table {
    /// `hosts` has no other nodes than these.
    usable: BTreeSet<NodeId>,
    hosts: BTreeMap<String, Host>,
}

#[derive(Debug)]
struct Host {
    master: NodeId,
    /// Masters that were outvoted. Clients that never ask again, such as Jedis, may still use them.
    earlier: BTreeSet<NodeId>,
    asked: Instant,
}

/// The usable node with the most votes, and of these the one with the highest hash.
fn choose(host: &str, usable: &BTreeSet<NodeId>, votes: &[NodeId]) -> Option<NodeId> {
    usable.iter().copied().max_by_key(|&id| {
        let count = votes.iter().filter(|&&vote| vote == id).count();
        (count, xxh3_64_with_seed(host.as_bytes(), id))
    })
}

impl Table {
    fn set(&mut self, name: &str, master: NodeId) {
        if !self.usable.contains(&master) {
            return;
        }
        let host = self.hosts.entry(name.to_owned()).or_insert(Host {
            master,
            earlier: BTreeSet::new(),
            asked: Instant::now(),
        });
        if host.master != master {
            host.earlier.insert(host.master);
            host.master = master;
        }
        if SENTINEL_HOSTS_MAX.is_exceeded(self.hosts.len()) {
            let oldest = self.hosts.iter().min_by_key(|(_, host)| host.asked);
            if let Some(oldest) = oldest.map(|(name, _)| name.clone()) {
                self.hosts.remove(&oldest);
            }
        }
    }
}

impl HostMasters {
    /// The host's master in this table. An `offer` replaces it, since a client has been given that.
    pub(crate) fn vote(&self, host: &str, offer: Option<NodeId>) -> Option<NodeId> {
        let mut table = self.0.lock();
        if let Some(master) = offer {
            table.set(host, master);
        }
        let host = table.hosts.get_mut(host)?;
        host.asked = Instant::now();
        Some(host.master)
    }

    /// The host's master among the `usable` nodes, by the tables of all linked nodes. `None` if no node is usable.
    pub(crate) async fn agree(
        &self,
        host: &str,
        usable: &BTreeSet<NodeId>,
        router: &Router,
    ) -> Option<NodeId> {
        let answers = ask(router, router.linked(), host, None).await;
        let votes = answers.values().flatten().copied().collect();
        let master = self.decide(host, usable, votes)?;
        let unaware: Vec<NodeId> = answers
            .iter()
            .filter(|(_, vote)| **vote != Some(master))
            .map(|(&id, _)| id)
            .collect();
        ask(router, unaware, host, Some(master)).await;
        Some(master)
    }

    fn decide(&self, host: &str, usable: &BTreeSet<NodeId>, mut votes: Vec<NodeId>) -> Option<NodeId> {
        votes.extend(self.vote(host, None));
        let master = choose(host, usable, &votes)?;
        // Also if the old master's link has only just broken: when that is back, the client must not be sent there again.
        self.0.lock().set(host, master);
        Some(master)
    }

    /// Notes that these nodes are `usable` now, and replaces all other masters. Returns the lost node and the new master of each host that
    /// is concerned. `connected` are the hosts of this node's clients, which may have asked a node that keeps no table.
    #[must_use]
    pub fn change(
        &self,
        usable: &BTreeSet<NodeId>,
        connected: &BTreeSet<String>,
    ) -> BTreeMap<String, (NodeId, NodeId)> {
        let mut table = self.0.lock();
        let before = std::mem::replace(&mut table.usable, usable.clone());
        let mut switches = BTreeMap::new();
        for name in connected.iter().filter(|name| !table.hosts.contains_key(*name)) {
            let lost = choose(name, &before, &[]).filter(|id| !usable.contains(id));
            if let Some(switch) = lost.zip(choose(name, usable, &[])) {
                switches.insert(name.clone(), switch);
            }
        }
        for (name, host) in &mut table.hosts {
            let lost = std::iter::once(&host.master)
                .chain(&host.earlier)
                .copied()
                .find(|id| !usable.contains(id));
            if let Some((lost, master)) = lost.zip(choose(name, usable, &[host.master])) {
                host.master = master;
                host.earlier.clear();
                switches.insert(name.clone(), (lost, master));
            }
        }
        switches
    }
}

/// The votes of those nodes that answer.
async fn ask(
    router: &Router,
    nodes: Vec<NodeId>,
    host: &str,
    offer: Option<NodeId>,
) -> BTreeMap<NodeId, Option<NodeId>> {
    let request = PeerRequest::HostMaster(host.to_owned(), offer);
    let replies = router.ask_nodes(nodes, &request, Instant::now() + TIMEOUT).await;
    let votes = replies.into_iter().filter_map(|(node, reply)| match reply {
        PeerReply::HostMaster(vote) => Some((node, vote)),
        _ => None,
    });
    votes.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: &[NodeId] = &[1, 2, 3];

    fn set(nodes: &[NodeId]) -> BTreeSet<NodeId> {
        nodes.iter().copied().collect()
    }

    fn hosts() -> impl Iterator<Item = String> {
        (0..240).map(|n| format!("10.0.0.{n}"))
    }

    /// An empty table, and a host whose hash prefers node 1, and then node 2.
    fn table() -> (HostMasters, String) {
        let fits = |host: &String| {
            choose(host, &set(ALL), &[]) == Some(1) && choose(host, &set(&[2, 3]), &[]) == Some(2)
        };
        let table = HostMasters::default();
        assert_eq!(switch(&table, ALL), None);
        (table, hosts().find(fits).expect("one of six hosts fits"))
    }

    fn switch(table: &HostMasters, usable: &[NodeId]) -> Option<(NodeId, NodeId)> {
        table.change(&set(usable), &BTreeSet::new()).into_values().next()
    }

    #[test]
    fn a_host_keeps_its_master_until_that_is_lost() {
        let (table, host) = table();
        let named = |usable: &[NodeId]| table.decide(&host, &set(usable), Vec::new());
        assert_eq!(named(ALL), Some(1));
        assert_eq!(named(&[2, 3]), Some(2), "the link has just broken");
        assert_eq!(named(ALL), Some(2), "the node has restarted at once");
        assert_eq!(switch(&table, &[2, 3]), Some((1, 2)));
        for usable in [ALL, &[1, 2], &[1, 2, 3, 4, 5]] {
            assert_eq!((switch(&table, usable), named(usable)), (None, Some(2)));
        }
        assert_eq!(switch(&table, &[1, 3]), Some((2, 1)));
        assert_eq!(named(&[]), None);
    }

    #[test]
    fn a_node_that_was_frozen_is_outvoted_and_still_tells_of_the_master_that_it_has_named() {
        let (table, host) = table();
        assert_eq!(table.vote(&host, Some(1)), Some(1));
        assert_eq!(table.decide(&host, &set(ALL), vec![3, 3]), Some(3));
        assert_eq!(switch(&table, &[2, 3]), Some((1, 3)));
    }

    #[test]
    fn new_hosts_are_spread() {
        for &node in ALL {
            assert!(
                hosts()
                    .filter(|host| choose(host, &set(ALL), &[]) == Some(node))
                    .count()
                    > 40
            );
        }
    }

    #[test]
    fn the_table_is_bounded() {
        let (table, _) = table();
        for n in 0..=SENTINEL_HOSTS_MAX.get() {
            table.vote(&n.to_string(), Some(1));
        }
        assert_eq!(table.0.lock().hosts.len(), SENTINEL_HOSTS_MAX.get());
        SENTINEL_HOSTS_MAX.assert_reached();
    }
}
