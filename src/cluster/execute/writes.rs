//! Sends writes that need only one shard to its leader.

use std::collections::BTreeMap;

use super::{Number, Ran, ShardOutcome, WriteOptions, work_of};
use crate::node::Node;
use crate::rpc::caller::ABANDONED;
use crate::rpc::errors::{busy, refused, unexpected};
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::router::RouteError;
use crate::tracking;
use quorate_base::{Error, GroupId, Mutant, Result, mutant};
use quorate_machine::{Body, Refusal, Request, Response};
use quorate_txn::Work;

impl Node {
    pub(super) async fn write_only(&self, mut work: BTreeMap<u16, Work>, asked: WriteOptions) -> Result<Ran> {
        let Some((shard, work)) = work.pop_first() else {
            return Ok(Ran::Replies(BTreeMap::new()));
        };
        Ok(match self.write_one(shard, work, asked).await? {
            ShardOutcome::Replies(replies, _) => Ran::Replies(BTreeMap::from([(shard, replies)])),
            ShardOutcome::Conflict => Ran::Conflict,
            ShardOutcome::Failed(failed) => Ran::Failed(shard, failed),
            ShardOutcome::Moved(_) => return Err(Error::moved()),
        })
    }

    pub(crate) async fn write_one(
        &self,
        shard: u16,
        work: Work,
        asked: WriteOptions,
    ) -> Result<ShardOutcome> {
        let group = GroupId::Shard(shard);
        let number = self.number(asked.id, group);
        self.router().writers().note_sent(group, work.commands.len());
        let written = tracking::writes(std::iter::once((group, &work.commands[..])));
        let timeout = self.request_timeout() + asked.more;
        let ask = PeerRequest::Propose(Request {
            id: number.sent_id(),
            below: number.below(),
            deadline: self.now() + timeout.as_millis() as u64,
            body: Body::Run {
                commands: work.commands,
                conditions: work.conditions,
                mode: asked.mode,
            },
        });
        let replied = match self.router().ask(group, &ask, asked.deadline).await {
            // If the client has numbered the request, an earlier copy may have been executed or may still arrive.
            Err(RouteError::NoRoom(why)) if asked.id.is_some() => {
                let withdrawn = Box::pin(self.withdraw(group, &number, asked.deadline)).await;
                withdrawn.ok_or_else(|| Error::disk_full(&why))?
            }
            Err(RouteError::Unknown(_)) if number.is_withdrawn() => {
                let withdrawn = Box::pin(self.withdraw(group, &number, asked.deadline)).await;
                withdrawn.ok_or_else(|| Error::Aborted(ABANDONED.into()))?
            }
            replied => replied,
        };
        match replied {
            Ok(PeerReply::Response(Response::Replies(replies))) => {
                tracking::wrote(number.id(), written);
                Ok(ShardOutcome::Replies(replies, work_of(ask)))
            }
            Ok(PeerReply::Response(Response::Conflict)) => Ok(ShardOutcome::Conflict),
            Ok(PeerReply::Response(Response::Failed(failed))) => {
                failed.of_command().map(ShardOutcome::Failed)
            }
            Ok(PeerReply::Response(Response::Refused(Refusal::Moved))) => {
                Ok(ShardOutcome::Moved(work_of(ask)))
            }
            Ok(PeerReply::Response(Response::Refused(refusal))) => Err(refused(refusal, number.id())),
            Ok(other) => Err(self.unknown(group, number, unexpected(&other).to_string())),
            Err(RouteError::NoRoom(why)) => Err(Error::disk_full(&why)),
            Err(RouteError::NotDone(why)) => Err(Error::Unavailable(why)),
            Err(RouteError::Busy) => Err(busy()),
            Err(RouteError::Unknown(why)) => Err(self.unknown(group, number, why)),
        }
    }

    /// The error for a request with an unknown outcome, which is settled in the background.
    fn unknown(&self, group: GroupId, number: Number, why: String) -> Error {
        if mutant::is(Mutant::UnknownToldAsRefused) {
            return Error::Unavailable(why);
        }
        let id = number.id();
        if !number.is_left_open() {
            self.settle(group, number, Body::Withdraw);
        }
        Error::Unknown { id, why }
    }
}
