//! Chooses the home of each connection, and finds the addresses of other nodes.
//!
//! Connections go to one node until that has [`RUN`] more than the emptiest. Strict turns would spread them no better in the long run, but
//! would separate even the few connections of a small program, which may expect to find each other in `CLIENT LIST` or `MONITOR`.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::time::{Instant, timeout};

use crate::crowds::OpenWrite;
use crate::node_lane::{NodeLane, SILENCE};
use crate::place::{Dialler, Place, SUSPECT, Seat};
use crate::requests::Hint;
use crate::routes::Routes;
use crate::session::{Frame, message};
use quorate_client::{Identity, first_to_open};
use quorate_host::lanes::Purpose;
use quorate_host::random_u64;

const RUN: usize = 4;
/// The next address is tried too if one hasn't greeted within this time.
const SHARE: Duration = Duration::from_millis(250);
/// A step asks for the routes if none has done so for this long.
const ROUTES_LAST: Duration = Duration::from_secs(1);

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
        let is_far = |place: &Place| !place.is_near.load(Ordering::Relaxed);
        order.sort_by_cached_key(|place| {
            (
                place.is_avoided(),
                matches!(start, Start::Spread(_)) && is_far(place),
            )
        });
        let Start::Spread(failed) = start else {
            return order;
        };
        let is_usable = |place: &&Arc<Place>| {
            !place.is_avoided()
                && is_far(place) == is_far(&order[0])
                && Some(&place.address) != failed.as_ref()
        };
        let usable = order.iter().take_while(is_usable).enumerate();
        // The first answer decides which cluster is meant, so until then the user's order counts.
        if let Some((at, emptiest)) = usable
            .min_by_key(|(_, place)| place.homes())
            .filter(|_| self.cluster.is_some())
        {
            if order[0].homes() >= emptiest.homes() + RUN {
                order.swap(0, at);
            }
            self.filling = find(&order[0].address).unwrap_or(0);
        }
        order
    }

    /// Brings the places and the routes up to date with each other.
    fn review(&self, routes: &mut Routes) {
        for place in &self.places {
            let answered = place.node.lock().and_then(|node| routes.members.get(&node));
            let member = routes
                .members
                .values()
                .find(|member| member.address == place.address);
            let is_near = member.or(answered).is_some_and(|member| member.is_near);
            place.is_near.store(is_near, Ordering::Relaxed);
        }
        routes.is_uneven = self.is_uneven();
    }

    /// Whether some of the places that take new connections have far fewer than others.
    fn is_uneven(&self) -> bool {
        let usable = || self.places.iter().filter(|place| !place.is_avoided());
        let has_near = usable().any(|place| place.is_near.load(Ordering::Relaxed));
        let homes = || {
            usable()
                .filter(|place| place.is_near.load(Ordering::Relaxed) == has_near)
                .map(|place| place.homes())
        };
        homes().max() > homes().min().map(|fewest| 2 * (fewest + RUN))
    }
}

pub(crate) struct Nodes {
    pub dialler: Dialler,
    identity: Identity,
    zone: Option<String>,
    /// Lock it before `routes`, if both are needed.
    table: Mutex<Table>,
    /// With the time from which a step asks for them again.
    routes: RwLock<(Routes, Instant)>,
}

impl Nodes {
    /// `given` must have an address.
    pub(crate) fn new(dialler: Dialler, given: &[String], zone: Option<String>) -> Nodes {
        let distinct = given
            .iter()
            .enumerate()
            .filter(|(at, address)| !given[..*at].contains(address));
        Nodes {
            table: Mutex::new(Table {
                places: distinct
                    .map(|(_, address)| Place::new(address, true, &dialler))
                    .collect(),
                filling: 0,
                cluster: None,
            }),
            dialler,
            identity: Identity::new(given),
            zone,
            routes: RwLock::new((Routes::default(), Instant::now())),
        }
    }

    /// Whether the proxy has gone on to another cluster than that of a session.
    pub(crate) fn has_left(&self, cluster: Option<&String>) -> bool {
        cluster.is_some() && self.identity.id().as_ref() != cluster
    }

    /// Notes which cluster is meant now.
    fn follow(&self, cluster: Option<String>) {
        let mut table = self.table.lock();
        if table.cluster != cluster {
            table.cluster = cluster;
            table.places.retain(|place| place.is_given);
            // Otherwise the proxies of many small applications would all use the same node.
            table.filling = random_u64() as usize % table.places.len();
            self.routes.write().0 = Routes::default();
        }
    }

    /// Takes what a frame says about the nodes, if anything.
    pub(crate) fn learn(&self, lane: &NodeLane, frame: &Frame<'_>) {
        match frame.kind {
            b"NODES" => self.learn_addresses(&lane.cluster, frame.data),
            b"ROAM" => *lane.seat.place.node.lock() = Some(frame.consumed as u64),
            b"ROUTES" if !self.has_left(Some(&lane.cluster)) => {
                self.learn_routes(Routes::read(frame.state, frame.data, self.zone.as_deref()));
            }
            _ => {}
        }
    }

