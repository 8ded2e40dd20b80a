//! The entries of a shard's reply table. A reply may have millions of elements, which the node's own thread must neither copy nor free.

use std::ops::Deref;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::Shard;
use crate::keyspace::Garbage;
use crate::request::{Body, Refusal, Request, Response, Ticket};
use crate::sessions::Record;
use quorate_base::{Mutant, RequestId, gateway_of, mutant};

/// Smaller replies have at most some thousand elements.
const SHARED_BYTES_MIN: usize = 256 << 10;

/// The state of a request in the reply table.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Answered {
    Done(Recorded),
    Parked(Ticket),
}

/// A response, which copies of the state share if it is large. Encoded as the response alone.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Recorded {
    Own(Response),
    /// With its weight, which takes long to find out.
    Shared(Arc<Response>, usize),
}

impl From<Response> for Recorded {
    fn from(response: Response) -> Recorded {
        match response.replies_weight() {
            weight @ SHARED_BYTES_MIN.. => Recorded::Shared(Arc::new(response), weight),
            _ => Recorded::Own(response),
        }
    }
}

impl Record for Answered {
    fn weight(&self) -> usize {
        match self {
            Answered::Done(Recorded::Own(response)) => response.replies_weight(),
            Answered::Done(Recorded::Shared(_, weight)) => *weight,
            Answered::Parked(_) => 0,
        }
    }
}

impl Deref for Recorded {
    type Target = Response;

    fn deref(&self) -> &Response {
        match self {
            Recorded::Own(response) => response,
            Recorded::Shared(response, _) => response,
        }
    }
}

impl Serialize for Recorded {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Response::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for Recorded {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Response::deserialize(deserializer).map(Recorded::from)
    }
}

impl Shard {
    /// Whether the request may have been executed and forgotten with its session, so that it must neither run nor be told as refused. Must
    /// be called before `Sessions::look_up`, which creates the session.
    pub(super) fn is_forgotten(&self, request: &Request) -> bool {
        let (sessions, is_withdrawal) = (&self.head.sessions, matches!(request.body, Body::Withdraw));
        request.id.map_or(is_withdrawal, |id| {
            sessions.is_stray(id, request.deadline)
                || is_withdrawal && sessions.may_have_dropped(id.session, self.keyspace.rules)
        })
    }

    pub(crate) fn remember(&mut self, id: Option<RequestId>, response: &Response) {
        if id.is_some() {
            self.keep(id, response.clone());
        }
    }

    pub(super) fn keep(&mut self, id: Option<RequestId>, response: Response) {
        if mutant::is(Mutant::RefusalsNotRemembered) && !matches!(response, Response::Replies(_)) {
            return;
        }
        match id {
            // Another shard may execute the request under the same number.
            Some(id)
                if matches!(response, Response::Refused(Refusal::Moved))
                    && gateway_of(id.session).is_none() =>
            {
                self.head.sessions.forget(id);
            }
            Some(id) => self.record(id, response),
            None => {}
        }
    }

    pub(super) fn record(&mut self, id: RequestId, response: Response) {
        let recorded = Recorded::from(response);
        if let Recorded::Shared(response, _) = &recorded {
            self.large_replies.push(Arc::clone(response));
        }
        self.head.sessions.record(id, Answered::Done(recorded));
    }

    pub(crate) fn take_garbage(&mut self) -> Garbage {
        let mut garbage = self.keyspace.take_garbage();
        garbage.add_replies(
            self.large_replies
                .extract_if(.., |response| Arc::strong_count(response) == 1),
        );
        garbage
    }
}
