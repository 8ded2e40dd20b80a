//! A connection that one caller at a time has for itself: for transactions, for commands that wait, and for any command whose effect on a
//! connection isn't known.

mod pool;
pub(super) mod silence;

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::{self, Handle};
use tokio::time::timeout;

use self::silence::{Checks, hangs};
use super::cache::Cache;
use super::decode::Decoder;
use super::{Credentials, Identity, Request, Value};
use quorate_host::{Network, Stream};

/// How to get to the cluster's nodes, and as whom.
pub(super) struct Reach {
    pub network: Arc<dyn Network>,
    pub credentials: Option<Credentials>,
    pub identity: Arc<Identity>,
    pub database: u16,
    /// Whether its connections may write to a standby.
    pub is_importer: bool,
    /// The cache, if the client keeps copies of what it reads.
    pub cache: Option<Cache>,
    pub checks: Checks,
}

impl Reach {
    pub(crate) fn new(
        network: Arc<dyn Network>,
        credentials: Option<Credentials>,
        identity: Arc<Identity>,
    ) -> Reach {
        Reach {
            network,
            credentials,
            identity,
            database: 0,
            is_importer: false,
            cache: None,
            checks: Checks::default(),
        }
    }

    /// The same for another client, with a cache of this size. 0: none.
    pub(crate) fn again(&self, database: u16, cache_bytes: usize) -> Reach {
        let (network, identity) = (Arc::clone(&self.network), Arc::clone(&self.identity));
        Reach {
            database,
            is_importer: self.is_importer,
            cache: (cache_bytes > 0).then(|| Cache::new(cache_bytes)),
            ..Reach::new(network, self.credentials.clone(), identity)
        }
    }

    pub(crate) fn cache_bytes(&self) -> usize {
        self.cache.as_ref().map_or(0, |cache| cache.bytes_max)
    }
}

pub(super) struct Connection {
    pub stream: Stream,
    pub input: BytesMut,
    pub decoder: Decoder,
    /// Replies that haven't been read yet. A call whose future was dropped leaves some.
    owed: usize,
    /// The runtime that waits for its data. In another one, replies might never come.
    pub runtime: runtime::Id,
    /// Where it leads, once it is logged in.
    node: Option<(Arc<Reach>, Arc<str>)>,
}

/// Usual space to read into.
const READ_BYTES: usize = 16 << 10;
/// Time for connecting to one node and logging in. A process that has stopped still accepts connections.
pub(super) const CONNECTING: Duration = Duration::from_secs(3);

impl Connection {
    /// A connection on which nothing was said yet. Must be called in a runtime.
    pub(crate) fn over(stream: Stream) -> Connection {
        Connection {
            stream,
            input: BytesMut::new(),
            decoder: Decoder::default(),
            owed: 0,
            runtime: Handle::current().id(),
            node: None,
        }
    }

    /// The address of its node.
    pub(crate) fn address(&self) -> Option<&Arc<str>> {
        self.node.as_ref().map(|(_, address)| address)
    }

    /// Connects, verifies the cluster, logs in, switches the connection to RESP3 and selects the database.
    ///
    /// # Errors
    /// [`io::ErrorKind::InvalidInput`] if the user, the password or the database is wrong, so that no other node would accept it.
    pub(crate) async fn open(reach: &Arc<Reach>, address: &str) -> io::Result<Connection> {
        let mut connection = timeout(CONNECTING, Connection::log_in(reach, address)).await??;
        if reach.is_importer {
            timeout(CONNECTING, connection.declare_importer()).await??;
        }
        connection.node = Some((Arc::clone(reach), address.into()));
        Ok(connection)
    }

