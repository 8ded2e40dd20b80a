//! `quorate proxy`: speaks plain Redis to the applications on its machine, and the protocol of `docs/resumable.md` to the nodes.
//!
//! ```text
//!  `listener` ─▶ `application` ◀─▶ `connection` ◀─▶ `session` ◀─▶ `link` ◀─▶ a node that `nodes` has chosen
//!                                       └─ the application gives up ─▶ `unsettled`: later writes wait until a node has settled its step
//! ```
//!
//! Each connection of an application is one session, with one task and one link. Bytes pass through unparsed. Only when a connection ends,
//! or has to wait for one that has ended, does `requests` look at the names of its commands.

#![warn(unreachable_pub)]

mod application;
mod buffer;
mod connection;
mod link;
mod listener;
mod metrics;
mod nodes;
mod requests;
mod session;
mod unsettled;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub use listener::Endpoint;
use listener::Listener;
use metrics::Metrics;
use nodes::Nodes;
use quorate_host::Network;
use unsettled::Unsettled;

/// Time for all connections to end when the proxy stops. Service managers wait for 30 s.
const STOPPING: Duration = Duration::from_secs(25);
/// Descriptors for listeners, probes and overlapping attempts.
const SPARE_FILES: usize = 64;

pub struct Options {
    pub listen: Vec<Endpoint>,
    /// Where to serve metrics and probes.
    pub metrics: Option<String>,
    /// `host:port` of at least one node.
    pub nodes: Vec<String>,
    pub network: Arc<dyn Network>,
    /// For how long a connection looks for a node that serves.
    pub deadline: Duration,
    pub connections_max: usize,
    /// The memory for the requests and replies of all connections.
    pub buffers_max: usize,
}

/// What all connections share.
struct Shared {
    nodes: Nodes,
    unsettled: Unsettled,
    metrics: Metrics,
    deadline: Duration,
    connections_max: usize,
    buffers_max: usize,
    /// A task for each connection, which also settles its last step.
    tasks: TaskTracker,
    stopping: CancellationToken,
}

/// A proxy that has its ports.
pub struct Proxy {
    shared: Arc<Shared>,
    /// Those of each endpoint.
    listeners: Vec<Vec<Listener>>,
    metrics: Option<TcpListener>,
}

impl Proxy {
    /// # Errors
    /// Text for the user: an address can't be used.
    pub async fn bind(options: Options) -> Result<Proxy, String> {
        let mut listeners = Vec::new();
        for endpoint in &options.listen {
            endpoint.refuse_loop(&options.nodes).await?;
            let bound = Listener::bind(endpoint).await;
            listeners.push(bound.map_err(|e| {
                format!("cannot listen at {endpoint}: {e}. Name another address with --listen")
            })?);
        }
        let mut metrics = None;
        if let Some(address) = &options.metrics {
            let bound = TcpListener::bind(address).await;
            metrics = Some(bound.map_err(|e| {
                format!("cannot listen at {address}: {e}. Name another HOST:PORT with --metrics")
            })?);
        }
        quorate_host::files::raise_limit();
        let fit = (quorate_host::files::limit().saturating_sub(SPARE_FILES) / 2).max(1);
        let shared = Arc::new(Shared {
            nodes: Nodes::new(options.network, &options.nodes),
            unsettled: Unsettled::default(),
            metrics: Metrics::default(),
            deadline: options.deadline,
            connections_max: options.connections_max.min(fit),
            buffers_max: options.buffers_max,
            tasks: TaskTracker::new(),
            stopping: CancellationToken::new(),
        });
        Ok(Proxy {
            shared,
            listeners,
            metrics,
        })
    }

    /// Where applications can connect, with the ports that the system has chosen for port 0.
    pub fn endpoints(&self) -> impl Iterator<Item = &Endpoint> {
        self.listeners
            .iter()
            .filter_map(|all| all.first().map(Listener::endpoint))
    }

    pub fn metrics_address(&self) -> Option<io::Result<SocketAddr>> {
        self.metrics.as_ref().map(TcpListener::local_addr)
    }

    /// Serves until `stop` returns, and then until the connections have their replies.
    pub async fn serve(self, stop: impl Future<Output = ()>) {
        let (shared, mut accepting, mut others) = (self.shared, JoinSet::new(), JoinSet::new());
        for listener in self.listeners.into_iter().flatten() {
            accepting.spawn(listener.serve(Arc::clone(&shared)));
        }
        if let Some(listener) = self.metrics {
            others.spawn(metrics::serve(listener, Arc::clone(&shared)));
        }
        let probing = Arc::clone(&shared);
        // So that a wrong address is in the log before an application waits for it.
        others.spawn(async move { drop(probing.nodes.probe().await) });
        stop.await;
        accepting.shutdown().await;
        shared.stopping.cancel();
        shared.tasks.close();
        if timeout(STOPPING, shared.tasks.wait()).await.is_err() {
            tracing::warn!(
                "stopping with {} connections or abandoned steps unfinished",
                shared.tasks.len()
            );
        }
    }
}
