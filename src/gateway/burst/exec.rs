//! The data commands of an `EXEC`, and its reply.

use std::collections::BTreeSet;

use super::{Order, note_writes};
use quorate_base::{Error, Reply, Result};
use quorate_cluster::{Context, Execution, Node, Outcome};
use quorate_machine::Command;

#[derive(Debug, Default)]
pub(crate) struct Exec {
    pub commands: Vec<Command>,
    /// The names of all queued commands, with the replies to those that are not among `commands`.
    pub queue: Vec<(&'static str, Option<Reply>)>,
    pub is_strict: bool,
}

impl Exec {
    /// Runs it as a request of its own, with the conditions and the number of `request`. The reply is an array if it has committed.
    pub(crate) async fn run(
        mut self,
        node: &Node,
        context: &Context,
        request: Execution,
        order: &mut Order,
        wrote: &mut BTreeSet<u16>,
    ) -> Reply {
        let request = Execution {
            commands: std::mem::take(&mut self.commands),
            exec: true,
            strict: self.is_strict,
            ..request
        };
        match execute(node, context, request, wrote).await {
            Ok(Outcome::Replies(replies)) => self.reply(&mut replies.into_iter()),
            Ok(Outcome::Conflict) => Reply::NilArray,
            Ok(Outcome::Failed(place, reply)) if self.is_strict => self.failed_at(place, &reply),
            Ok(Outcome::Failed(_, reply)) => reply,
            Err(error) if error == Error::OutOfMemory || error.is_disk_full() => {
                discarded(&order.reply_to(&error, None))
            }
            Err(error) => order.reply_to(&error, None),
        }
    }

    /// The reply after the commit. Takes one of `replies` for each data command.
    pub(super) fn reply(&mut self, replies: &mut impl Iterator<Item = Reply>) -> Reply {
        let all = self
            .queue
            .drain(..)
            .map(|(_, known)| known.or_else(|| replies.next()));
        Reply::Array(all.map(|reply| reply.unwrap_or(Reply::Nil)).collect())
    }

    /// The reply to a strict transaction whose data command number `place` has failed.
    fn failed_at(&self, place: usize, reply: &Reply) -> Reply {
        let mut data = self
            .queue
            .iter()
            .enumerate()
            .filter(|(_, (_, known))| known.is_none());
        let (at, name) = data
            .nth(place)
            .map_or((place, "?"), |(at, (name, _))| (at, *name));
        let why = match reply {
            Reply::Error(why) => why,
            _ => "ERR the command failed",
        };
        rolled_back(at, name, why)
    }
}

/// As [`Node::execute`], and fills in the reply to each `PUBLISH`, since shards don't know the subscribers. These are counted before the
/// commit, since one may leave as soon as it has the message.
pub(super) async fn execute(
    node: &Node,
    context: &Context,
    request: Execution,
    wrote: &mut BTreeSet<u16>,
) -> Result<Outcome> {
    note_writes(node, &request.commands, wrote);
    let mut counts = Vec::new();
    for (at, command) in request.commands.iter().enumerate() {
        if let Command::Publish { messages, .. } = command {
            counts.push((at, Box::pin(node.subscribers(&messages[0])).await));
        }
    }
    let mut outcome = node.execute(context, request).await?;
    if let Outcome::Replies(replies) = &mut outcome {
        for (at, count) in counts {
            if let Some(reply) = replies.get_mut(at) {
                *reply = reached(count);
            }
        }
    }
    Ok(outcome)
}

/// The reply to a `PUBLISH`.
pub(crate) fn reached(subscribers: u64) -> Reply {
    Reply::Int(i64::try_from(subscribers).unwrap_or(i64::MAX))
}

/// The reply to an `EXEC` that is refused with this error.
pub(crate) fn discarded(error: &Reply) -> Reply {
    let why = match error {
        Reply::Error(text) => text.trim_start_matches("ERR "),
        _ => "",
    };
    Reply::err(format!("EXECABORT Transaction discarded because of: {why}"))
}

/// The reply to a strict transaction whose queued command at this index has failed.
pub(crate) fn rolled_back(at: usize, name: &str, why: &str) -> Reply {
    let place = at + 1;
    Reply::err(format!(
        "EXECABORT Transaction rolled back because of command {place} ('{name}'): {why}"
    ))
}
