//! Chooses a node for each link.
//!
//! Links go to one node until that has [`RUN`] more than the emptiest. Strict turns would spread them no better in the long run, but would
//! separate even the few connections of a small program, which may expect to find each other in `CLIENT LIST` or `MONITOR`.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::link::{Link, SILENCE};
use quorate_client::{Identity, first_to_open};
use quorate_host::{Network, random_u64};

const RUN: usize = 4;
/// The next address is tried too if one hasn't greeted within this time.
const SHARE: Duration = Duration::from_millis(250);
/// After a failure, an address is tried last for so long.
const AVOIDED: Duration = Duration::from_secs(10);

struct Place {
    address: String,
    is_given: bool,
    /// Its links, with those that are being opened.
    links: AtomicUsize,
    failed_at: Mutex<Option<Instant>>,
}

impl Place {
    fn new(address: &str, is_given: bool) -> Arc<Place> {
        Arc::new(Place {
            address: address.into(),
            is_given,
            links: AtomicUsize::new(0),
            failed_at: Mutex::default(),
        })
    }

    fn links(&self) -> usize {
        self.links.load(Ordering::Relaxed)
    }

    fn is_avoided(&self) -> bool {
        self.failed_at.lock().is_some_and(|at| at.elapsed() < AVOIDED)
    }

    /// Logs at most one line in [`AVOIDED`], however many connections notice.
    fn avoid(&self, why: &dyn std::fmt::Display) {
        if !self.is_avoided() {
            *self.failed_at.lock() = Some(Instant::now());
            tracing::warn!("the node at {} can't be used: {why}", self.address);
        }
    }
}

/// Counts a link at its node.
pub(crate) struct Seat(Arc<Place>);

impl Seat {
    fn at(place: &Arc<Place>) -> Seat {
        place.links.fetch_add(1, Ordering::Relaxed);
        Seat(Arc::clone(place))
    }

    pub(crate) fn address(&self) -> &str {
        &self.0.address
    }

