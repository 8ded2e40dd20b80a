//! Serves one TCP connection to a peer: writes the queued messages, and passes on the calls and answers that arrive.
//!
//! A node that has nothing to send sends an empty frame every [`BEAT`]. After [`SILENCE`] without any frame, or the election timeout if
//! that is longer, a connection counts as broken. TCP alone would take minutes to notice that packets are lost. Meanwhile calls would be
//! sent, and leadership transferred, to a node that can't be reached.
//!
//! Calls are passed on in the order of their arrival: each is polled once before the next one is read. A long one arrives with its last
//! piece (`framing.rs`).

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use tokio::io::AsyncWriteExt;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio_util::codec::{FramedRead, LengthDelimitedCodec};

use super::Links;
use crate::links::framing::{self, Incoming, Outgoing};
use crate::links::volumes::POSITIONS_SINCE;
use crate::links::wire::{Call, Frame, Return};
use quorate_base::bounds::LINK_QUEUE_MAX;
use quorate_base::limits::{FRAGMENT_BYTES, FRAME_BYTES_MAX};
use quorate_base::{NodeId, codec};
use quorate_host::{ReadHalf, Stream, WriteHalf, elsewhere};

const BEAT: Duration = Duration::from_millis(250);
const SILENCE: Duration = Duration::from_millis(1500);

/// The calls that wait for an answer, by id.
pub(super) type Pending = Arc<Mutex<BTreeMap<u64, Caller>>>;

/// Where the answers to a call go.
pub(super) enum Caller {
    Once(oneshot::Sender<Return>),
    /// It may get several, until it stops waiting. Its channel has room for all of them.
    InParts(mpsc::Sender<Return>),
}

/// Does nothing if the caller has timed out.
fn pass_on(pending: &Pending, id: u64, answer: Return) {
    let mut pending = pending.lock();
    if let Some(Caller::InParts(parts)) = pending.get(&id) {
        let _ = parts.try_send(answer);
    } else if let Some(Caller::Once(caller)) = pending.remove(&id) {
        let _ = caller.send(answer);
    }
}

/// The callers' end of a connection. The connection ends when all clones are dropped.
#[derive(Clone)]
pub(super) struct Conn {
    pub number: u64,
    pub queue: mpsc::Sender<Bytes>,
    pub pending: Pending,
}

/// The socket's end of a connection.
pub(super) struct Served {
    frames: mpsc::Receiver<Bytes>,
    answers: mpsc::WeakSender<Bytes>,
    pending: Pending,
}

impl Drop for Served {
    fn drop(&mut self) {
        // In this order: each call that is in the queue is then also in `pending`, so its caller learns that the connection broke.
        self.frames.close();
        self.pending.lock().clear();
    }
}

/// Sends the answer to one call. If it is dropped instead, the caller times out.
#[derive(Clone)]
pub struct Responder {
    answers: mpsc::WeakSender<Bytes>,
    id: u64,
}

impl Responder {
    /// Answers a service message. Only one that was sent by [`Links::service_in_parts`] may get several answers.
    pub fn send(&self, message: Bytes) {
        self.respond(Return::Service(message));
    }

    pub(crate) fn respond(&self, body: Return) {
        let Some(queue) = self.answers.upgrade() else {
            return;
        };
        match codec::encode(&Frame::Response { id: self.id, body }) {
            // If the queue is full or closed, the caller times out, as if the network had lost the answer.
            Ok(bytes) if bytes.len() <= FRAME_BYTES_MAX => drop(queue.try_send(bytes.into())),
            // This doesn't happen, because commands limit the size of their replies.
            Ok(bytes) => tracing::error!(bytes = bytes.len(), "an answer to a peer exceeds the frame limit"),
            Err(e) => tracing::warn!("an answer to a peer cannot be encoded: {e}"),
        }
    }
}

impl Links {
    pub(super) fn new_connection(&self) -> (Conn, Served) {
        let (queue, frames) = mpsc::channel(LINK_QUEUE_MAX.get());
        let served = Served {
            frames,
            answers: queue.downgrade(),
            pending: Pending::default(),
        };
        let conn = Conn {
            number: self.inner.next_conn.fetch_add(1, Ordering::Relaxed),
            queue,
            pending: Arc::clone(&served.pending),
        };
        (conn, served)
    }

