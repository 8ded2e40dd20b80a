//! Elements of lists, taken as they come; and how a program waits for a reply that may take long.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures_core::Stream;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, sleep, timeout_at};

use super::calls::may_retry;
use super::connection::Connection;
use super::each::each;
use super::{Client, FromReply, PAUSE, Request, ToArgs, Value};
use crate::error::{Error, Result};

/// For how long a node is asked to wait. Then it is asked again, so that the client notices if it hangs.
pub(super) const WAIT: Duration = Duration::from_secs(10);
/// Time for its answer after that.
const ANSWER: Duration = Duration::from_secs(5);

/// A connection for one request at a time. It goes on if the future that waits for the reply is dropped, and the next call gets that reply.
pub(super) struct BlockingConnection {
    client: Client,
    connection: Option<Connection>,
    /// The part of the request that is still to be sent.
    unsent: Bytes,
    /// When the reply has to be there. `None` while no request is under way.
    due: Option<Instant>,
}

impl BlockingConnection {
    pub(crate) fn new(client: Client) -> BlockingConnection {
        BlockingConnection {
            client,
            connection: None,
            unsent: Bytes::new(),
            due: None,
        }
    }

    /// Sends a request, unless one is under way, and waits for the reply. `None`: the connection was lost, or the node doesn't know the
    /// outcome.
    ///
    /// # Errors
    /// The request had no effect, also after further tries.
    pub(crate) async fn ask(&mut self, request: &Request) -> Result<Option<Value>> {
        let mut end = None;
        loop {
            let exchanged = self.exchange(request).await;
            drop(self.client.note_writes([request]));
            let Some(reply) = exchanged? else {
                return Ok(None);
            };
            let error = match Value::from_reply(reply) {
                Ok(reply) => return Ok(Some(reply)),
                Err(Error::Unknown { .. } | Error::Stopped(_)) => return Ok(None),
                Err(error) => error,
            };
            let end = *end.get_or_insert_with(|| Instant::now() + self.client.inner.options.timeout);
            if !may_retry(&error) || Instant::now() + PAUSE >= end {
                return Err(error);
            }
            sleep(PAUSE).await;
        }
    }

    async fn exchange(&mut self, request: &Request) -> Result<Option<Value>> {
        let connection = match &mut self.connection {
            Some(connection) => connection,
            none => {
                request.check()?;
                let deadline = Instant::now() + self.client.inner.options.timeout;
                let opened = self.client.open_any(deadline).await?;
                self.due = None;
                none.insert(opened)
            }
        };
        let due = *self.due.get_or_insert_with(|| {
            let mut encoded = Vec::with_capacity(request.size());
            request.encode(&mut encoded);
            self.unsent = encoded.into();
            Instant::now() + WAIT + ANSWER
        });
        let unsent = &mut self.unsent;
        let talking = async {
            while !unsent.is_empty() {
                if connection.stream.write_buf(unsent).await? == 0 {
                    return Err(io::ErrorKind::WriteZero.into());
                }
            }
            connection.read().await
        };
        // If nobody has called for long, the reply may have come meanwhile.
        let answered = timeout_at(due.max(Instant::now() + PAUSE), talking).await;
        let reply = answered.ok().and_then(io::Result::ok);
        self.due = None;
        if reply.as_ref().is_none_or(Value::is_cut_off) {
            self.client.fail_over(connection);
            self.connection = None;
        }
        Ok(reply)
    }
}

/// What [`Pops::next`] returns.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Popped {
    Element {
        /// The list that had it.
        key: Bytes,
        element: Bytes,
    },
    /// The connection was lost. An element that was taken at this moment returns to its list, unless the node had sent it already.
    Missed,
}

/// Takes elements of lists, from [`Client::pops`]. If this is dropped while `next` is unfinished, an element that the node has sent
/// already is lost.
#[must_use = "it takes elements when `next` is called"]
pub struct Pops {
    blocking: BlockingConnection,
    request: Request,
}

impl Pops {
    /// Waits for the next element, for as long as it takes. May be dropped and called again without losing any.
    ///
    /// # Errors
    /// As all methods of [`Client`]. Call it again to go on.
    pub async fn next(&mut self) -> Result<Popped> {
        loop {
            let Some(reply) = self.blocking.ask(&self.request).await? else {
                return Ok(Popped::Missed);
            };
            // Nil if there was none for so long.
            if let Some((key, element)) = Option::<(Bytes, Bytes)>::from_reply(reply)? {
                return Ok(Popped::Element { key, element });
            }
        }
    }

    /// A stream of the results of [`Pops::next`]. It never ends.
    pub fn into_stream(self) -> impl Stream<Item = Result<Popped>> + Send + Unpin {
        each(self, |mut pops| {
            Box::pin(async move {
                let next = pops.next().await;
                (pops, next)
            })
        })
    }
}

impl Client {
    /// Takes elements from the heads of lists as they come, and goes on by another node if its own is lost. For work that must not be lost
    /// with a connection or a program, use [`Client::consumer`].
    ///
    /// ```
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = quorate::testing::Cluster::start(1, 1)?;
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
    /// # let client = quorate::client::Client::connect(&cluster.addrs()).await?;
    /// use quorate::client::Popped;
    ///
    /// let mut mails = client.pops(["urgent", "mails"]);
    /// client.rpush("mails", "to Ann").await?;
    /// if let Popped::Element { element, .. } = mails.next().await? {
    ///     assert_eq!(element, "to Ann");
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(()) })
    /// # }
    /// ```
    pub fn pops(&self, keys: impl ToArgs) -> Pops {
        Pops {
            blocking: BlockingConnection::new(self.clone()),
            request: Request::waiting_write("BLPOP").key(keys).arg(WAIT.as_secs()),
        }
    }
}
