//! Tells the cluster where this node is reached. From the answer the node learns whether it was removed.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared, pending};
use tokio::sync::watch;
use tokio::time::Instant;

use super::StartError;
use crate::control_plane::membership::CALL_EVERY;
use crate::control_plane::membership::newcomer::announce;
use crate::control_plane::membership::remembered::{known_nonce, member_of, with_store};
use crate::rpc::known_map::KnownMap;
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::payloads::{Admission, Applicant};
use crate::rpc::router::Router;
use quorate_base::{GroupId, NodeId};
use quorate_config::{Config, NodeSection};
use quorate_host::Network;
use quorate_machine::map::{ClusterMap, Member};
use quorate_raft::Links;
use quorate_storage::{Identity, Store};

/// How long one try looks for the first coordinator's leader.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The newest cluster map, or the text for a node that was removed or has the id of another one.
pub(crate) type Answer = Shared<BoxFuture<'static, Result<ClusterMap, String>>>;

/// What this node tells the others.
#[derive(Clone)]
pub(crate) struct Announcing {
    network: Arc<dyn Network>,
    links: Links,
    /// The cluster and this node.
    home: (u128, NodeId),
    member: Member,
    /// The others' addresses in the config file. They are newer than the map's if all nodes have moved.
    configured: Vec<String>,
}

impl Announcing {
    /// # Errors
    /// The config doesn't have the node, or the store can't be read.
    pub(crate) async fn new(
        network: Arc<dyn Network>,
        links: &Links,
        config: &Config,
        store: &Store,
        identity: &Identity,
    ) -> Result<Announcing, StartError> {
        let section = config.node(identity.node_id);
        let section = section.map_err(|e| StartError::Raft(e.to_string()))?;
        let nonce = with_store(store, known_nonce).await;
        let nonce = nonce.map_err(|e| StartError::Storage(e.to_string()))?;
        let others = config.nodes.iter().filter(|node| node.id != identity.node_id);
        Ok(Announcing {
            network,
            links: links.clone(),
            configured: others.map(NodeSection::peer_address).collect(),
            home: (identity.cluster_id, identity.node_id),
            member: Member {
                nonce,
                ..member_of(section)
            },
        })
    }

    /// Asks the other nodes of a map until one of them answers.
    pub(crate) fn begin(&self, map: &ClusterMap) -> Answer {
        let others = map.nodes.iter().filter(|(node, _)| **node != self.home.1);
        let mut peers: Vec<String> = others.map(|(_, member)| member.peer.clone()).collect();
        for address in &self.configured {
            if !peers.contains(address) {
                peers.push(address.clone());
            }
        }
        let me = self.clone();
        let asking = async move {
            if peers.is_empty() {
                return pending().await;
            }
            let announced = announce(me.network.as_ref(), &me.links, me.home, &me.member, &peers).await;
            announced.map_err(|refused| refused.to_string())
        };
        let answer = asking.boxed().shared();
        // An emptied first node listens only briefly for callers, so a node that it can't know of calls without a pause.
        if self.member.nonce != 0 {
            quorate_host::spawn(answer.clone().map(drop));
        }
        answer
    }

    /// Tells the first coordinator's leader without the help of another node: there may be none, or none that runs. Never ends, since the
    /// others have to be called all the same, in case they have lost their data.
    async fn tell_leader<T>(&self, router: &Router) -> T {
        let ask = PeerRequest::Admit(Box::new(Applicant {
            known: Some(self.home.1),
            member: self.member.clone(),
        }));
        loop {
            let reply = router
                .ask(GroupId::Coordinator(0), &ask, Instant::now() + TIMEOUT)
                .await;
            if let Ok(PeerReply::Admission(Admission::Admitted(_, newest))) = reply {
                router.map().learn(*newest);
                return pending().await;
            }
            tokio::time::sleep(CALL_EVERY).await;
        }
    }

    /// Waits for an answer, and asks again whenever this node has lost most of the others. Ends the node if it was removed.
    ///
    /// A removed node usually learns of it from the map, since the others keep their links with it for a while. One that was cut off then
    /// gets no new links, and learns of it here.
    pub(crate) async fn run(self, first: Answer, router: Router, fatal: watch::Sender<Option<String>>) {
        let map = router.map();
        let mut answer = tokio::select! {
            biased;
            answer = first => answer,
            never = self.tell_leader(&router) => never,
        };
        loop {
            match answer {
                Ok(newest) => drop(map.learn(newest)),
                Err(removed) => return drop(fatal.send_replace(Some(removed))),
            }
            until_alone(&self.links, map).await;
            answer = self.begin(&map.get()).await;
        }
    }
}

/// Waits until two looks in a row find links with less than half of the other nodes, or with none of those in the cluster's config file.
async fn until_alone(links: &Links, map: &KnownMap) {
    let mut looks = 0;
    while looks < 2 {
        tokio::time::sleep(CALL_EVERY).await;
        let (map, linked, missing) = (map.get(), links.connected(), links.missing());
        let is_founder = |node: &NodeId| map.nodes.get(node).is_some_and(|member| member.nonce == 0);
        let founders = map.nodes.keys().filter(|node| is_founder(node)).count();
        let misses_founders =
            founders > 0 && missing.iter().filter(|peer| is_founder(&peer.node)).count() == founders;
        let is_alone = misses_founders || linked.len() * 2 < map.nodes.len().saturating_sub(1);
        looks = if is_alone { looks + 1 } else { 0 };
    }
}
