//! A running node, as the modules above and the gateway use it.

mod features;
mod handles;
pub(crate) mod parts;
mod service;
pub(crate) mod state;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use tokio::sync::watch;
use tokio::time::Instant;

use self::parts::{Parts, Wiring};
use self::state::NodeState;
use crate::control_plane::monitors::members;
use crate::findings::Usable;
use crate::rpc::router::Router;
use quorate_base::{GroupId, Millis, NodeId};
use quorate_config::Config;
use quorate_host::{Clock, random_u64};
use quorate_machine::map::ClusterMap;
use quorate_raft::{DiskLevel, Group, Groups, Links, Missing};
use quorate_storage::Identity;

/// A running node. Cheap to clone.
#[derive(Clone)]
pub struct Node {
    pub(super) inner: Arc<Inner>,
}

/// What a node consists of.
pub(super) struct Inner {
    pub config: Arc<Config>,
    pub id: NodeId,
    pub clock: Clock,
    pub identity: Identity,
    pub groups: Arc<Groups>,
    pub links: Links,
    pub router: Router,
    pub node_state: NodeState,
    pub parts: Parts,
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
    pub(crate) fn new(
        config: Arc<Config>,
        identity: Identity,
        groups: Arc<Groups>,
        links: Links,
        router: Router,
        node_state: NodeState,
        fatal: watch::Receiver<Option<String>>,
    ) -> Node {
        // Distinguishes this process's proposals from those of the node's earlier processes.
        let boot = random_u64() as u32;
        let stopping = Arc::default();
        let parts = Parts::new(&Wiring {
            config: &config,
            groups: &groups,
            router: &router,
            state: &node_state,
            stopping: &stopping,
            boot,
        });
        let inner = Arc::new(Inner {
            config,
            id: router.me(),
            clock: node_state.leader_watch.clocks().clock(),
            identity,
            groups,
            links,
            router,
            node_state,
            parts,
            boot,
            fatal,
            stopping,
        });
        Node { inner }
    }

    #[must_use]
    pub fn id(&self) -> NodeId {
        self.inner.id
    }

    #[must_use]
    pub fn config(&self) -> &Config {
        &self.inner.config
    }

    /// The zone that this node announces.
    #[must_use]
    pub fn zone(&self) -> Option<&str> {
        self.config().node(self.id()).ok()?.announced_zone()
    }

    /// Number of threads that serve clients and groups.
    #[must_use]
    pub fn threads(&self) -> usize {
        self.inner.config.threads_of(self.inner.id)
    }

    #[must_use]
    pub fn cluster_id(&self) -> u128 {
        self.inner.identity.cluster_id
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
    pub fn recent_stall(&self, now: Instant) -> Option<Duration> {
        self.router().stalls().recent(now)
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

    /// What each member is good for, as far as this node knows.
    #[must_use]
    pub fn usable(&self) -> Usable {
        members::usable(self.router(), &self.node_state().health)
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

    /// The groups that have had no leader for longer than a request waits, while most others had one.
    #[must_use]
    pub fn groups_out_of_service(&self) -> Vec<GroupId> {
        self.node_state().leader_watch.lost_for(self.request_timeout())
    }

    /// Whether some groups have no leader, while most others have one.
    #[must_use]
    pub fn has_partial_outage(&self) -> bool {
        !self.node_state().leader_watch.lost_for(Duration::ZERO).is_empty()
    }

    /// What the script with this SHA-1, or the function with this name, is expected to take.
    #[must_use]
    pub fn time_of_script(&self, name: &[u8]) -> Duration {
        self.parts().computing.profiles.time_of(name)
    }

    /// How many milliseconds this node's clock is ahead of the others (negative: behind). `None` if it is right
    /// enough for the node to lead.
    #[must_use]
    pub fn clock_off(&self) -> Option<i64> {
        self.node_state().leader_watch.clocks().off()
    }

    /// By how many milliseconds a replicated time is ahead of the nodes' clocks. `None` if skew between those can explain it.
    #[must_use]
    pub fn ahead_of_clocks(&self, time: Millis) -> Option<Millis> {
        self.node_state().leader_watch.clocks().lead_of(time)
    }

    /// As [`Node::ahead_of_clocks`], for the latest replicated time of the groups here.
    #[must_use]
    pub fn log_time_ahead(&self) -> Option<Millis> {
        self.ahead_of_clocks(self.now())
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

    /// Whether the newest cluster map that this node has seen lists it as removed.
    #[must_use]
    pub fn was_removed(&self) -> bool {
        self.inner.router.map().get().removed.contains(&self.inner.id)
    }

    /// Whether a peer has found the node's data directory outdated. The node ends then, and its next start refills it.
    #[must_use]
    pub fn is_outdated(&self) -> bool {
        *self.inner.links.outdated().borrow()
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

    pub(crate) fn parts(&self) -> &Parts {
        &self.inner.parts
    }
}
