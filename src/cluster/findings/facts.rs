//! What is known of a cluster. A node gathers it from its peers' pulses, and `quorate status` from the answers of all nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::health::{Report, SickStatus};
use quorate_base::NodeId;
use quorate_ring::planner::Outlook;

#[derive(Debug, Clone, Default)]
pub struct Facts {
    pub nodes: NodeFacts,
    /// Addresses that don't answer, each with the reason, if it isn't known which node they belong to.
    pub silent_addresses: Vec<(String, String)>,
    /// Empty: not known.
    pub quorums: Vec<Quorum>,
    /// Number of all groups.
    pub groups: usize,
    pub lost: Vec<LostGroup>,
    pub unwritable: Vec<FullGroup>,
    /// Groups that no node archives, in a cluster with an archive.
    pub unarchived: Vec<String>,
    /// If the cluster is a standby: how old its data may be, in seconds.
    pub standby_lag_s: Option<u64>,
    /// `None`: the sizes of the shards aren't known yet.
    pub room: Option<Arc<Outlook>>,
}

/// The part of the facts that tells which nodes are usable.
#[derive(Debug, Clone, Default)]
pub struct NodeFacts {
    pub members: BTreeMap<NodeId, Member>,
    /// The sick nodes and relayed links.
    pub sick: Vec<SickStatus>,
}

#[derive(Debug, Clone, Default)]
pub struct Member {
    pub zone: Option<String>,
    pub contact: Contact,
    /// Its last report. Empty if there is none.
    pub report: Arc<Report>,
}

/// Whether a node answers. The texts say why it doesn't.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Contact {
    #[default]
    Answers,
    /// It is linked, but has missed its last pulses.
    Late,
    /// It is linked again, and has not answered since.
    Returning,
    /// It is linked, but has missed its pulses for seconds.
    Unresponsive,
    /// It says that it is starting.
    Starting(String),
    Silent(String),
}

impl Member {
    pub(super) fn runs(&self) -> bool {
        matches!(self.contact, Contact::Answers | Contact::Late)
    }

    pub(super) fn lacks_link_to(&self, peer: NodeId) -> bool {
        let linked = self.report.connected.as_ref();
        linked.is_some_and(|linked| !linked.contains(&peer))
    }
}

/// Voters, of which a majority has to work for these groups. A group that changes its replicas needs that of the old and of the new ones.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quorum {
    pub voters: Vec<NodeId>,
    pub groups: Vec<String>,
}

/// A group without a leader that a quorum has lately confirmed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostGroup {
    pub group: String,
    /// The nodes with its replicas. Empty: not known.
    pub replicas: Vec<NodeId>,
    /// Those of them that don't answer.
    pub absent: Vec<NodeId>,
}

impl LostGroup {
    /// Whether a majority of its replicas answers, as far as is known.
    pub(super) fn has_majority(&self) -> bool {
        self.absent.len() * 2 < self.replicas.len() || self.replicas.is_empty()
    }
}

/// A group that refuses writes, because no majority of its nodes has disk space.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FullGroup {
    pub group: String,
    /// Its nodes with full disks.
    pub full: Vec<NodeId>,
}
