//! The internal commands on a feed's stream, and what stream commands must know of feeds.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{View, edit, read};
use crate::Rules;
use crate::commands::Done;
use crate::feed::{Description, Feed, Progress};
use crate::overlay::Overlay;
use crate::values::stream::{self, Fields, Group, Id, Stream};
use crate::values::{Kind, Packed, Value};
use quorate_base::database::shown;
use quorate_base::{Millis, Mutant, Reply, codec, mutant};

/// Up to 1,024 marks in a row may outlast the retention. Each backup adds one to a feed without changes.
const OLD_MARKS_MAX: usize = 1024;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum FeedCommand {
    /// Creates the stream, with an expiry.
    Create(Feed, Option<Millis>),
    /// Removes the key if it is a feed. Replies with 1 or 0.
    Drop,
    /// Replies with a [`Description`], or nil if the key is no feed.
    Describe,
    /// Replies as `Describe`, or with nil if another append has come first.
    Append(Append),
}

/// Entries for a feed, and the records that it has with them.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Append {
    pub feed: u64,
    pub entries: Vec<(Id, Packed)>,
    pub progress: Progress,
    /// Retention keeps at most so many bytes, if that is less than the feed's own limit.
    pub max_bytes: u64,
}

impl FeedCommand {
    pub(crate) fn weight(&self) -> usize {
        match self {
            FeedCommand::Append(append) => {
                let entries = append.entries.iter().map(|(_, fields)| fields.bytes() + 24);
                entries.sum::<usize>() + 32 * append.progress.shards.len() + 512
            }
            FeedCommand::Create(feed, _) => feed.filter.prefixes.iter().map(Bytes::len).sum::<usize>() + 512,
            FeedCommand::Drop | FeedCommand::Describe => 0,
        }
    }

    /// Nodes send these commands by themselves, such as for each `INFO`, so they must not change the hit rate.
    pub(crate) fn run(&self, view: View<'_, '_>, key: &Bytes) -> Done {
        view.uncounted(|view| self.execute(view, key))
    }

    fn execute(&self, view: View<'_, '_>, key: &Bytes) -> Done {
        let feed = view.get(key).and_then(|(value, _)| Feed::of(value));
        match self {
            FeedCommand::Create(..) if view.contains(key) => Err(Reply::err(format!(
                "BUSYKEY the key '{}' exists already. Choose another one for the feed, or delete it",
                shown(key)
            ))),
            FeedCommand::Create(feed, expires) => {
                let mut value = Value::empty(Kind::Stream);
                stream::of_mut(&mut value).set_feed(Some(feed.clone()));
                view.put(key, value, *expires);
                Ok(Reply::ok())
            }
            FeedCommand::Drop => Ok(Reply::Int((feed.is_some() && view.remove(key)).into())),
            FeedCommand::Describe => describe(view, key),
            FeedCommand::Append(append) => {
                if !feed.is_some_and(|feed| append.follows(feed)) {
                    return Ok(Reply::Nil);
                }
                let (now, rules) = (view.now(), view.rules());
                edit(view, key, |stream| (append.add_to(stream, now, rules), true))?;
                describe(view, key)
            }
        }
    }
}

impl Append {
    fn follows(&self, feed: &Feed) -> bool {
        let is_next = feed.progress.step + 1 == self.progress.step;
        feed.filter.id == self.feed && (is_next || mutant::is(Mutant::FeedRepeatsChange))
    }

    /// Adds the entries, and removes those that retention doesn't keep. The new ones stay whatever their size, for readers that keep up.
    fn add_to(&self, stream: &mut Stream, now: Millis, rules: Rules) {
        let Some(mut feed) = stream.feed().cloned() else {
            return;
        };
        let before = stream.last;
        for (id, fields) in &self.entries {
            stream.add((*id).max(stream.last.next().unwrap_or(Id::MAX)), fields);
        }
        let max_bytes = feed.max_bytes.min(self.max_bytes);
        while let Some((marks, (first, fields))) =
            next_to_go(stream, rules).filter(|(_, (first, _))| *first <= before)
        {
            // The later parts of a transaction are useless without the first.
            let is_rest = fields.items().nth(2) == Some(b"part")
                && fields.items().nth(3).is_some_and(|part| part != b"1");
            let is_kept =
                stream.entry_bytes() as u64 <= max_bytes && first.ms.saturating_add(feed.max_age_ms) > now;
            if is_kept && !is_rest {
                break;
            }
            for _ in 0..=marks {
                stream.trim(1, |_, _| true);
            }
            feed.trimmed = first;
        }
        feed.progress.clone_from(&self.progress);
        stream.set_feed(Some(feed));
    }
}

