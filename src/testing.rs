//! A whole Quorate cluster inside the test process, for tests of programs that use Quorate.
//!
//! ```
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let cluster = quorate::testing::Cluster::start(3, 4)?;
//! let mut connection = std::net::TcpStream::connect(cluster.addrs()[0])?;
//! # use std::io::{Read, Write};
//! connection.write_all(b"PING\r\n")?;
//! let mut answer = [0; 7];
//! connection.read_exact(&mut answer)?;
//! assert_eq!(&answer, b"+PONG\r\n");
//! # Ok(()) }
//! ```

mod cutting;
mod time;

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use cutting::Cutting;

use crate::base::NodeId;
use crate::cluster::Env;
use crate::config::{Config, ConfigError};
use crate::gateway::{Server, ServerError, ServerOptions};
use crate::host::{Clock, system_clock};

/// Time limit for all groups to elect leaders.
const READY: Duration = Duration::from_secs(30);
/// How often a start is tried with other ports: another process may take a port between finding and using it.
const PORT_TRIES: usize = 5;
/// Threads per node, repeated for clusters of more nodes, so that tests cover single-threaded and multi-threaded nodes.
const THREADS: [usize; 3] = [2, 1, 3];

/// Why a test cluster or one of its nodes failed.
#[derive(Debug, thiserror::Error)]
pub enum TestingError {
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Server(#[from] ServerError),
    #[error("no leaders after {READY:?}")]
    NotReady,
}

/// A cluster that runs in this process, for tests. Each node has its own threads and runtime, and listens on free ports of 127.0.0.1.
/// Data is kept in a temporary directory. Dropping the cluster ends its nodes and removes their data.
///
/// The nodes' ids are 1, 2, 3, …
pub struct Cluster {
    config: Arc<Config>,
    servers: BTreeMap<NodeId, Server>,
    networks: BTreeMap<NodeId, Cutting>,
    /// Offset of every node's clock from the system clock, in milliseconds.
    skew: Arc<AtomicI64>,
    dir: tempfile::TempDir,
}

impl Cluster {
    /// Starts a cluster of 1 to 99 `nodes` with `shards` shards, and waits until every group has a leader. Groups have 3 replicas in a
    /// cluster of 3 nodes or more, else one.
    ///
    /// # Errors
    /// [`TestingError::NotReady`] if a group has no leader after 30 s; other variants if a node can't start.
    pub fn start(nodes: u16, shards: u16) -> Result<Cluster, TestingError> {
        Cluster::start_with(nodes, shards, |_| {})
    }

    /// As [`Cluster::start`]; `edit` can change the configuration first. It may be called several times.
    ///
    /// # Errors
    /// As [`Cluster::start`].
    pub fn start_with(nodes: u16, shards: u16, edit: impl Fn(&mut Config)) -> Result<Cluster, TestingError> {
        let mut tries = 0;
        loop {
            tries += 1;
            let dir = tempfile::Builder::new().prefix("quorate-test-").tempdir()?;
            let mut config = Config::dev(nodes, shards, 1, dir.path().to_path_buf())?;
            assign_free_ports(&mut config)?;
            for (node, threads) in config.nodes.iter_mut().zip(THREADS.into_iter().cycle()) {
                node.threads = threads;
            }
            edit(&mut config);
            let networks = config
                .nodes
                .iter()
                .map(|node| (node.id, Cutting::new(node.peer)))
                .collect();
            let mut cluster = Cluster {
                config: Arc::new(config),
                networks,
                servers: BTreeMap::new(),
                skew: Arc::new(AtomicI64::new(0)),
                dir,
            };
            let started = (1..=NodeId::from(nodes)).try_for_each(|node| cluster.start_node(node));
            match started {
                Err(TestingError::Server(ServerError::Bind { .. })) if tries < PORT_TRIES => {}
                Err(error) => return Err(error),
                Ok(()) => {
                    cluster.wait_ready()?;
                    return Ok(cluster);
                }
            }
        }
    }

    /// The addresses for Redis clients, in the order of node ids. Includes nodes that are stopped.
    #[must_use]
    pub fn addrs(&self) -> Vec<SocketAddr> {
        self.config.nodes.iter().map(|node| node.client).collect()
    }

    /// The addresses for memcached clients, in the order of node ids. Includes nodes that are stopped.
    #[must_use]
    pub fn memcached_addrs(&self) -> Vec<SocketAddr> {
        self.config
            .nodes
            .iter()
            .filter_map(|node| node.memcached)
            .collect()
    }

    /// The data directory of a node.
    #[must_use]
    pub fn node_dir(&self, node: NodeId) -> PathBuf {
        self.dir.path().join(format!("node-{node}"))
    }

    /// The configuration that all nodes run with.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Sets the offset of all nodes' clocks from the system clock; a negative one sets them behind it. Waits until the running nodes show
    /// the new time, up to 1 s for each.
    pub fn skew_clocks(&self, milliseconds: i64) {
        self.skew.store(milliseconds, Ordering::Relaxed);
        // A node doesn't trust a clock that has jumped until its peers' clocks agree.
        for (node, server) in self.config.nodes.iter().map(|node| (node.id, node.client)) {
            if self.servers.contains_key(&node) {
                let wanted = (self.clock())() / 1000;
                time::wait_until_shown(server, wanted);
            }
        }
    }