    fn learn_addresses(&self, cluster: &str, list: &[u8]) {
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
                table.places.push(Place::new(address, false, &self.dialler));
            }
        }
        for place in table.places.iter().filter(|place| place.is_given) {
            place
                .is_announced
                .store(told().any(|address| address == place.address), Ordering::Relaxed);
        }
    }

    fn learn_routes(&self, routes: Routes) {
        let (table, mut known) = (self.table.lock(), self.routes.write());
        let lacks_zone = |routes: &Routes| {
            !routes.members.is_empty() && !routes.members.values().any(|member| member.is_near)
        };
        if let Some(zone) = self
            .zone
            .as_ref()
            .filter(|_| lacks_zone(&routes) && !lacks_zone(&known.0))
        {
            tracing::warn!(
                "no node is in the zone {zone:?}, so reads go to any: compare --zone with `quorate nodes`"
            );
        }
        known.0 = routes;
        table.review(&mut known.0);
    }

    /// Lets the next step of a lane bring the routes, if they are due.
    pub(crate) fn ask_for_routes(&self, lane: &mut NodeLane, now: Instant) {
        if now < self.routes.read().1 {
            return;
        }
        let (table, mut known) = (self.table.lock(), self.routes.write());
        known.1 = now + ROUTES_LAST;
        table.review(&mut known.0);
        message(&mut lane.output, &[b"ROUTES", &known.0.digest]);
    }

    /// As [`Routes::best`].
    pub(crate) fn best(
        &self,
        hint: Hint,
        connection: (u64, usize),
        now: Instant,
    ) -> (u64, Option<OpenWrite>) {
        self.routes.read().0.best(hint, connection, now)
    }

    /// A usable address of a node. One at which it has answered counts, too, since a port for TLS is not announced.
    pub(crate) fn place_of(&self, node: u64) -> Option<Arc<Place>> {
        let (table, routes) = (self.table.lock(), self.routes.read());
        let usable = || table.places.iter().filter(|place| !place.is_avoided());
        let announced = routes.0.members.get(&node).map(|member| &member.address);
        let place = usable().find(|place| Some(&place.address) == announced);
        place
            .or_else(|| usable().find(|place| *place.node.lock() == Some(node)))
            .cloned()
    }

    /// Each address with the number of connections whose home it is.
    pub(crate) fn homes(&self) -> Vec<(String, usize)> {
        let table = self.table.lock();
        let homes = |place: &Arc<Place>| (place.address.clone(), place.homes());
        table.places.iter().map(homes).collect()
    }

    /// The addresses that are not known to have failed.
    pub(crate) fn usable_addresses(&self) -> Vec<String> {
        let table = self.table.lock();
        let usable = table.places.iter().filter(|place| !place.is_avoided());
        usable.map(|place| place.address.clone()).collect()
    }

    /// The given and the avoided places. There are none before the first answer, which has to come in the user's order.
    pub(crate) fn to_watch(&self) -> Vec<Arc<Place>> {
        let table = self.table.lock();
        let places = table.places.iter().filter(|_| table.cluster.is_some());
        places
            .filter(|place| place.is_given || place.is_avoided())
            .cloned()
            .collect()
    }

    /// `proxy` is where the application has reached the proxy.
    async fn greet(&self, seat: Seat, proxy: &str, purpose: Purpose) -> io::Result<Box<NodeLane>> {
        let mut lane = seat.place.open(&self.dialler, purpose).await?;
        let greeted = timeout(SUSPECT, self.identity.resumable(seat.address(), &mut lane, proxy)).await;
        let cluster = if let Ok(greeted) = greeted {
            greeted?
        } else {
            // If the link is to blame, it is replaced now.
            lane = seat.place.open(&self.dialler, purpose).await?;
            self.identity.resumable(seat.address(), &mut lane, proxy).await?
        };
        seat.place.trust();
        Ok(NodeLane::new(lane, seat, cluster))
    }

    /// Opens a guest's lane at this place.
    pub(crate) async fn visit(&self, place: &Arc<Place>, proxy: &str) -> Option<Box<NodeLane>> {
        let greeted = timeout(
            SILENCE,
            self.greet(Seat::at(place, Purpose::Guest), proxy, Purpose::Guest),
        )
        .await;
        self.follow(self.identity.id());
        let greeted = greeted.unwrap_or_else(|_| Err(io::Error::other("it doesn't answer in time")));
        greeted.inspect_err(|error| place.avoid(error)).ok()
    }

    /// Tries each address once. The error is a failure at a given address, if any.
    pub(crate) async fn connect(
        &self,
        start: &Start,
        proxy: &str,
        purpose: Purpose,
    ) -> Result<Box<NodeLane>, String> {
        let order = self.table.lock().order(start);
        let open = |at: usize| {
            let greeting = self.greet(Seat::at(&order[at], purpose), proxy, purpose);
            // No login is involved, so the next address may work after any error.
            async move { greeting.await.map_err(io::Error::other) }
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
        self.follow(self.identity.id());
        for passed in &order[..opened.as_ref().map_or(order.len(), |(at, _)| *at)] {
            passed.avoid(&"it doesn't answer in time");
        }
        let Some((_, Ok(lane))) = opened else {
            return Err(why.unwrap_or_else(|| format!("{} doesn't answer", order[0].address)));
        };
        Ok(lane)
    }

    /// Whether a node would take a new connection now.
    pub(crate) async fn probe(&self) -> Result<(), String> {
        self.connect(&Start::Spread(None), "", Purpose::Client)
            .await
            .map(drop)
    }
}

#[cfg(test)]
mod tests;
