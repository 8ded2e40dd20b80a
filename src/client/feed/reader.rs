//! Reads a feed from a position.
//!
//! The position is the reader's alone, and `XREAD` changes nothing. So after a lost connection it only has to ask again, at any node.

use std::collections::VecDeque;
use std::str::FromStr;

use futures_core::Stream;
use tokio::time::sleep;

use super::changes::{EntryFields, FeedItem, FeedParser, follows, numbers, part_of};
use crate::each::each;
use crate::error::{Error, Result};
use crate::pops::{BlockingConnection, WAIT};
use crate::{Client, FromReply, PAUSE, Request, Value};

/// Entries that a reader gets at once, unless [`Feed::at_once`] says something else. Each may have a MiB.
const AT_ONCE: usize = 32;
/// How often a reader looks up the oldest entry again, if retention drops it before it is read.
const OLDEST_TRIES: u32 = 20;

/// Where a reader of a feed starts. Parses from `oldest`, `newest` or an id.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum FeedStart {
    /// At the oldest transaction that the feed retains as a whole.
    Oldest,
    /// After the entries that the feed has now. It lags a little, so the first items may have been committed before.
    Newest,
    /// After the item with this id, such as the last one that was processed, or the position of a backup. An id without its second half
    /// is a time in Unix milliseconds.
    After(String),
}

impl FromStr for FeedStart {
    type Err = Error;

    fn from_str(text: &str) -> Result<FeedStart> {
        match text {
            "oldest" => Ok(FeedStart::Oldest),
            "newest" => Ok(FeedStart::Newest),
            id => is_time(id).map(|_| FeedStart::After(id.into())),
        }
    }
}

/// Whether an id is only a time, and not that of an entry: entries count from 1.
fn is_time(id: &str) -> Result<bool> {
    let invalid = || Error::Invalid(format!("'{id}' is no id of an entry, such as 1767225600000-17"));
    numbers(id).map(|(_, count)| count == 0).ok_or_else(invalid)
}

/// The entries that have arrived, and how far they were read.
pub(super) struct Cursor {
    /// The id of the last item, or where the reader has started.
    position: String,
    /// The last entry that was taken from `arrived`.
    last: String,
    /// The reader has started at no item's end, so it skips the rest of a transaction that began before.
    seeks: bool,
    arrived: VecDeque<(String, EntryFields)>,
    parser: FeedParser,
}

impl Cursor {
    pub(super) fn after(id: String, seeks: bool) -> Cursor {
        Cursor {
            position: id.clone(),
            last: id,
            seeks,
            arrived: VecDeque::new(),
            parser: FeedParser::default(),
        }
    }

    /// Takes the entries in a reply. Returns whether there were any.
    pub(super) fn take(&mut self, reply: Value) -> Result<bool> {
        type Streams = Vec<(Value, Vec<(String, EntryFields)>)>;
        // Nil if there were none for so long.
        let streams = Option::<Streams>::from_reply(reply)?.unwrap_or_default();
        self.arrived
            .extend(streams.into_iter().flat_map(|(_, entries)| entries));
        Ok(!self.arrived.is_empty())
    }

    /// The next item, if all of it has arrived. An entry that causes an error stays, so no later call skips it.
    pub(super) fn next(&mut self) -> Result<Option<FeedItem>> {
        while let Some((id, fields)) = self.arrived.front() {
            // Nodes can't tell that an id is from an earlier feed with the same key.
            if !follows(id, &self.last) && !is_time(&self.last)? {
                return Err(Error::Invalid(format!(
                    "FEEDGAP the entry {id} doesn't follow {}: that id is not from this feed, or the feed was dropped and created again",
                    self.last
                )));
            }
            self.seeks = self.seeks && part_of(id, fields)?.0 > 1;
            let item = if self.seeks {
                None
            } else {
                self.parser.push_fields(id, fields)?
            };
            self.last.clone_from(id);
            self.arrived.pop_front();
            if let Some(item) = item {
                self.position.clone_from(&item.id);
                return Ok(Some(item));
            }
        }
        Ok(None)
    }
}

/// The transactions of a change feed, from [`Client::feed`].
#[must_use = "it gets transactions when `next` is called"]
pub struct Feed {
    client: Client,
    blocking: BlockingConnection,
    key: Vec<u8>,
    at_once: usize,
    cursor: Cursor,
    /// What is left of [`OLDEST_TRIES`]. 0 once an entry has arrived, and for other starts.
    oldest_tries: u32,
}

impl Feed {
    /// How many entries it gets at once, 32 by default. More are faster if transactions are small; an entry may have a MiB.
    pub fn at_once(self, count: usize) -> Feed {
        let at_once = count.max(1);
        Feed { at_once, ..self }
    }

