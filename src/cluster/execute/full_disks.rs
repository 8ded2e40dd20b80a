//! Requests that are refused because a disk is full.

use tokio::time::Instant;

use super::Number;
use crate::node::Node;
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::router::RouteError;
use quorate_base::{Error, GroupId, Millis, Result};
use quorate_machine::{Body, Refusal, Request, Response};
use quorate_txn::Answer;

/// Returns the error for a transaction that the disks have no space for. If the client numbered it, an earlier copy
/// may have committed. Then `decided` has to settle the outcome first, and if that is a commit, it is returned
/// instead.
pub(crate) async fn refuse_for_room(
    why: String,
    own_number: bool,
    decided: impl Future<Output = Result<Answer>>,
) -> Result<Answer> {
    if own_number && let Answer::Committed(parts) = decided.await? {
        return Ok(Answer::Committed(parts));
    }
    Err(Error::disk_full(&why))
}

impl Node {
    /// The result of a request that a shard has refused for want of disk space. If the client numbered it, an earlier
    /// copy may have been executed or may still arrive. So the shard is asked for the outcome; if there is none, it
    /// refuses all copies from then on.
    ///
    /// # Errors
    /// Nothing happened.
    pub(crate) async fn withdraw(
        &self,
        why: String,
        group: GroupId,
        number: &Number,
        deadline: Instant,
    ) -> Result<std::result::Result<PeerReply, RouteError>> {
        let Number::Clients(id, below) = *number else {
            return Err(Error::disk_full(&why));
        };
        let request = PeerRequest::Propose(Request {
            id: Some(id),
            below,
            deadline: Millis::MAX,
            body: Body::Withdraw,
        });
        match self.router().ask(group, &request, deadline).await {
            Ok(PeerReply::Response(Response::Refused(Refusal::Deadline))) => Err(Error::disk_full(&why)),
            reply => Ok(reply.map_err(|e| RouteError::Unknown(e.to_string()))),
        }
    }
}
