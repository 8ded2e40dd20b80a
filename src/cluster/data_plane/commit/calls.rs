//! Answers what gateways and participants ask of a coordinator's leader.

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::driver::{Driver, Report, send};
use super::drivers::DriverCall;
use crate::rpc::messages::{Failure, PeerReply};
use quorate_base::bounds::TXNS_ACTIVE_MAX;
use quorate_base::limits::RESERVED_MS_MAX;
use quorate_base::{AttemptId, Millis, TxnId, fail_point};
use quorate_machine::{Body, Decide, Decision, Request, Response};
use quorate_txn::{Answer, Effect, Query, Txn};

impl Driver {
    pub(super) fn call(&mut self, call: DriverCall) {
        let leader = self.group.leader().0.filter(|_| self.leading.is_none());
        let not_leader = PeerReply::Failed(Failure::NotLeader(leader));
        match call {
            DriverCall::Begin { answer, .. }
            | DriverCall::Reserve { answer, .. }
            | DriverCall::Query { answer, .. }
            | DriverCall::Inspect { answer, .. }
            | DriverCall::Settle { answer, .. }
                if self.leading.is_none() =>
            {
                send(answer, not_leader);
            }
            DriverCall::Begin { txn, answer } => self.begin(*txn, answer),
            DriverCall::Reserve { ms, answer } => self.reserve(ms, answer),
            DriverCall::Query {
                attempt,
                deadline,
                answer,
            } => self.query(attempt, deadline, answer),
            DriverCall::Inspect { only, answer } => self.inspect(only, answer),
            DriverCall::Settle { txn, now, answer } => self.settle(txn, now, answer),
        }
    }

    fn begin(&mut self, txn: Txn, answer: oneshot::Sender<PeerReply>) {
        let recorded = self.recorded(txn.id);
        let now = self.now();
        let Some(leading) = &mut self.leading else { return };
        let (id, is_new) = (txn.id, !leading.coordinator.is_active(txn.id));
        // A retry must not run the transaction again. It gets the recorded outcome, or waits with the first copy if that is still active.
        if is_new {
            match recorded {
                Some(Decision::Commit { participants, .. }) => {
                    return send(answer, PeerReply::Answer(Answer::Committed(participants)));
                }
                Some(Decision::Abort) => {
                    return send(
                        answer,
                        PeerReply::Answer(Answer::Aborted("recovery had aborted it".into())),
                    );
                }
                None if TXNS_ACTIVE_MAX.is_reached(leading.coordinator.active()) => {
                    return send(answer, PeerReply::Failed(Failure::Busy));
                }
                None => {}
            }
        }
        leading.waiters.entry(txn.id).or_default().answers.push(answer);
        let effects = leading.coordinator.begin(txn, now);
        let prepares = effects
            .iter()
            .any(|effect| matches!(effect, Effect::Prepare { .. }));
        if is_new && !prepares {
            leading.queued.insert(id, Instant::now());
        }
        self.perform(effects);
        if prepares {
            fail_point!("txn-prepares-sent", |_| {
                crate::rpc::failpoints::die_after_delivery("txn-prepares-sent");
            });
        }
    }

    fn reserve(&mut self, ms: Millis, answer: oneshot::Sender<PeerReply>) {
        let now = self.now();
        let Some(leading) = &mut self.leading else { return };
        let effects = leading.coordinator.reserve(ms.min(RESERVED_MS_MAX), now);
        // The new reservation replaces the earlier one, so its caller has nothing left to wait for.
        if let Some(earlier) = leading.reserving.replace(answer) {
            send(earlier, PeerReply::Reserved);
        }
        self.perform(effects);
    }

    /// The decision in the log. If the log only shows the transaction as staged, this leader may still know that it
    /// is committed.
    pub(super) fn recorded(&self, txn: TxnId) -> Option<Decision> {
        let committed = || self.leading.as_ref()?.coordinator.commit(txn);
        self.group
            .peek(|machine| machine.as_coordinator()?.decision(txn).cloned())
            .or_else(committed)
    }

    /// Answers a participant that has prepared an attempt and asks for the outcome. If none is recorded, an abort is
    /// logged before the answer, so that the answer is final.
    fn query(&self, attempt: AttemptId, deadline: Millis, answer: oneshot::Sender<PeerReply>) {
        let Some(leading) = &self.leading else { return };
        // Committed, but its messages are still being delivered. If the participant unlocked now, later messages could overtake them.
        if leading.unpublished.is_under_way(attempt) {
            return send(answer, PeerReply::Decision(None));
        }
        if let Some(decision) = self.recorded(attempt.txn) {
            return send(answer, PeerReply::Decision(Some(decision)));
        }
        match leading.coordinator.query(attempt) {
            Query::Pending => send(answer, PeerReply::Decision(None)),
            Query::Abort => send(answer, PeerReply::Decision(Some(Decision::Abort))),
            Query::Unknown => {
                let decide = Box::new(Decide {
                    txn: attempt.txn,
                    deadline,
                    decision: Decision::Abort,
                    refused: None,
                    acknowledged: false,
                });
                let request = Request::anonymous(Body::Decide(decide));
                let (group, reports, term) = (self.group.clone(), self.reports.clone(), self.term());
                quorate_host::spawn(async move {
                    let told = match group.propose(request).await {
                        Ok(Response::Decision(decision)) => PeerReply::Decision(Some(decision)),
                        // The log refuses to abort a staged attempt, since it may be committed. Its participants are asked first.
                        Ok(Response::Staged(staged)) => {
                            let _ = reports.send((term, Report::Undecided(staged))).await;
                            PeerReply::Decision(None)
                        }
                        Ok(_) => PeerReply::Decision(None),
                        Err(error) => PeerReply::Failed(error.into()),
                    };
                    send(answer, told);
                });
            }
        }
    }
}
