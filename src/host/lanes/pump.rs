//! The task that moves the frames of a link between its socket and its lanes.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

use super::{CROWDED_BYTES, FRAME_BYTES, Lane, Link, Outbox, Purpose, WINDOW_BYTES, kind, remember};
use crate::Stream;

const HEADER_BYTES: usize = 13;
const READ_BYTES: usize = 4 * FRAME_BYTES;
/// After so many reads in a row, the lanes have their turn.
const READS: usize = 16;
/// The end that answers stops reading while it has so much to send. The other end always reads, so they can't wait for each other.
const BACKLOG_BYTES: usize = 8 << 20;

/// The end that answers sends something this often.
const BEAT: Duration = Duration::from_secs(1);
/// The end that has dialled gives up after so many beats' time without a byte.
const SILENT_BEATS: u32 = 4;
/// It closes a link that has had no lane for so many. The other end does so after twice as many, when no `OPEN` can be on its way.
const UNUSED_BEATS: u32 = 30;

type Accept<'a> = &'a mut (dyn FnMut(Lane, Purpose) + Send);

struct Pump<'a> {
    link: Link,
    stream: Stream,
    /// `None` at the end that has dialled.
    accept: Option<Accept<'a>>,
    input: Vec<u8>,
    filled: usize,
    /// What was taken from the outbox, and how much of it is sent.
    output: Vec<u8>,
    sent: usize,
    /// Whether the task has let others run since it found something in the outbox.
    has_waited: bool,
    is_shut: bool,
    woken: Vec<Waker>,
    timer: Pin<Box<Sleep>>,
    /// Bytes that either end has got since the last beat.
    carried: usize,
    silent_beats: u32,
    unused_beats: u32,
}

impl Link {
    /// Runs the end that opens lanes, until the link ends. So do its lanes then.
    ///
    /// # Errors
    /// Those of the socket, or the other end is silent or breaks the protocol.
    pub fn dial(&self, stream: Stream) -> impl Future<Output = io::Result<()>> + Send + use<> {
        let mut pump = Pump::new(self.clone(), stream, None);
        poll_fn(move |cx| pump.poll(cx))
    }

    /// As [`Link::dial`], for the end that gets lanes.
    ///
    /// # Errors
    /// Those of the socket, or the other end breaks the protocol.
    pub async fn answer(stream: Stream, mut accept: impl FnMut(Lane, Purpose) + Send) -> io::Result<()> {
        let mut pump = Pump::new(Link::default(), stream, Some(&mut accept));
        poll_fn(|cx| pump.poll(cx)).await
    }
}

fn violation(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the link has got {what}"))
}

/// Gives a frame other than `OPEN` to its lane. One that this end has closed gets nothing.
fn deliver(
    outbox: &mut Outbox,
    header: (u8, u64, usize),
    data: &[u8],
    woken: &mut Vec<Waker>,
) -> io::Result<()> {
    let (kind, id, number) = header;
    match (kind, outbox.lanes.get(&id)) {
        (kind::DATA, Some(inbox)) => {
            let mut inbox = inbox.lock();
            let room = inbox.room.checked_sub(number);
            inbox.room = room.ok_or_else(|| violation("more data than its window allows"))?;
            inbox.bytes.extend_from_slice(data);
            woken.extend(inbox.reader.take());
        }
        (kind::CREDIT, Some(inbox)) => {
            let mut inbox = inbox.lock();
            inbox.credit = (inbox.credit + number).min(WINDOW_BYTES);
            woken.extend(inbox.writer.take());
        }
        (kind::CLOSE, Some(inbox)) => {
            let mut inbox = inbox.lock();
            inbox.has_ended = true;
            woken.extend(inbox.reader.take().into_iter().chain(inbox.writer.take()));
            drop(inbox);
            outbox.lanes.remove(&id);
        }
        (kind::DATA | kind::CREDIT | kind::CLOSE | kind::BEAT, _) => {}
        _ => return Err(violation("an unknown frame")),
    }
    Ok(())
}

impl<'a> Pump<'a> {
    fn new(link: Link, stream: Stream, accept: Option<Accept<'a>>) -> Pump<'a> {
        link.0.lock().heard_at = Some(Instant::now());
        Pump {
            link,
            stream,
            accept,
            input: vec![0; READ_BYTES],
            filled: 0,
            output: Vec::new(),
            sent: 0,
            has_waited: false,
            is_shut: false,
            woken: Vec::new(),
            timer: Box::pin(sleep(BEAT)),
            carried: 0,
            silent_beats: 0,
            unused_beats: 0,
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // A failure is left to the read, which first finds the last frames of the other end.
        let sent = self.poll_send(cx);
        if self.poll_receive(cx)?.is_ready() {
            return Poll::Ready(Ok(()));
        }
        self.woken.drain(..).for_each(Waker::wake);
        if let Poll::Ready(Err(error)) = sent {
            return Poll::Ready(Err(error));
        }
        loop {
            ready!(self.timer.as_mut().poll(cx));
            self.timer.as_mut().reset(Instant::now() + BEAT);
            self.beat()?;
        }
    }

    /// Beats are counted and not timed, so a process that was stopped doesn't blame the other end.
    fn beat(&mut self) -> io::Result<()> {
        let (mut outbox, answers) = (self.link.0.lock(), self.accept.is_some());
        (self.silent_beats, self.carried) = (self.silent_beats.saturating_add(1), 0);
        self.unused_beats = if outbox.lanes.is_empty() {
            self.unused_beats + 1
        } else {
            0
        };
        if !answers && self.silent_beats > SILENT_BEATS || self.unused_beats > 2 * UNUSED_BEATS {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "the other end is silent"));
        }
        if !answers && self.unused_beats >= if outbox.is_retired { 1 } else { UNUSED_BEATS } {
            outbox.is_closed = true;
            outbox.wake_pump();
        }
        // Until the first frame, the other end may still be reading the reply to its greeting.
        if answers && outbox.last_id > 0 && outbox.bytes.is_empty() {
            outbox.add(kind::BEAT, 0, 0, &[]);
        }
        if outbox.bytes.is_empty() && self.output.is_empty() {
            outbox.bytes.shrink_to(2 * CROWDED_BYTES);
            self.output.shrink_to(2 * CROWDED_BYTES);
        }
        Ok(())
    }

