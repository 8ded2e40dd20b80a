//! Asks the other nodes how busy they were lately, for the charts of the console.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;

use crate::node::Node;
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::payloads::TrafficPoint;
use quorate_base::{GroupId, NodeId};

/// Time for the nodes to answer.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The last `steps` of each linked node that answers.
pub async fn traffic_of_others(node: &Node, steps: usize) -> BTreeMap<NodeId, Vec<TrafficPoint>> {
    let (ask, limit) = (&PeerRequest::Traffic(steps), Instant::now() + TIMEOUT);
    let answers = node.connected().into_iter().map(|id| async move {
        // The request isn't about a group, so any group will do.
        match node
            .router()
            .ask_member(id, GroupId::Coordinator(0), ask, limit)
            .await?
        {
            PeerReply::Traffic(points) => Some((id, points)),
            _ => None,
        }
    });
    join_all(answers).await.into_iter().flatten().collect()
}
