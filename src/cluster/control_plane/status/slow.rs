//! Asks all nodes for the steps of slow commands.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use crate::node::Node;
use crate::rpc::messages::{PeerReply, PeerRequest};
use quorate_base::{GroupId, NodeId, TxnId};
use quorate_raft::SlowStep;

/// Time for the nodes to answer. What one of them knows is missing if it doesn't.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Commands whose steps a gateway asks for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SlowRequests {
    /// Their writes and transactions.
    pub txns: BTreeSet<TxnId>,
    /// The groups that they have read.
    pub reads: BTreeSet<GroupId>,
    /// Since when the first of them runs.
    pub within: Duration,
}

/// The steps that took long, each with the node that has told of it.
pub async fn slow_steps(node: &Node, requests: SlowRequests) -> Vec<(NodeId, SlowStep)> {
    let limit = Instant::now() + TIMEOUT;
    let ask = PeerRequest::SlowSteps {
        txns: requests.txns,
        reads: requests.reads,
        within_ms: u64::try_from(requests.within.as_millis()).unwrap_or(u64::MAX),
    };
    let map = node.router().map().get();
    let mut found = Vec::new();
    for (id, answer) in node
        .router()
        .ask_nodes(map.nodes.keys().copied(), &ask, limit)
        .await
    {
        if let PeerReply::SlowSteps(steps) = answer {
            found.extend(steps.into_iter().map(|step| (id, step)));
        }
    }
    found
}
