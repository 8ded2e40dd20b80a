//! The nodes of the cluster: which one leads the shard of a key, and the links to them.
//!
//! Requests go to the leader of their first key. Every node can answer every request, so while that leader isn't known or can't be reached,
//! they go to another one, the *home*. A program may see the nodes at other addresses than they see each other, so the leaders' addresses
//! are tried in the background, and nothing waits for them. If the cluster names other replicas that answer reads by themselves, reads go
//! to the nearest ones (`near`).

mod near;
pub(crate) mod search;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::runtime;
use tokio::time::{Instant, timeout_at};

use self::near::Near;
use super::connection::{CONNECTING, Connection, Reach};
use super::link::{Answer, Awaited, Link, Lost};
use super::numbers::Stamp;
use super::request::Kind;
use super::{FromReply, Request, Value};
use crate::error::Error;
use quorate_base::slot::SLOTS;

/// Time for a node to tell who leads.
const ROUTES_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause between two tries to connect to a leader, in milliseconds.
const TRY_EVERY: u64 = 1_000;
/// How often the client asks who leads, in milliseconds; and how often after a failure, for how long.
const LOOK_EVERY: u64 = 5_000;
const LOOK_OFTEN: u64 = 250;
const LOOK_OFTEN_FOR: u64 = 5_000;
/// Pause until the next home is left, in milliseconds.
const LEAVE_EVERY: u64 = 250;
/// How long writes go without `QUORATE CALL` after it was refused, in milliseconds.
const WITHOUT_CALL: u64 = 30_000;
/// Addresses that the client remembers.
const PLACES_MAX: usize = 1 << 10;
/// Stands for an unknown leader among the indexes.
const NOWHERE: u16 = u16::MAX;

/// Reads and writes have links of their own, because a node reads no further requests of a connection while it runs some, and writes wait
/// for disks. So have the renewals of locks: behind a slow script, they would come too late.
#[derive(Debug, Clone, Copy)]
enum Lane {
    Reads,
    Writes,
    Leases,
}

const LANES: usize = 3;

impl Lane {
    fn of(request: &Request) -> Lane {
        match request.kind() {
            Kind::Read | Kind::WaitingRead => Lane::Reads,
            Kind::Write | Kind::WaitingWrite => Lane::Writes,
            Kind::Lease => Lane::Leases,
        }
    }
}

struct KnownNode {
    /// `host:port`.
    address: Arc<str>,
    /// By [`Lane`].
    links: [Option<Link>; LANES],
    /// When to try to connect again, by [`Lane`]; in milliseconds since [`Nodes::begun`].
    next_try: [AtomicU64; LANES],
}

impl KnownNode {
    fn new(address: &str) -> KnownNode {
        KnownNode {
            address: address.into(),
            links: Default::default(),
            next_try: Default::default(),
        }
    }

    fn link(&self, lane: Lane) -> Option<&Link> {
        self.links[lane as usize].as_ref()
    }
}

struct Table {
    places: Vec<KnownNode>,
    /// Index of the home, by [`Lane`].
    home: [usize; LANES],
    /// For each slot the index of its leader, or [`NOWHERE`]. Empty until a node has told.
    leaders: Vec<u16>,
    near: Near,
}

/// What a node tells of the leaders: the map's epoch; ids, hosts and ports; and ranges, each with its first and last slot, the id of its
/// leader, and those of the other nodes that answer its reads by themselves.
type Routes = (u64, Vec<(u64, String, u16)>, Vec<Vec<u64>>);

/// The nodes as the tasks of one runtime use them. Each runtime has links of its own, since a link's task runs only while its runtime does.
pub(super) struct Nodes {
    pub runtime: runtime::Id,
    reach: Arc<Reach>,
    begun: Instant,
    table: RwLock<Table>,
    /// Held by the task that looks for a home.
    looking: tokio::sync::Mutex<()>,
    /// Why addresses have failed since a search last succeeded, by their indexes.
    failures: Mutex<BTreeMap<usize, String>>,
    /// When to ask again who leads, and until when to do so often. In milliseconds since [`Nodes::begun`].
    next_look: AtomicU64,
    look_often_until: AtomicU64,
    /// When to measure again how near the replicas are.
    next_measuring: AtomicU64,
    /// When the home may be left again, in milliseconds since [`Nodes::begun`].
    next_leave: AtomicU64,
    /// Until when writes go without `QUORATE CALL`, because a node or a user lacks it.
    without_call_until: AtomicU64,
}

