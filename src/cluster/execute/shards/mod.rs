//! Requests whose commands run at their shards.

pub(crate) mod independent;
pub(crate) mod moved;
pub(crate) mod number;
pub(crate) mod plans;
pub(crate) mod reader;
pub(crate) mod records;
pub(crate) mod settler;
pub(crate) mod writer;

use std::collections::BTreeMap;

use crate::rpc::messages::PeerRequest;
use quorate_base::Reply;
use quorate_machine::{Body, Failed, Read, Request};
use quorate_txn::Work;

/// The result of a plan, with the shards' replies or the shard that failed.
pub(crate) enum Ran {
    Replies(BTreeMap<u16, Vec<Reply>>),
    Conflict,
    Failed(u16, Failed),
}

pub(crate) enum ShardOutcome {
    /// Also gives back what was asked, since independent commands may have been answered only in part.
    Replies(Vec<Reply>, Work),
    Conflict,
    Failed(Failed),
    /// Nothing was executed: the shard doesn't have all of the keys any more.
    Moved(Work),
}

/// Takes the commands and conditions back from a request.
pub(crate) fn work_of(request: PeerRequest) -> Work {
    match request {
        PeerRequest::Propose(Request {
            body: Body::Run {
                commands, conditions, ..
            },
            ..
        })
        | PeerRequest::Read(Read::Run {
            commands, conditions, ..
        }) => Work { commands, conditions },
        PeerRequest::Read(Read::Pipeline { commands, .. }) => Work {
            commands,
            conditions: Vec::new(),
        },
        _ => Work::default(),
    }
}
