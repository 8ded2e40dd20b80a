//! `QUORATE UPGRADE`: shows which releases the nodes run, and makes an upgrade final.
//!
//! ```text
//!  waiting: nodes differ or are silent ─▶ ready: all run the new release ─finalize─▶ finishing ─all groups follow its rules─▶ final
//!    └────────────── each node can go back to the release before ──────┘
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;
use tokio::time::Instant;

use crate::control_plane::cluster_version::rules::releases;
use crate::node::Node;
use crate::rpc::agreed::HOME;
use crate::rpc::errors::unexpected;
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::payloads::Release;
use quorate_base::NodeId;
use quorate_machine::map::MapChange;
use quorate_machine::{Body, Read, Request, Response, Rules, Seen};

/// Time for the map, and for the nodes.
const TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait until all groups follow new rules. Groups without a quorum follow when they have one again.
const FOLLOWED_IN: Duration = Duration::from_secs(5);
const LOOK: Duration = Duration::from_millis(50);

/// How far an upgrade has got.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum UpgradeState {
    /// Nodes run different releases, or don't answer.
    Waiting,
    /// All nodes run a release that knows newer rules than the cluster follows.
    Ready,
    /// It is final, and some groups don't follow the new rules yet.
    Finishing,
    /// There is nothing to do.
    Final,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct NodeRelease {
    pub node: NodeId,
    /// `None`: the node doesn't answer.
    pub release: Option<Release>,
}

/// The releases that the nodes run, beside what the cluster agrees on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Upgrade {
    pub state: UpgradeState,
    /// The rules in the cluster map.
    pub rules: Rules,
    /// The newest rules that a node knows.
    pub newest: Rules,
    /// Why the upgrade can't be made final yet, or which nodes have replicas that don't follow the new rules.
    pub waits_for: Vec<String>,
    pub nodes: Vec<NodeRelease>,
}

impl Upgrade {
    fn of(rules: Rules, releases: BTreeMap<NodeId, Option<Release>>) -> Upgrade {
        let versions = |release: &Release| (release.wire, release.rules);
        let latest = releases.values().flatten().map(versions).max();
        let obstacles = releases.iter().filter_map(|(node, release)| match release {
            None => Some(format!("node {node} doesn't answer")),
            Some(release) if Some(versions(release)) < latest => {
                Some(format!("node {node} runs an older release than others"))
            }
            Some(_) => None,
        });
        let mut waits_for: Vec<String> = obstacles.collect();
        let newest = latest.map_or(rules, |(_, newest)| newest);
        let state = if !waits_for.is_empty() {
            UpgradeState::Waiting
        } else if newest > rules {
            UpgradeState::Ready
        } else {
            waits_for.extend(releases.iter().filter_map(|(node, release)| {
                let follows = release.as_ref()?.follows.filter(|follows| *follows < rules)?;
                Some(format!("node {node} has replicas on rules version {follows}"))
            }));
            if waits_for.is_empty() {
                UpgradeState::Final
            } else {
                UpgradeState::Finishing
            }
        };
        let nodes = releases.into_iter();
        Upgrade {
            state,
            rules,
            newest,
            waits_for,
            nodes: nodes
                .map(|(node, release)| NodeRelease { node, release })
                .collect(),
        }
    }
}

/// Asks all nodes which releases they run.
///
/// # Errors
/// The cluster map can't be read. The text says why.
pub async fn upgrade(node: &Node) -> Result<Upgrade, String> {
    let limit = Instant::now() + TIMEOUT;
    let read = PeerRequest::Read(Read::Map(0));
    let map = match node.router().ask(HOME, &read, limit).await {
        Ok(PeerReply::Seen(Seen::Map(Some(map)))) => map,
        Ok(_) => return Err("the cluster is starting and has no map yet: try again soon".into()),
        Err(error) => return Err(format!("the cluster map can't be read: {error}")),
    };
    let nodes: Vec<NodeId> = map.nodes.keys().copied().collect();
    let releases = releases(&nodes, node.router(), TIMEOUT).await;
    Ok(Upgrade::of(map.version.into(), releases))
}

/// Lets the cluster use everything that the nodes' release has. From then on, no node can go back to the release before. Does nothing
/// if the upgrade is final already.
///
/// # Errors
/// Some nodes run another release or don't answer, or the map can't be changed. The text says so.
pub async fn finalize_upgrade(node: &Node) -> Result<Upgrade, String> {
    let mut now = upgrade(node).await?;
    if now.state == UpgradeState::Waiting {
        let why = now.waits_for.join(", ");
        return Err(format!("cannot finalize the upgrade: {why}"));
    }
    if now.state == UpgradeState::Ready {
        agree_on(node, now.newest).await?;
    }
    let limit = Instant::now() + FOLLOWED_IN;
    while now.state != UpgradeState::Final && Instant::now() < limit {
        tokio::time::sleep(LOOK).await;
        now = upgrade(node).await?;
    }
    Ok(now)
}

/// Raises the rules in the cluster map. They never fall, so this may be repeated.
pub(crate) async fn agree_on(node: &Node, rules: Rules) -> Result<(), String> {
    let change = Body::Map(Box::new(MapChange::Version(rules.into())));
    let ask = PeerRequest::Propose(Request::anonymous(change));
    let limit = Instant::now() + node.request_timeout();
    match node.router().ask(HOME, &ask, limit).await {
        Ok(PeerReply::Response(Response::Done)) => Ok(()),
        Ok(PeerReply::Response(Response::MapRefused(why))) => Err(why.to_string()),
        Ok(other) => Err(unexpected(&other).to_string()),
        Err(error) => Err(format!("{error}. It is safe to retry")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Of nodes 1, 2, …: the rules that they know and those that they follow.
    fn state(agreed: u32, nodes: &[Option<(u32, u32)>]) -> (UpgradeState, Vec<String>) {
        let release = |(knows, follows): (u32, u32)| Release {
            program: "1.0".into(),
            wire: 10 + knows,
            rules: knows.into(),
            follows: Some(follows.into()),
        };
        let releases = (1..).zip(nodes.iter().map(|node| node.map(release)));
        let upgrade = Upgrade::of(agreed.into(), releases.collect());
        (upgrade.state, upgrade.waits_for)
    }

    #[test]
    fn an_upgrade_is_ready_when_all_nodes_run_the_new_release_and_final_when_all_follow_its_rules() {
        let (old, new, done) = (Some((2, 2)), Some((3, 2)), Some((3, 3)));
        assert_eq!(state(2, &[old, old]), (UpgradeState::Final, vec![]));
        let waits = vec!["node 2 runs an older release than others".to_string()];
        assert_eq!(state(2, &[new, old, new]), (UpgradeState::Waiting, waits));
        let waits = vec!["node 1 doesn't answer".to_string()];
        assert_eq!(state(2, &[None, new]), (UpgradeState::Waiting, waits));
        assert_eq!(state(2, &[new, new]), (UpgradeState::Ready, vec![]));
        let waits = vec!["node 1 has replicas on rules version 2".to_string()];
        assert_eq!(state(3, &[new, done]), (UpgradeState::Finishing, waits));
        assert_eq!(state(3, &[done, done]), (UpgradeState::Final, vec![]));
    }
}
