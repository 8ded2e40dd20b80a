//! Numbers writes and sends them: to the leader of their only shard, or to a coordinator.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::time::Instant;

use super::number::Number;
use super::settler::Settler;
use super::{Ran, ShardOutcome, work_of};
use crate::commit::numbering::Numbering;
use crate::commit::open_sessions::OpenSessions;
use crate::commit::outcomes::Outcomes;
use crate::execute::planner::{Planner, WriteOptions};
use crate::execute::time::ClusterTime;
use crate::rpc::caller::ABANDONED;
use crate::rpc::errors::{busy, refused, unexpected};
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::router::{RouteError, Router};
use crate::rpc::sent::{self, Sent};
use crate::rpc::{failpoints, steps};
use crate::tracking;
use crate::upkeep::rules::HOME;
use quorate_base::{Error, GroupId, Mutant, Reply, RequestId, Result, mutant};
use quorate_machine::{Body, Mode, Refusal, Request, Response, Rules, scope_of};
use quorate_txn::{Answer, Commit, Part, Txn, Work};

/// Maximum number of tries for a transaction that was aborted although its conditions held, for example by recovery.
const ABORT_TRIES: usize = 3;

/// The replies in the record of a commit.
pub(crate) fn by_shard(participants: Vec<(GroupId, Vec<Reply>)>) -> BTreeMap<u16, Vec<Reply>> {
    let of_shard = |(group, replies)| match group {
        GroupId::Shard(shard) => Some((shard, replies)),
        GroupId::Coordinator(_) => None,
    };
    participants.into_iter().filter_map(of_shard).collect()
}

fn part_of((&shard, work): (&u16, &Work)) -> Part {
    Part {
        shard: GroupId::Shard(shard),
        scope: scope_of(&work.commands, &work.conditions),
        conditions: work.conditions.clone(),
        commands: work.commands[..].into(),
    }
}

/// Refuses a transaction. If the client has numbered it, an earlier copy may have committed, so `decided` has to settle that first.
async fn refuse(
    error: Error,
    is_numbered: bool,
    decided: impl Future<Output = Result<Answer>>,
) -> Result<Answer> {
    if is_numbered && let Answer::Committed(parts) = decided.await? {
        return Ok(Answer::Committed(parts));
    }
    Err(error)
}

pub(crate) struct Writer {
    router: Router,
    planner: Arc<Planner>,
    time: Arc<ClusterTime>,
    settler: Arc<Settler>,
    numbering: Numbering,
    /// How transactions of this node's clients have ended.
    pub outcomes: Outcomes,
    pub open_sessions: OpenSessions,
}

impl Writer {
    pub(crate) fn new(
        router: Router,
        planner: Arc<Planner>,
        time: Arc<ClusterTime>,
        settler: Arc<Settler>,
        numbering: Numbering,
    ) -> Writer {
        Writer {
            numbering,
            outcomes: Outcomes::default(),
            open_sessions: OpenSessions::default(),
            router,
            planner,
            time,
            settler,
        }
    }

    pub(crate) fn number(&self, id: Option<(RequestId, u64)>, group: GroupId) -> Number {
        let number = match id {
            Some((id, below)) => {
                self.open_sessions.note(id.session, group);
                Number::Clients(id, below)
            }
            None => Number::Ours(self.numbering.begin(group)),
        };
        tracking::numbered(number.id());
        sent::note(Sent::Write(number.id()));
        number
    }

