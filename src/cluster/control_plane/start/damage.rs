//! Repairs a node whose data directory is damaged or outdated (`volumes.rs`). If healthy peers have a quorum of each of its groups, it sets
//! its files aside, and goes on as a node whose disk was emptied (`join.rs`). Otherwise it changes nothing, since it may have the last copy
//! of some keys.
//!
//! Damage is what no crash could have caused: missing or corrupt frames before the last one, a journal that ends before its watermark, a
//! voter without a watermark, and a snapshot with a wrong checksum.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use tokio::time::timeout;

use super::announcing::{Announcing, Answer};
use super::opened::check_records;
use super::{Env, StartError, duplicate_process, first_map, volumes};
use crate::control_plane::cluster_version::bootstrap;
use crate::control_plane::membership::remembered::{keep_outdated, last_outdated};
use quorate_base::{GroupId, Mutant, NodeId, mutant};
use quorate_config::Config;
use quorate_host::blocking;
use quorate_machine::Rules;
use quorate_machine::map::ClusterMap;
use quorate_raft::{ClusterData, Links, PeerHello};
use quorate_storage::{ASIDE, COPIES, Disk, Identity, Store};

/// How long to wait for the peers. One that is up is linked by then.
const MEET: Duration = Duration::from_secs(3);

/// A group of this node that has no quorum of other nodes that are `healthy`.
fn lacks_quorum(map: &ClusterMap, me: NodeId, healthy: impl Fn(NodeId) -> bool) -> Option<GroupId> {
    map.groups_of(me).into_iter().find(|group| {
        let voters = &map.groups[group];
        let others = voters.iter().filter(|&&node| node != me && healthy(node));
        others.count() * 2 <= voters.len()
    })
}

/// The node's store, if it has nothing that is damaged. With it, a node that has joined keeps its id.
fn intact_store(disk: &Arc<dyn Disk>) -> Option<(Store, Identity)> {
    let store = Store::open(Arc::clone(disk)).ok()?;
    let identity = Identity::find(&store).ok()??;
    check_records(&store).ok().map(|()| (store, identity))
}

/// The map may have changed since the node has kept it. Without a leader to ask, the kept one has to do.
async fn newest_map(answer: &Answer, kept: &ClusterMap) -> Result<ClusterMap, StartError> {
    if kept.nodes.len() == 1 {
        return Ok(kept.clone());
    }
    let answer = timeout(MEET, answer.clone()).await;
    answer
        .unwrap_or_else(|_| Ok(kept.clone()))
        .map_err(StartError::Raft)
}

/// Prepares the data directory for a refill. `links` are started. `cause` tells what is wrong with it.
pub(super) async fn repair(
    cause: &StartError,
    env: &Env,
    config: &Config,
    me: NodeId,
    links: &Links,
) -> Result<(), StartError> {
    let failed = |e: io::Error| StartError::Storage(format!("{cause}. The files cannot be set aside: {e}"));
    let refused = |advice: String| match cause {
        StartError::Damaged(why) => StartError::Damaged(format!("{why}. {advice}")),
        _ => StartError::Raft(format!("{cause}. {advice}")),
    };
    let is_outdated = matches!(cause, StartError::Outdated);
    let open_disk = Arc::clone(&env.open_disk);
    let opened = blocking(move || open_disk().map(|disk| (intact_store(&disk), disk)));
    let (intact, disk) = opened.await.map_err(failed)?;
    let found = if let Some((store, identity)) = &intact {
        links.fix_layout(&identity.layout);
        links.introduce(identity.cluster_id, ClusterData::Elsewhere);
        let announcing = Announcing::new(Arc::clone(&env.network), links, config, store, identity).await?;
        let kept = first_map(store, config, me).await?;
        let answer = announcing.begin(&kept);
        if is_outdated {
            // A copy of a running node is outdated, too. The refusals of its announcements tell that, so they must not pause.
            quorate_host::spawn(answer.clone().map(drop));
            links.set_awaits_refill(true);
            let found = tokio::select! {
                biased;
                error = volumes::until_replaced(links, store) => return Err(error),
                why = duplicate_process::until_second(links, store) => return Err(StartError::Raft(why)),
                found = await_healthy_peers(&answer, &kept, config, me, links) => found?,
            };
            links.set_awaits_refill(false);
            found
        } else {
            find_healthy_peers(&newest_map(&answer, &kept).await?, config, me, links).await
        }
    } else {
        find_healthy_peers(&bootstrap::first_map(config, Rules::FIRST), config, me, links).await
    };
    found.map_err(refused)?;
    let place = disk.place();
    let moved = blocking(move || {
        // In this order, so that a node which ends in between finds damage or its mark again, and never takes what is left for complete.
        let Some((store, mut identity)) = intact else {
            return disk.set_aside(&[COPIES, "store", "snapshots", "journal", "watermark"]);
        };
        identity.refilling = true;
        identity.save(&store)?;
        disk.set_aside(&["snapshots", "journal", "watermark"])?;
        last_outdated(&store)?.map_or(Ok(()), |_| keep_outdated(&store, None))
    });
    moved.await.map_err(failed)?;
    let check = if is_outdated {
        "Afterwards"
    } else {
        "Check the disk, and then"
    };
    tracing::error!(
        "{cause}. Healthy peers have the data, so the node is refilled from them. {check} delete {place}/{ASIDE}"
    );
    Ok(())
}