    /// The id of the last item that it has returned, or the one after which it has started.
    pub fn position(&self) -> &str {
        &self.cursor.position
    }

    /// Waits for the next transaction or mark, for as long as it takes. May be dropped and called again without missing any.
    ///
    /// # Errors
    /// As all methods of [`Client`]; call it again to go on. These are [`Error::Invalid`], and come again:
    /// - [`Error::is_feed_gap`]: the feed no longer has the next entry.
    /// - [`Error::is_feed_ended`]: the feed has failed, and all its entries were read.
    /// - The feed was dropped. A reader that waits notices that within 10 s.
    pub async fn next(&mut self) -> Result<FeedItem> {
        loop {
            if let Some(item) = self.cursor.next()? {
                return Ok(item);
            }
            let options = ("COUNT", self.at_once, "BLOCK", WAIT.as_millis(), "STREAMS");
            let request = Request::waiting_read("XREAD").arg(options);
            let request = request.key(&self.key).arg(&self.cursor.last);
            match self.blocking.ask(&request).await {
                Ok(Some(reply)) => {
                    if self.cursor.take(reply)? {
                        self.oldest_tries = 0;
                    } else {
                        check_exists(&self.client, &self.key).await?;
                    }
                }
                Ok(None) => sleep(PAUSE).await,
                Err(error) if error.is_feed_gap() && self.oldest_tries > 0 => {
                    self.oldest_tries -= 1;
                    let info = self.client.feed_info(&self.key).await?;
                    self.cursor = Cursor::after(info.trimmed_id, true);
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// A stream of the results of [`Feed::next`]. It never ends.
    pub fn into_stream(self) -> impl Stream<Item = Result<FeedItem>> + Send + Unpin {
        each(self, |mut feed| {
            Box::pin(async move {
                let next = feed.next().await;
                (feed, next)
            })
        })
    }
}

/// Fails if a node says that the key is no feed: `XREAD` would wait for it forever. A user who may read a feed need not be allowed to ask.
async fn check_exists(client: &Client, key: &[u8]) -> Result<()> {
    match client.feed_info(key).await {
        Err(Error::Invalid(why)) if !why.starts_with("NOPERM") => Err(Error::Invalid(why)),
        _ => Ok(()),
    }
}

impl Client {
    /// Reads a change feed, which [`Client::feed_create`] makes: whole transactions and marks, in the feed's order. If a node is lost, it
    /// goes on by another one, and nothing is missed or comes twice. To go on after a restart of the program, store [`FeedItem::id`]
    /// together with what was made of the item, and start [after](FeedStart::After) it.
    ///
    /// ```
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = quorate::testing::Cluster::start(1, 1)?;
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
    /// # let client = quorate::client::Client::connect(&cluster.addrs()).await?;
    /// use quorate::client::{FeedOptions, FeedStart};
    ///
    /// client.feed_create("changes", &FeedOptions::default().prefix("stock:")).await?;
    /// let mut feed = client.feed("changes", FeedStart::Oldest).await?;
    /// assert!(feed.next().await?.is_mark, "a feed begins with a mark");
    ///
    /// client.mset(&[("stock:apples", "7"), ("stock:pears", "3")]).await?;
    /// let mut item = feed.next().await?;
    /// while item.is_mark {
    ///     item = feed.next().await?;
    /// }
    /// assert_eq!(item.changes.len(), 2);
    /// # Ok::<(), Box<dyn std::error::Error>>(()) })
    /// # }
    /// ```
    ///
    /// # Errors
    /// As all methods of [`Client`]; [`Error::Invalid`] if there is no such feed, or the id is malformed.
    pub async fn feed(&self, key: impl AsRef<[u8]>, start: FeedStart) -> Result<Feed> {
        let key = key.as_ref().to_vec();
        let oldest_tries = if start == FeedStart::Oldest {
            OLDEST_TRIES
        } else {
            0
        };
        let cursor = match start {
            FeedStart::Oldest => Cursor::after(self.feed_info(&key).await?.trimmed_id, true),
            // Not `$`, which would skip what is appended between two requests.
            FeedStart::Newest => Cursor::after(self.feed_info(&key).await?.last_id, true),
            FeedStart::After(id) => {
                let seeks = is_time(&id)?;
                check_exists(self, &key).await?;
                Cursor::after(id, seeks)
            }
        };
        Ok(Feed {
            client: self.clone(),
            blocking: BlockingConnection::new(self.clone()),
            key,
            at_once: AT_ONCE,
            cursor,
            oldest_tries,
        })
    }
}
