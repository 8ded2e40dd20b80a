//! Lets a cluster call a member that has lost its data directory, and whose config names no node that could tell it where it belongs.
//!
//! That happens to the first node of a cluster that has grown, and to a joined node whose seeds were removed. So whenever nodes miss such a
//! member, they tell its address that it is theirs. Another cluster's node may run there by now, so a claim carries evidence, which the
//! receiver checks against its config.
//!
//! | the receiver | what follows |
//! |---|---|
//! | waits for its seeds | it asks the sender too ([`Claimants`]) |
//! | is about to create a cluster | it waits to be refilled instead (`host::Callers`), or ends if only its token differs |
//! | has created one while all others were down | it ends (`start/claimed.rs`) |
//! | is of that cluster, but knows no other node | it asks the sender whether its volume is an old copy (`start/volumes.rs`) |

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::future::pending;
use std::io;
use std::sync::Arc;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::CALL_EVERY;
use super::remembered::{keep_addresses, last_addresses, with_store};
use crate::rpc::router::Router;
use quorate_base::bounds::{CLAIMANTS_MAX, MEMBER_ADDRESSES_MAX};
use quorate_base::{Mutant, NodeId, codec, mutant};
use quorate_config::{Config, NodeSection};
use quorate_host::{Network, look_up};
use quorate_machine::map::ClusterMap;
use quorate_raft::{Affiliation, Links, address_hash, ask_as_newcomer, hear_newcomer};
use quorate_storage::Store;

/// A [`Request`](super::Request) begins with 0 or 1, so this tells a claim from one.
const MARK: u8 = 2;
/// A joined node waits for a claim, so it gets only one in so many rounds. The first node doesn't wait for long.
const ROUNDS_FOR_JOINED: u64 = 5;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct MembershipClaim {
    mark: u8,
    pub(super) cluster_id: u128,
    layout: String,
    /// The peer addresses of the claimed node and of the sender, by the sender's map.
    address: String,
    pub sender: String,
    /// Follows the other fields. `None` if the claim is to the only founder of a cluster without a token.
    #[serde(skip)]
    evidence: Option<Evidence>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Evidence {
    claimed: NodeId,
    sender: NodeId,
    affiliation: Affiliation,
    /// Hashes of the addresses that members have had, and of the sender's own seeds.
    addresses: Vec<u64>,
}

impl MembershipClaim {
    pub(crate) fn decode(message: &[u8]) -> Option<MembershipClaim> {
        let (mut claim, used) = codec::decode_prefix::<MembershipClaim>(message).ok()?;
        if used < message.len() {
            claim.evidence = Some(codec::decode_first(&message[used..]).ok()?);
        }
        Some(claim).filter(|claim| claim.mark == MARK)
    }

    fn encode(&self) -> Option<Vec<u8>> {
        let encoded = match &self.evidence {
            Some(evidence) => codec::encode(&(self, evidence)),
            None => codec::encode(self),
        };
        encoded.ok()
    }

    /// Whether the claim is for this node of a cluster's config file, and comes from the cluster that the file describes.
    pub(super) fn is_for_founder(&self, config: &Config, me: NodeId, mine: &Affiliation) -> bool {
        let is_ours = |evidence: &Evidence| {
            evidence.claimed == me
                && mine
                    .recognise(&evidence.affiliation, evidence.sender, Some(me))
                    .is_ok()
        };
        self.fits(config) && self.evidence.as_ref().map_or(mine.token.is_empty(), is_ours)
    }

    /// The sender's token, if only that keeps the claim from being for this node, which is a cluster by itself. Most likely the node's
    /// machine was set up again, and `quorate init` has drawn a new token.
    pub(super) fn other_token(&self, config: &Config, me: NodeId) -> Option<&str> {
        let (claimed, token) = self
            .evidence
            .as_ref()
            .map_or((me, ""), |it| (it.claimed, &it.affiliation.token));
        let is_here = |node: &NodeSection| node.peer_address().eq_ignore_ascii_case(&self.address);
        let is_meant =
            claimed == me && self.fits(config) && matches!(&config.nodes[..], [only] if is_here(only));
        (is_meant && token != config.cluster.token).then_some(token)
    }

    /// Asks the sender about this node's volume, if both are of the same cluster. Doesn't wait for the answer.
    pub(crate) fn ask_sender(&self, cluster_id: u128, links: &Links) {
        if self.cluster_id == cluster_id && !mutant::is(Mutant::ClaimantsUnasked) {
            let (links, sender) = (links.clone(), self.sender.clone());
            quorate_host::spawn(async move { links.ask_about_volume(sender).await });
        }
    }

    fn fits(&self, config: &Config) -> bool {
        config.layout() == self.layout || config.adapted_to(&self.layout).is_some()
    }

    /// Whether the claim comes from the cluster that a node with this token and these seeds is to join.
    fn is_for_joining(&self, token: &str, seeds: &[String]) -> bool {
        let Some(Evidence {
            affiliation,
            addresses,
            ..
        }) = &self.evidence
        else {
            return false;
        };
        if mutant::is(Mutant::AnyClaimFollowed) {
            return true;
        }
        if !token.is_empty() {
            return affiliation.token == token;
        }
        let known: BTreeSet<u64> = affiliation.addresses().chain(addresses.iter().copied()).collect();
        seeds.iter().any(|seed| known.contains(&address_hash(seed)))
    }

    /// Whether the cluster with this map has taken the place of the claimed node. One that has ever had a second node was made on purpose,
    /// for example by `quorate recover`.
    pub(super) fn concerns(&self, cluster_id: u128, map: &ClusterMap) -> bool {
        self.cluster_id != cluster_id
            && map.removed.is_empty()
            && map.nodes.len() == 1
            && map
                .nodes
                .values()
                .all(|me| me.peer.eq_ignore_ascii_case(&self.address))
    }
}

/// The nodes that have claimed an empty node while it waits for its seeds.
pub(super) struct Claimants<'a> {
    me: &'a NodeSection,
    token: &'a str,
    seeds: &'a [String],
    senders: Mutex<Vec<String>>,
    /// The config, if it names the node as a founder.
    founder: Option<&'a Config>,
}

