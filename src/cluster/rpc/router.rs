//! Knows where the leaders and replicas of groups are. `leader_calls.rs` and `bundles.rs` send requests there.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use futures::future::BoxFuture;
use smallvec::SmallVec;

use super::absences::Absences;
use super::known_map::KnownMap;
use super::messages::{PeerReply, PeerRequest};
use super::nearest::nearest;
use super::readers::Readers;
use super::search::Search;
use super::stalls::Stalls;
use super::writers::Writers;
use quorate_base::measures::Count;
use quorate_base::{GroupId, NodeId};
use quorate_host::Stripes;
use quorate_machine::Read;
use quorate_raft::{Group, Groups, Links, SlowSteps};

/// Answers the requests that are neither proposals nor reads.
pub trait Service: Send + Sync {
    /// Begins to answer at once, and returns the rest as a future. A later request can rely on that order.
    fn answer<'a>(
        &'a self,
        router: &'a Router,
        group: GroupId,
        request: PeerRequest,
    ) -> BoxFuture<'a, PeerReply>;
}

/// Cheap to clone.
#[derive(Clone)]
pub struct Router {
    pub(super) inner: Arc<Inner>,
}

pub(super) struct Inner {
    pub(super) me: NodeId,
    pub(super) groups: Arc<Groups>,
    pub(super) links: Links,
    pub(super) map: KnownMap,
    /// The node that has answered last, by the group's number.
    hints: Stripes<BTreeMap<GroupId, NodeId>>,
    pub(super) writers: Writers,
    readers: Readers,
    absences: Absences,
    pub(super) bypasses_replicas: AtomicBool,
    stalls: Stalls,
    abandoned: Count,
    unanswered: Count,
    pub(super) service: Arc<dyn Service>,
}

impl Router {
    #[must_use]
    pub fn new(
        me: NodeId,
        groups: Arc<Groups>,
        links: Links,
        map: KnownMap,
        service: Arc<dyn Service>,
    ) -> Router {
        let hints = Stripes::<BTreeMap<GroupId, NodeId>>::default();
        for (&group, replicas) in &map.get().groups {
            hints
                .of(group.number())
                .extend(replicas.first().map(|&first| (group, first)));
        }
        Router {
            inner: Arc::new(Inner {
                me,
                groups,
                links,
                map,
                hints,
                writers: Writers::default(),
                readers: Readers::default(),
                absences: Absences::default(),
                bypasses_replicas: AtomicBool::new(false),
                stalls: Stalls::new(),
                abandoned: Count::default(),
                unanswered: Count::default(),
                service,
            }),
        }
    }

    /// This node.
    #[must_use]
    pub fn me(&self) -> NodeId {
        self.inner.me
    }

    /// The newest cluster map that this node has seen.
    #[must_use]
    pub fn map(&self) -> &KnownMap {
        &self.inner.map
    }

    /// Counts the writes to the groups led here, by gateway.
    #[must_use]
    pub fn writers(&self) -> &Writers {
        &self.inner.writers
    }

    pub(crate) fn readers(&self) -> &Readers {
        &self.inner.readers
    }

    pub(crate) fn absence_table(&self) -> &Absences {
        &self.inner.absences
    }

    pub(crate) fn stalls(&self) -> &Stalls {
        &self.inner.stalls
    }

    pub(crate) fn abandoned(&self) -> &Count {
        &self.inner.abandoned
    }

    /// Counts the clients' writes that were sent and got no answer. A copy of each may still be on its way.
    pub(crate) fn unanswered(&self) -> &Count {
        &self.inner.unanswered
    }

    /// The steps of requests that took long on this node.
    #[must_use]
    pub fn slow_steps(&self) -> &Arc<SlowSteps> {
        &self.inner.groups.figures().slow
    }

    /// The group's probable leader: the one that the replica here knows, or else the node that answered last.
    pub fn leader(&self, group: GroupId) -> NodeId {
        let preferred = || self.inner.map.get().groups.get(&group)?.first().copied();
        let known = self.known_leader(group).or_else(preferred);
        known.unwrap_or(self.inner.me)
    }

