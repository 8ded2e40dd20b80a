//! Lets the transactions and messages of a pipeline join a burst, so that they can share a commit with the commands around them.
//!
//! `MULTI` and the commands that it queues use no data, so they are handled at once, and only their replies wait in the burst.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::exec::is_plain;
use super::requests::Session;
use crate::burst::{self, Burst, Item};
use crate::catalogue::table::{self, GatewayCommand};
use crate::observe::stats::StatsSlot;
use quorate_base::Reply;
use quorate_base::limits::LARGE_BYTES;
use quorate_machine::{ChannelMessage, commands};

#[derive(Clone, Copy)]
pub(super) enum Joining {
    /// `MULTI`, or a command that it queues.
    Queues,
    Exec,
    Publish(&'static GatewayCommand),
}

impl Session {
    /// How a request joins the burst, if it does. `is_last`: no other has arrived behind it.
    pub(super) fn joining(&self, request: &[Bytes], burst: &Burst, is_last: bool) -> Option<Joining> {
        let (is_first, is_open) = (burst.items.is_empty(), self.transaction.is_open());
        let is = |name: &str| request[0].eq_ignore_ascii_case(name.as_bytes());
        let publishes = is("publish") || is("spublish");
        if is_first && is_last {
            None
        } else if is("exec") {
            // An `EXEC` in a burst carries no conditions, so one with arguments or a `WATCH` has to run by itself.
            let joins = request.len() == 1
                && !self.transaction.has_watched()
                && self.transaction.multi().is_some_and(is_plain);
            joins.then_some(Joining::Exec)
        } else if is_first && !(publishes && !is_open && self.node.replicates_messages()) {
            None
        } else if is_open {
            (publishes || commands::find(&request[0]).is_some()).then_some(Joining::Queues)
        } else if publishes && request.iter().map(Bytes::len).sum::<usize>() <= LARGE_BYTES {
            table::find(&request[0]).map(Joining::Publish)
        } else {
            is("multi").then_some(Joining::Queues)
        }
    }

    /// As [`Session::joining`], in a burst that is one numbered request. `steps/cut.rs` has made sure that all its requests can join. `None`
    /// for a data command outside `MULTI`.
    pub(super) fn joining_numbered(&self, request: &[Bytes]) -> Option<Joining> {
        let own = table::find(&request[0]);
        match (self.transaction.multi(), own) {
            (Some(multi), Some(own)) if own.name == "exec" && !multi.is_spoilt() => Some(Joining::Exec),
            (None, None) if self.gathers() => None,
            (None, Some(own)) if self.gathers() && table::effect(request).is_write() => {
                Some(Joining::Publish(own))
            }
            _ => Some(Joining::Queues),
        }
    }

    pub(super) async fn join(&mut self, joining: Joining, request: Vec<Bytes>, burst: &mut Burst) {
        match joining {
            Joining::Queues => {
                // A failure of this request must not refuse the writes before it, which have yet to run.
                let order = std::mem::take(&mut self.order);
                self.order.number = order.number;
                let reply = self.reply_to(&request, Instant::now()).await;
                let own = std::mem::replace(&mut self.order, order);
                let has_failed = own.has_failed();
                self.order.error = self.order.error.take().or(own.error);
                burst.push(Item::known(reply, has_failed), None, request);
            }
            Joining::Exec => self.take_exec(request, burst).await,
            Joining::Publish(own) => {
                let (place, args) = (StatsSlot::of_own(own.name, &[]), &request[1..]);
                if self.admits(table::check(own, args), place, &request, burst) {
                    let message = ChannelMessage::of_command(own.name.as_bytes(), &args[0], &args[1]);
                    burst.push(Item::Publish(Box::new(message)), Some(place), request);
                }
            }
        }
    }

    async fn take_exec(&mut self, request: Vec<Bytes>, burst: &mut Burst) {
        let place = StatsSlot::of_own("exec", &[]);
        let allowed = self.check_rights(&request);
        let Some((mut multi, ..)) = self.transaction.end() else {
            return burst.push(Item::Ready(Reply::err("ERR EXEC without MULTI")), None, request);
        };
        if let Err(refused) = allowed {
            self.shared.stats.rejected(place);
            let reply = burst::discarded(&refused.reply());
            burst.push(Item::known(reply, refused.is_temporary()), None, request);
            return;
        }
        burst
            .audited
            .add(burst.items.len(), std::mem::take(&mut multi.audited));
        burst.queued.push_back(multi.places());
        let exec = self.prepare_plain(multi, &mut burst.remember).await;
        let item = exec.map_or_else(Item::Ready, |exec| Item::Exec(Box::new(exec)));
        burst.push(item, Some(place), request);
    }

    /// Counts the commands inside the `EXEC`s among the first items of a burst, which have these replies.
    pub(super) fn count_joined(&self, burst: &mut Burst, replies: &[Reply], took: Duration) {
        if burst.queued.is_empty() {
            return;
        }
        let exec = Some(StatsSlot::of_own("exec", &[]));
        let (mut places, mut results) = (Vec::new(), Vec::new());
        for (_, reply) in burst
            .places
            .iter()
            .zip(replies)
            .filter(|(place, _)| **place == exec)
        {
            if let (Some(queued), Reply::Array(all)) = (burst.queued.pop_front(), reply) {
                places.extend(queued);
                // Only errors matter, and other replies may be large.
                results.extend(
                    all.iter()
                        .map(|one| if one.is_error() { one.clone() } else { Reply::Nil }),
                );
            }
        }
        self.books.count_queued(&places, &results, took);
    }
}