    /// Ready if all is sent.
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            while self.sent < self.output.len() {
                match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.output[self.sent..]))? {
                    0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                    count => self.sent += count,
                }
            }
            self.output.clear();
            self.sent = 0;
            let mut outbox = self.link.0.lock();
            if outbox.bytes.is_empty() {
                remember(&mut outbox.pump, cx);
                let is_closed = outbox.is_closed;
                drop(outbox);
                if is_closed && !self.is_shut {
                    ready!(Pin::new(&mut self.stream).poll_shutdown(cx))?;
                    self.is_shut = true;
                }
                // TLS may have kept a part.
                return Pin::new(&mut self.stream).poll_flush(cx);
            }
            // The tasks that are ready now add their frames first.
            if !std::mem::replace(&mut self.has_waited, true) {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            self.has_waited = false;
            std::mem::swap(&mut self.output, &mut outbox.bytes);
            for inbox in outbox.waiting.drain(..) {
                let mut inbox = inbox.lock();
                inbox.waits = false;
                self.woken.extend(inbox.writer.take());
            }
        }
    }

    /// Ready at the end of the stream.
    fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        for _ in 0..READS {
            // The socket wakes this task when it takes more.
            if self.accept.is_some()
                && !self.output.is_empty()
                && self.link.0.lock().bytes.len() > BACKLOG_BYTES
            {
                return Poll::Pending;
            }
            let mut read = ReadBuf::new(&mut self.input[self.filled..]);
            ready!(Pin::new(&mut self.stream).poll_read(cx, &mut read))?;
            if read.filled().is_empty() {
                return Poll::Ready(Ok(()));
            }
            self.filled += read.filled().len();
            self.silent_beats = 0;
            let mut opened = Vec::new();
            let taken = self.take_frames(&mut opened);
            // With the outbox unlocked, since a lane that is dropped needs it.
            if let Some(accept) = &mut self.accept {
                for (lane, purpose) in opened {
                    accept(lane, purpose);
                }
            }
            taken?;
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    fn take_frames(&mut self, opened: &mut Vec<(Lane, Purpose)>) -> io::Result<()> {
        let (mut outbox, mut rest) = (self.link.0.lock(), &self.input[..self.filled]);
        while let Some((&header, after)) = rest.split_first_chunk::<HEADER_BYTES>() {
            let [kind, id @ .., a, b, c, d] = header;
            let (id, number) = (u64::from_be_bytes(id), u32::from_be_bytes([a, b, c, d]) as usize);
            let length = if kind == kind::DATA { number } else { 0 };
            if length > FRAME_BYTES {
                return Err(violation("too large a frame"));
            }
            let Some((data, after)) = after.split_at_checked(length) else {
                break;
            };
            rest = after;
            self.carried += number;
            if kind != kind::OPEN {
                deliver(&mut outbox, (kind, id, number), data, &mut self.woken)?;
            } else if self.accept.is_some() && id > outbox.last_id {
                let purpose = if number == 1 {
                    Purpose::Guest
                } else {
                    Purpose::Client
                };
                opened.push((outbox.enter(id, &self.link), purpose));
                self.unused_beats = 0;
            } else {
                return Err(violation("a lane that may not be opened"));
            }
        }
        outbox.heard_at = Some(Instant::now());
        if self.carried >= FRAME_BYTES {
            outbox.loaded_at = outbox.heard_at;
        }
        let left = rest.len();
        self.input.copy_within(self.filled - left..self.filled, 0);
        self.filled = left;
        Ok(())
    }
}

impl Drop for Pump<'_> {
    fn drop(&mut self) {
        let mut outbox = self.link.0.lock();
        (outbox.is_closed, outbox.bytes) = (true, Vec::new());
        for inbox in std::mem::take(&mut outbox.lanes).into_values() {
            let mut inbox = inbox.lock();
            inbox.has_ended = true;
            self.woken
                .extend(inbox.reader.take().into_iter().chain(inbox.writer.take()));
        }
        drop(outbox);
        self.woken.drain(..).for_each(Waker::wake);
    }
}
