//! A connection that many tasks share.
//!
//! ```text
//!  tasks ─▶ queue: encoded requests, and who waits for which reply ─▶ driver: one write for all that wait ─▶ node
//!  tasks ◀─ each its reply ◀─────────────────────────────────────────────────── driver: in the order of the requests
//! ```
//!
//! The driver is one task. It sleeps while there is nothing to do, and the first request wakes it; those that follow only join the queue. A
//! task that stops waiting leaves its place in the order, so the others still get their own replies.
//!
//! A node reads no further requests of a connection while it runs some. Writes that were sent meanwhile would begin as soon as those are
//! answered, just before the answered tasks call again, and two groups of tasks would take turns at the disks for ever. So a link for
//! writes holds them back until the answered tasks have run, and sends both groups together.

use std::collections::VecDeque;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::BytesMut;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWrite};
use tokio::sync::oneshot;
use tokio::time::{Instant, Sleep, sleep};

use super::Value;
use super::connection::silence::answers;
use super::connection::{Connection, Reach};
use super::decode::Decoder;
use crate::error::Error;
use quorate_host::{BoxFuture, Stream};

/// Requests that may wait for replies of one node.
const WAITING_MAX: usize = 64 << 10;
/// Bytes of requests that may wait to be sent to one node. One request more may exceed it.
const UNSENT_BYTES_MAX: usize = 64 << 20;
/// Memory that an idle link keeps for requests.
const KEPT_BYTES: usize = 256 << 10;
/// Bytes to read at once, unless a longer string has begun.
const READ_BYTES: usize = 64 << 10;
/// The longest time for which writes are held back, and the numbers of writes and bytes that are worth a round of their own.
const HOLD: Duration = Duration::from_millis(5);
const HELD_MAX: usize = 128;
const HELD_BYTES_MAX: usize = 64 << 10;
/// Precision of time limits.
const TICK: Duration = Duration::from_millis(50);
/// Ticks without data, while a reply is due, after which the link checks whether the node still answers: 2 s.
const QUIET_TICKS: u32 = 40;
/// Ticks without data after which the link is closed as soon as a request has timed out: 5 s.
const SILENT_TICKS: u32 = 100;

/// Why there is no reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Lost {
    /// The request wasn't sent.
    Unsent(Arc<str>),
    /// Too many requests wait for this node. This one wasn't sent.
    Full,
    /// The request may have been executed.
    Sent(Arc<str>),
    /// As [`Lost::Sent`]: the time for it is over.
    Late,
    /// No node can be used. The request wasn't sent.
    Nobody(Error),
}

pub(super) type Answer = Result<Value, Lost>;

/// Who waits for the next replies.
struct PendingCall {
    /// Replies that come before the one that matters, such as `QUEUED`. If one is an error, it explains the last one.
    skips: usize,
    failed: Option<Box<Value>>,
    /// The tick at which nobody waits any longer.
    until: u64,
    caller: Option<oneshot::Sender<Answer>>,
}

#[derive(Default)]
struct Queue {
    unsent: Vec<u8>,
    /// In the order of the requests in `unsent`.
    waiting: Vec<PendingCall>,
    /// Requests that the driver has taken and that have no reply yet.
    under_way: usize,
    tick: u64,
    /// The driver, while it sleeps.
    sleeper: Option<Waker>,
    /// Requests are held back until the callers of the last round have their replies.
    gathers: bool,
    /// How often the driver has taken requests.
    round: u64,
    /// Callers that still wait: those whose requests are in `unsent`, and those of the last round.
    next_callers: usize,
    last_callers: usize,
    /// The driver does so now, and needn't be woken for a few more.
    is_held: bool,
    /// The link was dropped, so no request will follow.
    is_left: bool,
    /// Why the connection has ended.
    ended: Option<Arc<str>>,
}

impl Queue {
    fn should_hold(&self) -> bool {
        self.last_callers > 0 && self.waiting.len() < HELD_MAX && self.unsent.len() < HELD_BYTES_MAX
    }

    /// The driver, if it sleeps and has something to send.
    fn wanted_driver(&mut self) -> Option<Waker> {
        let is_wanted = !(self.unsent.is_empty() || self.is_held && self.should_hold());
        self.sleeper.take_if(|_| is_wanted)
    }
}

