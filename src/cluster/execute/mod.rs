//! Runs clients' requests ([`Execution`]): finds the shards of the keys, and reads or writes them atomically, on the route that
//! [`classify`] chooses.

mod attempt;
mod changes;
mod chores;
pub(super) mod copying;
mod far_time;
mod fetching;
mod first_failure;
mod forward;
mod functions;
mod independent;
mod moved;
mod outcome;
mod reads;
mod recall;
mod reserving;
mod run;
mod schedule;
mod shard_time;
mod snapshot;
mod timing;
mod transact;
mod turns;
mod unanswered;
mod validating;
mod values;
mod whole;
mod writes;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

pub use self::independent::Answered;
pub use self::moved::Waits;
use self::moved::is_moved;
pub use self::outcome::Known;
use self::reads::ReadOptions;
use crate::commit::numbering::Numbered;
use crate::node::Node;
use crate::rpc::caller::{self, Waiting};
use crate::rpc::messages::PeerRequest;
use crate::rpc::sent::{self, Sent};
use crate::rpc::work_time::time_for_commands;
use crate::tracking;
use quorate_base::{GroupId, Mutant, Reply, RequestId, Result, mutant};
use quorate_host::BoxFuture;
use quorate_machine::{Body, Command, Condition, Failed, Mode, Read, Request, Rules, Yield};
use quorate_txn::{Commit, Optimistic, Plan, Route, Situation, Work, classify};
pub use quorate_txn::{Execution, Outcome};

/// Most bytes of replies from one shard to a pipeline that runs as a transaction.
const PIPELINE_VOTE_BYTES: u64 = 128 << 10;

/// The result of a plan, with the shards' replies or the shard that failed.
enum Ran {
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

#[derive(Clone, Copy)]
pub(crate) struct WriteOptions {
    pub id: Option<(RequestId, u64)>,
    pub mode: Mode,
    /// Time that the commands need in addition to the usual timeout.
    pub more: Duration,
    pub deadline: Instant,
}

pub(crate) enum Number {
    Ours(Numbered),
    Clients(RequestId, u64),
}

impl Number {
    pub(crate) fn id(&self) -> RequestId {
        match self {
            Number::Ours(numbered) => numbered.id,
            Number::Clients(id, _) => *id,
        }
    }

    /// The id by which a shard recognizes a repeated request.
    fn sent_id(&self) -> Option<RequestId> {
        if mutant::is(Mutant::RequestsUnnumbered) {
            return None;
        }
        Some(self.id())
    }

    /// Whether to withdraw the request at once, because its client has given up. A client with a number of its own hangs up in order to
    /// send the request through another node, so that number must stay usable.
    fn is_withdrawn(&self) -> bool {
        matches!(self, Number::Ours(_)) && caller::is_abandoned()
    }

    /// Whether the client has given up here, and the outcome is left to its next copy of the request.
    fn is_left_open(&self) -> bool {
        matches!(self, Number::Clients(..)) && caller::is_abandoned()
    }

    pub(crate) fn below(&self) -> u64 {
        match self {
            Number::Ours(numbered) => numbered.below,
            Number::Clients(_, below) => *below,
        }
    }
}

impl Node {
    /// Runs commands atomically. Several shards are read as a snapshot, or written by two-phase commit.
    ///
    /// # Errors
    /// After every error except `Unknown`, nothing was executed.
    pub fn execute(&self, request: Execution) -> BoxFuture<'_, Result<Outcome>> {
        let asked = self.write_options(&request);
        Box::pin(self.route(request, true, asked))
    }

    fn write_options(&self, request: &Execution) -> WriteOptions {
        let more = time_for_commands(&request.commands);
        WriteOptions {
            id: request.id,
            mode: if request.is_all_or_nothing() {
                Mode::Strict
            } else {
                Mode::Together
            },
            more,
            deadline: Instant::now() + self.request_timeout() + more,
        }
    }

