//! An application's socket, with the requests that wait to be sent and the replies that it hasn't read. The proxy sends requests to a node
//! in numbered batches, the *steps* of `docs/resumable.md`, and each step in *pieces* of bounded size.

use std::future::poll_fn;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, timeout};

use crate::buffer::Buffer;
use crate::session::PIECE_BYTES;
use quorate_host::Duplex;

/// With so many unread replies, the node isn't read. It then applies its own limits, for example to a slow subscriber.
const UNREAD_BYTES: usize = 256 << 10;
/// The limit of [`Application::held`]. Beyond it, the application gets the error although later requests have yet to be refused.
const HELD_BYTES: usize = 1 << 20;
/// After this time without progress, more than one piece of requests is read.
const STALL: Duration = Duration::from_millis(50);
/// The end of the stream comes behind all requests. This much is read to find it while a node keeps the application waiting.
const READ_AHEAD_BYTES: usize = 16 << 20;
/// Time for an application to close its side after the proxy has.
const LINGER: Duration = Duration::from_secs(1);

#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Application {
    socket: Box<dyn Duplex>,
    pub queued: Buffer,
    replies: Buffer,
    /// Later replies, of which the first is an error that waits until all requests behind it are refused.
    held: Vec<u8>,
    /// When its last bytes have come, and when it has last taken some.
    pub heard_at: Instant,
    served_at: Instant,
    /// It sends no more, but may still read.
    pub has_ended: bool,
    /// Whether the last replies have popped elements that return to their lists unless the next step confirms their delivery. So that step
    /// waits until the socket has taken all replies.
    pub has_loans: bool,
    /// A write to the socket has failed, so replies are dropped.
    is_deaf: bool,
    /// Whether it was kept from sending, so that its silence means nothing.
    is_held_up: bool,
}

impl Application {
    pub(crate) fn new(socket: Box<dyn Duplex>) -> Application {
        let now = Instant::now();
        Application {
            socket,
            queued: Buffer::default(),
            replies: Buffer::default(),
            held: Vec::new(),
            heard_at: now,
            served_at: now,
            has_ended: false,
            has_loans: false,
            is_deaf: false,
            is_held_up: false,
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.queued.len() + self.replies.len() + self.held.len()
    }

    pub(crate) fn is_behind(&self) -> bool {
        self.replies.len() >= UNREAD_BYTES || self.has_loans && !self.replies.is_empty()
    }

    /// When to read on although a piece is waiting. Many libraries send a whole pipeline before they read, so they would wait for ever.
    pub(crate) fn reads_ahead_at(&self) -> Option<Instant> {
        let has_room = self.is_behind() || self.queued.len() < READ_AHEAD_BYTES;
        (has_room && self.queued.len() >= PIECE_BYTES).then(|| self.served_at + STALL)
    }

    /// Notes that a step has taken requests.
    pub(crate) fn take(&mut self, bytes: usize, now: Instant) {
        self.queued.remove(bytes);
        self.served_at = now;
    }

    /// Reads once, if there is room. Returns whether anything has happened.
    pub(crate) fn receive(&mut self, cx: &mut Context<'_>, now: Instant) -> bool {
        let has_room = self.queued.len() < PIECE_BYTES || self.reads_ahead_at().is_some_and(|at| at <= now);
        if std::mem::replace(&mut self.is_held_up, !has_room) {
            self.heard_at = now;
        }
        if self.has_ended || !has_room {
            return false;
        }
        match self.queued.poll_fill(&mut self.socket, cx) {
            Poll::Ready(Ok(1..)) => self.heard_at = now,
            Poll::Ready(Ok(0) | Err(_)) => self.has_ended = true,
            Poll::Pending => return false,
        }
        true
    }

    /// Gives it these bytes, after those that were held back.
    pub(crate) fn reply(&mut self, bytes: &[u8]) {
        let held = std::mem::take(&mut self.held);
        if !self.is_deaf {
            self.replies.add(&held);
            self.replies.add(bytes);
        }
    }

    /// As [`Application::reply`], with the last `kept` of the first `count` bytes of a buffer. Removes all of those from it.
    pub(crate) fn reply_from(&mut self, input: &mut Buffer, count: usize, kept: usize) {
        self.reply(b"");
        self.replies
            .add_from(input, count, if self.is_deaf { 0 } else { kept });
    }

    pub(crate) fn hold(&mut self, bytes: &[u8]) {
        if self.held.len() + bytes.len() > HELD_BYTES {
            return self.reply(bytes);
        }
        self.held.extend_from_slice(bytes);
    }

    /// A message keeps its place among the replies, since it may outdate one.
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        if self.held.is_empty() {
            self.reply(bytes);
        } else {
            self.hold(bytes);
        }
    }

    /// Returns whether anything has happened.
    pub(crate) fn send(&mut self, cx: &mut Context<'_>, now: Instant) -> bool {
        match self.replies.drain_to(&mut self.socket, cx) {
            Ok(false) => return false,
            Ok(true) => self.served_at = now,
            // Its requests still count, and the next read finds their end.
            Err(_) => {
                self.is_deaf = true;
                self.replies.clear();
            }
        }
        true
    }

    /// Sends the last replies, for as long as the application takes some in each `patience`, and drops further requests. Closing with
    /// unread ones would reset the connection, and that can destroy replies.
    pub(crate) async fn close(mut self, patience: Duration) {
        self.reply(b"");
        let mut until = Instant::now() + patience;
        while !self.replies.is_empty() {
            match tokio::time::timeout_at(until, poll_fn(|cx| self.poll_closing(cx))).await {
                Ok(()) => until = until.max(self.served_at + patience),
                Err(_) => return,
            }
        }
        if !self.has_ended && self.socket.shutdown().await.is_ok() {
            let ending = async {
                while !self.has_ended {
                    poll_fn(|cx| self.poll_closing(cx)).await;
                }
            };
            // An idle connection in a pool notices only when it is used.
            let _ = timeout(LINGER, ending).await;
        }
    }

    fn poll_closing(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.queued.clear();
        let now = Instant::now();
        if self.send(cx, now) | self.receive(cx, now) {
            return Poll::Ready(());
        }
        Poll::Pending
    }
}
