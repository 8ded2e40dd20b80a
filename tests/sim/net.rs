//! turmoil's network as the nodes' network, with faults of its own. A node can stop reading from a peer, as if a
//! packet had been lost and everything behind it had to wait. And its connections to a peer can be reset, as by a firewall.
//! Both can also happen to a single connection. On a lossy link, each connection stalls at random.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use quorate::host::{Duplex, Listener, Network, SimulatedListener, Stream};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};
use turmoil::net::{TcpListener, TcpStream};

use crate::world::PEER_PORT;

/// The share of packets that a lossy link loses.
const LOSS: f64 = 0.2;
/// When TCP repeats a lost packet. The time doubles with each further loss.
const RETRANSMIT: Duration = Duration::from_millis(200);

/// The peers from which a node currently reads nothing.
#[derive(Clone, Default)]
pub struct PausedPeers(Arc<Mutex<NetworkState>>);

#[derive(Default)]
struct NetworkState {
    peers: BTreeSet<IpAddr>,
    reset: BTreeSet<IpAddr>,
    lossy: BTreeMap<IpAddr, SmallRng>,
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

    /// With a seed, packets from `peer` are lost at random.
    pub fn set_lossy(&self, peer: IpAddr, seed: Option<u64>) {
        let lossy = &mut self.0.lock().lossy;
        lossy.remove(&peer);
        lossy.extend(seed.map(|seed| (peer, SmallRng::seed_from_u64(seed))));
    }

    /// How late the next packet from `peer` is, if it is lost.
    fn draw_loss(&self, peer: IpAddr) -> Option<Duration> {
        let mut held = self.0.lock();
        let rng = held.lossy.get_mut(&peer)?;
        let losses = (0..8).take_while(|_| rng.random_bool(LOSS)).count();
        (losses > 0).then(|| RETRANSMIT * ((1 << losses) - 1))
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
    pub detours: bool,
    /// Whether nodes have to prove to each other that they are members. That lengthens each link's greeting.
    pub is_exposed: bool,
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
            is_drained: true,
            lost: None,
        })
    }
}

impl Network for SimNetwork {
    fn fragment_bytes(&self) -> usize {
        self.fragment_bytes
    }

    fn is_loopback(&self, _: IpAddr) -> bool {
        !self.is_exposed
    }

    fn has_detours(&self) -> bool {
        self.detours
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
            Ok(Stream::Boxed(self.pausable(stream, peer)))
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
    /// The last read has found nothing. What arrives together counts as one packet.
    is_drained: bool,
    /// A lost packet, and when it arrives.
    lost: Option<(Vec<u8>, Pin<Box<Sleep>>)>,
}

impl Pausable {
    fn poll_packet(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if let Some((bytes, arrival)) = &mut self.lost {
            ready!(arrival.as_mut().poll(cx));
            let count = bytes.len().min(buf.remaining());
            buf.put_slice(bytes.drain(..count).as_slice());
            self.lost.take_if(|(bytes, _)| bytes.is_empty());
            return Poll::Ready(Ok(()));
        }
        let start = buf.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(cx, buf);
        let is_new = std::mem::replace(&mut self.is_drained, read.is_pending()) && buf.filled().len() > start;
        if is_new && let Some(delay) = self.paused_peers.draw_loss(self.peer) {
            self.lost = Some((buf.filled()[start..].to_vec(), Box::pin(sleep(delay))));
            buf.set_filled(start);
            return self.poll_packet(cx, buf);
        }
        read
    }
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
        self.poll_packet(cx, buf)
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
