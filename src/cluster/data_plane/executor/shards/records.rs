//! Finds the replies that are recorded under a job's number (idempotency key): for a retry, or for a forwarded job that got no answer.
//!
//! Correctness doesn't depend on looking before a run, since another gateway may be running a copy and have no record of it yet. The
//! coordinator refuses a commit under a number that has an outcome.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::number::Number;
use super::settler::Settler;
use super::writer::{Writer, by_shard};
use crate::data_plane::executor::context::Context;
use crate::data_plane::executor::planner::Planner;
use crate::data_plane::executor::time::ClusterTime;
use crate::data_plane::executor::time_limit::TimeLimit;
use crate::rpc::errors::{not_read, unexpected};
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::router::Router;
use crate::rpc::sent::Sent;
use quorate_base::slot::slot_of;
use quorate_base::{Error, GroupId, Millis, Mutant, Reply, RequestId, Result, Rollback, mutant};
use quorate_machine::map::ClusterMap;
use quorate_machine::{
    Body, Condition, Decision, Fate, Machine, Mode, Read, Refusal, Request, Response, Seen,
};
use quorate_ring::Ring;
use quorate_txn::{Answer, Execution, Job, Optimistic, Outcome, Plan};

pub(crate) struct Records {
    pub router: Router,
    pub planner: Arc<Planner>,
    pub time: Arc<ClusterTime>,
    pub settler: Arc<Settler>,
    pub writer: Arc<Writer>,
}

impl Records {
    /// The recorded outcome of an earlier copy of a numbered job; `None` if there is no record.
    ///
    /// # Errors
    /// [`Error::Aborted`] if the earlier copy was aborted, which is final; otherwise as for a read.
    pub(crate) async fn recall(&self, job: &Job, deadline: Instant) -> Result<Option<Outcome>> {
        let Some(number) = job.number.filter(|_| !mutant::is(Mutant::RecordsFollowKeys)) else {
            return Ok(None);
        };
        match self.status_in(number.coordinator, number.id, deadline).await? {
            Seen::Decision(Decision::Commit { participants, .. }) => {
                Ok(Some(self.recorded(&by_shard(participants), job)))
            }
            Seen::Decision(Decision::Abort) => Err(Error::RolledBack(Rollback::NumberAborted)),
            _ => Ok(None),
        }
    }

    async fn status_in(&self, group: GroupId, id: RequestId, deadline: Instant) -> Result<Seen> {
        match self
            .router
            .ask(group, &PeerRequest::Read(Read::Status(id)), deadline)
            .await
        {
            Ok(PeerReply::Seen(seen)) => Ok(seen),
            Ok(other) => Err(unexpected(&other)),
            Err(error) => Err(not_read(error)),
        }
    }

    /// Extracts the replies of a computed job from the record of its commit. A retry of `EXEC` may have other keys than the copy that
    /// was committed, and that copy had a plan if its keys were on one shard then.
    pub(crate) fn recorded(&self, replies: &BTreeMap<u16, Vec<Reply>>, job: &Job) -> Outcome {
        Outcome::Replies(match Plan::merge_by_layout(replies) {
            Some(merged) => one_per_command(merged, &job.request),
            None => Optimistic::replies(self.computed_record(replies, &job.request).into_iter().collect()),
        })
    }

    /// The reply in which a computed job has recorded all of its own.
    fn computed_record(&self, replies: &BTreeMap<u16, Vec<Reply>>, request: &Execution) -> Option<Reply> {
        let first = |shard| replies.get(&shard)?.first().cloned();
        let elsewhere = || replies.keys().find_map(|&shard| first(shard).filter(is_record));
        self.record_with(&Optimistic::record_key(&request.commands), first)
            .or_else(elsewhere)
    }

