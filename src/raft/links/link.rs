//! The links of a node: one TCP connection to each other node, for Raft, forwarded requests and transactions. Calls have ids, by which
//! answers find their callers.
//!
//! ```text
//!  the node with the lower id connects ─▶ hello ⇄ hello ─▶ frames both ways until it breaks ─▶ again, after a random delay
//! ```
//!
//! A node that has nothing to send sends an empty frame every [`BEAT`]. After [`SILENCE`] without any frame, a link counts as broken. TCP
//! alone would take minutes to notice that packets are lost. Meanwhile calls would be sent, and leadership transferred, to a node that
//! can't be reached.
//!
//! Calls are passed on in the order of their arrival: each is polled once before the next one is read. A long one arrives with its last
//! piece (`framing.rs`). If a queue is full, calls are refused instead of waiting (`link/calls.rs`).

mod calls;

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use parking_lot::{Mutex, RwLock};
use tokio::io::AsyncWriteExt;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio_util::codec::{FramedRead, LengthDelimitedCodec};

use super::dial::Trouble;
use super::framing::{self, Incoming, Outgoing};
use super::greeting::{self, Greeting, greet};
use super::newcomers::{self, Admit};
use super::peers::Peers;
use super::wire::{Call, Frame, Hello, Offer, Return, newest_wire_version, versions};
use quorate_base::limits::{FRAGMENT_BYTES, FRAME_BYTES_MAX, LINK_QUEUE_MAX};
use quorate_base::{NodeId, codec};
use quorate_host::files::{self, Caller};
use quorate_host::{Listener, Network, ReadHalf, Stream, WriteHalf, elsewhere};

const HELLO_TIMEOUT: Duration = Duration::from_secs(3);
const BEAT: Duration = Duration::from_millis(250);
const SILENCE: Duration = Duration::from_millis(1500);
/// How long links to removed nodes last. By then, such a node has learned of its removal, answered its clients and ended.
const FAREWELL: Duration = Duration::from_secs(20);
/// Pause after an error while accepting a connection.
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);

/// Handles a service message in the layer above. Must not block, because the link's next call is read after it returns.
pub type ServiceHandler = Arc<dyn Fn(NodeId, Bytes, Responder) + Send + Sync>;

/// Sends the answer to one call. If it is dropped instead, the caller times out.
pub struct Responder {
    answers: mpsc::WeakSender<Bytes>,
    id: u64,
}

impl Responder {
    /// Answers a service message.
    pub fn send(self, message: Bytes) {
        self.respond(Return::Service(message));
    }

    pub(crate) fn respond(self, body: Return) {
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

/// This node's id and configuration, and the first addresses of its peers, which [`Links::set_peers`] changes.
#[derive(Clone)]
pub struct LinkOptions {
    pub node: NodeId,
    pub network: Arc<dyn Network>,
    pub peers: BTreeMap<NodeId, String>,
    pub layout: String,
    pub reads: String,
}

/// What a node knows of its cluster's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClusterData {
    /// Nothing: the cluster may be new.
    Unknown,
    /// There is some, but this node has none, or is being refilled.
    Elsewhere,
    /// This node has its part.
    Here,
}

/// What a peer has told at the start of its last link, as far as the layer above needs it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerHello {
    pub cluster_id: Option<u128>,
    /// Whether the peer has its part of the cluster's data, so that it can lead.
    pub formed: bool,
    /// Whether the peer knows that the cluster has data. True also for one that is being refilled.
    pub has_data: bool,
    /// Whether both cluster ids are known and differ.
    pub foreign: bool,
}

pub(crate) trait Dispatch: Send + Sync {
    /// Handles all calls except service messages.
    fn call(&self, from: NodeId, call: Call) -> BoxFuture<'static, Return>;

    fn service(&self, from: NodeId, message: Bytes, answer: Responder);
}

/// All links of a node. Clones share them.
#[derive(Clone)]
pub struct Links {
    pub(crate) inner: Arc<Inner>,
}

pub(crate) struct Inner {
    pub(crate) options: LinkOptions,
    pub(super) peers: Mutex<Peers>,
    /// Why peers aren't linked.
    pub(crate) troubles: Mutex<BTreeMap<NodeId, Trouble>>,
    greeting: Mutex<Greeting>,
    pub(super) conns: RwLock<BTreeMap<NodeId, Conn>>,
    next_call: AtomicU64,
    next_conn: AtomicU64,
    dispatch: OnceLock<Arc<dyn Dispatch>>,
    pub(super) admit: Mutex<Option<Admit>>,
    pub(super) hellos: watch::Sender<BTreeMap<NodeId, PeerHello>>,
    /// Changes with each new link, and when this node's own greeting changes.
    linked: watch::Sender<()>,
    /// Changes when a link has ended.
    lost: watch::Sender<()>,
}

type Pending = Arc<Mutex<BTreeMap<u64, oneshot::Sender<Return>>>>;

