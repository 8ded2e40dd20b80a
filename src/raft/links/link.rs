//! The links of a node: one to each other node, for Raft, forwarded requests and transactions. A link has one TCP connection
//! (`link/connection.rs`), or several if a node has many threads (`link/pool.rs`).
//!
//! ```text
//!  the node with the lower id connects ─▶ hello ⇄ hello ─▶ frames both ways until it breaks ─▶ again, after a random delay
//! ```
//!
//! Calls have ids, by which answers find their callers. If a queue is full, calls are refused instead of waiting (`link/calls.rs`).
//!
//! TLS and the proofs of a secret sit below a link, in the `Network` that it uses.

mod calls;
mod connection;
mod pool;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

pub use self::calls::AnswerParts;
use self::connection::Conn;
pub use self::connection::Responder;
use super::detours::Detours;
use super::dial::Trouble;
use super::greeting::{self, Greeting, greet};
use super::newcomers::{self, Admit};
use super::peers::Peers;
use super::process_ids::{Copies, Process};
use super::volumes::Volumes;
use super::wire::{Call, Hello, Offer, Pool, Return, versions};
use quorate_base::NodeId;
use quorate_host::files::{self, Caller};
use quorate_host::{Listener, Network, Stream};

/// How long links to removed nodes last. By then, such a node has learned of its removal, answered its clients and ended.
const FAREWELL: Duration = Duration::from_secs(20);
/// Pause after an error while accepting a connection.
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);

/// Handles a service message in the layer above. Must not block, because the link's next call is read after it returns.
pub type ServiceHandler = Arc<dyn Fn(NodeId, Bytes, Responder) + Send + Sync>;

/// This node's id and configuration, and the first addresses of its peers, which [`Links::set_peers`] changes.
#[derive(Clone)]
pub struct LinkOptions {
    pub node: NodeId,
    pub network: Arc<dyn Network>,
    pub peers: BTreeMap<NodeId, String>,
    pub layout: String,
    /// The number of threads that run this node's tasks.
    pub threads: usize,
    /// A connection that is silent for less than this doesn't count as broken, since that would start an election (`failover.rs`).
    pub election_min: Duration,
}

#[cfg(test)]
impl Links {
    pub(crate) fn for_test(node: NodeId, peers: &BTreeMap<NodeId, String>, threads: usize) -> Links {
        Links::new(LinkOptions {
            node,
            network: Arc::new(quorate_host::Tcp),
            peers: peers.clone(),
            layout: String::new(),
            threads,
            election_min: Duration::ZERO,
        })
    }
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
    /// Whether both cluster ids are known and differ, although this node's config describes the peer's cluster.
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

type LayoutFits = Box<dyn Fn(&str) -> bool + Send + Sync>;

pub(crate) struct Inner {
    pub(crate) options: LinkOptions,
    pub(super) peers: Mutex<Peers>,
    /// Why peers aren't linked.
    pub(crate) troubles: Mutex<BTreeMap<NodeId, Trouble>>,
    pub(super) token: Mutex<String>,
    pub(super) trusted: Mutex<Option<u128>>,
    pub(super) copies: Copies,
    pub(super) detours: Detours,
    greeting: Mutex<Greeting>,
    /// Set while this node may take the layout of a peer. Locked before `greeting`.
    open_layout: Mutex<Option<LayoutFits>>,
    pub(super) volumes: Volumes,
    pub(super) conns: RwLock<BTreeMap<NodeId, Link>>,
    next_call: AtomicU64,
    next_conn: AtomicU64,
    dispatch: OnceLock<Arc<dyn Dispatch>>,
    pub(super) admit: Mutex<Option<Admit>>,
    pub(super) hellos: watch::Sender<BTreeMap<NodeId, PeerHello>>,
    /// Changes with each new link, and when this node's own greeting changes.
    linked: watch::Sender<()>,
    /// The number of each peer's last link that has ended.
    lost: watch::Sender<BTreeMap<NodeId, u64>>,
}

/// The connections to one peer.
pub(super) struct Link {
    /// The link ends with this one.
    first: Conn,
    /// `None` or closed while one of them is not connected.
    further: Vec<Option<Conn>>,
    /// The wire version that both nodes speak.
    version: u32,
    theirs: Greeting,
    pub(super) process: Process,
}

/// Removes a link when it is no longer served: it has broken, or is dialled on another path.
struct LinkGuard<'a> {
    links: &'a Links,
    peer: NodeId,
    number: u64,
}

impl Drop for LinkGuard<'_> {
    fn drop(&mut self) {
        self.links.leave(self.peer, self.number);
        self.links.inner.lost.send_modify(|lost| {
            lost.insert(self.peer, self.number);
        });
    }
}

impl Links {
    #[must_use]
    pub fn new(options: LinkOptions) -> Links {
        let hello = Hello::new(options.node, options.layout.clone());
        let offer = Offer {
            oldest: *versions().start(),
            has_data: false,
        };
        Links {
            inner: Arc::new(Inner {
                peers: Mutex::new(Peers::new(&options.peers)),
                copies: Copies::new(options.peers.get(&options.node).cloned().unwrap_or_default()),
                options,
                token: Mutex::default(),
                trusted: Mutex::default(),
                troubles: Mutex::default(),
                detours: Detours::default(),
                greeting: Mutex::new(Greeting { hello, offer }),
                open_layout: Mutex::default(),
                volumes: Volumes::default(),
                conns: RwLock::default(),
                next_call: AtomicU64::new(1),
                next_conn: AtomicU64::new(1),
                dispatch: OnceLock::new(),
                admit: Mutex::default(),
                hellos: watch::Sender::new(BTreeMap::new()),
                linked: watch::Sender::new(()),
                lost: watch::Sender::default(),
            }),
        }
    }

