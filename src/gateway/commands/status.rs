//! `QUORATE STATUS`, which `/status` on the admin port gives, too: a node's state as JSON.

use serde::Serialize;

use crate::shared::Shared;
use quorate_cluster::{Node, NodeStatus, TrafficPoint, status};

#[derive(Debug, Serialize)]
pub(crate) struct Status {
    #[serde(flatten)]
    pub node: NodeStatus,
    /// How busy and how slow the node was in the last seconds. `None`: it has just started.
    pub traffic: Option<TrafficPoint>,
    /// Bytes of replies that wait for clients to take them.
    pub unread_replies: usize,
}

/// The state of this node.
#[must_use]
pub(crate) fn status(node: &Node, shared: &Shared) -> Status {
    Status {
        node: status::of_node(node),
        traffic: shared.history.last(),
        unread_replies: shared.outputs.bytes(),
    }
}