impl<'a> Claimants<'a> {
    pub(super) fn new(me: &'a NodeSection, token: &'a str, seeds: &'a [String]) -> Claimants<'a> {
        let senders = Mutex::default();
        Claimants {
            me,
            token,
            seeds,
            senders,
            founder: None,
        }
    }

    pub(super) fn of_founder(config: &'a Config, me: &'a NodeSection, seeds: &'a [String]) -> Claimants<'a> {
        Claimants {
            founder: Some(config),
            ..Claimants::new(me, &config.cluster.token, seeds)
        }
    }

    /// The addresses to ask.
    pub(super) fn and_seeds(&self) -> Vec<String> {
        [&self.senders.lock()[..], self.seeds].concat()
    }

    /// Listens at the node's peer port until `asking` has ended.
    pub(super) async fn listen_during<T>(&self, network: &dyn Network, asking: impl Future<Output = T>) -> T {
        let listening = async {
            let Err(e) = self.listen(network).await;
            // The seeds may still answer. Then the start of the node says what is wrong with the port.
            tracing::debug!("cannot listen for the cluster's calls: {e}");
            pending().await
        };
        tokio::select! {
            biased;
            never = listening => never,
            result = asking => result,
        }
    }

    async fn listen(&self, network: &dyn Network) -> io::Result<Infallible> {
        let mut addresses = self.me.addresses().into_iter();
        let (_, address) = addresses
            .find(|(key, _)| *key == "peer")
            .ok_or(io::ErrorKind::NotFound)?;
        let listener = network.bind(look_up(&address).await?[0]).await?;
        let mut calls = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                Some(heard) = calls.next() => {
                    // Peers dial this port too, in vain so far.
                    let message = Result::<bytes::Bytes, io::Error>::ok(heard);
                    if let Some(claim) = message.and_then(|message| MembershipClaim::decode(&message)) {
                        self.note(claim);
                    }
                }
                accepted = listener.accept(), if calls.len() < CLAIMANTS_MAX.normal() => calls.push(hear_newcomer(accepted?.0)),
            }
        }
    }

