//! Stores what a node knows of its peers' volumes, and gives up its own data directory if they find it outdated (`raft/links/volumes.rs`).
//!
//! ```text
//!  a peer knows more than the directory has ─▶ mark it ─▶ end with `StartError::Outdated` ─▶ the next start refills it (`damage.rs`)
//! ```
//!
//! The mark is durable, since the peer that knows may be down at the next start. A node whose cluster was recovered without it is marked as a
//! copy instead, and not refilled: its directory may have the only copy of the last writes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::salvage::Pending;
use super::{StartError, duplicate_process};
use crate::control_plane::membership::claims::MembershipClaim;
use crate::control_plane::membership::remembered::{
    Phase, keep_outdated, keep_phase, keep_refills, known_nonce, last_map, last_refills, last_settings,
    with_store,
};
use quorate_base::{Mutant, NodeId, mutant};
use quorate_config::Config;
use quorate_host::{blocking, random_u64};
use quorate_machine::map::ClusterMap;
use quorate_raft::{FormerClusters, Links, Refills};
use quorate_storage::{Identity, Journal, JournalPosition, PeerPosition, PositionsFile, Store};

/// Pause after a failed write.
const AGAIN: Duration = Duration::from_secs(5);
/// A node that is killed forgets the positions of so long, and one that loses power those of [`WRITES_PER_SYNC`] times as long.
const WRITE_EVERY: Duration = Duration::from_millis(200);
const WRITES_PER_SYNC: usize = 5;
/// How long a node that knows no other one listens for claims, which come five times a second.
const LISTENS: Duration = Duration::from_secs(2);

type Positions = BTreeMap<NodeId, JournalPosition>;

/// Gives the links what is stored, and stores its changes from now on. To be called once, before the links learn the cluster's id.
pub(super) async fn recall(
    store: &Store,
    links: &Links,
    identity: &Identity,
    journal: &Journal,
) -> Result<(), StartError> {
    // An interrupted refill keeps its id, so that a copy from its middle is recognised, too.
    let begins_refill = identity.refilling && journal.groups().is_empty();
    let (cluster_id, new_id) = (identity.cluster_id, begins_refill.then(random_u64));
    let recalled = with_store(store, move |store| {
        let mut refills = last_refills(store, cluster_id)?;
        if let Some(id) = new_id {
            refills.own = id;
            keep_refills(store, cluster_id, &refills)?;
        }
        Ok((refills, former_clusters(store)?, PositionsFile::open(store)?))
    });
    let (refills, former, (file, noted)) = recalled
        .await
        .map_err(|e| StartError::Storage(format!("the records of the peers' volumes: {e}")))?;
    let ours = noted
        .into_iter()
        .filter(|(_, note)| note.cluster_id == cluster_id && !mutant::is(Mutant::PositionsForgotten));
    let positions: Positions = ours.map(|(peer, note)| (peer, note.position)).collect();
    links.recall_volumes(refills, positions.clone(), former, journal.durable_frames());
    quorate_host::spawn(store_refills(store.clone(), cluster_id, links.refills()));
    quorate_host::spawn(store_positions(file, positions, cluster_id, links.clone()));
    Ok(())
}

fn former_clusters(store: &Store) -> io::Result<FormerClusters> {
    let settings = last_settings(store)?.unwrap_or_default();
    let mut former: FormerClusters = settings.replaced_clusters().map(|id| (id, None)).collect();
    if let (Some(id), Some(pending)) = (Pending::former_id(store)?, Pending::load(store)?) {
        former.insert(id, Some(pending.lost));
    }
    Ok(former)
}

async fn store_refills(store: Store, cluster_id: u128, mut changes: watch::Receiver<Refills>) {
    while changes.changed().await.is_ok() {
        let refills = changes.borrow_and_update().clone();
        if let Err(e) = with_store(&store, move |store| keep_refills(store, cluster_id, &refills)).await {
            tracing::warn!("cannot persist yet that a peer was refilled: {e}");
            sleep(AGAIN).await;
            changes.mark_changed();
        }
    }
}

async fn store_positions(file: PositionsFile, mut written: Positions, cluster_id: u128, links: Links) {
    let (file, mut has_failed) = (Arc::new(Mutex::new(file)), false);
    loop {
        links.peer_positions_changed().await;
        while let Err(e) = write_and_sync(&file, &mut written, cluster_id, &links).await {
            if !std::mem::replace(&mut has_failed, true) {
                tracing::warn!("cannot persist the peers' journal positions yet: {e}");
            }
            sleep(AGAIN).await;
        }
    }
}

