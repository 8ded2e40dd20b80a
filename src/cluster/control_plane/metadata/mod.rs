//! The users and settings that the first coordinator stores for all nodes.

pub(crate) mod config_edits;
pub(crate) mod settings;
pub(crate) mod users;

use std::time::Duration;

use tokio::time::Instant;

use crate::rpc::messages::PeerRequest;
use crate::rpc::router::Router;
use quorate_base::NodeId;

/// Pause before a node is tried again.
const PAUSE: Duration = Duration::from_millis(20);

/// Sends a request to a node until it answers. Returns false if it doesn't within the limit.
async fn tell(router: &Router, node: NodeId, ask: &PeerRequest, limit: Instant) -> bool {
    loop {
        if router.ask_node(node, ask, limit).await.is_some() {
            return true;
        }
        if Instant::now() + PAUSE >= limit {
            return false;
        }
        tokio::time::sleep(PAUSE).await;
    }
}
