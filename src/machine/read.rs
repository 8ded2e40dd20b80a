//! Answers reads from memory, without a log entry. A read that meets a lock has to wait, and one that meets an expiry that isn't logged
//! yet needs that to be logged first.

mod committed;
mod content;
mod copy;
mod doubt;
mod pipeline;
mod waiting;

use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;

pub use self::content::{KeyContent, as_of, is_remote, soonest};
pub use self::copy::{Part, PartStart, ShardCopy};
use super::commands::Delivery;
use super::feed::Page;
use super::keyspace::Stored;
use super::locks::{Scope, scope_of};
use super::map::ClusterMap;
use super::overlay::Overlay;
use super::request::{Condition, RequestOption, Terms};
use super::settings::StoredSettings;
use super::shard::{Fate, Shard, replies};
use super::users::Users;
use super::values::stream;
use super::{Command, Decision, Libraries, Rules, SessionReport};
use quorate_base::{AttemptId, Millis, Mutant, Reply, RequestId, RetryReason, mutant};

#[derive(Debug, Clone, PartialEq)]
pub enum Read {
    /// For a shard: runs read-only commands if the conditions hold.
    Run {
        commands: Vec<Command>,
        terms: Terms,
        seed: u64,
        /// Also return the versions of all keys that the commands and conditions name.
        versions: bool,
        /// Also return the keys that were looked up and not found.
        misses: bool,
    },
    /// For any group: the outcome of a request or transaction.
    Status(RequestId),
    /// For a coordinator: which of these attempts are staged and undecided?
    Staged(Vec<AttemptId>),
    /// For a shard: the values of these keys, unless they have more than `most` bytes in total. Each is current, but together they
    /// need not be of one moment, so they count only if their conditions hold at a commit.
    Values { keys: Vec<Bytes>, most: u64 },
    /// For the first shard: the function libraries, unless they still have this version.
    Functions(u64),
    /// For the first coordinator: the cluster map, unless it still has this epoch.
    Map(u64),
    /// For the first coordinator: the users, unless they still have this version.
    Users(u64),
    /// For a shard: runs independent read-only commands until their replies are large. Only under [`Rules::WHOLE_REPLIES`].
    Pipeline {
        commands: Vec<Command>,
        seed: u64,
        /// As in [`Read::Run`].
        misses: bool,
        /// What [`Shard::settled`] was on some replica before the read was sent, or less. `None`: the order among shards doesn't matter, and
        /// `unchanged` and `settled` are 0.
        since: Option<u64>,
    },
    /// For the first coordinator: the stored settings. Only under [`Rules::STORED_SETTINGS`].
    Settings,
    /// For a shard: the changes that it has captured for a feed, from this number on. Only under [`Rules::FEEDS`].
    Captured { feed: u64, from: u64 },
    /// For any group: what it knows about the session of this id. Only under [`Rules::LASTING_SESSIONS`].
    Session(RequestId),
}

/// The result of a read.
#[derive(Debug, Clone, PartialEq)]
pub enum Seen {
    Run {
        replies: Vec<Reply>,
        /// Empty unless `versions` was set.
        touched: Vec<Condition>,
        /// Empty unless `misses` was set.
        missed: Vec<Bytes>,
    },
    Conflict,
    Decision(Decision),
    /// The shard's reply table has this about the request.
    Request(Fate),
    Staged(Vec<AttemptId>),
    Nothing,
    Values {
        held: Vec<KeyContent>,
        /// A condition for each key. If scripts may have seen a time here, also a [`RequestOption::ScriptTime`] with the latest one.
        touched: Terms,
    },
    /// The requested values have this many bytes, which is more than `most`.
    TooMuch(u64),
    /// `None`: the version is the one that the caller has.
    Functions(Option<Libraries>),
    /// `None`: there is no map, or the epoch is the one that the caller has.
    Map(Option<Box<ClusterMap>>),
    /// `None`: the version is the one that the caller has.
    Users(Option<Arc<Users>>),
    /// See [`RetryReason::Moved`].
    Moved,
    /// See [`RetryReason::WatchInDoubt`].
    WatchInDoubt,
    Pipeline {
        /// The replies to the first commands.
        replies: Vec<Reply>,
        missed: Vec<Bytes>,
        /// The number of leading commands that have read keys that have not changed since the read was sent.
        unchanged: usize,
        /// [`Shard::settled`], for the next read.
        settled: u64,
    },
    Settings(Arc<StoredSettings>),
    Captured(Box<Page>),
    Session(SessionReport),
}