    /// The record that was stored with this key. Its slot may have moved since, so `of` is asked for the reply of each known owner.
    fn record_with(&self, key: &Bytes, of: impl Fn(u16) -> Option<Reply>) -> Option<Reply> {
        let past = self.router.map().past();
        let slot = usize::from(slot_of(key));
        let earlier = past.iter().filter_map(|map| map.slots.owners.get(slot).copied());
        let shards: Vec<u16> = std::iter::once(self.planner.ring().shard_of(key))
            .chain(earlier)
            .chain([self.planner.first_ring().shard_of(key)])
            .collect();
        let record = shards.iter().find_map(|&shard| of(shard).filter(is_record));
        record.or_else(|| shards.iter().find_map(|&shard| of(shard)))
    }

    /// The replies to a numbered request. They may be those to another copy, which was planned by an older or a newer map.
    pub(crate) async fn recorded_replies(
        &self,
        request: &Execution,
        plan: &Plan,
        replies: &BTreeMap<u16, Vec<Reply>>,
    ) -> Vec<Reply> {
        if let Some(merged) = Plan::merge_by_layout(replies) {
            return one_per_command(merged, request);
        }
        // A plan of such commands always records its layout (`txn/layout.rs`). There is none, so the copy that committed was computed.
        if plan.has_layout
            && !Plan::survives_moves(&request.commands)
            && let Some(Reply::Array(computed)) = self.computed_record(replies, request)
            && computed.len() == request.commands.len()
        {
            return computed;
        }
        // The record is that of a single shard, or was made under older rules.
        if plan.fits(replies) {
            return plan.merge(replies);
        }
        let plan_by = |map: Arc<ClusterMap>| {
            let ring = Ring::from_map(self.planner.first_ring(), &map.slots);
            let shard_of = |key: &[u8]| ring.shard_of(key);
            Plan::new(&request.commands, &request.conditions, ring.shards(), &shard_of)
        };
        let fitting = || {
            let maps = std::iter::once(self.router.map().get()).chain(self.router.map().past());
            maps.filter_map(plan_by).find(|other| other.fits(replies))
        };
        let (mut found, limit) = (fitting(), Instant::now() + self.planner.request_timeout());
        // The copy that committed may have been planned by a map that this node hasn't seen yet.
        if found.is_none() {
            Box::pin(self.router.look_for_map(limit)).await;
            found = fitting();
        }
        // A retry of `EXEC` may have other commands. The replies of a single shard need no plan, wherever its keys are now.
        let mut replied = replies.values().filter(|replies| !replies.is_empty());
        if let (None, Some(only), None) = (&found, replied.next(), replied.next()) {
            return one_per_command(only.clone(), request);
        }
        found.as_ref().unwrap_or(plan).merge(replies)
    }

    /// Returns the recorded outcome if a copy of the job has committed by the shortcut (`txn/route.rs`). Otherwise none ever will.
    ///
    /// It sends a run under the job's number, with a condition on its record key that never holds. Only the shard that has the key checks
    /// that, and then records the conflict under the number.
    ///
    /// # Errors
    /// [`Error::Unknown`].
    pub(crate) async fn close_shortcut(&self, context: &Context, job: &Job) -> Result<Option<Outcome>> {
        let Some(number) = job.number else { return Ok(None) };
        let key = Optimistic::record_key(&job.request.commands);
        let mut limit = TimeLimit::new(&self.planner, context);
        let deadline = limit.span(Duration::ZERO).deadline;
        let why = loop {
            let shard = self.planner.ring().shard_of(&key);
            self.writer
                .open_sessions
                .note(number.id.session, GroupId::Shard(shard));
            let mut response = self.probe(shard, &key, Some(number), deadline).await;
            if let Ok(Response::Refused(Refusal::Deadline)) = response {
                // A withdrawal names no key, so any shard records it. It moves with the slot only if this one has the slot still.
                response = self.probe(shard, &key, None, deadline).await;
            }
            match response {
                Ok(Response::Replies(replies)) => {
                    return Ok(Some(self.outcome_in(job, [(shard, replies)].into()).await));
                }
                Ok(Response::Conflict | Response::Failed(_)) => return Ok(None),
                Ok(Response::Refused(Refusal::Again(reason))) if limit.pause(reason).await => {}
                Ok(other) => break format!("shard {shard} has answered {other:?} about an earlier copy"),
                Err(why) => break why,
            }
        };
        Err(Error::Unknown { id: number.id, why })
    }

