//! Serves the lanes of a proxy's link. Each one is a connection of its own, with the link's certificate and IP address.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use futures::FutureExt;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::accept::{Accepting, Origin, refuse};
use super::starting::ClientProtocol;
use crate::session::Session;
use quorate_base::limits::CONNECTIONS_MAX;
use quorate_cluster::Node;
use quorate_host::Stream;
use quorate_host::lanes::{Lane, Link, Purpose};

/// What the links of a node share.
pub(super) struct Lanes {
    /// Links and guests don't count as clients. So a node at its limit still settles the steps of connections that have closed.
    links: Semaphore,
    guests: Arc<Semaphore>,
    addresses: Mutex<BTreeSet<SocketAddr>>,
}

impl Lanes {
    /// For a node with this limit of clients.
    pub(super) fn new(limit: usize) -> Lanes {
        Lanes {
            links: Semaphore::new(limit.max(CONNECTIONS_MAX)),
            guests: Arc::new(Semaphore::new(limit.max(CONNECTIONS_MAX))),
            addresses: Mutex::default(),
        }
    }
}

/// The address under which a lane is listed. `CLIENT KILL` finds a connection by that, so it has a port of its own. Operating systems give
/// real clients ports from 32768 on.
struct Listed {
    address: SocketAddr,
    all: Arc<Lanes>,
}

impl Listed {
    fn take(all: &Arc<Lanes>, link: SocketAddr) -> Listed {
        let (mut taken, first) = (all.addresses.lock(), quorate_host::random_u64() as u16);
        let ports = (0..64).map(|next: u16| first.wrapping_add(next.wrapping_mul(509)) % 32_767 + 1);
        let mut addresses = ports.map(|port| SocketAddr::new(link.ip(), port));
        Listed {
            address: addresses.find(|address| taken.insert(*address)).unwrap_or(link),
            all: Arc::clone(all),
        }
    }
}

impl Drop for Listed {
    fn drop(&mut self) {
        self.all.addresses.lock().remove(&self.address);
    }
}

impl Accepting {
    /// Serves the rest of a connection after `HELLO RESUMABLE LANES`.
    pub(super) async fn serve_link(self, node: Node, stream: Stream, origin: Origin) {
        let Ok(_place) = self.lanes.links.try_acquire() else {
            return tracing::debug!(address = %origin.address, "there are too many links");
        };
        let accept = |lane, purpose| self.admit_lane(&node, lane, purpose, &origin);
        if let Err(e) = Link::answer(stream, accept).await {
            tracing::debug!(address = %origin.address, "link ended: {e}");
        }
    }

    fn admit_lane(&self, node: &Node, lane: Lane, purpose: Purpose, origin: &Origin) {
        if self.shared.stopping.is_cancelled() {
            return;
        }
        let stream = Stream::Boxed(Box::new(lane));
        let (permit, as_guest) = match purpose {
            Purpose::Client => (self.count_client(None), None),
            Purpose::Guest => (None, Arc::clone(&self.lanes.guests).try_acquire_owned().ok()),
        };
        if permit.is_none() && as_guest.is_none() {
            self.shared.stats.refused.add(1);
            return drop(quorate_host::spawn(refuse(stream, ClientProtocol::Redis)));
        }
        let listed = Listed::take(&self.lanes, origin.address);
        let (entered, client) = self.enter(listed.address, origin, permit);
        client.note_lane(purpose);
        origin.identify(node, &client);
        let session = Session::new(node.clone(), Arc::clone(&self.shared), entered.id, client);
        quorate_host::spawn(session.serve(stream).map(move |served| {
            entered.end(served.map(drop));
            drop((listed, as_guest));
        }));
    }
}
