//! `quorate proxy`: speaks plain Redis to the applications on its machine, and the protocol of `docs/resumable.md` to the nodes.
//!
//! ```text
//!  `listener` ─▶ `application` ◀─▶ `connection` ◀─▶ `session` ◀─▶ `node_lane` ◀─▶ a shared link of a `place` ◀─▶ node
//!                                       ├─ `nodes` chooses its home, and `routes` the node for each step; `watch` keeps both fresh
//!                                       └─ the application gives up ─▶ `unsettled`: writes to its keys wait until its step is settled
//! ```
//!
//! Each connection of an application is one session with one task. Bytes pass through unparsed: `requests` looks only for the first key of a
//! step, and at whole requests when a connection ends or may have to wait for one that has ended.

#![warn(unreachable_pub)]

mod application;
mod backlog;
mod buffer;
mod connection;
mod crowds;
mod listener;
mod metrics;
mod node_lane;
mod nodes;
mod place;
mod requests;
mod routes;
mod session;
mod unsettled;
mod uploads;
mod watch;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use backlog::Backlog;
use connection::Visitors;
pub use listener::Endpoint;
use listener::Listener;
use metrics::Metrics;
use nodes::Nodes;
use place::Dialler;
use quorate_host::{Duplex, Network};
use unsettled::Unsettled;

/// Time for all connections to end when the proxy stops. Service managers wait for 30 s.
const STOPPING: Duration = Duration::from_secs(25);
/// Time for the links to send the last messages after that.
const CLOSING: Duration = Duration::from_secs(1);
/// Descriptors for listeners, probes and links.
const SPARE_FILES: usize = 512;

pub struct Options {
    pub listen: Vec<Endpoint>,
    /// Where to serve metrics and probes.
    pub metrics: Option<String>,
    /// `host:port` of at least one node.
    pub nodes: Vec<String>,
    pub network: Arc<dyn Network>,
    /// The number of links to each node.
    pub links: usize,
    /// Reads prefer the nodes in this zone.
    pub zone: Option<String>,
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
    visitors: Visitors,
    backlog: Backlog,
    metrics: Metrics,
    deadline: Duration,
    connections_max: usize,
    buffers_max: usize,
    /// A task for each connection, which also settles its last step.
    tasks: TaskTracker,
    stopping: CancellationToken,
}

impl Shared {
    /// Serves a connection of an application, which has reached the proxy at this address.
    fn adopt(self: &Arc<Self>, socket: Box<dyn Duplex>, proxy: &str) {
        self.metrics.accepted.add(1);
        self.tasks
            .spawn(connection::serve(Arc::clone(self), socket, proxy.into()));
    }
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
        let files = quorate_host::files::limit();
        let fit = files - SPARE_FILES.min(files / 4);
        let shared = Arc::new(Shared {
            nodes: Nodes::new(
                Dialler::new(options.network, options.links),
                &options.nodes,
                options.zone,
            ),
            visitors: Visitors::default(),
            backlog: Backlog::default(),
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

    /// For a simulation: a function that has the proxy serve a connection.
    pub fn adopter(&self) -> impl Fn(Box<dyn Duplex>) + use<> {
        let shared = Arc::clone(&self.shared);
        move |socket| shared.adopt(socket, "")
    }

    /// For a simulation: a function that reads the metric of this name.
    pub fn routed_steps(&self) -> impl Fn() -> usize + use<> {
        let shared = Arc::clone(&self.shared);
        move || shared.metrics.visits.get()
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
        others.spawn(watch::watch(Arc::clone(&shared)));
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
        others.shutdown().await;
        if timeout(CLOSING, shared.nodes.dialler.close()).await.is_err() {
            tracing::debug!("stopping although a node has not closed its link");
        }
    }
}
