//! How a node joins its cluster: it adopts or creates the cluster's id, gets lost data from its peers, and only
//! then votes and leads.
//!
//! ```text
//!  the disk has an identity ─────────────────────────────▶ member
//!  empty disk, a peer has a cluster id ─▶ adopt it ─┬─ the cluster has data: refilling: learns the terms (`term.rs`) ─ caught up ─▶ member
//!                                                   └─ the cluster is new ─▶ member
//!  empty disk, lowest node id, all other nodes are empty, no claim ─▶ create one ─▶ member
//! ```
//!
//! An empty node links only with the cluster that its config describes (`raft/links/affiliation.rs`), so it adopts no foreign id.
//!
//! Any one node may be all that is left of a cluster (`salvage.rs`), whether it is silent or stopped. So a cluster is created only when all
//! nodes of its config have said that they are empty. Nodes that have joined later are not in the config. They keep calling the creator
//! (`membership/claims.rs`), so it first listens for them.
//!
//! A node whose config names no other has nobody to ask, and can't tell its first start from a lost disk. So what permits it to create a
//! cluster must end before that cluster grows: it admits no node, and doesn't run beside one, unless it was started with `--existing`.
//!
//! Not here: if all founders lose their disks while all joined nodes are down, only `--existing` tells them that they had a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::sync::watch;
use tokio::time::Instant;

use super::StartError;
use crate::control_plane::membership::CALL_EVERY;
use crate::control_plane::membership::admission::ANY_EPOCH;
use crate::control_plane::membership::host::Callers;
use crate::control_plane::membership::newcomer::barred;
use crate::control_plane::membership::remembered::{keep_identity, with_store};
use crate::rpc::agreed::HOME;
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::router::Router;
use quorate_base::{GroupId, Mutant, NodeId, mutant};
use quorate_config::Config;
use quorate_host::{Network, random_u64};
use quorate_machine::map::ClusterMap;
use quorate_machine::{Read, Seen};
use quorate_raft::{Group, Groups, Links, PeerHello};
use quorate_storage::{Identity, Store};

/// Whether a cluster has data that this node lacks. `None`: too few peers have told. One that is being refilled has none either, but knows
/// of it. It may be the only one that has told so far, and after the loss of a majority such nodes are more than half.
fn has_data(peers: &BTreeMap<NodeId, PeerHello>, nodes: usize) -> Option<bool> {
    if peers.values().any(|peer| peer.has_data) {
        return Some(true);
    }
    ((peers.len() + 1) * 2 > nodes).then_some(false)
}

/// How long after its start a node waits for links with the joined nodes that have called it. One that is up is linked by then.
const MEET: Duration = Duration::from_secs(2);

/// How long a claim keeps an empty node from creating a cluster. Many rounds of claims fit into it, so a few may be lost.
const BETWEEN_CLAIMS: Duration = Duration::from_millis(3500);

/// How long an empty node listens for claims before it creates a cluster. If the config names other nodes, all of them must have lost their
/// disks for that to matter, and a few rounds of calls have to do.
#[must_use]
pub fn listening_time(config: &Config) -> Duration {
    if config.nodes.len() == 1 && !config.is_dev && !mutant::is(Mutant::FirstNodeListensBriefly) {
        BETWEEN_CLAIMS
    } else {
        4 * CALL_EVERY
    }
}

/// Whether this node and its empty peers are all nodes of the config.
fn can_begin(config: &Config, me: NodeId, peers: &BTreeMap<NodeId, PeerHello>) -> bool {
    if mutant::is(Mutant::SilenceTakenForEmpty) {
        return (peers.len() + 1) * 2 > config.nodes.len();
    }
    config
        .nodes
        .iter()
        .all(|node| node.id == me || peers.contains_key(&node.id))
}

/// Fails if the node has peers, and would create a second cluster beside them on an empty disk.
pub(super) fn check_existing(config: &Config, map: &ClusterMap) -> Result<(), StartError> {
    if config.creates_alone() && map.nodes.len() > 1 && !mutant::is(Mutant::CreatorAdmitsNodes) {
        let why = "this node began its cluster alone, and others have joined it. Start it with --existing or QUORATE_EXISTING=true from now \
                   on, so that it creates no second cluster if it loses its disk";
        return Err(StartError::Raft(why.into()));
    }
    Ok(())
}

