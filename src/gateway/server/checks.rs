//! The checks of a start, without the start: for `quorate server --check`, and for a running node that asks whether it would start again.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::timeout;
use xxhash_rust::xxh3::Xxh3;

use super::listening::look_up_names;
use super::node::ServerError;
use super::ports::bind;
use super::security::Security;
use crate::access::configured::Configured;
use quorate_base::NodeId;
use quorate_cluster::Running;
use quorate_config::{AccessSection, Config, NodeSection, PeersSection, TlsSection};
use quorate_host::tls::FileError;
use quorate_host::{Tcp, is_shortage};
use quorate_raft::{Unanswered, node_at};

/// Time for a peer to accept or refuse this node. Less than [`node_at`] waits, so that a slow peer isn't taken for one that refuses.
const GREETING: Duration = Duration::from_millis(900);
/// In a large cluster, so many peers stand for all.
const PEERS_ASKED: usize = 4;

/// Reads a node's certificates, secret and users as a start does. Returns what is wrong with them.
#[must_use]
pub fn check_files(
    tls: &TlsSection,
    peers: &PeersSection,
    access: &AccessSection,
    node: NodeId,
) -> Vec<String> {
    let users = Configured::read(access).map_err(ServerError::Access).err();
    let security = usable_security(tls, peers, node).map_err(ServerError::File).err();
    users.iter().chain(&security).map(ToString::to_string).collect()
}

/// A node starts with a certificate that has expired, but nobody can use it then.
fn usable_security(tls: &TlsSection, peers: &PeersSection, node: NodeId) -> Result<Security, FileError> {
    let security = Security::load(tls, peers, node)?;
    security.credentials().map(|all| all.check()).transpose()?;
    Ok(security)
}

/// Checks the configs with which a running node would start again.
pub struct NextStart {
    /// A checksum of the certificates and secrets with which the node has started, or which its peers have last accepted, and the peers'
    /// own obstacles then. A peer that has got another CA or secret notices that first, and may refuse this node from then on.
    accepted: Mutex<(u64, Vec<String>)>,
    /// The last checksum that a peer has refused, with the first words for that: the error may differ from one attempt to the next.
    refused: Mutex<Option<(u64, String)>>,
}

impl NextStart {
    /// For a node that is about to start with this config.
    #[must_use]
    pub fn after(config: &Config, id: NodeId) -> NextStart {
        NextStart {
            accepted: Mutex::new((checksum(config, id), Vec::new())),
            refused: Mutex::default(),
        }
    }

    /// What would keep the node from starting with this config as the node `id`. Waits for files, name servers and peers.
    ///
    /// # Errors
    /// The process is short of something that the checks need.
    pub fn obstacles(&self, running: &Running, next: &Config, id: NodeId) -> io::Result<Vec<String>> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let mut found = check_files(&next.tls, &next.peers, &next.access, id);
        if let Err(e) = running.check_identity(next, id) {
            found.push(format!("the data directory doesn't fit the config: {e}"));
        }
        if let (Ok(now), Ok(section)) = (running.config.node(running.identity.node_id), next.node(id)) {
            match runtime.block_on(check_addresses(now, section.clone())) {
                Err(ServerError::Bind { source, .. }) if is_shortage(&source) => return Err(source),
                checked => found.extend(checked.err().map(|e| e.to_string())),
            }
        }
        // Otherwise `check_files` has said why.
        if let Ok(security) = usable_security(&next.tls, &next.peers, id) {
            let sum = checksum(next, id);
            found.extend(runtime.block_on(self.ask_peers(running, &security, &next.access, sum)));
        }
        Ok(found)
    }

    /// Only the peers can tell whether they would accept the node. Its links outlast a change of its certificate or secret.
    async fn ask_peers(
        &self,
        running: &Running,
        security: &Security,
        access: &AccessSection,
        sum: u64,
    ) -> Option<String> {
        let state = (sum, running.obstacles_of_peers.clone());
        if *self.accepted.lock() == state {
            return None;
        }
        let (id, users) = (running.identity.node_id, Arc::clone(&running.users));
        // If the ACL file can't be used, `check_files` has said why.
        let network = security.between_nodes(Arc::new(Tcp), id, access, users).ok()?;
        let mut all_accept = true;
        for (peer, address) in running.peers.iter().take(PEERS_ASKED) {
            match timeout(GREETING, node_at(network.as_ref(), address)).await {
                Ok(Ok(_)) => {}
                Ok(Err(why @ (Unanswered::Silent(_) | Unanswered::Unproven(_)))) => {
                    let text = format!(
                        "with the present [tls] and [peers] and their files, no link to node {peer} can be made: {why}"
                    );
                    let mut refused = self.refused.lock();
                    refused.take_if(|(before, _)| *before != sum);
                    return Some(refused.get_or_insert((sum, text)).1.clone());
                }
                Ok(Err(_)) | Err(_) => all_accept = false,
            }
        }
        if all_accept && !running.peers.is_empty() {
            *self.accepted.lock() = state;
        }
        None
    }
}

/// Changes with all that this node shows to its peers.
fn checksum(config: &Config, id: NodeId) -> u64 {
    let (tls, peers) = (&config.tls, &config.peers);
    let mut sum = Xxh3::new();
    sum.update(format!("{tls:?} {peers:?}").as_bytes());
    let certificate = tls.certificate_of(id).map(|(certificate, _)| certificate);
    for file in [&certificate, &tls.authority, &peers.secret_file]
        .into_iter()
        .flatten()
    {
        // A file that has just vanished changes the sum, too.
        sum.update(&fs::read(file).unwrap_or_default());
    }
    sum.digest()
}

/// Checks that the addresses of `next` can be bound once the node has given up those of `now`.
async fn check_addresses(now: &NodeSection, mut next: NodeSection) -> Result<(), ServerError> {
    look_up_names(&mut next).await?;
    for (what, address) in next.listens_at() {
        // With a port that the node has itself, only the IP address can be tried.
        let is_own = now.listens_at().any(|(_, own)| own.port() == address.port());
        let tried = SocketAddr::new(address.ip(), if is_own { 0 } else { address.port() });
        if let Err(ServerError::Bind { source, .. }) = bind(&Tcp, what, tried).await {
            return Err(ServerError::Bind {
                what,
                address,
                source,
            });
        }
    }
    Ok(())
}
