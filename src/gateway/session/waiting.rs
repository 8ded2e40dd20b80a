//! Serves a connection's socket while its command blocks, or while clients are paused.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::FutureExt;
use tokio::io::AsyncReadExt;
use tokio::time::Instant;

use super::blocking::Blocking;
use super::requests::Session;
use super::socket::{Stop, sleep_until};
use crate::burst;
use crate::connections::hang_up::HangUp;
use crate::connections::output::Exchanged;
use crate::connections::signal::Signal;
use crate::observe::stats::StatsSlot;
use quorate_base::{GroupId, Reply};
use quorate_cluster::QueuedClient;
use quorate_host::Stream;
use quorate_machine::Command;
use quorate_machine::commands::Need;

/// The result of a wait.
pub(super) enum Waited {
    Answered(Reply),
    /// `CLIENT PAUSE` is over.
    Passed,
    /// The client has disconnected or was killed.
    Gone,
}

/// A blocking command with its place in the wait queues.
pub(super) struct Waiter {
    pub place: StatsSlot,
    blocking: Blocking,
    /// If it is `None`, the next wait joins the queues, at the place of the command's arrival.
    pub queued: Option<QueuedClient>,
    until: Option<Instant>,
    /// If it is an `XREAD` with `$`: all its ids, with spaces between them.
    pub resolved_ids: Option<Bytes>,
}

impl Waiter {
    pub(super) fn command(&self) -> &Command {
        &self.blocking.command
    }

    /// Takes the time for which the command has waited elsewhere off its timeout.
    pub(super) fn has_waited(&mut self, ms: u64) {
        let left = self.blocking.waits.timeout_ms.map(|all| all.saturating_sub(ms));
        self.until = left.and_then(after_ms);
    }
}

pub(super) enum Woken {
    /// This shard may have something for the command.
    Called(GroupId),
    TimedOut,
    /// Nothing has happened yet.
    Early,
    /// The client sends no more.
    HungUp,
    Ended(Waited),
}

impl Session {
    /// Waits for what has stopped the requests. Returns false if the client is gone.
    pub(super) async fn wait_out(
        &mut self,
        stop: Stop,
        stream: &mut Stream,
        buffer: &mut BytesMut,
        hang_up: &mut HangUp,
    ) -> io::Result<bool> {
        let waited = match stop {
            Stop::Waits(blocking) => self.wait(*blocking, stream, buffer, hang_up).await?,
            Stop::Paused { may_write } => self.pass(may_write, stream, buffer, hang_up).await?,
        };
        if let Waited::Answered(reply) = &waited {
            self.answer_waiting(reply);
        }
        Ok(!matches!(waited, Waited::Gone))
    }

    pub(super) fn answer_waiting(&mut self, reply: &Reply) {
        self.order.note(reply);
        self.reply(reply);
        self.tell_stale();
    }

    /// Runs a blocking command each time it is called, until it finds something or times out.
    async fn wait(
        &mut self,
        blocking: Blocking,
        stream: &mut Stream,
        buffer: &mut BytesMut,
        hang_up: &mut HangUp,
    ) -> io::Result<Waited> {
        let mut waiter = match self.begin_waiting(blocking).await {
            Ok(waiter) => waiter,
            Err(reply) => return Ok(Waited::Answered(reply)),
        };
        let waited = loop {
            let woken = match self
                .until_woken(&mut waiter, None, stream, buffer, hang_up)
                .await?
            {
                Woken::Ended(waited) => break waited,
                Woken::HungUp => {
                    break self
                        .run_after_end(waiter.blocking.name, &waiter.blocking.command)
                        .await;
                }
                woken => woken,
            };
            let work = self.try_waiting(&mut waiter, &woken).boxed();
            match hang_up.watch(stream, buffer, Instant::now(), work).await {
                Some(Reply::NilArray) => break Waited::Answered(Reply::NilArray),
                Some(reply) => {
                    let ended = stream.read_buf(buffer).now_or_never();
                    break self.hand_over(&waiter.blocking.command, reply, ended).await;
                }
                None => {}
            }
        };
        self.end_waiting(waiter.place, &waited);
        Ok(waited)
    }

    /// Prepares the wait. The error is the command's reply.
    pub(super) async fn begin_waiting(&mut self, blocking: Blocking) -> Result<Waiter, Reply> {
        self.client.begin_wait();
        let (place, resolves) = (
            blocking.place,
            !blocking.command.looks_before_waiting().is_empty(),
        );
        let resolved = if self.order.has_failed() && blocking.command.is_write() {
            Err(burst::after_failure())
        } else {
            blocking
                .resolve(&self.node)
                .await
                .inspect_err(|reply| self.order.note_temporary(reply))
        };
        let blocking =
            resolved.inspect_err(|reply| self.end_waiting(place, &Waited::Answered(reply.clone())))?;
        let ids = blocking.waits.keys.iter().filter_map(|(_, need)| match need {
            Need::After(id) => Some(id.to_string()),
            _ => None,
        });
        Ok(Waiter {
            resolved_ids: resolves.then(|| ids.collect::<Vec<_>>().join(" ").into()),
            place,
            until: blocking.waits.timeout_ms.and_then(after_ms),
            queued: None,
            blocking,
        })
    }

    pub(super) fn end_waiting(&mut self, place: StatsSlot, waited: &Waited) {
        // It counts with a duration of 0, because waiting is no work.
        if let Waited::Answered(reply) = waited {
            self.client.totals.note_commands(1);
            self.shared
                .stats
                .ran(&[Some(place)], std::slice::from_ref(reply), Duration::ZERO, false);
        }
        self.client.end_wait();
        self.tracker.forget_caching();
        self.context.sent.forget();
    }