/// Loads the node's identity, or determines it with the peers and saves it. Waits without a timeout until
/// enough peers are linked, unless one of them says that they never will be.
pub(crate) async fn identify(
    store: &Store,
    links: &Links,
    config: &Config,
    me: NodeId,
    network: &dyn Network,
    callers: &Callers,
) -> Result<Identity, StartError> {
    let layout = config.layout();
    let expected = links.layout();
    let known = with_store(store, move |store| Ok(Identity::load(store, me, &expected))).await;
    if let Some(identity) = known.map_err(|e| StartError::Storage(e.to_string()))?? {
        return Ok(identity);
    }
    let creates = !config.is_existing && config.nodes.iter().map(|node| node.id).min() == Some(me);
    let section = config.node(me).map_err(|e| StartError::Raft(e.to_string()))?;
    let mut barred = Box::pin(barred(network, config, section));
    let mut hellos = links.hellos();
    let limit = Instant::now() + MEET;
    let (mut listens_until, mut told) = (Instant::now() + listening_time(config), false);
    let identity = loop {
        callers
            .check_token()
            .map_err(|e| StartError::Raft(e.to_string()))?;
        if let Some((at, sender)) = callers.last_claim() {
            listens_until = listens_until.max(at + BETWEEN_CLAIMS);
            if !std::mem::replace(&mut told, true) {
                tracing::info!(
                    "the data directory is empty, but {sender} knows this node as a member: returning to that cluster"
                );
            }
        }
        let (late, listens) = (Instant::now() >= limit, Instant::now() < listens_until);
        let peers = hellos.borrow_and_update().clone();
        let ids: Vec<u128> = peers.values().filter_map(|peer| peer.cluster_id).collect();
        // The peer whose layout this node has taken is linked only at the next try.
        let has_met_cluster = links.layout() != layout;
        if let Some(&cluster_id) = ids.first() {
            if ids.iter().any(|&id| id != cluster_id) {
                return Err(StartError::Disagreement);
            }
            if let Some(refilling) = has_data(&peers, config.nodes.len()) {
                break Identity::new(cluster_id, me, links.layout(), refilling);
            }
        } else if creates
            && !listens
            && (late || !callers.has_any())
            && can_begin(config, me, &peers)
            && !has_met_cluster
        {
            let cluster_id = u128::from(random_u64()) << 64 | u128::from(random_u64());
            break Identity::new(cluster_id, me, layout, false);
        }
        tokio::select! {
            biased;
            changed = hellos.changed() => changed.map_err(|_| StartError::Disagreement)?,
            error = &mut barred => return Err(StartError::Raft(error.to_string())),
            () = tokio::time::sleep_until(listens_until), if listens => {}
            () = tokio::time::sleep(CALL_EVERY) => {}
        }
    };
    keep_identity(store, &identity)
        .await
        .map_err(|e| StartError::Storage(e.to_string()))?;
    tracing::info!(cluster = %format!("{:032x}", identity.cluster_id), refilling = identity.refilling, "joined");
    Ok(identity)
}

/// Reports a fatal error if at least half of the configured nodes belong to another cluster: then this node has
/// the wrong data directory. If fewer do, the mistake may be theirs. Returns as soon as a peer of the same cluster
/// is linked.
pub(crate) async fn watch_for_foreign(links: Links, nodes: usize, fatal: watch::Sender<Option<String>>) {
    let mut hellos = links.hellos();
    loop {
        let peers = hellos.borrow_and_update().clone();
        if peers
            .values()
            .any(|peer| peer.cluster_id.is_some() && !peer.foreign)
        {
            return;
        }
        let foreign = peers.iter().filter(|(_, peer)| peer.foreign);
        let foreign: Vec<NodeId> = foreign.map(|(node, _)| *node).collect();
        if foreign.len() * 2 >= nodes {
            let why = format!(
                "the data directory belongs to another cluster than the nodes {foreign:?}. Keep it: if those have lost their disks and \
                 created a new cluster, it has the last copy. Then stop them, and see `quorate recover --help`"
            );
            fatal.send_replace(Some(why));
            return;
        }
        if hellos.changed().await.is_err() {
            return;
        }
    }
}

/// How long a node that could serve waits for its peers to reconnect, and for the newest rules. Commands that ask all nodes would miss
/// those that are not linked.
pub(crate) const SETTLES: Duration = Duration::from_secs(1);

