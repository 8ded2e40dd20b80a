//! The output buffer of a client. Usually the socket takes replies at once. Otherwise they wait in memory while more requests are read, so
//! that a client can send a whole pipeline before it reads the first reply, as many libraries do.
//!
//! ```text
//!  encoded ─▶ `fresh` ─┬─ socket takes it ─▶ sent
//!                      └─ socket is full ─▶ `waiting` ─┬─ client reads ─▶ sent
//!                                                      └─ over the limit ─▶ stop reading requests ─ no progress for STALL ─▶ disconnect
//! ```
//!
//! Many replies go to `waiting` even before the socket is asked, and large values always do, without a copy.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, timeout};

use super::clients::Client;
use super::loans::Lent;
use quorate_base::bounds::{OUTPUT_BYTES_MAX, OUTPUTS_BYTES_MAX};
use quorate_host::Stream;

/// A client that reads nothing for this long while the output buffers are over their limits is disconnected.
pub(crate) const STALL: Duration = Duration::from_secs(60);
/// How often to check whether the client has stalled, and whether other clients have freed memory.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Small waiting replies are collected in pieces of this size.
const PIECE_BYTES: usize = 16 << 10;
/// An empty buffer with a larger capacity is freed.
const KEPT_BYTES: usize = 1 << 20;
/// Encoded replies of this size become a piece. In a buffer that grows further they would be copied again and again.
const FRESH_BYTES_MAX: usize = KEPT_BYTES / 2;
/// Values of this size are sent from where they are, without a copy.
pub(crate) const VALUE_BYTES_MIN: usize = 128 << 10;
/// After so much, other tasks have their turn, even if the client reads as fast as the node sends.
const TURN_BYTES: usize = 4 << 20;

/// Memory of all output buffers of a node, and the limits for one client and for all, in bytes.
#[derive(Debug)]
pub(crate) struct Outputs {
    bytes: AtomicUsize,
    one_max: usize,
    all_max: usize,
}

impl Default for Outputs {
    fn default() -> Self {
        Outputs {
            bytes: AtomicUsize::new(0),
            one_max: OUTPUT_BYTES_MAX.get(),
            all_max: OUTPUTS_BYTES_MAX.get(),
        }
    }
}

impl Outputs {
    /// Memory of all replies that wait for clients.
    #[must_use]
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }
}

/// The result of [`Output::exchange`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exchanged {
    /// This many bytes were read; 0 means that the client has closed the connection.
    Read(usize),
    /// All waiting replies have been sent.
    Sent,
}

#[derive(Debug)]
struct Piece {
    content: Content,
    /// The memory that the piece takes until all of it is sent.
    size: usize,
    /// Those of the replies that end with this piece or before it.
    loans: Vec<Lent>,
}

#[derive(Debug)]
enum Content {
    Encoded(BytesMut),
    /// A large value, whose memory the keyspace may share.
    Value(Bytes),
}

impl Content {
    fn bytes(&self) -> &[u8] {
        match self {
            Content::Encoded(bytes) => bytes,
            Content::Value(bytes) => bytes,
        }
    }

    fn advance(&mut self, sent: usize) {
        match self {
            Content::Encoded(bytes) => bytes.advance(sent),
            Content::Value(bytes) => bytes.advance(sent),
        }
    }
}

/// The output buffer of one connection.
#[derive(Debug)]
pub(crate) struct Output {
    /// Replies encoded since the last write.
    pub fresh: BytesMut,
    /// Those of the replies since the last write. They are confirmed when the socket has taken these.
    pub loans: Vec<Lent>,
    waiting: VecDeque<Piece>,
    /// Bytes that went to `waiting` since the last write, before the socket was asked.
    aside: usize,
    /// Memory of `waiting`, in bytes.
    held: usize,
    /// When the socket last took something, or when replies began to wait.
    taken: Instant,
    all: Arc<Outputs>,
    client: Arc<Client>,
}

