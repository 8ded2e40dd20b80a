//! Conditions and options, which are encoded as one list of [`Clause`]s.
//!
//! Released gateways mix the two in that list. A request that waits for a lock is part of its shard's state, and replicas compare digests
//! of the encoded state. So a decoded list has to be encoded in its old order again, or a new replica would seem to differ from an old one.

use std::borrow::Cow;
use std::fmt;
use std::ops::Range;

use bytes::Bytes;
use serde::de::{Error, SeqAccess, Visitor};
use serde::ser::SerializeSeq;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::commands::{Delivery, SetCondition};
use crate::members::Member;
use crate::request::Placed;
use crate::{Condition, Rank, RequestOption, Segment, SharedTime, Terms, Yield};
use quorate_base::{Micros, Millis, encoded_as};

/// A damaged length reserves room for at most so many conditions.
const RESERVED_AHEAD: usize = 1024;

/// It borrows while it is encoded, and owns when it was decoded.
#[derive(Serialize, Deserialize)]
enum Clause<'a> {
    Key(Cow<'a, Bytes>, u64),
    Absent(Cow<'a, Bytes>, u64, u64),
    Whole(u64),
    Held(Cow<'a, Bytes>, u64),
    Given(u64),
    ScriptTime(Micros),
    RepliesWithin(u64),
    AllowsOom,
    Pending(Cow<'a, Bytes>, Cow<'a, Option<Box<Delivery>>>),
    Yield(Cow<'a, Yield>),
    At(Millis),
    Digest(Cow<'a, Bytes>, u64),
    Segments(Cow<'a, [Segment]>),
    Unrecorded(Range<usize>),
    Watch,
    Renewed,
    Entries(Cow<'a, Bytes>, u64),
    Value(Cow<'a, Bytes>, Cow<'a, SetCondition>),
    SharedTime(Millis, bool),
    Members(Cow<'a, [Member]>),
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Yield")]
enum YieldFormat {
    Offered,
    Peak { key: Bytes, len: usize },
    Later,
    Apart,
    Joined,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Segment")]
struct SegmentFormat {
    rank: Rank,
    end: u32,
    is_strict: bool,
}

encoded_as!(Yield: YieldFormat, Segment: SegmentFormat);

enum Term {
    Condition(Condition),
    Option(RequestOption),
}

impl<'a> From<&'a Condition> for Clause<'a> {
    fn from(condition: &'a Condition) -> Self {
        match condition {
            Condition::Key { key, version } => Clause::Key(Cow::Borrowed(key), *version),
            Condition::Absent {
                key,
                expired,
                removed,
            } => Clause::Absent(Cow::Borrowed(key), *expired, *removed),
            Condition::Whole { version } => Clause::Whole(*version),
            Condition::Held { key, token } => Clause::Held(Cow::Borrowed(key), *token),
            Condition::Given(given) => Clause::Given(*given),
            Condition::Pending { key, delivery } => {
                Clause::Pending(Cow::Borrowed(key), Cow::Borrowed(delivery))
            }
            Condition::At(time) => Clause::At(*time),
            Condition::Digest { key, digest } => Clause::Digest(Cow::Borrowed(key), *digest),
            Condition::Entries { key, digest } => Clause::Entries(Cow::Borrowed(key), *digest),
            Condition::Value { key, wanted } => Clause::Value(Cow::Borrowed(key), Cow::Borrowed(wanted)),
        }
    }
}

impl<'a> From<&'a RequestOption> for Clause<'a> {
    fn from(option: &'a RequestOption) -> Self {
        match option {
            RequestOption::ScriptTime(time) => Clause::ScriptTime(*time),
            RequestOption::RepliesWithin(most) => Clause::RepliesWithin(*most),
            RequestOption::AllowsOom => Clause::AllowsOom,
            RequestOption::Yield(how) => Clause::Yield(Cow::Borrowed(how)),
            RequestOption::Segments(segments) => Clause::Segments(Cow::Borrowed(segments)),
            RequestOption::Unrecorded(commands) => Clause::Unrecorded(commands.clone()),
            RequestOption::Watch => Clause::Watch,
            RequestOption::Renewed => Clause::Renewed,
            RequestOption::SharedTime(shared) => Clause::SharedTime(shared.time, shared.is_awaited),
            RequestOption::Members(members) => Clause::Members(Cow::Borrowed(members)),
        }
    }
}

impl From<Clause<'_>> for Term {
    fn from(clause: Clause<'_>) -> Term {
        match clause {
            Clause::Key(key, version) => Term::Condition(Condition::Key {
                key: key.into_owned(),
                version,
            }),
            Clause::Absent(key, expired, removed) => Term::Condition(Condition::Absent {
                key: key.into_owned(),
                expired,
                removed,
            }),
            Clause::Whole(version) => Term::Condition(Condition::Whole { version }),
            Clause::Held(key, token) => Term::Condition(Condition::Held {
                key: key.into_owned(),
                token,
            }),
            Clause::Given(given) => Term::Condition(Condition::Given(given)),
            Clause::Pending(key, delivery) => Term::Condition(Condition::Pending {
                key: key.into_owned(),
                delivery: delivery.into_owned(),
            }),
            Clause::At(time) => Term::Condition(Condition::At(time)),
            Clause::Digest(key, digest) => Term::Condition(Condition::Digest {
                key: key.into_owned(),
                digest,
            }),
            Clause::Entries(key, digest) => Term::Condition(Condition::Entries {
                key: key.into_owned(),
                digest,
            }),
            Clause::Value(key, wanted) => Term::Condition(Condition::Value {
                key: key.into_owned(),
                wanted: wanted.into_owned(),
            }),
            Clause::ScriptTime(time) => Term::Option(RequestOption::ScriptTime(time)),
            Clause::RepliesWithin(most) => Term::Option(RequestOption::RepliesWithin(most)),
            Clause::AllowsOom => Term::Option(RequestOption::AllowsOom),
            Clause::Yield(how) => Term::Option(RequestOption::Yield(how.into_owned())),
            Clause::Segments(segments) => Term::Option(RequestOption::Segments(segments.into_owned())),
            Clause::Unrecorded(commands) => Term::Option(RequestOption::Unrecorded(commands)),
            Clause::Watch => Term::Option(RequestOption::Watch),
            Clause::Renewed => Term::Option(RequestOption::Renewed),
            Clause::Members(members) => Term::Option(RequestOption::Members(members.into_owned())),
            Clause::SharedTime(time, is_awaited) => {
                Term::Option(RequestOption::SharedTime(SharedTime { time, is_awaited }))
            }
        }
    }
}

impl Serialize for Condition {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Clause::from(self).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Condition {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match Clause::deserialize(deserializer)?.into() {
            Term::Condition(condition) => Ok(condition),
            Term::Option(_) => Err(D::Error::custom("an option stands in a list of conditions")),
        }
    }
}

impl Serialize for Terms {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut list = serializer.serialize_seq(Some(self.len()))?;
        let mut options = self.options.0.iter().peekable();
        for (at, condition) in self.conditions.iter().enumerate() {
            while let Some(placed) = options.next_if(|placed| placed.before == Some(at)) {
                list.serialize_element(&Clause::from(&placed.option))?;
            }
            list.serialize_element(condition)?;
        }
        for placed in options {
            list.serialize_element(&Clause::from(&placed.option))?;
        }
        list.end()
    }
}

impl<'de> Deserialize<'de> for Terms {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(Clauses)
    }
}

struct Clauses;

impl<'de> Visitor<'de> for Clauses {
    type Value = Terms;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of conditions and options")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Terms, A::Error> {
        let mut terms = Terms::from(Vec::with_capacity(
            list.size_hint().unwrap_or(0).min(RESERVED_AHEAD),
        ));
        let mut placed = 0;
        while let Some(clause) = list.next_element::<Clause<'_>>()? {
            match clause.into() {
                Term::Option(option) => terms.options.add(option),
                Term::Condition(condition) => {
                    for Placed { before, .. } in &mut terms.options.0[placed..] {
                        *before = Some(terms.conditions.len());
                    }
                    placed = terms.options.0.len();
                    terms.conditions.push(condition);
                }
            }
        }
        Ok(terms)
    }
}