    /// Waits while clients are paused (`CLIENT PAUSE`).
    async fn pass(
        &mut self,
        may_write: bool,
        stream: &mut Stream,
        buffer: &mut BytesMut,
        hang_up: &mut HangUp,
    ) -> io::Result<Waited> {
        let shared = Arc::clone(&self.shared);
        loop {
            let (ahead, hears) = (
                hang_up.make_room(buffer, true).then_some(&mut *buffer),
                self.hears(),
            );
            tokio::select! {
                biased;
                exchanged = self.replies.out.exchange(stream, ahead) => if exchanged? == Exchanged::Read(0) {
                    return Ok(Waited::Gone);
                },
                signal = self.client.signal(hears) => match signal {
                    Signal::Kill | Signal::Leave => return Ok(Waited::Gone),
                    Signal::TimeOut | Signal::Unblock => {}
                    Signal::Inbox => {
                        self.tell_stale();
                        self.write(stream).await?;
                    }
                },
                () = shared.pause.pass(may_write) => return Ok(Waited::Passed),
                message = self.subscriptions.next_message(hears) => {
                    if !self.hear(message) {
                        return Ok(Waited::Gone);
                    }
                    self.write(stream).await?;
                }
            }
        }
    }

    /// Waits until there is something to do for the command, or until `latest`.
    pub(super) async fn until_woken(
        &mut self,
        waiter: &mut Waiter,
        latest: Option<Instant>,
        stream: &mut Stream,
        buffer: &mut BytesMut,
        hang_up: &mut HangUp,
    ) -> io::Result<Woken> {
        let Blocking { waits, arrived, .. } = &waiter.blocking;
        let join = || self.node.join_wait_queues(waits, *arrived);
        let queued = waiter.queued.get_or_insert_with(join);
        loop {
            let ahead = hang_up.make_room(buffer, false).then_some(&mut *buffer);
            let hears = self.hears();
            tokio::select! {
                biased;
                exchanged = self.replies.out.exchange(stream, ahead) => if exchanged? == Exchanged::Read(0) {
                    return Ok(Woken::HungUp);
                },
                signal = self.client.signal(hears) => match signal {
                    Signal::Kill | Signal::Leave => return Ok(Woken::Ended(Waited::Gone)),
                    Signal::TimeOut | Signal::Unblock => {
                        self.client.confirm_unblock();
                        let error = Reply::err("UNBLOCKED client unblocked via CLIENT UNBLOCK");
                        let reply = if signal == Signal::Unblock { error } else { Reply::NilArray };
                        return Ok(Woken::Ended(Waited::Answered(reply)));
                    }
                    Signal::Inbox => {
                        self.tell_stale();
                        self.write(stream).await?;
                    }
                },
                group = queued.turn() => return Ok(Woken::Called(group)),
                message = self.subscriptions.next_message(hears) => {
                    if !self.hear(message) {
                        return Ok(Woken::Ended(Waited::Gone));
                    }
                    self.write(stream).await?;
                }
                () = sleep_until(waiter.until) => return Ok(Woken::TimedOut),
                () = sleep_until(latest) => return Ok(Woken::Early),
            }
        }
    }

    /// Runs the command once. `None`: it goes on waiting.
    pub(super) async fn try_waiting(&mut self, waiter: &mut Waiter, woken: &Woken) -> Option<Reply> {
        let Blocking {
            name, command, waits, ..
        } = &waiter.blocking;
        let reply = match woken {
            // No call is no proof that there is nothing: the leader may be gone. So the shards are asked at the timeout.
            Woken::TimedOut => self.run_at_timeout(name, command, waits).await,
            _ => self.run_waiting(name, command).await,
        };
        match (woken, &mut waiter.queued) {
            _ if !Command::found_nothing(&reply) => return Some(reply),
            (Woken::TimedOut, _) => return Some(Reply::NilArray),
            (Woken::Called(group), Some(queued)) => queued.back_to(*group),
            _ => {}
        }
        None
    }

    /// Ends a blocking command whose client sends no more. It may still read its replies, so a read that needn't wait is answered. Nothing
    /// is popped, since it may also be gone.
    async fn run_after_end(&mut self, name: &str, command: &Command) -> Waited {
        if command.is_write() {
            return Waited::Gone;
        }
        match self.run_waiting(name, command).await {
            reply if Command::found_nothing(&reply) => Waited::Gone,
            reply => Waited::Answered(reply),
        }
    }

    /// Answers a blocking command, or undoes it if its client may be gone. `read` is what the socket has given since the command ran.
    async fn hand_over(
        &mut self,
        command: &Command,
        reply: Reply,
        read: Option<io::Result<usize>>,
    ) -> Waited {
        let is_gone = matches!(read, Some(Err(_))) || self.client.is_killed();
        let may_be_gone = is_gone || matches!(read, Some(Ok(0)));
        // After a command that can't be undone, those behind it have to run, too.
        let is_undone = may_be_gone && Box::pin(self.return_loan(command, &reply)).await;
        if is_gone || is_undone {
            return Waited::Gone;
        }
        Waited::Answered(reply)
    }
}

/// `None` if the time can't be represented.
fn after_ms(ms: u64) -> Option<Instant> {
    Instant::now().checked_add(Duration::from_millis(ms))
}
