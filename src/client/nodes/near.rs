//! Which replica gets the reads of a slot, in a cluster where each of them answers from its own memory.
//!
//! While a client reads, it times a `PING` to each replica once a second. The least of the last times is a node's distance, so a busy moment
//! doesn't count. The replicas that are about as near as the nearest one share the slots. A node has to come nearer to join them than it may
//! be to stay, or one at the border would come and go.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::{Lane, NOWHERE, Nodes, is_turn};
use crate::Request;
use quorate_base::slot::SLOTS;

/// Pause between two measurements, in milliseconds.
const MEASURE_EVERY: u64 = 1_000;
/// A node that takes longer for a `PING` gets no reads until it answers one in time.
const PING_TIMEOUT: Duration = Duration::from_millis(500);
/// Round trips that are kept for each node.
const TRIPS_MAX: usize = 8;
/// A node joins the near ones if it is no farther than the nearest by this and a quarter. It stays up to twice as much.
const SLACK: Duration = Duration::from_micros(100);
/// How long a node gets no reads after one has failed there, in milliseconds. One that is cut off from the others still answers `PING`.
const AVOID_FOR: u64 = 10_000;

/// The replicas of some slots. Nodes are indexes among the places.
struct Replicas {
    all: Vec<u16>,
    /// Those that get the reads.
    near: Vec<u16>,
}

#[derive(Default)]
struct Distance {
    trips: VecDeque<Duration>,
    avoided_until: u64,
}

#[derive(Default)]
pub(super) struct Near {
    /// For each slot an index among `replicas`, or [`NOWHERE`]. Empty if only leaders get reads.
    of_slot: Vec<u16>,
    replicas: Vec<Replicas>,
    distances: BTreeMap<u16, Distance>,
    /// Differs between clients, so that they read a busy key at different nodes.
    shift: usize,
}

impl Near {
    pub(super) fn new(shift: u16) -> Near {
        Near {
            shift: shift.into(),
            ..Near::default()
        }
    }

    /// The node for reads of a slot. `None`: its leader.
    pub(super) fn reader(&self, slot: u16) -> Option<u16> {
        let slot = usize::from(slot);
        let near = &self.replicas.get(usize::from(*self.of_slot.get(slot)?))?.near;
        Some(near[(slot + self.shift).checked_rem(near.len())?])
    }

    /// Takes ranges of slots, each with its replicas. They must be fewer than [`NOWHERE`].
    pub(super) fn adopt(&mut self, ranges: Vec<(u16, u16, Vec<u16>)>, millis: u64) {
        let before = std::mem::take(&mut self.replicas).into_iter();
        let mut before: BTreeMap<_, _> = before.map(|known| (known.all, known.near)).collect();
        let slots = if ranges.is_empty() { 0 } else { SLOTS };
        self.of_slot = vec![NOWHERE; slots.into()];
        let mut indexes = BTreeMap::new();
        for (first, last, mut all) in ranges {
            // A new leader among the same replicas changes nothing.
            all.sort_unstable();
            let index = indexes.entry(all).or_insert_with_key(|all| {
                let (near, all) = (before.remove(all).unwrap_or_default(), all.clone());
                self.replicas.push(Replicas { all, near });
                self.replicas.len() as u16 - 1
            });
            if let Some(slots) = self.of_slot.get_mut(usize::from(first)..=usize::from(last)) {
                slots.fill(*index);
            }
        }
        self.choose(millis);
    }

    /// Notes a round trip to a node. `None`: it hasn't answered.
    fn note(&mut self, node: u16, trip: Option<Duration>, millis: u64) {
        let trips = &mut self.distances.entry(node).or_default().trips;
        match trip {
            Some(trip) => trips.push_front(trip),
            None => trips.clear(),
        }
        trips.truncate(TRIPS_MAX);
        self.choose(millis);
    }

    fn avoid(&mut self, node: u16, millis: u64) {
        self.distances.entry(node).or_default().avoided_until = millis + AVOID_FOR;
        self.choose(millis);
    }

    fn choose(&mut self, millis: u64) {
        let distance = |node: &u16| {
            let known = self.distances.get(node)?;
            let least = known.trips.iter().min().copied();
            least.filter(|_| millis >= known.avoided_until)
        };
        for Replicas { all, near } in &mut self.replicas {
            let least = all.iter().filter_map(distance).min().unwrap_or_default();
            let is_near = |node: &u16| {
                let slack = (SLACK + least / 4) * if near.contains(node) { 2 } else { 1 };
                distance(node).is_some_and(|distance| distance <= least + slack)
            };
            *near = all.iter().copied().filter(is_near).collect();
        }
    }
}

