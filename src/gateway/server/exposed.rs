//! Warns when strangers can reach a node and nothing keeps them out. The node serves nevertheless: the network itself may keep them out.

use std::net::SocketAddr;

use crate::access::accounts::Accounts;
use quorate_cluster::Node;
use quorate_config::{ClientCertificates, Config, NodeSection, Port};

const PASSWORD: &str = "
under [access], or at any time by CONFIG SET requirepass:
  requirepass = \"a long one\"";

const TLS: &str = "
under [tls], with certificates such as `quorate init --tls` makes:
  ports = [\"client\", \"redis_cluster\", \"memcached\", \"admin\", \"peer\"]
  certificate = \"tls/node-{id}.pem\"
  key = \"tls/node-{id}.key\"
  authority = \"tls/authority.pem\"
under [peers], until all nodes have these lines:
  allow_unproven = true";

/// Logs the warning, if there is one. The node must know the cluster's users.
pub(crate) fn warn(node: &Node) {
    let asks = Accounts::of(&node.users().get()).ask_for_login();
    let config = node.config();
    let section = config.node(node.id()).ok();
    if let Some(warning) = section.and_then(|section| warning(config, section, asks)) {
        tracing::warn!("{warning}");
    }
}

/// What to add to the config. `asks`: clients need a password.
fn warning(config: &Config, section: &NodeSection, asks: bool) -> Option<String> {
    let is_open = |address: &SocketAddr| !address.ip().to_canonical().is_loopback();
    let for_clients = [Some(section.client), Some(section.admin), section.memcached];
    let mut for_clients = for_clients.into_iter().chain([section.redis_cluster]).flatten();
    let tls = &config.tls;
    let certified = tls.covers(Port::Client) && tls.client_certificates == ClientCertificates::Required;
    let lets_clients_in = !asks && !certified && for_clients.any(|address| is_open(&address));
    let proves = tls.covers(Port::Peer) || config.peers.secret_file.is_some();
    let lets_nodes_in = !proves && is_open(&section.peer);
    if !lets_clients_in && !lets_nodes_in {
        return None;
    }
    let mut text = String::from(
        "anyone who can reach this node's ports can read and change all data. Restrict them to trusted machines, or add these lines to the \
         config file of all nodes (see docs/security.md and docs/tls.md):",
    );
    if lets_clients_in {
        text += PASSWORD;
    }
    if lets_nodes_in {
        text += TLS;
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHIPPED: &str = include_str!("../../../cluster-configs/three-nodes.toml");

    fn warned(text: &str, asks: bool) -> Option<String> {
        let config = Config::parse(text, "q.toml").expect("valid");
        warning(&config, &config.nodes[0], asks)
    }

    #[test]
    fn only_unprotected_nodes_beyond_loopback_are_warned_about() {
        assert_eq!(warned(SHIPPED, false), None);
        let open = SHIPPED.replace("127.0.0.1", "192.0.2.1");
        let all = warned(&open, false).expect("nothing protects it");
        assert!(all.contains(PASSWORD) && all.contains(TLS), "{all}");
        let peers = warned(&open, true).expect("strangers can join");
        assert!(!peers.contains("requirepass") && peers.contains(TLS), "{peers}");
        let with_secret = open.replace("# secret_file", "secret_file");
        let clients = warned(&with_secret, false).expect("there is no password");
        assert!(
            clients.contains(PASSWORD) && !clients.contains("[tls]"),
            "{clients}"
        );
        assert_eq!(warned(&with_secret, true), None);
    }

    #[test]
    fn the_shown_lines_are_valid() {
        let mut text = SHIPPED.replace("127.0.0.1", "192.0.2.1");
        let all = warned(&text, false).expect("nothing protects it");
        let mut section = "";
        for line in all.lines().skip(1) {
            match line.strip_prefix("under ") {
                Some(rest) => section = rest.split([',', ':']).next().expect("a section"),
                None => {
                    text = text.replace(
                        &format!("\n{section}\n"),
                        &format!("\n{section}\n{}\n", line.trim()),
                    );
                }
            }
        }
        assert_eq!(warned(&text, true), None);
    }
}
