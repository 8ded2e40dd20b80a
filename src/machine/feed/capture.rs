//! Captures the effects of a transaction. The keyspace keeps each matching key as it was before the first write, and compares it with the
//! result at the end (`changes/`). So nothing here depends on the command, or on whether its writes were buffered.

use std::collections::BTreeMap;

use bytes::Bytes;
use smallvec::SmallVec;

use super::describe::Compared;
use super::{Cause, Change, Feed, RankedChanges};
use crate::changes::State;
use crate::keyspace::{Keyspace, Object, Stored};
use crate::{Arrangement, Command, KeyContent, Libraries, Rules};
use quorate_base::database::{key_in, name_of, split};
use quorate_base::{AttemptId, Millis};

/// What the current transaction has written so far. Empty between transactions.
#[derive(Debug, Clone, Default)]
pub(crate) struct Open {
    /// Replicated time.
    pub(crate) time: Millis,
    before: BTreeMap<Bytes, KeyContent>,
    /// The changes up to the last one of whole databases.
    changes: Vec<Change>,
    /// See `messages.rs`.
    pub(super) messages: Vec<Change>,
    /// Whether its changes were captured while its commands ran (`segments.rs`).
    pub(crate) is_captured: bool,
}

impl Keyspace {
    /// A key as feeds see it. They don't see each other, since each would feed on the other's entries for ever.
    fn state(&self, key: &[u8]) -> State<'_> {
        let stored = self.get(key).filter(|it| Feed::of(it.value()).is_none())?;
        Some((stored.value(), stored.expires()))
    }

    /// To be called before a key is written.
    #[inline]
    pub(crate) fn capture(&mut self, key: &[u8]) {
        if !self.queues.is_empty() && !self.open.is_captured {
            self.keep_before(key);
        }
    }

    fn keep_before(&mut self, key: &[u8]) {
        if self.queues.want(key) && !self.open.before.contains_key(key) {
            let held = self
                .state(key)
                .map(|(value, expires)| (value.to_value(), expires));
            self.open.before.insert(Bytes::copy_from_slice(key), held);
        }
    }

    /// Ends a transaction, or this shard's part of an attempt, which comes with the time of its prepare. `cause` is that of its removals.
    #[inline]
    pub(crate) fn end_transaction(&mut self, attempt: Option<(AttemptId, Millis)>, cause: Option<Cause>) {
        if !self.queues.is_empty() {
            self.open.is_captured = false;
            self.compare(cause);
            let mut changes = std::mem::take(&mut self.open.changes);
            changes.append(&mut self.open.messages);
            self.queues.commit(self.open.time, attempt, changes, self.rules);
        }
    }

    /// Keeps what feeds need of a prepared attempt and can't find in its writes. `changes` are those of its segments.
    pub(crate) fn stage(&mut self, attempt: AttemptId, commands: &[Command], changes: Option<RankedChanges>) {
        if let Some(changes) = changes {
            self.queues.stage(attempt, changes);
        } else {
            let messages = self.messages_in(commands);
            self.queues.stage_messages(attempt, messages);
        }
    }

    /// Ends a commit whose changes were captured segment by segment.
    pub(crate) fn end_segments(&mut self, changes: RankedChanges) {
        self.open.is_captured = false;
        for changes in changes.into_transactions() {
            self.queues.commit(self.open.time, None, changes, self.rules);
        }
    }

    /// Turns the written keys into changes. Every key in `before` counts as written.
    fn compare(&mut self, cause: Option<Cause>) {
        let mut changes = std::mem::take(&mut self.open.changes);
        let before = std::mem::take(&mut self.open.before);
        let keys = before
            .iter()
            .map(|(key, held)| Compared::new(key, held, self.state(key), true));
        self.describe(
            &mut keys.collect::<SmallVec<_, 2>>(),
            self.open.time,
            cause,
            &mut changes,
        );
        self.open.changes = changes;
    }

    /// Records a change of the libraries, for replicas. One that is replaced is deleted first, since another may take over its functions.
    pub(crate) fn capture_libraries(&mut self, before: &Libraries, after: &Libraries, time: Millis) {
        if self.queues.is_empty() {
            return;
        }
        let change = |command, args| Change::new(0, command, args);
        let gone = before.iter().filter(|it| after.get(&it.name) != Some(it));
        let new = after.iter().filter(|it| before.get(&it.name) != Some(it));
        let changes = gone
            .map(|it| change("FUNCTION DELETE", vec![it.name.clone().into()]))
            .chain(new.map(|it| change("FUNCTION LOAD", vec![it.code.clone()])));
        self.queues.commit(time, None, changes.collect(), self.rules);
    }

    /// The part of [`Keyspace::bytes`] that is kept for replicas and standbys, and that `maxmemory` leaves out.
    pub(crate) fn backlog_bytes(&self) -> u64 {
        let keys = [super::REPLICATION, super::STANDBY].into_iter();
        let stored = keys.filter_map(|(database, name)| self.database(database)?.get(name));
        let backlogs = stored.filter(|it| self.rules >= Rules::LEAN_FEEDS && Feed::of(it.value()).is_some());
        backlogs.map(|it| it.cost(self.rules)).sum()
    }

    /// Whether the key is a feed. Feeds are not evicted, flushed or swapped, since they have to tell of that.
    #[must_use]
    pub fn is_feed(&self, key: &[u8]) -> bool {
        !self.queues.is_empty() && self.get(key).is_some_and(|it| Feed::of(it.value()).is_some())
    }

    /// To be called before whole databases change. Returns the feeds for [`Keyspace::put_back`].
    pub(crate) fn capture_arrangement(&mut self, arrangement: &Arrangement) -> BTreeMap<Bytes, Object> {
        if self.queues.is_empty() {
            return BTreeMap::new();
        }
        // The transaction's earlier writes must come before the flush or swap.
        self.compare(None);
        self.open.changes.extend(commands_of(arrangement));
        let keys = self.queues.feeds().map(|(filter, _)| &filter.key);
        let moved =
            keys.filter(|key| self.is_feed(key) && arrangement.target(split(key).0) != Some(split(key).0));
        moved
            .filter_map(|key| Some((key.clone(), self.get(key)?.to_object())))
            .collect()
    }

    /// Tells consumers to delete a key, which they may not have. This is for reserved keys after a flush or swap, since a consumer's own
    /// command may or may not have spared them (`keyspace/reserved.rs`).
    pub(crate) fn capture_deletion(&mut self, key: &Bytes) {
        if self.queues.want(key) {
            self.open.changes.push(Change::of_key(key, "DEL", Vec::new()));
        }
    }

    /// What a key would have after [`Keyspace::arrange`], which leaves feeds where they are.
    pub(crate) fn get_after(&self, arrangement: &Arrangement, key: &[u8]) -> Option<Stored<'_>> {
        let (database, name) = split(key);
        let get = |database| self.database(database)?.get(name);
        let is_feed = |stored: &Stored<'_>| Feed::of(stored.value()).is_some();
        if let Some(feed) = get(database).filter(is_feed) {
            return Some(feed);
        }
        let source = arrangement.source(database)?;
        match get(source)? {
            // The key that the feed displaces takes its place.
            feed if is_feed(&feed) => get(arrangement.source(source)?).filter(|it| !is_feed(it)),
            other => Some(other),
        }
    }

    /// Returns feeds to their keys. Another key of the same name stays where it was, too.
    pub(crate) fn put_back(&mut self, feeds: BTreeMap<Bytes, Object>, arrangement: &Arrangement) {
        for key in feeds.keys() {
            if let Some(target) = arrangement.target(split(key).0) {
                let displaced = self.get(key).filter(|it| Feed::of(it.value()).is_none());
                self.set(&key_in(target, &name_of(key)), displaced.map(Stored::to_object));
            }
        }
        for (key, feed) in feeds {
            self.set(&key, Some(feed));
        }
    }
}

