//! Lets a cluster that has grown from one node claim that node back.
//!
//! The node's config names no other. So if it starts with an empty directory while the others are down, it can't know of them, and creates a
//! new cluster. Whenever the others miss it, they therefore tell its address that it is theirs. `start/claimed.rs` has what follows.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::newcomer::CALL_EVERY;
use crate::rpc::router::Router;
use quorate_base::{NodeId, codec};
use quorate_config::Config;
use quorate_host::Network;
use quorate_machine::map::ClusterMap;
use quorate_raft::ask_as_newcomer;

/// A [`Request`](super::Request) begins with 0 or 1, so nodes of 0.2.0 refuse a claim as malformed.
const MARK: u8 = 2;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Claim {
    mark: u8,
    cluster_id: u128,
    pub(super) layout: String,
    /// The peer addresses of the claimed node and of the sender, by the sender's map.
    address: String,
    pub sender: String,
}

impl Claim {
    pub(super) fn decode(message: &[u8]) -> Option<Claim> {
        codec::decode(message)
            .ok()
            .filter(|claim: &Claim| claim.mark == MARK)
    }

    /// Whether the cluster with this map has taken the place of the claimed node. One that has ever had a second node was made on purpose,
    /// for example by `quorate recover`.
    pub(super) fn concerns(&self, cluster_id: u128, layout: &str, map: &ClusterMap) -> bool {
        self.cluster_id != cluster_id
            && self.layout == layout
            && map.removed.is_empty()
            && map.nodes.len() == 1
            && map
                .nodes
                .values()
                .all(|me| me.peer.eq_ignore_ascii_case(&self.address))
    }
}

/// Claims the cluster's only founder whenever there is no link to it. Ends if there is no such other node.
pub(crate) async fn keep_claiming(
    network: Arc<dyn Network>,
    config: Arc<Config>,
    cluster_id: u128,
    router: Router,
) {
    let Some(founder) = config.shared().only_founder().filter(|&id| id != router.me()) else {
        return;
    };
    let address_of = |id: NodeId| Some(router.map().get().nodes.get(&id)?.peer.clone());
    while let Some((address, sender)) = address_of(founder).zip(address_of(router.me())) {
        if !router.linked().contains(&founder) {
            let claim = Claim {
                mark: MARK,
                cluster_id,
                layout: config.layout(),
                address,
                sender,
            };
            if let Ok(message) = codec::encode(&claim) {
                // Usually the node is just down, and a claim has no answer.
                drop(ask_as_newcomer(network.as_ref(), &claim.address, &message).await);
            }
        }
        tokio::time::sleep(2 * CALL_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_machine::map::Member;

    #[test]
    fn only_a_node_that_has_always_been_alone_at_the_claimed_address_gives_way() {
        let claim = Claim::decode(b"\x02\x07\x01L\x03a:1\x03b:1").expect("the bytes of wire version 19");
        let at = |peers: &[&str]| {
            let members = peers.iter().map(|&peer| Member {
                peer: peer.into(),
                ..Member::default()
            });
            ClusterMap {
                nodes: (1..).zip(members).collect(),
                ..ClusterMap::default()
            }
        };
        assert!(claim.concerns(8, "L", &at(&["a:1"])));
        assert!(!claim.concerns(7, "L", &at(&["a:1"])) && !claim.concerns(8, "M", &at(&["a:1"])));
        for map in [
            at(&["c:1"]),
            at(&["a:1", "b:1"]),
            ClusterMap {
                removed: [2].into(),
                ..at(&["a:1"])
            },
        ] {
            assert!(!claim.concerns(8, "L", &map), "{map:?}");
        }
    }
}
