//! A network that can cut one node off from its peers, for [`Cluster::cut_off`](super::Cluster::cut_off). While it is cut, packets are
//! lost without an error, as between machines. Client connections are unaffected.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker, ready};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};

use crate::host::{Duplex, Listener, Network, SimulatedListener, Stream, Tcp};

/// The network of one node. Clones share the same state.
#[derive(Clone)]
pub(crate) struct Cutting {
    /// Where the node listens for its peers.
    peer: SocketAddr,
    gate: Arc<Gate>,
}

#[derive(Default)]
struct Gate {
    /// How often the node was cut off or reconnected: odd while it is cut off.
    changes: AtomicU64,
    /// Reads that wait for the node to be reconnected.
    waiting: Mutex<Vec<Waker>>,
    /// Bytes that the node has sent to its peers.
    sent: AtomicU64,
}

impl Gate {
    fn changes(&self) -> u64 {
        self.changes.load(Ordering::SeqCst)
    }

    fn is_cut(&self) -> bool {
        self.changes() % 2 == 1
    }
}

impl Cutting {
    /// Creates the network of the node that listens for its peers at `peer`.
    pub(crate) fn new(peer: SocketAddr) -> Cutting {
        Cutting {
            peer,
            gate: Arc::default(),
        }
    }

    pub(crate) fn bytes_sent(&self) -> u64 {
        self.gate.sent.load(Ordering::Relaxed)
    }

    /// Cuts the node off or reconnects it. Connections from before don't survive: they are reset when it is reconnected.
    pub(crate) fn cut(&self, cut: bool) {
        if self.gate.is_cut() != cut {
            self.gate.changes.fetch_add(1, Ordering::SeqCst);
        }
        self.gate.waiting.lock().drain(..).for_each(Waker::wake);
    }
}

impl Network for Cutting {
    fn bind(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Listener>> {
        if address != self.peer {
            return Tcp.bind(address);
        }
        Box::pin(async move {
            let listener = TcpListener::bind(address).await?;
            let gate = Arc::clone(&self.gate);
            Ok(Listener::Simulated(Arc::new(Gated { listener, gate })))
        })
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move {
            if self.gate.is_cut() {
                return Err(io::ErrorKind::HostUnreachable.into());
            }
            let stream = TcpStream::connect(address).await?;
            Ok(Stream::Boxed(through(stream, &self.gate)?))
        })
    }
}

fn through(stream: TcpStream, gate: &Arc<Gate>) -> io::Result<Box<dyn Duplex>> {
    stream.set_nodelay(true)?;
    let (gate, born) = (Arc::clone(gate), gate.changes());
    Ok(Box::new(Through { stream, gate, born }))
}

/// Accepts connections from peers, and drops them while the node is cut off.
struct Gated {
    listener: TcpListener,
    gate: Arc<Gate>,
}

impl SimulatedListener for Gated {
    fn accept(&self) -> BoxFuture<'_, io::Result<(Box<dyn Duplex>, SocketAddr)>> {
        Box::pin(async move {
            loop {
                let (stream, from) = self.listener.accept().await?;
                if !self.gate.is_cut() {
                    return Ok((through(stream, &self.gate)?, from));
                }
            }
        })
    }
}

/// A connection between the node and a peer.
struct Through {
    stream: TcpStream,
    gate: Arc<Gate>,
    /// The value of `Gate::changes` when the connection was opened.
    born: u64,
}

impl Through {
    /// `Ok(true)`: data passes. `Ok(false)`: the node is cut off, and data is lost. An error: it was cut off and reconnected.
    fn goes(&self) -> io::Result<bool> {
        let changes = self.gate.changes();
        if changes.is_multiple_of(2) && changes != self.born {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        Ok(changes == self.born)
    }
}

impl AsyncRead for Through {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.goes()? {
            return Pin::new(&mut self.stream).poll_read(cx, buf);
        }
        self.gate.waiting.lock().push(cx.waker().clone());
        if self.gate.is_cut() {
            return Poll::Pending;
        }
        Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()))
    }
}

impl AsyncWrite for Through {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        if self.goes()? {
            let written = ready!(Pin::new(&mut self.stream).poll_write(cx, buf))?;
            self.gate.sent.fetch_add(written as u64, Ordering::Relaxed);
            return Poll::Ready(Ok(written));
        }
        Poll::Ready(Ok(buf.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
