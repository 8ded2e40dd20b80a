//! turmoil's network as the nodes' network, with two faults of its own. A node can stop reading from a peer, as if a
//! packet had been lost and everything behind it had to wait. And its connections to a peer can be reset, as by a firewall.
//! Both can also happen to a single connection.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use quorate::host::{Duplex, Listener, Network, SimulatedListener, Stream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use turmoil::net::{TcpListener, TcpStream};

use crate::world::PEER_PORT;

/// The peers from which a node currently reads nothing.
#[derive(Clone, Default)]
pub struct PausedPeers(Arc<Mutex<Held>>);

#[derive(Default)]
struct Held {
    peers: BTreeSet<IpAddr>,
    reset: BTreeSet<IpAddr>,
    readers: Vec<Waker>,
    /// The open connections, by their numbers.
    flows: BTreeMap<u64, Flow>,
    opened: u64,
}

/// What reads from one connection do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flow {
    Free,
    Stalled,
    Reset,
}

impl PausedPeers {
    /// Leaves everything that `peer` sends in the socket, until [`PausedPeers::release`].
    pub fn hold(&self, peer: IpAddr) {
        self.0.lock().peers.insert(peer);
    }

    /// Lets each read from `peer` fail, until [`PausedPeers::release`].
    pub fn reset(&self, peer: IpAddr) {
        self.0.lock().reset.insert(peer);
    }

    pub fn connections(&self) -> Vec<u64> {
        self.0.lock().flows.keys().copied().collect()
    }

    pub fn set_flow(&self, connection: u64, flow: Flow) {
        let mut held = self.0.lock();
        held.flows.entry(connection).and_modify(|it| *it = flow);
        held.readers.drain(..).for_each(Waker::wake);
    }

    pub fn release(&self, peer: IpAddr) {
        let mut held = self.0.lock();
        held.reset.remove(&peer);
        held.peers.remove(&peer);
        held.readers.drain(..).for_each(Waker::wake);
    }
}

#[derive(Clone)]
pub struct SimNetwork {
    pub paused_peers: PausedPeers,
    pub fragment_bytes: usize,
}

impl SimNetwork {
    fn pausable(&self, stream: TcpStream, peer: IpAddr) -> Box<dyn Duplex> {
        let mut held = self.paused_peers.0.lock();
        held.opened += 1;
        let number = held.opened;
        held.flows.insert(number, Flow::Free);
        Box::new(Pausable {
            number,
            stream,
            peer,
            paused_peers: self.paused_peers.clone(),
        })
    }
}

impl Network for SimNetwork {
    fn fragment_bytes(&self) -> usize {
        self.fragment_bytes
    }

    fn bind(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Listener>> {
        Box::pin(async move {
            let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, address.port())).await?;
            let accepting = Accepting {
                listener,
                network: (address.port() == PEER_PORT).then(|| self.clone()),
            };
            Ok(Listener::Simulated(Arc::new(accepting)))
        })
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move {
            let stream = TcpStream::connect(address).await?;
            let peer = stream.peer_addr()?.ip();
            Ok(Stream::Simulated(self.pausable(stream, peer)))
        })
    }
}

struct Accepting {
    listener: TcpListener,
    /// Set on the port for peers only: connections of clients are always read.
    network: Option<SimNetwork>,
}

impl SimulatedListener for Accepting {
    fn accept(&self) -> BoxFuture<'_, io::Result<(Box<dyn Duplex>, SocketAddr)>> {
        Box::pin(async move {
            let (stream, from) = self.listener.accept().await?;
            let stream = match &self.network {
                None => Box::new(stream),
                Some(network) => network.pausable(stream, from.ip()),
            };
            Ok((stream, from))
        })
    }
}

/// A connection that returns no data while its peer is in [`PausedPeers`].
struct Pausable {
    number: u64,
    stream: TcpStream,
    peer: IpAddr,
    paused_peers: PausedPeers,
}

impl Drop for Pausable {
    fn drop(&mut self) {
        self.paused_peers.0.lock().flows.remove(&self.number);
    }
}

impl AsyncRead for Pausable {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut held = self.paused_peers.0.lock();
        let flow = held.flows[&self.number];
        if held.reset.contains(&self.peer) || flow == Flow::Reset {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        if held.peers.contains(&self.peer) || flow == Flow::Stalled {
            held.readers.push(cx.waker().clone());
            return Poll::Pending;
        }
        drop(held);
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for Pausable {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
