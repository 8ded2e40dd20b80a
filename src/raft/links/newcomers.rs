//! Nodes that don't belong to the cluster yet, or have a new address. They connect to the peer port of any node, ask once, and disconnect.
//!
//! ```text
//!  newcomer ─ "JOIN\r\n" ─▶ node ─ its hello ─▶ newcomer ─ request ─▶ node ─ answer of the layer above ─▶ newcomer
//! ```
//!
//! The greeting begins with bytes that nodes without this module take for the length of a hello, and refuse. It is also a line, so that a
//! port for clients answers it with an error, and the newcomer can tell which port it has reached.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::greeting::{HELLO_BYTES_MAX, wants};
use super::link::Links;
use super::whereabouts::Whereabouts;
use super::wire::{Hello, WIRE_VERSION, versions};
use quorate_base::{NodeId, codec};
use quorate_host::{Network, Stream};

/// The first four bytes of a newcomer's greeting, read as the length of a hello.
pub(super) const MARK: usize = u32::from_be_bytes(*b"JOIN") as usize;
const GREETING: &[u8] = b"JOIN\r\n";

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Longer than a starting node lets its clients wait: it may be a port for them.
const HELLO_TIMEOUT: Duration = Duration::from_secs(3);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
const REQUEST_BYTES_MAX: usize = 16 << 10;
/// The answer has a map of the whole cluster.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// Answers a newcomer's request, in the layer above. An empty answer tells the newcomer to ask again.
pub type Admit = Arc<dyn Fn(Bytes) -> BoxFuture<'static, Bytes> + Send + Sync>;

