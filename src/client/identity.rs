//! Keeps a client or a tool to one cluster.
//!
//! An address that a cluster announces may lead elsewhere from here, and any address may do so later. So each new connection begins with
//! `HELLO CLUSTER-ID`, which needs no login. The first answer at a given address decides which cluster is meant. This guards against
//! mistakes; only TLS guards against a server that lies.
//!
//! The client and the tools must therefore open all connections through `Identity::connect`, and the proxy through `Identity::resumable`.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::Instant;

use super::decode::Decoder;
use super::{Request, Value};
use quorate_host::{Duplex, Stream};

/// Hexadecimal digits of a cluster's id.
const ID_DIGITS: usize = 32;
/// How errors begin if a server doesn't know a question, or doesn't answer it to this user. After others, such as `LOADING`, it is unusable.
const DECLINED: [&str; 5] = [
    "ERR Protocol version",
    "ERR unknown",
    "NOAUTH",
    "NOPERM",
    "NOPROTO",
];

/// The error of a node at its limit of connections.
const TOO_MANY: &str = "ERR max number of clients reached";

/// Which cluster is meant.
pub struct Identity {
    /// The addresses that the program or its user has named.
    given: Vec<String>,
    id: Mutex<Option<String>>,
    /// Only if another cluster may take its place: see [`Identity::follow_successor`].
    succession: Option<Mutex<Succession>>,
    /// Whether connections may take the places that a node reserves for operators.
    is_of_operator: bool,
}

/// What a client has seen since a node of its cluster last took a connection.
#[derive(Default)]
struct Succession {
    /// How long a call of the client lasts at most.
    call_timeout: Duration,
    /// When a search first found no node.
    lost_at: Option<Instant>,
    /// A cluster at a given address that has replaced this one.
    successor: Option<String>,
}

impl Identity {
    /// How the error begins if an address leads to another cluster.
    pub const FOREIGN: &str = "a node of another cluster answers";

    #[must_use]
    pub fn new(given: &[String]) -> Identity {
        Identity {
            given: given.to_vec(),
            id: Mutex::default(),
            succession: None,
            is_of_operator: false,
        }
    }

    /// For a tool that has to work while nodes are at their limit of connections.
    #[must_use]
    pub fn of_operator(given: &[String]) -> Identity {
        Identity {
            is_of_operator: true,
            ..Identity::new(given)
        }
    }

    /// For the same program, in the cluster of whichever node answers next.
    #[must_use]
    pub fn anew(&self, given: &[String]) -> Identity {
        Identity {
            is_of_operator: self.is_of_operator,
            ..Identity::new(given)
        }
    }

    /// For a program that outlives its cluster: that may be recovered under a new id, or its host name moved to a standby. A tool must not
    /// do half of its work in each.
    pub(super) fn replaceable(given: &[String], call_timeout: Duration) -> Identity {
        Identity {
            succession: Some(Mutex::new(Succession {
                call_timeout,
                ..Succession::default()
            })),
            ..Identity::new(given)
        }
    }

    /// To be called when a search has found no node. Goes on with the cluster that has replaced this one, if there is one.
    ///
    /// That waits until all calls have ended that may have reached the old cluster. The new one may have their writes without their
    /// numbers, so it would run a retry again.
    pub(super) fn follow_successor(&self) {
        let Some(mut seen) = self.succession.as_ref().map(Mutex::lock) else {
            return;
        };
        if seen.lost_at.get_or_insert_with(Instant::now).elapsed() >= seen.call_timeout
            && let Some(successor) = seen.successor.take()
            && let Some(meant) = self.id.lock().as_mut()
        {
            replace(meant, successor);
        }
    }

    /// The cluster's id, once a node has told it.
    #[must_use]
    pub fn id(&self) -> Option<String> {
        self.id.lock().clone()
    }

    /// Turns a new connection into a link with lanes. Each of those has to be greeted with [`Identity::resumable`].
    ///
    /// # Errors
    /// The node can't be used on this connection.
    pub async fn ask_for_lanes(stream: &mut Stream) -> io::Result<()> {
        match ask(stream, Request::read("HELLO").arg(("RESUMABLE", "LANES"))).await {
            Ok(Some(_)) => Ok(()),
            Ok(None) => Err(io::Error::other("it is no node of Quorate 0.5 or later")),
            Err(error) if error.to_string().starts_with("ERR syntax") => Err(io::Error::other(
                "it runs Quorate 0.4: upgrade the nodes before their proxies",
            )),
            Err(error) => Err(error),
        }
    }

    /// Greets a node as a proxy that applications reach at `proxy`, and returns the cluster's id. A cluster that has replaced the one that
    /// was meant takes its place, but only at a given address (`docs/resumable.md`).
    ///
    /// # Errors
    /// The node can't be used on this connection.
    pub async fn resumable(
        &self,
        address: &str,
        stream: &mut impl Duplex,
        proxy: &str,
    ) -> io::Result<String> {
        let found = ask(stream, Request::read("HELLO").arg(("RESUMABLE", "PROXY", proxy))).await?;
        let found = found.ok_or_else(|| io::Error::other("it takes no resumable connections"))?;
        let Some(meant) = self.other_than(&found).filter(|_| self.is_given(address)) else {
            return self.compare(&found).map(|()| found);
        };
        require_successor(stream, &found, &meant).await?;
        if let Some(id) = self.id.lock().as_mut().filter(|id| **id == meant) {
            replace(id, found);
        }
        Err(io::Error::other(
            "another cluster has replaced the one that was in use",
        ))
    }

    /// The cluster that is meant, unless it is this one.
    fn other_than(&self, found: &str) -> Option<String> {
        self.id().filter(|meant| meant != found)
    }