impl Nodes {
    /// Measures the round trips to all replicas in the background, unless that was done a moment ago.
    pub(super) fn measure(self: &Arc<Self>, near: &Near, millis: u64) {
        if near.replicas.is_empty() || !is_turn(&self.next_measuring, millis, MEASURE_EVERY) {
            return;
        }
        let all = near.replicas.iter().flat_map(|replicas| &replicas.all);
        for node in all.copied().collect::<BTreeSet<u16>>() {
            let nodes = Arc::clone(self);
            quorate_host::spawn(async move {
                let trip = nodes.round_trip(node).await;
                let millis = nodes.millis(Instant::now());
                nodes.table.write().near.note(node, trip, millis);
            });
        }
    }

    /// Notes that a read has failed at a near replica.
    pub(super) fn avoid(&self, node: u16) {
        self.table.write().near.avoid(node, self.millis(Instant::now()));
    }

    /// Times a `PING`. Behind this client's reads, a node would seem far because it is near, so it goes with the renewals of locks.
    async fn round_trip(self: &Arc<Self>, node: u16) -> Option<Duration> {
        let (begun, ping) = (Instant::now(), Request::read("PING"));
        let (node, millis) = (usize::from(node), self.millis(begun));
        let sent = {
            let table = self.table.read();
            let (place, encode) = (table.places.get(node)?, |out: &mut Vec<u8>| ping.encode(out));
            self.send_to(place, Lane::Leases, millis, |link| {
                link.send(PING_TIMEOUT, 0, encode)
            })
        };
        sent?.ok()?.await.ok().map(|_| begun.elapsed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes 0 to 2 have the slots up to 99, and nodes 1 to 3 those up to 199. These are their round trips in microseconds.
    fn near(trips: [u64; 4]) -> Near {
        let mut near = Near::new(7);
        near.adopt(vec![(0, 99, vec![0, 1, 2]), (100, 199, vec![3, 2, 1])], 0);
        for (node, trip) in (0..).zip(trips) {
            settle(&mut near, node, trip);
        }
        near
    }

    fn settle(near: &mut Near, node: u16, micros: u64) {
        for _ in 0..TRIPS_MAX {
            near.note(node, Some(Duration::from_micros(micros)), 0);
        }
    }

    fn readers(near: &Near, first: u16) -> Vec<u16> {
        let readers = (first..first + 100).filter_map(|slot| near.reader(slot));
        readers.collect::<BTreeSet<u16>>().into_iter().collect()
    }

    #[test]
    fn the_nearest_replicas_of_a_slot_share_its_reads() {
        let near = near([100, 1_000, 1_100, 2_000]);
        assert_eq!(readers(&near, 0), [0]);
        assert_eq!(readers(&near, 100), [1, 2], "node 0 has no replica");
        assert_eq!(near.reader(200), None);
    }

    #[test]
    fn a_node_at_the_border_neither_comes_nor_goes() {
        let mut near = near([400, 700, 5_000, 5_000]);
        assert_eq!(readers(&near, 0), [0]);
        settle(&mut near, 1, 600);
        settle(&mut near, 1, 700);
        near.note(1, Some(Duration::from_millis(40)), 0);
        near.adopt(vec![(0, 99, vec![2, 0, 1])], 0);
        assert_eq!(
            readers(&near, 0),
            [0, 1],
            "also after a busy moment and an election"
        );
        settle(&mut near, 1, 900);
        assert_eq!(readers(&near, 0), [0]);
    }

    #[test]
    fn a_node_that_fails_gets_no_reads_for_a_while() {
        let mut near = near([100, 1_000, 5_000, 5_000]);
        near.avoid(0, 0);
        settle(&mut near, 0, 100);
        assert_eq!(readers(&near, 0), [1]);
        near.note(1, None, 0);
        assert_eq!(readers(&near, 0), [2]);
        near.note(2, None, 0);
        assert_eq!(near.reader(0), None);
        near.note(2, None, AVOID_FOR);
        assert_eq!(readers(&near, 0), [0]);
        near.adopt(Vec::new(), AVOID_FOR);
        assert_eq!(near.reader(0), None, "reads aren't local any more");
    }
}
