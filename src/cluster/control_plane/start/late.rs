//! Lets a node go on without the replicas that are halted, or whose logs take long to replay. Such a replica is *late*: it is not among the
//! node's groups, so it takes no part in Raft, and its data stays as it is. It joins them as soon as it has started.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::{JoinError, JoinHandle};
use tokio::time::{sleep, timeout};

use super::replicas::Replicas;
use crate::node::Node;
use quorate_base::{GroupId, NodeId};
use quorate_raft::Group;
use quorate_raft::halting::Gate;

/// How long a node waits for a shard to replay its log.
const REPLAY_WAIT: Duration = Duration::from_secs(2);
const LOOK: Duration = Duration::from_millis(100);

/// `None`: the replica has moved to another node while it was halted.
type Loaded = Result<Option<Group>, String>;

pub(crate) enum Started {
    Now(Group),
    Late(Late),
}

/// A late replica, for [`Replicas::serve_later`].
pub(crate) struct Late {
    group: GroupId,
    loading: JoinHandle<Loaded>,
}

fn joined(group: GroupId, result: Result<Loaded, JoinError>) -> Loaded {
    result.map_err(|e| format!("{group} cannot start: {e}"))?
}

impl Replicas {
    /// Starts a replica with what the disk has of it. `members` are those of a group that is new; without any, the replica waits until the
    /// group's leader adds it.
    ///
    /// # Errors
    /// The stored data can't be read.
    pub(crate) async fn start(&self, group: GroupId, members: BTreeSet<NodeId>) -> Result<Started, String> {
        let now = |replica: Group| {
            self.groups.insert(&replica);
            Started::Now(replica)
        };
        let Some(gates) = &self.gates else {
            return self.load(group, members, Arc::default()).await.map(now);
        };
        let gate = gates.of(group);
        gate.prepare(&self.journal)
            .map_err(|e| format!("{group} cannot start: {e}"))?;
        let mut loading = quorate_host::spawn(self.clone().load_when_free(group, members, Arc::clone(&gate)));
        let is_slow = || matches!(group, GroupId::Shard(_)) && gate.replays_for() > Some(REPLAY_WAIT);
        while gate.obstacle().is_none() && !is_slow() {
            if let Ok(result) = timeout(LOOK, &mut loading).await {
                return joined(group, result)?
                    .map(now)
                    .ok_or_else(|| format!("{group} has moved to another node"));
            }
        }
        self.node_state.late.lock().insert(group);
        Ok(Started::Late(Late { group, loading }))
    }

    async fn load_when_free(self, group: GroupId, members: BTreeSet<NodeId>, gate: Arc<Gate>) -> Loaded {
        while gate.obstacle().is_some() {
            if !self.router.map().replicas(group).contains(&self.node) {
                return Ok(None);
            }
            sleep(LOOK).await;
        }
        self.load(group, members, gate).await.map(Some)
    }

    pub(crate) fn is_late(&self, group: GroupId) -> bool {
        self.node_state.late.lock().contains(&group)
    }

    /// Puts the replica into service when it has started, or ends the node if it can't.
    pub(crate) fn serve_later(&self, late: Late, fatal: watch::Sender<Option<String>>) {
        let (replicas, Late { group, loading }) = (self.clone(), late);
        quorate_host::spawn(async move {
            match joined(group, loading.await) {
                Ok(Some(replica)) => {
                    tracing::info!(%group, "the replica has replayed its log, and rejoins its group");
                    replicas.groups.insert(&replica);
                    replicas.serve(replica.clone());
                    replicas.let_vote(&replica);
                }
                Ok(None) => {}
                Err(why) => return drop(fatal.send_replace(Some(why))),
            }
            replicas.node_state.late.lock().remove(&group);
        });
    }
}

/// Waits until the only late replicas here are those of [`blocked`] groups.
pub(super) async fn started(node: &Node) {
    let late = || node.node_state().late.lock().clone();
    while late()
        .into_iter()
        .any(|group| node.router().blocker(group).is_none())
    {
        sleep(LOOK).await;
    }
}

/// Waits until halted replicas leave the group without a quorum. Nobody can catch up with it then. If nodes waited for that, readiness probes
/// would take them all out of service, and hold up the rollout of a corrected program.
pub(super) async fn blocked(node: &Node, group: GroupId) {
    if quorate_host::is_simulated() {
        return std::future::pending().await;
    }
    while node.router().blocker(group).is_none() {
        sleep(LOOK).await;
    }
}
