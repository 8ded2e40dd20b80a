//! Founds the cluster map, and decides with which rules the cluster begins.
//!
//! A cluster without a map is new, or its data is from before there were maps. Either way all its nodes have just been started, and none
//! can go back to an earlier release. So it begins with the newest rules that all nodes know. From then on they rise by
//! `quorate upgrade --finalize`, or when a node starts and finds them too old (`start/rules.rs`).
//!
//! A node that doesn't answer counts as running the same release, since the nodes of a new cluster start one after another. If it runs an
//! older one after all, it refuses the log and says so.

use std::sync::Arc;
use std::time::Duration;

use super::rules::{in_map, releases};
use crate::control_plane::membership::remembered::member_of;
use crate::rpc::agreed::HOME;
use crate::rpc::router::Router;
use quorate_base::NodeId;
use quorate_config::Config;
use quorate_machine::map::{ClusterMap, MapChange};
use quorate_machine::{Body, Request, Rules};

const LOOK: Duration = Duration::from_millis(50);
/// Time for a node to answer.
const ANSWER: Duration = Duration::from_secs(1);

/// Runs until the replica of the first coordinator here has a map. Returns at once if there is no replica.
pub(crate) async fn run(config: Arc<Config>, router: Router) {
    while let Some(group) = router.group(HOME) {
        if group.peek(in_map).is_some() {
            return;
        }
        if group.is_leader() {
            let rules = first_rules(&config, &router).await;
            let found = MapChange::Bootstrap(Box::new(first_map(&config, rules)));
            let found = Request::anonymous(Body::Map(Box::new(found)));
            if let Err(e) = group.propose(found).await {
                tracing::debug!("the cluster map is not logged yet: {e}");
            }
        }
        tokio::time::sleep(LOOK).await;
    }
}

/// The newest rules that all nodes know that answer.
async fn first_rules(config: &Config, router: &Router) -> Rules {
    let nodes: Vec<NodeId> = config.nodes.iter().map(|node| node.id).collect();
    let releases = releases(&nodes, router, ANSWER).await;
    let known = releases.into_values().flatten().map(|release| release.rules);
    known.fold(Rules::newest(), Rules::min)
}

/// The map of a cluster whose nodes and replicas are as the config says.
pub(crate) fn first_map(config: &Config, rules: Rules) -> ClusterMap {
    ClusterMap {
        epoch: 1,
        replication: u16::try_from(config.cluster.replication).unwrap_or(u16::MAX),
        nodes: config
            .nodes
            .iter()
            .map(|node| (node.id, member_of(node)))
            .collect(),
        groups: config.placement(),
        version: rules.into(),
        ..ClusterMap::default()
    }
}