impl Nodes {
    /// `addresses` must have one.
    pub(crate) fn new(runtime: runtime::Id, reach: Arc<Reach>, addresses: &[String]) -> Nodes {
        Nodes {
            runtime,
            reach,
            begun: Instant::now(),
            table: RwLock::new(Table {
                places: addresses.iter().map(|address| KnownNode::new(address)).collect(),
                home: [0; LANES],
                leaders: Vec::new(),
                near: Near::new(quorate_host::random_u64() as u16),
            }),
            looking: tokio::sync::Mutex::new(()),
            failures: Mutex::default(),
            next_look: AtomicU64::new(0),
            look_often_until: AtomicU64::new(0),
            next_measuring: AtomicU64::new(0),
            next_leave: AtomicU64::new(0),
            without_call_until: AtomicU64::new(0),
        }
    }

    /// Whether a link is open.
    pub(crate) fn is_in_use(&self) -> bool {
        let table = self.table.read();
        let mut links = table.places.iter().flat_map(|place| place.links.iter().flatten());
        links.any(Link::is_open)
    }

    /// The addresses that the program has named, and then those that nodes have told.
    pub(crate) fn addresses(&self) -> Vec<Arc<str>> {
        let table = self.table.read();
        table
            .places
            .iter()
            .map(|place| Arc::clone(&place.address))
            .collect()
    }

    /// Asks for the other nodes in the background, unless one has told of them.
    pub(crate) fn look_once(self: &Arc<Self>) {
        if self.table.read().leaders.is_empty() {
            self.look(self.millis(Instant::now()));
        }
    }

