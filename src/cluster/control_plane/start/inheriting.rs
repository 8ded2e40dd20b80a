//! Keeps the settings of a node that inherits them up to date, so that the order of restarts doesn't matter.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::control_plane::membership::remembered::{keep_inherited, with_store};
use crate::node::Node;
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::router::Router;
use quorate_base::NodeId;
use quorate_config::SharedSettings;
use quorate_storage::Store;

const EVERY: Duration = Duration::from_secs(2);

/// Runs as long as the node, if that inherits anything.
pub(super) async fn run(node: Node, store: Store) {
    let Some(changes) = node.inner.config.own_changes() else {
        return;
    };
    let (state, mut last) = (node.node_state(), None);
    loop {
        sleep(EVERY).await;
        let found = from_first_founder(node.router()).await;
        let Some((founder, settings)) = found.filter(|(_, found)| last.as_ref() != Some(found)) else {
            continue;
        };
        let config = changes.config(&settings, Vec::new(), BTreeMap::new(), PathBuf::new());
        state.settings.set_file(config.setting_values());
        state.local_settings.apply_settings(node.router());
        last = Some(Arc::clone(&settings));
        match with_store(&store, move |store| keep_inherited(store, &settings)).await {
            Ok(true) => tracing::info!(
                "inherited changed settings from node {founder}. Those that CONFIG SET can't change need a restart"
            ),
            Ok(false) => {}
            Err(e) => tracing::warn!("cannot persist the settings of node {founder}: {e}"),
        }
    }
}

async fn from_first_founder(router: &Router) -> Option<(NodeId, Arc<SharedSettings>)> {
    let (map, linked) = (router.map().get(), router.linked());
    for (&id, member) in &map.nodes {
        if member.nonce == 0
            && linked.contains(&id)
            && let Some(PeerReply::SharedSettings(Some(settings))) = router
                .ask_node(id, &PeerRequest::SharedSettings, Instant::now() + EVERY)
                .await
        {
            return Some((id, settings));
        }
    }
    None
}
