//! Hands transactions over several shards to their coordinator.

use std::collections::{BTreeMap, BTreeSet};

use tokio::time::Instant;

use super::{Number, Ran, WriteOptions};
use crate::node::Node;
use crate::rpc::errors::{busy, unexpected};
use crate::rpc::failpoints;
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::router::RouteError;
use crate::rpc::steps;
use crate::tracking;
use quorate_base::{Error, GroupId, NodeId, Reply, Result};
use quorate_machine::{Mode, scope_of};
use quorate_txn::{Answer, Commit, Part, Txn, Work};

/// Maximum number of tries for a transaction that was aborted although its conditions held, for example by recovery.
const ABORT_TRIES: usize = 3;

/// The replies in the record of a commit.
pub(super) fn by_shard(participants: Vec<(GroupId, Vec<Reply>)>) -> BTreeMap<u16, Vec<Reply>> {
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

impl Node {
    /// Whether the shard has a leader, as far as this node knows.
    pub(super) fn has_leader(&self, shard: u16) -> bool {
        let group = self.router().live_replica(GroupId::Shard(shard));
        group.is_none_or(|group| group.leader().0.is_some())
    }

    /// Whether a transaction over these shards can be expected to end soon: they have leaders, and this node reaches a majority of each and
    /// of their coordinator.
    #[must_use]
    pub fn can_transact(&self, shards: &BTreeSet<u16>) -> bool {
        let (linked, map) = (self.router().linked(), self.router().map().get());
        let has_majority = |group: GroupId| {
            let replicas = map.groups.get(&group).map_or(&[][..], Vec::as_slice);
            let is_there = |node: &&NodeId| **node == self.id() || linked.contains(node);
            2 * replicas.iter().filter(is_there).count() > replicas.len()
        };
        let serves = |&shard: &u16| self.has_leader(shard) && has_majority(GroupId::Shard(shard));
        shards.iter().all(serves) && has_majority(self.coordinator_near(shards.iter().copied(), 0))
    }

    /// Why a participant is known to be unable to vote yes. One that is halted wouldn't vote at all, so the others would keep their locks.
    fn obstacle_to(&self, commit: &Commit) -> Option<Error> {
        let full = || {
            self.router()
                .no_room_for(&commit.work)
                .map(|why| Error::disk_full(&why))
        };
        self.router()
            .check_not_halted(commit.work.keys())
            .err()
            .or_else(full)
    }

    /// Commits a transaction, under a new number if it was aborted although its conditions held.
    pub(super) async fn transact(&self, commit: &Commit, asked: WriteOptions) -> Result<Ran> {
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
                Some((id, _)) => self.coordinator_of(id),
                None => self.coordinator_near(commit.work.keys().copied(), commit.routing_hash()),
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
        let writers = self.router().writers();
        for (&shard, work) in work {
            writers.note_sent(GroupId::Shard(shard), work.commands.len());
        }
        let answer = self.transact_once(commit, asked, coordinator, number).await;
        let took = begun.elapsed();
        let outcome = self.execution().outcomes.note(&answer, took);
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
                let mut groups = vec![coordinator];
                groups.extend(work.keys().copied().map(GroupId::Shard));
                Box::pin(self.ask_for_time(groups)).await;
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
        let timeout = self.txn_timeout() + more;
        let txn = Txn {
            id: number.id(),
            below: number.below(),
            started: self.now(),
            deadline: self.latest_time() + timeout.as_millis() as u64,
            parts: commit.work.iter().map(part_of).collect(),
            strict: mode == Mode::Strict,
            members: Vec::new(),
        };
        let txn_deadline = txn.deadline;
        if let Some(error) = self.obstacle_to(commit) {
            let decided = self.resolve(coordinator, number, txn_deadline, deadline, error.to_string());
            return refuse(error, id.is_some(), decided).await;
        }
        let ask = match &commit.members[..] {
            [] => PeerRequest::Begin(Box::new(txn)),
            members => PeerRequest::BeginBatch(Box::new(txn), members.to_vec()),
        };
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
                let why = format!("{coordinator} has not told in time whether an earlier copy was committed");
                let settled = self
                    .resolve(coordinator, number, txn_deadline, deadline, why)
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
