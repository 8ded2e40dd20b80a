//! Accepts client connections on the ports for Redis's and memcached's protocol, and refuses those above the limit. The limit is shared
//! by all of these ports, and lower than configured if the process may not have enough open files. Operators get in nevertheless
//! (`connections/reserve.rs`).

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt;
use tokio::io::AsyncWriteExt;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::starting::{ClientProtocol, Starting};
use crate::connections::clients::Client;
use crate::connections::limits::clients_max;
use crate::connections::reserve::{Place, Reserve};
use crate::memcached;
use crate::session::Session;
use crate::shared::Shared;
use quorate_host::files::{self, Caller, Throttle};
use quorate_host::{Listener, Stream};

/// Pause after a failed `accept`, for example for lack of file descriptors, before the next one.
const PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub(crate) struct Accepting {
    pub starting: Starting,
    pub shared: Arc<Shared>,
    /// The counters of all memcached clients.
    memcached: Arc<memcached::Stats>,
    permits: Arc<Semaphore>,
    reserve: Arc<Reserve>,
}

/// A connection that is listed as one of the node's clients.
struct Entered {
    shared: Arc<Shared>,
    id: u64,
    address: SocketAddr,
    /// `None`: it is beyond the limit, and doesn't count.
    permit: Option<OwnedSemaphorePermit>,
}

impl Entered {
    fn end(self, served: io::Result<()>) {
        if let Err(e) = served {
            tracing::debug!(address = %self.address, "connection ended: {e}");
        }
        self.shared.clients.leave(self.id);
        if self.permit.is_some() {
            self.shared.connections.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl Accepting {
    /// For a node with this limit of connections.
    pub(crate) fn new(starting: Starting, shared: Arc<Shared>, limit: usize) -> Accepting {
        Accepting {
            starting,
            shared,
            memcached: Arc::default(),
            permits: Arc::new(Semaphore::new(limit)),
            reserve: Arc::default(),
        }
    }

    /// Accepts connections until the node stops. Then it closes the port. `here` is the listener's address.
    pub(crate) async fn accept(self, listener: Listener, here: SocketAddr, protocol: ClientProtocol) {
        let here = here.to_string();
        let (mut failing, mut throttle) = (false, Throttle::default());
        loop {
            // A port with TLS has done that before the handshake.
            if protocol == ClientProtocol::Redis && matches!(listener, Listener::Tcp(_)) {
                throttle.pass().await;
            }
            let accepted = tokio::select! {
                biased;
                () = self.shared.stopping.cancelled() => return,
                accepted = listener.accept() => accepted,
            };
            let (stream, address) = match accepted {
                Ok(accepted) => accepted,
                Err(e) if is_hang_up(&e) => continue,
                Err(e) => {
                    if !std::mem::replace(&mut failing, true) {
                        tracing::warn!("cannot accept client connections, will keep trying: {e}");
                    }
                    tokio::time::sleep(PAUSE).await;
                    continue;
                }
            };
            failing = false;
            let (shared, permit) = (&self.shared, Arc::clone(&self.permits).try_acquire_owned());
            let (permit, mut place) = (permit.ok().filter(|_| self.has_room(&stream)), None);
            if permit.is_some() {
                shared.stats.accepted.add(1);
                shared.connections.fetch_add(1, Ordering::Relaxed);
            } else {
                place = self.place_beyond_limit(stream.descriptor(), protocol).await;
                if place.is_none() {
                    shared.stats.refused.add(1);
                    quorate_host::spawn(refuse(stream, protocol));
                    continue;
                }
            }
            let id = shared.next_client.fetch_add(1, Ordering::Relaxed);
            let client = shared.clients.enter(id, address.to_string(), here.clone());
            let descriptor = stream.descriptor().unwrap_or(-1);
            client.buffers.descriptor.store(descriptor, Ordering::Relaxed);
            let entered = Entered {
                shared: Arc::clone(shared),
                id,
                address,
                permit,
            };
            quorate_host::spawn(self.clone().begin(stream, entered, client, protocol, place));
        }
    }

    /// Starts the session of a connection, once the node serves clients. That is a task of its own, since each request would otherwise
    /// have to poll its way through this future.
    async fn begin(
        self,
        mut stream: Stream,
        entered: Entered,
        client: Arc<Client>,
        protocol: ClientProtocol,
        place: Option<Place>,
    ) {
        let node = match self.starting.admit(&mut stream, protocol).await {
            Ok(Some(node)) => node,
            refused => return entered.end(refused.map(drop)),
        };
        if let Err(e) = stream.keep_alive(node.settings().tcp_keepalive()) {
            tracing::debug!("no keepalive: {e}");
        }
        if let Some(name) = stream.certified_name() {
            client.certify(name);
        }
        let is_exposed = node.config().access.protects_from(entered.address.ip()) && !stream.is_certified();
        client.is_exposed.store(is_exposed, Ordering::Relaxed);
        let (tracking, id) = (node.tracking().clone(), entered.id);
        let end = move |served| {
            tracking.off(id);
            entered.end(served);
        };
        let session = |node, client| Session::new(node, Arc::clone(&self.shared), id, client);
        let session = match protocol {
            ClientProtocol::Redis => session(node, client).beyond_limit(place),
            ClientProtocol::RedisCluster => session(node, client).in_cluster_mode(),
            ClientProtocol::Memcached => {
                let session = memcached::Session::new(node, self.shared, self.memcached, client);
                return drop(quorate_host::spawn(session.serve(stream).map(end)));
            }
        };
        quorate_host::spawn(session.serve(stream).map(end));
    }

    /// Waits for a place, if the connection may be an operator's. Further ones stay in the kernel's queue meanwhile.
    async fn place_beyond_limit(&self, descriptor: Option<i32>, protocol: ClientProtocol) -> Option<Place> {
        let serves_operators = protocol == ClientProtocol::Redis && self.starting.is_open();
        if !serves_operators || !files::leaves_enough(descriptor, Caller::Operator) {
            return None;
        }
        self.reserve.enter().await
    }

    fn has_room(&self, stream: &Stream) -> bool {
        // The permits enforce only the configured limit.
        let most = self.starting.node().map_or_else(files::clients_max, clients_max);
        self.shared.connections.load(Ordering::Relaxed) < most
            && files::leaves_enough(stream.descriptor(), Caller::Client)
    }
}

/// Whether `accept` has failed only because its client is gone.
pub(super) fn is_hang_up(error: &io::Error) -> bool {
    [ErrorKind::ConnectionAborted, ErrorKind::ConnectionReset].contains(&error.kind())
}

async fn refuse(mut stream: Stream, protocol: ClientProtocol) {
    let why: &[u8] = match protocol {
        ClientProtocol::Redis | ClientProtocol::RedisCluster => b"-ERR max number of clients reached\r\n",
        ClientProtocol::Memcached => b"ERROR Too many open connections\r\n",
    };
    // This doesn't block: a new socket's buffer is empty. On an error the client is gone.
    let _ = stream.write_all(why).await;
    let _ = stream.shutdown().await;
}
