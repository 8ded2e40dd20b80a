//! A running node, as the modules above and the gateway use it.

mod features;
mod leaving;
mod service;
mod settings;
pub(crate) mod state;
mod users;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::future::join_all;
use tokio::sync::watch;

use self::state::NodeState;
use crate::execution_state::ExecutionState;
use crate::rpc::payloads::WaiterId;
use crate::rpc::router::Router;
use quorate_base::limits::THREADS_PER_COORDINATOR;
use quorate_base::{GroupId, Millis, Mutant, NodeId, RequestId, mutant};
use quorate_config::Config;
use quorate_host::Clock;
use quorate_machine::map::ClusterMap;
use quorate_raft::{DiskLevel, Group, Groups, Links, Missing};
use quorate_ring::Ring;
use quorate_storage::Identity;

/// A running node. Cheap to clone.
#[derive(Clone)]
pub struct Node {
    pub(super) inner: Arc<Inner>,
}

/// What a node consists of. `start/` assembles it.
pub(super) struct Inner {
    pub config: Arc<Config>,
    pub id: NodeId,
    pub clock: Clock,
    pub identity: Identity,
    pub groups: Arc<Groups>,
    pub links: Links,
    pub router: Router,
    pub node_state: NodeState,
    /// Number of [`WaiterId`]s given so far.
    pub waits: AtomicU64,
    pub boot: u32,
    pub fatal: watch::Receiver<Option<String>>,
    pub stopping: Arc<AtomicBool>,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.groups.clear();
    }
}

