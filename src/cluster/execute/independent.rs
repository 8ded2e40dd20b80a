//! Runs independent commands that use only one shard, in order. Most requests are like that, so they skip the plan.

use tokio::time::Instant;

use super::{ShardOutcome, WriteOptions, work_of};
use crate::node::Node;
use crate::rpc::caller::Waiting;
use crate::rpc::errors::unexpected;
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::work_time::time_for_commands;
use quorate_base::{Error, GroupId, Reply, Result};
use quorate_host::BoxFuture;
use quorate_host::random_u64;
use quorate_machine::{Command, Machine, Mode, Read, Rules, Seen, Shard};
use quorate_txn::Work;

/// What a shard has made of independent commands.
pub struct Answered {
    /// The replies to the first commands. The others were not executed, because these replies are large. If there are none, keys have
    /// moved to another shard.
    pub replies: Vec<Reply>,
    /// All commands, so that they can be sent again.
    pub commands: Vec<Command>,
    /// So many of the first commands have read keys that have not changed since [`Node::settled`] was called.
    pub unchanged: usize,
}

impl Node {
    /// Whether shards tell which reads of a pipeline are unchanged. They do once an upgrade is final.
    #[must_use]
    pub fn reads_pipelines(&self) -> bool {
        self.agreed_rules() >= Rules::WHOLE_REPLIES
    }

    /// A version up to which all writes to the shard have been committed by now.
    #[must_use]
    pub fn settled(&self, shard: u16) -> u64 {
        let epoch = self.router().map().get().epoch;
        let told = self.execution().settled(shard, epoch);
        let replica = self.group(GroupId::Shard(shard));
        let settled = |machine: &Machine| machine.as_shard().map(Shard::settled);
        let here = replica.and_then(|group| group.peek(settled));
        told.max(here).unwrap_or(0)
    }

    /// Runs the commands. `since` is from [`Node::settled`], if the caller has to know which reads are unchanged.
    ///
    /// # Errors
    /// As for [`Node::execute`].
    pub fn execute_on(
        &self,
        shard: u16,
        commands: Vec<Command>,
        since: Option<u64>,
    ) -> BoxFuture<'_, Result<Answered>> {
        Box::pin(self.run_on(shard, commands, since))
    }

    async fn run_on(&self, shard: u16, commands: Vec<Command>, since: Option<u64>) -> Result<Answered> {
        let more = time_for_commands(&commands);
        let deadline = Instant::now() + self.request_timeout() + more;
        let _waiting = Waiting::after(more);
        if commands.iter().all(|command| !command.is_write()) {
            return self.read_on(shard, commands, since, deadline).await;
        }
        // Only the leader knows how much memory keys take that its clients have deleted.
        if self.node_state().memory.refuses(&commands)
            && self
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

    async fn read_on(
        &self,
        shard: u16,
        commands: Vec<Command>,
        since: Option<u64>,
        deadline: Instant,
    ) -> Result<Answered> {
        let (seed, misses) = (random_u64(), self.reports_misses());
        let epoch = since.map(|_| self.router().map().get().epoch);
        let request = PeerRequest::Read(if self.reads_pipelines() {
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
        let (replies, missed, unchanged) = match self
            .ask_to_read(GroupId::Shard(shard), &request, deadline)
            .await?
        {
            Seen::Pipeline {
                replies,
                missed,
                unchanged,
                settled,
            } => {
                if let Some(epoch) = epoch {
                    self.execution().note_settled(shard, epoch, settled);
                }
                (replies, missed, unchanged)
            }
            Seen::Run { replies, missed, .. } => (replies, missed, 0),
            Seen::Moved => Default::default(),
            other => return Err(unexpected(&PeerReply::Seen(other))),
        };
        self.node_state().missed.add(missed);
        Ok(Answered {
            replies,
            commands: work_of(request).commands,
            unchanged,
        })
    }
}
