//! The replicated state of change feeds.
//!
//! ```text
//!  each shard:  apply ─▶ capture ─▶ queue of records ─┐
//!                                                     ├─▶ merger (`txn/feed/`) ─▶ FeedCommand::Append ─▶ the feed's stream and its Progress
//!  each shard:  apply ─▶ capture ─▶ queue of records ─┘
//! ```
//!
//! A feed is a stream with a [`Feed`]. One command appends entries and stores which records they came from, so a new merger goes on exactly
//! where the last one stopped.

mod capture;
mod change;
mod describe;
mod filter;
mod messages;
mod pieces;
mod queue;
mod segments;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::change::{Cause, Change};
pub use self::filter::{Filter, Options};
pub use self::pieces::Piece;
pub use self::queue::{FeedStep, Page, Queues, Record, RecordBody};
pub use self::segments::RankedChanges;
use crate::values::ValueRef;
use crate::values::stream::{self, Id};
use quorate_base::Millis;
use quorate_base::database::{DATABASES_MAX, key_in, split};

pub(crate) use self::capture::Open;
pub(crate) use self::queue::Section;
pub(crate) use self::segments::Before;

/// The database and the name of [`replication_key`].
pub(crate) const REPLICATION: (u16, &[u8]) = (DATABASES_MAX - 1, b"quorate:replication");

/// The key of the feed that Redis replicas follow. Few clusters have its database.
#[must_use]
pub fn replication_key() -> Bytes {
    key_in(REPLICATION.0, &Bytes::from_static(REPLICATION.1))
}

/// The database and the name of [`standby_key`].
pub(crate) const STANDBY: (u16, &[u8]) = (DATABASES_MAX - 1, b"quorate:standby");

/// The key of the feed that standbys follow. It has all that replicas get, and what only Quorate understands.
#[must_use]
pub fn standby_key() -> Bytes {
    key_in(STANDBY.0, &Bytes::from_static(STANDBY.1))
}

/// Whether this is [`replication_key`] or [`standby_key`].
pub(crate) fn is_backlog(key: &[u8]) -> bool {
    split(key) == REPLICATION || split(key) == STANDBY
}

/// What makes a stream a feed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Feed {
    pub filter: Filter,
    pub format: Format,
    pub max_age_ms: Millis,
    pub max_bytes: u64,
    /// The newest entry that retention has removed.
    pub trimmed: Id,
    pub progress: Progress,
}

/// How transactions are written to entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Format {
    /// An id is a time and a running number.
    Json,
    /// Redis's replication stream. An id is 0 and the offset of the entry's end.
    Replication,
}

/// How far the merger is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The number of appends. Each names the one that it follows, so that two mergers can't both append.
    pub step: u64,
    pub shards: BTreeMap<u16, Merged>,
    /// A commit of which only the first entries are appended: the shard whose first unmerged record belongs to it, and how
    /// many entries.
    pub partial: Option<(u16, u32)>,
    /// The last cuts, with the ids of their marks. The feed begins with its first cut.
    pub cuts: Vec<(u64, Id)>,
    /// Whether the last entry is a mark.
    pub is_marked: bool,
    /// Why the feed gets no more entries.
    pub ended: Option<String>,
}

/// The numbers of a shard's records that are merged.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Merged {
    /// All smaller numbers are.
    pub below: u64,
    above: BTreeSet<u64>,
}

impl Merged {
    #[must_use]
    pub fn contains(&self, number: u64) -> bool {
        number < self.below || self.above.contains(&number)
    }

    pub fn insert(&mut self, number: u64) {
        if number != self.below {
            self.above.insert(number);
            return;
        }
        self.below += 1;
        while self.above.remove(&self.below) {
            self.below += 1;
        }
    }
}

impl Feed {
    /// The feed that a value is.
    #[must_use]
    pub fn of(value: ValueRef<'_>) -> Option<&Feed> {
        stream::of(value)?.feed()
    }

    #[must_use]
    pub fn has_begun(&self) -> bool {
        !self.progress.cuts.is_empty()
    }
}

/// A feed and the size of its stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    pub feed: Feed,
    pub last: Id,
    pub length: u64,
    pub bytes: u64,
    /// The id of the first entry that retention can remove.
    pub oldest: Option<Id>,
}