impl Output {
    #[must_use]
    pub(crate) fn new(all: Arc<Outputs>, client: Arc<Client>) -> Output {
        Output {
            fresh: BytesMut::new(),
            loans: Vec::new(),
            waiting: VecDeque::new(),
            aside: 0,
            held: 0,
            taken: Instant::now(),
            all,
            client,
        }
    }

    /// Memory of the replies that wait for the client, in bytes.
    #[must_use]
    pub(crate) fn held(&self) -> usize {
        self.held
    }

    /// Whether the output buffers of this client and of all clients are small enough to read more requests.
    #[must_use]
    pub(crate) fn fits(&self) -> bool {
        let all = &self.all;
        self.waiting.is_empty()
            || !(OUTPUT_BYTES_MAX.note_if(self.held > self.most())
                || OUTPUTS_BYTES_MAX.note_if(all.bytes.load(Ordering::Relaxed) > all.all_max))
    }

    /// The most memory that the waiting replies may take.
    fn most(&self) -> usize {
        self.all.one_max.min(self.client.replies_max())
    }

    /// The size of the replies since the last write.
    #[must_use]
    pub(crate) fn unwritten(&self) -> usize {
        self.aside + self.fresh.len()
    }

    /// Must be called between replies. If many are encoded, sets them aside and returns true. Other tasks should have a turn then.
    pub(crate) fn set_aside(&mut self) -> bool {
        if self.fresh.len() < FRESH_BYTES_MAX {
            return false;
        }
        self.aside += self.fresh.len();
        self.keep();
        true
    }

    /// Adds a large value without a copy.
    pub(crate) fn add_value(&mut self, value: &Bytes) {
        self.aside += self.fresh.len() + value.len();
        self.keep();
        self.wait(Content::Value(value.clone()), value.len());
    }

    /// Puts bytes before all unsent replies.
    pub(crate) fn prepend(&mut self, bytes: &[u8]) {
        // On a lane, a further write costs less than moving many replies. On a socket it would be a system call.
        if self.waiting.is_empty() && !(self.client.is_lane() && self.fresh.len() > PIECE_BYTES / 4) {
            self.fresh.extend_from_slice(bytes);
            self.fresh.rotate_right(bytes.len());
        } else {
            self.aside += bytes.len();
            self.wait(Content::Encoded(bytes.into()), bytes.len());
            self.waiting.rotate_right(1);
        }
    }

    /// Discards all unsent replies.
    pub(crate) fn forget(&mut self) {
        self.aside = 0;
        self.fresh.clear();
        self.waiting.clear();
        self.release(self.held);
    }

    /// Writes what the socket takes at once, and keeps the rest.
    ///
    /// # Errors
    /// Those of the socket.
    pub(crate) async fn write(&mut self, stream: &mut Stream) -> io::Result<()> {
        let fresh = self.unwritten();
        if fresh == 0 && self.waiting.is_empty() && self.loans.is_empty() {
            return Ok(());
        }
        self.aside = 0;
        match poll_fn(|cx| Poll::Ready(self.poll_send(stream, cx))).await {
            Poll::Ready(sent) => sent?,
            Poll::Pending => self.keep(),
        }
        if let Some(last) = self.waiting.back_mut() {
            last.loans.append(&mut self.loans);
        }
        if self.fresh.capacity() > KEPT_BYTES {
            self.fresh = BytesMut::new();
        }
        let buffers = &self.client.buffers;
        buffers.note_replies(fresh, self.fresh.capacity());
        buffers.note_waiting(self.held, self.waiting.len());
        Ok(())
    }

    /// Sends until the output buffers are within their limits.
    ///
    /// # Errors
    /// Those of the socket, or the client has stalled.
    pub(crate) async fn make_room(&mut self, stream: &mut Stream) -> io::Result<()> {
        while !self.fits() {
            self.send_for(CHECK_INTERVAL, STALL, stream).await?;
        }
        Ok(())
    }

