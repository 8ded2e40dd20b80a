//! A request on its way to an answer ([`Job`]). Each turn of its loop (`request_loop.rs`) is [`Job::classify`], an attempt, and
//! [`Job::after`].
//!
//! A job is tried again only if its last attempt is known to have had no effect. An unknown outcome ends the loop, so no request runs twice.

use std::hash::{DefaultHasher, Hash, Hasher};

use bytes::Bytes;

use super::numbers::{Coordinators, Number};
use super::{Lane, Needs, Shards};
use crate::route::first_on_one_shard;
use crate::{Execution, Optimistic, Outcome, Plan, Ran, Route, Sending, Situation, classify, with_locks};
use quorate_base::bounds::{OPTIMISTIC_TRIES_MAX, SHARED_TRIES_MAX};
use quorate_base::{Error, Mutant, RequestId, Result, RetryReason, Rollback, mutant};
use quorate_machine::key_table::key_hash;
use quorate_machine::{Command, Condition, unrecorded};

/// A job with a plan leaves the batches after so many have failed because of other jobs. Each failure removes only some of those.
const SKIPS_MAX: u32 = 3;
/// How often the conditions of a job are read before an attempt. A stale replica or a key that is always locked may raise a doubt each
/// time.
const CHECKS_MAX: u32 = 2;
/// Tries of a transaction that is aborted although its conditions hold, for example by recovery.
const ABORT_TRIES: u8 = 3;
/// Tries to read several shards without locks.
const SNAPSHOT_TRIES: u8 = 3;

#[derive(Debug, Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct Job {
    pub request: Execution,
    /// The commands by shard, if the shards can run them. `None`: the job is *computed*, by running it on values that were read before.
    pub plan: Option<Plan>,
    /// The keys that the commands name, and behind them those that earlier runs have found. A key may occur several times.
    pub keys: Vec<Bytes>,
    pub number: Option<Number>,
    /// Whether it shares its batch with no other job. Only then it may take long.
    pub is_alone: bool,
    /// Whether its transaction has the job's own number. That finds an earlier copy's outcome, but allows only one try.
    pub has_own_txn: bool,
    /// The route of its last attempt.
    pub(super) route: Option<Route>,
    /// False if it has a turn, or after a commit has failed that its plan has shared with others.
    may_merge: bool,
    /// Whether it is a read of several shards whose keys have kept changing.
    needs_locks: bool,
    /// Whether it needs all keys of all shards.
    pub needs_all: bool,
    /// Whether it runs on this node even if another one leads its keys.
    pub stays: bool,
    /// Whether another gateway has forwarded it. That one settles its number.
    pub(super) is_guest: bool,
    /// Whether another copy may have taken the shortcut (`route.rs`), or may yet.
    pub(super) is_shortcut_open: bool,
    /// Whether its last batch has turned out to need a coordinator, and had jobs with numbers of several.
    needs_coordinator: bool,
    /// Whether it runs by itself and at once. The batches on its keys may be waiting for the end of its connection's turn.
    pub skips_batches: bool,
    /// Whether it will wait for a turn on disputed keys. Jobs on other keys shall not wait with it.
    pub needs_turn: bool,
    /// Tries that failed because keys had changed or were moving.
    pub conflicts: u32,
    /// The last tries that failed because a shard didn't answer in time.
    pub timeouts: u32,
    /// See [`Job::takes_check`].
    checks: u32,
    aborts: u8,
    /// Reads of several shards without locks whose keys have changed meanwhile.
    snapshots: u8,
}

/// What one attempt has made of a job.
#[derive(Debug, Clone)]
pub enum Tried {
    /// The batch is committed.
    Ended(Outcome),
    /// It has not run, for example because the batch had no time left or had written a key that it watches.
    Skipped,
    /// It can't run beside others, or without the keys that it has found.
    Unfinished,
    NeedsAll,
    /// Nothing was committed, because the batch needs two phases, and no one coordinator records all its numbers.
    NeedsCoordinator,
    /// Nothing was committed, because its shard has a record or a refusal of its number.
    NumberUsed,
    /// It can't run at all, for example because its script was killed.
    Failed(Error),
    /// Nothing was committed, because a condition of the batch didn't hold.
    Changed,
    /// The same for a read of several shards that took long. It has mostly waited for the locks of writers, and so would the next one.
    KeepsChanging,
    /// Nothing was run, because a shard didn't answer in time.
    Late(Error),
    /// The batch has ended with this error.
    Error(Error),
}

impl Tried {
    /// The result of a plan that was attempted by itself.
    #[must_use]
    pub fn of_own(result: Result<Outcome>) -> Tried {
        match result {
            Ok(outcome) => Tried::Ended(outcome),
            Err(error) if matches!(error, Error::Again(_)) || !error.is_definite() => Tried::Error(error),
            Err(error) => Tried::Failed(error),
        }
    }

