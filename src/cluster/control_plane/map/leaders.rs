//! Asks each group's leader why it leads.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;

use crate::node::Node;
use crate::rpc::messages::{PeerReply, PeerRequest};
use quorate_base::{GroupId, NodeId};

/// Time for the leaders to answer.
const ANSWER: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderRow {
    pub group: GroupId,
    pub leader: Option<NodeId>,
    pub zone: Option<String>,
    pub why: String,
}

/// All groups of the cluster, coordinators first.
pub async fn leaders(node: &Node) -> Vec<LeaderRow> {
    let (map, limit) = (&node.known_map(), Instant::now() + ANSWER);
    let row = |group: GroupId| async move {
        let leader = node.leader(group);
        let why = match leader {
            None => "the group has no leader: see `quorate status`".into(),
            Some(leader) => match node
                .router()
                .ask_member(leader, group, &PeerRequest::WhyLeading, limit)
                .await
            {
                Some(PeerReply::WhyLeading(why)) if why.is_empty() => "it has only just taken over".into(),
                Some(PeerReply::WhyLeading(why)) => why,
                _ => format!("node {leader} doesn't answer"),
            },
        };
        let zone = leader.and_then(|leader| map.nodes.get(&leader)?.zone.clone());
        LeaderRow {
            group,
            leader,
            zone,
            why,
        }
    };
    join_all(node.all_groups().into_iter().map(row)).await
}
