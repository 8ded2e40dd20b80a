//! Hands transactions over several shards to their coordinator.

use std::collections::BTreeMap;

use tokio::time::Instant;

use super::full_disks::refuse_for_room;
use super::{Number, Ran, WriteOptions};
use crate::node::Node;
use crate::rpc::errors::{busy, unexpected};
use crate::rpc::failpoints;
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::router::RouteError;
use crate::rpc::steps;
use crate::tracking;
use quorate_base::{Error, GroupId, Result};
use quorate_machine::{Mode, scope_of};
use quorate_txn::{Answer, Part, Txn, Work};

/// Maximum number of tries for a transaction that was aborted although its conditions held, for example by recovery.
const ABORT_TRIES: usize = 3;

impl Node {
    /// Commits a transaction over these shards, under a new number if it was aborted although its conditions held.
    pub(super) async fn transact(&self, work: &BTreeMap<u16, Work>, asked: WriteOptions) -> Result<Ran> {
        let mut tries = 0;
        loop {
            tries += 1;
            let coordinator = self.coordinator_of(asked.id.map(|(id, _)| id), work.keys().copied());
            let number = self.number(asked.id, coordinator);
            match self.transact_as(work, asked, coordinator, number).await {
                // If the client has numbered the request, the abort is final for that number, and the client needs a new one.
                Err(Error::Aborted(why))
                    if asked.id.is_none() && tries < ABORT_TRIES && Instant::now() < asked.deadline =>
                {
                    tracing::debug!("transaction is tried again: {why}");
                }
                ended => return ended,
            }
        }
    }

    /// Commits a transaction under a number for its coordinator.
    pub(super) async fn transact_as(
        &self,
        work: &BTreeMap<u16, Work>,
        asked: WriteOptions,
        coordinator: GroupId,
        number: Number,
    ) -> Result<Ran> {
        let (id, begun) = (number.id(), Instant::now());
        let answer = self.transact_once(work, asked, coordinator, number).await;
        let took = begun.elapsed();
        let outcome = self.node_state().outcomes.note(&answer, took);
        steps::transaction(id, coordinator, outcome, took);
        match answer? {
            Answer::Conflict => Ok(Ran::Conflict),
            Answer::Failed(GroupId::Shard(shard), failed) => Ok(Ran::Failed(shard, failed.of_command()?)),
            Answer::Failed(group, _) => Err(Error::Stopped(format!("{group} takes part in a transaction"))),
            Answer::Committed(parts) => {
                let of_shards = work
                    .iter()
                    .map(|(&shard, work)| (GroupId::Shard(shard), &work.commands[..]));
                tracking::wrote(id, tracking::writes(of_shards));
                let of_shard = |(group, replies)| match group {
                    GroupId::Shard(shard) => Some((shard, replies)),
                    GroupId::Coordinator(_) => None,
                };
                Ok(Ran::Replies(parts.into_iter().filter_map(of_shard).collect()))
            }
            Answer::Moved => Err(Error::moved()),
            Answer::Aborted(why) => {
                let mut groups = vec![coordinator];
                groups.extend(work.keys().copied().map(GroupId::Shard));
                Box::pin(self.ask_for_time(groups)).await;
                Err(Error::Aborted(why))
            }
        }
    }

    async fn transact_once(
        &self,
        work: &BTreeMap<u16, Work>,
        asked: WriteOptions,
        coordinator: GroupId,
        number: Number,
    ) -> Result<Answer> {
        let WriteOptions {
            id,
            mode,
            more,
            deadline,
        } = asked;
        let part = |(&shard, work): (&u16, &Work)| Part {
            shard: GroupId::Shard(shard),
            scope: scope_of(&work.commands, &work.conditions),
            conditions: work.conditions.clone(),
            commands: work.commands.clone(),
        };
        let timeout = self.txn_timeout() + more;
        let txn = Txn {
            id: number.id(),
            below: number.below(),
            started: self.now(),
            deadline: self.latest_time() + timeout.as_millis() as u64,
            parts: work.iter().map(part).collect(),
            strict: mode == Mode::Strict,
        };
        let txn_deadline = txn.deadline;
        if let Some(why) = self.router().no_room_for(work) {
            let decided = self.resolve(coordinator, number, txn_deadline, deadline, why.clone());
            return refuse_for_room(why, id.is_some(), decided).await;
        }
        let ask = PeerRequest::Begin(Box::new(txn));
        let limit = deadline.min(Instant::now() + timeout);
        failpoints::taken();
        failpoints::handed_over();
        let replied = self.router().ask_counting(coordinator, &ask, limit).await;
        failpoints::answered().await;
        match replied {
            // The client's number is still good, and leads the next try to the same coordinator, which knows of all copies.
            Ok((PeerReply::Answer(Answer::Moved), _)) if id.is_some() => Ok(Answer::Moved),
            Ok((PeerReply::Answer(answer), again)) => {
                // A refusal is final only if no other leader was asked. An earlier try, or a copy that the client has sent through
                // another node, may be committing, and its writes may be why the conditions of this one failed.
                if matches!(answer, Answer::Committed(_)) || !(again || id.is_some()) {
                    return Ok(answer);
                }
                let settled = self
                    .resolve(coordinator, number, txn_deadline, deadline, "asked again".into())
                    .await?;
                Ok(if matches!(settled, Answer::Committed(_)) {
                    settled
                } else {
                    answer
                })
            }
            Ok((other, _)) => {
                let why = unexpected(&other).to_string();
                self.resolve(coordinator, number, txn_deadline, deadline, why)
                    .await
            }
            Err(RouteError::Busy) => Err(busy()),
            Err(RouteError::NotDone(why) | RouteError::NoRoom(why)) => Err(Error::Unavailable(why)),
            Err(RouteError::Unknown(why)) => {
                self.resolve(coordinator, number, txn_deadline, deadline, why)
                    .await
            }
        }
    }
}
