//! A sick node or a relayed link, as `/status` lists it.

use serde::{Deserialize, Serialize};

use quorate_base::NodeId;

/// In words, so that tools can show causes that they don't know.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct SickStatus {
    /// The sick node, or the one that dials the link. It has made the judgement.
    pub node: NodeId,
    /// The link's other end.
    pub peer: Option<NodeId>,
    /// The node that relays the link.
    pub relay: Option<NodeId>,
    /// A word for programs, such as `disk_stalled`.
    pub cause: String,
    pub recovering: bool,
    pub drained: bool,
    /// One sentence without a full stop.
    pub what: String,
    /// What to look at or to do.
    pub look: String,
}

impl SickStatus {
    /// Whether the node still takes part in quorums.
    pub(crate) fn is_only_slow(&self) -> bool {
        matches!(&*self.cause, "throttled" | "disk_slow" | "network_slow")
    }

    /// Whether it is about the link between these nodes.
    pub(crate) fn is_between(&self, one: NodeId, other: NodeId) -> bool {
        [(one, Some(other)), (other, Some(one))].contains(&(self.node, self.peer))
    }

    /// Whether it is why the syncs of a node are slow.
    pub(crate) fn explains_disk(&self, node: NodeId) -> bool {
        self.node == node && (self.is_of_disk() || self.cause == "throttled")
    }

    /// Whether it is why the round trips between two nodes are slow.
    pub(crate) fn explains_link(&self, from: NodeId, to: NodeId) -> bool {
        let is_end = |node: NodeId| node == from || node == to;
        is_end(self.node) && self.peer.is_none_or(is_end) && !self.is_of_disk()
    }

    fn is_of_disk(&self) -> bool {
        self.cause.starts_with("disk_")
    }
}
