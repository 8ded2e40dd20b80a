//! What operators see and change of the cluster map: its nodes, with what each tells about itself.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;

use super::checked::seen_here;
use crate::data_plane::executor::context::Context;
use crate::node::Node;
use crate::rpc::agreed::HOME;
use crate::rpc::errors::unexpected;
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::payloads::About;
use quorate_base::{Error, NodeId, Result};
use quorate_machine::map::{ClusterMap, MapChange, Member};
use quorate_machine::{Body, Response};
use quorate_ring::planner;

/// Time for the nodes and leaders to answer. Short, so that those that are gone don't hold up the list.
pub(super) const ANSWER: Duration = Duration::from_secs(1);

/// A node of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeRow {
    pub id: NodeId,
    pub member: Member,
    /// Replicas that run there; if it doesn't answer, those that the map has there.
    pub replicas: usize,
    pub presence: Presence,
}

/// Whether a node answers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Presence {
    Up(Box<About>),
    /// It doesn't answer, but other nodes are linked with it. It may be starting, or be cut off from this node.
    Silent,
    /// No node has been linked with it for so many milliseconds.
    Away(u64),
}

/// The newest cluster map.
///
/// # Errors
/// [`Error::Unavailable`] if no leader answers, [`Error::Retry`] if there is no map yet.
pub async fn read_map(node: &Node) -> Result<Box<ClusterMap>> {
    node.router().read_map().await
}

/// Changes the cluster map.
///
/// # Errors
/// [`Error::Invalid`] with the reason if the map refuses the change. All but [`Error::Unknown`] mean that nothing was changed.
pub async fn change_map(node: &Node, context: &Context, change: MapChange) -> Result<()> {
    match node
        .parts()
        .basics
        .writer
        .change(context, Body::Map(Box::new(change)))
        .await?
    {
        Response::Done => Ok(()),
        Response::MapRefused(why) => Err(Error::Invalid(why.to_string())),
        other => Err(unexpected(&PeerReply::Response(other))),
    }
}

/// All nodes of the cluster, in the order of their ids.
///
/// # Errors
/// As [`read_map`], if this node has no copy of the map either.
pub async fn nodes(node: &Node) -> Result<Vec<NodeRow>> {
    let map = last_map(node).await?;
    Ok(nodes_in(node, &map).await)
}

/// As [`nodes`] and [`plan`], by the newest map that this node has seen: for the console, which has to answer soon even if
/// there is no leader to read the map from.
pub async fn known_nodes(node: &Node) -> Vec<NodeRow> {
    nodes_in(node, &node.known_map()).await
}

async fn nodes_in(node: &Node, map: &ClusterMap) -> Vec<NodeRow> {
    let limit = Instant::now() + ANSWER;
    let asked = map.nodes.keys().map(|&id| about(node, id, limit));
    let answers = join_all(asked).await;
    rows(map, answers)
}

/// What the planners know besides the map, as far as this node can find it out.
pub(super) async fn seen(node: &Node, map: &ClusterMap, limit: Instant) -> planner::Seen {
    let answers = join_all(map.nodes.keys().map(|&id| about(node, id, limit))).await;
    let away = |row: NodeRow| match row.presence {
        Presence::Away(ms) => Some((row.id, node.now().saturating_sub(ms))),
        _ => None,
    };
    planner::Seen {
        away: rows(map, answers).into_iter().filter_map(away).collect(),
        // It lacks `sizes`: moves that even out data begin at once or not at all, so nothing waits for them.
        ..seen_here(node, map)
    }
}

/// The newest map. If no leader answers, the copy of the replica here, which may be older: operators need the list of nodes most when
/// many of them are gone.
pub(super) async fn last_map(node: &Node) -> Result<Box<ClusterMap>> {
    let error = match read_map(node).await {
        Ok(map) => return Ok(map),
        Err(error) => error,
    };
    let copy = node
        .group(HOME)
        .and_then(|replica| replica.peek(|machine| machine.as_coordinator()?.map().cloned()));
    copy.map(Box::new).ok_or(error)
}

/// What a node tells about itself. `None`: it doesn't answer.
async fn about(node: &Node, id: NodeId, limit: Instant) -> Option<Box<About>> {
    match node.router().ask_node(id, &PeerRequest::About, limit).await {
        Some(PeerReply::About(about)) => Some(about),
        _ => None,
    }
}

/// Joins the map's nodes with their answers, which are in the same order.
fn rows(map: &ClusterMap, answers: Vec<Option<Box<About>>>) -> Vec<NodeRow> {
    let mut replicas: BTreeMap<NodeId, usize> = BTreeMap::new();
    for node in map.groups.keys().flat_map(|&group| map.replicas(group)) {
        *replicas.entry(node).or_default() += 1;
    }
    let unlinked: Vec<BTreeMap<NodeId, u64>> = answers
        .iter()
        .flatten()
        .map(|about| about.unlinked.iter().copied().collect())
        .collect();
    let absence = |id: NodeId| {
        let told = unlinked.iter().map(|nodes| nodes.get(&id).copied());
        // Nodes that have started lately know only a part of the time.
        let longest = told.collect::<Option<Vec<u64>>>()?.into_iter().max();
        Some(longest.unwrap_or(0))
    };
    let row = |((&id, member), answer): ((&NodeId, &Member), Option<Box<About>>)| NodeRow {
        id,
        member: member.clone(),
        replicas: match &answer {
            Some(about) => about.replicas,
            None => replicas.get(&id).copied().unwrap_or(0),
        },
        presence: match answer {
            Some(about) => Presence::Up(about),
            None => absence(id).map_or(Presence::Silent, Presence::Away),
        },
    };
    map.nodes.iter().zip(answers).map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::GroupId;

    /// Nodes 1 to 4, of which 4 has no replicas.
    fn map() -> ClusterMap {
        let groups = [GroupId::Coordinator(0), GroupId::Shard(0), GroupId::Shard(1)];
        ClusterMap {
            epoch: 1,
            replication: 3,
            nodes: (1..=4).map(|id| (id, Member::default())).collect(),
            groups: groups.map(|group| (group, vec![1, 2, 3])).into(),
            ..ClusterMap::default()
        }
    }

    fn about(unlinked: &[(NodeId, u64)]) -> Box<About> {
        Box::new(About {
            replicas: 2,
            unlinked: unlinked.to_vec(),
            ..About::default()
        })
    }

    #[test]
    fn a_node_is_away_if_no_node_is_linked_with_it() {
        let answers = vec![
            Some(about(&[(3, 9_000), (4, 5)])),
            Some(about(&[(3, 70)])),
            None,
            None,
        ];
        let rows = rows(&map(), answers);
        assert!(matches!(rows[0].presence, Presence::Up(_)));
        assert_eq!(rows[2].presence, Presence::Away(9_000));
        assert_eq!(rows[3].presence, Presence::Silent, "node 2 is linked with it");
        let replicas: Vec<usize> = rows.iter().map(|row| row.replicas).collect();
        assert_eq!(replicas, [2, 2, 3, 0], "what nodes report, or else the map's");
    }
}
