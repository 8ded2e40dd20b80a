//! Decides whether a node with an empty data directory belongs to the cluster of a peer.
//!
//! Two nodes with data compare their cluster ids. An empty node has none, and neither a node id nor a layout tells clusters apart: most have
//! the nodes 1 to 3 and the default name. Being dialled proves nothing either, since a cluster keeps dialling the address of a node that
//! is down, whatever runs there now. So the empty node goes by its config:
//!
//! - If either node has a `token`, both must have the same.
//! - Otherwise the peer must have most of the configured nodes at their configured addresses. Not all, because nodes move, and the other
//!   nodes' files needn't be edited then.
//!
//! Both nodes have both affiliations, so they come to the same result, and neither counts a link that the other refuses.

use std::collections::BTreeMap;
use std::io;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::greeting;
use super::link::Links;
use super::process_ids::Process;
use super::wire::Hello;
use quorate_base::{Mutant, NodeId, mutant};
use quorate_host::Stream;

/// Only the nodes with the lowest ids are compared, so that an introduction fits into [`greeting::HELLO_BYTES_MAX`].
const NODES_MAX: usize = 128;

/// A short stand-in for a peer address.
#[must_use]
pub fn address_hash(address: &str) -> u64 {
    xxh3_64(address.to_ascii_lowercase().as_bytes())
}

fn hashes<'a>(nodes: impl Iterator<Item = (NodeId, &'a str)>) -> BTreeMap<NodeId, u64> {
    let first = nodes.take(NODES_MAX);
    first
        .map(|(node, address)| (node, address_hash(address)))
        .collect()
}

/// What tells a node's cluster from others, apart from the cluster's id.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Affiliation {
    /// Empty if the config has none.
    pub token: String,
    /// The peer addresses of all nodes, by the config and by the cluster map.
    configured: BTreeMap<NodeId, u64>,
    mapped: BTreeMap<NodeId, u64>,
}

impl Affiliation {
    /// The hashes of all addresses.
    pub fn addresses(&self) -> impl Iterator<Item = u64> {
        self.configured.values().chain(self.mapped.values()).copied()
    }

    /// Checks that this node's config describes the cluster of `peer`. `reached` is the one of the two that the other has dialled: its
    /// address has led to it, so it matches even if the two spell it differently.
    ///
    /// # Errors
    /// What differs, in words.
    pub fn recognise(
        &self,
        theirs: &Affiliation,
        peer: NodeId,
        reached: Option<NodeId>,
    ) -> Result<(), &'static str> {
        if mutant::is(Mutant::EmptyNodeTrustsAnyPeer) {
            return Ok(());
        }
        if self.token != theirs.token {
            return Err("their configs have different values of `token`");
        }
        let compared = self.configured.iter().filter_map(|(node, address)| {
            let known = [theirs.configured.get(node), theirs.mapped.get(node)];
            let is_same = known.contains(&Some(address)) || reached == Some(*node);
            (known != [None, None]).then_some((*node, is_same))
        });
        let (same, different): (Vec<_>, Vec<_>) = compared.partition(|(_, is_same)| *is_same);
        // In a tie, a config that names the peer counts for more than a peer that knows this node's address.
        let names_peer = same.contains(&(peer, true));
        if !self.token.is_empty() || same.len() + usize::from(names_peer) > different.len() {
            return Ok(());
        }
        Err("they disagree on the peer addresses of most nodes")
    }
}

/// The last message of the handshake, in both directions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Introduction {
    affiliation: Affiliation,
    /// The cluster that an empty node has already recognised; see [`Links::trust`].
    trusted: Option<u128>,
    /// The node that the sender has dialled.
    dialled: Option<NodeId>,
    pub process: Process,
    /// The id of the process that the sender is linked with under the receiver's node id.
    pub linked: Option<u64>,
}

/// Checks that `node` recognises `peer`, unless both have the same cluster id.
fn vet(node: (&Hello, &Introduction), peer: (&Hello, &Introduction)) -> Result<(), &'static str> {
    let ((hello, own), (peer, theirs)) = (node, peer);
    let cluster_id = hello.cluster_id.or(own.trusted);
    if cluster_id.is_some() && cluster_id == peer.cluster_id {
        return Ok(());
    }
    let reached = own.dialled.filter(|node| *node == peer.node);
    let reached = reached.or(theirs.dialled.filter(|node| *node == hello.node));
    own.affiliation.recognise(&theirs.affiliation, peer.node, reached)
}

fn refusal(peer: NodeId, why: &str) -> io::Error {
    let text = format!(
        "this node and a node with the id {peer} are taken for parts of different clusters, because {why}. If they belong together, \
         correct the config"
    );
    io::Error::new(io::ErrorKind::InvalidData, text)
}

impl Links {
    /// Sets the `token` of the config. To be called before the links start.
    pub fn set_token(&self, token: &str) {
        token.clone_into(&mut self.inner.token.lock());
    }

