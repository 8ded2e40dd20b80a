//! Transactions that a participant has refused because it doesn't have their keys any more. The gateway plans them again, for others:
//!
//! ```text
//!  Preparing ─no: moved─▶ abort the attempt, answer ─┬─ begin ─▶ Preparing (next attempt)
//!                                                    └─ nobody begins it again ─▶ log the abort
//! ```
//!
//! If the gateway has numbered the transaction, its next try has another number, and the abort is logged at once. A client's number stays
//! the same, and a logged abort would be final for it. So its refused attempt is kept instead. The next one replaces it in the log.

use super::coordinator::{Active, Answer, Coordinator, Effect};
use super::now::Now;
use quorate_base::{AttemptId, Millis, TxnId, gateway_of};
use quorate_machine::{Decide, Decision};

/// How long a gateway may take to begin a transaction again.
const KEPT_MS: Millis = 1000;

#[derive(Debug)]
pub(super) struct Moved {
    /// The last attempt, and the number of the first one since the transaction was known here. All of them are aborted.
    pub attempt: AttemptId,
    pub first: u32,
    deadline: Millis,
    below: u64,
    /// Steady time at which the abort is logged.
    until: Millis,
}

impl Moved {
    /// Whether this attempt is known to be aborted.
    pub(crate) fn includes(&self, attempt: AttemptId) -> bool {
        attempt.term == self.attempt.term
            && !AttemptId::precedes(attempt.number, self.first)
            && !AttemptId::precedes(self.attempt.number, attempt.number)
    }
}

impl Coordinator {
    /// Ends a transaction whose current attempt was refused because keys have moved.
    pub(super) fn leave_moved(&mut self, attempt: AttemptId, now: Now) -> Vec<Effect> {
        let txn = attempt.txn;
        let kept = |active: &Active| Moved {
            attempt,
            first: active.first,
            deadline: active.txn.deadline,
            below: active.txn.below,
            until: now.steady + KEPT_MS,
        };
        match self.active.get(&txn).map(kept) {
            Some(moved) if gateway_of(txn.session).is_none() => {
                self.moved.insert(txn, moved);
                self.leave(txn, Answer::Moved, now)
            }
            _ => self.leave_aborted(txn, Answer::Moved, now),
        }
    }

    /// Logs the aborts of transactions that no gateway has begun again.
    pub(super) fn forget_moved(&mut self, now: Now) -> Vec<Effect> {
        let gone = self.moved.iter().filter(|(_, moved)| now.steady >= moved.until);
        let gone: Vec<TxnId> = gone.map(|(&txn, _)| txn).collect();
        let abort = |moved: Moved| Effect::Decide {
            decide: Box::new(Decide {
                txn: moved.attempt.txn,
                deadline: moved.deadline,
                decision: Decision::Abort,
                refused: Some(moved.attempt),
                acknowledged: false,
            }),
            below: moved.below,
        };
        let gone = gone.iter().filter_map(|txn| self.moved.remove(txn));
        gone.map(abort).collect()
    }
}
