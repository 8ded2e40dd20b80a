//! Which other nodes there are, and at which addresses. Both may change while this node runs.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::link::Links;
use quorate_base::NodeId;

/// An address of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Peer {
    pub address: String,
    /// Each address gets another number, also one that the node had before. So the task that dials it knows whether it is still wanted, and
    /// no node is dialled by two tasks, which would replace each other's links for ever.
    number: u64,
}

#[derive(Debug)]
pub(super) struct Peers {
    all: BTreeMap<NodeId, Peer>,
    next: u64,
    /// Whether the peers are being dialled.
    is_dialling: bool,
}

/// The difference between two lists of peers.
#[derive(Debug, Default, PartialEq, Eq)]
struct Changed {
    /// Nodes that were removed or have another address.
    old: Vec<NodeId>,
    /// Nodes that were added or have another address.
    new: Vec<(NodeId, Peer)>,
}

impl Peers {
    pub(crate) fn new(addresses: &BTreeMap<NodeId, String>) -> Peers {
        let mut peers = Peers {
            all: BTreeMap::new(),
            next: 0,
            is_dialling: false,
        };
        peers.replace(addresses.clone());
        peers
    }

    fn replace(&mut self, addresses: BTreeMap<NodeId, String>) -> Changed {
        let mut changed = Changed::default();
        self.all.retain(|node, peer| {
            let stays = addresses.get(node) == Some(&peer.address);
            if !stays {
                changed.old.push(*node);
            }
            stays
        });
        for (node, address) in addresses {
            if let Entry::Vacant(place) = self.all.entry(node) {
                let number = self.next;
                self.next += 1;
                let peer = place.insert(Peer { address, number });
                changed.new.push((node, peer.clone()));
            }
        }
        changed
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = (NodeId, &str)> {
        self.all.iter().map(|(&node, peer)| (node, peer.address.as_str()))
    }
}

impl Links {
    /// Sets the addresses of all nodes; this one may be among them. New nodes are dialled. Links to nodes that have another address end.
    /// Those to removed nodes last for a while, because these nodes still have to answer their clients, but can't be made again.
    pub fn set_peers(&self, addresses: BTreeMap<NodeId, String>) {
        let (changed, is_dialling) = {
            let mut peers = self.inner.peers.lock();
            (peers.replace(addresses), peers.is_dialling)
        };
        for node in &changed.old {
            self.inner.troubles.lock().remove(node);
            self.leave_later(*node);
        }
        for (node, _) in &changed.new {
            self.inner.conns.write().remove(node);
        }
        self.inner.hellos.send_if_modified(|hellos| {
            let (before, peers) = (hellos.len(), self.inner.peers.lock());
            hellos.retain(|node, _| peers.all.contains_key(node));
            hellos.len() != before
        });
        if is_dialling {
            self.reach(changed.new);
        }
    }

    /// Starts dialling the peers, and those that are added later.
    pub(super) fn begin_to_dial(&self) {
        let all = {
            let mut peers = self.inner.peers.lock();
            peers.is_dialling = true;
            let all = peers.all.iter().map(|(&node, peer)| (node, peer.clone()));
            all.collect()
        };
        self.reach(all);
    }

    fn reach(&self, peers: Vec<(NodeId, Peer)>) {
        let me = self.inner.options.node;
        for (node, peer) in peers.into_iter().filter(|(node, _)| *node != me) {
            if node > me && self.inner.options.network.has_detours() {
                quorate_host::spawn(self.clone().choose_paths(node, peer.clone()));
            }
            let links = self.clone();
            quorate_host::spawn(async move {
                if node > me {
                    links.dial(node, peer).await;
                } else {
                    links.knock(node, peer).await;
                }
            });
        }
    }

    /// Whether the node belongs to the cluster.
    pub(super) fn knows(&self, node: NodeId) -> bool {
        self.inner.peers.lock().all.contains_key(&node)
    }

    pub(super) fn address_of(&self, node: NodeId) -> Option<String> {
        Some(self.inner.peers.lock().all.get(&node)?.address.clone())
    }

    /// Whether this is still the node's address.
    pub(super) fn is_current(&self, node: NodeId, peer: &Peer) -> bool {
        self.inner.peers.lock().all.get(&node) == Some(peer)
    }
}

#[cfg(test)]
mod tests {

    use std::time::Duration;

    use tokio::net::TcpListener;

    use super::*;

    use quorate_host::Listener;

    fn addresses(all: &[(NodeId, &str)]) -> BTreeMap<NodeId, String> {
        all.iter()
            .map(|&(node, address)| (node, address.into()))
            .collect()
    }

    #[test]
    fn only_peers_that_are_new_or_have_moved_are_dialled() {
        let mut peers = Peers::new(&addresses(&[(1, "a"), (2, "b"), (3, "c")]));
        let changed = peers.replace(addresses(&[(1, "a"), (3, "d"), (4, "e")]));
        let new: Vec<NodeId> = changed.new.iter().map(|(node, _)| *node).collect();
        assert_eq!((changed.old, new), (vec![2, 3], vec![3, 4]));
        assert_eq!(peers.all().nth(1), Some((3, "d")));
        let moved = changed.new[0].1.clone();
        peers.replace(addresses(&[]));
        let back = peers.replace(addresses(&[(3, "d")])).new.remove(0).1;
        assert_eq!(back.address, moved.address);
        assert_ne!(back, moved, "the task that dialled it before ends");
    }

    fn links(node: NodeId, peers: &BTreeMap<NodeId, String>, listener: TcpListener) -> Links {
        let links = Links::for_test(node, peers, 1);
        links.start(Listener::Tcp(listener));
        links
    }

    async fn until(links: &Links, linked: &[NodeId]) {
        let mut changes = links.watch();
        let there = changes.wait_for(|()| links.connected() == linked);
        let there = tokio::time::timeout(Duration::from_secs(20), there).await;
        there
            .expect("nodes on this machine link")
            .expect("the links live");
    }

    #[tokio::test]
    async fn peers_are_linked_and_removed_while_the_node_runs() {
        let [one, two] = [
            TcpListener::bind("127.0.0.1:0").await.expect("a free port"),
            TcpListener::bind("127.0.0.1:0").await.expect("a free port"),
        ];
        let address = |listener: &TcpListener| listener.local_addr().expect("an address").to_string();
        let both = BTreeMap::from([(1, address(&one)), (2, address(&two))]);
        let alone = BTreeMap::from([(1, address(&one))]);
        let second = links(2, &both, two);
        let first = links(1, &alone, one);
        assert!(first.missing().is_empty());
        first.set_peers(both.clone());
        until(&first, &[2]).await;
        until(&second, &[1]).await;
        first.set_peers(alone);
        assert!(first.missing().is_empty() && first.hellos().borrow().is_empty());
        assert_eq!(first.connected(), [2], "it still has to answer its clients");
        first.set_peers(both);
        assert!(first.connected().is_empty(), "it is dialled anew");
        until(&first, &[2]).await;
    }
}