    /// Lets this node link with a cluster that the layer above has recognised as its own.
    pub fn trust(&self, cluster_id: u128) {
        *self.inner.trusted.lock() = Some(cluster_id);
    }

    #[must_use]
    pub fn affiliation(&self) -> Affiliation {
        let configured = self.inner.options.peers.iter();
        let mapped = hashes(self.inner.peers.lock().all());
        Affiliation {
            token: self.inner.token.lock().clone(),
            configured: hashes(configured.map(|(node, address)| (*node, address.as_str()))),
            mapped,
        }
    }

    /// Ends the handshake. Returns the peer's process.
    ///
    /// # Errors
    /// The peer belongs to another cluster, or one of the two nodes runs twice.
    pub(super) async fn vet_peer(
        &self,
        stream: &mut Stream,
        (mine, theirs): (&Hello, &Hello),
        dialled: Option<NodeId>,
    ) -> io::Result<Process> {
        let peer = theirs.node;
        let own = Introduction {
            affiliation: self.affiliation(),
            trusted: *self.inner.trusted.lock(),
            dialled,
            process: self.inner.copies.process.clone(),
            linked: self.process_of(peer).map(|process| process.id),
        };
        let other = greeting::swap(stream, &own).await?;
        // A node with data can't judge an empty one, which knows only its config. It judges one of another cluster, though: only if its
        // config describes that cluster, may its own data directory be the wrong one (`PeerHello::foreign`).
        if mine.cluster_id.is_none() || theirs.cluster_id.is_some() {
            vet((mine, &own), (theirs, &other)).map_err(|why| refusal(peer, why))?;
        }
        if theirs.cluster_id.is_none() {
            vet((theirs, &other), (mine, &own)).map_err(|why| refusal(peer, why))?;
        }
        if !mine.is_foreign_to(theirs) && self.knows(peer) {
            self.refuse_copies(peer, &own, &other)?;
        }
        Ok(other.process)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::codec;

    /// Each letter is the address of a node, from node 1 on. A space stands for no node.
    fn of(token: &str, configured: &str, mapped: &str) -> Affiliation {
        let nodes = |letters: &str| {
            let all = (1..).zip(letters.chars()).filter(|(_, letter)| *letter != ' ');
            all.map(|(node, letter)| (node, address_hash(&letter.to_string())))
                .collect()
        };
        Affiliation {
            token: token.into(),
            configured: nodes(configured),
            mapped: nodes(mapped),
        }
    }

    #[test]
    fn an_empty_node_needs_the_same_token_or_most_addresses() {
        // Node 1 has dialled the empty node.
        for (empty, (token, config), cluster, belongs) in [
            (3, ("", "abc"), of("", "ABC", "abc"), true),
            (3, ("", "xyc"), of("", "abc", "abc"), false),
            (3, ("", "xbc"), of("", "abc", "abc"), true),
            (3, ("", "xyc"), of("", "abc", "xyc"), true),
            (3, ("", "ayz"), of("", "abc", "abc"), true),
            (3, ("", "xbc"), of("", "a cd", "a cd"), false),
            (2, ("", "xb"), of("", "ab", "ab"), false),
            (3, ("t", "xyc"), of("t", "abc", "abc"), true),
            (3, ("t", "abc"), of("u", "abc", "abc"), false),
            (3, ("t", "abc"), of("", "abc", "abc"), false),
            (3, ("", "abc"), of("t", "abc", "abc"), false),
        ] {
            let verdict = of(token, config, config).recognise(&cluster, 1, Some(empty));
            assert_eq!(verdict.is_ok(), belongs, "{token} {config} {cluster:?}");
        }
        let moved = of("", "xb", "xb").recognise(&of("", "ab", "ab"), 2, Some(2));
        assert_eq!(moved, Ok(()), "the first of two nodes has a new address");
    }

    #[test]
    fn introductions_are_encoded_as_in_wire_version_20_and_fit_into_a_handshake() {
        let mut introduction = Introduction {
            affiliation: Affiliation {
                token: "t".into(),
                configured: [(1, 7)].into(),
                mapped: [(2, 8)].into(),
            },
            trusted: None,
            dialled: Some(2),
            process: Process {
                id: 9,
                address: "a".into(),
            },
            linked: Some(5),
        };
        let bytes = |introduction: &Introduction| codec::encode(introduction).expect("it can be encoded");
        assert_eq!(
            bytes(&introduction),
            [1, b't', 1, 1, 7, 1, 2, 8, 0, 1, 2, 9, 1, b'a', 1, 5]
        );
        let many = hashes((1000..2000).map(|node| (node, "a")));
        introduction.affiliation = Affiliation {
            token: "t".repeat(128),
            configured: many.clone(),
            mapped: many,
        };
        introduction.process.address = "a".repeat(260);
        assert!(bytes(&introduction).len() < greeting::HELLO_BYTES_MAX);
        assert_eq!(address_hash(""), 0x2d06_8005_38d3_94c2);
    }
}
