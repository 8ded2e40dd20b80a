//! The first phase of two-phase commit at a participant: runs the commands of an attempt into a buffer, locks its keys, and votes.

use super::replies;
use super::room::defers;
use super::shared_time::Validity;
use super::stamps::stamp;
use super::strict::failed;
use super::yielding::Yield;
use super::{Applying, Intent, Shard};
use crate::overlay::Overlay;
use crate::request::{Body, Condition, No, Prepare, Request, Response, Terms, Ticket, Vote};
use crate::unrecorded;
use quorate_base::bounds::{PARKED_MAX, PREPARED_MAX};
use quorate_base::{AttemptId, Millis, Mutant, mutant};

impl Shard {
    /// Votes on an attempt. `None`: the prepare is parked.
    pub(super) fn prepare(
        &mut self,
        ticket: Ticket,
        request: Request,
        applying: &mut Applying,
    ) -> Option<Response> {
        let Body::Prepare(prepare) = &request.body else {
            return None;
        };
        // A repeated prepare gets the stored vote, even after the deadline: the coordinator may have committed on the first yes.
        if let Some(vote) = self.earlier_vote(prepare.attempt) {
            return Some(vote);
        }
        if let Some(first) = self.head.parked.of_attempt(prepare.attempt) {
            self.head.parked.join(first, ticket);
            return None;
        }
        // Preparing now could revive an aborted attempt, or run a committed one twice. `Late` doesn't say which it was.
        if self.is_over(prepare.attempt) || self.is_past(prepare.deadline) {
            return Some(Response::Vote(Vote::No(No::Late)));
        }
        // Kept votes count too: each prepared attempt becomes one at its commit, which can't be refused.
        let prepared = self.head.prepared.len() + self.head.kept.len();
        let full = PREPARED_MAX.is_reached(prepared) || PARKED_MAX.is_reached(self.head.parked.len());
        if full {
            return Some(self.refuse(prepare, No::Full));
        }
        match self.waits(prepare) {
            Some(true) => {
                let scope = prepare.scope.detached();
                let prepare = prepare.clone();
                self.head.locks.wait(&scope, ticket);
                self.head.parked.insert(ticket, request, scope, Some(&prepare));
                self.keyspace.tally.waits.add(1);
                None
            }
            Some(false) => Some(self.refuse(prepare, No::Locked)),
            None => Some(self.vote(prepare, applying)),
        }
    }

    /// The vote for an attempt that is prepared already.
    fn earlier_vote(&self, attempt: AttemptId) -> Option<Response> {
        if mutant::is(Mutant::PrepareExecutedTwice) {
            return None;
        }
        let intent = self.head.prepared.get(&attempt)?;
        Some(Response::Vote(Vote::Yes(intent.replies.clone())))
    }

    /// Whether the attempt was committed or refused.
    fn is_over(&self, attempt: AttemptId) -> bool {
        !mutant::is(Mutant::FinishedAttemptPreparesAgain) && self.head.finished.get(attempt).is_some()
    }

    /// Whether the deadline of an attempt has passed.
    fn is_past(&self, deadline: Millis) -> bool {
        !mutant::is(Mutant::LatePrepareAccepted) && self.head.time > deadline
    }

    /// `None` if no key is locked. Otherwise, whether the prepare may wait for all owners of the locks.
    pub(super) fn waits(&self, prepare: &Prepare) -> Option<bool> {
        let owners = self.head.locks.in_the_way(&prepare.scope);
        if owners.is_empty() {
            return None;
        }
        Some(owners.iter().all(|owner| self.may_wait_for(owner, prepare)))
    }

    /// Whether the prepare may wait for the owner of a lock. It may if the owner is younger (wait-die), so waits form no cycle.
    fn may_wait_for(&self, owner: &AttemptId, prepare: &Prepare) -> bool {
        if mutant::is(Mutant::YoungerWaitsForOlder) {
            return true;
        }
        // An earlier attempt of the same transaction will be aborted soon. So no cycle is possible.
        owner.txn == prepare.attempt.txn || self.head.prepared.get(owner).is_some_and(|i| prepare.age < i.age)
    }

