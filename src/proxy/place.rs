//! An address of a node, with the links to it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use quorate_client::Identity;
use quorate_host::Network;
use quorate_host::lanes::{Lane, Link, Purpose};

/// An address is in the log at most this often, however many connections notice its failure.
const WARN_EVERY: Duration = Duration::from_secs(10);
/// A link that has been silent for so long gets no new lanes. A firewall may have forgotten it, while a new one would work.
pub(crate) const SUSPECT: Duration = Duration::from_millis(1500);
/// A link through a load balancer is replaced at most this often.
const RENEWED_AFTER: Duration = Duration::from_millis(500);

/// Opens links, and runs them.
pub(crate) struct Dialler {
    network: Arc<dyn Network>,
    /// The number of links to each address.
    links: usize,
    tasks: TaskTracker,
    closing: CancellationToken,
}

impl Dialler {
    pub(crate) fn new(network: Arc<dyn Network>, links: usize) -> Dialler {
        Dialler {
            network,
            links,
            tasks: TaskTracker::new(),
            closing: CancellationToken::new(),
        }
    }

    /// Ends all links, when the nodes have got what was written to them.
    pub(crate) async fn close(&self) {
        self.closing.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }

    async fn dial(&self, address: &str) -> io::Result<Link> {
        let mut stream = self.network.connect(address).await?;
        Identity::ask_for_lanes(&mut stream).await?;
        let (link, address, closing) = (Link::default(), address.to_owned(), self.closing.clone());
        let (mut pump, closed) = (link.dial(stream), link.clone());
        self.tasks.spawn(async move {
            let ended = tokio::select! {
                biased;
                ended = &mut pump => ended,
                () = closing.cancelled() => {
                    closed.close();
                    pump.await
                }
            };
            if let Err(error) = ended {
                tracing::debug!("the link to {address} has ended: {error}");
            }
        });
        Ok(link)
    }
}

/// A link, and when the last attempt to replace it has begun.
type Slot = tokio::sync::Mutex<Option<(Link, Instant)>>;

pub(crate) struct Place {
    pub address: String,
    pub is_given: bool,
    links: Vec<Slot>,
    /// Whether a node has this address as its own. Otherwise it may be a load balancer's.
    pub is_announced: AtomicBool,
    opened: AtomicUsize,
    /// The connections whose home it is, with those that are being opened.
    homes: AtomicUsize,
    /// The id of the node that has last answered here.
    pub node: Mutex<Option<u64>>,
    /// Whether its node is in the proxy's zone.
    pub is_near: AtomicBool,
    /// From a failure until a greeting succeeds. `watch.rs` keeps trying.
    is_avoided: AtomicBool,
    warned_at: Mutex<Option<Instant>>,
}

impl Place {
    pub(crate) fn new(address: &str, is_given: bool, dialler: &Dialler) -> Arc<Place> {
        Arc::new(Place {
            address: address.into(),
            is_given,
            links: (0..dialler.links.max(1)).map(|_| Slot::default()).collect(),
            is_announced: AtomicBool::new(!is_given),
            opened: AtomicUsize::new(0),
            homes: AtomicUsize::new(0),
            node: Mutex::default(),
            is_near: AtomicBool::new(false),
            is_avoided: AtomicBool::new(false),
            warned_at: Mutex::default(),
        })
    }

    pub(crate) fn homes(&self) -> usize {
        self.homes.load(Ordering::Relaxed)
    }

    pub(crate) fn is_avoided(&self) -> bool {
        self.is_avoided.load(Ordering::Relaxed)
    }

    /// Keeps new connections and visits away from a node that is dead or silent.
    pub(crate) fn avoid(&self, why: &dyn std::fmt::Display) {
        let mut warned_at = self.warned_at.lock();
        if !self.is_avoided.swap(true, Ordering::Relaxed)
            && warned_at.is_none_or(|at| at.elapsed() >= WARN_EVERY)
        {
            *warned_at = Some(Instant::now());
            tracing::warn!("the node at {} can't be used: {why}", self.address);
        }
    }

    pub(crate) fn trust(&self) {
        self.is_avoided.store(false, Ordering::Relaxed);
    }

    /// Opens a lane, and first its link if there is none. Other callers wait for that link.
    pub(crate) async fn open(&self, dialler: &Dialler, purpose: Purpose) -> io::Result<Lane> {
        let turn = self.opened.fetch_add(1, Ordering::Relaxed) % self.links.len();
        let mut slot = self.links[turn].lock().await;
        let mut fallback = None;
        if let Some((link, renewed_at)) = &mut *slot
            && link.heard_at().is_some_and(|at| at.elapsed() < SUSPECT)
        {
            // A load balancer may lead to a better node than the one that has refused a lane.
            let may_do_better = self.is_avoided() && !self.is_announced.load(Ordering::Relaxed);
            if may_do_better && renewed_at.elapsed() >= RENEWED_AFTER {
                (*renewed_at, fallback) = (Instant::now(), Some(link.clone()));
            } else if let Some(lane) = link.open(purpose) {
                return Ok(lane);
            }
        }
        let link = match dialler.dial(&self.address).await {
            Ok(link) => link,
            // A node at its limit of clients takes no new link, but still takes guests on the old one.
            Err(error) => return fallback.and_then(|link| link.open(purpose)).ok_or(error),
        };
        let lane = link.open(purpose);
        if let Some((old, _)) = slot.replace((link, Instant::now())) {
            old.retire();
        }
        lane.ok_or_else(|| io::Error::other("the node has closed the connection"))
    }
}

/// A lane's place. Unless it is a guest's, it counts there.
pub(crate) struct Seat {
    pub place: Arc<Place>,
    pub is_guest: bool,
}

impl Seat {
    pub(crate) fn at(place: &Arc<Place>, purpose: Purpose) -> Seat {
        let is_guest = purpose == Purpose::Guest;
        place.homes.fetch_add(usize::from(!is_guest), Ordering::Relaxed);
        Seat {
            place: Arc::clone(place),
            is_guest,
        }
    }

    pub(crate) fn address(&self) -> &str {
        &self.place.address
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.place
            .homes
            .fetch_sub(usize::from(!self.is_guest), Ordering::Relaxed);
    }
}
