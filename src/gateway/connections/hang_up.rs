//! Watches a connection while its requests run, and abandons their writes if the client gives up (`cluster/rpc/caller.rs`).
//!
//! The end of the stream alone doesn't tell that. A client may send its writes and close at once, or close only its sending side, and
//! expect them to be executed. One that gives up has waited for a reply first.

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use futures::FutureExt;
use tokio::io::AsyncReadExt;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout};

use super::admission::intake::Intake;
use super::admission::{Admission, Pass, Place};
use super::alarms::{Alarm, Alarms};
use super::clients::Client;
use quorate_base::bounds::{NODE_READ_AHEAD_PARTS_MAX, READ_AHEAD_PARTS_MAX};
use quorate_cluster::caller::Caller;
use quorate_cluster::{Context, Node};
use quorate_host::Stream;

/// The socket is left alone while requests take less than this. Also the pause between two looks at a request that waits.
const LOOK: Duration = Duration::from_millis(25);
/// A client has given up if it hangs up after it was seen to wait for this long.
const GAVE_UP: Duration = Duration::from_millis(50);
/// The same if it has kept sending, as a shared connection does. But so does a bulk load, which closes after its last request.
const GAVE_UP_SENDING: Duration = Duration::from_millis(200);
/// The same if no single request is held up, as in a long pipeline, and it has been silent without getting a reply.
const GAVE_UP_UNANSWERED: Duration = Duration::from_millis(500);
/// The writes of a client that has hung up at once are abandoned if this node stands still for this long, or if a request waits so
/// long while a node is missing. In a healthy cluster it only waits for its turn.
pub(crate) const STALLED: Duration = Duration::from_secs(1);

/// The end of the stream comes after all that the client has sent, so that has to be read. It is read in parts of this size.
const PART_BYTES: usize = 64 << 10;

pub(crate) struct HangUp {
    pub caller: Caller,
    node: Node,
    alarm: Alarm,
    node_parts: Arc<Semaphore>,
    parts: Vec<OwnedSemaphorePermit>,
    /// Bytes that were read since [`HangUp::take_read`].
    read: usize,
}

impl HangUp {
    pub(crate) fn new(node: Node, node_parts: Arc<Semaphore>, alarms: Arc<Alarms>) -> HangUp {
        HangUp {
            caller: Caller::default(),
            node,
            alarm: Alarm::new(alarms),
            node_parts,
            parts: Vec::new(),
            read: 0,
        }
    }

    /// How many bytes were added to the buffer since the last call.
    pub(crate) fn take_read(&mut self) -> usize {
        std::mem::take(&mut self.read)
    }

    /// Runs requests of the connection. Further ones may be read into `buffer` meanwhile.
    pub(crate) async fn watch<T>(
        &mut self,
        stream: &mut Stream,
        buffer: &mut BytesMut,
        now: Instant,
        mut work: impl Future<Output = T> + Unpin,
    ) -> T {
        self.release_parts(buffer);
        if let Some(stall) = self.node.recent_stall(now) {
            Box::pin(self.node.cluster_users().await_users_after_stall()).await;
            // The requests may have waited in the socket for as long as the node stood still.
            if stall >= STALLED {
                self.abandon_if_ended(stream, buffer);
            }
        }
        if let Some(done) = self.if_quick(&mut work, now + LOOK).await {
            return done;
        }
        // The socket comes first: the end of a wait and that of the stream may wake the task together.
        tokio::select! {
            biased;
            never = Box::pin(self.abandon_when_given_up(stream, buffer)) => match never {},
            done = work => done,
        }
    }

    /// The beginning of [`HangUp::watch`], for a caller that needs a timer for the rest. `None`: it has to go on with that.
    pub(crate) async fn watch_briefly<T>(
        &mut self,
        buffer: &mut BytesMut,
        now: Instant,
        work: &mut (impl Future<Output = T> + Unpin),
    ) -> Option<T> {
        self.release_parts(buffer);
        match self.node.recent_stall(now) {
            Some(_) => None,
            None => self.if_quick(work, now + LOOK).await,
        }
    }

    fn release_parts(&mut self, buffer: &mut BytesMut) {
        if !self.parts.is_empty() && buffer.len() < PART_BYTES {
            (*buffer, self.parts) = (BytesMut::from(&buffer[..]), Vec::new());
        }
    }

    /// Whether the client has given up while a large request waited unread. It may also have hung up at once. But the two look alike, and
    /// a write that nobody has acknowledged may be lost, while one that overwrites its client's later ones must not run.
    pub(crate) async fn has_left(
        &mut self,
        intake: &Intake,
        admission: &Admission,
        stream: &mut Stream,
        buffer: &mut BytesMut,
    ) -> bool {
        let unread = intake.unread_for();
        if unread < LOOK + GAVE_UP {
            return false;
        }
        // After a short wait without overload, more requests behind it are a bulk load, which expects all of them to run.
        let is_pipeline = !self.has_ended(stream, buffer, false)
            && !buffer.is_empty()
            && (unread >= GAVE_UP_UNANSWERED || admission.overload().is_some());
        // Its rest is still in the client's kernel, and comes only as this end makes room.
        while is_pipeline
            && !self.caller.has_hung_up()
            && self.make_room(buffer, true)
            && Box::pin(timeout(LOOK, self.read(stream, buffer))).await.is_ok()
        {}
        self.caller.has_hung_up()
    }

