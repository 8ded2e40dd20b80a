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
}

/// The state of this node.
#[must_use]
pub(crate) fn status(node: &Node, shared: &Shared) -> Status {
    status::note_clients(node, shared.outputs.bytes(), shared.admission.overload());
    Status {
        node: status::of_node(node),
        traffic: shared.history.last(),
    }
}
