//! The error that answers a failed command over several shards.

use crate::node::Node;
use quorate_base::{Reply, Result};
use quorate_machine::Command;
use quorate_txn::{Execution, Outcome};

impl Node {
    /// The error that answers a failed command over several shards. `heard` is the one that arrived first, but
    /// a client expects that of the first key that fails. The command had no effect, so its keys can be checked
    /// again, all at the same moment.
    pub(crate) async fn first_failure(&self, request: &Execution, heard: Reply) -> Result<Reply> {
        let looks = Execution {
            commands: request
                .commands
                .first()
                .map(Command::looks_after_failing)
                .unwrap_or_default(),
            ..Execution::default()
        };
        let Outcome::Replies(seen) = Box::pin(self.execute(looks)).await? else {
            return Ok(heard);
        };
        let first = request
            .commands
            .first()
            .and_then(|command| command.first_failure(seen));
        Ok(first.unwrap_or(heard))
    }
}