/// The reply to a request.
pub(super) struct Awaited {
    answer: oneshot::Receiver<Answer>,
    /// The queue of a link that gathers, and the round in which the request is sent.
    counted: Option<(Arc<Mutex<Queue>>, u64)>,
}

impl Future for Awaited {
    type Output = Answer;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Answer> {
        // The driver answers all, also when it ends.
        let answer = Pin::new(&mut self.answer).poll(cx);
        answer.map(|answer| answer.unwrap_or(Err(Lost::Late)))
    }
}

impl Drop for Awaited {
    fn drop(&mut self) {
        let Some((queue, round)) = &self.counted else {
            return;
        };
        let mut queue = queue.lock();
        match queue.round - round {
            0 => queue.next_callers -= 1,
            1 => queue.last_callers -= 1,
            _ => return,
        }
        let sleeper = queue.wanted_driver();
        drop(queue);
        if let Some(sleeper) = sleeper {
            sleeper.wake();
        }
    }
}

/// Sends requests to one node. Dropping it closes the connection as soon as all replies have come.
pub(super) struct Link {
    queue: Arc<Mutex<Queue>>,
}

impl Drop for Link {
    fn drop(&mut self) {
        let mut queue = self.queue.lock();
        queue.is_left = true;
        let sleeper = queue.sleeper.take();
        drop(queue);
        if let Some(sleeper) = sleeper {
            sleeper.wake();
        }
    }
}

impl Link {
    /// Shares a connection from now on. Must be called in a runtime, which has to run for as long as the link is used.
    pub(crate) fn begin(connection: Connection, reach: Arc<Reach>, address: &str) -> Link {
        let queue = Arc::new(Mutex::new(Queue::default()));
        let driver = Driver {
            queue: Arc::clone(&queue),
            stream: connection.stream,
            writing: Vec::new(),
            written: 0,
            waiting: VecDeque::new(),
            input: connection.input,
            decoder: connection.decoder,
            has_let_others_go: false,
            hold: Box::pin(sleep(HOLD)),
            sent_at: Instant::now(),
            clock: Box::pin(sleep(TICK)),
            silent: 0,
            quiet: 0,
            proof: None,
            node: (reach, address.into()),
            why: "the async runtime has shut down".into(),
        };
        quorate_host::spawn(driver);
        Link { queue }
    }

    /// From now on, holds requests back until the callers of those before have their replies.
    pub(crate) fn gather(&self) {
        self.queue.lock().gathers = true;
    }

    /// Whether requests can still be sent.
    pub(crate) fn is_open(&self) -> bool {
        self.queue.lock().ended.is_none()
    }

    /// Queues a request, which `encode` appends, and returns where its reply will come. Of `1 + skips` replies, the last one counts.
    ///
    /// # Errors
    /// The request wasn't sent.
    pub(crate) fn send(
        &self,
        time: Duration,
        skips: usize,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> Result<Awaited, Lost> {
        let (caller, answer) = oneshot::channel();
        let mut queue = self.queue.lock();
        if let Some(why) = &queue.ended {
            return Err(Lost::Unsent(Arc::clone(why)));
        }
        if queue.under_way + queue.waiting.len() >= WAITING_MAX || queue.unsent.len() >= UNSENT_BYTES_MAX {
            return Err(Lost::Full);
        }
        encode(&mut queue.unsent);
        let ticks = time.as_millis() / TICK.as_millis();
        let until = queue.tick.saturating_add(ticks as u64).saturating_add(2);
        queue.waiting.push(PendingCall {
            skips,
            failed: None,
            until,
            caller: Some(caller),
        });
        queue.next_callers += usize::from(queue.gathers);
        let counted = queue.gathers.then(|| (Arc::clone(&self.queue), queue.round));
        let sleeper = queue.wanted_driver();
        drop(queue);
        if let Some(sleeper) = sleeper {
            sleeper.wake();
        }
        Ok(Awaited { answer, counted })
    }
}

/// The task that reads and writes the connection.
struct Driver {
    queue: Arc<Mutex<Queue>>,
    stream: Stream,
    writing: Vec<u8>,
    written: usize,
    /// In the order of the replies to come.
    waiting: VecDeque<PendingCall>,
    input: BytesMut,
    decoder: Decoder,
    /// Other tasks have had the opportunity to add their requests.
    has_let_others_go: bool,
    /// Ends the holding back of requests, which counts from when the last ones were sent.
    hold: Pin<Box<Sleep>>,
    sent_at: Instant,
    clock: Pin<Box<Sleep>>,
    /// Ticks since the node has last sent something, while it should.
    silent: u32,
    /// The same since it has last proved that it answers others.
    quiet: u32,
    /// Asks the node by another connection whether it still answers.
    proof: Option<BoxFuture<'static, bool>>,
    node: (Arc<Reach>, Arc<str>),
    /// Why it ends, for those who still wait.
    why: Arc<str>,
}

impl Driver {
    /// Takes the queued requests. Those before them must have been written.
    fn take(&mut self) {
        let mut queue = self.queue.lock();
        std::mem::swap(&mut self.writing, &mut queue.unsent);
        self.waiting.extend(queue.waiting.drain(..));
        queue.under_way = self.waiting.len();
        if queue.gathers {
            queue.round += 1;
            queue.last_callers = std::mem::take(&mut queue.next_callers);
            self.sent_at = Instant::now();
        }
    }