    /// The result of a job whose batch was refused, because its shard knows these numbers.
    #[must_use]
    pub fn of_used(job: &Job, used: &[RequestId]) -> Tried {
        match job.number {
            // A later copy in the same batch was no member.
            Some(number) if !number.may_have_copies && used.contains(&number.id) => Tried::NumberUsed,
            _ => Tried::Skipped,
        }
    }

    /// The result of a computed job whose batch is committed, or has this `unknown` outcome.
    #[must_use]
    pub fn of_run(ran: Ran, unknown: Option<&Error>) -> Tried {
        match unknown {
            None => Tried::Ended(Outcome::of(ran.replies, ran.failed)),
            Some(error) if ran.failed.is_none() => Tried::Error(error.clone()),
            // The commit has nothing of this job, but it may have failed only because of writes that never happen.
            Some(_) => Tried::Skipped,
        }
    }
}

/// What to do with a job.
#[derive(Debug, Clone, PartialEq)]
pub enum Next {
    Answer(Result<Outcome>),
    /// This copy had no effect, but another one may have. Log an abort under the number, and then answer this or the recorded replies.
    Settle(Result<Outcome>),
    /// Log an abort under the gateway's number. Answer the recorded replies if there are any, and otherwise go on as for `Again`.
    LookUp,
    Again,
    /// As `Again`, unless one of its own conditions doesn't hold any more. Then go on with [`Job::ended`] and a conflict.
    CheckConditions,
    /// As `Again`, after a pause.
    Retry(RetryReason),
}

/// Whether a read was committed, but only the stored form of its replies has arrived (`machine/unrecorded.rs`).
fn is_lost(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Replies(replies) if replies.first().is_some_and(unrecorded::is_placeholder))
        && !mutant::is(Mutant::LostRepliesAnswered)
}

fn hash_of(what: &(impl Hash + ?Sized)) -> u64 {
    let mut hasher = DefaultHasher::new();
    what.hash(&mut hasher);
    hasher.finish()
}

impl Job {
    #[must_use]
    pub fn new(request: Execution, number: Option<Number>) -> Job {
        let has_turn = request.has_turn;
        Job {
            is_shortcut_open: number.is_some() && request.sending == Sending::Repeat,
            request,
            number,
            may_merge: !has_turn,
            skips_batches: has_turn,
            ..Job::default()
        }
    }

    /// Independent commands, each of which needs only this shard. Its outcome may have the replies to only the first ones.
    #[must_use]
    pub fn each(commands: Vec<Command>, shard: u16) -> Job {
        let mut job = Job {
            route: Some(Route::Each {
                shard,
                count: commands.len(),
            }),
            ..Job::default()
        };
        job.request.commands = commands;
        job
    }

    /// Whether it has been classified as computed.
    #[must_use]
    pub fn is_computed(&self) -> bool {
        matches!(self.route, Some(Route::Compute { .. }))
    }

    /// Chooses the route of the next attempt, and makes its plan.
    pub fn classify(&mut self, situation: &impl Situation) -> Route {
        match self.route {
            Some(route @ Route::Each { .. }) if self.conflicts == 0 => return route,
            Some(Route::Each { .. }) => {
                return *self.route.insert(first_on_one_shard(&self.request, situation));
            }
            _ => {}
        }
        // It stays so, with the keys that it has found: the record of its number has another form than that of a plan.
        if self.is_computed() {
            return Route::Compute {
                is_alone: self.is_alone,
            };
        }
        self.plan = situation.plan(&self.request);
        let mut route = classify(&self.request, self.plan.as_ref(), situation);
        if route == Route::Snapshot && self.needs_locks {
            route = with_locks(&self.request, situation);
        }
        if route == Route::Merge && !self.may_merge {
            route = Route::Commit;
        }
        if matches!(route, Route::Merge | Route::Compute { .. }) {
            // Commands on all keys name none.
            let keys = Optimistic::keys(&self.request.commands);
            self.needs_all = keys.is_none() && route == Route::Merge;
            self.keys = keys.unwrap_or_default();
        }
        if let Route::Compute { is_alone } = route {
            (self.plan, self.is_alone, self.conflicts) = (None, is_alone, 0);
            self.has_own_txn = false;
            self.timeouts = u32::from(is_alone && !situation.are_led(&Vec::from_iter(&self.keys)));
        }
        *self.route.insert(route)
    }