    fn note(&self, claim: MembershipClaim) {
        let mut senders = self.senders.lock();
        // The only founder of a cluster without a token gets no evidence.
        let is_bare = claim.evidence.is_none() && self.token.is_empty();
        let is_for_founder = is_bare && self.founder.is_some_and(|config| claim.fits(config));
        if claim.address.eq_ignore_ascii_case(&self.me.peer_address())
            && (is_for_founder || claim.is_for_joining(self.token, self.seeds))
            && !senders.contains(&claim.sender)
        {
            if CLAIMANTS_MAX.is_reached(senders.len()) {
                senders.remove(0);
            }
            senders.push(claim.sender);
        }
    }
}

/// Sends this node's claims.
pub(crate) struct Claiming {
    pub network: Arc<dyn Network>,
    pub config: Arc<Config>,
    pub cluster_id: u128,
    pub router: Router,
    pub links: Links,
    pub store: Store,
}

impl Claiming {
    /// Runs as long as the node.
    pub(crate) async fn run(self) {
        let mut addresses = with_store(&self.store, last_addresses).await.unwrap_or_else(|e| {
            tracing::warn!("cannot read the addresses of former members: {e}");
            Vec::new()
        });
        let (me, founders) = (self.router.me(), self.config.founders());
        // Only the founder with the lowest id creates a cluster, and it waits for the other founders by itself.
        let creator = founders.iter().min().filter(|_| !founders.contains(&me));
        for round in 0_u64.. {
            let (map, linked) = (self.router.map().get(), self.router.linked());
            for (node, member) in map
                .nodes
                .iter()
                .filter(|(node, _)| **node != me && !linked.contains(node))
            {
                if creator == Some(node) || member.nonce != 0 && round.is_multiple_of(ROUNDS_FOR_JOINED) {
                    self.claim(*node, &map, &addresses);
                }
            }
            self.remember(&map, &mut addresses);
            tokio::time::sleep(2 * CALL_EVERY).await;
        }
    }

    /// Doesn't wait for the call. A silent machine leaves it unanswered for seconds, and may have returned long before.
    fn claim(&self, node: NodeId, map: &ClusterMap, addresses: &[u64]) {
        let me = self.router.me();
        let (Some(claimed), Some(sender)) = (map.nodes.get(&node), map.nodes.get(&me)) else {
            return;
        };
        let needs_evidence = !self.config.cluster.token.is_empty() || self.config.founders() != [node];
        let claim = MembershipClaim {
            mark: MARK,
            cluster_id: self.cluster_id,
            layout: self.config.layout(),
            address: claimed.peer.clone(),
            sender: sender.peer.clone(),
            evidence: needs_evidence.then(|| Evidence {
                claimed: node,
                sender: me,
                affiliation: self.links.affiliation(),
                addresses: addresses.to_vec(),
            }),
        };
        let network = Arc::clone(&self.network);
        quorate_host::spawn(async move {
            if let Some(message) = claim.encode() {
                // Usually the node is just down, and a claim has no answer.
                drop(ask_as_newcomer(network.as_ref(), &claim.address, &message).await);
            }
        });
    }

    /// Keeps the members' addresses, since the map forgets those of removed nodes, and any of them may be the seed of a joined one.
    fn remember(&self, map: &ClusterMap, addresses: &mut Vec<u64>) {
        if !add_members(addresses, map) {
            return;
        }
        let (store, addresses) = (self.store.clone(), addresses.clone());
        // A stalled disk must not hold up the claims.
        quorate_host::spawn(async move {
            if let Err(e) = with_store(&store, move |store| keep_addresses(store, &addresses)).await {
                tracing::warn!("cannot persist the members' addresses: {e}");
            }
        });
    }
}