    /// Whether the queued requests have to wait for the callers of the last round. If so, the driver is woken when that ends.
    fn holds_back(&mut self, cx: &mut Context<'_>) -> bool {
        let queue = self.queue.lock();
        if queue.unsent.is_empty() || !queue.should_hold() {
            return false;
        }
        drop(queue);
        let until = self.sent_at + HOLD;
        if self.hold.deadline() != until {
            self.hold.as_mut().reset(until);
        }
        self.hold.as_mut().poll(cx).is_pending()
    }

    /// Writes as much of the requests that were taken as the connection takes.
    fn write(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        while self.written < self.writing.len() {
            match Pin::new(&mut self.stream).poll_write(cx, &self.writing[self.written..]) {
                Poll::Ready(Ok(0)) => return Err(io::ErrorKind::WriteZero.into()),
                Poll::Ready(written) => self.written += written?,
                Poll::Pending => return Ok(()),
            }
        }
        self.writing.clear();
        self.writing.shrink_to(KEPT_BYTES);
        self.written = 0;
        Ok(())
    }

    /// Reads and answers until the connection has nothing more for now.
    fn read(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        loop {
            let missing = self.decoder.missing(&self.input);
            self.input.reserve(missing.max(READ_BYTES));
            // A future for each poll, since it has no state of its own.
            let read = pin!(self.stream.read_buf(&mut self.input)).poll(cx);
            match read {
                Poll::Ready(Ok(0)) => return Err(io::Error::other("the node has closed the connection")),
                Poll::Ready(Ok(_)) => self.answer()?,
                Poll::Ready(Err(e)) => return Err(e),
                Poll::Pending => return Ok(()),
            }
        }
    }

    /// Gives the replies that have arrived to those who wait for them.
    fn answer(&mut self) -> io::Result<()> {
        (self.silent, self.quiet) = (0, 0);
        while let Some(reply) = self.decoder.next(&mut self.input)? {
            if let Value::Push(message) = &reply {
                if let Some(cache) = &self.node.0.cache {
                    cache.hear(message);
                }
                continue;
            }
            let Some(next) = self.waiting.front_mut() else {
                return Err(io::Error::other("the node has sent a reply without a request"));
            };
            if next.skips > 0 {
                next.skips -= 1;
                if next.failed.is_none() && matches!(reply, Value::Error(_)) {
                    next.failed = Some(Box::new(reply));
                }
                continue;
            }
            let Some(PendingCall { failed, caller, .. }) = self.waiting.pop_front() else {
                continue;
            };
            if let Some(caller) = caller {
                // Fails if the caller has stopped waiting.
                let _ = caller.send(Ok(failed.map_or(reply, |failed| *failed)));
            }
        }
        Ok(())
    }