/// Initializes the groups of a new cluster. A group's preferred leader does so at once, other nodes after
/// `timeout`, in case it is late.
pub(crate) async fn form(groups: Arc<Groups>, preferred: impl Fn(&Group) -> bool, timeout: Duration) {
    let start = Instant::now();
    loop {
        let mut left = false;
        for group in groups.all() {
            if matches!(group.is_initialized().await, Ok(false)) {
                left = true;
                if preferred(&group) || start.elapsed() > timeout {
                    group.initialize().await;
                }
            }
        }
        if !left {
            return;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Waits until a leader has confirmed its commit index, and the replica here has applied the log up to it. Ends if the replica is removed:
/// a node that was away for long starts with replicas that have moved to others.
pub(crate) async fn catch_up(group: &Group, router: &Router) {
    tokio::select! {
        biased;
        () = group.removed() => {}
        () = reach_leader(group, router) => {}
    }
}

async fn reach_leader(group: &Group, router: &Router) {
    loop {
        let limit = Instant::now() + Duration::from_secs(1);
        if let Ok(PeerReply::Index(index)) = router.ask(group.id(), &PeerRequest::Confirm, limit).await {
            let mut applied = group.watch_applied();
            // Fails only if the sender is dropped, but the group owns it.
            let _ = applied.wait_for(|&applied| applied >= index).await;
            return;
        }
        tracing::debug!(group = %group.id(), "waiting for a leader");
    }
}

/// Pause before a node that is being refilled looks at the cluster map again.
const LOOK: Duration = Duration::from_millis(100);
/// Time for the first coordinator's leader to send the cluster map.
const ANSWER: Duration = Duration::from_secs(1);
/// Pause before a refilled node tries again to save its identity.
const SAVE_AGAIN: Duration = Duration::from_secs(1);

/// The groups in which a node may vote by the newest cluster map. Those whose replicas move to it count, since their logs are ahead of the
/// map. `None`: nobody can tell now.
async fn votes_in(node: NodeId, router: &Router) -> Option<Vec<GroupId>> {
    let newest = PeerRequest::Read(Read::Map(ANY_EPOCH));
    let answer = router.ask(HOME, &newest, Instant::now() + ANSWER).await;
    let Ok(PeerReply::Seen(Seen::Map(Some(map)))) = answer else {
        return None;
    };
    Some(map.groups_of(node))
}

/// Waits until every replica here, and in every group in which the node votes, has what its group had committed when this was called.
///
/// The map with which the node has started may be old, or only the config's. Then the node gets more replicas meanwhile, and may have
/// voted in their groups before it lost its data.
async fn catch_up_with_all(groups: &Groups, router: &Router) {
    let (mut here, mut full) = (groups.all(), BTreeSet::new());
    loop {
        join_all(here.iter().map(|group| catch_up(group, router))).await;
        full.extend(here.iter().map(Group::id));
        let voted = votes_in(router.me(), router).await;
        if voted
            .as_ref()
            .is_some_and(|voted| voted.iter().all(|group| full.contains(group)))
        {
            return;
        }
        tokio::time::sleep(LOOK).await;
        here = groups.all();
        here.retain(|group| !full.contains(&group.id()));
    }
}

/// Waits until the node has caught up with its groups. Then it may vote and lead again.
pub(crate) async fn refill(groups: Arc<Groups>, router: Router, store: Store, identity: Identity) {
    catch_up_with_all(&groups, &router).await;
    let identity = identity.refilled();
    let mut reply = false;
    while let Err(e) = keep_identity(&store, &identity).await {
        if !std::mem::replace(&mut reply, true) {
            tracing::error!(
                "the node has been refilled, but cannot persist that, so it doesn't vote in elections yet: {e}. Retrying"
            );
        }
        tokio::time::sleep(SAVE_AGAIN).await;
    }
    groups.refilled();
    for group in groups.all() {
        group.may_elect();
    }
    tracing::info!("refilled: the node votes in elections again");
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What peers have said that are new or being refilled: whether the cluster has data.
    fn peers(said: &[(NodeId, bool)]) -> BTreeMap<NodeId, PeerHello> {
        let hello = |has_data| PeerHello {
            cluster_id: Some(7),
            formed: false,
            has_data,
            foreign: false,
        };
        said.iter()
            .map(|&(node, has_data)| (node, hello(has_data)))
            .collect()
    }

    #[test]
    fn a_peer_that_is_being_refilled_does_not_make_a_cluster_new() {
        assert_eq!(has_data(&peers(&[(2, true)]), 3), Some(true));
        assert_eq!(has_data(&peers(&[(2, false)]), 5), None);
        assert_eq!(has_data(&peers(&[(2, false), (4, true)]), 5), Some(true));
        assert_eq!(has_data(&peers(&[(2, false), (4, false)]), 5), Some(false));
        assert_eq!(has_data(&peers(&[(1, false)]), 3), Some(false));
    }

    #[test]
    fn a_cluster_begins_only_with_all_nodes_of_its_config() {
        let text = include_str!("../../../../cluster-configs/three-nodes.toml");
        let config = Config::parse(text, "t.toml").expect("valid");
        assert!(!can_begin(&config, 1, &peers(&[(3, false)])));
        assert!(!can_begin(&config, 1, &peers(&[(3, false), (4, false)])));
        assert!(can_begin(&config, 1, &peers(&[(2, false), (3, false)])));
    }
}
