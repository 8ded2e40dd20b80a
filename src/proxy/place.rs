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

pub(crate) struct Place {
    pub address: String,
    pub is_given: bool,
    links: Vec<tokio::sync::Mutex<Option<Link>>>,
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
            links: (0..dialler.links.max(1))
                .map(|_| tokio::sync::Mutex::default())
                .collect(),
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
        let mut link = self.links[turn].lock().await;
        if let Some(lane) = link.as_ref().and_then(|link| link.open(purpose)) {
            return Ok(lane);
        }
        let lane = link.insert(dialler.dial(&self.address).await?).open(purpose);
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
