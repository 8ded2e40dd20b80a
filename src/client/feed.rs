//! Change feeds: streams to which the cluster appends every committed change of matching keys.
//!
//! This file creates, describes and drops them. Their entries are JSON, so reading them needs the feature `json`.

#[cfg(feature = "json")]
pub(super) mod changes;
#[cfg(feature = "json")]
pub(super) mod reader;
#[cfg(feature = "json")]
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::{Client, FromReply, Request, Value};
use crate::error::{Error, Result};

/// Which changes a feed gets, and how long it keeps them. By default it gets those of all keys in all databases, with the cluster's limits.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[must_use]
pub struct FeedOptions {
    prefixes: Vec<Vec<u8>>,
    db: Option<u16>,
    max_age: Option<Duration>,
    max_bytes: Option<u64>,
}

impl FeedOptions {
    /// Only keys that begin with this prefix, or with another one that is given.
    pub fn prefix(mut self, prefix: impl AsRef<[u8]>) -> FeedOptions {
        self.prefixes.push(prefix.as_ref().to_vec());
        self
    }

    /// Only keys of this database.
    pub fn db(mut self, db: u16) -> FeedOptions {
        self.db = Some(db);
        self
    }

    /// Drops entries at this age, rounded down to milliseconds.
    pub fn max_age(mut self, age: Duration) -> FeedOptions {
        self.max_age = Some(age);
        self
    }

    /// Drops the oldest entries when the feed has more bytes than this.
    pub fn max_bytes(mut self, bytes: u64) -> FeedOptions {
        self.max_bytes = Some(bytes);
        self
    }

    fn request(&self, key: &[u8]) -> Request {
        let prefixes: Vec<_> = self.prefixes.iter().map(|prefix| ("PREFIX", prefix)).collect();
        Request::write("FEED CREATE")
            .key(key)
            .arg(prefixes)
            .arg(self.db.map(|db| ("DB", db)))
            .arg(self.max_age.map(|age| ("MAXAGE", age.as_millis())))
            .arg(self.max_bytes.map(|bytes| ("MAXBYTES", bytes)))
    }
}

/// Whether a feed gets changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum FeedState {
    /// It has no entry yet. It gets all changes after its first one, which is a mark.
    Starting,
    Running,
    /// It has failed, and gets no more changes. Its entries can still be read.
    Ended,
    /// A state of a later release.
    Other,
}

/// What [`Client::feed_info`] returns.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FeedInfo {
    /// The key of the feed's stream.
    pub key: Bytes,
    /// The database that has this key.
    pub key_db: u16,
    /// The prefixes of the keys whose changes it gets. Empty: all keys.
    pub prefixes: Vec<Bytes>,
    /// The database whose changes it gets. `None`: all databases.
    pub db: Option<u16>,
    pub state: FeedState,
    /// Why it has ended.
    pub error: Option<String>,
    pub max_age: Duration,
    pub max_bytes: u64,
    /// The number of entries that it retains.
    pub length: u64,
    /// Their size.
    pub bytes: u64,
    /// The id of the newest entry.
    pub last_id: String,
    /// The id of the last entry that retention has dropped.
    pub trimmed_id: String,
}

/// Takes a field of a map. One that is missing counts as nil.
fn field<R: FromReply>(fields: &mut BTreeMap<String, Value>, name: &str) -> Result<R> {
    R::from_reply(fields.remove(name).unwrap_or(Value::Nil)).map_err(|error| match error {
        Error::Invalid(why) => Error::Invalid(format!("the feed's field '{name}': {why}")),
        other => other,
    })
}

impl FromReply for FeedInfo {
    fn from_reply(reply: Value) -> Result<FeedInfo> {
        let fields = &mut BTreeMap::from_reply(reply)?;
        let state = match field::<String>(fields, "state")?.as_str() {
            "starting" => FeedState::Starting,
            "running" => FeedState::Running,
            "ended" => FeedState::Ended,
            _ => FeedState::Other,
        };
        let error: Option<Bytes> = field(fields, "error")?;
        Ok(FeedInfo {
            key: field(fields, "key")?,
            key_db: field(fields, "key-db")?,
            prefixes: field(fields, "prefixes")?,
            db: field(fields, "db")?,
            state,
            error: error.map(|why| String::from_utf8_lossy(&why).into_owned()),
            max_age: Duration::from_millis(field(fields, "max-age-ms")?),
            max_bytes: field(fields, "max-bytes")?,
            length: field(fields, "length")?,
            bytes: field(fields, "bytes")?,
            last_id: field(fields, "last-id")?,
            trimmed_id: field(fields, "trimmed-id")?,
        })
    }
}

/// Change feeds. A feed's key is in the client's database.
impl Client {
    /// Makes `key` a stream that gets every committed change of matching keys, from its first entry on. With the feature `json`,
    /// `Client::feed` reads it.
    ///
    /// # Errors
    /// As all methods of [`Client`]; [`Error::Invalid`] if the key exists.
    pub async fn feed_create(&self, key: impl AsRef<[u8]>, options: &FeedOptions) -> Result<()> {
        // On a connection of its own: the shared ones number only commands on data.
        self.send(&[&options.request(key.as_ref())], true).await.map(drop)
    }

    /// Removes a feed with its entries. Returns whether there was one.
    pub async fn feed_drop(&self, key: impl AsRef<[u8]>) -> Result<bool> {
        let request = Request::write("FEED DROP").key(key.as_ref());
        bool::from_reply(self.send(&[&request], true).await?)
    }

    /// The options, the state and the size of a feed.
    ///
    /// # Errors
    /// As all methods of [`Client`]; [`Error::Invalid`] if there is no such feed.
    pub async fn feed_info(&self, key: impl AsRef<[u8]>) -> Result<FeedInfo> {
        let key = key.as_ref();
        let info: Option<FeedInfo> = self.call(Request::read("FEED INFO").key(key)).await?;
        info.ok_or_else(|| Error::Invalid(format!("there is no feed '{}'", String::from_utf8_lossy(key))))
    }

    /// The cluster's feeds.
    pub async fn feed_list(&self) -> Result<Vec<FeedInfo>> {
        self.call(Request::read("FEED LIST")).await
    }
}
