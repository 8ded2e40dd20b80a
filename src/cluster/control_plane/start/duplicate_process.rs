//! Ends a process that runs beside another one of the same node, as on a copy of its data directory (`raft/links/process_ids.rs`).
//!
//! A service manager would restart the copy until the original is down for a moment, and it would then take that one's place. So its
//! directory is marked, and no node starts on it again.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use super::StartError;
use crate::control_plane::membership::error::JoinError;
use crate::control_plane::membership::remembered::with_store;
use quorate_config::Config;
use quorate_host::Network;
use quorate_machine::map::ClusterMap;
use quorate_raft::{Links, node_at};
use quorate_storage::{Identity, Store};

/// How long a node with a new address waits for an answer at its old one. That may be a second name of its own port, which is still silent.
const ANSWER: Duration = Duration::from_secs(2);

/// Fails if the node has a new address, and still runs at its old one. To be called before the links start. A node that is a cluster by
/// itself has no peers that could tell it.
pub(super) async fn check_old_address(
    network: &dyn Network,
    config: &Config,
    identity: &Identity,
    last: &ClusterMap,
    store: &Store,
) -> Result<(), StartError> {
    let node = identity.node_id;
    let (Some(before), Ok(now)) = (last.nodes.get(&node), config.node(node)) else {
        return Ok(());
    };
    if before.peer.eq_ignore_ascii_case(&now.peer_address()) {
        return Ok(());
    }
    let found = timeout(ANSWER, node_at(network, &before.peer)).await;
    if found != Ok(Ok((node, Some(identity.cluster_id)))) {
        return Ok(());
    }
    // Without peers no quorum is at stake, and the copy is as good as any backup.
    if last.nodes.len() > 1 {
        mark(store).await;
    }
    let address = before.peer.clone();
    Err(StartError::Raft(JoinError::Running { node, address }.to_string()))
}

pub(super) async fn end_if_second(links: Links, store: Store, fatal: watch::Sender<Option<String>>) {
    fatal.send_replace(Some(until_second(&links, &store).await));
}

/// Waits until it is certain that another process runs as this node. Returns the error for the operator.
pub(super) async fn until_second(links: &Links, store: &Store) -> String {
    links.other_process().await;
    // One that has had links may be the original, which a copy has displaced while it was paused or cut off.
    if !links.was_linked() {
        mark(store).await;
    }
    let why = "another process already runs as this node, so one of the two data directories is a copy. Never start a node twice. To add \
               a node, start one with an empty directory: `quorate init node`";
    why.into()
}

pub(super) async fn mark(store: &Store) {
    if let Err(e) = with_store(store, Store::mark_as_copy).await {
        tracing::warn!(
            "cannot mark the data directory as a copy, so take care that it isn't started again: {e}"
        );
    }
}