/// The entry that retention removes next, and the number of marks before it, which go with it. If marks went by themselves, a reader that
/// has all changes would find a gap.
fn next_to_go(stream: &Stream, rules: Rules) -> Option<(usize, (Id, Fields<'_>))> {
    let stays = |fields: &Fields<'_>| rules >= Rules::LEAN_FEEDS && fields.items().nth(2) == Some(b"mark");
    let mut entries = stream.range(..).enumerate();
    entries.find(|(marks, (_, fields))| *marks >= OLD_MARKS_MAX || !stays(fields))
}

fn describe(view: &Overlay<'_>, key: &Bytes) -> Done {
    let stream = view.get(key).and_then(|(value, _)| stream::of(value));
    let Some(description) = stream.and_then(|stream| Description::of(stream, view.rules())) else {
        return Ok(Reply::Nil);
    };
    let encoded = codec::encode(&description);
    encoded
        .map(Reply::bulk)
        .map_err(|e| Reply::err(format!("ERR {e}")))
}

impl Description {
    fn of(stream: &Stream, rules: Rules) -> Option<Description> {
        Some(Description {
            feed: stream.feed()?.clone(),
            last: stream.last,
            length: stream.len() as u64,
            bytes: stream.entry_bytes() as u64,
            oldest: next_to_go(stream, rules).map(|(_, (id, _))| id),
        })
    }

    /// Decodes the reply to a [`FeedCommand`].
    #[must_use]
    pub fn from_reply(reply: &Reply) -> Option<Description> {
        let Reply::Bulk(bytes) = reply else { return None };
        codec::decode_whole(bytes).ok()
    }
}

/// Refuses a claim that would quietly forget entries which a feed has dropped.
pub(super) fn refuse_dropped(view: &Overlay<'_>, _: &str, args: &[Bytes]) -> Result<(), Reply> {
    if let [key, group, ..] = args
        && let Ok(Some(stream)) = read(view, key)
        && let Some(group) = stream.group(group)
    {
        return check_pending(stream, group);
    }
    Ok(())
}

/// Refuses a command that would change the entries or ids of a feed.
pub(super) fn refuse_change(view: &Overlay<'_>, name: &str, args: &[Bytes]) -> Result<(), Reply> {
    match args.first().and_then(|key| read(view, key).ok()??.feed()) {
        None => Ok(()),
        Some(_) => Err(Reply::err(format!(
            "ERR {} cannot change a feed. Its MAXAGE and MAXBYTES remove old entries, and FEED DROP removes it",
            name.to_uppercase()
        ))),
    }
}

/// Fails if a reader that has read a feed up to an id can't get all later changes.
pub(super) fn check_position(stream: &Stream, id: Id) -> Result<(), Reply> {
    let Some(feed) = stream.feed() else { return Ok(()) };
    let (key, trimmed) = (shown(&feed.filter.key), feed.trimmed);
    let first = stream.first().map_or(0, |(first, _)| first.ms);
    match &feed.progress.ended {
        _ if trimmed == Id::ZERO && id != Id::ZERO && id.ms < first => Err(Reply::err(format!(
            "FEEDGAP the feed '{key}' has begun after {id}, so it lacks the changes since then. Load a backup and go on from its position, \
             or accept the loss and go on from 0"
        ))),
        _ if id < trimmed => Err(Reply::err(format!(
            "FEEDGAP the feed '{key}' has dropped its entries up to {trimmed}, and this reader is at {id}. Load a backup and go on from its \
             position, or accept the loss and go on from {trimmed}"
        ))),
        Some(why) if id >= stream.last => Err(Reply::err(format!(
            "FEEDENDED the feed '{key}' has ended: {why}. Drop it, create it again, and load a backup"
        ))),
        _ => Ok(()),
    }
}

/// Fails if a feed has dropped entries that are pending in a group.
pub(super) fn check_pending(stream: &Stream, group: &Group) -> Result<(), Reply> {
    let Some(feed) = stream.feed() else { return Ok(()) };
    if let Some(id) = group
        .pending_ends()
        .map(|ends| ends.0)
        .filter(|id| *id <= feed.trimmed)
    {
        return Err(Reply::err(format!(
            "FEEDGAP the feed '{}' has dropped the entry {id} before this group has acknowledged it. XPENDING lists such entries, and XACK \
             accepts their loss",
            shown(&feed.filter.key)
        )));
    }
    Ok(())
}
