//! Makes the outcome of an unanswered request final, by logging a *withdrawal* under its number. The log orders that against all copies of
//! the request: either one came first, and its recorded outcome is returned, or the group refuses them all from now on.

use std::time::Duration;

use tokio::time::Instant;

use super::number::Number;
use crate::rpc::caller::Callers;
use crate::rpc::errors::refused;
use crate::rpc::leader_calls::RouteError;
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::numbering::UNKNOWN_KEPT;
use crate::rpc::router::Router;
use quorate_base::{Error, GroupId, Millis, Result};
use quorate_machine::{Body, Decision, Refusal, Request, Response};
use quorate_txn::Answer;

/// Pause before the outcome of a staged transaction is looked up again.
const STAGED_PAUSE: Duration = Duration::from_millis(2);
const SETTLE_PAUSE: Duration = Duration::from_millis(50);

fn withdrawal(number: &Number) -> PeerRequest {
    PeerRequest::Propose(Request {
        id: Some(number.id()),
        below: number.below(),
        deadline: Millis::MAX,
        body: Body::Withdraw,
    })
}

pub(crate) struct Settler {
    pub router: Router,
}

impl Settler {
    /// Asks a shard for the outcome of a request. `None`: there is none, and the shard refuses all copies from now on.
    pub(crate) async fn withdraw(
        &self,
        group: GroupId,
        number: &Number,
        deadline: Instant,
    ) -> Option<std::result::Result<PeerReply, RouteError>> {
        let request = withdrawal(number);
        match self.router.ask(group, &request, deadline).await {
            // The withdrawal was not recorded, so the request may still run.
            Ok(PeerReply::Response(Response::Refused(Refusal::Full))) => {
                Some(Err(RouteError::Unknown(RouteError::Busy.to_string())))
            }
            // The refusal that a withdrawal records under the number. Every later copy gets it too.
            Ok(PeerReply::Response(Response::Refused(Refusal::Deadline))) => None,
            // Even a definite error is only about the withdrawal, and leaves the request in doubt.
            reply => Some(reply.map_err(|e| RouteError::Unknown(e.to_string()))),
        }
    }

    /// Finds the outcome of a transaction that got no answer: the recorded one, or an abort that is logged now.
    ///
    /// It proposes a withdrawal, not a decision to abort. For a number below the watermark, the log would confirm such a decision, although
    /// an earlier copy may have committed and its record been dropped since.
    pub(crate) async fn resolve(
        &self,
        callers: &Callers,
        coordinator: GroupId,
        number: Number,
        deadline: Instant,
        why: String,
    ) -> Result<Answer> {
        // The client has hung up to retry through another node. An abort would be final for its number, and fail that retry.
        if number.is_left_open(callers) {
            return Err(Error::Unknown { id: number.id(), why });
        }
        if number.is_withdrawn(callers) {
            // Stops the coordinator's prepares, which could overtake the client's next writes. The outcome comes from the log, below.
            let stop = PeerRequest::Settle {
                txn: number.id(),
                now: true,
            };
            let _ = Box::pin(self.router.ask(coordinator, &stop, deadline)).await;
        }
        let ask = withdrawal(&number);
        loop {
            match self.router.ask(coordinator, &ask, deadline).await {
                Ok(PeerReply::Response(Response::Decision(Decision::Commit { participants, .. }))) => {
                    return Ok(Answer::Committed(participants));
                }
                Ok(PeerReply::Response(Response::Decision(Decision::Abort))) => {
                    return Ok(Answer::Aborted(why));
                }
                Ok(PeerReply::Response(Response::Refused(Refusal::Finished))) => {
                    return Err(refused(Refusal::Finished, number.id()));
                }
                // A staged attempt or batch may already be committed, so it can't be withdrawn. This leader or the next will decide it.
                Ok(PeerReply::Response(Response::Staged(_) | Response::Refused(Refusal::Claimed)))
                    if Instant::now() + STAGED_PAUSE < deadline =>
                {
                    tokio::time::sleep(STAGED_PAUSE).await;
                }
                _ => {
                    let id = number.id();
                    self.settle(coordinator, number);
                    return Err(Error::Unknown { id, why });
                }
            }
        }
    }

    /// Called when the client gets an unknown outcome. Repeats the withdrawal in the background until the outcome is settled, so that the client
    /// can look it up by id. The number stays open meanwhile, so that the group remembers it.
    pub(crate) fn settle(&self, group: GroupId, number: Number) {
        let router = self.router.clone();
        quorate_host::spawn(async move {
            let kept = Instant::now() + UNKNOWN_KEPT;
            let ask = withdrawal(&number);
            while Instant::now() < kept
                && !matches!(router.ask(group, &ask, kept).await, Ok(PeerReply::Response(response))
                    if !matches!(response, Response::Refused(Refusal::Full | Refusal::Claimed) | Response::Staged(_)))
            {
                tokio::time::sleep(SETTLE_PAUSE).await;
            }
            tokio::time::sleep_until(kept).await;
            drop(number);
        });
    }
}
