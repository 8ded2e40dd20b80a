//! Answers newcomers at this node's peer port, with the help of the first coordinator's leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::claims::MembershipClaim;
use super::error::JoinError;
use super::remembered::{Joined, section_of};
use super::{Answer, Request, UNKNOWN};
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::payloads::{Admission, Applicant, NotAdmitted};
use crate::rpc::router::Router;
use quorate_base::bounds::CALLERS_MAX;
use quorate_base::{GroupId, Mutant, NodeId, codec, mutant};
use quorate_config::Config;
use quorate_machine::map::{ClusterMap, Member};
use quorate_raft::{Admit, Links};

/// How long to look for the leader. The newcomer waits for longer.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The nodes that have joined later, and have called a starting node that has seen no map. Its config file doesn't name them. Without a
/// link to them, nodes of that file which have all lost their data would begin a new, empty cluster.
#[derive(Clone, Default)]
pub(crate) struct Callers(Arc<Mutex<Calls>>);

#[derive(Default)]
struct Calls {
    /// The nodes that have announced themselves, with the ids of their clusters.
    members: BTreeMap<NodeId, (u128, Member)>,
    /// The last claim on this node, and when it came.
    claim: Option<(MembershipClaim, Instant)>,
    /// The sender of a claim that would be for this node if it had that token.
    other_token: Option<(String, String)>,
}

impl Callers {
    /// Links with such nodes from now on, until [`answers`] takes over. `last` is the map with which this node starts.
    #[must_use]
    pub(crate) fn listen(links: &Links, last: &ClusterMap, config: &Arc<Config>, me: NodeId) -> Callers {
        let callers = Callers::default();
        if last.epoch > 0 {
            return callers;
        }
        let (all, dialling, founders) = (callers.clone(), links.clone(), last.nodes.clone());
        let config = Arc::clone(config);
        links.admit_newcomers(Arc::new(move |request: Bytes| {
            let mut calls = all.0.lock();
            let claimant = calls.claim.as_ref().map(|(claim, _)| claim.cluster_id);
            if let Some(claim) = MembershipClaim::decode(&request) {
                if claim.is_for_founder(&config, me, &dialling.affiliation()) {
                    dialling.trust(claim.cluster_id);
                    calls.claim = Some((claim, Instant::now()));
                } else if let Some(token) = claim.other_token(&config, me) {
                    calls.other_token = Some((claim.sender.clone(), token.to_owned()));
                }
            } else if let Ok(request) = Request::decode(&request)
                // Nodes announce themselves at the addresses of all members. Only a claim tells a lone node that it is meant as the founder.
                && (founders.len() > 1 || claimant == request.home.map(|(cluster_id, _)| cluster_id))
                && note_caller(&mut calls.members, &founders, request)
            {
                let called = calls.members.iter().map(|(node, (_, member))| (node, member));
                let members = founders.iter().chain(called);
                dialling.set_peers(
                    members
                        .map(|(node, member)| (*node, member.peer.clone()))
                        .collect(),
                );
            }
            std::future::ready(Bytes::new()).boxed()
        }));
        callers
    }

    pub(crate) fn has_any(&self) -> bool {
        !self.0.lock().members.is_empty()
    }

    /// When this node was last claimed, and from which address.
    pub(crate) fn last_claim(&self) -> Option<(Instant, String)> {
        let calls = self.0.lock();
        calls
            .claim
            .as_ref()
            .map(|(claim, at)| (*at, claim.sender.clone()))
    }

    /// Fails if a cluster has called this node as its first one, but has another token.
    pub(crate) fn check_token(&self) -> Result<(), JoinError> {
        let other = self.0.lock().other_token.clone();
        other.map_or(Ok(()), |(address, token)| {
            Err(JoinError::Claimed { address, token })
        })
    }

    /// Adds those of this cluster to a map, so that they are asked for the newest one.
    pub(crate) fn add_to(&self, map: &mut ClusterMap, cluster_id: u128) {
        let all = self.0.lock().members.clone().into_iter();
        let ours = all.filter(|(_, (id, _))| *id == cluster_id);
        map.nodes.extend(ours.map(|(node, (_, member))| (node, member)));
    }
}

