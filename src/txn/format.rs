//! How transactions and their answers are encoded between nodes. Released nodes decode these bytes, so they must not change.
//! The types here mirror the working ones, which are thereby free to change (`machine/format/mod.rs`).

use std::borrow::Cow;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{Answer, Part, Txn};
use quorate_base::{GroupId, Millis, Reply, RetryReason, TxnId, converted_to, encoded_as};
use quorate_machine::{Command, Failed, Member, RetryReasonFormat, Scope, Terms};

#[derive(Serialize, Deserialize)]
#[serde(remote = "Txn")]
struct TxnFormat {
    id: TxnId,
    below: u64,
    started: Millis,
    deadline: Millis,
    parts: Vec<Part>,
    strict: bool,
    /// Not encoded here: `PeerRequest::BeginBatch` carries it beside the transaction.
    #[serde(skip)]
    members: Vec<Member>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Part")]
struct PartFormat {
    shard: GroupId,
    scope: Scope,
    terms: Terms,
    commands: Arc<[Command]>,
}

encoded_as!(Txn: TxnFormat, Part: PartFormat);

#[derive(Serialize, Deserialize)]
enum AnswerFormat<'a> {
    Committed(Cow<'a, [(GroupId, Vec<Reply>)]>),
    Conflict,
    Failed(GroupId, Cow<'a, Failed>),
    Aborted(Cow<'a, str>),
    Moved,
    /// For the reasons other than `Moved`, which shards give since rules 6.
    Again(#[serde(with = "RetryReasonFormat")] RetryReason),
}

impl<'a> From<&'a Answer> for AnswerFormat<'a> {
    fn from(answer: &'a Answer) -> Self {
        match answer {
            Answer::Committed(replies) => AnswerFormat::Committed(Cow::Borrowed(replies)),
            Answer::Conflict => AnswerFormat::Conflict,
            Answer::Failed(shard, failed) => AnswerFormat::Failed(*shard, Cow::Borrowed(failed)),
            Answer::Aborted(why) => AnswerFormat::Aborted(Cow::Borrowed(why)),
            Answer::Again(RetryReason::Moved) => AnswerFormat::Moved,
            Answer::Again(reason) => AnswerFormat::Again(*reason),
        }
    }
}

impl From<AnswerFormat<'_>> for Answer {
    fn from(format: AnswerFormat<'_>) -> Answer {
        match format {
            AnswerFormat::Committed(replies) => Answer::Committed(replies.into_owned()),
            AnswerFormat::Conflict => Answer::Conflict,
            AnswerFormat::Failed(shard, failed) => Answer::Failed(shard, failed.into_owned()),
            AnswerFormat::Aborted(why) => Answer::Aborted(why.into_owned()),
            AnswerFormat::Moved => Answer::Again(RetryReason::Moved),
            AnswerFormat::Again(reason) => Answer::Again(reason),
        }
    }
}

converted_to!(Answer: AnswerFormat<'_>);
