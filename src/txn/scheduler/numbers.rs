//! The number of a job: which group may record it, and how the job goes on if another node or another copy may have used it. `route.rs`
//! explains the shortcut.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::job::{Job, Next};
use crate::{Execution, Outcome, Route, Sending};
use quorate_base::{Error, GroupId, Mutant, RequestId, Result, RetryReason, Rollback, mutant};

/// The number under which a job's outcome is recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Number {
    pub id: RequestId,
    pub below: u64,
    pub coordinator: GroupId,
    /// False for a client's first copy, and for a job that its gateway has numbered in order to forward it once. These may take the shortcut.
    pub may_have_copies: bool,
}

/// The coordinators that the numbers of some jobs name.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Coordinators {
    first: Option<GroupId>,
    are_several: bool,
    /// Whether a job is expected to need two-phase commit.
    is_one_needed: bool,
}

impl Coordinators {
    pub(super) fn of(first: Option<GroupId>, is_one_entry: bool) -> Coordinators {
        Coordinators {
            first,
            are_several: false,
            is_one_needed: !is_one_entry,
        }
    }

    /// Those of both groups of jobs. `None` if they can't share a commit.
    pub(super) fn and(self, other: Coordinators) -> Option<Coordinators> {
        let differ = self
            .first
            .zip(other.first)
            .is_some_and(|(one, other)| one != other);
        let both = Coordinators {
            first: self.first.or(other.first),
            are_several: differ || self.are_several || other.are_several,
            is_one_needed: self.is_one_needed || other.is_one_needed,
        };
        (!(both.are_several && both.is_one_needed) || mutant::is(Mutant::CoordinatorsMixed)).then_some(both)
    }
}

/// What the leader of a job's keys has made of it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Forwarded {
    Ended(Outcome),
    /// That node never commits it.
    Returned,
    /// That node may have committed it, or may still do so.
    Unknown,
    /// As `Returned`, but its script was killed, so it must not run again. With the error.
    Killed(String),
}

impl Forwarded {
    /// What the leader tells after the job's loop has ended.
    #[must_use]
    pub fn of(result: Result<Outcome>) -> Forwarded {
        match result {
            Ok(outcome) => Forwarded::Ended(outcome),
            Err(error) if error.is_definite() => Forwarded::Returned,
            Err(_) => Forwarded::Unknown,
        }
    }
}

impl Job {
    /// A computed job that another gateway has forwarded.
    #[must_use]
    pub fn forwarded(request: Execution, number: Number, keys: Vec<Bytes>) -> Job {
        // Only the gateway closes the shortcut.
        let sending = Sending::Unmarked;
        let mut job = Job::new(Execution { sending, ..request }, Some(number));
        (job.keys, job.route) = (keys, Some(Route::Compute { is_alone: false }));
        (job.stays, job.is_guest) = (true, true);
        job
    }

    #[must_use]
    pub fn is_guest(&self) -> bool {
        self.is_guest
    }

    /// Whether a forwarded job goes back to its gateway instead of being tried again. One on all keys does, since only the gateway can
    /// write its `FLUSHALL` to the audit log.
    pub(crate) fn has_to_return(&self) -> bool {
        self.is_guest && (self.needs_all || self.has_own_txn || self.timeouts > 0)
    }

    pub(super) fn may_have_copies(&self) -> bool {
        self.number.is_some_and(|number| number.may_have_copies)
    }

    /// Whether it is about to use its coordinator, while another copy could commit at a shard.
    #[must_use]
    pub fn has_to_close_shortcut(&self) -> bool {
        self.is_shortcut_open
            && !mutant::is(Mutant::ShortcutStaysOpen)
            && match self.route {
                Some(Route::Compute { .. }) => true,
                Some(Route::Commit | Route::Merge) => !self.request.only_reads(),
                _ => false,
            }
    }

    /// The error if there is no time for another try.
    pub(crate) fn error_for(&self, reason: RetryReason) -> Error {
        match self.number {
            // A shard records no such refusal, so a try that got no answer may still commit there.
            Some(Number { id, .. }) if self.is_shortcut_open && self.request.needs_shortcut() => {
                Error::Unknown {
                    id,
                    why: Error::Again(reason).to_string(),
                }
            }
            _ => Error::Again(reason),
        }
    }

    pub(crate) fn note_shortcut_closed(&mut self) {
        self.is_shortcut_open = false;
    }

    /// Lets a client's first copy go on as a later one would.
    pub(super) fn become_repeat(&mut self) {
        if let Some(number) = &mut self.number
            && self.request.sending == Sending::First
        {
            (number.may_have_copies, self.is_shortcut_open) = (true, true);
            self.request.sending = Sending::Repeat;
        }
    }

    /// A group has refused the job, because it knows its number. A repeat finds out whether that stands for a commit.
    pub(super) fn after_used_number(&mut self) -> Next {
        if self.request.sending != Sending::First {
            return Next::Answer(Err(Error::RolledBack(Rollback::NumberAborted)));
        }
        self.become_repeat();
        Next::Again
    }

    /// Decides how the job goes on after it was sent to the leader of its keys, under this number.
    pub fn after_forwarding(&mut self, number: Number, forwarded: Forwarded) -> Next {
        self.stays = true;
        match forwarded {
            Forwarded::Ended(outcome) => self.ended(Ok(outcome)),
            Forwarded::Killed(why) => self.ended(Err(Error::Invalid(why))),
            // If the job went on here, it might end with an error that says that it had no effect, and the leader might still commit it.
            Forwarded::Unknown if self.number.is_some() => {
                self.become_repeat();
                self.ended(Err(Error::RolledBack(Rollback::HomeSilent)))
            }
            Forwarded::Unknown if !mutant::is(Mutant::SilentHomeTakenForAbort) => {
                (self.number, self.is_shortcut_open) = (Some(number), true);
                Next::LookUp
            }
            Forwarded::Returned | Forwarded::Unknown => Next::Again,
        }
    }

    /// The number under which it was forwarded is refused everywhere, so it goes on without one.
    pub(crate) fn after_look_up(&mut self) -> Next {
        self.number = None;
        Next::Again
    }
}
