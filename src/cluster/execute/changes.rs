//! Sends changes of the map and of the users to the first coordinator.

use tokio::time::Instant;

use super::Number;
use crate::node::Node;
use crate::rpc::errors::{busy, refused, unexpected};
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::router::RouteError;
use crate::upkeep::rules::HOME;
use quorate_base::{Error, Result};
use quorate_machine::{Body, Request, Response, Rules};

impl Node {
    /// Makes a change at most once.
    ///
    /// # Errors
    /// All but [`Error::Unknown`] mean that nothing was changed. During an upgrade from a release that doesn't record changes,
    /// [`Error::Unavailable`] may say that the change may still be made.
    pub(crate) async fn change(&self, body: Body) -> Result<Response> {
        let number = self.execution().numbering.begin(HOME);
        let is_recorded = self.agreed_rules() >= Rules::NUMBERED_CHANGES;
        let request = PeerRequest::Propose(Request {
            id: is_recorded.then_some(number.id),
            below: number.below,
            ..Request::anonymous(body)
        });
        let deadline = Instant::now() + self.request_timeout();
        match self.router().ask(HOME, &request, deadline).await {
            Ok(PeerReply::Response(Response::Refused(refusal))) => Err(refused(refusal, number.id)),
            Ok(PeerReply::Response(response)) => Ok(response),
            Ok(other) => Err(unexpected(&other)),
            Err(RouteError::Busy) => Err(busy()),
            Err(RouteError::NoRoom(why)) => Err(Error::disk_full(&why)),
            Err(RouteError::NotDone(why)) => Err(Error::Unavailable(why)),
            Err(RouteError::Unknown(why)) if is_recorded => {
                let id = number.id;
                self.settle(HOME, Number::Ours(number), Body::Withdraw);
                Err(Error::Unknown { id, why })
            }
            Err(RouteError::Unknown(why)) => Err(Error::Unavailable(format!(
                "{why}. The change may still take effect; it is safe to retry"
            ))),
        }
    }
}