/// Adds the sender of a request to `all`, if it is a node that has joined later and there is room. Returns whether it did.
fn note_caller(
    all: &mut BTreeMap<NodeId, (u128, Member)>,
    founders: &BTreeMap<NodeId, Member>,
    request: Request,
) -> bool {
    let (Some((cluster_id, node)), member) = (request.home, request.member) else {
        return false;
    };
    let is_noted = member.nonce != 0
        && !founders.contains_key(&node)
        && !CALLERS_MAX.is_reached(all.len())
        && section_of(node, &member).is_ok();
    if is_noted {
        all.insert(node, (cluster_id, member));
    }
    is_noted
}

/// The function that answers newcomers. It passes on the `claims` that concern this node.
pub(crate) fn answers(
    config: Arc<Config>,
    cluster_id: u128,
    router: Router,
    links: Links,
    claims: mpsc::Sender<MembershipClaim>,
) -> Admit {
    let affiliation = links.affiliation();
    Arc::new(move |request: Bytes| {
        if let Some(claim) = MembershipClaim::decode(&request) {
            if router.map().get().nodes.len() == 1 {
                claim.ask_sender(cluster_id, &links);
            }
            if claim.concerns(cluster_id, &router.map().get())
                && claim.is_for_founder(&config, router.me(), &affiliation)
            {
                // One is enough.
                drop(claims.try_send(claim));
            }
            return std::future::ready(Bytes::new()).boxed();
        }
        let (config, router) = (Arc::clone(&config), router.clone());
        async move {
            let answer = answer(&request, &config, cluster_id, &router).await;
            codec::encode(&answer).map_or_else(
                |e| {
                    tracing::error!("cannot encode the reply to a joining node: {e}");
                    Bytes::new()
                },
                Bytes::from,
            )
        }
        .boxed()
    })
}

async fn answer(request: &[u8], config: &Config, cluster_id: u128, router: &Router) -> Answer {
    let request = match Request::decode(request) {
        Ok(request) => request,
        Err(e) => return Answer::Refused(NotAdmitted::Unusable(e.to_string())),
    };
    if !request.token.is_empty() && request.token != config.cluster.token {
        return Answer::Refused(NotAdmitted::Token);
    }
    if let Some(why) = objection(&request, &config.cluster.name, cluster_id) {
        return Answer::Refused(why);
    }
    if request.home.is_none() && config.creates_alone() && !mutant::is(Mutant::CreatorAdmitsNodes) {
        let why = "it began alone, and would create a second cluster if it lost its disk. Restart it with --existing or \
                   QUORATE_EXISTING=true, and then start this node again";
        return Answer::Refused(NotAdmitted::Unusable(why.into()));
    }
    let admitted = |node, map| {
        Answer::Admitted(Box::new(Joined {
            node,
            cluster_id,
            settings: config.shared(),
            map,
        }))
    };
    let kind = match request.home {
        Some((UNKNOWN, node)) if request.member.nonce == 0 => {
            let map = ClusterMap::clone(&router.map().get());
            return obstacle(&map, node).map_or_else(|| admitted(node, map), Answer::Refused);
        }
        Some((UNKNOWN, _)) => PeerRequest::Readmit,
        _ => PeerRequest::Admit,
    };
    let applicant = Applicant {
        known: request.home.map(|(_, node)| node),
        member: Member {
            leaves: false,
            ..request.member
        },
    };
    let ask = kind(Box::new(applicant));
    let limit = Instant::now() + TIMEOUT;
    match router.ask(GroupId::Coordinator(0), &ask, limit).await {
        Ok(PeerReply::Admission(Admission::Admitted(node, map))) => admitted(node, *map),
        Ok(PeerReply::Admission(Admission::Refused(why))) => Answer::Refused(why),
        Ok(other) => Answer::Refused(NotAdmitted::Later(format!("unexpected answer {other:?}"))),
        Err(e) => Answer::Refused(NotAdmitted::Later(e.to_string())),
    }
}

