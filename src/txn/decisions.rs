//! Ends transactions: answers the client, logs the decision, and informs the participants.

use super::committing::Committing;
use super::coordinator::{Active, Answer, Coordinator, Effect, Phase};
use super::now::Now;
use quorate_base::{AttemptId, GroupId, Millis, TxnId};
use quorate_machine::{Decide, Decision, Finish, No};

impl Coordinator {
    pub(super) fn abort_attempt(&self, attempt: AttemptId) -> Vec<Effect> {
        let Some(active) = self.active.get(&attempt.txn) else {
            return Vec::new();
        };
        let shards = active.txn.parts.iter().map(|part| part.shard);
        abort_at(shards, attempt, active.txn.deadline)
    }

    fn abort_current(&self, txn: TxnId) -> Vec<Effect> {
        let Some(active) = self.active.get(&txn) else {
            return Vec::new();
        };
        let (term, number) = (self.term, active.number);
        self.abort_attempt(AttemptId { txn, term, number })
    }

    /// Lets the log decide on an attempt, because a participant that didn't vote yes may have committed it.
    pub(super) fn leave_to_log(&mut self, attempt: AttemptId) -> Vec<Effect> {
        let Some(active) = self.active.get_mut(&attempt.txn) else {
            return Vec::new();
        };
        active.phase = Phase::Deciding;
        vec![log_abort(active, Some(attempt))]
    }

    /// Ends a transaction whose current attempt a participant has refused.
    pub(super) fn end_refused(
        &mut self,
        attempt: AttemptId,
        shard: GroupId,
        why: No,
        now: Now,
    ) -> Vec<Effect> {
        if let Some(active) = self.active.get_mut(&attempt.txn) {
            active.refused = Some(attempt);
        }
        let mut effects = self.abort_attempt(attempt);
        effects.extend(match why {
            No::Condition => self.leave_aborted(attempt.txn, Answer::Conflict, now),
            No::Failed(failed) => self.leave_aborted(attempt.txn, Answer::Failed(shard, failed), now),
            No::Locked | No::Late => self.give_up(attempt.txn, "its keys stayed locked too long", now),
            No::Again(reason) => self.leave_for_retry(attempt, reason, now),
            No::Full => self.give_up(attempt.txn, "a shard has too many transactions under way", now),
        });
        effects
    }

    pub(super) fn give_up(&mut self, txn: TxnId, why: &str, now: Now) -> Vec<Effect> {
        self.leave_aborted(txn, Answer::Aborted(why.into()), now)
    }

    /// Answers that the transaction is aborted, and logs the abort. Without that record a staged attempt
    /// would be left for a later leader to resolve.
    pub(super) fn leave_aborted(&mut self, txn: TxnId, answer: Answer, now: Now) -> Vec<Effect> {
        let Some(active) = self.active.get(&txn) else {
            return Vec::new();
        };
        let abort = log_abort(active, active.refused);
        let mut effects = self.leave(txn, answer, now);
        effects.push(abort);
        effects
    }

    pub(super) fn leave(&mut self, txn: TxnId, answer: Answer, now: Now) -> Vec<Effect> {
        let mut effects = vec![Effect::Answer { txn, answer }];
        let Some(active) = self.active.remove(&txn) else {
            return effects;
        };
        let started = self.admission.leave(txn, &active.lanes);
        effects.extend(self.start_all(&started, now));
        effects
    }

    /// The log's decision. It is final, whatever this leader had intended.
    pub fn decided(&mut self, txn: TxnId, decision: &Decision, now: impl Into<Now>) -> Vec<Effect> {
        let now = now.into();
        let mut effects = Vec::new();
        let resolved = self.resolving.end(txn);
        self.retried.remove(&txn);
        match decision {
            // A copy of the request was committed in a batch, whose own transaction informs the participants.
            Decision::Commit {
                attempt,
                participants,
                ..
            } if attempt.txn != txn => {
                effects.extend(self.abort_current(txn));
                effects.extend(self.leave(txn, Answer::Committed(participants.clone()), now));
            }
            Decision::Commit {
                attempt,
                participants,
                deadline,
            } => {
                // Before `leave` starts the next transactions, so that they find the locks released.
                if self.committing.contains_key(&txn) {
                    effects.extend(self.note_record(txn));
                } else {
                    let shards = participants.iter().map(|(shard, _)| *shard);
                    let committing = Committing::recorded(*attempt, shards, *deadline);
                    effects.extend(self.tell(txn, committing, now));
                }
                effects.extend(self.leave(txn, Answer::Committed(participants.clone()), now));
            }
            Decision::Abort => {
                // The log also says Abort for a committed transaction whose record another leader wrote and
                // whose session has finished it.
                effects.extend(self.note_record(txn));
                effects.extend(self.abort_current(txn));
                if let Some(staged) = resolved {
                    effects.extend(abort_at(staged.participants, staged.attempt, staged.deadline));
                }
                effects.extend(self.leave(
                    txn,
                    Answer::Aborted("it took too long, or recovery had aborted it".into()),
                    now,
                ));
            }
        }
        effects
    }
}

/// Tells these participants that an attempt is aborted.
fn abort_at(shards: impl IntoIterator<Item = GroupId>, attempt: AttemptId, deadline: Millis) -> Vec<Effect> {
    let finish = Finish {
        attempt,
        commit: false,
        deadline,
    };
    let tell = |shard| Effect::Finish { shard, finish };
    shards.into_iter().map(tell).collect()
}

/// Asks the log to record that a transaction is aborted.
fn log_abort(active: &Active, refused: Option<AttemptId>) -> Effect {
    let decide = Box::new(Decide {
        txn: active.txn.id,
        deadline: active.txn.deadline,
        decision: Decision::Abort,
        refused,
        acknowledged: false,
    });
    let below = active.txn.below;
    Effect::Decide { decide, below }
}