#[derive(Clone)]
pub(super) struct Conn {
    number: u64,
    /// The wire version that both nodes speak.
    version: u32,
    queue: mpsc::Sender<Bytes>,
    pending: Pending,
}

impl Links {
    #[must_use]
    pub fn new(options: LinkOptions) -> Links {
        let hello = Hello {
            version: newest_wire_version(),
            node: options.node,
            cluster_id: None,
            formed: false,
            layout: options.layout.clone(),
            reads: options.reads.clone(),
        };
        let offer = Offer {
            oldest: *versions().start(),
            has_data: false,
        };
        Links {
            inner: Arc::new(Inner {
                peers: Mutex::new(Peers::new(&options.peers)),
                options,
                troubles: Mutex::default(),
                greeting: Mutex::new(Greeting { hello, offer }),
                conns: RwLock::default(),
                next_call: AtomicU64::new(1),
                next_conn: AtomicU64::new(1),
                dispatch: OnceLock::new(),
                admit: Mutex::default(),
                hellos: watch::Sender::new(BTreeMap::new()),
                linked: watch::Sender::new(()),
                lost: watch::Sender::new(()),
            }),
        }
    }

    /// Sets what this node tells its peers. If that has changed, all links are made anew, so that they learn of it.
    pub fn introduce(&self, cluster_id: u128, data: ClusterData) {
        self.inner.options.network.belong_to(cluster_id);
        let mut greeting = self.inner.greeting.lock();
        let before = greeting.clone();
        greeting.hello.cluster_id = Some(cluster_id);
        greeting.hello.formed = data == ClusterData::Here;
        greeting.offer.has_data = data != ClusterData::Unknown;
        let has_changed = *greeting != before;
        drop(greeting);
        if has_changed {
            self.inner.conns.write().clear();
            self.inner.linked.send_replace(());
        }
    }

    /// Waits until this node's cluster is formed, and then until all peers that were ever linked are linked again. The second wait takes
    /// no longer than `timeout`, because a peer may be down.
    pub async fn settle(&self, timeout: Duration) {
        let mut linked = self.inner.linked.subscribe();
        // This can't fail, because `self` has the sender.
        let _ = linked
            .wait_for(|()| self.inner.greeting.lock().hello.formed)
            .await;
        let all_there = linked.wait_for(|()| {
            let hellos = self.inner.hellos.borrow();
            let conns = self.inner.conns.read();
            hellos.keys().all(|peer| conns.contains_key(peer))
        });
        let _ = tokio::time::timeout(timeout, all_there).await;
    }

    pub(crate) fn set_dispatch(&self, dispatch: Arc<dyn Dispatch>) {
        // It is set once, before the node listens.
        let _ = self.inner.dispatch.set(dispatch);
    }

    /// The last hello of each peer that was ever linked.
    #[must_use]
    pub fn hellos(&self) -> watch::Receiver<BTreeMap<NodeId, PeerHello>> {
        self.inner.hellos.subscribe()
    }

