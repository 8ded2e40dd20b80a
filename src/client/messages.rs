//! Channels: messages that other clients publish, and events of keys.

use std::time::Duration;

use bytes::Bytes;
use futures_core::Stream;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, timeout, timeout_at};

use super::connection::Connection;
use super::each::each;
use super::{Client, Request, ToArgs, Value};
use crate::error::{Error, Result};
use quorate_base::MISSED_CHANNEL;

/// After 5 s without a message, the node is asked whether it is still there. If it doesn't answer in the same time, another one is
/// used.
const QUIET: Duration = Duration::from_secs(5);

/// What [`Messages::next`] returns.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Heard {
    Message {
        channel: Bytes,
        text: Bytes,
    },
    /// Messages may have been missed: the connection was lost for a moment, or a link between its node and another one has ended or begun.
    Missed,
}

/// Messages of channels, from [`Client::subscribe`]. Dropping it ends the subscription.
pub struct Messages {
    client: Client,
    subscribe: Request,
    /// `None` after it was lost.
    connection: Option<Connection>,
    /// The node was asked whether it is still there.
    is_asked: bool,
}

/// The message in a push. The others confirm subscriptions.
fn message(reply: &Value) -> Option<Heard> {
    let Value::Push(items) = reply else {
        return None;
    };
    let texts: Vec<&Bytes> = items.iter().filter_map(Value::text).collect();
    let (channel, text) = match texts[..] {
        [kind, channel, text] if matches!(&kind[..], b"message" | b"smessage") => (channel, text),
        [kind, _pattern, channel, text] if &kind[..] == b"pmessage" => (channel, text),
        _ => return None,
    };
    if channel == MISSED_CHANNEL {
        return Some(Heard::Missed);
    }
    Some(Heard::Message {
        channel: channel.clone(),
        text: text.clone(),
    })
}

/// Sends a request whose reply doesn't matter.
async fn say(connection: &mut Connection, request: &Request) -> std::io::Result<()> {
    let mut bytes = Vec::new();
    request.encode(&mut bytes);
    connection.stream.write_all(&bytes).await
}

impl Messages {
    async fn begin(client: Client, subscribe: Request) -> Result<Messages> {
        let mut messages = Messages {
            client,
            subscribe,
            connection: None,
            is_asked: false,
        };
        messages.connect().await?;
        Ok(messages)
    }

    async fn connect(&mut self) -> Result<()> {
        let deadline = Instant::now() + self.client.inner.options.timeout;
        loop {
            let mut connection = self.client.open_any(deadline).await?;
            match timeout_at(deadline, connection.ask(&[&self.subscribe])).await {
                Ok(Ok(Value::Error(text))) => return Err(super::reply::error_of(&text)),
                Ok(Ok(_)) => {
                    // A user may lack the right to this channel. If the connection has broken, the next read finds out.
                    let _ = say(&mut connection, &Request::read("SUBSCRIBE").arg(MISSED_CHANNEL)).await;
                    self.connection = Some(connection);
                    self.is_asked = false;
                    return Ok(());
                }
                Ok(Err(_)) => self.client.fail_over(&connection),
                Err(_) => return Err(Error::Unavailable("timed out".into())),
            }
        }
    }

    fn lose_connection(&mut self) {
        if let Some(connection) = self.connection.take() {
            self.client.fail_over(&connection);
        }
    }

    /// Waits for the next message. May be dropped and called again without missing any.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if no node can be reached within [`Options::timeout`](super::Options::timeout). Call it again to go on
    /// trying.
    pub async fn next(&mut self) -> Result<Heard> {
        loop {
            let Some(connection) = &mut self.connection else {
                self.connect().await?;
                return Ok(Heard::Missed);
            };
            match timeout(QUIET, connection.read()).await {
                Ok(Ok(reply)) => {
                    self.is_asked = false;
                    if let Some(heard) = message(&reply) {
                        return Ok(heard);
                    }
                }
                Err(_) if !self.is_asked => {
                    self.is_asked = true;
                    if say(connection, &Request::read("PING")).await.is_err() {
                        self.lose_connection();
                    }
                }
                Ok(Err(_)) | Err(_) => self.lose_connection(),
            }
        }
    }

    /// A stream of the results of [`Messages::next`]. It never ends.
    pub fn into_stream(self) -> impl Stream<Item = Result<Heard>> + Send + Unpin {
        each(self, |mut messages| {
            Box::pin(async move {
                let next = messages.next().await;
                (messages, next)
            })
        })
    }
}

impl Client {
    /// Listens to channels, whichever nodes their messages come from. If its own node is lost, it goes on by another one.
    ///
    /// ```
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = quorate::testing::Cluster::start(1, 1)?;
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
    /// # let client = quorate::client::Client::connect(&cluster.addrs()).await?;
    /// use quorate::client::Heard;
    ///
    /// let mut news = client.subscribe("news").await?;
    /// client.publish("news", "hello").await?;
    /// if let Heard::Message { text, .. } = news.next().await? {
    ///     assert_eq!(text, "hello");
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(()) })
    /// # }
    /// ```
    ///
    /// # Errors
    /// As all methods of [`Client`].
    pub async fn subscribe(&self, channels: impl ToArgs) -> Result<Messages> {
        let subscribe = Request::read("SUBSCRIBE").arg(channels);
        Messages::begin(self.clone(), subscribe).await
    }

    /// Listens to all channels whose names match patterns. `__keyevent@0__:expired` and the like tell of keys, if the setting
    /// `notify-keyspace-events` asks for them.
    ///
    /// # Errors
    /// As all methods of [`Client`].
    pub async fn psubscribe(&self, patterns: impl ToArgs) -> Result<Messages> {
        let subscribe = Request::read("PSUBSCRIBE").arg(patterns);
        Messages::begin(self.clone(), subscribe).await
    }
}
