//! Accepts the connections of applications, by TCP or at a Unix socket.

use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, UnixListener, UnixStream, lookup_host};
use tokio::time::sleep;

use crate::Shared;
use quorate_host::{Duplex, gathered, keep_alive, listen};

/// Pause after `accept` has failed, as it does without a free descriptor.
const AGAIN: Duration = Duration::from_millis(100);
/// As in Redis. It matters only for applications on other machines.
const KEEPALIVE: Duration = Duration::from_secs(300);

/// Where the proxy listens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Endpoint {
    /// A port on IPv4's loopback, and on IPv6's if there is one: `localhost` may mean either.
    Loopback(u16),
    Tcp(SocketAddr),
    Unix(PathBuf),
}

impl FromStr for Endpoint {
    type Err = String;

    fn from_str(text: &str) -> Result<Endpoint, String> {
        let forms = "write PORT, HOST:PORT, or the path of a Unix socket with a slash in it";
        if let Ok(port) = text.strip_prefix("localhost:").unwrap_or(text).parse() {
            return Ok(Endpoint::Loopback(port));
        }
        if text.contains('/') && !text.contains("://") {
            return Ok(Endpoint::Unix(text.into()));
        }
        let found = text.to_socket_addrs().map_err(|e| format!("{e}: {forms}"))?;
        found
            .min_by_key(SocketAddr::is_ipv6)
            .map(Endpoint::Tcp)
            .ok_or(forms.into())
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Endpoint::Loopback(port) => write!(f, "{}:{port}", Ipv4Addr::LOCALHOST),
            Endpoint::Tcp(address) => address.fmt(f),
            Endpoint::Unix(path) => path.display().fmt(f),
        }
    }
}

impl Endpoint {
    fn address(&self) -> Option<SocketAddr> {
        match self {
            Endpoint::Loopback(port) => Some((Ipv4Addr::LOCALHOST, *port).into()),
            Endpoint::Tcp(address) => Some(*address),
            Endpoint::Unix(_) => None,
        }
    }

    /// A proxy that took itself for a node would open connections without end.
    pub(crate) async fn refuse_loop(&self, nodes: &[String]) -> Result<(), String> {
        let Some(own) = self.address() else { return Ok(()) };
        let has_loopback = own.ip().is_unspecified() || matches!(self, Endpoint::Loopback(_));
        let is_own = |found: SocketAddr| {
            found.ip() == own.ip()
                || has_loopback
                    && [Ipv4Addr::LOCALHOST.into(), IpAddr::from(Ipv6Addr::LOCALHOST)].contains(&found.ip())
        };
        for node in nodes
            .iter()
            .filter(|node| node.ends_with(&format!(":{}", own.port())))
        {
            // A name that can't be resolved yet is reported when it is used.
            if lookup_host(node).await.is_ok_and(|mut found| found.any(is_own)) {
                return Err(format!(
                    "{node} is the proxy's own address: name nodes with --addr, and another port with --listen"
                ));
            }
        }
        Ok(())
    }
}

enum Socket {
    Tcp(TcpListener),
    Unix(UnixListener),
}

pub(crate) struct Listener {
    socket: Socket,
    endpoint: Endpoint,
}

/// Whether a socket is left from a process that was killed.
async fn is_stale(path: &Path) -> bool {
    let is_socket = path
        .symlink_metadata()
        .is_ok_and(|found| found.file_type().is_socket());
    is_socket
        && UnixStream::connect(path)
            .await
            .is_err_and(|e| e.kind() == io::ErrorKind::ConnectionRefused)
}

impl Listener {
    /// The first one has the port that the system has chosen.
    pub(crate) async fn bind(endpoint: &Endpoint) -> io::Result<Vec<Listener>> {
        match endpoint {
            Endpoint::Loopback(port) => {
                let first = Listener::at((Ipv4Addr::LOCALHOST, *port).into())?;
                let port = first.endpoint.address().map_or(*port, |bound| bound.port());
                let second = Listener::at((Ipv6Addr::LOCALHOST, port).into());
                let second = second.inspect_err(|e| tracing::debug!("not listening at [::1]:{port}: {e}"));
                Ok(std::iter::once(first).chain(second).collect())
            }
            Endpoint::Tcp(address) => Ok(vec![Listener::at(*address)?]),
            Endpoint::Unix(path) => {
                if is_stale(path).await {
                    std::fs::remove_file(path)?;
                }
                let (socket, endpoint) = (Socket::Unix(UnixListener::bind(path)?), endpoint.clone());
                Ok(vec![Listener { socket, endpoint }])
            }
        }
    }

    fn at(address: SocketAddr) -> io::Result<Listener> {
        let listener = listen(address)?;
        let bound = listener.local_addr()?;
        if !bound.ip().is_loopback() {
            tracing::warn!(
                "other machines can reach {bound}. It has no TLS, and the nodes see all its clients as this machine"
            );
        }
        let (socket, endpoint) = (Socket::Tcp(listener), Endpoint::Tcp(bound));
        Ok(Listener { socket, endpoint })
    }

    pub(crate) fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Also returns the address at which the application has reached the proxy.
    async fn accept(&self) -> io::Result<(Box<dyn Duplex>, String)> {
        match &self.socket {
            Socket::Tcp(listener) => {
                let (stream, _) = listener.accept().await?;
                stream.set_nodelay(true)?;
                keep_alive(&stream, KEEPALIVE)?;
                let local = stream.local_addr()?;
                Ok((
                    Box::new(stream),
                    SocketAddr::new(local.ip().to_canonical(), local.port()).to_string(),
                ))
            }
            Socket::Unix(listener) => Ok((Box::new(listener.accept().await?.0), String::new())),
        }
    }

    pub(crate) async fn serve(self, shared: Arc<Shared>) {
        loop {
            match gathered(self.accept(), || shared.backlog.has_quitters()).await {
                Ok((mut socket, _)) if shared.tasks.len() >= shared.connections_max => {
                    shared.metrics.rejected.add(1);
                    if shared.metrics.rejected.get().is_power_of_two() {
                        tracing::warn!(
                            "refusing connections beyond {}: raise --max-connections, and the limit of open files beyond that",
                            shared.connections_max
                        );
                    }
                    // A new socket has room for this, and its client may have gone.
                    let _ = socket.write_all(b"-ERR max number of clients reached\r\n").await;
                }
                Ok((socket, proxy)) => shared.adopt(socket, &proxy),
                Err(error) => {
                    tracing::warn!("cannot accept a connection at {}: {error}", self.endpoint);
                    sleep(AGAIN).await;
                }
            }
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if let Endpoint::Unix(path) = &self.endpoint
            && let Err(error) = std::fs::remove_file(path)
        {
            tracing::warn!("cannot remove {}: {error}", path.display());
        }
    }
}
