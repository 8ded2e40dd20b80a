//! The errors that clients get for refusals and unexpected answers.

use super::messages::PeerReply;
use crate::base::{Error, RequestId};
use crate::machine::Refusal;

pub fn busy() -> Error {
    Error::Retry("too many requests wait".into())
}

pub fn refused(refusal: Refusal, id: RequestId) -> Error {
    match refusal {
        Refusal::Deadline => {
            Error::Retry("a transaction held a key too long, or this request number was given up".into())
        }
        Refusal::Full => Error::Retry("a shard has too much to do".into()),
        Refusal::Finished => Error::Unknown {
            id,
            why: "the request number was finished before".into(),
        },
        Refusal::Moved => Error::moved(),
        Refusal::Misdirected => Error::Stopped("a request reached the wrong kind of group".into()),
    }
}

pub fn unexpected(reply: &PeerReply) -> Error {
    Error::Stopped(format!("unexpected answer {reply:?}"))
}