    pub(crate) async fn write_only(&self, mut work: BTreeMap<u16, Work>, asked: WriteOptions) -> Result<Ran> {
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
        self.router.writers().note_sent(group, work.commands.len());
        let written = tracking::writes(std::iter::once((group, &work.commands[..])));
        let timeout = self.planner.request_timeout() + asked.more;
        let ask = PeerRequest::Propose(Request {
            id: number.sent_id(),
            below: number.below(),
            deadline: self.time.now() + timeout.as_millis() as u64,
            body: Body::Run {
                commands: work.commands,
                conditions: work.conditions,
                mode: asked.mode,
            },
        });
        let replied = match self.router.ask(group, &ask, asked.deadline).await {
            // If the client has numbered the request, an earlier copy may have been executed or may still arrive.
            Err(RouteError::NoRoom(why)) if asked.id.is_some() => {
                let withdrawn = Box::pin(self.settler.withdraw(group, &number, asked.deadline)).await;
                withdrawn.ok_or_else(|| Error::disk_full(&why))?
            }
            Err(RouteError::Unknown(_)) if number.is_withdrawn() => {
                let withdrawn = Box::pin(self.settler.withdraw(group, &number, asked.deadline)).await;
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
            self.settler.settle(group, number);
        }
        Error::Unknown { id, why }
    }

    /// Why a participant is known to be unable to vote yes. One that is halted wouldn't vote at all, so the others would keep their locks.
    fn obstacle_to(&self, commit: &Commit) -> Option<Error> {
        let full = || {
            self.router
                .no_room_for(&commit.work)
                .map(|why| Error::disk_full(&why))
        };
        self.router
            .check_not_halted(commit.work.keys())
            .err()
            .or_else(full)
    }

    /// Commits a transaction, under a new number if it was aborted although its conditions held.
    pub(crate) async fn transact(&self, commit: &Commit, asked: WriteOptions) -> Result<Ran> {
        // An abort is final for a client's number. That of a batch may be for one of its members.
        let tries_max = if asked.id.is_none() && commit.members.is_empty() {
            ABORT_TRIES
        } else {
            1
        };
        let mut tries = 0;
        loop {
            tries += 1;
            let chosen = || match asked.id {
                Some((id, _)) => self.planner.coordinator_of(id),
                None => self
                    .planner
                    .coordinator_near(commit.work.keys().copied(), commit.routing_hash()),
            };
            match self
                .transact_at(commit.coordinator.unwrap_or_else(chosen), commit, asked)
                .await
            {
                Err(Error::Aborted(why)) if tries < tries_max && Instant::now() < asked.deadline => {
                    tracing::debug!("transaction is tried again: {why}");
                }
                ended => return ended,
            }
        }
    }

    async fn transact_at(&self, coordinator: GroupId, commit: &Commit, asked: WriteOptions) -> Result<Ran> {
        let (work, number) = (&commit.work, self.number(asked.id, coordinator));
        let (id, begun) = (number.id(), Instant::now());
        let writers = self.router.writers();
        for (&shard, work) in work {
            writers.note_sent(GroupId::Shard(shard), work.commands.len());
        }
        let answer = self.transact_once(commit, asked, coordinator, number).await;
        let took = begun.elapsed();
        let outcome = self.outcomes.note(&answer, took);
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
                Ok(Ran::Replies(by_shard(parts)))
            }
            Answer::Moved => Err(Error::moved()),
            Answer::Aborted(why) => {
                // A group whose time is ahead may have refused it as late. The next deadline then counts from that time.
                let mut groups = vec![coordinator];
                groups.extend(work.keys().copied().map(GroupId::Shard));
                Box::pin(self.time.ask_for_time(groups)).await;
                Err(Error::Aborted(why))
            }
        }
    }

    async fn transact_once(
        &self,
        commit: &Commit,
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
        let timeout = self.planner.txn_timeout() + more;
        let txn = Txn {
            id: number.id(),
            below: number.below(),
            started: self.time.now(),
            deadline: self.time.latest_time() + timeout.as_millis() as u64,
            parts: commit.work.iter().map(part_of).collect(),
            strict: mode == Mode::Strict,
            members: Vec::new(),
        };
        let resolve = |why| Box::pin(self.settler.resolve(coordinator, number, deadline, why));
        if let Some(error) = self.obstacle_to(commit) {
            let decided = resolve(error.to_string());
            return refuse(error, id.is_some(), decided).await;
        }
        let ask = match &commit.members[..] {
            [] => PeerRequest::Begin(Box::new(txn)),
            members => PeerRequest::BeginBatch(Box::new(txn), members.to_vec()),
        };
        let limit = deadline.min(Instant::now() + timeout);
        failpoints::taken();
        failpoints::handed_over();
        let replied = self.router.ask_counting(coordinator, &ask, limit).await;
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
                let why = format!("{coordinator} has not told in time whether an earlier copy was committed");
                let settled = resolve(why).await?;
                Ok(if matches!(settled, Answer::Committed(_)) {
                    settled
                } else {
                    answer
                })
            }
            Ok((other, _)) => resolve(unexpected(&other).to_string()).await,
            Err(RouteError::Busy) => Err(busy()),
            Err(RouteError::NotDone(why) | RouteError::NoRoom(why)) => Err(Error::Unavailable(why)),
            Err(RouteError::Unknown(why)) => resolve(why).await,
        }
    }

    /// Makes a change at most once.
    ///
    /// # Errors
    /// All but [`Error::Unknown`] mean that nothing was changed. During an upgrade from a release that doesn't record changes,
    /// [`Error::Unavailable`] may say that the change may still be made.
    pub(crate) async fn change(&self, body: Body) -> Result<Response> {
        let number = self.numbering.begin(HOME);
        let is_recorded = self.planner.agreed_rules() >= Rules::NUMBERED_CHANGES;
        let request = PeerRequest::Propose(Request {
            id: is_recorded.then_some(number.id),
            below: number.below,
            ..Request::anonymous(body)
        });
        let deadline = Instant::now() + self.planner.request_timeout();
        match self.router.ask(HOME, &request, deadline).await {
            Ok(PeerReply::Response(Response::Refused(refusal))) => Err(refused(refusal, number.id)),
            Ok(PeerReply::Response(response)) => Ok(response),
            Ok(other) => Err(unexpected(&other)),
            Err(RouteError::Busy) => Err(busy()),
            Err(RouteError::NoRoom(why)) => Err(Error::disk_full(&why)),
            Err(RouteError::NotDone(why)) => Err(Error::Unavailable(why)),
            Err(RouteError::Unknown(why)) if is_recorded => {
                let id = number.id;
                self.settler.settle(HOME, Number::Ours(number));
                Err(Error::Unknown { id, why })
            }
            Err(RouteError::Unknown(why)) => Err(Error::Unavailable(format!(
                "{why}. The change may still take effect; it is safe to retry"
            ))),
        }
    }
}