    /// Sends everything and closes the connection. If another client kills it, closes it at once.
    ///
    /// # Errors
    /// As for [`Output::make_room`].
    pub(crate) async fn end(&mut self, stream: &mut Stream) -> io::Result<()> {
        let client = Arc::clone(&self.client);
        let limit = tokio::select! {
            biased;
            sent = self.send_all(stream) => {
                sent?;
                STALL
            }
            () = client.killed() => CHECK_INTERVAL,
        };
        // TLS has a buffer of its own, and takes leave. That may wait for the client.
        timeout(limit, stream.shutdown()).await.unwrap_or(Ok(()))
    }

    /// Sends everything.
    ///
    /// # Errors
    /// As for [`Output::make_room`].
    pub(crate) async fn send_all(&mut self, stream: &mut Stream) -> io::Result<()> {
        self.send_patiently(STALL, stream).await
    }

    /// As [`Output::send_all`], for a client that may read nothing for the time `stall`.
    pub(crate) async fn send_patiently(&mut self, stall: Duration, stream: &mut Stream) -> io::Result<()> {
        while !(self.waiting.is_empty() && self.fresh.is_empty()) {
            self.send_for(CHECK_INTERVAL, stall, stream).await?;
        }
        Ok(())
    }

    async fn send_for(&mut self, time: Duration, stall: Duration, stream: &mut Stream) -> io::Result<()> {
        match timeout(time, poll_fn(|cx| self.poll_send(stream, cx))).await {
            Ok(sent) => sent,
            Err(_) if self.taken.elapsed() > stall => Err(self.stalled(stall)),
            Err(_) => Ok(()),
        }
    }

    /// Sends waiting replies and reads requests at the same time, until something is read or everything is sent. Without a `buffer`, it
    /// only sends.
    ///
    /// # Errors
    /// As for [`Output::make_room`].
    #[inline]
    pub(crate) async fn exchange(
        &mut self,
        stream: &mut Stream,
        mut buffer: Option<&mut BytesMut>,
    ) -> io::Result<Exchanged> {
        while !self.waiting.is_empty() {
            let exchange = poll_fn(|cx| {
                if let Poll::Ready(sent) = self.poll_send(stream, cx) {
                    return Poll::Ready(sent.map(|()| Exchanged::Sent));
                }
                match &mut buffer {
                    Some(buffer) => pin!(stream.read_buf(&mut **buffer))
                        .poll(cx)
                        .map_ok(Exchanged::Read),
                    None => Poll::Pending,
                }
            });
            // Boxed, since each read moves this future, and hardly any needs the timer.
            if let Ok(exchanged) = Box::pin(timeout(CHECK_INTERVAL, exchange)).await {
                return exchanged;
            }
            // Other clients may need the memory that this one's replies take.
            if !self.fits() && self.taken.elapsed() > STALL {
                return Err(self.stalled(STALL));
            }
        }
        match buffer {
            Some(buffer) => stream.read_buf(buffer).await.map(Exchanged::Read),
            None => {
                stream.flush().await?;
                std::future::pending().await
            }
        }
    }

    fn stalled(&self, stall: Duration) -> io::Error {
        let (held, stall) = (self.held, stall.as_secs());
        let (one, all) = (self.most(), self.all.all_max);
        tracing::warn!(
            client = self.client.address(),
            "disconnected: the client has read nothing for {stall} s, and its replies take {held} bytes (limits: {one} for one client, \
             {all} for all)"
        );
        io::Error::new(io::ErrorKind::TimedOut, "the client doesn't read its replies")
    }

