//! Says what protected mode does to a node that listens beyond loopback and has no password, or that it is turned off.

use crate::access::accounts::Accounts;
use quorate_cluster::Node;
use quorate_config::{ClientCertificates, Config, NodeSection, Port};

/// Logs the warning, if there is one. The node must know the cluster's users.
pub(crate) fn warn(node: &Node) {
    let (config, accounts) = (node.config(), Accounts::of(&node.users().get()));
    let section = config.node(node.id()).ok().filter(|_| !accounts.ask_for_login());
    if let Some(warning) = section.and_then(|section| warning(config, section)) {
        tracing::warn!("{warning}. Set `requirepass` under [access], or see docs/security.md");
    }
}

fn warning(config: &Config, section: &NodeSection) -> Option<&'static str> {
    let tls = &config.tls;
    let is_certified = tls.covers(Port::Client) && tls.client_certificates == ClientCertificates::Required;
    let proves = tls.covers(Port::Peer) || config.peers.secret_file.is_some();
    let is_exposed = section.listens_at().any(|(what, address)| {
        let is_guarded = if what == "peer" { proves } else { is_certified };
        !is_guarded && !address.ip().to_canonical().is_loopback()
    });
    is_exposed.then_some(if config.access.protected_mode {
        "protected mode: there is no password, so only loopback is served"
    } else {
        "there is no password and protected mode is off, so anyone who can reach this node's ports can read and change all data"
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_nodes_beyond_loopback_are_warned_about() {
        let warned = |text: &str| {
            let config = Config::parse(text, "q.toml").expect("valid");
            warning(&config, &config.nodes[0]).unwrap_or_default()
        };
        let shipped = include_str!("../../../cluster-configs/three-nodes.toml");
        assert_eq!(warned(shipped), "");
        let exposed = shipped.replace("127.0.0.1", "192.0.2.1");
        assert!(warned(&exposed).starts_with("protected mode"));
        let open = exposed.replace("# protected_mode = true", "protected_mode = false");
        assert!(warned(&open).contains("anyone who can reach"));
    }
}
