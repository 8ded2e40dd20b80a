//! Entries of a stream for one consumer of a group.
//!
//! The group remembers which entries each consumer got and hasn't acknowledged. New entries come in the order of their ids. So whatever was
//! delivered to a connection that is lost has higher ids than all that have arrived, and the consumer asks for it again by the last one.

use std::collections::VecDeque;

use bytes::Bytes;
use futures_core::Stream;
use tokio::time::sleep;

use super::each::each;
use super::pops::{BlockingConnection, WAIT};
use super::{Client, FromReply, PAUSE, Request, Value};
use crate::error::Result;

/// Entries that a consumer gets at once, unless [`Consumer::at_once`] says something else.
const AT_ONCE: usize = 10;

/// An entry of a stream.
#[derive(Debug, Clone, PartialEq)]
pub struct Entry {
    pub id: String,
    fields: Value,
}

impl Entry {
    /// The fields with their values, such as a `BTreeMap<String, String>`.
    ///
    /// # Errors
    /// [`Error::Invalid`](super::Error::Invalid) if they are of another type.
    pub fn fields<R: FromReply>(&self) -> Result<R> {
        R::from_reply(self.fields.clone())
    }
}

/// What [`Consumer::next`] returns.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum Delivered {
    Entry(Entry),
    /// The entry with this id was delivered to this consumer and then deleted from the stream, before it arrived here or was acknowledged.
    Missed(String),
}

/// Entries of a stream, from [`Client::consumer`].
#[must_use = "it gets entries when `next` is called"]
pub struct Consumer {
    client: Client,
    blocking: BlockingConnection,
    key: Vec<u8>,
    /// Names of the group and the consumer.
    names: (String, String),
    at_once: usize,
    /// The last entry that has arrived.
    last: String,
    /// There may be entries that were delivered and haven't arrived.
    is_behind: bool,
    ready: VecDeque<Delivered>,
}

impl Consumer {
    /// How many entries it gets at once, 10 by default. Other consumers don't get them, so 1 is right for work that takes long.
    pub fn at_once(self, count: usize) -> Consumer {
        let at_once = count.max(1);
        Consumer { at_once, ..self }
    }

    fn request(&self) -> Request {
        let (group, name) = &self.names;
        let request = Request::waiting_write("XREADGROUP").arg(("GROUP", group, name, "COUNT", self.at_once));
        if self.is_behind {
            request.arg("STREAMS").key(&self.key).arg(&self.last)
        } else {
            let block = ("BLOCK", WAIT.as_millis(), "STREAMS");
            request.arg(block).key(&self.key).arg(">")
        }
    }

    /// Takes the entries in a reply.
    fn take(&mut self, reply: Value) -> Result<()> {
        type Streams = Vec<(Value, Vec<(String, Value)>)>;
        // Nil if there were none for so long.
        let streams = Option::<Streams>::from_reply(reply)?.unwrap_or_default();
        for (id, fields) in streams.into_iter().flat_map(|(_, entries)| entries) {
            self.last.clone_from(&id);
            self.ready.push_back(match fields {
                Value::Nil => Delivered::Missed(id),
                fields => Delivered::Entry(Entry { id, fields }),
            });
        }
        self.is_behind &= !self.ready.is_empty();
        Ok(())
    }

    /// Waits for the next entry, for as long as it takes. May be dropped and called again without missing any.
    ///
    /// # Errors
    /// As all methods of [`Client`]; [`Error::Invalid`](super::Error::Invalid) if there is no such group. Call it again to go on.
    pub async fn next(&mut self) -> Result<Delivered> {
        loop {
            if let Some(next) = self.ready.pop_front() {
                return Ok(next);
            }
            let request = self.request();
            if let Some(reply) = self.blocking.ask(&request).await? {
                self.take(reply)?;
            } else {
                self.is_behind = true;
                sleep(PAUSE).await;
            }
        }
    }

    /// Tells the group that the work for an entry is done. As a part of a transaction, use [`Consumer::check`].
    ///
    /// # Errors
    /// As all methods of [`Client`].
    pub fn ack(&self, id: &str) -> impl Future<Output = Result<()>> + Send + use<> {
        let (client, (group, _)) = (self.client.clone(), &self.names);
        let request = Request::write("XACK").key(&self.key).arg((group, id));
        async move { client.call(request).await }
    }

    /// The command that acknowledges an entry within a transaction, for [`Transaction::command`](super::Transaction::command). If the entry
    /// is no longer pending for this consumer, [`Client::transaction`] returns an [`Error::Invalid`](super::Error::Invalid) whose text
    /// begins with `NOTPENDING`, and nothing was written. So the work for an entry takes effect once, however long a consumer was paused.
    #[must_use]
    pub fn check(&self, id: &str) -> [Bytes; 5] {
        let (group, name) = &self.names;
        [
            &b"XACKCHECK"[..],
            &self.key[..],
            group.as_bytes(),
            name.as_bytes(),
            id.as_bytes(),
        ]
        .map(Bytes::copy_from_slice)
    }

    /// A stream of the results of [`Consumer::next`]. It never ends.
    pub fn into_stream(self) -> impl Stream<Item = Result<Delivered>> + Send + Unpin {
        each(self, |mut consumer| {
            Box::pin(async move {
                let next = consumer.next().await;
                (consumer, next)
            })
        })
    }
}

impl Client {
    /// Gets entries of a stream as the consumer `name` of a group, which [`Client::xgroup_create`] makes. First come those that the
    /// consumer got before and hasn't acknowledged, such as before the program was started again; so no two consumers may have the same
    /// name at the same time. If a node is lost, it goes on by another one, and no entry is missed or comes twice.
    ///
    /// [`Client::xautoclaim`] takes over the entries of consumers that don't come back.
    ///
    /// ```
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = quorate::testing::Cluster::start(1, 1)?;
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
    /// # let client = quorate::client::Client::connect(&cluster.addrs()).await?;
    /// use std::collections::BTreeMap;
    ///
    /// use quorate::client::Delivered;
    ///
    /// client.xgroup_create("orders", "packers", "0").await?;
    /// client.xadd::<String>("orders", "*", ("item", "apples")).await?;
    /// let mut orders = client.consumer("orders", "packers", "ann");
    /// if let Delivered::Entry(order) = orders.next().await? {
    ///     let fields: BTreeMap<String, String> = order.fields()?;
    ///     assert_eq!(fields["item"], "apples");
    ///     orders.ack(&order.id).await?;
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(()) })
    /// # }
    /// ```
    pub fn consumer(
        &self,
        stream: impl AsRef<[u8]>,
        group: impl Into<String>,
        name: impl Into<String>,
    ) -> Consumer {
        Consumer {
            client: self.clone(),
            blocking: BlockingConnection::new(self.clone()),
            key: stream.as_ref().to_vec(),
            names: (group.into(), name.into()),
            at_once: AT_ONCE,
            last: "0-0".into(),
            is_behind: true,
            ready: VecDeque::new(),
        }
    }
}
