//! Starts this node's replicas: those that it has at its start, and those that it gets while it runs.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::{join, term};
use crate::data_plane::commit::driver::Driver;
use crate::node::state::NodeState;
use crate::rpc::router::Router;
use quorate_base::{GroupId, Mutant, NodeId, mutant};
use quorate_config::Config;
use quorate_host::{Clock, Uptime};
use quorate_raft::halting::{Gate, Gates};
use quorate_raft::{Confirmer, Group, GroupOptions, Groups, HibernationOptions, LeaseOptions, Links};
use quorate_storage::archive::Archive;
use quorate_storage::{Journal, Snapshots};

/// What replicas need of the node.
#[derive(Clone)]
pub(crate) struct Replicas {
    pub node: NodeId,
    pub boot: u32,
    pub config: Arc<Config>,
    pub groups: Arc<Groups>,
    pub links: Links,
    pub router: Router,
    pub node_state: NodeState,
    pub clock: Clock,
    pub uptime: Uptime,
    pub journal: Journal,
    pub snapshots: Snapshots,
    pub confirmer: Confirmer,
    pub archive: Option<Archive>,
    /// `None` in simulations, whose crashes say nothing about entries.
    pub gates: Option<Arc<Gates>>,
}

impl Replicas {
    /// Loads a replica's snapshot, replays its log, and starts its Raft.
    pub(super) async fn load(
        &self,
        group: GroupId,
        members: BTreeSet<NodeId>,
        gate: Arc<Gate>,
    ) -> Result<Group, String> {
        let (timeouts, settings) = (&self.config.timeouts, self.node_state.settings.clone());
        let (health, map) = (self.node_state.health.clone(), self.router.map().clone());
        let options = GroupOptions {
            node: self.node,
            members,
            may_have_forgotten: self.may_have_forgotten(group),
            heartbeat_ms: timeouts.heartbeat_ms,
            election_min_ms: timeouts.election_min_ms,
            election_max_ms: timeouts.election_max_ms,
            hibernation: HibernationOptions {
                after: self.config.hibernate_ms().map(Duration::from_millis),
                election_max: Duration::from_millis(timeouts.election_max_ms),
            },
            leases: LeaseOptions {
                scope: Arc::new(move || settings.lease_scope()),
                is_fit: Arc::new(move |leader| health.may_hold_lease(leader, &map.replicas(group))),
                uptime: Arc::clone(&self.uptime),
            },
            clocks: self.node_state.leader_watch.clocks().clone(),
            admission: Arc::new(self.node_state.memory.clone()),
            used: self.node_state.memory.used(),
            latest: self.groups.latest(),
            room: self.groups.room().clone(),
            linger: Arc::clone(self.groups.linger()),
            figures: self.groups.figures().clone(),
            boot: self.boot,
            archive: self.archive.clone(),
            gate,
        };
        let (journal, snapshots) = (self.journal.clone(), self.snapshots.clone());
        let confirmer = self.confirmer.clone();
        Group::start(group, options, journal, snapshots, self.links.clone(), confirmer).await
    }

    /// Whether this node may have lost a vote in the group. That is also so if the replica only moves here: it may have been here before,
    /// and have moved away before the node lost its disk. A voter that has not lost its disk must not wait, since its group may need it.
    fn may_have_forgotten(&self, group: GroupId) -> bool {
        if self.groups.is_refilling() {
            return !mutant::is(Mutant::EmptiedNodeTakesAnyTerm);
        }
        if mutant::is(Mutant::NewReplicaTakesAnyTerm) || mutant::is(Mutant::VoteForgottenOnRemoval) {
            return false;
        }
        let map = self.router.map().get();
        map.groups
            .get(&group)
            .is_some_and(|voters| !voters.contains(&self.node))
    }

    /// Initializes the new groups with a replica here. Their preferred leaders do that at once, other nodes later.
    pub(crate) fn form(&self) -> impl Future<Output = ()> + Send + use<> {
        let (me, map) = (self.node, self.router.map().clone());
        let preferred = move |group: &Group| map.replicas(group.id()).first() == Some(&me);
        let timeout = Duration::from_millis(self.config.timeouts.election_max_ms * 5);
        join::form(Arc::clone(&self.groups), preferred, timeout)
    }

    /// Lets a new replica stand for election, unless the node has lost its votes. As long as it is a learner, that has no effect.
    pub(crate) fn let_vote(&self, group: &Group) {
        if !self.groups.is_refilling() {
            group.may_elect();
        }
    }

    /// Starts the tasks that serve a replica.
    pub(crate) fn serve(&self, group: Group) {
        if group.lacks_term() {
            group.spawn(term::learn(
                group.clone(),
                self.router.clone(),
                self.links.clone(),
            ));
        }
        if let GroupId::Coordinator(_) = group.id() {
            let (groups, clock) = (Arc::clone(&self.groups), Arc::clone(&self.clock));
            let lasting: Clock = Arc::new(move || groups.now(clock()));
            let NodeState { drivers, pubsub, .. } = &self.node_state;
            Driver::spawn(group, self.router.clone(), drivers, pubsub.clone(), lasting);
        } else {
            self.node_state.follow(&group, &self.router);
        }
    }
}