    /// Sends in order until the socket takes no more, or for [`TURN_BYTES`]. Ready when everything is sent.
    fn poll_send(&mut self, stream: &mut Stream, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut turn = TURN_BYTES;
        while let Some(piece) = self.waiting.front_mut() {
            if turn == 0 {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            let bytes = piece.content.bytes();
            let sent = ready!(poll_some(stream, &bytes[..bytes.len().min(turn)], cx))?;
            turn -= sent;
            self.client.totals.note_sent(sent);
            self.taken = Instant::now();
            piece.content.advance(sent);
            if piece.content.bytes().is_empty() {
                let size = piece.size;
                piece.loans.drain(..).for_each(Lent::confirm);
                self.waiting.pop_front();
                self.release(size);
            }
        }
        while !self.fresh.is_empty() {
            let sent = ready!(poll_some(stream, &self.fresh, cx))?;
            self.client.totals.note_sent(sent);
            if sent == self.fresh.len() {
                self.fresh.clear();
            } else {
                self.fresh.advance(sent);
            }
        }
        self.loans.drain(..).for_each(Lent::confirm);
        Poll::Ready(Ok(()))
    }

    /// Moves `fresh` to `waiting`.
    fn keep(&mut self) {
        if self.fresh.is_empty() {
            return;
        }
        if let Some(Piece {
            content: Content::Encoded(last),
            ..
        }) = self.waiting.back_mut()
            && last.capacity() - last.len() >= self.fresh.len()
        {
            last.extend_from_slice(&self.fresh);
            self.fresh.clear();
            return;
        }
        let bytes = if self.fresh.len() < PIECE_BYTES {
            let mut piece = BytesMut::with_capacity(PIECE_BYTES);
            piece.extend_from_slice(&self.fresh);
            self.fresh.clear();
            piece
        } else {
            std::mem::take(&mut self.fresh)
        };
        let size = bytes.capacity();
        self.wait(Content::Encoded(bytes), size);
    }

    fn wait(&mut self, content: Content, size: usize) {
        if self.waiting.is_empty() {
            self.taken = Instant::now();
        }
        self.waiting.push_back(Piece {
            content,
            size,
            loans: Vec::new(),
        });
        self.held += size;
        self.all.bytes.fetch_add(size, Ordering::Relaxed);
    }

    fn release(&mut self, size: usize) {
        self.held -= size;
        self.all.bytes.fetch_sub(size, Ordering::Relaxed);
        let buffers = &self.client.buffers;
        buffers.note_waiting(self.held, self.waiting.len());
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        self.all.bytes.fetch_sub(self.held, Ordering::Relaxed);
    }
}

fn poll_some(stream: &mut Stream, bytes: &[u8], cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
    let sent = ready!(Pin::new(stream).poll_write(cx, bytes))?;
    Poll::Ready(if sent == 0 {
        Err(io::ErrorKind::WriteZero.into())
    } else {
        Ok(sent)
    })
}

#[cfg(test)]
mod tests {
    use tokio::io::DuplexStream;

    use super::*;
    use crate::connections::clients::Clients;

    const SOCKET_BYTES: usize = 1000;

    /// An output buffer, the node's end of its socket, and the client's end.
    fn client(all: &Arc<Outputs>) -> (Output, Stream, DuplexStream) {
        let client = Clients::default().enter(1, String::new(), String::new());
        let (node, client_side) = tokio::io::duplex(SOCKET_BYTES);
        (
            Output::new(Arc::clone(all), client),
            Stream::Boxed(Box::new(node)),
            client_side,
        )
    }

    fn outputs() -> Arc<Outputs> {
        Arc::new(Outputs {
            bytes: AtomicUsize::new(0),
            one_max: 100_000,
            all_max: 150_000,
        })
    }

    #[tokio::test]
    async fn large_values_are_sent_in_their_place_without_a_copy_and_not_all_at_once() {
        let all = outputs();
        let (mut output, _, _) = client(&all);
        let (node, mut taker) = tokio::io::duplex(8 * TURN_BYTES);
        let mut stream = Stream::Boxed(Box::new(node));
        let values = [b'b', b'd', b'f'].map(|byte| Bytes::from(vec![byte; TURN_BYTES]));
        for (value, around) in values.iter().zip([b"a", b"c", b"e"]) {
            output.fresh.extend_from_slice(around);
            output.add_value(value);
        }
        let is_shared = |value: &Bytes| {
            let mut pieces = output.waiting.iter();
            pieces.any(|piece| piece.content.bytes().as_ptr() == value.as_ptr())
        };
        assert!(values.iter().all(is_shared));
        output.fresh.resize(FRESH_BYTES_MAX, b'g');
        assert!(output.set_aside() && output.fresh.is_empty());
        assert_eq!(output.unwritten(), 3 * (TURN_BYTES + 1) + FRESH_BYTES_MAX);
        output.write(&mut stream).await.expect("the client is there");
        // The socket had room for everything.
        assert!(output.held() >= 2 * TURN_BYTES && output.unwritten() == 0);
        output.send_all(&mut stream).await.expect("the client is there");
        assert_eq!((output.held(), all.bytes()), (0, 0));
        drop(stream);
        let mut taken = Vec::new();
        taker.read_to_end(&mut taken).await.expect("it reads");
        assert!(taken.is_sorted() && taken.len() == 3 * (TURN_BYTES + 1) + FRESH_BYTES_MAX);
    }