    /// Executes a request on the route that [`classify`] chooses. `may_merge` is false after its batch has failed.
    async fn route(&self, request: Execution, may_merge: bool, asked: WriteOptions) -> Result<Outcome> {
        let (deadline, _waiting) = (asked.deadline, Waiting::after(asked.more));
        let (mut waits, watches) = (Waits::until(deadline), !request.conditions.is_empty());
        let done = loop {
            let mut plan = self.plan_for(&request.commands, &request.conditions);
            if let (Some(plan), Some(shards)) = (&mut plan, &request.shards) {
                plan.keep_to(shards);
            }
            // Boxed, because this future has space for the largest one that it may await.
            let route = match classify(&request, plan.as_ref(), self) {
                Route::Merge if may_merge => {
                    break Box::pin(self.schedule(request, plan, false, deadline)).await;
                }
                Route::Compute { is_alone } => {
                    break Box::pin(self.schedule(request, None, is_alone, deadline)).await;
                }
                Route::Merge => Route::Commit,
                route => route,
            };
            let mut plan = plan.unwrap_or_default();
            // The leader holds back a write without conditions.
            let is_transaction = route == Route::Commit
                || route == Route::Write && plan.work.values().any(|work| !work.conditions.is_empty());
            if is_transaction && request.yields_after(waits.count) {
                self.offer_to_yield(&mut plan.work, BTreeMap::new());
            }
            let done = match route {
                Route::Snapshot => Box::pin(self.read_shards(&request, plan, may_merge, asked)).await,
                _ => Box::pin(self.execute_planned(&request, plan, route, asked)).await,
            };
            if is_moved(&done) && Box::pin(waits.wait(self)).await {
                continue;
            }
            if route != Route::Commit {
                return done;
            }
            break done;
        };
        if watches && let Ok(outcome) = &done {
            self.execution().jobs.note_watches(*outcome != Outcome::Conflict);
        }
        done
    }

    fn has_replica_of(&self, key: &[u8]) -> bool {
        self.router()
            .has_replica(GroupId::Shard(self.ring().shard_of(key)))
    }

    /// The rules that all groups follow, or are about to.
    pub(crate) fn agreed_rules(&self) -> Rules {
        self.node_state().leader_watch.agreed().get()
    }

    /// Lets each shard refuse its part of a transaction if the replies to it have more than so many bytes.
    fn limit_replies(&self, work: &mut BTreeMap<u16, Work>, most: u64) {
        if self.agreed_rules() >= Rules::WHOLE_REPLIES {
            for work in work.values_mut() {
                work.conditions.push(Condition::RepliesWithin(most));
            }
        }
    }

    /// Lets each shard refuse its part of a transaction in favour of blocked clients. `peaks` are those of [`quorate_machine::Peaks`].
    fn offer_to_yield(&self, work: &mut BTreeMap<u16, Work>, peaks: BTreeMap<Bytes, usize>) {
        if self.agreed_rules() < Rules::YIELDS {
            return;
        }
        for work in work.values_mut() {
            work.conditions.push(Condition::Yield(Yield::Offered));
        }
        for (key, len) in peaks {
            if let Some(work) = work.get_mut(&self.ring().shard_of(&key)) {
                work.conditions.push(Condition::Yield(Yield::Peak { key, len }));
            }
        }
    }

    /// Sends a request to the shards of its plan.
    async fn execute_planned(
        &self,
        request: &Execution,
        mut plan: Plan,
        route: Route,
        asked: WriteOptions,
    ) -> Result<Outcome> {
        let shards = plan.work.len();
        if !request.only_reads() {
            Work::check_size(plan.work.values())?;
            if request.is_pipeline && route == Route::Commit {
                self.limit_replies(&mut plan.work, PIPELINE_VOTE_BYTES);
            }
        }
        let ran = match route {
            Route::Read => {
                let read = self
                    .read_each(&plan.work, ReadOptions::REPLIES, asked.deadline)
                    .await?;
                read.map_or(Ran::Conflict, |(replies, _)| Ran::Replies(replies))
            }
            Route::Write => self.write_only(std::mem::take(&mut plan.work), asked).await?,
            _ => {
                let commit = Commit::of(std::mem::take(&mut plan.work));
                Box::pin(self.transact(&commit, asked)).await?
            }
        };
        self.outcome_of(request, &plan, shards, ran).await
    }

