//! Asks all nodes of the cluster, and says why some haven't answered.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;

use crate::rpc::activity::{ActivityReply, ActivityRequest};
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::router::Router;
use quorate_base::NodeId;

/// Time for a node to answer, besides that for its work.
pub(super) const ANSWER: Duration = Duration::from_millis(1500);

/// Why an answer is missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unanswered {
    Silent,
    /// The keys of the shard are still being counted.
    Counting,
}

/// The merged answers of the nodes.
#[derive(Debug)]
pub struct Gathered<T> {
    pub rows: Vec<T>,
    pub unanswered: Vec<(NodeId, Unanswered)>,
}

/// The replies of this node and the others. `work` is the time that a node needs for the request.
pub(super) async fn ask_all(
    router: &Router,
    request: ActivityRequest,
    work: Duration,
) -> (Vec<(NodeId, ActivityReply)>, Vec<(NodeId, Unanswered)>) {
    let (request, limit) = (&PeerRequest::Activity(request), Instant::now() + work + ANSWER);
    let mut nodes: BTreeSet<NodeId> = router.map().get().nodes.keys().copied().collect();
    nodes.extend(router.linked().into_iter().chain([router.me()]));
    let ask = |&node| router.ask_node(node, request, limit);
    let replies = join_all(nodes.iter().map(ask)).await;
    let (mut answers, mut unanswered) = (Vec::new(), Vec::new());
    for (node, reply) in nodes.into_iter().zip(replies) {
        match reply {
            Some(PeerReply::Activity(reply)) => answers.push((node, reply)),
            _ => unanswered.push((node, Unanswered::Silent)),
        }
    }
    (answers, unanswered)
}