    pub(crate) fn abandon_if_ended(&mut self, stream: &mut Stream, buffer: &mut BytesMut) {
        if self.has_ended(stream, buffer, true) {
            self.caller.abandon();
        }
    }

    /// The result of `work`, if it ends before the `limit`. Late work isn't polled once more, so the socket can be looked at first.
    fn if_quick<F: Future + Unpin>(
        &self,
        work: &mut F,
        limit: Instant,
    ) -> impl Future<Output = Option<F::Output>> {
        let mut is_set = false;
        poll_fn(move |context| {
            let is_late = is_set && Instant::now() >= limit;
            let done = if is_late {
                Poll::Ready(None)
            } else {
                Pin::new(&mut *work).poll(context).map(Some)
            };
            match (done.is_ready(), is_set) {
                (true, true) => self.alarm.clear(),
                (false, false) => self.alarm.set(limit, context.waker()),
                _ => {}
            }
            is_set = true;
            done
        })
    }

    /// Whether the end of the stream has arrived.
    fn has_ended(&mut self, stream: &mut Stream, buffer: &mut BytesMut, may_grow: bool) -> bool {
        while !self.caller.has_hung_up()
            && self.make_room(buffer, may_grow)
            && self.read(stream, buffer).now_or_never().is_some()
        {}
        self.caller.has_hung_up()
    }

    async fn abandon_when_given_up(&mut self, stream: &mut Stream, buffer: &mut BytesMut) -> Infallible {
        let (mut silence, mut open) = (Duration::ZERO, Duration::ZERO);
        while !self.caller.has_hung_up() {
            let began = Instant::now();
            if self.make_room(buffer, self.caller.waited() >= GAVE_UP) {
                self.read(stream, buffer).await;
                silence = began.elapsed();
                open += silence;
            } else {
                sleep(LOOK).await;
            }
        }
        let waited = self.caller.waited();
        let has_given_up = silence.min(waited) >= GAVE_UP
            || open.min(waited) >= GAVE_UP_SENDING
            || silence >= GAVE_UP_UNANSWERED;
        if !has_given_up {
            while self.caller.waited() < STALLED || !self.node.misses_peers() {
                sleep(LOOK).await;
            }
        }
        self.caller.abandon();
        std::future::pending().await
    }

    /// Whether more may be read into the buffer. Beyond the first part, it `may_grow` as far as the limits allow.
    pub(crate) fn make_room(&mut self, buffer: &BytesMut, may_grow: bool) -> bool {
        reserve_parts(&mut self.parts, &self.node_parts, buffer.len(), may_grow)
    }

    async fn read(&mut self, stream: &mut Stream, buffer: &mut BytesMut) {
        match stream.read_buf(&mut buffer.limit(PART_BYTES)).await {
            Ok(read @ 1..) => self.read += read,
            // The session's next read finds the end again.
            Ok(0) | Err(_) => self.caller.hang_up(),
        }
    }
}

/// Waits for the admission of a connection's requests, within [`HangUp::watch`]. `None` if its client gives up or is killed first.
pub(crate) async fn wait_at(mut place: Place, context: &Context, client: &Client) -> Option<Pass> {
    let admitted = tokio::select! {
        biased;
        () = client.killed() => return None,
        admitted = context.wait_for(Box::pin(place.wait())) => admitted,
    };
    match admitted {
        Some(pass) if context.is_abandoned() => pass.drop_unused(),
        Some(pass) => return Some(pass),
        None => place.give_up(),
    }
    None
}

/// Adds parts until there is room behind so many bytes. Returns whether there is.
fn reserve_parts(
    parts: &mut Vec<OwnedSemaphorePermit>,
    node_parts: &Arc<Semaphore>,
    bytes: usize,
    may_grow: bool,
) -> bool {
    while bytes >= (parts.len() + 1) * PART_BYTES {
        if !may_grow || READ_AHEAD_PARTS_MAX.is_reached(parts.len()) {
            return false;
        }
        let Ok(part) = Arc::clone(node_parts).try_acquire_owned() else {
            NODE_READ_AHEAD_PARTS_MAX.note_reached();
            return false;
        };
        parts.push(part);
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reading_ahead_is_limited_for_each_connection_and_for_all() {
        let (of_one, of_all) = (READ_AHEAD_PARTS_MAX.get(), NODE_READ_AHEAD_PARTS_MAX.get());
        let node_parts = Arc::new(Semaphore::new(of_all));
        let mut connections: Vec<_> = (0..of_all / of_one).map(|_| Vec::new()).collect();
        for parts in &mut connections {
            assert!(reserve_parts(parts, &node_parts, of_one * PART_BYTES, true));
            assert!(!reserve_parts(
                parts,
                &node_parts,
                (of_one + 1) * PART_BYTES,
                true
            ));
        }
        READ_AHEAD_PARTS_MAX.assert_reached();
        let mut last = Vec::new();
        assert!(
            reserve_parts(&mut last, &node_parts, PART_BYTES - 1, true),
            "the first part is free"
        );
        assert!(!reserve_parts(&mut last, &node_parts, PART_BYTES, true));
        NODE_READ_AHEAD_PARTS_MAX.assert_reached();
        connections.pop();
        assert!(reserve_parts(&mut last, &node_parts, PART_BYTES, true));
    }
}