    /// Merges what so many shards have replied to a plan.
    async fn outcome_of(&self, request: &Execution, plan: &Plan, shards: usize, ran: Ran) -> Result<Outcome> {
        Ok(match ran {
            Ran::Conflict => Outcome::Conflict,
            Ran::Failed(_, failed) if !request.strict && shards < 2 => Outcome::Replies(vec![failed.reply]),
            Ran::Failed(_, failed) if !request.strict => {
                Outcome::Replies(vec![self.first_failure(request, failed.reply).await?])
            }
            Ran::Failed(shard, failed) => {
                let at = plan.command_at(shard, failed.at as usize);
                Outcome::Failed(at.unwrap_or_default(), failed.reply)
            }
            Ran::Replies(replies) => {
                let replies = match request.id {
                    Some(_) => self.recorded_replies(request, plan, &replies).await,
                    None => plan.merge(&replies),
                };
                match Optimistic::failed(&replies).filter(|_| request.strict && request.only_reads()) {
                    Some((at, reply)) => Outcome::Failed(at, reply),
                    None => Outcome::Replies(replies),
                }
            }
        })
    }

    pub(crate) fn plan_for(&self, commands: &[Command], conditions: &[Condition]) -> Option<Plan> {
        let ring = self.ring();
        let placed = self.placed(commands, &ring);
        let commands = placed.as_deref().unwrap_or(commands);
        let mut plan = Plan::new(commands, conditions, ring.shards(), &|key| ring.shard_of(key))?;
        plan.note_given(|shard| ring.given(shard));
        Some(plan)
    }

    /// The versions of keys, as conditions for a later request.
    ///
    /// # Errors
    /// No leader in time.
    pub async fn versions(&self, keys: &[Bytes]) -> Result<Vec<Condition>> {
        let deadline = Instant::now() + self.request_timeout();
        let exists = [Command::Exists { keys: keys.to_vec() }];
        let mut waits = Waits::until(deadline);
        loop {
            let Some(plan) = self.plan_for(&exists, &[]) else {
                return Ok(Vec::new());
            };
            let seen = self.read_each(&plan.work, ReadOptions::VERSIONS, deadline).await;
            if is_moved(&seen) && waits.wait(self).await {
                continue;
            }
            let touched = seen?.map(|(_, touched)| touched).unwrap_or_default();
            return Ok(touched.into_values().flatten().collect());
        }
    }

    pub(crate) fn number(&self, id: Option<(RequestId, u64)>, group: GroupId) -> Number {
        let number = match id {
            Some((id, below)) => Number::Clients(id, below),
            None => Number::Ours(self.execution().numbering.begin(group)),
        };
        tracking::numbered(number.id());
        sent::note(Sent::Write(number.id()));
        number
    }
}

impl Situation for Node {
    fn rules(&self) -> Rules {
        self.agreed_rules()
    }

    fn are_led(&self, keys: &[&Bytes]) -> bool {
        let ring = self.ring();
        // Usually all shards have leaders, which is quicker to find out than the shards of many keys.
        keys.len() > ring.shards().into() && (0..ring.shards()).all(|shard| self.has_leader(shard))
            || keys.iter().all(|key| self.has_leader(ring.shard_of(key)))
    }

    fn is_contended(&self, request: &Execution) -> bool {
        let contention = &self.execution().contention;
        // Any other key would be copied from another node, and may be too large for that.
        let is_near = |key: &Bytes| self.has_replica_of(key) || contention.has_any(std::slice::from_ref(key));
        let joins = |keys: Vec<Bytes>| contention.group_of(&keys).is_some() && keys.iter().all(is_near);
        !contention.is_over() && Optimistic::keys(&request.commands).is_some_and(joins)
    }

    fn is_tracked(&self) -> bool {
        tracking::is_tracking()
    }

    fn has_feeds(&self) -> bool {
        self.users().has_feeds()
    }

    fn trusts_watches(&self) -> bool {
        self.execution().jobs.trusts_watches()
    }
}

/// Takes the commands and conditions back from a request.
fn work_of(request: PeerRequest) -> Work {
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