    /// Lets time pass: ends the waiting of those whose time is over, and has a silent node checked.
    ///
    /// # Errors
    /// Nothing comes by this connection any more, though the node lives. A firewall may have forgotten it, and TCP takes minutes to notice.
    fn tick(&mut self) -> io::Result<()> {
        let mut late = Vec::new();
        {
            let mut queue = self.queue.lock();
            queue.tick += 1;
            let tick = queue.tick;
            let all = self.waiting.iter_mut().chain(&mut queue.waiting);
            late.extend(
                all.filter(|waiting| waiting.until <= tick)
                    .filter_map(|waiting| waiting.caller.take()),
            );
        }
        (self.silent, self.quiet) = (self.silent + 1, self.quiet + 1);
        let is_lost = !late.is_empty() && self.silent >= SILENT_TICKS;
        for caller in late {
            let _ = caller.send(Err(Lost::Late));
        }
        if is_lost {
            return Err(io::Error::other("the connection has stopped receiving data"));
        }
        if self.quiet >= QUIET_TICKS && self.proof.is_none() {
            let (reach, address) = &self.node;
            self.proof = Some(Box::pin(answers(Arc::clone(reach), Arc::clone(address))));
        }
        Ok(())
    }

    /// Watches the time while replies are due.
    fn watch(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if self.waiting.is_empty() {
            (self.silent, self.quiet) = (0, 0);
            self.proof = None;
            return Ok(());
        }
        while self.clock.as_mut().poll(cx).is_ready() {
            self.tick()?;
            self.clock.as_mut().reset(Instant::now() + TICK);
        }
        if let Some(proof) = &mut self.proof
            && let Poll::Ready(answers) = proof.as_mut().poll(cx)
        {
            self.proof = None;
            self.quiet = 0;
            if !answers {
                return Err(io::Error::other("the node doesn't answer"));
            }
        }
        Ok(())
    }

    /// Goes to sleep until a request comes. Returns false if there is one already.
    fn sleep(&mut self, cx: &mut Context<'_>, is_held: bool) -> bool {
        let mut queue = self.queue.lock();
        queue.under_way = self.waiting.len();
        queue.is_held = is_held && queue.should_hold();
        // While the connection takes nothing, requests wait for it, not for the driver.
        if !queue.unsent.is_empty() && self.writing.is_empty() && !queue.is_held {
            return false;
        }
        queue.sleeper = Some(cx.waker().clone());
        true
    }

    fn drive(&mut self, cx: &mut Context<'_>) -> io::Result<Poll<()>> {
        loop {
            self.read(cx)?;
            let is_held = self.holds_back(cx);
            let is_new = !is_held && self.writing.is_empty() && !self.queue.lock().unsent.is_empty();
            if is_new && !self.has_let_others_go {
                // Lets tasks that are ready to run add their requests first, so that one write takes all of them.
                self.has_let_others_go = true;
                cx.waker().wake_by_ref();
                return Ok(Poll::Pending);
            }
            self.has_let_others_go = false;
            if is_new {
                self.take();
            }
            self.write(cx)?;
            self.watch(cx)?;
            if self.waiting.is_empty() && self.queue.lock().is_left {
                return Ok(Poll::Ready(()));
            }
            if self.sleep(cx, is_held) {
                return Ok(Poll::Pending);
            }
        }
    }
}

impl Future for Driver {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let driver = self.get_mut();
        driver.drive(cx).unwrap_or_else(|e| {
            driver.why = e.to_string().into();
            Poll::Ready(())
        })
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        // No message will tell any more when the copies are outdated.
        if let Some(cache) = &self.node.0.cache {
            cache.forget(None);
        }
        let mut queue = self.queue.lock();
        queue.ended = Some(Arc::clone(&self.why));
        queue.sleeper = None;
        let unsent = std::mem::take(&mut queue.waiting);
        queue.unsent = Vec::new();
        drop(queue);
        let sent = self.waiting.drain(..).map(|waiting| (waiting, true));
        for (waiting, is_sent) in sent.chain(unsent.into_iter().map(|waiting| (waiting, false))) {
            let why = Arc::clone(&self.why);
            if let Some(caller) = waiting.caller {
                let _ = caller.send(Err(if is_sent {
                    Lost::Sent(why)
                } else {
                    Lost::Unsent(why)
                }));
            }
        }
    }
}

#[cfg(test)]
mod tests;