#[derive(Debug, Clone, PartialEq)]
pub enum ReadOutcome {
    Ready(Seen),
    /// A prepared transaction has locked a key. The read has to wait for its decision.
    Locked,
    /// A key has expired by the leader's clock. That must be logged before a read may report it.
    Expired,
}

/// The fields of [`Read::Run`] beside its commands and terms.
#[derive(Clone, Copy)]
struct RunOptions {
    seed: u64,
    versions: bool,
    misses: bool,
}

impl Shard {
    pub(super) fn read(&self, read: &Read, now: Millis, asked: u64) -> ReadOutcome {
        match read {
            Read::Run {
                commands,
                terms,
                seed,
                versions,
                misses,
            } => {
                let options = RunOptions {
                    seed: *seed,
                    versions: *versions,
                    misses: *misses,
                };
                self.read_run(commands, terms, options, now, asked)
            }
            Read::Pipeline {
                commands,
                seed,
                misses,
                since,
            } => match self.ready_for(commands, &[], false, now, asked) {
                Ok(_) => ReadOutcome::Ready(self.read_pipeline(commands, *seed, *misses, *since, now)),
                Err(outcome) => *outcome,
            },
            Read::Session(id) => ReadOutcome::Ready(Seen::Session(self.head.sessions.report(*id))),
            Read::Status(id) => ReadOutcome::Ready(Seen::Request(self.fate(*id))),
            Read::Staged(_) | Read::Map(_) | Read::Users(_) | Read::Settings => {
                ReadOutcome::Ready(Seen::Nothing)
            }
            Read::Values { keys, most } => self.read_values(keys, *most, now, asked),
            Read::Captured { feed, from } => {
                ReadOutcome::Ready(Seen::Captured(Box::new(self.captured(*feed, *from))))
            }
            Read::Functions(known) => {
                let libraries = self.libraries();
                let news = libraries.version() != *known;
                ReadOutcome::Ready(Seen::Functions(news.then(|| libraries.clone())))
            }
        }
    }

    /// Checks that a read can be answered now. Returns its scope, at least if that is `wanted`.
    ///
    /// # Errors
    /// The outcome of a read that has to wait, or to ask another shard.
    fn ready_for(
        &self,
        commands: &[Command],
        conditions: &[Condition],
        wanted: bool,
        now: Millis,
        asked: u64,
    ) -> Result<Option<Scope>, Box<ReadOutcome>> {
        quorate_base::test_assert!(
            commands.iter().all(|command| !command.is_write()),
            "a read contains a write command"
        );
        if self.is_moved(commands, conditions, true) {
            return Err(Box::new(ReadOutcome::Ready(Seen::Moved)));
        }
        let now = now.max(self.time());
        // Usually there are no locks and no expired keys, so the scope isn't needed.
        if !wanted && !self.keyspace().has_expired(now) && self.locks().is_free() {
            return Ok(None);
        }
        let scope = scope_of(commands, conditions);
        if !self.is_readable(&scope, now, asked) {
            return Err(Box::new(ReadOutcome::Locked));
        }
        if self.sees_unlogged_expiry(&scope, now) {
            return Err(Box::new(self.until_logged(&scope)));
        }
        Ok(Some(scope))
    }

    /// Runs read-only commands by `run`, and counts their lookups. Also returns the keys that they have missed, if `misses` is set.
    fn look(
        &self,
        seed: u64,
        misses: bool,
        now: Millis,
        run: impl FnOnce(&mut Overlay<'_>) -> Vec<Reply>,
    ) -> (Vec<Reply>, Vec<Bytes>) {
        let mut view = Overlay::new(self.keyspace(), now.max(self.time()), seed);
        view.record(misses);
        let replies = run(&mut view);
        let missed = view.take_notices().into_iter().map(|notice| notice.key).collect();
        let ((hits, misses), tally) = (view.looked(), &self.keyspace().tally);
        tally.hits.add(hits);
        tally.misses.add(misses);
        (replies, missed)
    }

    fn read_run(
        &self,
        commands: &[Command],
        terms: &Terms,
        options: RunOptions,
        now: Millis,
        asked: u64,
    ) -> ReadOutcome {
        let RunOptions {
            seed,
            versions,
            misses,
        } = options;
        let scope = match self.ready_for(commands, &terms.conditions, versions, now, asked) {
            Ok(scope) => scope,
            Err(outcome) => return *outcome,
        };
        if !self.hold(&terms.conditions) {
            return ReadOutcome::Ready(match self.doubt_about(terms) {
                Some(RetryReason::Moved) => Seen::Moved,
                Some(_) => Seen::WatchInDoubt,
                None => Seen::Conflict,
            });
        }
        // The reads of other shards check afterwards that nothing has expired, so the validity isn't needed.
        let run = |view: &mut Overlay<'_>| {
            if let Some(scope) = &scope {
                view.set_now(self.time_for(&terms.options, scope, view.now()).0);
            }
            replies::truncated(commands, view, false)
        };
        let (replies, missed) = self.look(seed, misses, now, run);
        let touched = match scope.filter(|_| versions) {
            None => Vec::new(),
            Some(Scope::All) => vec![Condition::Whole {
                version: self.last_write(),
            }],
            Some(Scope::Keys(keys)) if terms.options.has(&RequestOption::Watch) => {
                keys.into_iter().map(|key| self.watched(key)).collect()
            }
            Some(Scope::Keys(keys)) => keys.into_iter().map(|key| self.touched(key)).collect(),
        };
        ReadOutcome::Ready(Seen::Run {
            replies,
            touched,
            missed,
        })
    }

