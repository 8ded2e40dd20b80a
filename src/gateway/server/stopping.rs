//! Ends a node in order, so that neither its clients nor those of other nodes see more than a closed connection.
//!
//! ```text
//!  not ready, no new connections ─▶ others lead its groups, its leases end ─▶ commands are answered, connections closed ─▶ its replicas stop
//! ```
//!
//! All limits together are shorter than the time after which service managers kill a process: 30 s in Kubernetes, 90 s in systemd.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::starting::Starting;
use crate::shared::Shared;
use quorate_cluster::{Node, status};

/// Time for other nodes to take over the groups that are led here. They usually need some milliseconds.
const HAND_OVER: Duration = Duration::from_secs(3);
/// Time for running commands, and for clients to take their replies.
const ANSWERS: Duration = Duration::from_secs(8);
/// Time to confirm the pops that were answered last.
const LOANS: Duration = Duration::from_secs(2);
/// Time for the replicas to stop.
const REPLICAS: Duration = Duration::from_secs(1);
const LOOK: Duration = Duration::from_millis(10);

/// Stops a node that others outlive.
pub(crate) async fn leave(starting: &Starting, shared: &Shared, node: &Node) {
    shared.stopping.cancel();
    status::note_stopping(node);
    tokio::join!(hand_over(node), node.leaving().give_up_leases());
    // Before that, connections wait for the start and not for signals.
    if starting.is_open() {
        let answered = async {
            while shared.connections.load(Ordering::Relaxed) > 0 {
                // Each time, since a connection that was just accepted may be missing in the list.
                shared.clients.dismiss();
                tokio::time::sleep(LOOK).await;
            }
        };
        if timeout(ANSWERS, answered).await.is_err() {
            let left = shared.connections.load(Ordering::Relaxed);
            tracing::warn!(
                "closing {left} client connection(s) that still have running commands or unread replies"
            );
        }
        // The others may have given groups back meanwhile.
        hand_over(node).await;
    }
    stop(shared, node).await;
}

async fn hand_over(node: &Node) {
    let left = node.leaving().hand_over_all(Instant::now() + HAND_OVER).await;
    if !left.is_empty() {
        tracing::info!(
            "cannot transfer leadership of {} group(s): no other node can take over now",
            left.len()
        );
    }
}

/// Stops a node together with all others of its process. Clients stay connected until the runtime ends, so that requests in progress can
/// still be answered.
pub(crate) async fn stop(shared: &Shared, node: &Node) {
    shared.stopping.cancel();
    if timeout(LOANS, shared.loans.confirmed()).await.is_err() {
        tracing::warn!(
            "the elements that were popped last may be delivered twice, since their delivery is not confirmed"
        );
    }
    let _ = timeout(REPLICAS, node.stop()).await;
}