impl Node {
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.inner.id
    }

    #[must_use]
    pub fn databases(&self) -> u16 {
        self.config().cluster.databases
    }

    #[must_use]
    pub fn config(&self) -> &Config {
        &self.inner.config
    }

    /// Number of threads that serve clients and groups.
    #[must_use]
    pub fn threads(&self) -> usize {
        self.inner.config.threads_of(self.inner.id)
    }

    /// Which shard has which slot, by the newest cluster map that this node has seen. Take it once for all keys of a request, or they may
    /// be looked up in different rings.
    #[must_use]
    pub fn ring(&self) -> Arc<Ring> {
        let map = self.inner.router.map();
        // A mutant's second node starts with a wrong ring, and keeps it.
        if mutant::is(Mutant::StaleRing) && self.inner.id == 2 {
            return Arc::clone(map.founding());
        }
        map.ring()
    }

    /// The ring of the cluster's first start. Cursors of `SCAN` follow it.
    #[must_use]
    pub fn first_ring(&self) -> &Ring {
        self.inner.router.map().founding()
    }

    #[must_use]
    pub fn cluster_id(&self) -> u128 {
        self.inner.identity.cluster_id
    }

    /// The latest time that any group may have: that of the foremost clock, or replicated time if that is later. A deadline or an expiry
    /// that counted from this node's clock alone might be over before it is set.
    #[must_use]
    pub fn now(&self) -> Millis {
        let clocks = self.node_state().leader_watch.clocks();
        if mutant::is(Mutant::TtlsByGatewayClock) {
            return self.inner.groups.now(clocks.now());
        }
        self.inner.groups.now(clocks.latest())
    }

    /// Whether any other node has no link to this one.
    #[must_use]
    pub fn misses_peers(&self) -> bool {
        !self.router().missing().is_empty()
    }

    /// How many writes were dropped or withdrawn here, because their clients had given up.
    #[must_use]
    pub fn abandoned_writes(&self) -> u64 {
        self.router().abandoned().get()
    }

    /// For how long this node has stood still, if that has just ended.
    #[must_use]
    pub fn recent_stall(&self) -> Option<Duration> {
        self.router().stalls().recent()
    }

    /// As [`Node::now`], but later than any time that a client or script has got here.
    #[must_use]
    pub fn precise_now(&self) -> quorate_base::Micros {
        self.execution().time.tick(self.now())
    }

    #[must_use]
    pub fn group(&self, id: GroupId) -> Option<Group> {
        self.inner.groups.get(id)
    }

    /// The groups that have a replica here.
    #[must_use]
    pub fn local_groups(&self) -> Vec<Group> {
        self.inner.groups.all()
    }

    /// All groups of the cluster, coordinators first. Without those that are new and have had no leader yet.
    #[must_use]
    pub fn all_groups(&self) -> Vec<GroupId> {
        self.inner.router.all_groups()
    }

    #[must_use]
    pub fn connected(&self) -> Vec<NodeId> {
        self.inner.links.connected()
    }

    /// The newest cluster map that this node has seen. Asks nobody, so it is there without a leader, too.
    #[must_use]
    pub fn known_map(&self) -> Arc<ClusterMap> {
        self.router().map().get()
    }

    /// The leader of a group, if a quorum has confirmed it within the last two seconds and this node can reach
    /// it.
    #[must_use]
    pub fn leader(&self, group: GroupId) -> Option<NodeId> {
        self.node_state().leader_watch.leader(group, self.router())
    }

    /// How many milliseconds this node's clock is ahead of the others (negative: behind). `None` if it is right
    /// enough for the node to lead.
    #[must_use]
    pub fn clock_off(&self) -> Option<i64> {
        self.node_state().leader_watch.clocks().off()
    }

    /// The percentage of the last two seconds in which this node's threads have worked. `None` just after its start.
    #[must_use]
    pub fn busy_percent(&self) -> Option<u8> {
        self.node_state().leader_watch.own_load()
    }

    /// The peers that aren't linked.
    #[must_use]
    pub fn missing(&self) -> Vec<Missing> {
        self.router().missing()
    }

    /// Whether the cluster has a node with this id, or had one that was removed.
    #[must_use]
    pub fn has_had(&self, node: NodeId) -> bool {
        let map = self.inner.router.map().get();
        map.nodes.contains_key(&node) || map.removed.contains(&node)
    }

    /// Whether the newest cluster map that this node has seen lists it as removed.
    #[must_use]
    pub fn was_removed(&self) -> bool {
        self.inner.router.map().get().removed.contains(&self.inner.id)
    }

    #[must_use]
    pub fn is_refilling(&self) -> bool {
        self.inner.groups.is_refilling()
    }

    /// Becomes `Some` with a reason when the node cannot continue.
    #[must_use]
    pub fn fatal(&self) -> watch::Receiver<Option<String>> {
        self.inner.fatal.clone()
    }

    /// Waits until the repair after `quorate recover` is over, if there is one.
    pub async fn repaired(&self) {
        let mut repair = self.node_state().repair.subscribe();
        // An error is impossible, since `self` holds the sender.
        let _ = repair.wait_for(Option::is_none).await;
    }

    /// What that repair waits for. `None`: there is none under way.
    #[must_use]
    pub fn repair_waits_for(&self) -> Option<String> {
        self.node_state().repair.borrow().clone()
    }

    /// Shuts the groups down. Acknowledged writes are on disk even without this.
    pub async fn stop(&self) {
        self.inner.stopping.store(true, Ordering::Relaxed);
        let groups = self.local_groups();
        join_all(groups.iter().map(Group::shutdown)).await;
    }

    /// Free space of this node's disk, and whether writes are refused because of it.
    #[must_use]
    pub fn disk_level(&self) -> DiskLevel {
        self.router().disk_level()
    }

    pub(crate) fn router(&self) -> &Router {
        &self.inner.router
    }

    pub(crate) fn node_state(&self) -> &NodeState {
        &self.inner.node_state
    }

    pub(crate) fn execution(&self) -> &ExecutionState {
        &self.inner.node_state.execution
    }

    /// An id for a client that is about to join wait queues.
    pub(crate) fn new_waiter(&self) -> WaiterId {
        WaiterId {
            node: self.inner.id,
            boot: self.inner.boot,
            number: self.inner.waits.fetch_add(1, Ordering::Relaxed),
        }
    }

    #[must_use]
    pub fn request_timeout(&self) -> Duration {
        Duration::from_millis(self.inner.config.timeouts.request_ms)
    }

    pub(crate) fn txn_timeout(&self) -> Duration {
        Duration::from_millis(self.inner.config.timeouts.txn_ms)
    }

    /// The coordinator of a transaction that its client has numbered. Only the number counts, so that a retry reaches the same coordinator.
    /// That is one of the first ones, since nodes learn of added ones at different times.
    pub(crate) fn coordinator_of(&self, id: RequestId) -> GroupId {
        let count = u128::from(self.inner.config.cluster.coordinators);
        GroupId::Coordinator(u16::try_from((id.session ^ u128::from(id.seq)) % count).unwrap_or(0))
    }

    /// Chooses the coordinator of any other transaction over `shards`. Each coordinator is one task, so a node with many threads spreads
    /// transactions over several by their `hash`.
    pub(crate) fn coordinator_near(&self, shards: impl Iterator<Item = u16>, hash: u64) -> GroupId {
        let pick = hash as usize % self.threads().div_ceil(THREADS_PER_COORDINATOR);
        GroupId::Coordinator(self.router().nearest_coordinator(shards, pick))
    }
}
