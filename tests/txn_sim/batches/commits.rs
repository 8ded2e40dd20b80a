//! How a gateway reads, commits work, and settles numbers, like `src/cluster/data_plane/executor/shards/writer.rs` and `unanswered.rs`.

use std::collections::BTreeMap;
use std::rc::Rc;

use quorate_base::{Error, GroupId, Reply, RequestId, Result};
use quorate_machine::{
    Body, Condition, Decide, Decision, Failed, Mode, Read, Refusal, Request, Response, Seen, scope_of,
};
use quorate_txn::{Answer, Commit, Job, Number, Optimistic, Outcome, Part, Txn, Work};

use super::gateway::{Gateway, recorded};
use super::ops::{plan, shard_of};
use super::{ANSWER_MS, COORDINATORS, World};

/// The replies of each shard.
pub type Replies = BTreeMap<u16, Vec<Reply>>;

/// What the shards have made of a read or a commit.
pub enum Ended {
    Replies(Replies),
    Conflict,
    /// A command of a strict transaction has failed at this shard.
    Failed(u16, Failed),
}

pub fn with_watermark(body: Body, below: u64) -> Request {
    Request {
        below,
        ..Request::anonymous(body)
    }
}

/// The request with which a leader decides that a transaction is aborted, unless it has an outcome.
pub fn abort(txn: RequestId) -> Request {
    Request::anonymous(Body::Decide(Box::new(Decide {
        txn,
        deadline: 0,
        decision: Decision::Abort,
        refused: None,
        acknowledged: false,
    })))
}

/// The request with which a gateway logs an abort under a number, unless that has an outcome or is finished.
pub fn withdrawal(txn: RequestId, below: u64) -> Request {
    Request {
        id: Some(txn),
        ..with_watermark(Body::Withdraw, below)
    }
}

pub fn by_shard(participants: Vec<(GroupId, Vec<Reply>)>) -> Replies {
    let of_shard = |(GroupId::Shard(n) | GroupId::Coordinator(n), replies)| (n, replies);
    participants.into_iter().map(of_shard).collect()
}

pub fn unavailable() -> Error {
    Error::Unavailable("a group has no leader".into())
}

fn unknown(id: RequestId) -> Error {
    Error::Unknown {
        id,
        why: "no answer".into(),
    }
}

/// Only the sessions of clients have high bits.
fn is_clients(number: Number) -> bool {
    number.id.session >> 64 != 0
}

impl World {
    /// As `Records::close_shortcut`, without moves of slots.
    pub async fn close_shortcut(self: &Rc<Self>, job: &Job) -> Result<Option<Outcome>> {
        let (number, key) = (
            job.number.expect("a number"),
            Optimistic::record_key(&job.request.commands),
        );
        let (shard, deadline) = (shard_of(&key), self.now() + self.profile.timeout);
        let request = Request {
            id: Some(number.id),
            below: number.below,
            deadline,
            body: Body::Run {
                commands: Vec::new(),
                terms: vec![Condition::Pending { key, delivery: None }].into(),
                mode: Mode::Together,
            },
        };
        match self.ask(GroupId::Shard(shard), request, deadline, |_| true).await {
            Some(Response::Replies(replies)) => {
                self.count("records found on the shortcut");
                Ok(Some(recorded(job, [(shard, replies)].into())))
            }
            Some(Response::Conflict | Response::Failed(_) | Response::Refused(Refusal::Deadline)) => {
                self.count("shortcuts closed");
                Ok(None)
            }
            _ => Err(unknown(number.id)),
        }
    }

    pub fn some_coordinator(&self) -> GroupId {
        GroupId::Coordinator(self.below(COORDINATORS.into()) as u16)
    }

    /// Whether the conditions hold. They have all held before, so then they have held at one moment.
    pub async fn hold(self: &Rc<Self>, conditions: &[Condition]) -> Result<bool> {
        let work = plan(&[], conditions).unwrap_or_default().work;
        Ok(self.read_each(work, false).await?.is_some())
    }