    fn read_values(&self, keys: &[Bytes], most: u64, now: Millis, asked: u64) -> ReadOutcome {
        if self.are_moved(keys) {
            return ReadOutcome::Ready(Seen::Moved);
        }
        let now = now.max(self.time());
        let scope = Scope::Keys(keys.to_vec());
        self.keyspace().warm(&keys.iter().collect::<SmallVec<_, 16>>());
        if !self.is_decided(&scope, asked) {
            return ReadOutcome::Locked;
        }
        if self.sees_unlogged_expiry(&scope, now) {
            return ReadOutcome::Expired;
        }
        let mut view = Overlay::new(self.keyspace(), now, 0);
        if self.keyspace().has_expired_fields(now) {
            for key in keys {
                view.drop_expired_fields(key);
            }
        }
        let there: SmallVec<_, 2> = keys.iter().map(|key| view.get(key)).collect();
        let bytes: u64 = there
            .iter()
            .flatten()
            .map(|(value, _)| value.weight() as u64)
            .sum();
        if bytes > most {
            return ReadOutcome::Ready(Seen::TooMuch(bytes));
        }
        self.note_reads(keys, now);
        let held = there
            .iter()
            .map(|held| held.map(|(value, expires)| (value.to_value(), expires)));
        let conditions: Vec<Condition> = keys.iter().map(|key| self.touched(key.clone())).collect();
        let mut touched = Terms::from(conditions);
        touched.options.extend(self.script_time());
        ReadOutcome::Ready(Seen::Values {
            held: held.collect(),
            touched,
        })
    }

    /// Whether all conditions hold. Keys that have expired by replicated time count as absent, and hashes with such fields as changed.
    pub(super) fn hold(&self, conditions: &[Condition]) -> bool {
        conditions.iter().all(|condition| match condition {
            Condition::Key { key, version } => {
                self.version(key, self.head.time) == *version && !self.keeps_expired_fields(key)
            }
            Condition::Whole { version } if conditions.iter().any(|one| one.at().is_some()) => {
                self.head.last_change() <= *version
            }
            Condition::Whole { version } => self.head.last_write == *version && !self.keeps_expired(),
            Condition::At(time) => self.head.time == *time || mutant::is(Mutant::CommitTimeUnchecked),
            Condition::Digest { key, .. } => {
                let is_same =
                    |it: Stored<'_>| Condition::digest(key.clone(), it.value(), it.expires()) == *condition;
                self.living(key).is_some_and(is_same) || mutant::is(Mutant::DigestUnchecked)
            }
            Condition::Entries { key, digest } => self.entries_digest(key) == Some(*digest),
            Condition::Value { key, wanted } => {
                let stored = self.living(key);
                wanted.holds(stored.as_ref().map(|it| it.value())) == Ok(true)
                    || mutant::is(Mutant::ValuesUncompared) && stored.is_some()
            }
            Condition::Held { key, token } => {
                self.living(key).and_then(|it| it.value().token()) == Some(*token)
            }
            Condition::Pending { key, delivery } => self.is_pending(key, delivery.as_deref()),
            // `Shard::is_moved` has checked it.
            Condition::Given(_) => true,
            Condition::Absent { .. } => {
                self.touched(condition.key().cloned().unwrap_or_default()) == *condition
            }
        })
    }

