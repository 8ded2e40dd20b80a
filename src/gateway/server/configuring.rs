//! Brings a starting node's users and settings up to date, from the cluster and from its config.

use std::sync::Arc;
use std::time::Duration;

use crate::access::configured::Configured;
use crate::access::members::await_member_key;
use quorate_cluster::Node;
use quorate_config::Port;
use quorate_host::Network;

/// How long clients wait for edited settings. The first coordinator may have no leader.
const SETTINGS_WAIT: Duration = Duration::from_secs(5);

/// To be called before the node serves any client.
pub(super) async fn configure(node: &Node, users: Configured, network: &dyn Network) {
    quorate_host::spawn(Arc::clone(node.cluster_users()).keep_users_confirmed());
    let own = node.clone();
    let edits = quorate_host::spawn(async move {
        let settings = own.config().own_settings();
        own.cluster_settings()
            .apply_config(settings, own.config_record())
            .await;
    });
    // After this time the task goes on by itself.
    let edits = tokio::time::timeout(SETTINGS_WAIT, edits);
    let _ = futures::join!(
        node.cluster_settings().settings_settled(),
        edits,
        users.apply(node)
    );
    quorate_host::spawn(users.watch_logins(node.clone()));
    let config = node.config();
    let has_proofs = config.tls.covers(Port::Peer) || config.peers.secret_file.is_some();
    let own = config.node(node.id());
    if !has_proofs && own.is_ok_and(|own| !network.is_loopback(own.peer.ip())) {
        await_member_key(node).await;
    }
}
