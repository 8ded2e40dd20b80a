//! Optimistic transactions, for commands that need data of several shards at once: read all keys with their
//! versions, run the commands outside the log ([`Scratch`](super::Scratch)), then commit the writes on condition that
//! nothing read has changed.
//!
//! ```text
//!  keys ─▶ values + versions ─run─▶ replies + writes ─▶ commit if versions are unchanged ─conflict─▶ again
//!                                └─strict and a command failed─▶ replies only, under the same condition
//! ```

use bytes::Bytes;

use super::scratch::Ran;
use quorate_base::{Mutant, Reply, mutant};
use quorate_machine::commands::SplitCommand;
use quorate_machine::{Command, Condition, Touches};

/// The steps of such a transaction that don't depend on its batch.
pub struct Optimistic;

impl Optimistic {
    /// All keys that `commands` touch, with repetitions. `None` if one touches a whole shard or the whole keyspace, which
    /// cannot be fetched.
    #[must_use]
    pub fn keys(commands: &[Command]) -> Option<Vec<Bytes>> {
        let mut keys = Vec::with_capacity(commands.len());
        for command in commands {
            match command.touches() {
                Touches::Keys(more) => keys.extend(more.into_iter().cloned()),
                Touches::Everything | Touches::Shard(_) => return None,
            }
        }
        Some(keys)
    }

    /// The key that the replies to these commands are recorded with. It doesn't depend on what a run finds, so a retry has the same.
    #[must_use]
    pub fn record_key(commands: &[Command]) -> Bytes {
        let named = Self::keys(commands).unwrap_or_default();
        named.into_iter().min().unwrap_or_default()
    }

    /// For a single command that needs only a small part of its keys' data (such as `LMOVE`): what to read
    /// instead of the whole values.
    #[must_use]
    pub fn split(commands: &[Command]) -> Option<SplitCommand> {
        match commands {
            [command] => command.split(),
            _ => None,
        }
    }

    /// The result of such a command and the commands to commit, given the replies `seen` to its reads.
    ///
    /// # Errors
    /// Replies of an unexpected form.
    pub fn moves(split: &SplitCommand, strict: bool, seen: &[Reply]) -> Result<(Ran, Vec<Command>), String> {
        let moves = split.moves(seen);
        let (reply, mut moves) = moves.ok_or_else(|| format!("unexpected replies: {seen:?}"))?;
        let replies = vec![reply];
        let failed = Self::rolls_back(strict, &replies);
        if failed.is_some() {
            moves.clear();
        }
        let written = Self::keys(&moves).unwrap_or_default();
        Ok((
            Ran {
                replies,
                failed,
                written,
            },
            moves,
        ))
    }

    /// The first error among the replies, with its index.
    #[must_use]
    pub fn failed(replies: &[Reply]) -> Option<(usize, Reply)> {
        let at = replies.iter().position(Reply::is_error)?;
        Some((at, replies[at].clone()))
    }

    /// The failed command because of which a strict transaction has no effect.
    pub(super) fn rolls_back(strict: bool, replies: &[Reply]) -> Option<(usize, Reply)> {
        if mutant::is(Mutant::StrictErrorsApplied) {
            return None;
        }
        Self::failed(replies).filter(|_| strict)
    }

    /// Unpacks the replies from the committed `RecordedReplies`. They are from this run, or from an earlier run of the
    /// same request.
    #[must_use]
    pub fn replies(outcome: Vec<Reply>) -> Vec<Reply> {
        match outcome.into_iter().next() {
            Some(Reply::Array(replies)) => replies,
            other => other.into_iter().collect(),
        }
    }

    /// The conditions for the commit: the client's own, and that no fetched key has changed. If both name a
    /// key with different versions, one fails, which is right: the key has changed.
    #[must_use]
    pub fn conditions(watched: &[Condition], touched: Vec<Condition>) -> Vec<Condition> {
        if mutant::is(Mutant::OptimisticWithoutConditions) {
            return watched.to_vec();
        }
        let touched = touched.into_iter().map(Condition::for_commit);
        watched.iter().cloned().chain(touched).collect()
    }
}
