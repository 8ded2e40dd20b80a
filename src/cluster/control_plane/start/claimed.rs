//! Stops a wiped node that bootstrapped a new cluster while its old one still runs (`membership/claims.rs`). Clients must not
//! find two databases at one cluster's addresses. That takes a node whose config names no other, and which has lost both its disk and its
//! `--existing` while all others were down: nothing tells it from a new machine.
//!
//! If the node has no keys, its next start sets the files aside, and it is refilled. Keys were acknowledged to clients, so only an operator
//! may give them up.

use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use super::StartError;
use crate::control_plane::membership::claims::MembershipClaim;
use crate::control_plane::membership::host;
use crate::control_plane::membership::remembered::{Phase, keep_phase, with_store};
use crate::node::Node;
use crate::rpc::payloads::{ClientPause, sizes_in};
use quorate_base::{Mutant, mutant};
use quorate_storage::Store;

/// How long a node that was claimed before waits for another claim when it starts.
const RENEWAL: Duration = Duration::from_secs(2);
/// Longer than the node needs to end.
const PAUSE: ClientPause = ClientPause {
    millis: 60_000,
    writes_only: false,
};

/// Begins to answer newcomers, and to heed claims.
///
/// # Errors
/// The node is still claimed.
pub(super) async fn admit_others(
    node: &Node,
    phase: Phase,
    store: Store,
    fatal: watch::Sender<Option<String>>,
) -> Result<(), StartError> {
    let (inner, (sender, mut claims)) = (&node.inner, mpsc::channel(1));
    let answers = host::answers(
        inner.config.clone(),
        node.cluster_id(),
        inner.router.clone(),
        inner.links.clone(),
        sender,
    );
    inner.links.admit_newcomers(answers);
    if phase == Phase::Claimed {
        if let Ok(Some(claim)) = timeout(RENEWAL, claims.recv()).await {
            return Err(StartError::Raft(advice(&claim, phase)));
        }
        note(&store, Phase::Settled).await;
    }
    let node = node.clone();
    quorate_host::spawn(async move {
        if let Some(claim) = claims.recv().await.filter(|_| !mutant::is(Mutant::ClaimIgnored)) {
            let phase = if is_empty_for_good(&node).await {
                Phase::Abandoned
            } else {
                Phase::Claimed
            };
            note(&store, phase).await;
            fatal.send_replace(Some(advice(&claim, phase)));
        }
    });
    Ok(())
}

/// Stops the node's clients, and tells whether they have left no keys.
async fn is_empty_for_good(node: &Node) -> bool {
    // Before that, a part of the log may not be applied yet.
    if timeout(RENEWAL, super::caught_up(node)).await.is_err() {
        return false;
    }
    let Some(pauser) = node.node_state().pauser.get() else {
        return false;
    };
    let is_paused = timeout(RENEWAL, pauser(Some(PAUSE))).await.is_ok();
    let groups = node.local_groups();
    let has_prepared = |group: &quorate_raft::Group| {
        group.peek(|machine| {
            machine
                .as_shard()
                .is_some_and(|shard| shard.prepared().next().is_some())
        })
    };
    is_paused
        && !groups.iter().any(has_prepared)
        && groups.iter().flat_map(sizes_in).all(|(_, size)| size.keys == 0)
}

/// Keeps the phase for the next start. If that fails, the next process finds out the same again.
pub(super) async fn note(store: &Store, phase: Phase) {
    if let Err(e) = with_store(store, move |store| keep_phase(store, phase)).await {
        tracing::warn!("cannot persist the node's place in its cluster: {e}");
    }
}

fn advice(claim: &MembershipClaim, phase: Phase) -> String {
    let next = match phase {
        Phase::Abandoned => {
            "The new cluster has no keys. Start this node again, and it returns to the earlier one"
        }
        _ => {
            "Clients may have written to the new cluster. To return to the earlier one, move the data directory away and start again; a \
              node with another --base-port can still read that directory. To keep the new cluster instead, stop the earlier one's nodes"
        }
    };
    format!(
        "this node created a new cluster because its data directory was empty, but its earlier cluster still runs at {}. {next}",
        claim.sender
    )
}
