//! Asks all nodes for the transactions that their clients have begun. Only its gateway knows such a transaction before the commit.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;

use crate::node::Node;
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::payloads::OpenTransactions;
use quorate_base::{GroupId, NodeId};

/// Time for the nodes to answer.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Those of this node, and of each linked node that answers.
pub async fn open_transactions(node: &Node) -> BTreeMap<NodeId, OpenTransactions> {
    let (ask, limit) = (&PeerRequest::OpenTransactions, Instant::now() + TIMEOUT);
    let answers = node.connected().into_iter().map(|id| async move {
        // The request isn't about a group, so any group will do.
        match node
            .router()
            .ask_member(id, GroupId::Coordinator(0), ask, limit)
            .await?
        {
            PeerReply::OpenTransactions(open) => Some((id, open)),
            _ => None,
        }
    });
    let own = node.node_state().list_open.get().map(|list| (node.id(), list()));
    join_all(answers).await.into_iter().flatten().chain(own).collect()
}