/// As [`find_healthy_peers`], but waits for peers that are down. Old volumes are restored during outages, and need no look at the disk.
async fn await_healthy_peers(
    answer: &Answer,
    kept: &ClusterMap,
    config: &Config,
    me: NodeId,
    links: &Links,
) -> Result<Result<(), String>, StartError> {
    let mut told = None;
    loop {
        let map = newest_map(answer, kept).await?;
        // If the groups are too small by the kept map, they may have grown since.
        let may_learn_more = kept.nodes.len() > 1 && answer.peek().is_none();
        match find_healthy_peers(&map, config, me, links).await {
            Err(advice) if may_learn_more || lacks_quorum(&map, me, |_| true).is_none() => {
                if told.as_ref() != Some(&advice) {
                    tracing::warn!("{}. {advice}", StartError::Outdated);
                    told = Some(advice);
                }
            }
            found => return Ok(found),
        }
    }
}

/// Waits until the peers that have their data are a quorum of each group here. The error tells an operator what to do.
async fn find_healthy_peers(
    map: &ClusterMap,
    config: &Config,
    me: NodeId,
    links: &Links,
) -> Result<(), String> {
    if let Some(group) = lacks_quorum(map, me, |_| true) {
        return Err(format!(
            "As far as this node knows, {group} has too few other replicas to refill it. Keep the directory. If the cluster has got more \
             replicas since, start this node with an empty one while the others run. If one other node has a replica, see \
             `quorate recover --help`. Otherwise restore a backup into a new cluster"
        ));
    }
    // The map in another cluster's data directory leads to that cluster, so the config file has precedence.
    let mapped = map.nodes.iter().map(|(&id, member)| (id, member.peer.clone()));
    let configured = config.nodes.iter().map(|node| (node.id, node.peer_address()));
    links.set_peers(mapped.chain(configured).collect());
    let lacking = |hellos: &BTreeMap<NodeId, PeerHello>| {
        let is_healthy = |node| hellos.get(&node).is_some_and(|peer| peer.formed && !peer.foreign);
        lacks_quorum(map, me, is_healthy).filter(|_| !mutant::is(Mutant::RepairWithoutPeers))
    };
    let mut hellos = links.hellos();
    // What is missing after the wait tells whether it was in vain.
    drop(timeout(MEET, hellos.wait_for(|hellos| lacking(hellos).is_none())).await);
    lacking(&hellos.borrow()).map_or(Ok(()), |group| {
        Err(format!(
            "The node refills itself once its groups have a quorum of healthy peers, but {group} on the nodes {:?} has none. Start those \
             nodes, and this one if it has ended. If their data is lost too, keep this directory, and see `quorate recover --help`",
            map.groups[&group]
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_group_here_needs_a_quorum_of_others() {
        let groups = [vec![1, 2, 3], vec![1, 2, 3, 4, 5], vec![4]];
        let map = ClusterMap {
            groups: (0..).map(GroupId::Shard).zip(groups).collect(),
            ..ClusterMap::default()
        };
        assert_eq!(lacks_quorum(&map, 1, |node| node < 5), None);
        assert_eq!(lacks_quorum(&map, 1, |node| node != 2), Some(GroupId::Shard(0)));
        assert_eq!(lacks_quorum(&map, 1, |node| node < 4), Some(GroupId::Shard(1)));
        assert_eq!(lacks_quorum(&map, 4, |_| true), Some(GroupId::Shard(2)));
    }
}
