//! The options that a replica of a group is started with.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::admission::Admission;
use super::clocks::Clocks;
use super::disk_space::DiskSpace;
use super::halting::Gate;
use super::hibernation::HibernationOptions;
use super::lease::{LeaseOptions, Leases};
use super::linger::Linger;
use super::state::figures::Figures;
use super::state::shared::{Latest, Shared};
use super::used::Used;
use quorate_base::{GroupId, NodeId};
use quorate_storage::archive::Archive;

/// Options of a replica, and the objects that it shares with the node's other replicas.
#[derive(Clone)]
pub struct GroupOptions {
    /// This node.
    pub node: NodeId,
    /// The members that a new group is initialized with, this node included. A group that exists has its members in its log. Empty: the
    /// replica waits until the group's leader adds it.
    pub members: BTreeSet<NodeId>,
    /// Whether this node may have had a vote in the group that its disk has lost. Then a replica without a vote answers no call before
    /// [`Group::learn_term`](super::Group::learn_term).
    pub may_have_forgotten: bool,
    pub heartbeat_ms: u64,
    pub election_min_ms: u64,
    pub election_max_ms: u64,
    pub leases: LeaseOptions,
    pub hibernation: HibernationOptions,
    pub clocks: Clocks,
    pub admission: Arc<dyn Admission>,
    pub used: Used,
    pub latest: Latest,
    pub room: DiskSpace,
    pub linger: Arc<Linger>,
    pub figures: Figures,
    /// A random number for this process. It keeps the ids of its proposals apart from those of the node's earlier processes.
    pub boot: u32,
    /// Takes the entries that the replica applies.
    pub archive: Option<Archive>,
    pub gate: Arc<Gate>,
}

impl GroupOptions {
    /// Creates the replica's state, empty.
    pub(super) fn shared(&self, group: GroupId) -> Arc<Shared> {
        let mut shared = Shared::new(group, self.node, self.used.clone(), self.latest.clone());
        shared.room = self.room.clone();
        shared.slow = Arc::clone(&self.figures.slow);
        shared.leases = Leases::new(&self.figures);
        shared.archive.clone_from(&self.archive);
        shared.gate = Arc::clone(&self.gate);
        Arc::new(shared)
    }
}
