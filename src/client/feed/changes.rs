//! Turns the entries of a feed into transactions.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::de::{self, MapAccess, Visitor};
use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::Entry;
use crate::error::{Error, Result};

/// The fields of an entry.
pub(super) type EntryFields = BTreeMap<String, Bytes>;

/// Why the cluster itself has removed a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Cause {
    Expired,
    Evicted,
    /// A cause of a later release.
    #[serde(other)]
    Other,
}

/// An effect of a transaction, as a command that repeats it. Serde reads and writes it in the form that it has in a feed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Encoded", into = "Encoded")]
#[non_exhaustive]
pub struct Change {
    pub db: u16,
    /// A command in upper case, possibly with a subcommand: `SET`, `XGROUP CREATE`.
    pub op: String,
    /// `None` for `FLUSHALL`, `FLUSHDB` and `SWAPDB`.
    pub key: Option<Bytes>,
    /// The arguments after the key.
    pub args: Vec<Bytes>,
    /// `None` for a change that a client has made.
    pub cause: Option<Cause>,
}

impl Change {
    /// The words of the command that repeats the change in the database [`Change::db`], as
    /// [`Client::command`](crate::Client::command) takes them.
    pub fn command(&self) -> Vec<Bytes> {
        let op = self.op.split(' ').map(|word| Bytes::from(word.to_owned()));
        op.chain(self.key.iter().chain(&self.args).cloned()).collect()
    }
}

/// A [`Change`] as JSON has it.
#[derive(Serialize, Deserialize)]
struct Encoded {
    db: u16,
    op: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<Word>,
    #[serde(default)]
    args: Vec<Word>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cause: Option<Cause>,
}

impl From<Encoded> for Change {
    fn from(change: Encoded) -> Change {
        Change {
            db: change.db,
            op: change.op,
            key: change.key.map(|key| key.0),
            args: change.args.into_iter().map(|arg| arg.0).collect(),
            cause: change.cause,
        }
    }
}

impl From<Change> for Encoded {
    fn from(change: Change) -> Encoded {
        Encoded {
            db: change.db,
            op: change.op,
            key: change.key.map(Word),
            args: change.args.into_iter().map(Word).collect(),
            cause: change.cause,
        }
    }
}

/// A key or an argument: a string if it is UTF-8, else `{"base64": "…"}`.
struct Word(Bytes);

impl Serialize for Word {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        if let Ok(text) = std::str::from_utf8(&self.0) {
            return serializer.serialize_str(text);
        }
        let mut map = serializer.serialize_map(Some(1))?;
        map.serialize_entry("base64", &STANDARD.encode(&self.0))?;
        map.end()
    }
}

impl<'de> Deserialize<'de> for Word {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> std::result::Result<Word, D::Error> {
        deserializer.deserialize_any(WordVisitor)
    }
}

struct WordVisitor;

impl<'de> Visitor<'de> for WordVisitor {
    type Value = Word;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a string, or an object with the field base64")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> std::result::Result<Word, E> {
        Ok(Word(Bytes::copy_from_slice(text.as_bytes())))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> std::result::Result<Word, A::Error> {
        match map.next_entry::<String, String>()? {
            Some((name, text)) if name == "base64" => {
                let bytes = STANDARD.decode(text).map_err(de::Error::custom)?;
                Ok(Word(bytes.into()))
            }
            _ => Err(de::Error::missing_field("base64")),
        }
    }
}

/// A whole transaction of a feed, or a mark. Serde writes it as `quorate feed tail` prints it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct FeedItem {
    /// The id of its entry, or of the last one if it was split. A reader that starts after this id gets the next item.
    pub id: String,
    /// The items up to here lead to a state that the cluster really had. A mark has no changes.
    #[serde(rename = "mark", skip_serializing_if = "std::ops::Not::not")]
    pub is_mark: bool,
    pub changes: Vec<Change>,
    /// The ids of the other entries, if it was split.
    #[serde(skip)]
    earlier: Vec<String>,
}

impl FeedItem {
    /// The ids of all its entries, which a consumer of a group has to acknowledge. Only an oversized transaction has more than one.
    pub fn entry_ids(&self) -> impl Iterator<Item = &str> {
        self.earlier.iter().chain([&self.id]).map(String::as_str)
    }
}

