//! Runs independent commands that use only one shard, in order. Most requests are like that, so they skip the plan.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::reader::Reader;
use super::writer::Writer;
use super::{ShardOutcome, work_of};
use crate::execute::planner::{Planner, WriteOptions};
use crate::memory::Memory;
use crate::pubsub::events::Missed;
use crate::rpc::caller::Waiting;
use crate::rpc::errors::unexpected;
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::router::Router;
use crate::rpc::work_time::time_for_commands;
use quorate_base::{Error, GroupId, Reply, Result};
use quorate_host::{BoxFuture, Stripes, random_u64};
use quorate_machine::{Command, Machine, Mode, Read, Seen, Shard};
use quorate_txn::Work;

/// What a shard has made of independent commands.
pub struct Answered {
    /// The replies to the first commands. The others were not executed, because these replies are large. If there are none, keys have
    /// moved to another shard.
    pub replies: Vec<Reply>,
    /// All commands, so that they can be sent again.
    pub commands: Vec<Command>,
    /// So many of the first commands have read keys that have not changed since [`Independent::settled`] was called.
    pub unchanged: usize,
}

pub(crate) struct Independent {
    router: Router,
    memory: Memory,
    missed: Missed,
    planner: Arc<Planner>,
    reader: Arc<Reader>,
    writer: Arc<Writer>,
    /// For each shard: the epoch of the cluster map, and the [settled](Shard::settled) version that the shard has told then. A version of
    /// another epoch may be that of a group which is gone.
    told: Stripes<BTreeMap<u16, (u64, u64)>>,
}

impl Independent {
    pub(crate) fn new(
        router: Router,
        memory: Memory,
        missed: Missed,
        planner: Arc<Planner>,
        reader: Arc<Reader>,
        writer: Arc<Writer>,
    ) -> Independent {
        Independent {
            told: Stripes::default(),
            router,
            memory,
            missed,
            planner,
            reader,
            writer,
        }
    }

    /// A version up to which all writes to the shard have been committed by now.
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

    /// Runs the commands. `since` is from [`Independent::settled`], if the caller has to know which reads are unchanged.
    ///
    /// # Errors
    /// As for `Executor::execute`.
    pub(crate) fn execute_on(
        &self,
        shard: u16,
        commands: Vec<Command>,
        since: Option<u64>,
    ) -> BoxFuture<'_, Result<Answered>> {
        if commands.iter().any(Command::is_write) {
            Box::pin(self.write_on(shard, commands))
        } else {
            Box::pin(self.read_on(shard, commands, since))
        }
    }

    /// Returns the deadline of a request that needs `more` time than the usual one.
    fn begin_wait(&self, more: Duration) -> (Instant, Waiting) {
        let from = Instant::now() + more;
        (from + self.planner.request_timeout(), Waiting::beginning(from))
    }

    async fn write_on(&self, shard: u16, commands: Vec<Command>) -> Result<Answered> {
        let more = time_for_commands(&commands);
        let (deadline, _waiting) = self.begin_wait(more);
        // Only the leader knows how much memory keys take that its clients have deleted.
        if self.memory.refuses(&commands)
            && self
                .router
                .group(GroupId::Shard(shard))
                .is_some_and(|group| group.is_leader())
        {
            return Err(Error::OutOfMemory);
        }
        let asked = WriteOptions {
            id: None,
            mode: Mode::Each,
            more,
            deadline,
        };
        let conditions = Vec::new();
        let (replies, work) = match self
            .writer
            .write_one(shard, Work { commands, conditions }, asked)
            .await?
        {
            ShardOutcome::Replies(replies, work) => (replies, work),
            ShardOutcome::Moved(work) => (Vec::new(), work),
            ShardOutcome::Conflict | ShardOutcome::Failed(_) => {
                let why = format!("shard {shard} has taken independent commands for a transaction");
                return Err(Error::Stopped(why));
            }
        };
        Ok(Answered {
            replies,
            commands: work.commands,
            unchanged: 0,
        })
    }

    async fn read_on(&self, shard: u16, commands: Vec<Command>, since: Option<u64>) -> Result<Answered> {
        let (seed, misses) = (random_u64(), self.reader.reports_misses());
        let epoch = since.map(|_| self.router.map().get().epoch);
        let request = PeerRequest::Read(if self.planner.reads_pipelines() {
            Read::Pipeline {
                commands,
                seed,
                misses,
                since,
            }
        } else {
            Read::Run {
                commands,
                conditions: Vec::new(),
                seed,
                versions: false,
                misses,
            }
        });
        let group = GroupId::Shard(shard);
        let seen = match self.router.read_under_lease(group, &request) {
            Some(seen) => seen,
            None => {
                let (deadline, _waiting) = self.begin_wait(request.time());
                Box::pin(self.reader.ask_to_read(group, &request, deadline)).await?
            }
        };
        let (replies, missed, unchanged) = match seen {
            Seen::Pipeline {
                replies,
                missed,
                unchanged,
                settled,
            } => {
                if let Some(epoch) = epoch {
                    self.told.of(shard.into()).insert(shard, (epoch, settled));
                }
                (replies, missed, unchanged)
            }
            Seen::Run { replies, missed, .. } => (replies, missed, 0),
            Seen::Moved => Default::default(),
            other => return Err(unexpected(&PeerReply::Seen(other))),
        };
        self.missed.add(missed);
        Ok(Answered {
            replies,
            commands: work_of(request).commands,
            unchanged,
        })
    }
}
