//! Runs clients' requests ([`Execution`]): finds the shards of the keys, and reads or writes them atomically, on the route that
//! [`Job::classify`] chooses.
//!
//! [`Executor`] takes each request through the loop in `txn/request_loop.rs`. Each component holds only components from the rows below its
//! own, or from its left. `node/parts.rs` builds them.
//!
//! | where | components | job |
//! |---|---|---|
//! | `interactive/` | `DraftReads`, `Drafts` | run the commands between `BEGIN` and `COMMIT` |
//! | here | `Executor`, `Guests` | drive the requests of this node's clients, and those that other gateways have forwarded |
//! | `batches/` | `Crowding`, `Timing`, `Attempts`, `Batches`, `Forwarder` | commit jobs together |
//! | `computed/` | `Functions`, `Fetcher`, `Surroundings`, `Runner` | run jobs outside the log |
//! | here | `Losers`, `KeyTurns`, `Conflicts` | take turns on disputed keys, and find transactions that have lost already |
//! | `shards/` | `Bundles`, `Reader`, `Settler`, `Writer`, `Records`, `Plans`, `Independent` | send requests to groups |
//! | here | `Planner`, `ClusterTime`, `Waiters` | tell what the node knows |

pub(crate) mod batches;
pub(crate) mod computed;
pub(crate) mod conflicts;
pub(crate) mod context;
mod driver;
pub(crate) mod guests;
pub(crate) mod interactive;
pub(crate) mod losers;
pub(crate) mod planner;
pub(crate) mod shards;
mod situation;
pub(crate) mod time;
mod time_limit;
pub(crate) mod turns;
pub(crate) mod waiters;
pub(crate) mod watching;

use std::sync::Arc;

use self::batches::forward::Forwarder;
use self::batches::schedule::Batches;
use self::conflicts::Conflicts;
use self::context::Context;
use self::driver::Serving;
use self::planner::Planner;
use self::shards::independent::Independent;
use self::shards::plans::Plans;
use self::shards::records::Records;
use self::time_limit::TimeLimit;
use self::turns::{KeyTurns, written_by};
use crate::data_plane::jobs::Scheduled;
use quorate_base::{Reply, Result};
use quorate_host::BoxFuture;
use quorate_machine::{Command, Rules};
use quorate_txn::{Execution, Job, Number, Outcome, Sending, serve};

pub(crate) struct Executor {
    pub conflicts: Arc<Conflicts>,
    pub key_turns: Arc<KeyTurns>,
    pub planner: Arc<Planner>,
    pub records: Arc<Records>,
    pub plans: Arc<Plans>,
    pub independent: Arc<Independent>,
    pub batches: Arc<Batches>,
    pub forwarder: Arc<Forwarder>,
}

/// The result of [`Executor::execute_each`].
#[derive(Default)]
pub struct Answered {
    /// The replies to the first commands. The others were not executed, because these replies are large or their keys have moved.
    pub replies: Vec<Reply>,
    /// All commands, so that they can be sent again.
    pub commands: Vec<Command>,
    /// How many of the first commands have read keys that have not changed since `Independent::settled` was called.
    pub unchanged: usize,
}

impl Executor {
    /// Runs commands atomically. Several shards are read as a snapshot, or written by two-phase commit.
    ///
    /// # Errors
    /// After every error except `Unknown` and `Stopped`, nothing was executed.
    pub(crate) fn execute<'a>(
        &'a self,
        context: &'a Context,
        mut request: Execution,
    ) -> BoxFuture<'a, Result<Outcome>> {
        // A repeat might reach a node of 0.4.0, which doesn't close the shortcut.
        if request.sending == Sending::First && self.planner.agreed_rules() < Rules::SHARD_MEMBERS {
            request.sending = Sending::Unmarked;
        }
        let number = request.id.map(|(id, below)| Number {
            id,
            below,
            coordinator: self.planner.coordinator_of(id),
            may_have_copies: request.sending != Sending::First,
        });
        Box::pin(async move {
            let mut serving = Serving::new(
                self,
                Job::new(request, number),
                TimeLimit::new(&self.planner, context),
            );
            // Never forward a tracking client's script: only this node can register the keys that it reads, or invalidations would be lost.
            serving.job.stays = context.tracking.is_some();
            let result = serve(&mut serving).await;
            let request = &serving.job.request;
            match result {
                _ if !request.exec || request.conditions.is_empty() => {}
                Ok(Outcome::Conflict) => {
                    let written = written_by(request.commands.iter());
                    let (conditions, losses) = (&request.conditions, request.losses);
                    Box::pin(self.conflicts.note_lost(context, conditions, &written, losses)).await;
                }
                _ => self.key_turns.losers.note_win(&request.conditions),
            }
            result
        })
    }

    /// Runs independent commands on their only shard, in order. `since` is from `Independent::settled`, if the caller has to know which
    /// reads are unchanged. This future is small, and is not boxed.
    ///
    /// # Errors
    /// As for [`Executor::execute`].
    pub(crate) async fn execute_each(
        &self,
        context: &Context,
        shard: u16,
        commands: Vec<Command>,
        since: Option<u64>,
    ) -> Result<Answered> {
        let mut serving = Serving::new(
            self,
            Job::each(commands, shard),
            TimeLimit::new(&self.planner, context),
        );
        serving.unchanged.since = since;
        let replies = match serve(&mut serving).await? {
            Outcome::Replies(replies) => replies,
            Outcome::Conflict | Outcome::Failed(..) => Vec::new(),
        };
        let mut commands = std::mem::take(&mut serving.job.request.commands);
        // `left` has the commands that were split off after a slot move. They haven't run, and go back to the caller in order.
        commands.append(&mut serving.left);
        Ok(Answered {
            replies,
            commands,
            unchanged: serving.unchanged.count,
        })
    }

    /// Runs a job that another gateway has forwarded, because this node leads its keys (`batches/forward.rs`).
    async fn execute_guest(&self, mut one: Box<Scheduled>, limit: TimeLimit<'_>) -> Result<Outcome> {
        let mut serving = Serving::new(self, std::mem::take(&mut one.job), limit);
        serving.scheduled = Some(one);
        serve(&mut serving).await
    }
}