    /// Lets this node take the layout of the first peer that belongs to a cluster, if it `fits`.
    pub fn leave_layout_open(&self, fits: impl Fn(&str) -> bool + Send + Sync + 'static) {
        *self.inner.open_layout.lock() = Some(Box::new(fits));
    }

    /// Sets the layout for good. To be called before [`Links::introduce`], which renews the links.
    pub fn fix_layout(&self, layout: &str) {
        *self.inner.open_layout.lock() = None;
        layout.clone_into(&mut self.inner.greeting.lock().hello.layout);
    }

    #[must_use]
    pub fn layout(&self) -> String {
        self.greeting().hello.layout
    }

    /// Whether this node has created or adopted a cluster.
    #[must_use]
    pub fn has_cluster(&self) -> bool {
        self.inner.greeting.lock().hello.cluster_id.is_some()
    }

    /// If this changes the layout, the present handshake still fails, and the next one succeeds.
    fn learn_layout(&self, theirs: &Hello) {
        if theirs.cluster_id.is_some() && self.knows(theirs.node) {
            let mut open = self.inner.open_layout.lock();
            if open.take_if(|fits| fits(&theirs.layout)).is_some() {
                self.inner.greeting.lock().hello.layout.clone_from(&theirs.layout);
            }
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

    /// A peer's entry changes when its link has ended.
    pub(crate) fn losses(&self) -> watch::Receiver<BTreeMap<NodeId, u64>> {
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

    /// Exchanges hellos, then serves the connection until it breaks. Returns an error if there was no link at all. `dialled` is `None` if
    /// the peer has connected, and has no address if the connection goes through a relay.
    pub(crate) async fn run(
        &self,
        mut stream: Stream,
        dialled: Option<(NodeId, Option<SocketAddr>)>,
    ) -> io::Result<()> {
        let (mine, expected) = (self.greeting(), dialled.map(|(peer, _)| peer));
        let wanted = self.connections_wanted();
        let greeted = greet(&mut stream, &mine, Pool::First { wanted }).await;
        if newcomers::is_newcomer(&greeted) {
            return self.serve_newcomer(stream).await;
        }
        let (theirs, pool) = greeted.inspect_err(|e| {
            // A broken connection says nothing, but this will be the same next time.
            if let Some(peer) = expected.filter(|_| e.kind() == io::ErrorKind::InvalidData) {
                self.note_refusal(peer, e);
            }
        })?;
        let further = match pool {
            Pool::Unused => 0,
            Pool::First { wanted: by_peer } => pool::further(wanted, by_peer),
            Pool::Further { index } => return self.accept_further(stream, &theirs, index).await,
            Pool::Relay { to } => return self.relay(stream, &theirs, to).await,
            Pool::Probe => return self.echo(stream, &theirs).await,
        };
        let peer = theirs.hello.node;
        let (version, process) = self
            .admit_peer(&mut stream, &mine.hello, &theirs, expected)
            .await?;
        let (first, served) = self.new_connection();
        let number = first.number;
        let link = Link {
            first,
            further: vec![None; further.into()],
            version,
            theirs,
            process,
        };
        self.inner.conns.write().insert(peer, link);
        if *self.inner.greeting.lock() != mine || !self.knows(peer) {
            // This node's greeting has changed during the handshake. Links from before that have to end, so that the peers get the new one.
            // Or the peer was removed.
            self.leave(peer, number);
            return Ok(());
        }
        self.inner.troubles.lock().remove(&peer);
        self.inner.linked.send_replace(());
        tracing::debug!(peer, "linked");
        if let Some((_, Some(address))) = dialled {
            for index in 0..further {
                quorate_host::spawn(self.clone().keep_further(peer, number, index, address));
            }
        }
        let _ending = LinkGuard {
            links: self,
            peer,
            number,
        };
        self.serve(peer, stream, served).await;
        Ok(())
    }

    /// The part of the handshake that only a link's first connection has. Returns the wire version, and the peer's process.
    async fn admit_peer(
        &self,
        stream: &mut Stream,
        mine: &Hello,
        theirs: &Greeting,
        expected: Option<NodeId>,
    ) -> io::Result<(u32, Process)> {
        let peer = theirs.hello.node;
        let refused = |e: &io::Error| {
            // Other errors are those of a broken connection.
            if matches!(
                e.kind(),
                io::ErrorKind::InvalidData | io::ErrorKind::AlreadyExists
            ) {
                self.note_refusal(peer, e);
            }
        };
        let version = greeting::agree(peer, &theirs.speaks()).inspect_err(refused)?;
        self.compare_volumes(stream, mine, &theirs.hello, version).await?;
        let vetted = self.vet_peer(stream, (mine, &theirs.hello), expected);
        let process = vetted.await.inspect_err(refused)?;
        // Only now, or an empty node would take the layout of a foreign cluster.
        self.learn_layout(&theirs.hello);
        self.check(mine, theirs, expected).inspect_err(refused)?;
        Ok((version, process))
    }

    pub(super) fn greeting(&self) -> Greeting {
        self.inner.greeting.lock().clone()
    }

    /// Removes a link, unless another one has replaced it.
    fn leave(&self, peer: NodeId, number: u64) {
        let mut conns = self.inner.conns.write();
        if conns.get(&peer).is_some_and(|link| link.first.number == number) {
            conns.remove(&peer);
        }
    }

    /// Ends the link to a removed node after [`FAREWELL`], if the node hasn't ended it by then.
    pub(super) fn leave_later(&self, peer: NodeId) {
        let number = self.inner.conns.read().get(&peer).map(|link| link.first.number);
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
        let foreign = mine.is_foreign_to(theirs);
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
}