/// Why a newcomer has got no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unanswered {
    /// No member of any cluster is there now; the reason, for people.
    #[error("{0}")]
    Away(String),
    /// A member may be there, but has not answered; the reason, for people.
    #[error("{0}")]
    Silent(String),
    /// The port is for others; for whom, in words.
    #[error("it is a port for {0}")]
    WrongPort(&'static str),
    /// The node wants something first; what, and how to set it.
    #[error("{0}")]
    Unproven(&'static str),
    #[error("it speaks wire version {0}, we {WIRE_VERSION}")]
    Version(u32),
}

impl From<io::Error> for Unanswered {
    fn from(error: io::Error) -> Unanswered {
        match error.kind() {
            io::ErrorKind::ConnectionRefused => Unanswered::Away("connection refused".into()),
            io::ErrorKind::NotFound => Unanswered::Away(error.to_string()),
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => {
                Unanswered::Silent("it closes the connection".into())
            }
            _ => Unanswered::Silent(error.to_string()),
        }
    }
}

/// The error of [`greet`](super::greeting::greet) for a newcomer.
#[derive(Debug, thiserror::Error)]
#[error("a newcomer is no peer")]
struct Newcomer;

pub(super) fn greeted() -> io::Error {
    io::Error::other(Newcomer)
}

/// Whether a newcomer has connected instead of a peer.
pub(super) fn is_newcomer<T>(greeted: &io::Result<T>) -> bool {
    let error = greeted.as_ref().err().and_then(io::Error::get_ref);
    error.is_some_and(|error| error.downcast_ref::<Newcomer>().is_some())
}

pub(super) async fn write_message(stream: &mut Stream, message: &[u8]) -> io::Result<()> {
    let length = u32::try_from(message.len()).map_err(io::Error::other)?;
    stream.write_u32(length).await?;
    stream.write_all(message).await
}

async fn read_message(stream: &mut Stream, most: usize) -> io::Result<Bytes> {
    let length = stream.read_u32().await? as usize;
    if length > most {
        let why = format!("a message of {length} bytes exceeds the limit of {most}");
        return Err(io::Error::new(io::ErrorKind::InvalidData, why));
    }
    let mut message = vec![0; length];
    stream.read_exact(&mut message).await?;
    Ok(message.into())
}

impl Links {
    /// Sets who answers newcomers. Until then, they are told to ask again.
    pub fn admit_newcomers(&self, admit: Admit) {
        *self.inner.admit.lock() = Some(admit);
    }

    /// Answers a newcomer whose first four bytes have been read.
    pub(super) async fn serve_newcomer(&self, mut stream: Stream) -> io::Result<()> {
        let serving = async {
            let mut rest = [0; GREETING.len() - 4];
            stream.read_exact(&mut rest).await?;
            let request = read_message(&mut stream, REQUEST_BYTES_MAX).await?;
            let admit = self.inner.admit.lock().clone();
            let answer = match admit {
                Some(admit) => admit(request).await,
                None => Bytes::new(),
            };
            write_message(&mut stream, &answer).await?;
            stream.shutdown().await
        };
        tokio::time::timeout(ANSWER_TIMEOUT, serving).await?
    }
}

/// Asks the node at a peer address (`host:port`), as a node without links.
///
/// # Errors
/// [`Unanswered`]. The request may have been carried out.
pub async fn ask_as_newcomer(
    network: &dyn Network,
    address: &str,
    request: &[u8],
) -> Result<Bytes, Unanswered> {
    let (mut stream, hello) = greet(network, address).await?;
    let asking = async {
        write_message(&mut stream, request).await?;
        read_message(&mut stream, ANSWER_BYTES_MAX).await
    };
    let answer = tokio::time::timeout(ANSWER_TIMEOUT, asking).await;
    let answer = answer.map_err(|_| Unanswered::Silent("timed out".into()))??;
    if answer.is_empty() {
        let why = "it is starting".into();
        return Err(match hello.cluster_id {
            Some(_) => Unanswered::Silent(why),
            None => Unanswered::Away(why),
        });
    }
    Ok(answer)
}

/// The id of the node at a peer address, and that of its cluster.
///
/// # Errors
/// [`Unanswered`].
pub async fn node_at(network: &dyn Network, address: &str) -> Result<(NodeId, Option<u128>), Unanswered> {
    let (_, hello) = greet(network, address).await?;
    Ok((hello.node, hello.cluster_id))
}

async fn greet(network: &dyn Network, address: &str) -> Result<(Stream, Hello), Unanswered> {
    let mut stream = connect(network, address).await?;
    let hello = tokio::time::timeout(HELLO_TIMEOUT, introduce(&mut stream)).await;
    let no_hello = "it accepts connections but doesn't respond; is this the peer port?";
    let hello = hello.unwrap_or_else(|_| Err(Unanswered::Silent(no_hello.into())))?;
    Ok((stream, hello))
}

/// Reads a newcomer's request at a node that has neither an id nor links yet, and tells it to ask again.
///
/// # Errors
/// Those of the connection, or it is not a newcomer's.
pub async fn hear_newcomer(mut stream: Stream) -> io::Result<Bytes> {
    let hello = Hello::new(0, String::new());
    let hearing = async {
        let mut greeting = [0; GREETING.len()];
        stream.read_exact(&mut greeting).await?;
        if greeting != GREETING {
            return Err(io::Error::other(
                "a peer has connected, but this node has no id yet",
            ));
        }
        write_message(&mut stream, &codec::encode(&hello).map_err(io::Error::other)?).await?;
        let request = read_message(&mut stream, REQUEST_BYTES_MAX).await?;
        write_message(&mut stream, &[]).await?;
        stream.shutdown().await?;
        Ok(request)
    };
    tokio::time::timeout(HELLO_TIMEOUT, hearing).await?
}

/// Connects to the first IP address of a host that answers.
async fn connect(network: &dyn Network, address: &str) -> Result<Stream, Unanswered> {
    let mut place = Whereabouts::new(address.into());
    let mut failed = None;
    for ip in place.find().await? {
        let ip = ip.to_string();
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, network.connect_to_any_cluster(&ip)).await;
        let why = match connected {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(e)) => Unanswered::from(e),
            Err(_) => Unanswered::Silent(format!("connection timed out after {CONNECT_TIMEOUT:?}")),
        };
        failed = failed.or(Some(why));
    }
    Err(failed.unwrap_or_else(|| Unanswered::Away("it has no IP address".into())))
}