    /// Returns when the connection has broken, or its [`Conn`] is dropped.
    pub(super) async fn serve(&self, peer: NodeId, stream: Stream, mut served: Served) {
        let (read, mut write) = stream.into_split();
        let read = FramedRead::new(read, framing::codec());
        let tells_position = self
            .version(peer)
            .is_some_and(|version| version >= POSITIONS_SINCE);
        let writer = self.write_frames(&mut served.frames, &mut write, tells_position);
        let reader = self.read_frames(peer, read, served.answers.clone(), &served.pending);
        let ended = tokio::select! { biased; r = writer => r, r = reader => r };
        if let Err(e) = ended {
            tracing::debug!(peer, "peer connection lost: {e}");
        }
    }

    async fn write_frames(
        &self,
        frames: &mut mpsc::Receiver<Bytes>,
        write: &mut WriteHalf,
        tells_position: bool,
    ) -> io::Result<()> {
        let (mut batch, mut told) = (Vec::new(), None);
        let mut buffer = BytesMut::new();
        let mut outgoing = Outgoing::new(self.inner.options.network.fragment_bytes());
        loop {
            if outgoing.is_empty() {
                match tokio::time::timeout(BEAT, frames.recv_many(&mut batch, 256)).await {
                    Ok(0) => return Ok(()),
                    Ok(_) => {}
                    Err(_) => Outgoing::put_beat(&mut buffer),
                }
            }
            // Messages that other tasks are about to queue can go out with the same write. A single thread has run those tasks already,
            // but a pool runs a woken task first. And heartbeats need the thread between the pieces of a long message.
            if self.inner.options.threads > 1 || !outgoing.is_empty() {
                tokio::task::yield_now().await;
            }
            while batch.len() < 256
                && let Ok(more) = frames.try_recv()
            {
                batch.push(more);
            }
            // Read after the messages were taken, so that it includes all that they acknowledge.
            if let Some(position) = self.inner.volumes.own_position().filter(|_| tells_position)
                && told.replace(position) != Some(position)
            {
                framing::put_position(position, &mut buffer);
            }
            for message in batch.drain(..) {
                outgoing.put(message, &mut buffer)?;
            }
            outgoing.put_piece(&mut buffer)?;
            write.write_all(&buffer).await?;
            write.flush().await?;
            buffer.clear();
        }
    }

    async fn read_frames(
        &self,
        peer: NodeId,
        mut frames: FramedRead<ReadHalf, LengthDelimitedCodec>,
        answers: mpsc::WeakSender<Bytes>,
        pending: &Pending,
    ) -> io::Result<()> {
        let mut incoming = Incoming::default();
        let mut long: Option<JoinHandle<()>> = None;
        let silence = SILENCE.max(self.inner.options.election_min);
        loop {
            // Most frames are in the buffer already, and need no timer.
            let heard = match futures::poll!(frames.next()) {
                Poll::Ready(frame) => Ok(frame),
                Poll::Pending => tokio::time::timeout(silence, frames.next()).await,
            };
            let Some(frame) = heard.map_err(|_| io::ErrorKind::TimedOut)? else {
                return Ok(());
            };
            let frame = frame?;
            if let Some(position) = framing::position_in(&frame) {
                self.inner.volumes.note_position(peer, position);
                continue;
            }
            let Some(message) = incoming.take(frame)? else {
                // The pieces of a long message come without a pause, and heartbeats need this thread, too.
                tokio::task::yield_now().await;
                continue;
            };
            match codec::decode_shared::<Frame>(&message).map_err(io::Error::other)? {
                Frame::Response { id, body } => pass_on(pending, id, body),
                Frame::Request { id, body } => {
                    let Some(dispatch) = self.inner.dispatch.get() else {
                        continue;
                    };
                    let answers = answers.clone();
                    let responder = Responder { answers, id };
                    let body = match body {
                        // Decoding takes long, and heartbeats may follow. Long messages are still handled in their order.
                        Call::Service(message) if message.len() > FRAGMENT_BYTES => {
                            let (dispatch, before) = (Arc::clone(dispatch), long.take());
                            long = Some(quorate_host::spawn(async move {
                                if let Some(before) = before {
                                    // Its failure does not matter here.
                                    let _ = before.await;
                                }
                                elsewhere(async move { dispatch.service(peer, message, responder) }).await;
                            }));
                            continue;
                        }
                        Call::Service(message) => {
                            dispatch.service(peer, message, responder);
                            continue;
                        }
                        body => body,
                    };
                    let mut call = dispatch.call(peer, body);
                    match (&mut call).now_or_never() {
                        Some(answer) => responder.respond(answer),
                        None => drop(quorate_host::spawn(async move { responder.respond(call.await) })),
                    }
                }
            }
        }
    }
}