    /// The key, unless it has expired by replicated time.
    fn living(&self, key: &[u8]) -> Option<Stored<'_>> {
        let object = self.keyspace.get(key);
        object.filter(|object| !object.expired(self.head.time))
    }

    /// See [`Condition::Entries`].
    fn entries_digest(&self, key: &[u8]) -> Option<u64> {
        let object = self.living(key)?;
        Some(stream::of(object.value())?.entries_digest() ^ object.expires().unwrap_or(0))
    }

    /// The condition of a `WATCH`.
    fn watched(&self, key: Bytes) -> Condition {
        let has_groups = self
            .living(&key)
            .and_then(|it| stream::of(it.value()))
            .is_some_and(stream::Stream::has_groups);
        match self.entries_digest(&key) {
            Some(digest) if has_groups => Condition::Entries { key, digest },
            _ => self.touched(key),
        }
    }

    /// Whether the entry is pending as it was delivered, at replicated time.
    fn is_pending(&self, key: &[u8], delivery: Option<&Delivery>) -> bool {
        if mutant::is(Mutant::AcknowledgementUnchecked) {
            return true;
        }
        let stream = self.living(key).and_then(|object| stream::of(object.value()));
        delivery
            .zip(stream)
            .is_some_and(|(delivery, stream)| delivery.is_pending_in(stream))
    }

    /// Whether keys or fields are still stored that have expired by replicated time. Older rules didn't look.
    fn keeps_expired(&self) -> bool {
        self.keyspace.rules >= Rules::EXPIRY_IS_CHANGE && self.keyspace.has_expired(self.head.time)
    }

    /// Whether the key exists and has fields that have expired by replicated time.
    fn keeps_expired_fields(&self, key: &[u8]) -> bool {
        let now = self.head.time;
        if !self.keyspace.has_expired_fields(now) {
            return false;
        }
        let expires = self.living(key).and_then(|object| object.value().next_expiry());
        expires.is_some_and(|at| at <= now)
    }

    /// A key's version, or 0 if it is absent at time `now`.
    #[must_use]
    pub fn version(&self, key: &[u8], now: Millis) -> u64 {
        let is_there = |object: &Stored<'_>| mutant::is(Mutant::WatchBlindToExpiry) || !object.expired(now);
        let found = self.keyspace.get_versioned(key);
        found
            .filter(|(object, _)| is_there(object))
            .map_or(0, |(_, version)| version)
    }

    pub(super) fn touched(&self, key: Bytes) -> Condition {
        let version = self.version(&key, self.time());
        if version == 0 {
            return self.absent(key);
        }
        Condition::Key { key, version }
    }

    /// The condition that an absent key is still absent, and wasn't there in between.
    fn absent(&self, key: Bytes) -> Condition {
        if mutant::is(Mutant::AbsentIsUnchanged) {
            return Condition::Key { key, version: 0 };
        }
        let expired = self
            .keyspace()
            .get_versioned(&key)
            .map_or(0, |(_, version)| version);
        let removed = self.last_removal(&key);
        Condition::Absent {
            key,
            expired,
            removed,
        }
    }

    /// The version of the last log entry that may have removed the key.
    fn last_removal(&self, key: &[u8]) -> u64 {
        self.head.removals.last(key, self.keyspace.rules)
    }

    /// The answer to a read that has to wait until an expiry is logged.
    fn until_logged(&self, scope: &Scope) -> ReadOutcome {
        // Closed slots keep their expired keys, so a read of the whole shard would wait for their removal in vain.
        if *scope == Scope::All && self.slots().closed.is_some() {
            return ReadOutcome::Ready(Seen::Moved);
        }
        ReadOutcome::Expired
    }

    fn sees_unlogged_expiry(&self, scope: &Scope, now: Millis) -> bool {
        !mutant::is(Mutant::ExpiryByLocalClock) && self.expires_between(scope, self.time(), now)
    }

    /// Whether a key or field of the scope expires after the time `since`, and by `now`.
    fn expires_between(&self, scope: &Scope, since: Millis, now: Millis) -> bool {
        if !self.keyspace().has_expired(now) {
            return false;
        }
        match scope {
            // `DBSIZE` and its like count keys that have expired but are still stored, so these have to be removed first.
            Scope::All => true,
            Scope::Keys(keys) => keys.iter().any(|key| {
                let Some(object) = self.keyspace().get(key) else {
                    return false;
                };
                let is_between = |at: Option<Millis>| at.is_some_and(|at| at <= now && at > since);
                // The hash may still have fields that have expired before.
                is_between(object.expires()) || is_between(object.value().next_expiry_after(since))
            }),
        }
    }
}
