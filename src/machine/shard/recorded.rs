//! The entries of a shard's reply table. A reply may have millions of elements, which the node's own thread must neither copy nor free.

use std::ops::Deref;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::Shard;
use crate::keyspace::Garbage;
use crate::request::{Body, Refusal, Request, Response, Ticket};
use crate::sessions::Record;
use crate::{Command, Rules, Touches};
use quorate_base::slot::slot_of;
use quorate_base::{Mutant, RequestId, RetryReason, mutant, only_group_of};

/// Smaller replies have at most some thousand elements.
const SHARED_BYTES_MIN: usize = 256 << 10;

/// The state of a request in the reply table.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Answered {
    Done(Recorded),
    Parked(Ticket),
}

/// A response, and the slot of its request. Encoded as the response alone.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Recorded {
    held: ResponseStorage,
    /// See [`Record::slot`].
    slot: Option<u16>,
}

#[derive(Debug, Clone, PartialEq)]
enum ResponseStorage {
    Own(Response),
    /// A large one, which copies of the state share. With its weight, which takes long to find out.
    Shared(Arc<Response>, usize),
}

impl From<Response> for Recorded {
    fn from(response: Response) -> Recorded {
        let held = match response.replies_weight() {
            weight @ SHARED_BYTES_MIN.. => ResponseStorage::Shared(Arc::new(response), weight),
            _ => ResponseStorage::Own(response),
        };
        Recorded { held, slot: None }
    }
}

impl Record for Answered {
    fn weight(&self) -> usize {
        let Answered::Done(recorded) = self else { return 0 };
        match &recorded.held {
            ResponseStorage::Own(response) => response.replies_weight(),
            ResponseStorage::Shared(_, weight) => *weight,
        }
    }

    fn slot(&self) -> Option<u16> {
        match self {
            Answered::Done(recorded) => recorded.slot,
            Answered::Parked(_) => None,
        }
    }

    fn in_slot(self, slot: Option<u16>) -> Answered {
        match self {
            Answered::Done(recorded) => Answered::Done(Recorded { slot, ..recorded }),
            parked @ Answered::Parked(_) => parked,
        }
    }
}

impl Deref for Recorded {
    type Target = Response;

    fn deref(&self) -> &Response {
        match &self.held {
            ResponseStorage::Own(response) => response,
            ResponseStorage::Shared(response, _) => response,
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

/// The slot of the commands' keys, if they have keys in one slot and nothing else.
fn only_slot(commands: &[Command]) -> Option<u16> {
    let mut only = None;
    for command in commands {
        let Touches::Keys(keys) = command.touches() else {
            return None;
        };
        for slot in keys.iter().map(|key| slot_of(key)) {
            if *only.get_or_insert(slot) != slot {
                return None;
            }
        }
    }
    only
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

    /// The refusal for a request that can't wait any longer. `why` promises that no copy of it will run. For a client's number, only the
    /// shard that has the keys can promise that, since another gateway may have sent a copy there.
    pub(super) fn give_up(&self, request: &Request, why: Refusal) -> Refusal {
        let is_of_client = request.id.is_some_and(|id| only_group_of(id.session).is_none());
        let is_moved = matches!(&request.body, Body::Run { commands, terms, .. } if self.is_moved(commands, &terms.conditions, false));
        let applies = self.keyspace.rules >= Rules::OWNERS_GIVE_UP && !mutant::is(Mutant::FormerShardGivesUp);
        if is_of_client && is_moved && applies {
            Refusal::Again(RetryReason::Moved)
        } else {
            why
        }
    }

    pub(crate) fn remember(&mut self, id: Option<RequestId>, response: &Response) {
        if id.is_some() {
            self.keep(id, &[], response.clone());
        }
    }

    /// Records the response to a request that has run these commands.
    pub(super) fn keep(&mut self, id: Option<RequestId>, commands: &[Command], response: Response) {
        if mutant::is(Mutant::RefusalsNotRemembered) && !matches!(response, Response::Replies(_)) {
            return;
        }
        match id {
            // The request comes again under the same number, here or at another shard.
            Some(id)
                if matches!(response, Response::Refused(Refusal::Again(_)))
                    && only_group_of(id.session).is_none() =>
            {
                self.head.sessions.forget(id);
            }
            Some(id) => {
                let travels =
                    only_group_of(id.session).is_none() && self.keyspace.rules >= Rules::LASTING_SESSIONS;
                self.record(id, travels.then(|| only_slot(commands)).flatten(), response);
            }
            None => {}
        }
    }

    pub(super) fn record(&mut self, id: RequestId, slot: Option<u16>, response: Response) {
        let recorded = Recorded {
            slot,
            ..Recorded::from(response)
        };
        if let ResponseStorage::Shared(response, _) = &recorded.held {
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