    async fn reply(output: &mut Output, stream: &mut Stream, byte: u8, count: usize) {
        output.fresh.extend_from_slice(&vec![byte; count]);
        output.write(stream).await.expect("the client is there");
    }

    #[tokio::test]
    async fn replies_wait_in_order_while_requests_are_read() {
        let all = outputs();
        let (mut output, mut stream, mut client) = client(&all);
        for byte in 0..100 {
            // Small replies are collected in pieces, larger ones keep their buffers.
            let count = if byte % 3 == 0 { PIECE_BYTES } else { 10 };
            reply(&mut output, &mut stream, byte, count.min(2000)).await;
        }
        assert!(output.fits() && output.held() > SOCKET_BYTES);
        tokio::io::AsyncWriteExt::write_all(&mut client, b"request")
            .await
            .expect("the node is there");
        let mut buffer = BytesMut::with_capacity(100);
        let read = output.exchange(&mut stream, Some(&mut buffer)).await;
        assert_eq!(
            (read.expect("reads"), &buffer[..]),
            (Exchanged::Read(7), &b"request"[..])
        );
        let taking = tokio::spawn(async move {
            let mut taken = Vec::new();
            client.read_to_end(&mut taken).await.expect("reads");
            taken
        });
        let sent = output.exchange(&mut stream, Some(&mut buffer)).await;
        assert_eq!(sent.expect("sends"), Exchanged::Sent);
        drop(stream);
        let taken = taking.await.expect("no panic");
        assert!(taken.is_sorted() && taken.len() > 34 * 2000);
        assert_eq!((output.held(), all.bytes.load(Ordering::Relaxed)), (0, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_reads_nothing_is_disconnected_only_above_the_limit() {
        let all = outputs();
        let (mut output, mut stream, _client) = client(&all);
        reply(&mut output, &mut stream, 0, 90_000).await;
        let mut buffer = BytesMut::with_capacity(100);
        let waiting = timeout(10 * STALL, output.exchange(&mut stream, Some(&mut buffer)));
        assert!(waiting.await.is_err(), "below the limit it stays connected");
        reply(&mut output, &mut stream, 0, 90_000).await;
        assert!(!output.fits());
        let begun = Instant::now();
        assert!(output.make_room(&mut stream).await.is_err());
        assert!(begun.elapsed() <= STALL + 2 * CHECK_INTERVAL);
        drop(output);
        assert_eq!(all.bytes.load(Ordering::Relaxed), 0, "its memory is freed");
        OUTPUT_BYTES_MAX.assert_reached();
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_client_is_disconnected_when_others_need_its_memory() {
        let all = outputs();
        let (mut idle, mut idle_stream, _idle) = client(&all);
        reply(&mut idle, &mut idle_stream, 0, 90_000).await;
        let (mut slow, mut slow_stream, mut taker) = client(&all);
        reply(&mut slow, &mut slow_stream, 0, 90_000).await;
        assert!(!slow.fits(), "over the common limit, though not over its own");
        let mut taken = vec![0; 50_000];
        let (made, read) = tokio::join!(
            timeout(STALL / 2, slow.make_room(&mut slow_stream)),
            taker.read_exact(&mut taken)
        );
        assert!(made.is_err() && read.is_ok());
        assert!(idle.exchange(&mut idle_stream, None).await.is_err());
        drop(idle);
        assert!(slow.make_room(&mut slow_stream).await.is_ok());
        OUTPUTS_BYTES_MAX.assert_reached();
    }
}