/// Adds the addresses of the members, once a node has joined. Returns whether any is new.
fn add_members(addresses: &mut Vec<u64>, map: &ClusterMap) -> bool {
    let all = map.nodes.values().map(|member| address_hash(&member.peer));
    let new: Vec<u64> = all
        .take(MEMBER_ADDRESSES_MAX.get())
        .filter(|hash| !addresses.contains(hash))
        .collect();
    if new.is_empty() || map.nodes.values().all(|member| member.nonce == 0) {
        return false;
    }
    addresses.extend(new);
    if MEMBER_ADDRESSES_MAX.is_exceeded(addresses.len()) {
        addresses.drain(..addresses.len() - MEMBER_ADDRESSES_MAX.get());
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control_plane::membership::remembered::tests::own;
    use quorate_machine::map::Member;

    const OF_WIRE_19: &[u8] = b"\x02\x07\x01L\x03a:1\x03b:1";
    /// What wire version 20 appends, with the token `t`.
    const EVIDENCE: &[u8] = b"\x04\x02\x01t\0\0\x01\x09";

    #[test]
    fn only_a_node_that_has_always_been_alone_at_the_claimed_address_gives_way() {
        let claim = MembershipClaim::decode(OF_WIRE_19).expect("the bytes of wire version 19");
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
        assert!(claim.concerns(8, &at(&["a:1"])));
        assert!(!claim.concerns(7, &at(&["a:1"])));
        for map in [
            at(&["c:1"]),
            at(&["a:1", "b:1"]),
            ClusterMap {
                removed: [2].into(),
                ..at(&["a:1"])
            },
        ] {
            assert!(!claim.concerns(8, &map), "{map:?}");
        }
    }

    #[test]
    fn a_joining_node_follows_a_claim_with_its_token_or_else_its_seed() {
        let bytes = [OF_WIRE_19, EVIDENCE].concat();
        let mut claim = MembershipClaim::decode(&bytes).expect("the bytes of wire version 20");
        assert_eq!(claim.encode(), Some(bytes));
        let seeds = ["gone:1".to_owned()];
        assert!(claim.is_for_joining("t", &seeds) && !claim.is_for_joining("", &seeds));
        claim.evidence.as_mut().expect("it has some").addresses = vec![address_hash("gone:1")];
        assert!(claim.is_for_joining("", &seeds) && !claim.is_for_joining("u", &seeds));
    }

    #[test]
    fn a_waiting_node_asks_the_last_claimants() {
        let (me, seeds) = (own().section, ["gone:1".to_owned()]);
        let claimants = Claimants::new(&me, "t", &seeds);
        let claim =
            MembershipClaim::decode(&[OF_WIRE_19, EVIDENCE].concat()).expect("the bytes of wire version 20");
        let senders: Vec<String> = (0..=CLAIMANTS_MAX.get()).map(|n| format!("member:{n}")).collect();
        for sender in &senders {
            claimants.note(MembershipClaim {
                address: me.peer_address(),
                sender: sender.clone(),
                ..claim.clone()
            });
        }
        claimants.note(claim);
        assert_eq!(claimants.and_seeds(), [&senders[1..], &seeds].concat());
        CLAIMANTS_MAX.assert_reached();
    }

    #[test]
    fn the_addresses_of_the_newest_members_are_remembered() {
        let (mut addresses, most) = (Vec::new(), MEMBER_ADDRESSES_MAX.get_u64());
        let address = |node| format!("member:{node}");
        for node in 0..=most {
            let member = Member {
                peer: address(node),
                nonce: 7,
                ..Member::default()
            };
            let map = ClusterMap {
                nodes: [(node, member)].into(),
                ..ClusterMap::default()
            };
            assert!(add_members(&mut addresses, &map) && !add_members(&mut addresses, &map));
        }
        assert!(
            addresses
                .into_iter()
                .eq((1..=most).map(|node| address_hash(&address(node))))
        );
        MEMBER_ADDRESSES_MAX.assert_reached();
    }
}
