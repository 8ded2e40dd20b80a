//! The handshakes of connections to a node.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use rustls::ServerConfig;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use super::connector::connect;
use super::explain::explain;
use super::{Credentials, TlsStream};
use crate::door::{Check, Door};
use crate::files::Caller;
use crate::net::{Listener, Stream};

/// How long a client that speaks no TLS may take to send another request, which is answered, too.
const NEXT_REQUEST: Duration = Duration::from_millis(200);
/// The first byte of a connection by TLS.
const HANDSHAKE: u8 = 22;

/// Waits until the other side has sent something, and returns the first byte, which stays unread. So a connection that says nothing needs
/// no memory for TLS.
async fn begun(stream: Stream) -> io::Result<(Stream, u8)> {
    match stream {
        Stream::Tcp(tcp) => {
            let mut first = [0];
            if tcp.peek(&mut first).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            Ok((Stream::Tcp(tcp), first[0]))
        }
        // Only the operating system's sockets can look ahead.
        other => Ok((other, HANDSHAKE)),
    }
}

async fn accept(config: Arc<ServerConfig>, stream: Stream) -> io::Result<Stream> {
    let accepted = Box::pin(TlsAcceptor::from(config).accept(stream)).await;
    accepted.map(TlsStream::wrap).map_err(explain)
}

/// Tells a client that speaks no TLS what is wrong.
async fn refuse(mut tcp: TcpStream, answer: &[u8]) -> io::Error {
    let answered = async {
        let mut buffer = [0; 256];
        // redis-py ignores errors of its first requests, and waits for an answer to each.
        while let Ok(read) = timeout(NEXT_REQUEST, tcp.read(&mut buffer)).await {
            let requests = &buffer[..read?];
            if requests.is_empty() {
                return Ok(());
            }
            // A further request in Redis's protocol begins with `*` on a new line.
            let further = requests.windows(2).filter(|pair| pair == b"\n*").count();
            tcp.write_all(&answer.repeat(1 + further)).await?;
        }
        tcp.shutdown().await?;
        // Closing a socket with unread data would withdraw the answer. The door limits the time.
        while tcp.read(&mut buffer).await? > 0 {}
        io::Result::Ok(())
    };
    // If it fails, the client is gone.
    let _ = answered.await;
    io::Error::new(io::ErrorKind::InvalidData, "it speaks no TLS")
}

impl Credentials {
    /// Lets only clients in that speak TLS. Others get an answer in the protocol of the port, and are disconnected.
    #[must_use]
    pub fn guard(self: &Arc<Self>, listener: Listener, caller: Caller, answer: &'static [u8]) -> Listener {
        let credentials = Arc::clone(self);
        let check: Check = Arc::new(move |stream: Stream, _| {
            let credentials = Arc::clone(&credentials);
            let checking = async move {
                match begun(stream).await? {
                    (Stream::Tcp(tcp), first) if first != HANDSHAKE => Err(refuse(tcp, answer).await),
                    (stream, _) => accept(credentials.for_clients(), stream).await,
                }
            };
            checking.boxed()
        });
        Listener::Guarded(Door::open(listener, caller, check))
    }

    /// Accepts a connection from another node. With `plain`, one without TLS is returned as it is.
    ///
    /// # Errors
    /// The other side has no certificate of a node, or doesn't accept this one's.
    pub(crate) async fn accept_node(&self, stream: Stream, plain: bool) -> io::Result<Stream> {
        let (stream, first) = begun(stream).await?;
        if plain && first != HANDSHAKE {
            return Ok(stream);
        }
        match self.for_nodes() {
            Some(nodes) => accept(nodes.accepting, stream).await,
            None => Ok(stream),
        }
    }

    /// Encrypts a connection that this node has made to another one.
    ///
    /// # Errors
    /// As for [`Credentials::accept_node`].
    pub(crate) async fn connect_to_node(&self, stream: Stream) -> io::Result<Stream> {
        match self.for_nodes() {
            Some(nodes) => connect(nodes.connecting, nodes.name, stream).await,
            None => Ok(stream),
        }
    }
}
