//! What a request says beside its commands: conditions, which decide whether it runs, and options, which tell how.

use std::ops::Range;

use super::Condition;
use crate::members::Member;
use crate::{Segment, SharedTime, Yield};
use quorate_base::Micros;

/// The conditions and options of a request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Terms {
    pub conditions: Vec<Condition>,
    pub options: Options,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestOption {
    /// A script has seen this time. The shard remembers it for later scripts (`shard/script_time.rs`).
    ScriptTime(Micros),
    /// The replies to a prepare have at most so many bytes. Otherwise it fails as if they were too large to be sent.
    RepliesWithin(u64),
    /// The commands run although memory is full. They are those of scripts that Redis would run then.
    AllowsOom,
    /// Concerns the precedence of blocked clients.
    Yield(Yield),
    /// Tells which commands belong to which client's transaction (`segments.rs`).
    Segments(Vec<Segment>),
    /// The replies to these commands of a prepare are not stored (`unrecorded.rs`). Several ranges come in ascending order.
    Unrecorded(Range<usize>),
    /// Marks the read of a `WATCH` (`shard/watching.rs`).
    Watch,
    /// The leader has found that all [`Condition::Absent`] held when it got the request. If they alone fail, although their keys are
    /// absent, the request has to be sent again (`shard/watching.rs`).
    Renewed,
    /// For a prepare, or a read of several shards (`shard/shared_time.rs`).
    SharedTime(SharedTime),
    /// A run commits these numbered requests, and has no effect unless all of them are new (`shard/members.rs`).
    Members(Vec<Member>),
}

/// The options of a request. A kind may occur several times, since a commit has those of all its jobs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Options(pub(crate) Vec<Placed>);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Placed {
    pub option: RequestOption,
    /// The index of the condition that follows it in the encoding, if any. Only `format/terms.rs` uses it, and says why.
    pub before: Option<usize>,
}

impl RequestOption {
    /// Approximate size in bytes, for limits.
    fn weight(&self) -> usize {
        32 + match self {
            RequestOption::Yield(Yield::Peak { key, .. }) => key.len(),
            RequestOption::Segments(segments) => size_of_val(&segments[..]),
            RequestOption::Members(members) => 48 * members.len(),
            _ => 0,
        }
    }
}

impl Options {
    pub fn add(&mut self, option: RequestOption) {
        self.0.push(Placed { option, before: None });
    }

    pub fn remove(&mut self, option: &RequestOption) {
        self.0.retain(|placed| placed.option != *option);
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &RequestOption> {
        self.0.iter().map(|placed| &placed.option)
    }

    #[must_use]
    pub fn has(&self, option: &RequestOption) -> bool {
        self.iter().any(|one| one == option)
    }

    /// The latest [`RequestOption::ScriptTime`].
    #[must_use]
    pub fn script_time(&self) -> Option<Micros> {
        let times = self.iter().filter_map(|option| match option {
            RequestOption::ScriptTime(time) => Some(*time),
            _ => None,
        });
        times.max()
    }

    #[must_use]
    pub fn shared_time(&self) -> Option<SharedTime> {
        self.iter().find_map(|option| match option {
            RequestOption::SharedTime(shared) => Some(*shared),
            _ => None,
        })
    }

    /// Replaces the [`RequestOption::SharedTime`], or adds it.
    pub fn set_shared_time(&mut self, shared: SharedTime) {
        self.0
            .retain(|placed| !matches!(placed.option, RequestOption::SharedTime(_)));
        self.add(RequestOption::SharedTime(shared));
    }

    /// The lowest [`RequestOption::RepliesWithin`].
    #[must_use]
    pub fn replies_within(&self) -> Option<u64> {
        let limits = self.iter().filter_map(|option| match option {
            RequestOption::RepliesWithin(most) => Some(*most),
            _ => None,
        });
        limits.min()
    }

    /// Those of [`RequestOption::Members`].
    #[must_use]
    pub fn members(&self) -> &[Member] {
        let found = self.iter().find_map(|option| match option {
            RequestOption::Members(members) => Some(&members[..]),
            _ => None,
        });
        found.unwrap_or_default()
    }

    /// The last [`RequestOption::Segments`]. There are none if the request is one transaction.
    #[must_use]
    pub fn segments(&self) -> &[Segment] {
        let found = self.iter().rev().find_map(|option| match option {
            RequestOption::Segments(segments) => Some(&segments[..]),
            _ => None,
        });
        found.unwrap_or_default()
    }
}

impl Extend<RequestOption> for Options {
    fn extend<I: IntoIterator<Item = RequestOption>>(&mut self, options: I) {
        options.into_iter().for_each(|option| self.add(option));
    }
}

impl Terms {
    #[must_use]
    pub fn with(mut self, option: RequestOption) -> Terms {
        self.options.add(option);
        self
    }

    pub fn append(&mut self, other: Terms) {
        self.conditions.extend(other.conditions);
        self.options
            .extend(other.options.0.into_iter().map(|placed| placed.option));
    }

    /// The number of conditions and options.
    #[must_use]
    pub fn len(&self) -> usize {
        self.conditions.len() + self.options.0.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Approximate size in bytes, for limits.
    #[must_use]
    pub fn weight(&self) -> usize {
        let conditions = self.conditions.iter().map(Condition::weight);
        conditions
            .chain(self.options.iter().map(RequestOption::weight))
            .sum()
    }
}

impl From<Vec<Condition>> for Terms {
    fn from(conditions: Vec<Condition>) -> Terms {
        Terms {
            conditions,
            options: Options::default(),
        }
    }
}

impl From<RequestOption> for Terms {
    fn from(option: RequestOption) -> Terms {
        Terms::default().with(option)
    }
}