    /// Notes a foreign cluster at a given address if it has replaced the one that is meant. Its connection is of no further use then.
    async fn check_for_successor(&self, stream: &mut Stream, found: &str) -> io::Result<()> {
        let (Some(succession), Some(meant)) = (&self.succession, self.other_than(found)) else {
            return Ok(());
        };
        // Only a resumable connection answers without a login. A node that refuses one refuses the question too.
        let refusal = ask(stream, Request::read("HELLO").arg("RESUMABLE")).await.err();
        if let Some(why) = refusal {
            return Err(io::Error::other(format!("{}: {why}", foreign(found, &meant))));
        }
        require_successor(stream, found, &meant).await?;
        succession.lock().successor = Some(found.into());
        Err(io::Error::other(format!(
            "cluster {found:.8} has replaced {meant:.8}, and will be used once that has been gone for the client's timeout"
        )))
    }

    pub(super) fn is_given(&self, address: &str) -> bool {
        self.given.iter().any(|given| given == address)
    }

    /// Waits for a new connection to an address, and returns it if it leads to the cluster. The caller still has to log in.
    ///
    /// # Errors
    /// The server can't be reached, or isn't of this cluster. Only a given address yields [`io::ErrorKind::InvalidInput`], which callers take
    /// for a mistake of the user that no other node would accept.
    pub async fn connect(
        &self,
        address: &str,
        connecting: impl Future<Output = io::Result<Stream>>,
    ) -> io::Result<Stream> {
        let is_given = self.is_given(address);
        if !is_given && self.id.lock().is_none() {
            return Err(io::Error::other(
                "its cluster can't be verified, since no given address has led to a Quorate node",
            ));
        }
        let verified = async {
            let mut stream = connecting.await?;
            self.verify(&mut stream, is_given).await?;
            io::Result::Ok(stream)
        };
        verified.await.map_err(|e| match e.kind() {
            io::ErrorKind::InvalidInput if !is_given => io::Error::other(e),
            _ => e,
        })
    }

    async fn ask_for_id(&self, stream: &mut Stream) -> io::Result<Option<String>> {
        let hello = |word| Request::read("HELLO").arg(word);
        match ask(stream, hello("CLUSTER-ID")).await {
            Err(full) if self.is_of_operator && full.to_string().starts_with(TOO_MANY) => {
                // This fails if there is no place for operators either, or the server is a Redis. The first error says why.
                ask(stream, hello("OPERATOR")).await.map_err(|_| full)?;
                ask(stream, hello("CLUSTER-ID")).await
            }
            answer => answer,
        }
    }

    async fn verify(&self, stream: &mut Stream, is_given: bool) -> io::Result<()> {
        let answer = self.ask_for_id(stream).await?.unwrap_or_default();
        match answer.split(' ').next().filter(|id| id.len() == ID_DIGITS) {
            Some(id) => {
                if is_given {
                    self.check_for_successor(stream, id).await?;
                }
                self.compare(id)
            }
            // No cluster is meant yet, and the user has named this server. It may be a Redis, which `quorate bench` measures, too.
            None if is_given && self.id.lock().is_none() => Ok(()),
            None => Err(io::Error::other(
                "the server is not a Quorate node of this cluster",
            )),
        }
    }

    fn compare(&self, found: &str) -> io::Result<()> {
        let meant = self.id.lock().get_or_insert_with(|| found.into()).clone();
        if meant != found {
            return Err(io::Error::other(foreign(found, &meant)));
        }
        if let Some(mut seen) = self.succession.as_ref().map(Mutex::lock) {
            (seen.lost_at, seen.successor) = (None, None);
        }
        Ok(())
    }
}

fn foreign(found: &str, meant: &str) -> String {
    format!("{} ({found:.8}, not {meant:.8})", Identity::FOREIGN)
}

/// Fails unless the cluster `found` says, on a resumable connection, that it has replaced `meant`.
async fn require_successor(stream: &mut impl Duplex, found: &str, meant: &str) -> io::Result<()> {
    match ask(stream, Request::read("REPLACES").arg(meant)).await {
        Ok(Some(_)) => Ok(()),
        _ => Err(io::Error::other(format!(
            "{}. If that is meant to replace it, send it QUORATE BACKUP REPLACES {meant} YES",
            foreign(found, meant)
        ))),
    }
}

fn replace(meant: &mut String, successor: String) {
    tracing::warn!(target: crate::LOG_TARGET, "cluster {successor} has replaced {meant}");
    *meant = successor;
}

/// The text of the reply to a request. `None`: the server declines to answer.
async fn ask(stream: &mut impl Duplex, request: Request) -> io::Result<Option<String>> {
    let (mut out, mut input, mut decoder) =
        (Vec::new(), BytesMut::with_capacity(1 << 10), Decoder::default());
    request.encode(&mut out);
    stream.write_all(&out).await?;
    let no_resp = || io::Error::other("not a Redis protocol (RESP) server; is this the client port?");
    let why = loop {
        if stream.read_buf(&mut input).await? == 0 {
            return Err(io::Error::other("the server closed the connection"));
        }
        // The decoder would wait for the end of a line, which a peer port doesn't send.
        if !decoder.is_inside() && !b"+-$*".contains(&input[0]) {
            return Err(no_resp());
        }
        match decoder.next(&mut input).map_err(|_| no_resp())? {
            Some(Value::Error(why)) => break String::from_utf8_lossy(&why).into_owned(),
            Some(reply) => {
                return Ok(reply
                    .text()
                    .map(|text| String::from_utf8_lossy(text).into_owned()));
            }
            None => {}
        }
    };
    if DECLINED.iter().any(|start| why.starts_with(start)) {
        Ok(None)
    } else {
        Err(io::Error::other(why))
    }
}