/// Greets a node, and returns its hello.
async fn introduce(stream: &mut Stream) -> Result<Hello, Unanswered> {
    stream.write_all(GREETING).await?;
    let mut first = [0; 4];
    stream.read_exact(&mut first).await?;
    let length = u32::from_be_bytes(first) as usize;
    if let Some(wanted) = wants(length) {
        return Err(Unanswered::Unproven(wanted));
    }
    if length > HELLO_BYTES_MAX {
        return Err(Unanswered::WrongPort(match &first {
            b"HTTP" => "monitoring",
            b"ERRO" | b"SERV" | b"CLIE" => "memcached clients",
            [b'-' | b'+', ..] => "Redis clients",
            _ => "another program",
        }));
    }
    let mut hello = vec![0; length];
    stream.read_exact(&mut hello).await?;
    let undecodable = |e| Unanswered::Silent(format!("cannot decode its handshake: {e}"));
    let version = codec::decode_first::<u32>(&hello).map_err(undecodable)?;
    // A newer program knows this one's request as long as it forms links with it.
    if version < *versions().start() {
        return Err(Unanswered::Version(version));
    }
    codec::decode_first(&hello).map_err(undecodable)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use futures::FutureExt;
    use tokio::net::TcpListener;

    use super::*;

    use quorate_host::{Listener, Tcp};

    const TIMEOUT: Duration = Duration::from_secs(20);

    async fn port() -> (TcpListener, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("an address").to_string();
        (listener, address)
    }

    /// A server that sends these bytes to everyone, reads a greeting, and closes the connection.
    async fn says(bytes: &'static [u8]) -> String {
        let (listener, address) = port().await;
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                // The newcomer may have gone.
                let _ = stream.write_all(bytes).await;
                let _ = stream.read_exact(&mut [0; GREETING.len()]).await;
            }
        });
        address
    }

    #[tokio::test]
    async fn a_newcomer_is_answered_beside_the_peers() {
        let ((first, one), (second, two)) = (port().await, port().await);
        let peers = BTreeMap::from([(1, one.clone()), (2, two)]);
        let (links, other) = (Links::for_test(1, &peers, 1), Links::for_test(2, &peers, 1));
        links.start(Listener::Tcp(first));
        let starting = ask_as_newcomer(&Tcp, &one, b"me").await;
        assert_eq!(starting, Err(Unanswered::Away("it is starting".into())));
        links.admit_newcomers(Arc::new(|request: Bytes| {
            let answer = [&b"welcome, "[..], &request[..]].concat();
            std::future::ready(Bytes::from(answer)).boxed()
        }));
        let answer = ask_as_newcomer(&Tcp, &one, b"me").await;
        assert_eq!(answer.as_deref(), Ok(&b"welcome, me"[..]));
        let long = vec![7; REQUEST_BYTES_MAX + 1];
        assert!(ask_as_newcomer(&Tcp, &one, &long).await.is_err());
        assert_eq!(links.connected(), [0; 0], "a newcomer is no peer");
        other.start(Listener::Tcp(second));
        let mut hellos = links.hellos();
        let linked = hellos.wait_for(|peers| peers.contains_key(&2));
        let linked = tokio::time::timeout(TIMEOUT, linked).await;
        assert!(linked.expect("peers link").is_ok());
    }

    #[tokio::test]
    async fn other_ports_and_versions_are_recognised() {
        for (bytes, expected) in [
            (
                &b"-ERR unknown command 'JOIN'\r\n"[..],
                Unanswered::WrongPort("Redis clients"),
            ),
            (b"ERROR\r\n", Unanswered::WrongPort("memcached clients")),
            (
                b"HTTP/1.1 400 Bad Request\r\n",
                Unanswered::WrongPort("monitoring"),
            ),
            (b"SSH-2.0-x\r\n", Unanswered::WrongPort("another program")),
            (b"\0\0\0\x02\x07\x01", Unanswered::Version(7)),
        ] {
            let asked = ask_as_newcomer(&Tcp, &says(bytes).await, b"me").await;
            assert_eq!(asked, Err(expected));
        }
        let (closed, address) = port().await;
        drop(closed);
        let asked = ask_as_newcomer(&Tcp, &address, b"me").await;
        assert_eq!(asked, Err(Unanswered::Away("connection refused".into())));
    }
}
