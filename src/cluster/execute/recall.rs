//! Retries of numbered requests that run at the gateway: they get the replies of the first run.
//!
//! ```text
//!  retry ─▶ recorded? ─yes─▶ the recorded replies; nothing runs
//!               └─no─▶ run ─┬─ done ──▶ commit under the number: the coordinator keeps its first record
//!                           └─ error ─▶ log an abort under the number ─ committed before? ─▶ the recorded replies
//! ```
//!
//! The check before the run avoids a second run, which would also publish its messages again. Correctness
//! depends on the commit alone, because another gateway may be running the same request and have no record of
//! it yet.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use tokio::time::Instant;

use super::{ShardOutcome, WriteOptions};
use crate::node::Node;
use crate::rpc::errors::{busy, unexpected};
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::router::RouteError;
use quorate_base::slot::slot_of;
use quorate_base::{Error, GroupId, Mutant, Reply, RequestId, Result, mutant};
use quorate_machine::map::ClusterMap;
use quorate_machine::{Command, Decision, Fate, Mode, Read, Seen};
use quorate_ring::Ring;
use quorate_txn::{Answer, Execution, Optimistic, Outcome, Plan, Work};

impl Node {
    /// The recorded outcome of an earlier copy of a numbered request; `None` if there is no record.
    ///
    /// # Errors
    /// [`Error::Aborted`] if the earlier copy was aborted, which is final; otherwise as for a read.
    pub(crate) async fn recall(
        &self,
        request: &Execution,
        keys: &[Bytes],
        deadline: Instant,
    ) -> Result<Option<Outcome>> {
        if mutant::is(Mutant::RecordsFollowKeys) {
            return Ok(None);
        }
        let Some((id, _)) = request.id else {
            return Ok(None);
        };
        let coordinator = self.coordinator_of(Some(id), std::iter::empty());
        let (seen, on_shard) = tokio::join!(
            self.status_in(coordinator, id, deadline),
            self.recall_from_shards(request, keys, deadline)
        );
        match seen? {
            Seen::Decision(Decision::Commit { participants, .. }) => {
                Ok(Some(self.recorded(&participants, keys.first())))
            }
            Seen::Decision(Decision::Abort) => Err(Error::Aborted(
                "the request was aborted under this number before: send it with a new one".into(),
            )),
            _ => on_shard,
        }
    }

    /// Looks for the record on the shards of `keys`, where older releases stored those of scripts that touched
    /// a single shard. The data directory may still contain such records.
    async fn recall_from_shards(
        &self,
        request: &Execution,
        keys: &[Bytes],
        deadline: Instant,
    ) -> Result<Option<Outcome>> {
        let Some((id, _)) = request.id else {
            return Ok(None);
        };
        let ring = self.ring();
        let shards: BTreeSet<u16> = keys.iter().map(|key| ring.shard_of(key)).collect();
        let looks = shards
            .into_iter()
            .map(|shard| async move { (shard, self.status_in(GroupId::Shard(shard), id, deadline).await) });
        for (shard, seen) in join_all(looks).await {
            if matches!(seen?, Seen::Nothing | Seen::Request(Fate::Unknown)) {
                continue;
            }
            // The shard knows the number, so it returns the recorded replies and runs nothing.
            let asked = WriteOptions {
                id: request.id,
                mode: Mode::Together,
                more: Duration::ZERO,
                deadline,
            };
            return match self.write_one(shard, Work::default(), asked).await? {
                ShardOutcome::Replies(replies, _) => Ok(Some(Outcome::Replies(Optimistic::replies(replies)))),
                ShardOutcome::Conflict => Err(Error::Aborted("its keys changed while it ran".into())),
                ShardOutcome::Failed(failed) => {
                    let failed = Optimistic::failed(&Optimistic::replies(vec![failed.reply]));
                    Ok(failed.map(|(at, reply)| Outcome::Failed(at, reply)))
                }
                // There is no record any more, so the request is run.
                ShardOutcome::Moved(_) => Err(Error::moved()),
            };
        }
        Ok(None)
    }

