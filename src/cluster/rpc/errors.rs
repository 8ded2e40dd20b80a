//! The errors that clients get for refusals and unexpected answers.

use super::leader_calls::RouteError;
use super::messages::PeerReply;
use quorate_base::{Error, RequestId};
use quorate_machine::Refusal;

pub(crate) fn busy() -> Error {
    Error::Retry("too many requests are queued (backpressure)".into())
}

pub(crate) fn refused(refusal: Refusal, id: RequestId) -> Error {
    match refusal {
        Refusal::Deadline => {
            Error::Retry("a transaction held a key too long, or this request number was given up".into())
        }
        Refusal::Full | Refusal::Claimed => Error::Retry("a shard is overloaded (backpressure)".into()),
        Refusal::Finished => Error::Unknown {
            id,
            why: "the request number was finished before".into(),
        },
        Refusal::Again(reason) => Error::Again(reason),
        Refusal::Misdirected => Error::Stopped("a request reached the wrong kind of group".into()),
    }
}

pub(crate) fn unexpected(reply: &PeerReply) -> Error {
    Error::Stopped(format!("unexpected answer {reply:?}"))
}

/// The error for a read that got no answer. A read has no effect, so its outcome is never unknown.
pub(crate) fn not_read(error: RouteError) -> Error {
    match error {
        RouteError::Busy => busy(),
        RouteError::NotDone(why) | RouteError::NoRoom(why) | RouteError::Unknown(why) => {
            Error::Unavailable(why)
        }
    }
}
