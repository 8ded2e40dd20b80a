//! Sockets: the operating system's TCP, or a simulation's replacement.

use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpSocket, TcpStream, tcp};
use tokio::task::coop::has_budget_remaining;

use super::BoxFuture;
#[cfg(feature = "server")]
use super::door::Door;
use super::tls::TlsStream;
use quorate_base::limits::{FRAGMENT_BYTES, LISTEN_BACKLOG};

/// Unanswered probes after which a connection counts as dead. The interval between probes is a third of the
/// time before the first one, as in Redis.
const KEEPALIVE_PROBES: u32 = 3;
/// Idle time before the first probe, for connections that this program opens.
const OUTGOING_KEEPALIVE: Duration = Duration::from_secs(60);
/// The pause in [`gathered`].
pub const GATHERING: Duration = Duration::from_millis(20);

/// A connection that can be read and written.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// How a node listens and connects.
pub trait Network: Send + Sync {
    /// Listens on an address.
    fn bind(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Listener>>;
    /// Connects to an address, without Nagle's algorithm.
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>>;

    /// As [`Network::connect`], but also to a node of another cluster that has the same secret.
    fn connect_to_any_cluster<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        self.connect(address)
    }

    /// Tells the network to which cluster this node belongs, as soon as that is known. See `NodeNetwork`.
    fn belong_to(&self, _cluster: u128) {}

    /// The largest part of a message between nodes that is sent without interruption, at most
    /// [`FRAGMENT_BYTES`].
    fn fragment_bytes(&self) -> usize {
        FRAGMENT_BYTES
    }

    /// Whether only this machine has an address, so that a node there needn't prove anything. A simulation may say so of all its hosts.
    fn is_loopback(&self, ip: IpAddr) -> bool {
        ip.to_canonical().is_loopback()
    }

    /// Whether nodes may connect through a third one. Simulations of partial partitions forbid it, or these wouldn't last.
    fn has_detours(&self) -> bool {
        true
    }
}

/// The operating system's TCP.
#[derive(Debug, Clone, Copy, Default)]
pub struct Tcp;

impl Network for Tcp {
    fn bind(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Listener>> {
        Box::pin(async move { listen(address).map(Listener::Tcp) })
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            keep_alive(&stream, OUTGOING_KEEPALIVE)?;
            Ok(Stream::Tcp(stream))
        })
    }
}

/// Listens with [`LISTEN_BACKLOG`]. The standard library's backlog is too short for thousands of clients that
/// reconnect at once: the kernel would drop their SYN packets, and they would retry after 1, 3, 7 … seconds.
///
/// # Errors
/// Those of the system calls.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() {
        TcpSocket::new_v4()?
    } else {
        TcpSocket::new_v6()?
    };
    // Else a restarted node could not bind while old connections are in TIME_WAIT.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(LISTEN_BACKLOG)
}

/// Awaits the next connection of a listener. If none is waiting and its clients `are_giving_up`, some are gathered first. Each retry of
/// those comes on a new connection, and handling several together takes a third less processor time, which admitted requests need.
pub async fn gathered<T>(accepting: impl Future<Output = T>, are_giving_up: impl FnOnce() -> bool) -> T {
    let mut accepting = pin!(accepting);
    if let Poll::Ready(accepted) = poll_fn(|cx| Poll::Ready(accepting.as_mut().poll(cx))).await {
        return accepted;
    }
    // Without a budget, tokio reports nothing although connections are waiting.
    if has_budget_remaining() && are_giving_up() {
        tokio::time::sleep(GATHERING).await;
    }
    accepting.await
}

/// How many connections can wait to be accepted at a port: [`LISTEN_BACKLOG`], or the kernel's limit if that is
/// lower.
#[must_use]
pub fn backlog() -> u32 {
    let allowed = std::fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap_or_default();
    allowed
        .trim()
        .parse()
        .unwrap_or(LISTEN_BACKLOG)
        .min(LISTEN_BACKLOG)
}

/// Enables TCP keepalive: after this idle time the kernel probes the peer, and closes the connection if it
/// doesn't answer. Does nothing if `after` is zero.
///
/// # Errors
/// Those of the system call.
pub fn keep_alive(stream: &TcpStream, after: Duration) -> io::Result<()> {
    if after.is_zero() {
        return Ok(());
    }
    let between = (after / KEEPALIVE_PROBES).max(Duration::from_secs(1));
    let keepalive = TcpKeepalive::new().with_time(after).with_interval(between);
    SockRef::from(stream).set_tcp_keepalive(&keepalive.with_retries(KEEPALIVE_PROBES))
}

/// A simulation's listener.
pub trait SimulatedListener: Send + Sync {
    fn accept(&self) -> BoxFuture<'_, io::Result<(Box<dyn Duplex>, SocketAddr)>>;
}

/// Accepts connections.
pub enum Listener {
    Tcp(TcpListener),
    Simulated(Arc<dyn SimulatedListener>),
    /// Returns only connections that have passed a check, such as TLS.
    #[cfg(feature = "server")]
    Guarded(Door),
}

impl Listener {
    /// Accepts the next connection, without Nagle's algorithm.
    ///
    /// # Errors
    /// Those of the system call.
    pub async fn accept(&self) -> io::Result<(Stream, SocketAddr)> {
        match self {
            Listener::Tcp(listener) => {
                let (stream, from) = listener.accept().await?;
                // This fails only if the peer has already disconnected.
                stream
                    .set_nodelay(true)
                    .map_err(|_| io::ErrorKind::ConnectionAborted)?;
                Ok((Stream::Tcp(stream), from))
            }
            Listener::Simulated(listener) => {
                let (stream, from) = listener.accept().await?;
                Ok((Stream::Boxed(stream), from))
            }
            #[cfg(feature = "server")]
            Listener::Guarded(door) => door.accept().await,
        }
    }
}

