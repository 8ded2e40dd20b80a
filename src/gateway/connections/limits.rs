//! How many clients a node accepts: as many as configured, unless its process may not have enough open files.

use quorate_cluster::Node;
use quorate_host::{backlog, files};

/// Redis's default backlog. The node warns if the system allows less.
const BACKLOG_MIN: u32 = 511;

#[must_use]
pub(crate) fn clients_max(node: &Node) -> usize {
    node.config().limits.connections.min(files::clients_max())
}

/// Warns if the system allows fewer clients than configured, or a short queue of connections that wait to be accepted.
pub(crate) fn log_limits(node: &Node) {
    let (wanted, fit) = (node.config().limits.connections, clients_max(node));
    if fit < wanted {
        let limit = files::limit();
        tracing::warn!(
            "this node accepts {fit} clients, not {wanted} (limits.connections): its process may have {limit} open files (ulimit -Hn)"
        );
    }
    let backlog = backlog();
    if backlog < BACKLOG_MIN {
        tracing::warn!(
            "bursts of new connections may stall for seconds: the listen backlog is only {backlog} (net.core.somaxconn)"
        );
    }
}
