//! Strict transactions (`MULTI STRICT`): if a command fails, none of the transaction's commands has an effect. In plain transactions, as
//! in Redis, the other commands are executed.
//!
//! In a cross-shard transaction, that shard also votes no for good, which aborts the other shards' parts. If a watched key has changed on
//! one shard and a command fails on another, the client hears of whichever came first.

use serde::{Deserialize, Serialize};

use crate::Command;
use quorate_base::{Error, ErrorKind, Mutant, Reply, mutant};

/// Why a strict transaction was rolled back: the first failed command of one shard.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Failed {
    /// Position among the transaction's commands for that shard, from 0.
    pub at: u32,
    /// The command's reply. For [`Command::RecordedReplies`], the array of all replies that it returns.
    pub reply: Reply,
}

impl Failed {
    /// Whether the command failed because memory is full.
    #[must_use]
    pub fn for_memory(&self) -> bool {
        self.reply.error_kind() == Some(ErrorKind::OutOfMemory)
    }

    /// Tells the failure of a command from the refusal of the whole request.
    ///
    /// # Errors
    /// Memory is full, or the request is beyond a limit.
    pub fn of_command(self) -> Result<Failed, Error> {
        match &self.reply {
            _ if self.for_memory() => Err(Error::OutOfMemory),
            // The shard's rules aren't known here, and under older ones this fails a transaction that isn't strict.
            Reply::Error(why) if self.reply.resembles_limit() => {
                Err(Error::Invalid(why.trim_start_matches("ERR ").into()))
            }
            _ => Ok(self),
        }
    }
}

/// The first failed command. `None` if all have succeeded, or if the transaction isn't strict.
pub(crate) fn failed(strict: bool, commands: &[Command], replies: &[Reply]) -> Option<Failed> {
    if mutant::is(Mutant::StrictErrorsApplied) {
        return None;
    }
    if !strict {
        return None;
    }
    let ran = (0..).zip(commands.iter().zip(replies));
    let mut failed = ran.filter(|(_, (command, reply))| match (command, reply) {
        // The commands ran outside the log, and these are their replies.
        (Command::RecordedReplies { .. }, Reply::Array(replies)) => replies.iter().any(Reply::is_error),
        (_, reply) => reply.is_error(),
    });
    failed.next().map(|(at, (_, reply))| Failed {
        at,
        reply: reply.clone(),
    })
}
