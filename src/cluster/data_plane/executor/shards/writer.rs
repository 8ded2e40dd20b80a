//! Gives writes their numbers (idempotency keys) and sends them: to the leader of their only shard, or to a coordinator for two-phase
//! commit. A try that may have been executed is never reported as failed: it is settled (`settler.rs`), or ends with [`Error::Unknown`].

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::time::Instant;

use super::bundles::{Bundles, REQUEST_BYTES_MAX};
use super::number::Number;
use super::options::WriteOptions;
use super::settler::Settler;
use super::{Ran, ShardOutcome};
use crate::data_plane::commit::open_sessions::OpenSessions;
use crate::data_plane::commit::outcomes::Outcomes;
use crate::data_plane::executor::context::Context;
use crate::data_plane::executor::planner::Planner;
use crate::data_plane::executor::time::ClusterTime;
use crate::rpc::agreed::HOME;
use crate::rpc::caller::{ABANDONED, Callers};
use crate::rpc::errors::{busy, refused, unexpected};
use crate::rpc::leader_calls::RouteError;
use crate::rpc::messages::{Bundled, PeerReply, PeerRequest};
use crate::rpc::numbering::Numbering;
use crate::rpc::router::Router;
use crate::rpc::seats::{Arrival, Seat};
use crate::rpc::sent::Sent;
use crate::rpc::{failpoints, steps};
use quorate_base::{Error, GroupId, Millis, Mutant, Reply, RequestId, Result, mutant};
use quorate_machine::{Body, Command, Mode, Refusal, Request, Response, Terms, scope_of};
use quorate_txn::{Answer, Commit, Part, Txn, Work};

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
        scope: scope_of(&work.commands, &work.terms.conditions),
        terms: work.terms.clone(),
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
    bundles: Arc<Bundles>,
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
        bundles: Arc<Bundles>,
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
            bundles,
        }
    }

    /// The client's number, or a new one of this node.
    pub(crate) fn number(&self, id: Option<(RequestId, u64)>, group: GroupId) -> Number {
        match id {
            Some((id, below)) => {
                self.open_sessions.note(id.session, group);
                Number::Clients(id, below)
            }
            None => Number::Ours(self.numbering.begin(group)),
        }
    }

    /// The number of a request that is about to be sent.
    pub(crate) fn number_for(&self, asked: &WriteOptions<'_>, group: GroupId) -> Number {
        let number = self.number(asked.id, group);
        asked.note_number(number.id());
        number
    }

    pub(crate) async fn write_only(
        &self,
        work: &BTreeMap<u16, Work>,
        asked: &WriteOptions<'_>,
    ) -> Result<Ran> {
        let Some((&shard, work)) = work.first_key_value() else {
            return Ok(Ran::Replies(BTreeMap::new()));
        };
        Ok(
            match self.write_one(shard, &work.commands, &work.terms, asked).await? {
                ShardOutcome::Replies(replies) => Ran::Replies(BTreeMap::from([(shard, replies)])),
                ShardOutcome::Conflict => Ran::Conflict,
                ShardOutcome::Failed(failed) => Ran::Failed(shard, failed),
                ShardOutcome::Again(reason) => return Err(Error::Again(reason)),
            },
        )
    }

    /// Sends commands to their only shard. The first try is in a bundle, and nearly always the last.
    pub(crate) async fn write_one(
        &self,
        shard: u16,
        commands: &[Command],
        terms: &Terms,
        asked: &WriteOptions<'_>,
    ) -> Result<ShardOutcome> {
        let group = GroupId::Shard(shard);
        let first = asked
            .needs_number_first()
            .then(|| Box::new(self.number_for(asked, group)));
        let bytes = commands.iter().map(Command::weight).sum::<usize>() + terms.weight();
        // A bundle would send the write even if its client has given up. The retry loop of `write_alone` checks that first.
        if bytes > REQUEST_BYTES_MAX || asked.context.callers.are_abandoned() {
            self.router.writers().note_sent(group, commands.len());
            let number = first.map_or_else(|| self.number_for(asked, group), |first| *first);
            return Box::pin(self.write_alone(group, number, (commands, terms), asked, None)).await;
        }
        let (mut seat, steps) = {
            let request = self.run_request(first.as_deref(), (commands, terms), asked, 0);
            let waiting = (&asked.context.callers, asked.deadline);
            self.bundles.add(shard, Bundled::Write(request), bytes, waiting)
        };
        let arrival = seat.arrival().await;
        let (id, numbers) = match (
            &first,
            seat.departure().and_then(|departure| departure.numbers.as_ref()),
        ) {
            (Some(first), _) => (first.id(), None),
            (None, Some(numbers)) => (numbers.id_after(steps), Some(numbers)),
            (None, None) => return Err(Error::Stopped("a bundle has left without its numbers".into())),
        };
        asked.context.sent.note(Sent::Write(id));
        let going_on = match arrival {
            Arrival::Answered(Ok(PeerReply::Response(Response::Replies(replies)))) => {
                asked.note_written(id, std::iter::once((group, commands)));
                return Ok(ShardOutcome::Replies(replies));
            }
            arrival => {
                // The try in the bundle may have been executed, so retries must keep its number, or the write could run twice.
                let ours = || numbers.map(|numbers| Number::Ours(numbers.after(steps)));
                let number = first.map(|first| *first).or_else(ours).ok_or_else(busy)?;
                Box::pin(self.write_alone(group, number, (commands, terms), asked, Some((seat, arrival))))
            }
        };
        going_on.await
    }

    /// The log request for these commands. Its deadline counts from the replicated `time`; for a bundle that is 0, and is added later.
    fn run_request(
        &self,
        number: Option<&Number>,
        (commands, terms): (&[Command], &Terms),
        asked: &WriteOptions<'_>,
        time: Millis,
    ) -> Request {
        let timeout = self.planner.request_timeout() + asked.more;
        Request {
            id: number.map(Number::id),
            below: number.map_or(0, Number::below),
            deadline: time + timeout.as_millis() as Millis,
            body: Body::Run {
                commands: commands.to_vec(),
                terms: terms.clone(),
                mode: asked.mode,
            },
        }
    }

    /// Sends and retries a write outside of a bundle, until it has an outcome. `begun` is its first try, if that was in a bundle.
    async fn write_alone(
        &self,
        group: GroupId,
        number: Number,
        work: (&[Command], &Terms),
        asked: &WriteOptions<'_>,
        begun: Option<(Seat, Arrival)>,
    ) -> Result<ShardOutcome> {
        let callers = &asked.context.callers;
        // All copies must have the same deadline: by it, a shard refuses a stray copy whose record it may have forgotten.
        let departure = begun.as_ref().and_then(|(seat, _)| seat.departure());
        let time = departure.map_or_else(|| self.time.now(), |departure| departure.time);
        let ask = PeerRequest::Propose(Request {
            id: number.sent_id(),
            ..self.run_request(Some(&number), work, asked, time)
        });
        let asking = match begun {
            Some(begun) => self.router.go_on(callers, group, &ask, asked.deadline, begun),
            None => self.router.ask_for(callers, group, &ask, asked.deadline),
        };
        let replied = match asking.await.map(|(reply, _)| reply) {
            // If the client has numbered the request, an earlier copy may have been executed or may still arrive.
            Err(RouteError::NoRoom(why)) if asked.id.is_some() => {
                let withdrawn = Box::pin(self.settler.withdraw(group, &number, asked.deadline)).await;
                withdrawn.ok_or_else(|| Error::disk_full(&why))?
            }
            // The client has given up. A copy that is in flight or waits for a lock must not take effect after its next writes.
            Err(RouteError::Unknown(_)) if number.is_withdrawn(callers) => {
                let withdrawn = Box::pin(self.settler.withdraw(group, &number, asked.deadline)).await;
                withdrawn.ok_or_else(|| Error::Aborted(ABANDONED.into()))?
            }
            replied => replied,
        };
        match replied {
            Ok(PeerReply::Response(Response::Replies(replies))) => {
                asked.note_written(number.id(), std::iter::once((group, work.0)));
                Ok(ShardOutcome::Replies(replies))
            }
            Ok(PeerReply::Response(Response::Conflict)) => Ok(ShardOutcome::Conflict),
            Ok(PeerReply::Response(Response::Failed(failed))) => {
                failed.of_command().map(ShardOutcome::Failed)
            }
            Ok(PeerReply::Response(Response::Refused(Refusal::Again(reason)))) => {
                Ok(ShardOutcome::Again(reason))
            }
            Ok(PeerReply::Response(Response::Refused(refusal))) => Err(refused(refusal, number.id())),
            // An unexpected answer doesn't prove that nothing was executed.
            Ok(other) => Err(self.unknown(callers, group, number, unexpected(&other).to_string())),
            Err(RouteError::NoRoom(why)) => Err(Error::disk_full(&why)),
            Err(RouteError::NotDone(why)) => Err(Error::Unavailable(why)),
            Err(RouteError::Busy) => Err(busy()),
            Err(RouteError::Unknown(why)) => Err(self.unknown(callers, group, number, why)),
        }
    }

    /// The error for a request with an unknown outcome, which is settled in the background.
    fn unknown(&self, callers: &Callers, group: GroupId, number: Number, why: String) -> Error {
        if mutant::is(Mutant::UnknownToldAsRefused) {
            return Error::Unavailable(why);
        }
        let id = number.id();
        // A client that has hung up to retry its own number elsewhere must not find that number withdrawn.
        if !number.is_left_open(callers) {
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

    /// Commits a transaction by two-phase commit.
    pub(crate) async fn transact(&self, commit: &Commit, asked: &WriteOptions<'_>) -> Result<Ran> {
        let coordinator = commit.coordinator.unwrap_or_else(|| match asked.id {
            Some((id, _)) => self.planner.coordinator_of(id),
            None => self.planner.coordinator_near(
                commit.work.keys().copied(),
                self.router.me(),
                commit.routing_hash(),
            ),
        });
        let (work, number) = (&commit.work, self.number_for(asked, coordinator));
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
                asked.note_written(id, of_shards);
                Ok(Ran::Replies(by_shard(parts)))
            }
            Answer::Again(reason) => Err(Error::Again(reason)),
            Answer::Aborted(why) => {
                // A group whose time is ahead may have refused it as late. The next deadline then counts from that time.
                let mut groups = vec![coordinator];
                groups.extend(work.keys().copied().map(GroupId::Shard));
                Box::pin(self.time.ask_for_time(groups)).await;
                Err(Error::Aborted(why))
            }
        }
    }

    async fn parts_of(&self, commit: &Commit) -> Vec<Part> {
        let mut parts: Vec<Part> = commit.work.iter().map(part_of).collect();
        if commit.needs_shared_time()
            && let Some(shared) = self.time.shared_time(commit.work.keys().copied()).await
        {
            for part in &mut parts {
                part.terms.options.set_shared_time(shared);
            }
        }
        parts
    }

    async fn transact_once(
        &self,
        commit: &Commit,
        asked: &WriteOptions<'_>,
        coordinator: GroupId,
        number: Number,
    ) -> Result<Answer> {
        let WriteOptions {
            id,
            mode,
            more,
            deadline,
            ..
        } = *asked;
        let callers = &asked.context.callers;
        let timeout = self.planner.txn_timeout() + more;
        let txn = Txn {
            id: number.id(),
            below: number.below(),
            started: self.time.now(),
            deadline: self.time.latest_time() + timeout.as_millis() as u64,
            parts: self.parts_of(commit).await,
            strict: mode == Mode::Strict,
            members: Vec::new(),
        };
        let resolve = |why| Box::pin(self.settler.resolve(callers, coordinator, number, deadline, why));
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
        let replied = self.router.ask_for(callers, coordinator, &ask, limit).await;
        failpoints::answered().await;
        match replied {
            // Not settled, since an abort would be final for the client's number. The next attempt reaches the same coordinator under it.
            Ok((PeerReply::Answer(Answer::Again(reason)), _)) if id.is_some() => Ok(Answer::Again(reason)),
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

    /// Proposes a change of the cluster's metadata to the first coordinator. It is numbered, so retries apply it at most once.
    ///
    /// # Errors
    /// All but [`Error::Unknown`] and [`Error::Stopped`] mean that nothing was changed.
    pub(crate) async fn change(&self, context: &Context, body: Body) -> Result<Response> {
        let number = self.numbering.begin(HOME);
        let request = PeerRequest::Propose(Request {
            id: Some(number.id),
            below: number.below,
            ..Request::anonymous(body)
        });
        let deadline = Instant::now() + self.planner.request_timeout();
        let asked = self
            .router
            .ask_for(&context.callers, HOME, &request, deadline)
            .await;
        match asked.map(|(reply, _)| reply) {
            Ok(PeerReply::Response(Response::Refused(refusal))) => Err(refused(refusal, number.id)),
            Ok(PeerReply::Response(response)) => Ok(response),
            Ok(other) => Err(unexpected(&other)),
            Err(RouteError::Busy) => Err(busy()),
            Err(RouteError::NoRoom(why)) => Err(Error::disk_full(&why)),
            Err(RouteError::NotDone(why)) => Err(Error::Unavailable(why)),
            Err(RouteError::Unknown(why)) => {
                let id = number.id;
                self.settler.settle(HOME, Number::Ours(number));
                Err(Error::Unknown { id, why })
            }
        }
    }
}
