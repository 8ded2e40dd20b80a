//! A step of a burst that sends one request to each of its shards, all at the same time.
//!
//! On a connection that expects an order, only reads go to several shards at once. Reads of unchanged keys linearize at the start of
//! the step. The first read of a changed key linearizes when its shard answers, and so do the reads of that shard which directly follow
//! it. Any later read may show an older state than these, so it is sent again.

use std::pin::pin;
use std::vec::IntoIter;

use futures::future::join_all;
use smallvec::SmallVec;

use super::Item;
use super::run::{OnShard, Running};
use quorate_base::{Error, Mutant, Reply, Result, mutant};
use quorate_cluster::Answered;
use quorate_machine::Command;

/// After reads had to be sent again, the next step has this many times the reads that counted, and at least [`READS_MIN`]. So keys that
/// change all the time cost work in proportion to the pipeline's length.
const READS_GROWTH: usize = 4;
const READS_MIN: usize = 128;

/// The part of a shard's answer that has yet to be handed to the items.
struct Part {
    shard: u16,
    replies: IntoIter<Reply>,
    commands: IntoIter<Command>,
    unchanged: usize,
    /// The error of the whole request.
    error: Option<Error>,
}

impl Part {
    fn new(shard: u16, answered: Result<Answered>) -> Part {
        let (answered, error) = match answered {
            Ok(answered) => (answered, None),
            Err(error) => (Answered::default(), Some(error)),
        };
        Part {
            shard,
            replies: answered.replies.into_iter(),
            commands: answered.commands.into_iter(),
            unchanged: answered.unchanged,
            error,
        }
    }
}

impl Running<'_> {
    /// Runs the commands. Those that are not answered stay among the items.
    pub(super) async fn run_on_shards(&mut self, step: &[OnShard]) {
        let mut by_shard: SmallVec<(u16, Vec<Command>), 1> = SmallVec::new();
        for one in step {
            let Item::Run(command) = std::mem::replace(&mut self.items[one.at], Item::Ready(Reply::Nil))
            else {
                continue;
            };
            if one.is_write {
                self.wrote.insert(one.shard);
            }
            match by_shard.binary_search_by_key(&one.shard, |(shard, _)| *shard) {
                Ok(at) => by_shard[at].1.push(command),
                Err(at) => by_shard.insert(at, (one.shard, vec![command])),
            }
        }
        let (node, context) = (self.node, self.context);
        if let [(shard, commands)] = &mut by_shard[..] {
            // Pinned, so that it is built in its place. `await` alone would copy all of it there.
            let answered = pin!(node.execute_each(context, *shard, std::mem::take(commands), None)).await;
            return self.take_replies(step, &mut [Part::new(*shard, answered)], false);
        }
        let is_checked = self.order.is_total();
        // `settled` is called for all shards before the first request is sent. So keys that are unchanged since then had the values that
        // were read at one common moment.
        let requests = by_shard.into_iter().map(|(shard, commands)| {
            let since = is_checked.then(|| node.settled(shard));
            async move { Part::new(shard, node.execute_each(context, shard, commands, since).await) }
        });
        let mut parts = join_all(requests).await;
        self.take_replies(step, &mut parts, is_checked);
    }

    /// Gives the items their replies, or their commands back. With `is_checked`, only replies that are in order count.
    fn take_replies(&mut self, step: &[OnShard], parts: &mut [Part], is_checked: bool) {
        let (mut changed, mut in_order) = (None, true);
        for (count, one) in step.iter().enumerate() {
            let Ok(part) = parts.binary_search_by_key(&one.shard, |part| part.shard) else {
                continue;
            };
            let part = &mut parts[part];
            if let Some(error) = &part.error {
                let reply = self.order.reply_to(error, Some(one.shard));
                self.answer(one.at, reply, Some(one.shard));
                continue;
            }
            let (reply, command) = (part.replies.next(), part.commands.next());
            // Another shard may have answered before the one with the changed key did. And a read without a reply runs in a later step,
            // so the replies behind it would be older than its own.
            if is_checked && in_order && (reply.is_none() || changed.is_some_and(|shard| shard != one.shard))
            {
                in_order = false;
                self.reads_max = READS_MIN.max(READS_GROWTH * count);
            }
            // This comes after the check, since the first read of a changed key is still in order.
            match part.unchanged.checked_sub(1) {
                Some(left) => part.unchanged = left,
                None if mutant::is(Mutant::PipelineReadsUnchecked) => {}
                None => changed = Some(one.shard),
            }
            match (reply.filter(|_| in_order), command) {
                (Some(reply), _) => self.answer(one.at, reply, Some(one.shard)),
                // Safe to send again: either the shard has not run it, or it is a read.
                (None, Some(command)) => self.items[one.at] = Item::Run(command),
                (None, None) => self.answer(one.at, Reply::err("ERR stopped: a command is missing"), None),
            }
        }
    }
}