/// Parses the entries that a [`Consumer`](crate::Consumer) gets from a feed, and joins the parts of oversized transactions.
///
/// A group hands each entry to any of its consumers. So one with several consumers keeps neither the feed's order nor the parts of a
/// transaction together.
///
/// ```no_run
/// # async fn example(client: quorate::client::Client) -> Result<(), quorate::client::Error> {
/// use quorate::client::{Delivered, FeedParser};
///
/// let (mut consumer, mut parser) = (client.consumer("changes", "indexers", "ann"), FeedParser::default());
/// while let Delivered::Entry(entry) = consumer.next().await? {
///     if let Some(item) = parser.push(&entry)? {
///         println!("{:?}", item.changes);
///         // All at once: after a restart, the consumer then gets all parts again, or none.
///         client.xack("changes", "indexers", item.entry_ids().collect::<Vec<_>>()).await?;
///     }
/// }
/// # Ok(()) }
/// ```
#[derive(Debug, Default)]
pub struct FeedParser {
    /// The ids and texts of the parts that wait for the rest of their transaction.
    parts: Vec<(String, Bytes)>,
}

fn malformed(id: &str, why: impl std::fmt::Display) -> Error {
    Error::Invalid(format!("{id} is no entry of a change feed: {why}"))
}

/// The two numbers of an id. As in commands, the second one is 0 if it is left out.
pub(super) fn numbers(id: &str) -> Option<(u64, u64)> {
    let (time, count) = id.split_once('-').unwrap_or((id, "0"));
    let number = |text: &str| text.parse().ok().filter(|_| !text.starts_with('+'));
    number(time).zip(number(count))
}

/// Whether a feed has no entry between these two.
pub(super) fn follows(id: &str, before: &str) -> bool {
    let both = numbers(id).zip(numbers(before));
    both.is_some_and(|((_, count), (_, before))| before.checked_add(1) == Some(count))
}

/// Which part of its transaction an entry is, and of how many.
pub(super) fn part_of(id: &str, fields: &EntryFields) -> Result<(usize, usize)> {
    let number = |name: &str| match fields.get(name) {
        Some(text) => std::str::from_utf8(text).ok()?.parse::<usize>().ok(),
        None => Some(1),
    };
    match number("part").zip(number("parts")) {
        Some((part, parts)) if (1..=parts).contains(&part) => Ok((part, parts)),
        _ => Err(malformed(id, "its fields 'part' and 'parts' are invalid")),
    }
}

impl FeedParser {
    /// Takes the next entry. Returns `None` if it is a part of a transaction, and not the last one.
    ///
    /// # Errors
    /// [`Error::Invalid`] if it is no entry of a feed; with [`Error::is_feed_gap`] if a part is missing before it. The parser is then as it
    /// was. To give up an incomplete transaction, take a new one.
    pub fn push(&mut self, entry: &Entry) -> Result<Option<FeedItem>> {
        self.push_fields(&entry.id, &entry.fields()?)
    }

    pub(super) fn push_fields(&mut self, id: &str, fields: &EntryFields) -> Result<Option<FeedItem>> {
        let text = fields.get("changes");
        let text = text.ok_or_else(|| malformed(id, "it has no field 'changes'"))?;
        let (part, parts) = part_of(id, fields)?;
        let is_adjacent = self.parts.last().is_none_or(|(before, _)| follows(id, before));
        if part != self.parts.len() + 1 || !is_adjacent {
            return Err(Error::Invalid(format!(
                "FEEDGAP a part of a transaction is missing before the entry {id}, which is part {part} of {parts}"
            )));
        }
        if part < parts {
            self.parts.push((id.into(), text.clone()));
            return Ok(None);
        }
        let changes = if self.parts.is_empty() {
            serde_json::from_slice(text)
        } else {
            let texts = self.parts.iter().map(|(_, text)| text).chain([text]);
            serde_json::from_slice(&texts.map(|text| &text[..]).collect::<Vec<_>>().concat())
        };
        let changes = changes.map_err(|e| malformed(id, e))?;
        Ok(Some(FeedItem {
            id: id.into(),
            is_mark: fields.contains_key("mark"),
            changes,
            earlier: self.parts.drain(..).map(|(id, _)| id).collect(),
        }))
    }
}
