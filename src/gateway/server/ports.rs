//! Binds a node's ports, and hands their connections to what serves them.

use std::net::SocketAddr;
use std::sync::Arc;

use super::accept::Accepting;
use super::admin;
use super::node::ServerError;
use super::security::Security;
use super::starting::ClientProtocol;
use crate::access::members::Members;
use crate::shared::Shared;
use quorate_cluster::Env;
use quorate_config::{Config, NodeSection, Port};
use quorate_host::{Listener, Network};

pub(super) async fn bind(
    network: &dyn Network,
    what: &'static str,
    address: SocketAddr,
) -> Result<Listener, ServerError> {
    network.bind(address).await.map_err(|source| ServerError::Bind {
        what,
        address,
        source,
    })
}

/// All listeners of a node except the one for peers, with their addresses.
pub(super) struct Ports(Vec<(Port, Listener, SocketAddr)>);

impl Ports {
    /// Binds the node's addresses.
    async fn bind(
        network: &dyn Network,
        section: &NodeSection,
        security: &Security,
    ) -> Result<Ports, ServerError> {
        let (tls, mut ports) = (&section.tls, Vec::new());
        for (what, port, address, only_tls) in [
            ("client", Port::Client, Some(section.client), false),
            ("admin", Port::Admin, Some(section.admin), false),
            ("memcached", Port::Memcached, section.memcached, false),
            ("redis_cluster", Port::RedisCluster, section.redis_cluster, false),
            ("tls_client", Port::Client, tls.client, true),
            ("tls_admin", Port::Admin, tls.admin, true),
            ("tls_memcached", Port::Memcached, tls.memcached, true),
        ] {
            if let Some(address) = address {
                let listener = bind(network, what, address).await?;
                ports.push((port, security.guard(listener, port, only_tls), address));
            }
        }
        Ok(Ports(ports))
    }

    /// Starts to accept connections. `starting.rs` answers them until the node has started.
    pub(super) fn open(self, accepting: &Accepting) {
        for (port, listener, address) in self.0 {
            let accepting = accepting.clone();
            let protocol = match port {
                Port::Admin => {
                    let Accepting { starting, shared, .. } = accepting;
                    quorate_host::spawn(admin::serve(listener, address, starting, shared));
                    continue;
                }
                Port::Memcached => ClientProtocol::Memcached,
                Port::RedisCluster => ClientProtocol::RedisCluster,
                Port::Client | Port::Peer => ClientProtocol::Redis,
            };
            quorate_host::spawn(accepting.accept(listener, address, protocol));
        }
    }
}

/// Binds all addresses of a node. The last result listens for peers. The network in the first one is for connections between nodes.
pub(super) async fn listen(
    env: Env,
    config: &Config,
    section: &NodeSection,
    shared: &Shared,
    members: Arc<Members>,
) -> Result<(Env, Ports, Listener), ServerError> {
    let security = Security::load(&config.tls, &config.peers, section.id)?;
    let ports = Ports::bind(env.network.as_ref(), section, &security).await?;
    let network = security.between_members(Arc::clone(&env.network), section.id, members);
    let peers = bind(network.as_ref(), "peer", section.peer).await?;
    security.keep_fresh(&env.clock);
    if let Some(credentials) = security.credentials() {
        // Can't fail: nothing else sets it.
        let _ = shared.certificate.set(Arc::clone(credentials));
    }
    Ok((Env { network, ..env }, ports, peers))
}
