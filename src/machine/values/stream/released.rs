//! Which pending entries belong to no consumer, and which have waited longest for one.

use imbl::{OrdMap, OrdSet};

use super::Id;
use quorate_base::Millis;

/// The entries that `XNACK` has released, in the order in which it did. They are the first that consumers claim.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Released {
    pub(super) places: OrdMap<Id, u64>,
    pub(super) in_order: OrdSet<(u64, Id)>,
}

impl Released {
    pub(super) fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.places.len()
    }

    pub(super) fn place(&self, id: Id) -> Option<u64> {
        self.places.get(&id).copied()
    }

    /// The place behind all others.
    pub(super) fn end(&self) -> u64 {
        self.in_order
            .get_max()
            .map_or(0, |(last, _)| last.saturating_add(1))
    }

    pub(super) fn insert(&mut self, id: Id, place: u64) {
        self.places.insert(id, place);
        self.in_order.insert((place, id));
    }

    /// Removes an entry and returns the place that it had.
    pub(super) fn remove(&mut self, id: Id) -> Option<u64> {
        let place = self.places.remove(&id)?;
        self.in_order.remove(&(place, id));
        Some(place)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, Id)> {
        self.in_order.iter().copied()
    }
}

/// The pending entries of consumers by the time of their last delivery. Made when it is needed for the first time. It only repeats what
/// the group has anyway, so groups with and without it are equal.
#[derive(Debug, Clone, Default)]
pub(super) struct ByTime(pub(super) Option<OrdSet<(Millis, Id)>>);

impl PartialEq for ByTime {
    fn eq(&self, _: &ByTime) -> bool {
        true
    }
}

impl Eq for ByTime {}

impl ByTime {
    pub(super) fn insert(&mut self, id: Id, at: Millis) {
        if let Some(known) = &mut self.0 {
            known.insert((at, id));
        }
    }

    pub(super) fn remove(&mut self, id: Id, at: Millis) {
        if let Some(known) = &mut self.0 {
            known.remove(&(at, id));
        }
    }
}
