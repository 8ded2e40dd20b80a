//! Follows the cluster map: learns of newer ones, links with the nodes in it, and starts and removes the replicas that it gives to this
//! node or takes away.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::late::Started;
use super::replicas::Replicas;
use crate::control_plane::membership::error::JoinError;
use crate::control_plane::membership::remembered::{keep_map, keep_settings, keep_users, with_store};
use crate::rpc::agreed::HOME;
use crate::rpc::messages::{PeerReply, PeerRequest};
use quorate_base::{GroupId, NodeId};
use quorate_host::until_beat;
use quorate_machine::map::ClusterMap;
use quorate_machine::{Coordinator, Machine, Read, Seen};
use quorate_raft::delete_replica;
use quorate_storage::{GroupLog, Store};

const EVERY: Duration = Duration::from_millis(100);
/// Time for a leader to answer.
const READ: Duration = Duration::from_secs(1);

/// What a node says that the map lists as removed.
pub(crate) fn removal(map: &ClusterMap, node: NodeId) -> String {
    let at = map.removed_at.get(&node).copied();
    JoinError::Removed { node, at }.to_string()
}

pub(crate) struct Following {
    pub replicas: Replicas,
    pub store: Store,
    pub fatal: watch::Sender<Option<String>>,
    pub stopping: Arc<AtomicBool>,
}

impl Following {
    /// Runs until the node stops.
    pub(crate) async fn run(self) {
        let (mut kept, mut followed) = (0, 0);
        let mut kept_settings = 0;
        while !self.stopping.load(Ordering::Relaxed) {
            self.learn().await;
            let on_disk = async {
                self.keep_newer_users().await;
                self.keep_newer_settings(&mut kept_settings).await;
                let map = self.replicas.router.map().get();
                // Before replicas are started or deleted, so that the next start expects those that it finds.
                if map.epoch > kept {
                    let new = Arc::clone(&map);
                    match with_store(&self.store, move |store| keep_map(store, &new)).await {
                        Ok(()) => kept = map.epoch,
                        Err(e) => tracing::warn!("cannot persist the cluster map yet: {e}"),
                    }
                }
                if map.epoch > followed && self.follow(&map).await {
                    followed = map.epoch;
                }
            };
            tokio::select! {
                biased;
                () = on_disk => {}
                () = self.keep_learning() => {}
            }
            tokio::time::sleep(until_beat(EVERY)).await;
        }
    }

    /// Keeps routes and links up to date while the rest waits for the disk. Never returns.
    async fn keep_learning(&self) {
        loop {
            tokio::time::sleep(until_beat(EVERY)).await;
            self.learn().await;
            self.link();
        }
    }

    /// Links with the nodes of the newest map.
    fn link(&self) {
        let map = self.replicas.router.map().get();
        if map.epoch > 0 && !map.removed.contains(&self.replicas.node) {
            let peers = map
                .nodes
                .iter()
                .map(|(&node, member)| (node, member.peer.clone()));
            self.replicas.links.set_peers(peers.collect());
        }
    }

    /// Looks for a newer map: in the replica of the first coordinator here, or at its leader if others have told of one.
    async fn learn(&self) {
        let (router, known) = (&self.replicas.router, self.replicas.router.map());
        let epoch = known.get().epoch;
        if let Some(group) = router.group(HOME) {
            let newer = |machine: &Machine| {
                let map = machine.as_coordinator().and_then(Coordinator::map);
                map.filter(|map| map.epoch > epoch).cloned()
            };
            if let Some(map) = group.peek(newer) {
                known.learn(map);
            }
        }
        if known.is_old() {
            let request = PeerRequest::Read(Read::Map(epoch));
            if let Ok(PeerReply::Seen(Seen::Map(Some(map)))) =
                router.ask(HOME, &request, Instant::now() + READ).await
            {
                known.learn(*map);
            }
        }
    }

    /// Keeps the users if they are newer than those in the data directory.
    async fn keep_newer_users(&self) {
        let known = &self.replicas.node_state.users;
        let kept = known.stored().borrow().version();
        if let Some(users) = known.newer_than(kept) {
            let new = Arc::clone(&users);
            match with_store(&self.store, move |store| keep_users(store, &new)).await {
                Ok(()) => known.note_stored(users),
                Err(e) => tracing::warn!("cannot persist the ACL users yet: {e}"),
            }
        }
    }

