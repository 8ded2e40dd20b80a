//! Lets the callers of a client and its clones share a load. One of those that have missed leads a *flight*, and the others wait for its
//! answer.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::LEASES_MAX;

#[derive(Clone)]
pub(super) struct Answer {
    pub(super) value: Option<Bytes>,
    /// It reflects every invalidation before this tick.
    pub(super) as_of: u64,
}

/// A running load. `marker` is the lease that its leader has stored in the key (`docs/cache-loading.md`); an invalidation deletes that.
pub(super) struct Load {
    pub(super) began: u64,
    pub(super) marker: Option<Bytes>,
    pub(super) overdue_at: Instant,
}

/// What calls must agree on to share a flight.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Name {
    pub(super) key: Bytes,
    pub(super) tags: Vec<Bytes>,
    pub(super) lease: Duration,
}

pub(super) struct Flight {
    pub(super) load: OnceLock<Load>,
    /// A leader that has not begun to load by then is stuck, such as in a future that nobody polls.
    load_by: Instant,
    answer: watch::Receiver<Option<Answer>>,
}

impl Flight {
    /// Whether a marker that was read from the key proves that nothing had invalidated the load by then. A client that takes over
    /// a lease extends its marker, so a prefix is enough.
    pub(super) fn has_lease(&self, marker: Option<&Bytes>) -> bool {
        let own = self.load.get().and_then(|load| load.marker.as_ref());
        marker
            .zip(own)
            .is_some_and(|(marker, own)| marker.starts_with(own))
    }

    fn is_worth_waiting(&self, began: u64, marker: Option<&Bytes>) -> bool {
        let Some(load) = self.load.get() else {
            return Instant::now() < self.load_by;
        };
        // A load that began before this call and has lost its lease may return what was invalidated before this call.
        let is_revoked = load.marker.is_some() && load.began < began && !self.has_lease(marker);
        !is_revoked && Instant::now() < load.overdue_at
    }

    /// Waits until the flight ends. `None` if its leader has failed or was dropped.
    pub(super) async fn answer(&self) -> Option<Answer> {
        let mut answer = self.answer.clone();
        answer.wait_for(Option::is_some).await.ok()?.clone()
    }
}

#[derive(Default)]
pub(crate) struct Flights {
    clock: AtomicU64,
    current: Mutex<BTreeMap<Name, Arc<Flight>>>,
}

pub(super) enum Role<'a> {
    Leads(Lead<'a>),
    Follows(Arc<Flight>),
}

impl Flights {
    /// Orders the events of these callers.
    pub(super) fn tick(&self) -> u64 {
        self.clock.fetch_add(1, Ordering::SeqCst)
    }

    /// For a call that `began` at this tick, and has then found `marker` or none.
    pub(super) fn join(&self, name: &Name, began: u64, marker: Option<&Bytes>) -> Role<'_> {
        let mut current = self.current.lock();
        if let Some(flight) = current
            .get(name)
            .filter(|flight| flight.is_worth_waiting(began, marker))
        {
            return Role::Follows(Arc::clone(flight));
        }
        let (sender, answer) = watch::channel(None);
        let load = OnceLock::new();
        let load_by = Instant::now() + name.lease * u32::from(LEASES_MAX + 1);
        let flight = Arc::new(Flight {
            load,
            load_by,
            answer,
        });
        current.insert(name.clone(), Arc::clone(&flight));
        Role::Leads(Lead {
            flights: self,
            name: name.clone(),
            flight,
            sender,
            answer: None,
        })
    }
}

/// Dropping it ends the flight.
pub(super) struct Lead<'a> {
    flights: &'a Flights,
    name: Name,
    pub(super) flight: Arc<Flight>,
    sender: watch::Sender<Option<Answer>>,
    pub(super) answer: Option<Answer>,
}

impl Drop for Lead<'_> {
    fn drop(&mut self) {
        let mut current = self.flights.current.lock();
        if current
            .get(&self.name)
            .is_some_and(|flight| Arc::ptr_eq(flight, &self.flight))
        {
            current.remove(&self.name);
        }
        drop(current);
        self.sender.send_replace(self.answer.take());
    }
}
