//! Lets the shards of a transaction run their commands at one time, although each has a log time of its own.
//!
//! ```text
//!              shared time    A prepares    B prepares    a key of A expires
//!  time ───────────┼──────────────┼─────────────┼─────────────────┼──────▶
//!  vote of A                      [───────────────────────────────)
//!  vote of B                                    [─────────────────────────
//!  the transaction's moment                     [─────────────────)
//! ```
//!
//! The gateway chooses the [`SharedTime`], and all shards count TTLs from it. That isn't enough for keys that expire, since a shard can't
//! bring back what it has removed. So each vote ends with its [`Validity`]: the span of time in which none of the shard's keys and fields
//! expires. The attempt commits only if the spans have a moment in common. At that moment, all that any shard has found alive is alive, and
//! all that any has found expired has expired. The spans are part of the stored votes, so every leader of the coordinator decides alike.
//!
//! Otherwise the coordinator makes another attempt, at a time just ahead for which the shards' leaders wait (`txn/shared_time.rs`). All spans
//! then begin at that time, so the attempt commits however often keys expire.
//!
//! A shard whose time is further behind than its leader would wait has no moment in common with the others. That takes a wrong clock which
//! no majority corrects. The shard then goes by its own time, as it does for a transaction of its own.

use super::Shard;
use crate::locks::Scope;
use crate::request::Options;
use quorate_base::limits::TIMED_WAIT_MS;
use quorate_base::{Millis, Mutant, Reply, mutant};

/// The time at which all shards of a transaction run its commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SharedTime {
    pub time: Millis,
    /// Whether a leader holds the request back until then.
    pub is_awaited: bool,
}

/// The span of time in which a shard's part of a transaction would have found the same keys and fields. It may be empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    pub from: Millis,
    /// The first time at which it wouldn't.
    pub until: Millis,
}

impl Validity {
    pub const ALWAYS: Validity = Validity {
        from: 0,
        until: Millis::MAX,
    };

    /// Its form among the replies of a vote. No command replies with it.
    pub(super) fn reply(self) -> Reply {
        let times = [self.from, self.until].map(|time| Reply::Int(time.cast_signed()));
        Reply::Push(times.into())
    }

    #[must_use]
    pub fn from_reply(reply: &Reply) -> Option<Validity> {
        let Reply::Push(items) = reply else { return None };
        let [Reply::Int(from), Reply::Int(until)] = items[..] else {
            return None;
        };
        Some(Validity {
            from: from.cast_unsigned(),
            until: until.cast_unsigned(),
        })
    }

    /// The span that all these votes have in common.
    pub fn of_votes<'a>(votes: impl IntoIterator<Item = &'a [Reply]>) -> Validity {
        // Only `LARGE_VOTE` may follow it.
        let of_vote = |vote: &[Reply]| vote.iter().rev().take(2).find_map(Validity::from_reply);
        let both = |one: Validity, other: Validity| Validity {
            from: one.from.max(other.from),
            until: one.until.min(other.until),
        };
        votes.into_iter().filter_map(of_vote).fold(Validity::ALWAYS, both)
    }

    #[must_use]
    pub fn is_empty(self) -> bool {
        self.from >= self.until
    }
}

impl Shard {
    /// The time at which to run a request that arrives at the shard's time `now`, and its validity if it has a [`SharedTime`].
    pub(crate) fn time_for(
        &self,
        options: &Options,
        scope: &Scope,
        now: Millis,
    ) -> (Millis, Option<Validity>) {
        let is_in_reach = |shared: &SharedTime| shared.time <= now.saturating_add(TIMED_WAIT_MS);
        let Some(SharedTime { time, .. }) = options.shared_time().filter(is_in_reach) else {
            return (now, None);
        };
        let validity = Validity {
            from: time.max(now),
            until: self.next_expiry_in(scope, time.min(now)).unwrap_or(Millis::MAX),
        };
        // If something expires between the two times, the shared one would revive it, or end it early.
        let is_usable = !validity.is_empty() && !mutant::is(Mutant::ShardsCountOwnTime);
        (if is_usable { time } else { now }, Some(validity))
    }

    /// The first time after `since` at which a key or field of the scope expires. For a whole shard, it may be too early.
    fn next_expiry_in(&self, scope: &Scope, since: Millis) -> Option<Millis> {
        let first = self.keyspace.next_expiry()?;
        let Scope::Keys(keys) = scope else {
            // There may be very many keys that have expired and wait for their removal, so they aren't searched.
            return Some(first.max(since.saturating_add(1)));
        };
        let objects = keys.iter().filter_map(|key| self.keyspace.get(key));
        objects
            .filter(|object| !object.expired(since))
            .flat_map(|object| [object.expires(), object.value().next_expiry_after(since)])
            .flatten()
            .min()
    }
}