/// What this node itself has against a request.
fn objection(request: &Request, name: &str, cluster_id: u128) -> Option<NotAdmitted> {
    if request.name.as_ref().is_some_and(|wanted| wanted != name) {
        return Some(NotAdmitted::Name(name.into()));
    }
    if request
        .home
        .is_some_and(|(cluster, _)| cluster != UNKNOWN && cluster != cluster_id)
    {
        return Some(NotAdmitted::Foreign);
    }
    if request.home.is_none() && request.member.nonce == 0 {
        return Some(NotAdmitted::Unusable("the join request has no nonce".into()));
    }
    section_of(1, &request.member).err().map(NotAdmitted::Unusable)
}

/// Why a node of the cluster's config file may not come back without its data. A map that isn't the newest will do, since a removal is for
/// good, and so is the way by which a node got its id.
fn obstacle(map: &ClusterMap, node: NodeId) -> Option<NotAdmitted> {
    match map.nodes.get(&node) {
        _ if map.removed.contains(&node) => {
            Some(NotAdmitted::Removed(node, map.removed_at.get(&node).copied()))
        }
        Some(member) if member.nonce != 0 => Some(NotAdmitted::Taken(node)),
        Some(_) if map.epoch > 0 => None,
        _ => Some(NotAdmitted::Later(
            "the other nodes have not connected to it yet".into(),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_of_other_clusters_and_unusable_addresses_are_refused() {
        let at = |peer: &str| Member {
            peer: peer.into(),
            client: "[::1]:1".into(),
            admin: "db4:2".into(),
            nonce: 7,
            ..Member::default()
        };
        let request = |name: Option<&str>, home, peer| Request {
            name: name.map(String::from),
            home,
            member: at(peer),
            token: String::new(),
        };
        let object = |request| objection(&request, "shop", 9);
        assert_eq!(object(request(None, None, "db4:3")), None);
        assert_eq!(object(request(Some("shop"), Some((9, 4)), "db4:3")), None);
        let named = object(request(Some("web"), None, "db4:3"));
        assert_eq!(named, Some(NotAdmitted::Name("shop".into())));
        let foreign = object(request(None, Some((8, 4)), "db4:3"));
        assert_eq!(foreign, Some(NotAdmitted::Foreign));
        let unusable = object(request(None, None, "nowhere"));
        assert!(matches!(unusable, Some(NotAdmitted::Unusable(_))));
        assert_eq!(object(request(None, Some((UNKNOWN, 4)), "db4:3")), None);
    }

    #[test]
    fn an_empty_directory_can_only_be_that_of_a_first_node() {
        let node = |nonce| Member {
            nonce,
            ..Member::default()
        };
        let map = ClusterMap {
            nodes: [(1, node(0)), (4, node(7))].into(),
            removed: [3].into(),
            removed_at: [(3, 70)].into(),
            ..ClusterMap::default()
        };
        assert!(matches!(obstacle(&map, 1), Some(NotAdmitted::Later(_))));
        assert_eq!(
            obstacle(
                &ClusterMap {
                    epoch: 1,
                    ..map.clone()
                },
                1
            ),
            None
        );
        assert_eq!(obstacle(&map, 3), Some(NotAdmitted::Removed(3, Some(70))));
        assert_eq!(obstacle(&map, 4), Some(NotAdmitted::Taken(4)));
    }

    #[test]
    fn a_starting_node_takes_note_of_a_limited_number_of_callers() {
        let mut all = BTreeMap::new();
        for node in 1..=CALLERS_MAX.get_u64() + 1 {
            let member = Member {
                peer: "db4:3".into(),
                client: "db4:1".into(),
                admin: "db4:2".into(),
                nonce: 7,
                ..Member::default()
            };
            let request = Request {
                name: None,
                home: Some((9, node)),
                member,
                token: String::new(),
            };
            let is_noted = note_caller(&mut all, &BTreeMap::new(), request);
            assert_eq!(is_noted, node <= CALLERS_MAX.get_u64());
        }
        assert_eq!(all.len(), CALLERS_MAX.get());
        CALLERS_MAX.assert_reached();
    }
}