    /// Changes with each new link.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<()> {
        self.inner.linked.subscribe()
    }

    /// Changes when a link has ended.
    pub(crate) fn losses(&self) -> watch::Receiver<()> {
        self.inner.lost.subscribe()
    }

    /// The peers that are linked now.
    #[must_use]
    pub fn connected(&self) -> Vec<NodeId> {
        self.inner.conns.read().keys().copied().collect()
    }

    /// Accepts connections on `listener`, and connects to the peers. Runs until the runtime ends.
    pub fn start(&self, listener: Listener) {
        let links = self.clone();
        quorate_host::spawn(async move { links.accept(listener).await });
        self.begin_to_dial();
    }

    async fn accept(&self, listener: Listener) {
        loop {
            match listener.accept().await {
                // Peers need only a few connections, so these come from something else. The journal needs the remaining descriptors.
                Ok((stream, _)) if !files::leaves_enough(stream.descriptor(), Caller::Peer) => {}
                Ok((stream, from)) => {
                    let links = self.clone();
                    quorate_host::spawn(async move {
                        if let Err(e) = links.run(stream, None).await {
                            tracing::debug!(%from, "peer connection ended: {e}");
                        }
                    });
                }
                Err(e) => {
                    tracing::warn!("cannot accept a peer: {e}");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    /// Exchanges hellos, then serves the link until it breaks. Returns an error if there was no link at all.
    pub(crate) async fn run(&self, mut stream: Stream, expected: Option<NodeId>) -> io::Result<()> {
        let mine = self.inner.greeting.lock().clone();
        let greeted = tokio::time::timeout(HELLO_TIMEOUT, greet(&mut stream, &mine))
            .await
            .map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "handshake timed out"))?;
        if newcomers::is_newcomer(&greeted) {
            return self.serve_newcomer(stream).await;
        }
        let theirs = greeted.inspect_err(|e| {
            // A broken connection says nothing, but this will be the same next time.
            if let Some(peer) = expected.filter(|_| e.kind() == io::ErrorKind::InvalidData) {
                self.note_refusal(peer, e);
            }
        })?;
        let peer = theirs.hello.node;
        let version = greeting::agree(peer, &theirs.speaks())
            .and_then(|version| self.check(&mine.hello, &theirs, expected).map(|()| version))
            .inspect_err(|e| self.note_refusal(peer, e))?;
        let (read, mut write) = stream.into_split();
        let (queue, mut frames) = mpsc::channel::<Bytes>(LINK_QUEUE_MAX);
        let number = self.inner.next_conn.fetch_add(1, Ordering::Relaxed);
        let conn = Conn {
            number,
            version,
            queue: queue.clone(),
            pending: Pending::default(),
        };
        let pending = Arc::clone(&conn.pending);
        self.inner.conns.write().insert(peer, conn);
        if *self.inner.greeting.lock() != mine || !self.knows(peer) {
            // This node's greeting has changed during the handshake. Links from before that have to end, so that the peers get the new one.
            // Or the peer was removed.
            self.leave(peer, number);
            return Ok(());
        }
        self.inner.troubles.lock().remove(&peer);
        self.inner.linked.send_replace(());
        tracing::debug!(peer, "linked");
        let writer = self.write_frames(&mut frames, &mut write);
        let reader = self.read_frames(
            peer,
            FramedRead::new(read, framing::codec()),
            queue.downgrade(),
            &pending,
        );
        // Only `conns` has strong senders of the queue. So if another link replaces this one there, the writer ends, and this function.
        drop(queue);
        let ended = tokio::select! { biased; r = writer => r, r = reader => r };
        if let Err(e) = ended {
            tracing::debug!(peer, "peer connection lost: {e}");
        }
        // In this order: each call that is in the queue is then also in `pending`, so its caller learns that the link broke.
        frames.close();
        pending.lock().clear();
        self.leave(peer, number);
        self.inner.lost.send_replace(());
        Ok(())
    }

    /// Removes a link, unless another one has replaced it.
    fn leave(&self, peer: NodeId, number: u64) {
        let mut conns = self.inner.conns.write();
        if conns.get(&peer).is_some_and(|conn| conn.number == number) {
            conns.remove(&peer);
        }
    }

    /// Ends the link to a removed node after [`FAREWELL`], if the node hasn't ended it by then.
    pub(super) fn leave_later(&self, peer: NodeId) {
        let number = self.inner.conns.read().get(&peer).map(|conn| conn.number);
        if let Some(number) = number {
            let links = self.clone();
            quorate_host::spawn(async move {
                tokio::time::sleep(FAREWELL).await;
                links.leave(peer, number);
            });
        }
    }

    /// Checks that the peer is the expected node and belongs to this cluster, and records what it has told.
    fn check(&self, mine: &Hello, theirs: &Greeting, expected: Option<NodeId>) -> io::Result<()> {
        let refuse = |why: String| Err(io::Error::new(io::ErrorKind::InvalidData, why));
        let Greeting { hello: theirs, offer } = theirs;
        let node = theirs.node;
        greeting::compare(mine, theirs).or_else(refuse)?;
        let known = self.knows(node) && node != mine.node;
        if !known || expected.is_some_and(|peer| peer != node) {
            return refuse(format!("unexpected node {node} (expected: {expected:?})"));
        }
        let foreign =
            theirs.cluster_id.is_some() && mine.cluster_id.is_some() && theirs.cluster_id != mine.cluster_id;
        let said = PeerHello {
            cluster_id: theirs.cluster_id,
            formed: theirs.formed,
            has_data: offer.has_data,
            foreign,
        };
        self.inner
            .hellos
            .send_if_modified(|all| all.insert(node, said.clone()) != Some(said));
        if foreign {
            return refuse(format!("node {node} belongs to another cluster"));
        }
        Ok(())
    }

    async fn write_frames(
        &self,
        frames: &mut mpsc::Receiver<Bytes>,
        write: &mut WriteHalf,
    ) -> io::Result<()> {
        let mut batch = Vec::new();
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
            // Messages that other tasks are about to queue can go out with the same write.
            tokio::task::yield_now().await;
            while batch.len() < 256
                && let Ok(more) = frames.try_recv()
            {
                batch.push(more);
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
        loop {
            let heard = tokio::time::timeout(SILENCE, frames.next()).await;
            let Some(frame) = heard.map_err(|_| io::ErrorKind::TimedOut)? else {
                return Ok(());
            };
            let Some(message) = incoming.take(frame?)? else {
                // The pieces of a long message come without a pause, and heartbeats need this thread, too.
                tokio::task::yield_now().await;
                continue;
            };
            match codec::decode_shared::<Frame>(&message).map_err(io::Error::other)? {
                Frame::Response { id, body } => {
                    let waiter = pending.lock().remove(&id);
                    if let Some(waiter) = waiter {
                        // This fails if the caller has timed out.
                        let _ = waiter.send(body);
                    }
                }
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
