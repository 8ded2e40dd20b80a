//! Accepts client connections on the ports for Redis's and memcached's protocol, and refuses those above the limit. The limit is shared
//! by all of these ports, and lower than configured if the process may not have enough open files.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::sync::{Semaphore, TryAcquireError};

use super::starting::{ClientProtocol, Starting};
use crate::connections::clients::Client;
use crate::connections::limits::clients_max;
use crate::memcached;
use crate::session::Session;
use crate::shared::Shared;
use quorate_cluster::sent;
use quorate_host::files::{self, Caller};
use quorate_host::{Listener, Stream};

/// Pause after a failed `accept`, for example for lack of file descriptors, before the next one.
const PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub(crate) struct Accepting {
    pub starting: Starting,
    pub shared: Arc<Shared>,
    /// The counters of all memcached clients.
    pub memcached: Arc<memcached::Stats>,
    pub permits: Arc<Semaphore>,
}

impl Accepting {
    /// Accepts connections until the node stops. Then it closes the port. `here` is the listener's address.
    pub(crate) async fn accept(self, listener: Listener, here: SocketAddr, protocol: ClientProtocol) {
        let here = here.to_string();
        let mut failing = false;
        loop {
            let accepted = tokio::select! {
                biased;
                () = self.shared.stopping.cancelled() => return,
                accepted = listener.accept() => accepted,
            };
            let (stream, address) = match accepted {
                Ok(accepted) => accepted,
                // Only this client is gone.
                Err(e)
                    if matches!(
                        e.kind(),
                        ErrorKind::ConnectionAborted | ErrorKind::ConnectionReset
                    ) =>
                {
                    continue;
                }
                Err(e) => {
                    if !std::mem::replace(&mut failing, true) {
                        tracing::warn!("cannot accept client connections, will keep trying: {e}");
                    }
                    tokio::time::sleep(PAUSE).await;
                    continue;
                }
            };
            failing = false;
            let permit = match Arc::clone(&self.permits).try_acquire_owned() {
                Ok(permit) if self.has_room(&stream) => permit,
                Err(TryAcquireError::Closed) => return,
                Ok(_) | Err(TryAcquireError::NoPermits) => {
                    self.shared.stats.refused.add(1);
                    quorate_host::spawn(refuse(stream, protocol));
                    continue;
                }
            };
            let shared = &self.shared;
            shared.stats.accepted.add(1);
            shared.connections.fetch_add(1, Ordering::Relaxed);
            let id = shared.next_client.fetch_add(1, Ordering::Relaxed);
            let client = shared.clients.enter(id, address.to_string(), here.clone());
            let descriptor = stream.descriptor().unwrap_or(-1);
            client.buffers.descriptor.store(descriptor, Ordering::Relaxed);
            let accepting = self.clone();
            quorate_host::spawn(async move {
                let shared = Arc::clone(&accepting.shared);
                let serving = accepting.serve(stream, id, client, protocol);
                if let Err(e) = sent::remembering(serving).await {
                    tracing::debug!(%address, "connection ended: {e}");
                }
                shared.clients.leave(id);
                shared.connections.fetch_sub(1, Ordering::Relaxed);
                drop(permit);
            });
        }
    }

    /// Serves a connection until either side closes it.
    async fn serve(
        self,
        mut stream: Stream,
        id: u64,
        client: Arc<Client>,
        protocol: ClientProtocol,
    ) -> io::Result<()> {
        let Some(node) = self.starting.admit(&mut stream, protocol).await? else {
            return Ok(());
        };
        if let Err(e) = stream.keep_alive(node.settings().tcp_keepalive()) {
            tracing::debug!("no keepalive: {e}");
        }
        if let Some(name) = stream.certified_name() {
            client.certify(name);
        }
        let tracking = node.tracking().clone();
        let served = match protocol {
            ClientProtocol::Redis => Session::new(node, self.shared, id, client).serve(stream).await,
            ClientProtocol::RedisCluster => {
                Session::new(node, self.shared, id, client)
                    .in_cluster_mode()
                    .serve(stream)
                    .await
            }
            ClientProtocol::Memcached => {
                memcached::Session::new(node, self.shared, self.memcached, client)
                    .serve(stream)
                    .await
            }
        };
        tracking.off(id);
        served
    }

    fn has_room(&self, stream: &Stream) -> bool {
        // The permits enforce only the configured limit.
        let most = self.starting.node().map_or_else(files::clients_max, clients_max);
        self.shared.connections.load(Ordering::Relaxed) < most
            && files::leaves_enough(stream.descriptor(), Caller::Client)
    }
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
