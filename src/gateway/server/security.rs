//! A node's certificates and secrets: who gets through which port, and by which way nodes reach each other.

use std::sync::Arc;

use super::node::ServerError;
use crate::access::configured::Configured;
use crate::access::members::Members;
use quorate_base::NodeId;
use quorate_config::{AccessSection, ClientCertificates, PeersSection, Port, TlsSection};
use quorate_host::files::Caller;
use quorate_host::tls::{self, Credentials, FileError, NodeFiles};
use quorate_host::{Clock, Listener, Network, NodeNetwork, Proofs, Renewable, Secrets, keep_fresh};
use quorate_machine::users::Users;

/// What the config's sections about TLS and peers say, with the files that they name.
pub struct Security {
    tls: TlsSection,
    credentials: Option<Arc<Credentials>>,
    secrets: Option<Arc<Secrets>>,
    allow_unproven: bool,
}

/// What a client is told that speaks no TLS at a port which takes only that.
fn answer(port: Port) -> &'static [u8] {
    match port {
        Port::Client | Port::RedisCluster | Port::Peer => b"-ERR this port takes only TLS: connect with rediss:// or --tls\r\n",
        Port::Memcached => b"SERVER_ERROR this port takes only TLS\r\n",
        Port::Admin => {
            b"HTTP/1.1 400 Bad Request\r\nconnection: close\r\ncontent-type: text/plain\r\n\r\nThis port takes only TLS: https://\n"
        }
    }
}

impl Security {
    /// Reads the files for a node. Its id is 0 if it hasn't joined a cluster yet.
    ///
    /// # Errors
    /// The first file that can't be used.
    pub fn load(tls: &TlsSection, peers: &PeersSection, node: NodeId) -> Result<Security, FileError> {
        let credentials = match tls.certificate_of(node) {
            None => None,
            Some((certificate, key)) => Some(Arc::new(Credentials::load(NodeFiles {
                certificate,
                key,
                authority: tls.authority.clone(),
                clients: match tls.client_certificates {
                    ClientCertificates::Off => tls::ClientCertificates::Off,
                    ClientCertificates::Optional => tls::ClientCertificates::Optional,
                    ClientCertificates::Required => tls::ClientCertificates::Required,
                },
                node_name: tls.covers(Port::Peer).then(|| tls.node_name.clone()),
            })?)),
        };
        let secrets = match &peers.secret_file {
            None => None,
            Some(file) => Some(Arc::new(Secrets::load(file.clone())?)),
        };
        Ok(Security {
            tls: tls.clone(),
            credentials,
            secrets,
            allow_unproven: peers.allow_unproven,
        })
    }

    /// The network for connections between nodes, for a node that doesn't run yet. `users`: those in its data directory.
    ///
    /// # Errors
    /// The ACL file can't be used.
    pub fn between_nodes(
        &self,
        below: Arc<dyn Network>,
        node: NodeId,
        access: &AccessSection,
        users: Arc<Users>,
    ) -> Result<Arc<dyn Network>, ServerError> {
        let configured = Configured::read(access).map_err(ServerError::Access)?;
        let members = Members::new(configured, access.protected_mode);
        members.recall(users);
        Ok(self.between_members(below, node, Arc::new(members)))
    }

    /// The same for a node that runs.
    pub(super) fn between_members(
        &self,
        below: Arc<dyn Network>,
        node: NodeId,
        members: Arc<Members>,
    ) -> Arc<dyn Network> {
        let proofs = Proofs {
            credentials: self.credentials.clone().filter(|_| self.tls.covers(Port::Peer)),
            secrets: self.secrets.clone(),
            membership: Some(members),
            optional: self.allow_unproven,
        };
        Arc::new(NodeNetwork::new(below, proofs, node))
    }

    /// Lets only TLS through a port that is for nothing else (`only_tls`), or for which the config says so.
    pub(super) fn guard(&self, listener: Listener, port: Port, only_tls: bool) -> Listener {
        let caller = if port == Port::Admin {
            Caller::Admin
        } else {
            Caller::Operator
        };
        match &self.credentials {
            Some(credentials) if only_tls || self.tls.covers(port) => {
                credentials.guard(listener, caller, answer(port))
            }
            // Without certificates, a config that needs them is refused.
            _ => listener,
        }
    }

    /// The node's certificate, if it has one.
    pub(super) fn credentials(&self) -> Option<&Arc<Credentials>> {
        self.credentials.as_ref()
    }

    /// Reads changed files again, and warns of certificates that expire soon.
    pub(super) fn keep_fresh(&self, clock: &Clock) {
        let credentials = self.credentials.clone().map(|all| all as Arc<dyn Renewable>);
        let secrets = self.secrets.clone().map(|all| all as Arc<dyn Renewable>);
        for what in credentials.into_iter().chain(secrets) {
            quorate_host::spawn(keep_fresh(what, Arc::clone(clock)));
        }
        if self.allow_unproven {
            tracing::warn!(
                "unauthenticated peers are accepted. Once all nodes can prove who they are, remove `allow_unproven`"
            );
        }
    }
}