    /// `finds_keys`: its scripts are expected to use keys that they don't name. Such jobs of one lane don't run in different batches at once.
    /// The cluster has `count` shards.
    #[must_use]
    pub fn needs(&self, finds_keys: bool, count: u16, shard_of: impl Fn(&[u8]) -> u16) -> Needs {
        let watched = self.request.conditions.iter().filter_map(Condition::key);
        let named = || self.keys.iter().chain(watched.clone());
        let mut shards = named().map(|key| shard_of(key));
        let is_late = self.timeouts > 0;
        let shards = match shards.next() {
            _ if self.needs_all && self.plan.is_some() => Shards::All,
            first if is_late => Shards::Late(shards.chain(first).collect()),
            Some(only) if shards.all(|shard| shard == only) => Shards::One(only),
            _ => Shards::Several,
        };
        // One that runs alone has found its keys before, and may take long.
        let unknown = (finds_keys && !self.is_alone).then(|| hash_of(&shards));
        let is_one_entry = self.plan.is_none()
            && (count == 1 || matches!(shards, Shards::One(_)) && !finds_keys)
            && !self.needs_coordinator
            && !self.may_have_copies();
        let coordinator = self.number.map(|number| number.coordinator);
        let lane = Lane {
            needs_turn: self.needs_turn,
            is_computed: self.plan.is_none(),
            is_blocking: self.request.is_blocking(),
            coordinator: coordinator.filter(|_| !is_one_entry),
            shards,
        };
        // A job that waits for a shard holds no keys, or it would hold up those that need only the others.
        let keys = named()
            .map(|key| key_hash(key))
            .chain(unknown)
            .filter(|_| !is_late);
        Needs {
            keys: keys.map(|key| lane.name_of(key)).collect(),
            is_alone: self.is_alone || is_late && !self.request.conditions.is_empty(),
            // Conditions are checked before all commands of a commit, so they would miss the writes of earlier jobs.
            own: watched.clone().map(|key| lane.name_of(key_hash(key))).collect(),
            lane,
            coordinators: Coordinators::of(coordinator, is_one_entry),
        }
    }

    /// For a job whose conditions are in doubt: whether to go on with [`Next::CheckConditions`] instead of its next attempt.
    pub fn takes_check(&mut self) -> bool {
        self.checks += 1;
        self.checks <= CHECKS_MAX && !self.request.only_reads() && !self.request.never_holds()
    }

    /// What to do with a job that has this result.
    #[must_use]
    pub fn ended(&self, result: Result<Outcome>) -> Next {
        let had_no_effect = !matches!(result, Ok(Outcome::Replies(_)));
        if had_no_effect && self.may_have_copies() && !self.is_guest && !mutant::is(Mutant::FailureUnsettled)
        {
            return Next::Settle(result);
        }
        Next::Answer(result)
    }

    /// Decides how the job goes on after an attempt. `is_overdue`: its deadline has passed.
    pub fn after(&mut self, tried: Tried, is_overdue: bool) -> Next {
        self.checks = 0;
        if !is_overdue && self.outlives_abort(&tried) {
            return Next::Again;
        }
        if !self.is_computed() {
            return self.after_plan(tried, is_overdue);
        }
        if !matches!(tried, Tried::Late(_) | Tried::Error(_)) {
            self.timeouts = 0;
        }
        match tried {
            Tried::Ended(outcome) => self.ended(Ok(outcome)),
            Tried::Error(error) if !error.is_definite() => self.after_unknown(error),
            Tried::Failed(error) => self.ended(Err(error)),
            Tried::Skipped => Next::Again,
            Tried::NeedsCoordinator => {
                self.needs_coordinator = true;
                Next::Again
            }
            Tried::NumberUsed => self.after_used_number(),
            Tried::Unfinished if self.is_alone && is_overdue => self.give_up(),
            Tried::Unfinished | Tried::NeedsAll => {
                self.needs_all |= matches!(tried, Tried::NeedsAll);
                self.is_alone = true;
                Next::Again
            }
            Tried::Changed | Tried::KeepsChanging => self.after_conflict(is_overdue),
            Tried::Late(error) if is_overdue => Next::Answer(Err(error)),
            Tried::Late(_) => {
                self.timeouts += 1;
                Next::Again
            }
            Tried::Error(error) => self.after_refusal(error, is_overdue),
        }
    }

    /// Whether to try again as before. An abort is final for a number, and a write to one shard is aborted only if its client has given up.
    fn outlives_abort(&mut self, tried: &Tried) -> bool {
        let is_aborted = matches!(
            tried,
            Tried::Error(Error::Aborted(_)) | Tried::Failed(Error::Aborted(_))
        ) && self.number.is_none()
            && !matches!(self.route, Some(Route::Each { .. } | Route::Write));
        self.aborts = self.aborts.saturating_add(is_aborted.into());
        is_aborted && self.aborts < ABORT_TRIES
    }

