//! Accepts the connections of applications, by TCP or at a Unix socket.

use std::fmt;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, UnixListener, UnixStream, lookup_host};
use tokio::time::sleep;

use crate::{Shared, connection};
use quorate_host::{Duplex, keep_alive, listen};

/// Pause after `accept` has failed, as it does without a free descriptor.
const AGAIN: Duration = Duration::from_millis(100);
/// As in Redis. It matters only for applications on other machines.
const KEEPALIVE: Duration = Duration::from_secs(300);

/// Where the proxy listens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Endpoint {
    Tcp(SocketAddr),
    Unix(PathBuf),
}

impl FromStr for Endpoint {
    type Err = String;

    fn from_str(text: &str) -> Result<Endpoint, String> {
        let forms = "write PORT, HOST:PORT, or the path of a Unix socket with a slash in it";
        if let Ok(port) = text.parse() {
            return Ok(Endpoint::Tcp((Ipv4Addr::LOCALHOST, port).into()));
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
            Endpoint::Tcp(address) => address.fmt(f),
            Endpoint::Unix(path) => path.display().fmt(f),
        }
    }
}

impl Endpoint {
    /// A proxy that took itself for a node would open connections without end.
    pub(crate) async fn refuse_loop(&self, nodes: &[String]) -> Result<(), String> {
        let Endpoint::Tcp(own) = self else { return Ok(()) };
        let is_own = |found: SocketAddr| {
            found.ip() == own.ip() || own.ip().is_unspecified() && found.ip().is_loopback()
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
    pub(crate) async fn bind(endpoint: &Endpoint) -> io::Result<Listener> {
        let (socket, endpoint) = match endpoint {
            Endpoint::Tcp(address) => {
                let listener = listen(*address)?;
                let bound = listener.local_addr()?;
                if !bound.ip().is_loopback() {
                    tracing::warn!(
                        "other machines can reach {bound}. It has no TLS, and the nodes see all its clients as this machine"
                    );
                }
                (Socket::Tcp(listener), Endpoint::Tcp(bound))
            }
            Endpoint::Unix(path) => {
                if is_stale(path).await {
                    std::fs::remove_file(path)?;
                }
                (Socket::Unix(UnixListener::bind(path)?), endpoint.clone())
            }
        };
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
            match self.accept().await {
                Ok((mut socket, _)) if shared.tasks.len() >= shared.connections_max => {
                    shared.metrics.rejected.add(1);
                    // A new socket has room for this, and its client may have gone.
                    let _ = socket.write_all(b"-ERR max number of clients reached\r\n").await;
                }
                Ok((socket, proxy)) => {
                    shared.metrics.accepted.add(1);
                    shared
                        .tasks
                        .spawn(connection::serve(Arc::clone(&shared), socket, proxy.into()));
                }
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