/// The commands that arrange databases in this way.
fn commands_of(arrangement: &Arrangement) -> Vec<Change> {
    let change = |database, command, args: &[u16]| {
        Change::new(
            database,
            command,
            args.iter().map(|arg| arg.to_string().into()).collect(),
        )
    };
    if arrangement.is_all_empty() {
        return vec![change(0, "FLUSHALL", &[])];
    }
    let removed = arrangement.named().filter(|it| arrangement.target(*it).is_none());
    let mut changes: Vec<Change> = removed.map(|it| change(it, "FLUSHDB", &[])).collect();
    // For each database, the one whose keys it has after the swaps so far.
    let mut has: BTreeMap<u16, u16> = arrangement.named().map(|it| (it, it)).collect();
    for database in arrangement.named() {
        let source = arrangement.source(database);
        let holder = has.iter().find(|(_, from)| Some(**from) == source);
        if let Some((&holder, &from)) = holder.filter(|(holder, _)| **holder != database) {
            changes.push(change(0, "SWAPDB", &[database, holder]));
            let other = has.insert(database, from);
            has.extend(other.map(|other| (holder, other)));
        }
    }
    changes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::parse_i64;

    #[test]
    fn the_commands_of_an_arrangement_make_it() {
        let steps = [
            Arrangement::swapped(0, 1),
            Arrangement::swapped(1, 2),
            Arrangement::empty(0),
            Arrangement::empty(2),
            Arrangement::all_empty(),
        ];
        for choice in 0..625 {
            let chosen = [1, 5, 25, 125].map(|digit| &steps[choice / digit % 5]);
            let whole = chosen
                .iter()
                .fold(Arrangement::default(), |all, step| all.then(step));
            let again = commands_of(&whole)
                .iter()
                .fold(Arrangement::default(), |all, change| {
                    let arg = |at: usize| {
                        u16::try_from(parse_i64(&change.args[at]).expect("a number")).expect("small")
                    };
                    all.then(&match &*change.command {
                        "FLUSHALL" => Arrangement::all_empty(),
                        "FLUSHDB" => Arrangement::empty(change.database),
                        _ => Arrangement::swapped(arg(0), arg(1)),
                    })
                });
            assert_eq!(again, whole, "{chosen:?}");
        }
    }
}
