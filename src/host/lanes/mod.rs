//! Many connections, the *lanes*, on one socket, their *link*. `docs/resumable.md` has the format.
//!
//! ```text
//!  lane ─┐                                                  ┌─▶ inbox ─▶ lane
//!  lane ─┼─▶ outbox ─▶ `pump`: one write ═▶ `pump`: one read ┼─▶ inbox ─▶ lane
//!  lane ─┘                                                  └─▶ inbox ─▶ lane
//! ```
//!
//! A lane may have sent only [`WINDOW_BYTES`] that the other end hasn't read. So each inbox has room for what arrives, the link is always
//! read, and a lane that isn't delays no other. The id of a lane is never used again, so a late frame can't reach a newer one.
//!
//! Unlike general multiplexers, this one writes all that a pass of the event loop has produced at once, and wakes a lane only when it has
//! read all that has arrived. The first saves the system calls. The second lets a node that wakes up see that a request's sender has left.

mod pump;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

use quorate_base::{Mutant, mutant};

const WINDOW_BYTES: usize = 256 << 10;
/// The most data in one frame.
const FRAME_BYTES: usize = 64 << 10;
/// While the outbox has so much, only small writes are added. So these never wait behind many large ones.
const CROWDED_BYTES: usize = 256 << 10;
const SMALL_BYTES: usize = 32 << 10;
/// An empty inbox keeps its memory up to this size.
const SPARE_BYTES: usize = 1 << 10;

/// The first byte of a frame. The id of the lane and a number follow.
mod kind {
    pub(super) const OPEN: u8 = b'O';
    pub(super) const DATA: u8 = b'D';
    pub(super) const CREDIT: u8 = b'W';
    pub(super) const CLOSE: u8 = b'C';
    pub(super) const BEAT: u8 = b'B';
}

/// What a lane is opened for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// It counts as a client's connection.
    Client,
    /// It carries single steps of a connection that counts elsewhere.
    Guest,
}

/// The part of a lane that the pump changes.
struct Inbox {
    bytes: Vec<u8>,
    /// The offset of the first unread byte.
    start: usize,
    /// How many more bytes the other end may send, and how many this one may.
    room: usize,
    credit: usize,
    has_ended: bool,
    /// Whether it is among [`Outbox::waiting`].
    waits: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

/// Lock it before an [`Inbox`], if both are needed.
#[derive(Default)]
struct Outbox {
    bytes: Vec<u8>,
    lanes: BTreeMap<u64, Arc<Mutex<Inbox>>>,
    last_id: u64,
    /// Lanes with a large write, in the order of their turns.
    waiting: Vec<Arc<Mutex<Inbox>>>,
    pump: Option<Waker>,
    /// Whether no further lane can be opened.
    is_closed: bool,
    /// Whether the link ends with its last lane.
    is_retired: bool,
    /// When a byte has last arrived, and when the link was last seen to carry much in either direction.
    heard_at: Option<Instant>,
    loaded_at: Option<Instant>,
}

impl Outbox {
    fn add(&mut self, kind: u8, lane: u64, number: usize, data: &[u8]) {
        self.bytes.push(kind);
        self.bytes.extend_from_slice(&lane.to_be_bytes());
        self.bytes.extend_from_slice(&(number as u32).to_be_bytes());
        self.bytes.extend_from_slice(data);
        self.wake_pump();
    }

    fn wake_pump(&mut self) {
        if let Some(pump) = self.pump.take() {
            pump.wake();
        }
    }

    fn enter(&mut self, id: u64, link: &Link) -> Lane {
        let inbox = Arc::new(Mutex::new(Inbox {
            bytes: Vec::new(),
            start: 0,
            room: WINDOW_BYTES,
            credit: WINDOW_BYTES,
            has_ended: false,
            waits: false,
            reader: None,
            writer: None,
        }));
        self.last_id = id;
        self.lanes.insert(id, Arc::clone(&inbox));
        Lane {
            id,
            link: link.clone(),
            inbox,
            read: 0,
        }
    }
}

/// One end of a link. Clones share it. Nothing moves until [`Link::dial`] or [`Link::answer`] runs.
#[derive(Clone, Default)]
pub struct Link(Arc<Mutex<Outbox>>);

impl Link {
    /// Opens a lane, at the end that has dialled. `None`: the link has ended.
    #[must_use]
    pub fn open(&self, purpose: Purpose) -> Option<Lane> {
        let mut outbox = self.0.lock();
        if outbox.is_closed {
            return None;
        }
        let id = outbox.last_id + 1;
        outbox.add(kind::OPEN, id, usize::from(purpose == Purpose::Guest), &[]);
        Some(outbox.enter(id, self))
    }

