//! Sizes of a connection's buffers, for `CLIENT LIST`.

use std::sync::atomic::{AtomicI32, AtomicU64, AtomicUsize, Ordering};

use bytes::BytesMut;
use tokio::time::Instant;

/// For how many milliseconds the largest reply is remembered, as in Redis.
const PEAK_MS: u64 = 5000;

/// Sizes in bytes. Only the connection itself changes them, with each request, so they are atomics and not behind a lock.
#[derive(Debug)]
pub(crate) struct Buffers {
    /// The socket's file descriptor, or -1.
    pub descriptor: AtomicI32,
    /// Received requests that haven't run yet, and free space in their buffer.
    requests: AtomicUsize,
    free: AtomicUsize,
    /// Arguments of an incomplete request.
    arguments: AtomicUsize,
    /// The queue of `MULTI`.
    queued: AtomicUsize,
    /// Replies that haven't been handed to the socket, and their buffer's capacity.
    replies: AtomicUsize,
    room: AtomicUsize,
    /// The largest recent write of replies.
    peak: AtomicUsize,
    /// When that was, and when requests last ran, in milliseconds after `begun`.
    peak_ms: AtomicU64,
    now_ms: AtomicU64,
    begun: Instant,
    /// Replies that the socket hasn't taken, and the number of their pieces.
    waiting: AtomicUsize,
    pieces: AtomicUsize,
}

impl Buffers {
    #[must_use]
    pub(crate) fn new(now: Instant) -> Buffers {
        Buffers {
            descriptor: AtomicI32::new(-1),
            requests: AtomicUsize::new(0),
            free: AtomicUsize::new(0),
            arguments: AtomicUsize::new(0),
            queued: AtomicUsize::new(0),
            replies: AtomicUsize::new(0),
            room: AtomicUsize::new(0),
            peak: AtomicUsize::new(0),
            peak_ms: AtomicU64::new(0),
            now_ms: AtomicU64::new(0),
            begun: now,
            waiting: AtomicUsize::new(0),
            pieces: AtomicUsize::new(0),
        }
    }

    /// Called when requests run. `queued` is the size of the `MULTI` queue, `replies` that of the replies that aren't written yet.
    pub(crate) fn note_run(&self, now: Instant, queued: usize, replies: usize) {
        let ms = (now - self.begun).as_millis() as u64;
        self.now_ms.store(ms, Ordering::Relaxed);
        self.queued.store(queued, Ordering::Relaxed);
        self.replies.store(replies, Ordering::Relaxed);
    }

    /// Called with the received bytes that haven't run yet: `buffer`, and the `arguments` of an incomplete request.
    pub(crate) fn note_requests(&self, buffer: &BytesMut, arguments: usize) {
        self.requests.store(buffer.len(), Ordering::Relaxed);
        self.free
            .store(buffer.capacity() - buffer.len(), Ordering::Relaxed);
        self.arguments.store(arguments, Ordering::Relaxed);
    }

    /// Called after `written` bytes of replies were handed to the socket. `room` is the capacity of their buffer.
    pub(crate) fn note_replies(&self, written: usize, room: usize) {
        let now = self.now_ms.load(Ordering::Relaxed);
        let is_old = now.saturating_sub(self.peak_ms.load(Ordering::Relaxed)) > PEAK_MS;
        if is_old || written >= self.peak.load(Ordering::Relaxed) {
            self.peak.store(written, Ordering::Relaxed);
            self.peak_ms.store(now, Ordering::Relaxed);
        }
        self.replies.store(0, Ordering::Relaxed);
        self.room.store(room, Ordering::Relaxed);
    }

    pub(crate) fn note_waiting(&self, bytes: usize, pieces: usize) {
        self.waiting.store(bytes, Ordering::Relaxed);
        self.pieces.store(pieces, Ordering::Relaxed);
    }

    /// Formats the fields as Redis does. `own` is the memory that the connection takes besides its buffers.
    #[must_use]
    pub(crate) fn shown(&self, own: usize) -> String {
        let now = |size: &AtomicUsize| size.load(Ordering::Relaxed);
        let (requests, free, arguments) = (now(&self.requests), now(&self.free), now(&self.arguments));
        let (replies, room, peak) = (now(&self.replies), now(&self.room), now(&self.peak));
        let (waiting, pieces, queued) = (now(&self.waiting), now(&self.pieces), now(&self.queued));
        let total = own + requests + free + arguments + queued + room + waiting;
        let events = if pieces == 0 { "r" } else { "rw" };
        format!(
            "qbuf={requests} qbuf-free={free} argv-mem={arguments} multi-mem={queued} rbs={room} rbp={peak} obl={replies} oll={pieces} \
             omem={waiting} tot-mem={total} events={events}"
        )
    }
}