    /// Reads one shard after another. With `versions`, also returns the conditions that the keys are unchanged. `None`: a conflict.
    pub async fn read_each(
        self: &Rc<Self>,
        work: BTreeMap<u16, Work>,
        versions: bool,
    ) -> Result<Option<(Replies, Vec<Condition>)>> {
        let (mut all, mut unchanged) = (Replies::new(), Vec::new());
        for (shard, Work { commands, terms }) in work {
            let read = Read::Run {
                commands,
                terms,
                seed: 0,
                versions,
                misses: false,
            };
            match self.read(shard, &read).await.ok_or_else(unavailable)? {
                Seen::Run { replies, touched, .. } => {
                    all.insert(shard, replies);
                    unchanged.extend(touched);
                }
                Seen::Conflict => return Ok(None),
                other => unreachable!("a read is answered with {other:?}"),
            }
        }
        Ok(Some((all, unchanged)))
    }

    /// Commits the work of a single shard as one log entry, under a client's number if it has its `own`.
    pub async fn write(
        self: &Rc<Self>,
        gateway: &Gateway,
        own: Option<Number>,
        commit: &Commit,
        strict: bool,
    ) -> Result<Ended> {
        let (&shard, work) = commit.work.first_key_value().expect("one shard has work");
        let (Work { commands, terms }, group) = (work.clone(), GroupId::Shard(shard));
        let (Number { id, below, .. }, deadline) = (
            own.unwrap_or_else(|| gateway.number(group)),
            self.now() + self.profile.timeout,
        );
        let body = Body::Run {
            commands,
            terms,
            mode: if strict { Mode::Strict } else { Mode::Together },
        };
        let request = Request {
            id: Some(id),
            below,
            deadline,
            body,
        };
        let response = self
            .ask(group, request, deadline, |_| true)
            .await
            .ok_or_else(|| unknown(id))?;
        gateway.finish(id);
        match response {
            Response::Replies(replies) => Ok(Ended::Replies([(shard, replies)].into())),
            Response::Conflict => Ok(Ended::Conflict),
            Response::Failed(failed) => Ok(Ended::Failed(shard, failed)),
            other => Err(Error::Retry(format!("{other:?}"))),
        }
    }

    /// Two-phase commit under a number of the gateway, or of a client.
    pub async fn transact(
        self: &Rc<Self>,
        gateway: &Gateway,
        number: Number,
        commit: &Commit,
        strict: bool,
    ) -> Result<Ended> {
        let part = |(&shard, work): (&u16, &Work)| Part {
            shard: GroupId::Shard(shard),
            scope: scope_of(&work.commands, &work.terms.conditions),
            terms: work.terms.clone(),
            commands: work.commands.clone().into(),
        };
        let txn = Txn {
            id: number.id,
            below: number.below,
            started: self.now(),
            deadline: self.now() + self.profile.timeout,
            parts: commit.work.iter().map(part).collect(),
            strict,
            members: commit.members.clone(),
        };
        if self.leader(number.coordinator).is_none() && self.chance(300) {
            gateway.finish(number.id);
            return Err(unavailable());
        }
        let (slot, mut answer, mut asks) = (self.tasks.slot(), None, 0);
        while answer.is_none() && self.now() < txn.deadline {
            let (txn, copy) = (txn.clone(), slot.clone());
            self.send(move |world| world.begin(number.coordinator, txn, copy));
            answer = self.tasks.wait(&slot, 2 * ANSWER_MS).await;
            asks += 1;
        }
        // A refusal is final only if no other copy of the transaction can be under way.
        let is_final = answer.is_some() && asks == 1 && !is_clients(number);
        let replies = match &answer {
            Some(Answer::Committed(participants)) => Some(by_shard(participants.clone())),
            _ if is_final => None,
            _ => self.settle(number).await?,
        };
        gateway.finish(number.id);
        match (replies, answer) {
            (Some(replies), _) => Ok(Ended::Replies(replies)),
            (None, Some(Answer::Conflict)) => Ok(Ended::Conflict),
            (None, Some(Answer::Failed(GroupId::Shard(shard), failed))) => Ok(Ended::Failed(shard, failed)),
            (None, _) => Err(Error::Aborted("the transaction was aborted".into())),
        }
    }

    /// Logs an abort under a number. Returns the recorded replies if it is committed instead.
    pub async fn settle(self: &Rc<Self>, number: Number) -> Result<Option<Replies>> {
        let (request, until) = (
            withdrawal(number.id, number.below),
            self.now() + self.profile.timeout,
        );
        let is_decision = |response: &Response| matches!(response, Response::Decision(_));
        match self.ask(number.coordinator, request, until, is_decision).await {
            Some(Response::Decision(Decision::Commit { participants, .. })) => {
                Ok(Some(by_shard(participants)))
            }
            Some(_) => Ok(None),
            None => Err(unknown(number.id)),
        }
    }
}
