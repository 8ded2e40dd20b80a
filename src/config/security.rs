//! The sections about TLS, and about what nodes prove to each other. The files that they name belong to the node, so none of this is shared
//! with the cluster.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::NodeSection;
use super::check::{Wrong, bad};
use quorate_base::NodeId;

/// Stands for the node's id in the names of files.
const ID: &str = "{id}";

/// A port of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Port {
    Client,
    RedisCluster,
    Memcached,
    Admin,
    Peer,
}

/// Whether clients have to show certificates.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ClientCertificates {
    #[default]
    Off,
    Optional,
    Required,
}

/// TLS, for clients and between nodes.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TlsSection {
    /// The ports that take only TLS.
    pub ports: Vec<Port>,
    pub certificate: Option<PathBuf>,
    pub key: Option<PathBuf>,
    /// Authorities that have issued the certificates of nodes and clients.
    pub authority: Option<PathBuf>,
    pub client_certificates: ClientCertificates,
    /// The name that the certificates of all nodes have.
    pub node_name: String,
}

impl Default for TlsSection {
    fn default() -> Self {
        TlsSection {
            ports: Vec::new(),
            certificate: None,
            key: None,
            authority: None,
            client_certificates: ClientCertificates::Off,
            node_name: "quorate-node".into(),
        }
    }
}

/// What nodes prove to each other besides their certificates.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct PeersSection {
    pub secret_file: Option<PathBuf>,
    /// Also accepts nodes that prove nothing.
    pub allow_unproven: bool,
}

/// The name of a file for the node with this id.
fn of_node(file: &Path, id: NodeId) -> PathBuf {
    match file.to_str() {
        Some(name) if name.contains(ID) => name.replace(ID, &id.to_string()).into(),
        _ => file.into(),
    }
}

impl TlsSection {
    /// Whether a port takes only TLS.
    #[must_use]
    pub fn covers(&self, port: Port) -> bool {
        self.ports.contains(&port)
    }

    /// The certificate and the private key of a node. `None`: it has none.
    #[must_use]
    pub fn certificate_of(&self, id: NodeId) -> Option<(PathBuf, PathBuf)> {
        let files = self.certificate.as_ref().zip(self.key.as_ref());
        files.map(|(certificate, key)| (of_node(certificate, id), of_node(key, id)))
    }

    /// Lets relative names of files start where the config file lies.
    pub(super) fn start_at(&mut self, dir: &Path) {
        for file in [&mut self.certificate, &mut self.key, &mut self.authority]
            .into_iter()
            .flatten()
        {
            *file = dir.join(&*file);
        }
    }

    /// Checks that everything is there that the ports of these nodes need.
    pub(super) fn check(&self, nodes: &[NodeSection]) -> Result<(), Wrong> {
        let wanted = !self.ports.is_empty() || nodes.iter().any(NodeSection::has_tls_ports);
        for (key, file) in [("certificate", &self.certificate), ("key", &self.key)] {
            if wanted && file.is_none() {
                return bad(format!("tls.{key}"), "must be set, since ports use TLS".into());
            }
            if !wanted && file.is_some() {
                let reason = "no port uses it. Name some in `ports`, or set `tls_client` of a node";
                return bad(format!("tls.{key}"), reason.into());
            }
        }
        let shown = self.client_certificates != ClientCertificates::Off || self.covers(Port::Peer);
        if shown && self.authority.is_none() {
            let reason = "must be set, since others are to show certificates, too";
            return bad("tls.authority", reason.into());
        }
        Ok(())
    }
}

impl PeersSection {
    /// As [`TlsSection::start_at`].
    pub(super) fn start_at(&mut self, dir: &Path) {
        if let Some(file) = &mut self.secret_file {
            *file = dir.join(&*file);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Config;

    const SHIPPED: &str = include_str!("../../cluster-configs/three-nodes.toml");
    const FILES: &str = "certificate = \"tls/node-{id}.pem\"\nkey = \"/k.pem\"\n";

    fn with(tls: &str, peers: &str) -> Result<Config, String> {
        let text = SHIPPED.replace("\n[tls]\n", &format!("\n[tls]\n{tls}"));
        let text = text.replace("\n[peers]\n", &format!("\n[peers]\n{peers}"));
        Config::parse(&text, "/etc/quorate/q.toml").map_err(|e| e.to_string())
    }

    #[test]
    fn files_lie_beside_the_config_and_may_be_named_after_their_node() {
        let tls = format!("ports = [\"client\", \"redis_cluster\"]\n{FILES}");
        let config = with(&tls, "secret_file = \"secret\"\n").expect("valid");
        let files = config.tls.certificate_of(3);
        assert_eq!(
            files,
            Some(("/etc/quorate/tls/node-3.pem".into(), "/k.pem".into()))
        );
        assert_eq!(config.peers.secret_file, Some("/etc/quorate/secret".into()));
        assert_eq!(config.tls.ports, [Port::Client, Port::RedisCluster]);
        assert_eq!(with("", "").expect("valid").tls, TlsSection::default());
    }

    #[test]
    fn settings_that_miss_something_are_refused() {
        let peer = format!("ports = [\"peer\"]\n{FILES}");
        for (tls, peers, expected) in [
            ("ports = [\"client\"]\n", "", "tls.certificate: must be set"),
            (FILES, "", "tls.certificate: no port uses it"),
            (&peer, "", "tls.authority: must be set"),
            ("ports = [\"redis\"]\n", "", "unknown variant `redis`"),
        ] {
            let error = with(tls, peers).expect_err(expected);
            assert!(error.contains(expected), "{expected:?} not in {error:?}");
        }
    }

    #[test]
    fn a_node_has_further_ports_for_tls() {
        let text = SHIPPED.replace("\nid = 2\n", "\nid = 2\ntls_client = \"127.0.0.1:7502\"\n");
        let text = text.replace("\n[tls]\n", &format!("\n[tls]\n{FILES}"));
        let config = Config::parse(&text, "q.toml").expect("valid");
        assert_eq!(config.nodes[1].tls.client, "127.0.0.1:7502".parse().ok());
        assert_eq!(config.nodes[1].client_address(), "127.0.0.1:7002");
        let taken = text.replace("7502", "7003");
        assert!(Config::parse(&taken, "q.toml").is_err());
    }
}
