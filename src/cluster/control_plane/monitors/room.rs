//! Keeps the sizes of all shards, and joins them with the nodes' reports to the [`Rooms`] by which moves are planned and checked.
//!
//! Reports come with each pulse. Sizes have to be asked for, which happens only when a report or the map shows that they have changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::health::{Health, Report};
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::router::Router;
use quorate_base::{GroupId, NodeId};
use quorate_machine::map::ClusterMap;
use quorate_ring::planner::{Outlook, Seen};
use quorate_ring::room::{Room, Rooms};
use quorate_ring::slots::flows;

/// Time for nodes to tell about themselves, and for a leader to walk over the keys of its shard.
const ANSWER: Duration = Duration::from_secs(1);
const WALK: Duration = Duration::from_secs(10);
/// The sizes of single slots count for this long.
const SLOTS_LAST: Duration = Duration::from_secs(60);
/// Sizes are outdated when a node's data has changed by this fraction, as a divisor, and by so many bytes.
const CHANGED: u64 = 64;
const CHANGED_BYTES_MIN: u64 = 16 << 10;

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct RoomWatch {
    health: Health,
    known: Arc<Mutex<Measurements>>,
}

#[derive(Default)]
struct Measurements {
    shards: BTreeMap<u16, u64>,
    /// The map's epoch and the data of each node when these were asked for.
    measured: (u64, BTreeMap<NodeId, u64>),
    /// The sizes of single slots, by the shard that had them, with the time.
    slots: BTreeMap<u16, (Instant, Vec<(u16, u64)>)>,
    outlook: Option<Arc<Outlook>>,
}

fn room_of(report: &Report) -> Room {
    let (memory, disk) = (&report.memory, &report.disk);
    // Each disk that has been measured has a reserve.
    let disk = (disk.reserve > 0).then(|| disk.free.saturating_sub(disk.reserve));
    Room::new(memory.used, memory.limit, memory.machine_limit, disk)
}

impl RoomWatch {
    pub(crate) fn new(health: Health) -> RoomWatch {
        RoomWatch {
            health,
            known: Arc::default(),
        }
    }

    fn reported(&self, map: &ClusterMap) -> BTreeMap<NodeId, Room> {
        let of = |&node: &NodeId| {
            let report = self.health.last_report(node).1;
            let report = report.filter(|report| report.connected.is_some());
            (node, report.map_or_else(Room::default, |report| room_of(&report)))
        };
        map.nodes.keys().map(of).collect()
    }

    pub(crate) fn rooms(&self, map: &ClusterMap) -> Rooms {
        let (nodes, known) = (self.reported(map), self.known.lock());
        let size = |(group, voters): (&GroupId, &Vec<NodeId>)| {
            let GroupId::Shard(shard) = *group else {
                return None;
            };
            // A shard that has not answered yet is no larger than all the data of one of its nodes.
            let used = voters
                .iter()
                .filter_map(|node| nodes.get(node))
                .map(|room| room.used);
            let bound = || {
                used.filter(|used| *used > 0)
                    .min()
                    .filter(|_| !map.fresh.contains(group))
            };
            Some((
                shard,
                known.shards.get(&shard).copied().or_else(bound).unwrap_or(0),
            ))
        };
        let slots = known.slots.values().filter(|(at, _)| at.elapsed() < SLOTS_LAST);
        Rooms {
            shards: map.groups.iter().filter_map(size).collect(),
            slots: slots.flat_map(|(_, slots)| slots.iter().copied()).collect(),
            nodes,
        }
    }

    pub(crate) fn is_outdated(&self, map: &ClusterMap) -> bool {
        let (nodes, known) = (self.reported(map), self.known.lock());
        let (epoch, used) = &known.measured;
        let has_changed = |(node, room): (&NodeId, &Room)| {
            let before = used.get(node).copied().unwrap_or(0);
            room.used.abs_diff(before) > (before / CHANGED).max(CHANGED_BYTES_MIN)
        };
        let is_missing =
            |group: &GroupId| matches!(group, GroupId::Shard(shard) if !known.shards.contains_key(shard));
        *epoch != map.epoch || nodes.iter().any(has_changed) || map.groups.keys().any(is_missing)
    }

