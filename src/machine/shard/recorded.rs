//! The entries of a shard's reply table. A reply may have millions of elements, which the node's own thread must neither copy nor free.

use std::ops::Deref;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::Shard;
use crate::keyspace::Garbage;
use crate::request::{Response, Ticket};
use crate::sessions::Record;
use quorate_base::RequestId;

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
