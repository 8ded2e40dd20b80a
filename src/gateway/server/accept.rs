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

use super::lanes::Lanes;
use super::starting::{ClientProtocol, Starting};
use crate::connections::clients::Client;
use crate::connections::limits::clients_max;
use crate::connections::reserve::{Place, Reserve};
use crate::memcached;
use crate::session::Session;
use crate::shared::Shared;
use quorate_cluster::Node;
use quorate_host::files::{self, Caller, Throttle};
use quorate_host::{Listener, Stream, gathered};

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
    pub(super) lanes: Arc<Lanes>,
}

/// What a socket tells about its client.
pub(super) struct Origin {
    pub address: SocketAddr,
    /// The listener's address.
    here: String,
    descriptor: Option<i32>,
    is_certified: bool,
    certified_name: Option<String>,
}

impl Origin {
    fn of(stream: &Stream, address: SocketAddr, here: String) -> Origin {
        Origin {
            address,
            here,
            descriptor: stream.descriptor(),
            is_certified: stream.is_certified(),
            certified_name: stream.certified_name(),
        }
    }

    /// Gives a client what decides its first login.
    pub(super) fn identify(&self, node: &Node, client: &Client) {
        if let Some(name) = &self.certified_name {
            client.certify(name.clone());
        }
        let is_exposed = node.config().access.protects_from(self.address.ip()) && !self.is_certified;
        client.is_exposed.store(is_exposed, Ordering::Relaxed);
    }
}

/// A connection that is listed as one of the node's clients.
pub(super) struct Entered {
    shared: Arc<Shared>,
    starting: Starting,
    pub id: u64,
    address: SocketAddr,
    /// `None`: it is beyond the limit or a guest, and doesn't count.
    permit: Option<OwnedSemaphorePermit>,
}

impl Entered {
    pub(super) fn end(self, served: io::Result<()>) {
        if let Some(node) = self.starting.node() {
            node.tracking().off(self.id);
        }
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
            lanes: Arc::new(Lanes::new(limit)),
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
                accepted = gathered(listener.accept(), || self.shared.admission.overload().is_some()) => accepted,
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
            let (permit, mut place) = (self.count_client(stream.descriptor()), None);
            if permit.is_none() {
                place = self.place_beyond_limit(stream.descriptor(), protocol).await;
                if place.is_none() {
                    self.shared.stats.refused.add(1);
                    quorate_host::spawn(refuse(stream, protocol));
                    continue;
                }
            }
            let origin = Origin::of(&stream, address, here.clone());
            let entered = self.enter(address, &origin, permit);
            quorate_host::spawn(self.clone().begin(stream, origin, entered, protocol, place));
        }
    }

    /// Counts a further client, if there is room for it.
    pub(super) fn count_client(&self, descriptor: Option<i32>) -> Option<OwnedSemaphorePermit> {
        // The permits enforce only the configured limit.
        let most = self.starting.node().map_or_else(files::clients_max, clients_max);
        let has_room = self.shared.connections.load(Ordering::Relaxed) < most
            && files::leaves_enough(descriptor, Caller::Client);
        let permit = Arc::clone(&self.permits)
            .try_acquire_owned()
            .ok()
            .filter(|_| has_room)?;
        self.shared.stats.accepted.add(1);
        self.shared.connections.fetch_add(1, Ordering::Relaxed);
        Some(permit)
    }

    /// Lists a connection under this address.
    pub(super) fn enter(
        &self,
        address: SocketAddr,
        origin: &Origin,
        permit: Option<OwnedSemaphorePermit>,
    ) -> (Entered, Arc<Client>) {
        let id = self.shared.next_client.fetch_add(1, Ordering::Relaxed);
        let client = self
            .shared
            .clients
            .enter(id, address.to_string(), origin.here.clone());
        client
            .buffers
            .descriptor
            .store(origin.descriptor.unwrap_or(-1), Ordering::Relaxed);
        let entered = Entered {
            shared: Arc::clone(&self.shared),
            starting: self.starting.clone(),
            id,
            address,
            permit,
        };
        (entered, client)
    }

    /// Starts the session of a connection, once the node serves clients. That is a task of its own, since each request would otherwise
    /// have to poll its way through this future.
    async fn begin(
        self,
        mut stream: Stream,
        origin: Origin,
        (entered, client): (Entered, Arc<Client>),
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
        origin.identify(&node, &client);
        let session = |client| Session::new(node.clone(), Arc::clone(&self.shared), entered.id, client);
        let session = match protocol {
            ClientProtocol::Redis => session(client).beyond_limit(place),
            ClientProtocol::RedisCluster => session(client).in_cluster_mode(),
            ClientProtocol::Memcached => {
                let session = memcached::Session::new(node, self.shared, self.memcached, client);
                return drop(quorate_host::spawn(
                    session.serve(stream).map(|served| entered.end(served)),
                ));
            }
        };
        quorate_host::spawn(session.serve(stream).map(move |served| {
            entered.end(served.map(|link| {
                if let Some(stream) = link {
                    quorate_host::spawn(self.serve_link(node, stream, origin));
                }
            }));
        }));
    }

    /// Waits for a place, if the connection may be an operator's. Further ones stay in the kernel's queue meanwhile.
    async fn place_beyond_limit(&self, descriptor: Option<i32>, protocol: ClientProtocol) -> Option<Place> {
        let serves_operators = protocol == ClientProtocol::Redis && self.starting.is_open();
        if !serves_operators || !files::leaves_enough(descriptor, Caller::Operator) {
            return None;
        }
        self.reserve.enter().await
    }
}

/// Whether `accept` has failed only because its client is gone.
pub(super) fn is_hang_up(error: &io::Error) -> bool {
    [ErrorKind::ConnectionAborted, ErrorKind::ConnectionReset].contains(&error.kind())
}

pub(super) async fn refuse(mut stream: Stream, protocol: ClientProtocol) {
    let why: &[u8] = match protocol {
        ClientProtocol::Redis | ClientProtocol::RedisCluster => b"-ERR max number of clients reached\r\n",
        ClientProtocol::Memcached => b"ERROR Too many open connections\r\n",
    };
    // This doesn't block: a new socket's buffer is empty. On an error the client is gone.
    let _ = stream.write_all(why).await;
    let _ = stream.shutdown().await;
}
