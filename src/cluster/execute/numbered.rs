//! Runs a single command under its client's number. Most writes of the Rust client are like that, so those on one key skip the plan.

use tokio::time::Instant;

use super::{Execution, Outcome, ShardOutcome, WriteOptions};
use crate::node::Node;
use crate::rpc::work_time::time_for_commands;
use quorate_base::{RequestId, Result};
use quorate_machine::{Command, Mode};
use quorate_txn::Work;

impl Node {
    /// As [`Node::execute`] for one command, with the client's number and watermark.
    ///
    /// # Errors
    /// As for [`Node::execute`].
    pub async fn execute_numbered(&self, command: Command, id: (RequestId, u64)) -> Result<Outcome> {
        let is_simple = command.is_write() && command.keys() == 1 && !command.is_all_or_nothing();
        let shard = self.shard_of(&command, &self.ring()).filter(|_| is_simple);
        let mut work = Work {
            commands: vec![command],
            conditions: Vec::new(),
        };
        if let Some(shard) = shard {
            Work::check_size(std::iter::once(&work))?;
            let more = time_for_commands(&work.commands);
            let asked = WriteOptions {
                id: Some(id),
                mode: Mode::Together,
                more,
                deadline: Instant::now() + self.request_timeout() + more,
            };
            work = match self.write_one(shard, work, asked).await? {
                ShardOutcome::Replies(replies, _) => return Ok(Outcome::Replies(replies)),
                ShardOutcome::Failed(failed) => return Ok(Outcome::Replies(vec![failed.reply])),
                ShardOutcome::Conflict => return Ok(Outcome::Conflict),
                ShardOutcome::Moved(work) => work,
            };
        }
        let request = Execution {
            commands: work.commands,
            id: Some(id),
            ..Execution::default()
        };
        self.execute(request).await
    }
}