    fn clock(&self) -> Clock {
        let (system, skew) = (system_clock(), Arc::clone(&self.skew));
        Arc::new(move || system().saturating_add_signed(skew.load(Ordering::Relaxed)))
    }

    /// Starts a stopped or killed node again, with the data that it had. Doesn't wait until it is ready; see [`Cluster::wait_ready`].
    ///
    /// # Errors
    /// [`TestingError::Server`] if the node can't start, for example because it is already running.
    pub fn start_node(&mut self, node: NodeId) -> Result<(), TestingError> {
        let mut env = Env {
            clock: self.clock(),
            ..Env::real(&self.node_dir(node))
        };
        if let Some(network) = self.networks.get(&node) {
            env.network = Arc::new(network.clone());
        }
        let options = ServerOptions {
            config: Arc::clone(&self.config),
            node,
            env,
        };
        self.servers.insert(node, Server::start(options)?);
        Ok(())
    }

    /// Shuts a node down gracefully and waits for its end. Does nothing if it isn't running.
    ///
    /// # Errors
    /// [`TestingError::Server`] if the node had failed before.
    pub fn stop_node(&mut self, node: NodeId) -> Result<(), TestingError> {
        self.servers
            .remove(&node)
            .map_or(Ok(()), Server::stop)
            .map_err(TestingError::from)
    }

    /// Ends a node without a graceful shutdown, like `kill -9`. Does nothing if it isn't running.
    pub fn kill_node(&mut self, node: NodeId) {
        if let Some(server) = self.servers.remove(&node) {
            server.kill();
        }
    }

    /// With `cut`, drops all traffic between a node and the others; without it, lets them connect again. Clients can reach the node all
    /// the time.
    pub fn cut_off(&self, node: NodeId, cut: bool) {
        if let Some(network) = self.networks.get(&node) {
            network.cut(cut);
        }
    }

    /// What the nodes have sent to each other so far. For Quorate's own tests.
    #[doc(hidden)]
    #[must_use]
    pub fn bytes_between_nodes(&self) -> u64 {
        self.networks.values().map(Cutting::bytes_sent).sum()
    }

    /// Waits until every group of every running node has a leader and the node has caught up with it.
    ///
    /// # Errors
    /// [`TestingError::NotReady`] after 30 s.
    pub fn wait_ready(&self) -> Result<(), TestingError> {
        let all = async {
            for server in self.servers.values() {
                // A node that has failed never becomes ready, so wait for the timeout.
                if server.ready().wait_for(|&ready| ready).await.is_err() {
                    std::future::pending::<()>().await;
                }
            }
        };
        // On its own thread: the caller may run inside a tokio runtime, which doesn't allow a nested `block_on`.
        let waiting = || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?;
            let limited = async { tokio::time::timeout(READY, all).await };
            runtime.block_on(limited).map_err(|_| TestingError::NotReady)
        };
        let waited = std::thread::scope(|scope| scope.spawn(waiting).join());
        waited.unwrap_or(Err(TestingError::NotReady))
    }
}

/// A port that this process hasn't tried for a long time, since that of a stopped node seems free, too. The ports lie below the range that
/// operating systems use for outgoing connections, for the same reason.
fn next_port() -> u16 {
    const PORTS: u64 = 20_000;
    /// It has no factor in common with `PORTS`, so all ports come before the first one comes again.
    const STEP: u64 = 7919;
    #[expect(
        clippy::disallowed_methods,
        reason = "test processes that run at the same time need different ports"
    )]
    static NEXT: LazyLock<AtomicU64> = LazyLock::new(|| AtomicU64::new(rand::random::<u16>().into()));
    10_000 + (NEXT.fetch_add(STEP, Ordering::Relaxed) % PORTS) as u16
}

/// Assigns free ports to all nodes. They are held until all are found.
fn assign_free_ports(config: &mut Config) -> std::io::Result<()> {
    let mut held = Vec::new();
    let mut free = || -> std::io::Result<SocketAddr> {
        loop {
            match TcpListener::bind(("127.0.0.1", next_port())) {
                Ok(listener) => {
                    let address = listener.local_addr()?;
                    held.push(listener);
                    return Ok(address);
                }
                Err(e) if e.kind() == std::io::ErrorKind::AddrInUse => {}
                Err(e) => return Err(e),
            }
        }
    };
    for node in &mut config.nodes {
        node.client = free()?;
        node.peer = free()?;
        node.admin = free()?;
        node.memcached = Some(free()?);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A stopped node doesn't hold its ports, and must get them back.
    #[test]
    fn no_two_clusters_of_a_process_get_the_same_port() {
        let mut taken = std::collections::BTreeSet::new();
        for _ in 0..100 {
            let mut config = Config::dev(3, 1, 1, PathBuf::from("unused")).expect("it is valid");
            assign_free_ports(&mut config).expect("there are free ports");
            for address in config
                .nodes
                .iter()
                .flat_map(|node| [node.client, node.peer, node.admin])
            {
                assert!(taken.insert(address), "{address} is assigned twice");
            }
        }
    }
}