    /// Whether all shards have told their sizes at some time.
    pub(crate) fn knows_sizes(&self, map: &ClusterMap) -> bool {
        let known = self.known.lock();
        let mut all = map.groups.keys();
        all.all(|group| !matches!(group, GroupId::Shard(shard) if !known.shards.contains_key(shard)))
    }

    /// Asks all nodes for the sizes of the shards that they lead.
    pub(crate) async fn measure(&self, router: &Router) {
        let (map, ring) = (router.map().get(), router.map().ring());
        let used = self
            .reported(&map)
            .into_iter()
            .map(|(node, room)| (node, room.used));
        let (used, nodes) = (used.collect(), router.linked().into_iter().chain([router.me()]));
        let replies = router
            .ask_nodes(nodes, &PeerRequest::About, Instant::now() + ANSWER)
            .await;
        let mut known = self.known.lock();
        known.measured = (map.epoch, used);
        for group in map.groups.keys() {
            if let GroupId::Shard(shard) = *group
                && ring.slots_of(shard) == 0
            {
                known.shards.insert(shard, 0);
            }
        }
        for (_, reply) in replies {
            let PeerReply::About(about) = reply else { continue };
            for (group, bytes) in about.sizes {
                if let GroupId::Shard(shard) = group {
                    known.shards.insert(shard, bytes);
                }
            }
        }
    }

    /// The rooms for a decision that is about to be made. Where room is short, the sizes are measured anew, and those of single slots that
    /// have to move too: one hash tag may be most of a shard.
    pub(crate) async fn exact_rooms(&self, map: &ClusterMap, router: &Router) -> Rooms {
        let rooms = self.rooms(map);
        if rooms.are_ample() {
            return rooms;
        }
        self.measure(router).await;
        let rooms = self.rooms(map);
        let least = rooms.after_arrivals(map).values().map(Room::free).min();
        let mut givers: BTreeSet<u16> = (flows(map, &Seen::default()).iter().map(|flow| flow.from)).collect();
        self.known
            .lock()
            .slots
            .retain(|_, (at, _)| at.elapsed() < SLOTS_LAST);
        givers.retain(|shard| {
            rooms.shards.get(shard).copied() > least && !self.known.lock().slots.contains_key(shard)
        });
        join_all(
            givers
                .into_iter()
                .map(|shard| self.measure_slots(shard, map, router)),
        )
        .await;
        self.rooms(map)
    }

    /// Without an answer, the slots count as equal until the next try.
    async fn measure_slots(&self, shard: u16, map: &ClusterMap, router: &Router) {
        let (group, mut sizes) = (GroupId::Shard(shard), BTreeMap::new());
        let asking = router.ask_member(
            router.leader(group),
            group,
            &PeerRequest::SlotLoads,
            Instant::now() + WALK,
        );
        if let Some(PeerReply::SlotLoads(loads)) = asking.await {
            let owned = (0..).zip(&map.slots.owners).filter(|(_, owner)| **owner == shard);
            sizes.extend(owned.map(|(slot, _)| (slot, 0)));
            sizes.extend(loads.into_iter().map(|(slot, load)| (slot, load.bytes)));
        }
        let measured = (Instant::now(), sizes.into_iter().collect());
        self.known.lock().slots.insert(shard, measured);
    }

    /// The last one that `status/outlook.rs` has made.
    pub(crate) fn outlook(&self) -> Option<Arc<Outlook>> {
        self.known.lock().outlook.clone()
    }

    pub(crate) fn set_outlook(&self, outlook: Outlook) {
        self.known.lock().outlook = Some(Arc::new(outlook));
    }
}