/// A connection.
pub enum Stream {
    Tcp(TcpStream),
    /// TLS over another connection.
    Tls(Box<TlsStream>),
    /// A lane of a link, or a connection in a simulation.
    Boxed(Box<dyn Duplex>),
}

/// The reading half of a connection.
pub enum ReadHalf {
    Tcp(tcp::OwnedReadHalf),
    Tls(tokio::io::ReadHalf<Box<TlsStream>>),
    Boxed(tokio::io::ReadHalf<Box<dyn Duplex>>),
}

/// The writing half of a connection.
pub enum WriteHalf {
    Tcp(tcp::OwnedWriteHalf),
    Tls(tokio::io::WriteHalf<Box<TlsStream>>),
    Boxed(tokio::io::WriteHalf<Box<dyn Duplex>>),
}

impl Stream {
    /// The file descriptor; `None` in a simulation.
    #[must_use]
    pub fn descriptor(&self) -> Option<i32> {
        match self {
            Stream::Tcp(stream) => Some(stream.as_raw_fd()),
            Stream::Tls(stream) => stream.below().descriptor(),
            Stream::Boxed(_) => None,
        }
    }

    /// False if the last poll of the sockets has found nothing to read. This is cheaper than an attempt.
    #[must_use]
    pub fn may_have_input(&self) -> bool {
        match self {
            Stream::Tcp(stream) => stream.try_io(tokio::io::Interest::READABLE, || Ok(())).is_ok(),
            Stream::Tls(_) | Stream::Boxed(_) => true,
        }
    }

    /// See [`keep_alive`]. No effect in a simulation.
    ///
    /// # Errors
    /// Those of the system call.
    pub fn keep_alive(&self, after: Duration) -> io::Result<()> {
        match self {
            Stream::Tcp(stream) => keep_alive(stream, after),
            Stream::Tls(stream) => stream.below().keep_alive(after),
            Stream::Boxed(_) => Ok(()),
        }
    }

    /// Whether the other side has shown a certificate that was accepted.
    #[must_use]
    pub fn is_certified(&self) -> bool {
        matches!(self, Stream::Tls(stream) if stream.is_certified())
    }

    /// The common name in the certificate of the other side, if it has shown one that was accepted.
    #[cfg(feature = "server")]
    #[must_use]
    pub fn certified_name(&self) -> Option<String> {
        match self {
            Stream::Tls(stream) => stream.certified_name(),
            Stream::Tcp(_) | Stream::Boxed(_) => None,
        }
    }

    /// Splits the connection for use by two tasks.
    #[must_use]
    pub fn into_split(self) -> (ReadHalf, WriteHalf) {
        match self {
            Stream::Tcp(stream) => {
                let (read, write) = stream.into_split();
                (ReadHalf::Tcp(read), WriteHalf::Tcp(write))
            }
            Stream::Tls(stream) => {
                let (read, write) = tokio::io::split(stream);
                (ReadHalf::Tls(read), WriteHalf::Tls(write))
            }
            Stream::Boxed(stream) => {
                let (read, write) = tokio::io::split(stream);
                (ReadHalf::Boxed(read), WriteHalf::Boxed(write))
            }
        }
    }
}

/// Implements `AsyncRead` by forwarding each poll to the variant's connection; `writes!` does so for
/// `AsyncWrite`.
macro_rules! reads {
    ($kind:ty) => {
        impl AsyncRead for $kind {
            fn poll_read(
                self: Pin<&mut Self>,
                cx: &mut Context<'_>,
                buf: &mut ReadBuf<'_>,
            ) -> Poll<io::Result<()>> {
                match self.get_mut() {
                    Self::Tcp(stream) => Pin::new(stream).poll_read(cx, buf),
                    Self::Tls(stream) => Pin::new(stream).poll_read(cx, buf),
                    Self::Boxed(stream) => Pin::new(stream).poll_read(cx, buf),
                }
            }
        }
    };
}

macro_rules! writes {
    ($kind:ty) => {
        impl AsyncWrite for $kind {
            fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
                match self.get_mut() {
                    Self::Tcp(stream) => Pin::new(stream).poll_write(cx, buf),
                    Self::Tls(stream) => Pin::new(stream).poll_write(cx, buf),
                    Self::Boxed(stream) => Pin::new(stream).poll_write(cx, buf),
                }
            }

            fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
                match self.get_mut() {
                    Self::Tcp(stream) => Pin::new(stream).poll_flush(cx),
                    Self::Tls(stream) => Pin::new(stream).poll_flush(cx),
                    Self::Boxed(stream) => Pin::new(stream).poll_flush(cx),
                }
            }

            fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
                match self.get_mut() {
                    Self::Tcp(stream) => Pin::new(stream).poll_shutdown(cx),
                    Self::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
                    Self::Boxed(stream) => Pin::new(stream).poll_shutdown(cx),
                }
            }
        }
    };
}

reads!(Stream);
reads!(ReadHalf);
writes!(Stream);
writes!(WriteHalf);

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc::channel;
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn connections_are_gathered_only_while_clients_give_up_and_none_is_waiting() {
        let soon = Duration::from_millis(1);
        for (are_giving_up, expected) in [(false, soon), (true, GATHERING)] {
            let began = Instant::now();
            gathered(sleep(soon), || are_giving_up).await;
            assert_eq!(began.elapsed(), expected);
        }
        let ((connect, mut waiting), began) = (channel(1000), Instant::now());
        (0..1000).for_each(|number| connect.try_send(number).expect("it listens"));
        while !waiting.is_empty() {
            gathered(waiting.recv(), || true).await;
        }
        assert_eq!(began.elapsed(), Duration::ZERO);
    }
}
