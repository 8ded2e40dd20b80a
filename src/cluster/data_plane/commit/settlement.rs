//! The coordinator's part in making an unknown outcome final, given the transaction's id (`cluster/data_plane/numbered/outcome.rs`).

use std::time::Duration;

use tokio::sync::{oneshot, watch};

use super::driver::{Driver, Report, send};
use crate::rpc::messages::PeerReply;
use quorate_base::{RequestId, TxnId};
use quorate_machine::{Body, Decision, Request, Response};
use quorate_raft::Group;

/// How long a coordinator's leader waits for the outcome of a staged transaction that it was asked to decide at
/// once.
const DECIDED: Duration = Duration::from_secs(1);

/// A request that settles an id. It leaves the watermark as it is, because only the session knows which of its
/// numbers are finished.
pub(crate) fn withdraw(id: RequestId) -> Request {
    let mut request = Request::anonymous(Body::Withdraw);
    request.id = Some(id);
    request
}

/// Waits until the replica here has applied the decision. Looking only now and then could miss it: a gateway
/// that is told "aborted" retries with a new number, which tells the group that the old one is finished, and
/// the record is dropped.
async fn decided(group: &Group, txn: TxnId, mut applied: watch::Receiver<u64>) -> Decision {
    loop {
        let known = group.peek(|machine| machine.as_coordinator()?.decision(txn).cloned());
        match known {
            Some(decision) => return decision,
            // The replica has stopped. The caller's timeout ends this wait.
            None if applied.changed().await.is_err() => std::future::pending().await,
            None => {}
        }
    }
}

impl Driver {
    pub(crate) fn inspect(&self, only: Option<TxnId>, answer: oneshot::Sender<PeerReply>) {
        let Some(leading) = &self.leading else { return };
        let listing = self
            .group
            .peek(|machine| Some(leading.coordinator.listed(machine.as_coordinator()?, only)));
        send(answer, PeerReply::Listing(listing.unwrap_or_default()));
    }

    /// Answers with the transaction's outcome, and logs an abort if it is neither decided nor staged. Without `now`, a transaction that is
    /// still running is left alone, so that asking for its status doesn't abort it.
    pub(crate) fn settle(&mut self, txn: TxnId, now: bool, answer: oneshot::Sender<PeerReply>) {
        if now && let Some(leading) = &mut self.leading {
            leading.abandon(txn);
        }
        let Some(leading) = &self.leading else { return };
        if let Some(decision) = self.recorded(txn) {
            return send(answer, PeerReply::Decision(Some(decision)));
        }
        if !now && leading.coordinator.is_running(txn) {
            return send(answer, PeerReply::Decision(None));
        }
        let (group, reports, term) = (self.group.clone(), self.reports.clone(), self.term());
        let applied = group.watch_applied();
        quorate_host::spawn(async move {
            let reply = match group.propose(withdraw(txn)).await {
                Ok(Response::Decision(decision)) => {
                    if decision == Decision::Abort {
                        // Answers clients whose transaction is still queued here.
                        let _ = reports.send((term, Report::Decided(txn, Decision::Abort))).await;
                    }
                    PeerReply::Decision(Some(decision))
                }
                // It may be committed already, so only its participants' votes can decide it.
                Ok(Response::Staged(staged)) => {
                    let decided = if now {
                        let _ = reports.send((term, Report::Undecided(staged.clone()))).await;
                        tokio::time::timeout(DECIDED, decided(&group, txn, applied))
                            .await
                            .ok()
                    } else {
                        None
                    };
                    decided.map_or(PeerReply::Response(Response::Staged(staged)), |decision| {
                        PeerReply::Decision(Some(decision))
                    })
                }
                Ok(other) => PeerReply::Response(other),
                Err(error) => PeerReply::Failed(error.into()),
            };
            send(answer, reply);
        });
    }
}