    fn known_leader(&self, group: GroupId) -> Option<NodeId> {
        let local = self.live_replica(group).and_then(|group| group.leader().0);
        local.or_else(|| self.inner.hints.of(group.number()).get(&group).copied())
    }

    /// Which of the first `count` coordinators should run a transaction over `shards` for the node `sender`. See [`nearest`].
    pub(crate) fn nearest_coordinator(
        &self,
        shards: impl Iterator<Item = u16>,
        (sender, pick): (NodeId, usize),
        count: u16,
    ) -> u16 {
        let coordinators: SmallVec<_, 8> = (0..count).map(|n| self.leader(GroupId::Coordinator(n))).collect();
        let shards: SmallVec<_, 8> = shards.map(|n| self.leader(GroupId::Shard(n))).collect();
        u16::try_from(nearest(&coordinators, &shards, sender, pick)).unwrap_or(0)
    }

    /// The leader, or for a read the follower on this node, if that is probably up to date and so answers sooner.
    pub(super) fn first_target(&self, group: GroupId, ask: &PeerRequest) -> NodeId {
        let leader = self.leader(group);
        let PeerRequest::Read(read) = ask else {
            return leader;
        };
        match self.current_follower(group, leader) {
            Some(follower) if Router::can_answer(&follower, read) => self.inner.me,
            _ => leader,
        }
    }

    pub(super) fn current_follower(&self, group: GroupId, leader: NodeId) -> Option<Group> {
        let follower = (leader != self.inner.me).then(|| self.follower(group))?;
        follower.filter(Group::seems_current)
    }

    pub(super) fn can_answer(follower: &Group, read: &Read) -> bool {
        match read {
            Read::Pipeline { .. } | Read::Values { .. } => true,
            Read::Run { .. } => !follower.peek(|state| state.needs_watches(read)),
            _ => false,
        }
    }

    /// This node's replica, if it is a follower that may serve reads. It sends its vote along, which counts towards
    /// the leader's quorum. A node that has lost its votes can't do that.
    pub fn follower(&self, group: GroupId) -> Option<Group> {
        let group = self.live_replica(group)?;
        self.reads_as_follower(&group).then_some(group)
    }

    pub(super) fn reads_as_follower(&self, group: &Group) -> bool {
        !group.is_leader() && !self.inner.groups.is_refilling()
    }

    /// This node's replica of the group.
    pub fn group(&self, group: GroupId) -> Option<Group> {
        self.inner.groups.get(group)
    }

    /// Whether this node has a live replica of the group. It knows the leader better than the hints do.
    pub(crate) fn has_replica(&self, group: GroupId) -> bool {
        self.live_replica(group).is_some()
    }

    /// Whether this node has lost its data, and still gets it from the others.
    pub fn is_refilling(&self) -> bool {
        self.inner.groups.is_refilling()
    }

    pub fn groups(&self) -> Vec<Group> {
        self.inner.groups.all()
    }

    /// All groups of the cluster, coordinators first. Without those that are new and have had no leader yet.
    pub fn all_groups(&self) -> Vec<GroupId> {
        let map = self.inner.map.get();
        let formed = map.groups.keys().filter(|group| !map.fresh.contains(group));
        formed.copied().collect()
    }

    pub fn remember(&self, group: GroupId, leader: NodeId) {
        self.inner.hints.of(group.number()).insert(group, leader);
    }

    /// The member to ask next, after `node` gave no useful answer.
    pub(crate) fn next(&self, group: GroupId, node: NodeId, search: &mut Search) -> NodeId {
        let known = self.known_leader(group).filter(|&known| self.is_reachable(known));
        let mut replicas = self.inner.map.replicas(group);
        replicas.retain(|&replica| self.is_reachable(replica));
        search.next(node, known, &replicas)
    }

    pub(super) fn is_reachable(&self, node: NodeId) -> bool {
        node == self.inner.me || self.inner.links.connected().contains(&node)
    }
}
