//! The second phase of two-phase commit at a participant: commits or aborts attempts, answers inquiries about them, and remembers how
//! they ended.

use serde::{Deserialize, Serialize};

use super::{Applying, Intent, Shard};
use crate::Writes;
use crate::locks::Scope;
use crate::request::{Finish, No, Response, Vote};
use quorate_base::{AttemptId, GroupId, Millis, Mutant, Reply, mutant};

/// The vote of a committed attempt. It is kept until the coordinator's log has the decision, because an inquiry may ask for it again.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct KeptVote {
    pub(crate) coordinator: GroupId,
    pub(crate) replies: Vec<Reply>,
}

impl Shard {
    /// The committed attempts whose votes are still kept, with their coordinators.
    pub fn kept(&self) -> impl Iterator<Item = (AttemptId, GroupId)> + '_ {
        self.head
            .kept
            .iter()
            .map(|(&attempt, kept)| (attempt, kept.coordinator))
    }

    /// The replies of the vote for an attempt that is prepared or committed here, as long as that is remembered.
    #[must_use]
    pub fn stored_vote(&self, attempt: AttemptId) -> Option<&[Reply]> {
        let prepared = self.head.prepared.get(&attempt).map(|intent| &intent.replies[..]);
        prepared
            .or_else(|| Some(&self.head.kept.get(&attempt)?.replies))
            // The coordinator's log has the decision together with the replies, so these are not used.
            .or_else(|| (self.head.finished.get(attempt) == Some(true)).then_some(&[]))
    }

    /// Votes yes if the attempt is prepared or committed here. Otherwise votes no, and refuses the attempt from now on.
    pub(crate) fn inquire(
        &mut self,
        attempt: AttemptId,
        deadline: Millis,
        applying: &mut Applying,
    ) -> Response {
        if let Some(replies) = self.stored_vote(attempt) {
            return Response::Vote(Vote::Yes(replies.to_vec()));
        }
        // The prepare may still be on its way. The asker aborts on this no, so that prepare must never get a yes.
        if self.head.finished.get(attempt).is_none() {
            self.rule_out(attempt, deadline);
        }
        self.refuse_parked(attempt, applying);
        Response::Vote(Vote::No(No::Late))
    }

    /// Answers a parked prepare of the attempt with no.
    fn refuse_parked(&mut self, attempt: AttemptId, applying: &mut Applying) {
        if let Some(ticket) = self.head.parked.of_attempt(attempt)
            && let Some(parked) = self.unpark(ticket)
        {
            let late = Response::Vote(Vote::No(No::Late));
            parked.answer(ticket, &late, &mut applying.out);
        }
    }

    /// Refuses an attempt from now on.
    fn rule_out(&mut self, attempt: AttemptId, deadline: Millis) {
        if mutant::is(Mutant::InquiryRefusesNothing) {
            return;
        }
        self.remember_finished(attempt, deadline, false);
    }

    /// Commits or aborts an attempt.
    pub(crate) fn finish(&mut self, finish: Finish, applying: &mut Applying) {
        let Finish {
            attempt,
            commit,
            deadline,
        } = finish;
        let Some(intent) = self.head.prepared.remove(&attempt) else {
            return self.finish_unprepared(finish, applying);
        };
        self.remember_finished(attempt, deadline, commit);
        self.keyspace.interest.notices.decided(attempt, commit);
        if commit {
            self.commit(attempt, intent, applying);
        } else {
            self.abort(attempt, intent, applying);
        }
    }

    /// Applies the writes of a prepared attempt, keeps its vote, and unlocks its keys.
    fn commit(&mut self, attempt: AttemptId, intent: Intent, applying: &mut Applying) {
        let version = self.version_for(&intent, applying);
        self.write_for((attempt, intent.since), intent.writes, version, applying);
        let kept = KeptVote {
            coordinator: intent.coordinator,
            replies: intent.replies,
        };
        self.keep_vote(attempt, kept);
        self.unlock(attempt, &intent.scope, applying);
    }

    /// Drops the writes of a prepared attempt, and unlocks its keys.
    fn abort(&mut self, attempt: AttemptId, intent: Intent, applying: &mut Applying) {
        if mutant::is(Mutant::AbortAppliesIntent) {
            self.write_for((attempt, intent.since), intent.writes, applying.version, applying);
        }
        self.keyspace.queues.abort(attempt);
        if mutant::is(Mutant::AbortKeepsLocks) {
            return;
        }
        self.unlock(attempt, &intent.scope, applying);
    }

    /// Applies an attempt's buffered writes. `prepared` is the attempt with the time of its prepare.
    fn write_for(
        &mut self,
        prepared: (AttemptId, Millis),
        writes: Writes,
        version: u64,
        applying: &Applying,
    ) {
        let (attempt, _) = prepared;
        self.keyspace.interest.tracked.by(Some(attempt.txn));
        self.keyspace.open.is_captured = self.keyspace.queues.has_staged(attempt);
        self.write_as(writes, version, applying.version);
        self.keyspace.end_transaction(Some(prepared), None);
    }

    fn keep_vote(&mut self, attempt: AttemptId, kept: KeptVote) {
        if mutant::is(Mutant::VoteForgottenAtCommit) {
            return;
        }
        self.head.kept.insert(attempt, kept);
    }

    /// Unlocks the keys of an attempt, and runs the requests that waited for them.
    fn unlock(&mut self, attempt: AttemptId, scope: &Scope, applying: &mut Applying) {
        let woken = self.head.locks.unlock(scope, attempt);
        self.wake(&woken, applying);
    }

    /// Commits or aborts an attempt that isn't prepared here, or not any more.
    fn finish_unprepared(&mut self, finish: Finish, applying: &mut Applying) {
        let Finish {
            attempt,
            commit,
            deadline,
        } = finish;
        // A commit needs a prepared attempt or one that was committed before. Otherwise a part of the transaction would be lost.
        let before = self.head.finished.get(attempt) == Some(true) || self.head.kept.contains_key(&attempt);
        assert!(
            !commit || before || self.head.time > deadline,
            "commit of {attempt}, which did not prepare here or was aborted"
        );
        if stays_committed(before) {
            return;
        }
        // An abort can overtake its prepare, which would then lock keys for an attempt that is over.
        self.remember_finished(attempt, deadline, commit);
        self.refuse_parked(attempt, applying);
    }

    /// Remembers how an attempt ended until its deadline. After that, prepares of it are refused as late.
    pub(crate) fn remember_finished(&mut self, attempt: AttemptId, deadline: Millis, committed: bool) {
        if deadline >= self.head.time {
            self.head.finished.insert(attempt, deadline, committed);
        }
    }

    /// Forgets the votes of committed attempts.
    pub(crate) fn forget_kept(&mut self, attempts: &[AttemptId]) {
        for attempt in attempts {
            self.head.kept.remove(attempt);
        }
    }

    /// Forgets attempts whose deadline has passed.
    pub(crate) fn forget_finished(&mut self) {
        let gone = self.head.finished.forget_before(self.head.time);
        if mutant::is(Mutant::VoteForgottenAtDeadline) {
            self.forget_kept(&gone);
        }
    }
}

/// Whether a further commit or abort of an attempt has no effect, because it was committed `before`.
///
/// An abort may follow a commit: this shard asks for the decision, and receives the commit as a `Finish`. Meanwhile the coordinator
/// forgets its record, and answers the question with "abort", which is meant for prepared attempts only.
fn stays_committed(before: bool) -> bool {
    !mutant::is(Mutant::AbortAfterCommit) && before
}