/// Keeps the file up to date for a second, and syncs it then.
async fn write_and_sync(
    file: &Arc<Mutex<PositionsFile>>,
    written: &mut Positions,
    cluster_id: u128,
    links: &Links,
) -> io::Result<()> {
    for _ in 0..WRITES_PER_SYNC {
        for (peer, position) in links.peer_positions() {
            if written.get(&peer) != Some(&position) {
                let file = Arc::clone(file);
                blocking(move || file.lock().write(peer, PeerPosition { cluster_id, position })).await?;
                written.insert(peer, position);
            }
        }
        sleep(WRITE_EVERY).await;
    }
    let file = Arc::clone(file);
    blocking(move || file.lock().sync()).await
}

/// Fails if a peer that can be reached finds the directory outdated. The links must run, since the peers may be asking this node, too.
pub(super) async fn ask_peers(
    links: &Links,
    config: &Config,
    last: &ClusterMap,
    identity: &Identity,
    store: &Store,
) -> Result<(), StartError> {
    let mapped = last
        .nodes
        .iter()
        .map(|(&node, member)| (node, member.peer.clone()));
    let configured = config.nodes.iter().map(|node| (node.id, node.peer_address()));
    let others = mapped
        .chain(configured)
        .filter(|(node, _)| *node != identity.node_id);
    let addresses: BTreeSet<String> = others.map(|(_, address)| address).collect();
    if addresses.is_empty() && config.is_existing && last.epoch > 0 {
        // The directory may be from before the cluster has grown. Then it knows no peer, and is a quorum by itself.
        let (asking, cluster_id) = (links.clone(), identity.cluster_id);
        links.admit_newcomers(Arc::new(move |request: Bytes| {
            if let Some(claim) = MembershipClaim::decode(&request) {
                claim.ask_sender(cluster_id, &asking);
            }
            std::future::ready(Bytes::new()).boxed()
        }));
        // The result is read below.
        let _ = timeout(LISTENS, until_outdated(links)).await;
    }
    join_all(
        addresses
            .into_iter()
            .map(|address| links.ask_about_volume(address)),
    )
    .await;
    if *links.replaced().borrow() {
        return Err(until_replaced(links, store).await);
    }
    if !*links.outdated().borrow() {
        return Ok(());
    }
    mark(store, identity.cluster_id)
        .await
        .map_err(|e| StartError::Storage(unmarked(&e)))?;
    Err(StartError::Outdated)
}

async fn until_outdated(links: &Links) {
    // This can't fail, because `links` has the sender.
    let _ = links.outdated().wait_for(|&is_outdated| is_outdated).await;
}

/// Ends the node if a peer that it meets later finds the directory outdated.
pub(super) async fn end_if_outdated(
    links: Links,
    store: Store,
    cluster_id: u128,
    fatal: watch::Sender<Option<String>>,
) {
    until_outdated(&links).await;
    // Without the mark, the next start hears it from the peer again.
    if let Err(e) = mark(&store, cluster_id).await {
        tracing::warn!("{}", unmarked(&e));
    }
    fatal.send_replace(Some(StartError::Outdated.to_string()));
}

/// Ends the node if a peer that it meets later has replaced its cluster.
pub(super) async fn end_if_replaced(links: Links, store: Store, fatal: watch::Sender<Option<String>>) {
    fatal.send_replace(Some(until_replaced(&links, &store).await.to_string()));
}

/// Waits until a peer tells that it has replaced this node's cluster, and marks the directory then.
pub(super) async fn until_replaced(links: &Links, store: &Store) -> StartError {
    // This can't fail, because `links` has the sender.
    let _ = links.replaced().wait_for(|&is_replaced| is_replaced).await;
    duplicate_process::mark(store).await;
    StartError::Replaced
}

async fn mark(store: &Store, cluster_id: u128) -> io::Result<()> {
    with_store(store, move |store| match last_map(store)? {
        // It can't ask anybody for a refill, so it begins as an empty founder, which its cluster calls.
        Some(map) if map.nodes.len() == 1 && known_nonce(store)? == 0 => keep_phase(store, Phase::Abandoned),
        _ => keep_outdated(store, Some(cluster_id)),
    })
    .await
}

fn unmarked(error: &io::Error) -> String {
    format!("{}, but that cannot be persisted: {error}", StartError::Outdated)
}