    fn after_plan(&mut self, tried: Tried, is_overdue: bool) -> Next {
        match tried {
            Tried::Ended(outcome) if matches!(self.route, Some(Route::Each { .. })) => {
                return Next::Answer(Ok(outcome));
            }
            Tried::Ended(outcome) if is_lost(&outcome) && is_overdue => {
                let why = "the replies to the read were lost between the nodes: send it again";
                return Next::Answer(Err(Error::Unavailable(why.into())));
            }
            // By itself, since the replies of its batch may have been too large together.
            Tried::Ended(outcome) if is_lost(&outcome) => self.may_merge = false,
            // A transaction of its own has settled its number, so these are final.
            Tried::Ended(outcome) => return Next::Answer(Ok(outcome)),
            Tried::Failed(error) => return Next::Answer(Err(error)),
            // A read has no effect, whether it was committed or not.
            Tried::Error(Error::Unknown { why, .. }) if self.needs_locks && self.number.is_none() => {
                return Next::Answer(Err(Error::Unavailable(why)));
            }
            Tried::Error(error) if !error.is_definite() => return self.after_unknown(error),
            // A shard doesn't record such a refusal, so a try that got no answer may still take the shortcut.
            Tried::Error(Error::Again(reason)) if self.route == Some(Route::Write) => {
                self.become_repeat();
                self.conflicts += 1;
                return Next::Retry(reason);
            }
            // A read may need no locks after the move. In a batch of writes, the keys may be another job's.
            Tried::Error(Error::Again(reason)) if self.needs_locks || self.route != Some(Route::Merge) => {
                self.needs_locks = false;
                self.conflicts += 1;
                return Next::Retry(reason);
            }
            Tried::Changed if self.route == Some(Route::Snapshot) => {
                self.snapshots = self.snapshots.saturating_add(1);
                self.needs_locks = self.snapshots >= SNAPSHOT_TRIES;
            }
            Tried::KeepsChanging => self.needs_locks = true,
            // Another job has made the batch fail, and leaves it. If this job's conditions have, it is checked before its next attempt.
            Tried::Skipped | Tried::Changed if !is_overdue && self.conflicts < SKIPS_MAX => {
                self.conflicts += 1;
            }
            // By itself, it fails only for reasons of its own.
            _ => self.may_merge = false,
        }
        Next::Again
    }

    fn after_unknown(&self, error: Error) -> Next {
        if mutant::is(Mutant::UnknownJobsRunAgain) && self.is_computed() {
            return Next::Again;
        }
        Next::Answer(Err(match (error, self.number) {
            (Error::Unknown { why, .. }, Some(Number { id, .. })) => Error::Unknown { id, why },
            (error, _) => error,
        }))
    }

    fn after_conflict(&mut self, is_overdue: bool) -> Next {
        if self.has_own_txn {
            // If a strict job has failed, its conditions were only checked, and nothing is logged under its number yet.
            return self.ended(Err(Error::RolledBack(Rollback::KeysChanged)));
        }
        if self.is_alone && (is_overdue || OPTIMISTIC_TRIES_MAX.is_reached(self.conflicts as usize)) {
            return self.give_up();
        }
        self.count_conflict(is_overdue);
        if self.request.conditions.is_empty() {
            return Next::Again;
        }
        Next::CheckConditions
    }

    fn count_conflict(&mut self, is_overdue: bool) {
        self.conflicts += 1;
        self.is_alone |= is_overdue || SHARED_TRIES_MAX.is_reached(self.conflicts as usize);
    }

    fn give_up(&self) -> Next {
        self.ended(Err(Error::RolledBack(Rollback::KeysKeptChanging)))
    }

    /// The job runs alone next, so that an error concerns only the job that causes it.
    fn after_refusal(&mut self, error: Error, is_overdue: bool) -> Next {
        if let Error::Again(reason) = error {
            self.count_conflict(false);
            return Next::Retry(reason);
        }
        if self.may_have_copies() && !self.has_own_txn && self.is_alone {
            // An earlier copy may have an outcome. In a shared batch it may be another job's, and this one would lose its further tries.
            self.has_own_txn = true;
            return Next::Again;
        }
        match error {
            // The shards are slow, or another job's number was known. Alone, the jobs would make the cluster slower still.
            Error::Aborted(_) if !self.is_alone && !is_overdue && self.number.is_none() => {
                self.count_conflict(false);
            }
            _ if !self.is_alone => self.is_alone = true,
            Error::Aborted(_) if self.request.sending == Sending::First => return self.after_used_number(),
            Error::Invalid(_) => return self.ended(Err(error)),
            error => return Next::Answer(Err(error)),
        }
        Next::Again
    }
}
