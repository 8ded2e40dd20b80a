//! Asks the linked nodes about their clients, of which only they know.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::node::Node;
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::payloads::{OpenTransactions, TrafficPoint};
use quorate_base::NodeId;

/// Time for the nodes to answer.
const TIMEOUT: Duration = Duration::from_secs(1);

async fn ask_linked(node: &Node, request: PeerRequest) -> impl Iterator<Item = (NodeId, PeerReply)> {
    let limit = Instant::now() + TIMEOUT;
    node.router()
        .ask_nodes(node.connected(), &request, limit)
        .await
        .into_iter()
}

/// The transactions that clients have begun and not committed, on this node and each linked one that answers.
pub async fn open_transactions(node: &Node) -> BTreeMap<NodeId, OpenTransactions> {
    let own = node.node_state().list_open.get().map(|list| (node.id(), list()));
    let open = |(id, reply)| match reply {
        PeerReply::OpenTransactions(open) => Some((id, open)),
        _ => None,
    };
    let replies = ask_linked(node, PeerRequest::OpenTransactions).await;
    replies.filter_map(open).chain(own).collect()
}

/// How busy each linked node that answers was in its last `steps`, for the charts of the console.
pub async fn traffic_of_others(node: &Node, steps: usize) -> BTreeMap<NodeId, Vec<TrafficPoint>> {
    let points = |(id, reply)| match reply {
        PeerReply::Traffic(points) => Some((id, points)),
        _ => None,
    };
    ask_linked(node, PeerRequest::Traffic(steps))
        .await
        .filter_map(points)
        .collect()
}