    fn millis(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.begun).as_millis() as u64
    }

    /// Notes that `QUORATE CALL` was refused. It is tried again later, since clusters are upgraded and users get rights.
    pub(crate) fn note_refused_call(&self) {
        let until = self.millis(Instant::now()) + WITHOUT_CALL;
        self.without_call_until.store(until, Ordering::Relaxed);
    }

    pub(crate) fn lacks_call(&self, now: Instant) -> bool {
        self.millis(now) < self.without_call_until.load(Ordering::Relaxed)
    }

    /// Sends a request and waits for its reply, of which the one after `skips` others counts. Leaves a node that is cut off.
    pub(crate) async fn ask(
        self: &Arc<Self>,
        request: &Request,
        skips: usize,
        stamp: Option<Stamp>,
        mut now: Instant,
        deadline: Instant,
    ) -> Answer {
        let (lane, slot) = (Lane::of(request), request.slot());
        let encode = |out: &mut Vec<u8>| match stamp {
            Some(stamp) => request.encode_numbered(stamp, out),
            None => request.encode(out),
        };
        loop {
            let time = deadline.saturating_duration_since(now);
            if let Some((sent, reader)) = self.send(lane, slot, now, time, skips, encode) {
                let answer = match sent {
                    Ok(answer) => answer.await,
                    Err(lost) => Err(lost),
                };
                if answer.is_err() {
                    self.look_often();
                }
                if answer.as_ref().map_or(true, Value::is_cut_off) {
                    match reader {
                        Some(reader) => self.avoid(reader),
                        None if answer.is_ok() => self.leave_home(),
                        None => {}
                    }
                }
                return answer;
            }
            Box::pin(self.find_home(lane, deadline))
                .await
                .map_err(Lost::Nobody)?;
            now = Instant::now();
        }
    }

    /// Sends a request to a near replica of its slot, which it then also returns, or to the leader, or to the home. `None`: there is no link
    /// to any of them.
    fn send(
        self: &Arc<Self>,
        lane: Lane,
        slot: Option<u16>,
        now: Instant,
        time: Duration,
        skips: usize,
        encode: impl Fn(&mut Vec<u8>) + Copy,
    ) -> Option<(Result<Awaited, Lost>, Option<u16>)> {
        let millis = self.millis(now);
        if millis >= self.next_look.load(Ordering::Relaxed) {
            self.look(millis);
        }
        let table = self.table.read();
        let send = |link: &Link| link.send(time, skips, encode);
        let send_to = |at: u16| self.send_to(table.places.get(usize::from(at))?, lane, millis, send);
        if let (Lane::Reads, Some(slot)) = (lane, slot) {
            self.measure(&table.near, millis);
            let reader = table.near.reader(slot);
            if let Some(sent) = reader.and_then(send_to) {
                return Some((sent, reader));
            }
        }
        let leader = slot.and_then(|slot| table.leaders.get(usize::from(slot)));
        if let Some(sent) = leader.copied().and_then(send_to) {
            return Some((sent, None));
        }
        match send(table.places.get(table.home[lane as usize])?.link(lane)?) {
            Err(Lost::Unsent(_)) => None,
            sent => Some((sent, None)),
        }
    }

    /// Sends by the link to a node. `None`: there is none, but there may be one soon.
    fn send_to(
        self: &Arc<Self>,
        place: &KnownNode,
        lane: Lane,
        millis: u64,
        send: impl FnOnce(&Link) -> Result<Awaited, Lost>,
    ) -> Option<Result<Awaited, Lost>> {
        let sent = place.link(lane).map(send);
        let sent = sent.filter(|sent| !matches!(sent, Err(Lost::Unsent(_))));
        if sent.is_none() {
            self.connect_later(place, lane, millis);
        }
        sent
    }

    /// Connects to a node in the background, unless that was tried a moment ago.
    fn connect_later(self: &Arc<Self>, place: &KnownNode, lane: Lane, millis: u64) {
        let next = &place.next_try[lane as usize];
        if !is_turn(next, millis, TRY_EVERY) {
            return;
        }
        let (nodes, address) = (Arc::clone(self), Arc::clone(&place.address));
        quorate_host::spawn(async move {
            if let Err(e) = nodes.connect(&address, lane).await {
                tracing::debug!(target: crate::LOG_TARGET, "{address} can't be reached: {e}");
            }
        });
    }

    async fn connect(&self, address: &str, lane: Lane) -> io::Result<()> {
        let mut opened = Connection::open(&self.reach, address).await?;
        if matches!(lane, Lane::Reads) && self.reach.cache.is_some() {
            opened.track().await?;
        }
        let link = Link::begin(opened, Arc::clone(&self.reach), address);
        if matches!(lane, Lane::Writes) {
            link.gather();
        }
        let mut table = self.table.write();
        if let Some(place) = table.places.iter_mut().find(|place| *place.address == *address) {
            place.links[lane as usize] = Some(link);
        }
        Ok(())
    }

    /// Makes the first node that answers the home.
    async fn find_home(&self, lane: Lane, deadline: Instant) -> Result<(), Error> {
        let turn = timeout_at(deadline, self.looking.lock()).await;
        let _turn = turn.map_err(|_| self.nobody())?;
        if self.take_connected(lane) {
            return Ok(());
        }
        let first = {
            let table = self.table.read();
            let home = table.home[lane as usize];
            // A home whose link has ended comes last, since it may hang.
            home + usize::from(table.places[home].link(lane).is_some())
        };
        let connect = |address: Arc<str>| async move { self.connect(&address, lane).await };
        let (at, ()) = self.search(first, deadline, connect).await?;
        self.table.write().home[lane as usize] = at;
        Ok(())
    }

    /// Makes a node the home to which there is a link. Prefers the present one.
    fn take_connected(&self, lane: Lane) -> bool {
        let mut table = self.table.write();
        let count = table.places.len();
        let is_open = |at: &usize| table.places[*at].link(lane).is_some_and(Link::is_open);
        let home = table.home[lane as usize];
        let found = (home..home + count).map(|at| at % count).find(is_open);
        if let Some(at) = found {
            table.home[lane as usize] = at;
        }
        found.is_some()
    }

    /// Makes another node the home, because this one is cut off from the others. It has to be one to which there is a link, or the next
    /// request would come back here. If there is none, the client connects to the others, so that the next error leads to one of them.
    fn leave_home(self: &Arc<Self>) {
        let millis = self.millis(Instant::now());
        // Many tasks get the same error. If each of them chose the next home, they could end at this one again.
        if !is_turn(&self.next_leave, millis, LEAVE_EVERY) {
            return;
        }
        let mut table = self.table.write();
        let count = table.places.len();
        for lane in [Lane::Reads, Lane::Writes, Lane::Leases] {
            let home = table.home[lane as usize];
            let others = (home + 1..home + count).map(|at| at % count);
            let is_open = |at: &usize| table.places[*at].link(lane).is_some_and(Link::is_open);
            if let Some(at) = others.clone().find(is_open) {
                table.home[lane as usize] = at;
            } else {
                others.for_each(|at| self.connect_later(&table.places[at], lane, millis));
            }
        }
        table.leaders.clear();
        drop(table);
        self.look_often();
    }

    /// Asks soon and often who leads, because something has changed.
    fn look_often(&self) {
        let now = self.millis(Instant::now());
        self.look_often_until
            .store(now + LOOK_OFTEN_FOR, Ordering::Relaxed);
        self.next_look.fetch_min(now + LOOK_OFTEN, Ordering::Relaxed);
    }

    /// Asks the home in the background who leads.
    fn look(self: &Arc<Self>, millis: u64) {
        let is_often = millis < self.look_often_until.load(Ordering::Relaxed);
        let pause = if is_often { LOOK_OFTEN } else { LOOK_EVERY };
        if !is_turn(&self.next_look, millis, pause) {
            return;
        }
        let nodes = Arc::clone(self);
        quorate_host::spawn(async move {
            let now = Instant::now();
            let request = Request::read("QUORATE").arg("ROUTES");
            let asked = nodes.send(Lane::Reads, None, now, ROUTES_TIMEOUT, 0, |out| {
                request.encode(out);
            });
            let Some((Ok(answer), _)) = asked else {
                // Without a link for reads, only writers need the routes.
                return nodes.look_by_itself(&request).await;
            };
            if let Ok(routes) = answer.await {
                nodes.adopt(routes);
            }
        });
    }

    /// Asks by a new link, which reads can use later.
    async fn look_by_itself(self: &Arc<Self>, request: &Request) {
        let now = Instant::now();
        if Box::pin(self.find_home(Lane::Reads, now + CONNECTING))
            .await
            .is_ok()
            && let Some((Ok(answer), _)) = self.send(Lane::Reads, None, now, ROUTES_TIMEOUT, 0, |out| {
                request.encode(out);
            })
            && let Ok(routes) = answer.await
        {
            self.adopt(routes);
        }
    }

    /// Uses what a node has told of the leaders. An error reply changes nothing.
    fn adopt(&self, routes: super::Value) {
        let Ok((_, nodes, ranges)) = Routes::from_reply(routes) else {
            return;
        };
        let mut table = self.table.write();
        let home = Arc::clone(&table.places[table.home[Lane::Reads as usize]].address);
        let home = home.rsplit_once(':').map_or(&*home, |(host, _)| host);
        let home = home.trim_start_matches('[').trim_end_matches(']');
        let mut places = BTreeMap::new();
        for (id, host, port) in nodes {
            let address = quorate_base::host_port(if host.is_empty() { home } else { &host }, port);
            let known = table.places.iter().position(|place| *place.address == *address);
            if known.is_none() && table.places.len() >= PLACES_MAX {
                continue;
            }
            let at = known.unwrap_or(table.places.len());
            if known.is_none() {
                table.places.push(KnownNode::new(&address));
            }
            places.insert(id, at as u16);
        }
        let mut leaders = vec![NOWHERE; usize::from(SLOTS)];
        let mut replicas = Vec::new();
        let place = |id: &u64| places.get(id).copied();
        for range in ranges.iter().take(SLOTS.into()) {
            let [first, last, ids @ ..] = &range[..] else {
                continue;
            };
            let [first, last] = [first, last].map(|slot| u16::try_from(*slot).unwrap_or(SLOTS));
            let slots = leaders.get_mut(usize::from(first)..=usize::from(last));
            if let (Some(slots), Some(at)) = (slots, ids.first().and_then(place)) {
                slots.fill(at);
            }
            if ids.len() > 1 {
                replicas.push((first, last, ids.iter().filter_map(place).collect()));
            }
        }
        table.leaders = leaders;
        table.near.adopt(replicas, self.millis(Instant::now()));
    }
}

/// Whether it is time for something that happens once in `pause`. Of several tasks that ask at the same time, one gets `true`.
fn is_turn(next: &AtomicU64, now: u64, pause: u64) -> bool {
    let due = next.load(Ordering::Relaxed);
    now >= due
        && next
            .compare_exchange(due, now + pause, Ordering::Relaxed, Ordering::Relaxed)
            .is_ok()
}

#[cfg(test)]
mod tests;