    /// Keeps the stored settings if they are newer than this version.
    async fn keep_newer_settings(&self, kept: &mut u64) {
        let settings = self.replicas.node_state.settings.stored();
        if settings.version() > *kept {
            let version = settings.version();
            match with_store(&self.store, move |store| keep_settings(store, &settings)).await {
                Ok(()) => *kept = version,
                Err(e) => tracing::warn!("cannot persist the settings yet: {e}"),
            }
        }
    }

    /// Does what the map says. Returns whether all is done.
    async fn follow(&self, map: &ClusterMap) -> bool {
        let me = self.replicas.node;
        if map.removed.contains(&me) {
            self.fatal.send_replace(Some(removal(map, me)));
            return true;
        }
        self.link();
        let mut done = true;
        let mut forms = false;
        for group in map.groups_of(me) {
            let voters = map.groups.get(&group).filter(|_| map.fresh.contains(&group));
            forms |= voters.is_some() && self.replicas.groups.get(group).is_none();
            done &= self
                .has(group, voters.into_iter().flatten().copied().collect())
                .await;
        }
        // A node that has lost its data may have voted in the group before.
        if forms && !self.replicas.groups.is_refilling() {
            quorate_host::spawn(self.replicas.form());
        }
        for group in self.replicas.groups.all() {
            if !map.replicas(group.id()).contains(&me) {
                done &= self.remove(group.id()).await;
            }
        }
        done && self.delete_rest(map).await
    }

    /// Starts a replica unless it runs. `members`: those of a new group. Without any, the replica waits for the group's leader.
    async fn has(&self, id: GroupId, members: BTreeSet<NodeId>) -> bool {
        // In this order: a replica is among the groups before it stops being late.
        if self.replicas.is_late(id) {
            return false;
        }
        if self.replicas.groups.get(id).is_some() {
            return true;
        }
        match self.replicas.start(id, members).await {
            Ok(Started::Late(late)) => {
                self.replicas.serve_later(late, self.fatal.clone());
                false
            }
            Ok(Started::Now(group)) => {
                tracing::info!(group = %id, "starting a new replica on this node");
                self.replicas.serve(group.clone());
                self.replicas.let_vote(&group);
                true
            }
            Err(e) => {
                tracing::error!(group = %id, "a new replica cannot start yet: {e}");
                false
            }
        }
    }

    /// Removes the replica here, once its group goes on without it.
    async fn remove(&self, group: GroupId) -> bool {
        if !self.is_released(group).await {
            return false;
        }
        tracing::info!(%group, "the local replica has moved to another node");
        let removed = self.replicas.groups.remove(group).await;
        removed
            .inspect_err(|e| tracing::warn!(%group, "cannot delete the moved replica yet: {e}"))
            .is_ok()
    }

    /// Whether the group's log no longer has this node. The map may be wrong about that: a move that was called off may have been carried
    /// out all the same. Then the group's leader will correct the map.
    async fn is_released(&self, group: GroupId) -> bool {
        let asked = self.replicas.router.map().get().epoch;
        let limit = Instant::now() + READ;
        let reply = self
            .replicas
            .router
            .ask(group, &PeerRequest::Members, limit)
            .await;
        let is_out =
            matches!(reply, Ok(PeerReply::Members(members)) if !members.contains(&self.replicas.node));
        is_out && self.replicas.router.map().get().epoch == asked
    }

    /// Deletes what an earlier process has left of replicas that have moved away.
    async fn delete_rest(&self, map: &ClusterMap) -> bool {
        let Replicas {
            journal, snapshots, ..
        } = &self.replicas;
        let mut done = true;
        for number in journal.groups() {
            let has_data = |log: &GroupLog| !log.is_empty() || log.snapshot.is_some();
            let Some(group) = GroupId::of_number(number).filter(|_| journal.with(number, has_data)) else {
                continue;
            };
            if !map.replicas(group).contains(&self.replicas.node) {
                let is_in_use = self.replicas.is_late(group) || self.replicas.groups.get(group).is_some();
                done &= !is_in_use
                    && self.is_released(group).await
                    && delete_replica(group, journal, snapshots).await.is_ok();
            }
        }
        done
    }
}