    async fn status_in(&self, group: GroupId, id: RequestId, deadline: Instant) -> Result<Seen> {
        match self
            .router()
            .ask(group, &PeerRequest::Read(Read::Status(id)), deadline)
            .await
        {
            Ok(PeerReply::Seen(seen)) => Ok(seen),
            Ok(other) => Err(unexpected(&other)),
            Err(RouteError::Busy) => Err(busy()),
            Err(RouteError::NotDone(why) | RouteError::NoRoom(why) | RouteError::Unknown(why)) => {
                Err(Error::Unavailable(why))
            }
        }
    }

    /// Extracts the replies from the record of a commit. They are those of the `first` key's shard at that time.
    fn recorded(&self, participants: &[(GroupId, Vec<Reply>)], first: Option<&Bytes>) -> Outcome {
        let of = |group: GroupId| {
            let of_group = participants.iter().find(|(other, _)| *other == group);
            of_group.and_then(|(_, replies)| replies.first().cloned())
        };
        let recalled = first.and_then(|key| self.record_with(key, |shard| of(GroupId::Shard(shard))));
        Outcome::Replies(Optimistic::replies(recalled.into_iter().collect()))
    }

    /// The record that was stored with this key: the reply `of` the shard that had it, which may have given it away since.
    fn record_with(&self, key: &Bytes, of: impl Fn(u16) -> Option<Reply>) -> Option<Reply> {
        let past = self.router().map().past();
        let slot = usize::from(slot_of(key));
        let earlier = past.iter().filter_map(|map| map.slots.owners.get(slot).copied());
        let shards: Vec<u16> = std::iter::once(self.ring().shard_of(key))
            .chain(earlier)
            .chain([self.first_ring().shard_of(key)])
            .collect();
        // Other replies of a transaction are rarely arrays.
        let is_record = |reply: &Reply| matches!(reply, Reply::Array(_));
        let record = shards.iter().find_map(|&shard| of(shard).filter(is_record));
        record.or_else(|| shards.iter().find_map(|&shard| of(shard)))
    }

    /// The replies to a numbered request. They may be those to an earlier copy, from before slots have moved.
    pub(super) fn recorded_replies(
        &self,
        request: &Execution,
        plan: &Plan,
        replies: &BTreeMap<u16, Vec<Reply>>,
    ) -> Vec<Reply> {
        if plan.fits(replies) {
            return plan.merge(replies);
        }
        if let Some(Command::RecordedReplies { key, .. }) = request.commands.first() {
            // The replies to the other commands aren't needed.
            let record = self.record_with(key, |shard| replies.get(&shard)?.first().cloned());
            return record.into_iter().collect();
        }
        let plan_by = |map: Arc<ClusterMap>| {
            let ring = Ring::from_map(self.first_ring(), &map.slots);
            let shard_of = |key: &[u8]| ring.shard_of(key);
            Plan::new(&request.commands, &request.conditions, ring.shards(), &shard_of)
        };
        let mut earlier = self.router().map().past().into_iter().filter_map(plan_by);
        let fitting = earlier.find(|earlier| earlier.fits(replies));
        fitting.as_ref().unwrap_or(plan).merge(replies)
    }

    /// The result of a request that could not be run. If the client has numbered it, another copy of it may
    /// have been committed, or may be soon. So an abort is logged under the number first; if it was committed,
    /// its recorded replies are the result. `record` is the key that the replies are stored with.
    pub(crate) async fn settle_failed(
        &self,
        request: &Execution,
        record: Option<&Bytes>,
        error: Error,
    ) -> Result<Outcome> {
        let Some((id, _)) = request.id else {
            return Err(error);
        };
        let coordinator = self.coordinator_of(Some(id), std::iter::empty());
        let number = self.number(request.id, coordinator);
        let ends = self.now() + self.txn_timeout().as_millis() as u64;
        let limit = Instant::now() + self.request_timeout();
        let settled = self.resolve(coordinator, number, ends, limit, error.to_string());
        match settled.await? {
            Answer::Committed(participants) => Ok(self.recorded(&participants, record)),
            _ => Err(error),
        }
    }
}