    /// Votes no, and remembers that until the deadline, so that the attempt can't be prepared later.
    pub(super) fn refuse(&mut self, prepare: &Prepare, why: No) -> Response {
        if !mutant::is(Mutant::YesAfterNo) {
            self.remember_finished(prepare.attempt, prepare.deadline, false);
        }
        if why == No::Locked {
            self.keyspace.tally.refused.add(1);
        }
        Response::Vote(Vote::No(why))
    }

    pub(super) fn vote(&mut self, prepare: &Prepare, applying: &mut Applying) -> Response {
        let Terms { conditions, options } = &prepare.terms;
        let room = match self.admit(&prepare.commands, &prepare.terms, applying) {
            Ok(room) => room,
            Err(reason) => return self.refuse(prepare, No::Again(reason)),
        };
        self.drop_expired_fields_of(conditions, applying.version);
        if !self.may_prepare(conditions) {
            return self.refuse(
                prepare,
                self.doubt_about(&prepare.terms).map_or(No::Condition, No::Again),
            );
        }
        let left_out = applying.left_out(&prepare.commands, options, self.keyspace.rules);
        if let Some(failed) = left_out.or_else(|| Yield::failure(options)) {
            return self.refuse(prepare, No::Failed(failed));
        }
        self.sweep_before_locking(&prepare.scope, applying.version);
        applying.renew_seed(self.keyspace.rules);
        let (time, validity) = self.time_for(options, &prepare.scope, self.head.time);
        let mut view = Overlay::new(&self.keyspace, time, applying.seed);
        // The key is locked from now on, so no other grant can come between this entry and that of the commit.
        view.grants = self.keyspace.grants.within(applying.version);
        view.room = room;
        view.record(self.keyspace.interest.notices.collects());
        let replies::Buffered {
            mut replies,
            published,
            changes,
        } = match replies::of_buffered(&prepare.commands, options, &mut view) {
            Ok(ran) => ran,
            Err(_) if defers(&view) => return self.refuse(prepare, No::Again(self.no_room())),
            Err(failed) => return self.refuse(prepare, No::Failed(failed)),
        };
        stamp(&prepare.commands, &mut replies, &view.writes, applying.version);
        if let Some(failed) = failed(prepare.strict, &prepare.commands, &replies) {
            return self.refuse(prepare, No::Failed(failed));
        }
        replies.extend(validity.map(Validity::reply));
        replies::mark_if_large(&mut replies, self.keyspace.rules);
        applying.spend(&view);
        let grants = view.grants;
        let intent = Intent {
            age: prepare.age,
            coordinator: prepare.coordinator,
            deadline: prepare.deadline,
            since: self.head.time,
            at: applying.index,
            scope: prepare.scope.detached(),
            writes: view.writes,
            replies: unrecorded::stored(&replies, options),
            is_committed: false,
            is_long_for_feeds: !self.keyspace.queues.is_empty()
                && (prepare.is_long() || self.takes_long(&prepare.commands)),
        };
        self.keyspace.grants = grants;
        self.note_script_time(options, applying.time);
        self.store(prepare.attempt, intent);
        self.keyspace.stage(prepare.attempt, &prepare.commands, changes);
        let rules = self.keyspace.rules;
        self.keyspace
            .interest
            .notices
            .prepared(prepare.attempt, published, rules);
        Response::Vote(Vote::Yes(replies))
    }

    /// Whether an attempt with these conditions may be prepared.
    fn may_prepare(&self, conditions: &[Condition]) -> bool {
        mutant::is(Mutant::ConditionsIgnoredAtPrepare) || self.hold(conditions)
    }

    /// Stores the intent of a prepared attempt, and locks its keys.
    fn store(&mut self, attempt: AttemptId, intent: Intent) {
        if mutant::is(Mutant::IntentsAppliedAtPrepare) {
            self.write(intent.writes.clone(), intent.at);
        }
        self.keyspace.queues.prepare(attempt);
        self.head.locks.lock(&intent.scope, attempt);
        self.head.prepared.insert(attempt, intent);
    }
}