    /// When a byte has last arrived. The other end sends one every second, once it has got a lane.
    #[must_use]
    pub fn heard_at(&self) -> Option<Instant> {
        self.0.lock().heard_at
    }

    /// Ends the link soon after its last lane. The caller opens no further one.
    pub fn retire(&self) {
        self.0.lock().is_retired = true;
    }

    /// Ends the link when it has sent what its lanes have written.
    pub fn close(&self) {
        let mut outbox = self.0.lock();
        outbox.is_closed = true;
        outbox.wake_pump();
    }
}

/// A connection on a link. Closing it ends both directions, but the other end still gets what was written before.
pub struct Lane {
    id: u64,
    link: Link,
    inbox: Arc<Mutex<Inbox>>,
    /// Bytes that were read, and for which the other end has no credit yet.
    read: usize,
}

fn remember(slot: &mut Option<Waker>, cx: &Context<'_>) {
    if !slot.as_ref().is_some_and(|known| known.will_wake(cx.waker())) {
        *slot = Some(cx.waker().clone());
    }
}

impl Lane {
    /// Whether the other end has closed the lane, or the link has ended.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.inbox.lock().has_ended
    }

    /// When the link was last seen to carry much. Until then, this lane may have been silent only because it waited for its turn.
    #[must_use]
    pub fn loaded_at(&self) -> Option<Instant> {
        self.link.0.lock().loaded_at
    }

    /// Appends all that has arrived, without a copy if `target` is empty. Returns the number of bytes, or 0 at the end.
    pub fn poll_take(&mut self, cx: &Context<'_>, target: &mut Vec<u8>) -> Poll<usize> {
        self.poll_inbox(cx, |inbox| {
            let count = inbox.bytes.len() - inbox.start;
            if target.is_empty() && inbox.start == 0 {
                std::mem::swap(target, &mut inbox.bytes);
            } else {
                target.extend_from_slice(&inbox.bytes[inbox.start..]);
                inbox.start += count;
            }
            count
        })
    }

    /// `take` removes bytes from the inbox, and returns their number.
    fn poll_inbox(&mut self, cx: &Context<'_>, take: impl FnOnce(&mut Inbox) -> usize) -> Poll<usize> {
        let mut inbox = self.inbox.lock();
        if inbox.bytes.is_empty() && !inbox.has_ended {
            remember(&mut inbox.reader, cx);
            return Poll::Pending;
        }
        let count = take(&mut inbox);
        // Moving the rest then costs no more than reading the removed bytes did.
        if 2 * inbox.start >= inbox.bytes.len() {
            let start = std::mem::take(&mut inbox.start);
            inbox.bytes.drain(..start);
        }
        if inbox.bytes.is_empty() && inbox.bytes.capacity() > SPARE_BYTES {
            inbox.bytes = Vec::new();
        }
        self.read += count;
        if self.read >= WINDOW_BYTES / 4 && !inbox.has_ended {
            let read = std::mem::take(&mut self.read);
            inbox.room += read;
            drop(inbox);
            self.link.0.lock().add(kind::CREDIT, self.id, read, &[]);
        }
        Poll::Ready(count)
    }

    fn close(&self) {
        let mut outbox = self.link.0.lock();
        if outbox.lanes.remove(&self.id).is_some() {
            outbox.add(kind::CLOSE, self.id, 0, &[]);
        }
        self.inbox.lock().has_ended = true;
    }
}

impl Drop for Lane {
    fn drop(&mut self) {
        self.close();
    }
}

impl AsyncRead for Lane {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(self.get_mut().poll_inbox(cx, |inbox| {
            let count = buf.remaining().min(inbox.bytes.len() - inbox.start);
            buf.put_slice(&inbox.bytes[inbox.start..][..count]);
            inbox.start += count;
            count
        }));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Lane {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut outbox = self.link.0.lock();
        let mut inbox = self.inbox.lock();
        if inbox.has_ended {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        if mutant::is(Mutant::WindowIgnored) {
            inbox.credit = FRAME_BYTES;
        }
        let is_held = bytes.len() > SMALL_BYTES && outbox.bytes.len() >= CROWDED_BYTES;
        if is_held && !std::mem::replace(&mut inbox.waits, true) {
            outbox.waiting.push(Arc::clone(&self.inbox));
        }
        if is_held || inbox.credit == 0 {
            remember(&mut inbox.writer, cx);
            return Poll::Pending;
        }
        let count = bytes.len().min(inbox.credit).min(FRAME_BYTES);
        inbox.credit -= count;
        outbox.add(kind::DATA, self.id, count, &bytes[..count]);
        Poll::Ready(Ok(count))
    }

    /// The pump sends without being asked.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.close();
        Poll::Ready(Ok(()))
    }
}