    /// Whether the gateway of a forwarded job has closed its shortcut, as when its client has hung up. Then a slow script needn't run.
    pub(crate) fn is_given_up(&self, job: &Job) -> bool {
        let Some(number) = job
            .number
            .filter(|number| job.is_guest() && !number.may_have_copies)
        else {
            return false;
        };
        let shard = self
            .planner
            .ring()
            .shard_of(&Optimistic::record_key(&job.request.commands));
        let is_refused = |machine: &Machine| {
            machine
                .as_shard()
                .is_some_and(|it| it.fate(number.id) == Fate::Refused)
        };
        self.router
            .live_replica(GroupId::Shard(shard))
            .is_some_and(|group| group.peek(is_refused))
    }

    async fn probe(
        &self,
        shard: u16,
        key: &Bytes,
        number: Option<quorate_txn::Number>,
        deadline: Instant,
    ) -> std::result::Result<Response, String> {
        let never = Condition::Pending {
            key: key.clone(),
            delivery: None,
        };
        let request = PeerRequest::Propose(Request {
            id: number.map(|number| number.id),
            below: number.map_or(0, |number| number.below),
            deadline: self.time.latest_time() + self.planner.request_timeout().as_millis() as Millis,
            body: Body::Run {
                commands: Vec::new(),
                terms: vec![never].into(),
                mode: Mode::Together,
            },
        });
        match self.router.ask(GroupId::Shard(shard), &request, deadline).await {
            Ok(PeerReply::Response(response)) => Ok(response),
            Ok(other) => Err(unexpected(&other).to_string()),
            Err(error) => Err(error.to_string()),
        }
    }

    async fn outcome_in(&self, job: &Job, replies: BTreeMap<u16, Vec<Reply>>) -> Outcome {
        match &job.plan {
            Some(plan) => Outcome::Replies(self.recorded_replies(&job.request, plan, &replies).await),
            None => self.recorded(&replies, job),
        }
    }

    /// Settles the client's number of a job that had no effect. Another copy of it may have been committed, or may be soon.
    pub(crate) async fn settle_failed(
        &self,
        context: &Context,
        job: &Job,
        error: Option<&Error>,
    ) -> Result<Option<Outcome>> {
        let Some(number) = job.number else { return Ok(None) };
        let why = error.map_or_else(|| "it had no effect here".into(), Error::to_string);
        let open = self.writer.number(job.request.id, number.coordinator);
        context.sent.note(Sent::Write(open.id()));
        self.settle_number(context, job, open, number.coordinator, why)
            .await
    }

    /// Logs an abort under the number of a job, unless it is committed. Then its recorded outcome is returned.
    pub(crate) async fn settle_number(
        &self,
        context: &Context,
        job: &Job,
        number: Number,
        coordinator: GroupId,
        why: String,
    ) -> Result<Option<Outcome>> {
        let limit = Instant::now() + self.planner.request_timeout();
        Ok(
            match self
                .settler
                .resolve(&context.callers, coordinator, number, limit, why)
                .await?
            {
                Answer::Committed(participants) => Some(self.outcome_in(job, by_shard(participants)).await),
                _ => None,
            },
        )
    }
}

/// A retry of `EXEC` may have more or fewer commands than the copy that was committed.
fn one_per_command(mut replies: Vec<Reply>, request: &Execution) -> Vec<Reply> {
    replies.resize_with(request.commands.len(), || {
        Reply::err("ERR the request that was executed under this number had fewer commands")
    });
    replies
}

/// A heuristic: a computed job records its replies as one array, and the other replies of its commit are rarely arrays.
fn is_record(reply: &Reply) -> bool {
    matches!(reply, Reply::Array(_))
}
