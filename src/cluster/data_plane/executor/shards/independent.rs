//! Attempts independent commands that use only one shard ([`Route::Each`](quorate_txn::Route::Each)). Most requests are like that.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::ShardOutcome;
use super::bundles::{Bundles, SendJoined};
use super::joined_write::JoinedWrite;
use super::options::WriteOptions;
use super::reader::Reader;
use super::writer::Writer;
use crate::data_plane::executor::time_limit::TimeLimit;
use crate::data_plane::memory::Memory;
use crate::data_plane::pubsub::events::Missed;
use crate::rpc::errors::unexpected;
use crate::rpc::messages::PeerReply;
use crate::rpc::router::Router;
use crate::rpc::work_time::time_for_commands;
use quorate_base::{Error, GroupId, Mutant, Reply, Result, RetryReason, mutant};
use quorate_host::{Stripes, random_u64};
use quorate_machine::{Command, Machine, Mode, Read, RequestOption, Seen, Shard, Terms, Yield};

/// What a read of a pipeline is checked against, and what the check has found.
#[derive(Default)]
pub(crate) struct Unchanged {
    /// From [`Independent::settled`]. It counts only for the first attempt, since the next one may go to another shard.
    pub since: Option<u64>,
    /// How many of the first commands have read keys that have not changed since.
    pub count: usize,
}

pub(crate) struct Independent {
    router: Router,
    memory: Memory,
    missed: Missed,
    reader: Arc<Reader>,
    writer: Arc<Writer>,
    bundles: Arc<Bundles>,
    /// For each shard: the [settled](Shard::settled) version that it has last reported, with the epoch of the cluster map at that time. A
    /// version of another epoch may be that of a group which is gone.
    told: Stripes<BTreeMap<u16, (u64, u64)>>,
    no_terms: Terms,
}

impl Independent {
    pub(crate) fn new(
        router: Router,
        memory: Memory,
        missed: Missed,
        reader: Arc<Reader>,
        writer: Arc<Writer>,
        bundles: Arc<Bundles>,
    ) -> Independent {
        Independent {
            told: Stripes::default(),
            no_terms: Terms::default(),
            router,
            memory,
            missed,
            reader,
            writer,
            bundles,
        }
    }

    /// A version up to which all writes to the shard have been committed by now. Too low a value is safe: it only makes reads count as
    /// changed, so that they are repeated.
    #[must_use]
    pub(crate) fn settled(&self, shard: u16) -> u64 {
        let epoch = self.router.map().get().epoch;
        let told = self.told.of(shard.into()).get(&shard).copied();
        let told = told.filter(|(of, _)| *of == epoch).map(|(_, version)| version);
        let replica = self.router.group(GroupId::Shard(shard));
        let settled = |machine: &Machine| machine.as_shard().map(Shard::settled);
        let here = replica.and_then(|group| group.peek(settled));
        told.max(here).unwrap_or(0)
    }

    /// Returns the replies to the first commands. The others were not executed, because these replies are large. `None`: they were in a
    /// joined write that had no effect.
    ///
    /// # Errors
    /// As for `Executor::execute`, and [`Error::Again`].
    pub(crate) async fn write(
        self: &Arc<Self>,
        shard: u16,
        commands: &[Command],
        may_join: bool,
        limit: &mut TimeLimit<'_>,
    ) -> Result<Option<Vec<Reply>>> {
        // Refuses early, without a log entry. Only on the leader: a follower may lag behind deletions that have already freed memory.
        let leads = || {
            self.router
                .group(GroupId::Shard(shard))
                .is_some_and(|group| group.is_leader())
        };
        if self.memory.refuses(commands) && leads() {
            return Err(Error::OutOfMemory);
        }
        let asked = WriteOptions::new(commands, Mode::Each, limit);
        let sender = || -> SendJoined {
            let this = Arc::clone(self);
            Box::new(move |joined| drop(quorate_host::spawn(this.write_joined(shard, joined))))
        };
        if may_join && let Some(share) = self.bundles.join(shard, commands, &asked, sender) {
            return share.replies(&asked.context.sent).await.transpose();
        }
        match self
            .writer
            .write_one(shard, commands, &self.no_terms, &asked)
            .await?
        {
            ShardOutcome::Replies(replies) => Ok(Some(replies)),
            ShardOutcome::Again(reason) => Err(Error::Again(reason)),
            ShardOutcome::Conflict | ShardOutcome::Failed(_) => {
                let why = format!("shard {shard} has taken independent commands for a transaction");
                Err(Error::Stopped(why))
            }
        }
    }

    async fn write_joined(self: Arc<Self>, shard: u16, joined: JoinedWrite) {
        let (asked, terms) = (joined.options(), Terms::from(RequestOption::Yield(Yield::Joined)));
        let written = self
            .writer
            .write_one(shard, &joined.commands, &terms, &asked)
            .await;
        let is_abandoned =
            asked.context.callers.are_abandoned() && !mutant::is(Mutant::JoinedWriteAbandonedByOne);
        let result = match written {
            Ok(ShardOutcome::Replies(replies)) => Ok(replies),
            // It may have run. Sending its writes again one by one, under new numbers, could run them twice.
            Err(error) if !error.is_definite() && !mutant::is(Mutant::UnknownJoinedWriteSplit) => Err(error),
            // Each write would meet the same outage. But if one client gave up and so ended the retries, the others must not fail for it.
            Err(error @ Error::Unavailable(_)) if !is_abandoned => Err(error),
            // Nothing has run, so each is retried by itself. One write may be the cause: it needs memory, its key moved, its client left.
            Ok(_) | Err(_) => {
                self.bundles.pause_joining(shard);
                Ok(Vec::new())
            }
        };
        joined.complete(result);
    }

    /// As [`Independent::write`], for commands that only read. They are borrowed, and left as they were.
    pub(crate) async fn read(
        &self,
        shard: u16,
        commands: &mut Vec<Command>,
        unchanged: &mut Unchanged,
        limit: &mut TimeLimit<'_>,
    ) -> Result<Vec<Reply>> {
        let since = unchanged.since.take();
        let epoch = since.map(|_| self.router.map().get().epoch);
        let more = time_for_commands(&*commands);
        let read = self.read_of(std::mem::take(commands), since);
        let seen = match self.router.read_under_lease(GroupId::Shard(shard), &read) {
            Some(seen) => Ok(seen),
            None => {
                let deadline = limit.span(more).deadline;
                self.reader.send(limit.context, shard, &read, deadline).await
            }
        };
        if let Read::Pipeline { commands: lent, .. } | Read::Run { commands: lent, .. } = read {
            *commands = lent;
        }
        let (replies, missed) = match seen? {
            Seen::Pipeline {
                replies,
                missed,
                unchanged: count,
                settled,
            } => {
                if let Some(epoch) = epoch {
                    self.told.of(shard.into()).insert(shard, (epoch, settled));
                    unchanged.count = count;
                }
                (replies, missed)
            }
            Seen::Moved => return Err(Error::Again(RetryReason::Moved)),
            other => return Err(unexpected(&PeerReply::Seen(other))),
        };
        self.missed.add(missed);
        Ok(replies)
    }

    fn read_of(&self, commands: Vec<Command>, since: Option<u64>) -> Read {
        let (seed, misses) = (random_u64(), self.reader.reports_misses());
        Read::Pipeline {
            commands,
            seed,
            misses,
            since,
        }
    }
}