    /// Keeps new links away from a node that is dead or silent.
    pub(crate) fn avoid(&self, why: &str) {
        self.0.avoid(&why);
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.0.links.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Which address to try first.
#[derive(Clone)]
pub(crate) enum Start {
    /// The one that is being filled, unless it is this one, which has just failed.
    Spread(Option<String>),
    At(String),
    /// Repeated failures go round all nodes, since only one of them may be able to run the step.
    After(String),
}

struct Table {
    /// The given ones, and then the learned ones.
    places: Vec<Arc<Place>>,
    /// The index of the one that is being filled.
    filling: usize,
    /// The cluster whose nodes have told the learned ones.
    cluster: Option<String>,
}

impl Table {
    fn order(&mut self, start: &Start) -> Vec<Arc<Place>> {
        let find = |address: &String| self.places.iter().position(|place| place.address == *address);
        let first = match start {
            Start::Spread(None) => Some(self.filling),
            Start::At(address) => find(address),
            Start::Spread(Some(address)) | Start::After(address) => find(address).map(|at| at + 1),
        };
        let mut order = self.places.clone();
        order.rotate_left(first.unwrap_or(0) % self.places.len());
        order.sort_by_cached_key(|place| place.is_avoided());
        let Start::Spread(failed) = start else {
            return order;
        };
        let is_usable = |place: &&Arc<Place>| !place.is_avoided() && Some(&place.address) != failed.as_ref();
        let usable = order.iter().take_while(is_usable).enumerate();
        // The first answer decides which cluster is meant, so until then the user's order counts.
        if let Some((at, emptiest)) = usable
            .min_by_key(|(_, place)| place.links())
            .filter(|_| self.cluster.is_some())
        {
            if order[0].links() >= emptiest.links() + RUN {
                order.swap(0, at);
            }
            self.filling = find(&order[0].address).unwrap_or(0);
        }
        order
    }

    /// Notes which cluster is meant now.
    fn follow(&mut self, cluster: Option<String>) {
        if self.cluster != cluster {
            self.cluster = cluster;
            self.places.retain(|place| place.is_given);
            // Otherwise the proxies of many small applications would all use the same node.
            self.filling = random_u64() as usize % self.places.len();
        }
    }
}

pub(crate) struct Nodes {
    network: Arc<dyn Network>,
    identity: Identity,
    table: Mutex<Table>,
}

impl Nodes {
    /// `given` must have an address.
    pub(crate) fn new(network: Arc<dyn Network>, given: &[String]) -> Nodes {
        let distinct = given
            .iter()
            .enumerate()
            .filter(|(at, address)| !given[..*at].contains(address));
        Nodes {
            network,
            identity: Identity::new(given),
            table: Mutex::new(Table {
                places: distinct.map(|(_, address)| Place::new(address, true)).collect(),
                filling: 0,
                cluster: None,
            }),
        }
    }

    /// Whether the proxy has gone on to another cluster than that of a session.
    pub(crate) fn has_left(&self, cluster: Option<&String>) -> bool {
        cluster.is_some() && self.identity.id().as_ref() != cluster
    }

    /// Takes the addresses of a `NODES` frame of this cluster.
    pub(crate) fn learn(&self, cluster: &str, list: &[u8]) {
        let (list, mut table) = (String::from_utf8_lossy(list), self.table.lock());
        if table.cluster.as_deref() != Some(cluster) {
            return;
        }
        let told = || list.split_ascii_whitespace();
        table
            .places
            .retain(|place| place.is_given || told().any(|address| address == place.address));
        for address in told() {
            if table.places.iter().all(|place| place.address != address) {
                table.places.push(Place::new(address, false));
            }
        }
    }

    /// Each address with its number of links.
    pub(crate) fn links(&self) -> Vec<(String, usize)> {
        let table = self.table.lock();
        table
            .places
            .iter()
            .map(|place| (place.address.clone(), place.links()))
            .collect()
    }

    /// Tries each address once. `proxy` is where the application has reached the proxy. The error is a failure at a given address, if any.
    pub(crate) async fn connect(&self, start: &Start, proxy: &str) -> Result<Link, String> {
        let order = self.table.lock().order(start);
        let open = |at: usize| {
            let seat = Seat::at(&order[at]);
            async move {
                let greeted = async {
                    let mut stream = self.network.connect(seat.address()).await?;
                    let cluster = self
                        .identity
                        .resumable(seat.address(), &mut stream, proxy)
                        .await?;
                    io::Result::Ok((stream, cluster))
                };
                // No login is involved, so the next address may work after any error.
                let (stream, cluster) = greeted.await.map_err(io::Error::other)?;
                Ok(Link::new(stream, seat, cluster))
            }
        };
        let mut why = None;
        let failed = |at: usize, error: io::Error| {
            order[at].avoid(&error);
            if why.is_none() || order[at].is_given {
                why = Some(format!("{}: {error}", order[at].address));
            }
        };
        let deadline = Instant::now() + SILENCE + SHARE * (order.len() as u32 - 1);
        let opened = first_to_open(0..order.len(), SHARE, deadline, open, failed).await;
        self.table.lock().follow(self.identity.id());
        for passed in &order[..opened.as_ref().map_or(order.len(), |(at, _)| *at)] {
            passed.avoid(&"it doesn't answer in time");
        }
        let Some((at, Ok(link))) = opened else {
            return Err(why.unwrap_or_else(|| format!("{} doesn't answer", order[0].address)));
        };
        *order[at].failed_at.lock() = None;
        Ok(link)
    }

    /// Whether a node would take a new connection now.
    pub(crate) async fn probe(&self) -> Result<(), String> {
        self.connect(&Start::Spread(None), "").await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes() -> Nodes {
        let nodes = Nodes::new(Arc::new(quorate_host::Tcp), &["a:1".into(), "a:1".into()]);
        nodes.table.lock().follow(Some("old".into()));
        nodes.learn("old", b"a:1 b:1 c:1");
        nodes
    }

    fn seats(nodes: &Nodes, start: &Start, count: usize) -> Vec<Seat> {
        (0..count)
            .map(|_| Seat::at(&nodes.table.lock().order(start)[0]))
            .collect()
    }

    fn counts(nodes: &Nodes) -> Vec<usize> {
        nodes.links().into_iter().map(|(_, links)| links).collect()
    }

    #[test]
    fn a_few_links_stay_together_and_many_spread() {
        let nodes = nodes();
        let few = seats(&nodes, &Start::Spread(None), RUN);
        assert_eq!(counts(&nodes), [RUN, 0, 0]);
        let _many = seats(&nodes, &Start::Spread(None), 300);
        assert!(counts(&nodes).iter().all(|links| links.abs_diff(101) <= RUN));
        few[0].avoid("it is dead");
        let _moved = seats(&nodes, &Start::Spread(Some("a:1".into())), 100);
        assert!(counts(&nodes)[1..].iter().all(|links| links.abs_diff(151) <= RUN));
    }

    #[test]
    fn another_cluster_ends_the_learned_addresses() {
        let nodes = nodes();
        nodes.table.lock().follow(Some("new".into()));
        nodes.learn("old", b"b:1");
        assert_eq!(nodes.links(), [("a:1".into(), 0)]);
    }
}