    async fn log_in(reach: &Reach, address: &str) -> io::Result<Connection> {
        let verified = reach.identity.connect(address, reach.network.connect(address));
        let mut connection = Connection::over(verified.await?);
        let login = reach
            .credentials
            .as_ref()
            .map(|login| ("AUTH", login.user(), login.password()));
        let hello = Request::read("HELLO").arg(3).arg(login);
        match connection.ask(&[&hello]).await? {
            Value::Map(_) if reach.database == 0 => Ok(connection),
            Value::Map(_) => connection.select(reach.database).await,
            Value::Error(why) => {
                let text = String::from_utf8_lossy(&why).into_owned();
                if text.starts_with("WRONGPASS") || text.starts_with("NOAUTH") {
                    return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
                }
                // The node is still starting or has too many clients; another one may accept.
                Err(io::Error::other(text))
            }
            other => Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("not a RESP3 server: HELLO returned {other:?}"),
            )),
        }
    }

    async fn declare_importer(&mut self) -> io::Result<()> {
        let declare = Request::read("QUORATE BACKUP").arg("IMPORTER");
        match self.ask(&[&declare]).await? {
            // A node of 0.4.0 has no standbys that refuse writes, and a user without this right may still import into other clusters.
            Value::Error(why) if !why.starts_with(b"ERR") && !why.starts_with(b"NOPERM") => {
                Err(io::Error::other(String::from_utf8_lossy(&why).into_owned()))
            }
            _ => Ok(()),
        }
    }

    async fn select(mut self, database: u16) -> io::Result<Connection> {
        let select = Request::read("SELECT").arg(database);
        match self.ask(&[&select]).await? {
            Value::Error(why) => {
                let text = String::from_utf8_lossy(&why).into_owned();
                Err(io::Error::new(io::ErrorKind::InvalidInput, text))
            }
            _ => Ok(self),
        }
    }

    /// Has the node tell when keys are written that are read here.
    ///
    /// # Errors
    /// [`io::ErrorKind::InvalidInput`] if the user has no right to it.
    pub(crate) async fn track(&mut self) -> io::Result<()> {
        let track = Request::read("CLIENT TRACKING").arg("ON");
        let Value::Error(why) = timeout(CONNECTING, self.ask(&[&track])).await?? else {
            return Ok(());
        };
        let text = String::from_utf8_lossy(&why).into_owned();
        let is_denied = text.starts_with("NOPERM");
        let kind = if is_denied {
            io::ErrorKind::InvalidInput
        } else {
            io::ErrorKind::Other
        };
        Err(io::Error::new(kind, text))
    }

    /// Whether the node hasn't closed the connection while nobody used it.
    pub(crate) fn is_open(&mut self) -> bool {
        let reading = pin!(self.stream.read_buf(&mut self.input));
        reading.poll(&mut Context::from_waker(Waker::noop())).is_pending()
    }

    /// True if all replies have been read, so that another call may use the connection.
    pub(crate) fn is_clean(&self) -> bool {
        self.owed == 0 && self.input.is_empty() && !self.decoder.is_inside()
    }

    /// Pipelines the requests and returns the last reply, or the first error reply if there is one. After some errors, such as one to
    /// `QUORATE ONCE`, the node closes the connection instead of running the rest.
    ///
    /// # Errors
    /// The connection broke, or the node hangs. The requests may have been executed.
    pub(crate) async fn ask(&mut self, requests: &[&Request]) -> io::Result<Value> {
        let Some((reach, address)) = self.node.clone() else {
            return self.exchange(requests).await;
        };
        let (mut exchange, mut hangs) = (pin!(self.exchange(requests)), pin!(hangs(&reach, &address)));
        poll_fn(|cx| match exchange.as_mut().poll(cx) {
            Poll::Pending => {
                let silent = |()| Err(io::Error::other("the node doesn't answer"));
                hangs.as_mut().poll(cx).map(silent)
            }
            done @ Poll::Ready(_) => done,
        })
        .await
    }

    async fn exchange(&mut self, requests: &[&Request]) -> io::Result<Value> {
        let mut out = Vec::with_capacity(requests.iter().map(|request| request.size()).sum());
        for request in requests {
            request.encode(&mut out);
        }
        self.owed += requests.len();
        self.stream.write_all(&out).await?;
        let mut reply = Value::Nil;
        let mut failed = None;
        for _ in requests {
            match self.read().await {
                Ok(next) => reply = next,
                Err(e) => return failed.ok_or(e),
            }
            self.owed -= 1;
            if failed.is_none() && matches!(reply, Value::Error(_)) {
                failed = Some(reply.clone());
            }
        }
        Ok(failed.unwrap_or(reply))
    }

    /// The next reply or message. May be dropped and called again.
    ///
    /// # Errors
    /// The connection broke.
    pub(crate) async fn read(&mut self) -> io::Result<Value> {
        loop {
            if let Some(reply) = self.decoder.next(&mut self.input)? {
                return Ok(reply);
            }
            let missing = self.decoder.missing(&self.input);
            self.input.reserve(missing.max(READ_BYTES));
            if self.stream.read_buf(&mut self.input).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::net::SocketAddr;

    use super::*;
    use quorate_host::{BoxFuture, Listener};

    /// A network without nodes, or with one that sends these bytes to each new connection.
    struct Mock {
        is_there: bool,
    }

    impl Network for Mock {
        fn bind(&self, _address: SocketAddr) -> BoxFuture<'_, io::Result<Listener>> {
            Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
        }

        fn connect<'a>(&'a self, _address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
            Box::pin(async move {
                if !self.is_there {
                    return Err(io::ErrorKind::ConnectionRefused.into());
                }
                let (ours, mut node) = tokio::io::duplex(1 << 10);
                quorate_host::spawn(async move {
                    node.write_all(b"+PONG\r\n").await?;
                    node.read_to_end(&mut Vec::new()).await
                });
                Ok(Stream::Boxed(Box::new(ours)))
            })
        }
    }

    pub(crate) fn reach(is_there: bool) -> Arc<Reach> {
        Arc::new(Reach::new(
            Arc::new(Mock { is_there }),
            None,
            Arc::new(Identity::new(&[])),
        ))
    }

    /// Fails if a write that was refused its number counts as one that may have happened.
    #[tokio::test]
    async fn an_error_before_the_end_of_a_connection_is_the_answer() {
        let (ours, mut node) = tokio::io::duplex(1 << 10);
        let mut connection = Connection::over(Stream::Boxed(Box::new(ours)));
        node.write_all(b"-NOPERM no\r\n").await.expect("replies");
        node.shutdown().await.expect("closes");
        let (first, second) = (Request::read("PING"), Request::read("PING"));
        let answer = connection.ask(&[&first, &second]).await;
        assert_eq!(answer.expect("an answer"), Value::Error("NOPERM no".into()));
        assert!(!connection.is_clean());
    }

    #[tokio::test]
    async fn an_idle_connection_shows_that_its_node_has_closed_it() {
        let (ours, node) = tokio::io::duplex(1 << 10);
        let mut connection = Connection::over(Stream::Boxed(Box::new(ours)));
        assert!(connection.is_open());
        drop(node);
        assert!(!connection.is_open());
    }
}
