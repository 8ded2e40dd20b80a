//! The newest cluster map that this node has seen. Whatever depends on the cluster's nodes and replicas looks them up here.

use std::collections::VecDeque;
use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;

use quorate_base::bounds::PAST_MAPS_MAX;
use quorate_base::{GroupId, NodeId};
use quorate_machine::map::{ClusterMap, Slots};
use quorate_ring::Ring;

/// Cheap to clone.
#[derive(Debug, Clone)]
pub struct KnownMap {
    map: Arc<watch::Sender<Arc<ClusterMap>>>,
    /// The map's ring. Each request needs it, so reading it takes no lock.
    ring: Arc<ArcSwap<Ring>>,
    /// The ring of the cluster's first start.
    founding: Arc<Ring>,
    /// The highest epoch that another node has told of.
    heard: Arc<watch::Sender<u64>>,
    /// The last maps by which slots were on other shards, the newest first.
    past: Arc<parking_lot::Mutex<VecDeque<Arc<ClusterMap>>>>,
    /// When this node last began to ask for a newer map, see [`Router::look_for_map`](super::router::Router::look_for_map).
    pub(super) looked: Arc<Mutex<Option<Instant>>>,
}

impl KnownMap {
    /// `founding` is the ring of the cluster's first start.
    #[must_use]
    pub fn new(map: ClusterMap, founding: Arc<Ring>) -> KnownMap {
        KnownMap {
            ring: Arc::new(ArcSwap::new(ring_of(&founding, &map.slots))),
            founding,
            heard: Arc::new(watch::Sender::new(map.epoch)),
            map: Arc::new(watch::Sender::new(Arc::new(map))),
            past: Arc::default(),
            looked: Arc::default(),
        }
    }

    #[must_use]
    pub fn get(&self) -> Arc<ClusterMap> {
        Arc::clone(&self.map.borrow())
    }

    /// The ring of the newest map.
    #[must_use]
    pub fn ring(&self) -> Arc<Ring> {
        self.ring.load_full()
    }

    /// The ring of the cluster's first start.
    #[must_use]
    pub fn founding(&self) -> &Arc<Ring> {
        &self.founding
    }

    /// The nodes with a group's replicas, the preferred leader first.
    #[must_use]
    pub fn replicas(&self, group: GroupId) -> Vec<NodeId> {
        self.map.borrow().replicas(group)
    }

    /// Takes a map if it is newer. Returns whether it is.
    pub fn learn(&self, map: ClusterMap) -> bool {
        self.hear(map.epoch);
        self.map.send_if_modified(|known| {
            let is_newer = map.epoch > known.epoch;
            if is_newer {
                let (before, now) = (&known.slots, &map.slots);
                let has_moved = before.given != now.given;
                if has_moved || before.owners != now.owners {
                    // The map has to be stored before those who wait for it are woken.
                    self.ring.store(ring_of(&self.founding, now));
                }
                let before = std::mem::replace(known, Arc::new(map));
                if has_moved {
                    let mut past = self.past.lock();
                    if PAST_MAPS_MAX.is_reached(past.len()) {
                        past.pop_back();
                    }
                    past.push_front(before);
                }
            }
            is_newer
        })
    }

    /// The last maps by which slots were on other shards, the newest first.
    #[must_use]
    pub fn past(&self) -> Vec<Arc<ClusterMap>> {
        self.past.lock().iter().cloned().collect()
    }

    /// Notes that there is a map with this epoch.
    pub fn hear(&self, epoch: u64) {
        self.heard
            .send_if_modified(|heard| epoch > std::mem::replace(heard, epoch.max(*heard)));
    }

    /// Whether another node has a newer map.
    #[must_use]
    pub fn is_old(&self) -> bool {
        *self.heard.borrow() > self.map.borrow().epoch
    }

    /// Changes with each newer map.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<Arc<ClusterMap>> {
        self.map.subscribe()
    }
}

fn ring_of(founding: &Arc<Ring>, slots: &Slots) -> Arc<Ring> {
    if slots.owners.is_empty() {
        return Arc::clone(founding);
    }
    Arc::new(Ring::from_map(founding, slots))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::slot::SLOTS;

    #[test]
    fn only_newer_maps_are_taken() {
        let map = |epoch| ClusterMap {
            epoch,
            ..ClusterMap::default()
        };
        let known = KnownMap::new(map(3), Arc::new(Ring::new(1, 4, 64)));
        assert!(!known.learn(map(2)) && !known.learn(map(3)) && !known.is_old());
        known.hear(5);
        known.hear(4);
        assert!(known.is_old() && known.learn(map(4)) && known.is_old());
        assert!(known.learn(map(5)) && !known.is_old());
        assert_eq!(known.get().epoch, 5);
    }

    #[test]
    fn it_knows_where_slots_were_before() {
        let map = |epoch, moves| {
            let mut map = ClusterMap {
                epoch,
                ..ClusterMap::default()
            };
            map.slots.given = [(0, moves)].into();
            map
        };
        let known = KnownMap::new(map(1, 1), Arc::new(Ring::new(1, 4, 64)));
        assert!(known.learn(map(2, 1)) && known.past().is_empty());
        for moves in 2..100 {
            assert!(known.learn(map(moves + 1, moves)));
        }
        let past: Vec<u64> = known.past().iter().map(|map| map.slots.given[&0]).collect();
        assert_eq!((past.len(), past[0]), (PAST_MAPS_MAX.get(), 98));
    }

    #[test]
    fn the_ring_is_that_of_the_newest_map() {
        let founding = Arc::new(Ring::new(1, 4, 64));
        let known = KnownMap::new(ClusterMap::default(), Arc::clone(&founding));
        let map = |epoch, owner: u16| ClusterMap {
            epoch,
            slots: Slots {
                owners: vec![owner; usize::from(SLOTS)],
                ..Slots::default()
            },
            ..ClusterMap::default()
        };
        assert_eq!(known.ring(), founding);
        assert!(known.learn(map(2, 5)) && !known.learn(map(1, 3)));
        assert_eq!((known.ring().shard_of(b"k"), known.ring().shards()), (5, 6));
        assert_eq!(*known.founding(), founding);
    }
}
