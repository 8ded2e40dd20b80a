//! Runs the planners of replicas (`ring/planner.rs`) and slots (`ring/slots.rs`) at the leader of the first coordinator, whose log has the
//! cluster map.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::{Instant, timeout};

use crate::control_plane::monitors::members;
use crate::control_plane::monitors::room::RoomWatch;
use crate::data_plane::memory::Memory;
use crate::findings::Usable;
use crate::health::Health;
use crate::rpc::agreed::HOME;
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::router::Router;
use quorate_base::{GroupId, Millis, Mutant, NodeId, mutant};
use quorate_host::until_beat;
use quorate_machine::map::{ClusterMap, MapChange};
use quorate_machine::{Body, Coordinator, Machine, Request};
use quorate_raft::Group;
use quorate_ring::planner::{Seen, Sizes, all_changes};

/// How often to look for changes that the map doesn't tell of.
const EVERY: Duration = Duration::from_millis(500);
/// A new leader first finds out which nodes are there.
const LOOKS_FIRST: Duration = Duration::from_secs(3);
/// Time for nodes to tell about themselves.
const ANSWER: Duration = Duration::from_secs(1);

pub(crate) struct Planning {
    pub router: Router,
    pub memory: Memory,
    pub health: Health,
    pub room: RoomWatch,
    /// See [`Seen::replace_after_ms`].
    pub replace_after_ms: Option<u64>,
    /// Whether a second node gets a replica of every group, instead of half of the groups.
    pub grows_replicas: bool,
    pub stopping: Arc<AtomicBool>,
}

/// What a leader has seen since it leads. Not by replicated time, which jumps with a clock that is set.
struct Watch {
    since: Instant,
    away: BTreeMap<NodeId, Instant>,
    sick: BTreeMap<NodeId, Instant>,
    sizes: Sizes,
}

impl Planning {
    /// Runs until the node stops.
    pub(crate) async fn run(self) {
        let (mut watch, mut maps) = (None, self.router.map().watch());
        while !self.stopping.load(Ordering::Relaxed) {
            match self.router.group(HOME).filter(Group::is_leader) {
                Some(group) => self.look(&group, &mut watch).await,
                None => watch = None,
            }
            // When a move has ended, the next one can begin.
            let _ = timeout(until_beat(EVERY), maps.changed()).await;
        }
    }

    async fn look(&self, group: &Group, watch: &mut Option<Watch>) {
        let map = |machine: &Machine| machine.as_coordinator().and_then(Coordinator::map).cloned();
        let Some(map) = group.peek(map) else { return };
        let watch = watch.get_or_insert_with(|| Watch {
            since: Instant::now(),
            away: BTreeMap::new(),
            sick: BTreeMap::new(),
            sizes: Sizes::default(),
        });
        watch.look(&map, &self.router).await;
        watch.note_sick(&map, &members::usable(&self.router, &self.health));
        let rooms = self.room.rooms(&map);
        if self.room.knows_sizes(&map) {
            let sizes = rooms.shards.iter();
            watch
                .sizes
                .learn(sizes.map(|(&shard, &bytes)| (GroupId::Shard(shard), bytes)));
        }
        if watch.since.elapsed() < LOOKS_FIRST {
            return;
        }
        let now = group.now();
        let since = |away: &Instant| now.saturating_sub(millis(away.elapsed()));
        let mut seen = Seen {
            now,
            away: watch.away.iter().map(|(&node, at)| (node, since(at))).collect(),
            sick: watch.sick.iter().map(|(&node, at)| (node, since(at))).collect(),
            replace_after_ms: self.replace_after_ms,
            full: self
                .router
                .full_disks()
                .into_iter()
                .map(|(node, _)| node)
                .collect(),
            sizes: watch.sizes.clone(),
            rooms,
            copy_bytes_max: Some(self.memory.room_for_copy()),
        };
        let mut changes = self.changes(&map, &seen);
        let begins = |change: &MapChange| matches!(change, MapChange::Begin(..) | MapChange::BeginSlots(..));
        if changes.iter().any(begins) {
            seen.rooms = self.room.exact_rooms(&map, &self.router).await;
            changes = self.changes(&map, &seen);
        }
        self.keep_holders(&mut changes).await;
        if changes.is_empty() {
            return;
        }
        tracing::info!(?changes, "changing the cluster map");
        let planned = Body::Map(Box::new(MapChange::Planned(map.epoch, changes)));
        if let Err(e) = group.propose(Request::anonymous(planned)).await {
            tracing::debug!("the cluster map is not changed yet: {e}");
        }
    }

    fn changes(&self, map: &ClusterMap, seen: &Seen) -> Vec<MapChange> {
        if self.grows_replicas && map.has_unused_second() && !mutant::is(Mutant::SecondNodeTakesHalf) {
            return vec![MapChange::Replicas(2)];
        }
        all_changes(map, seen)
    }

    /// Puts off the removal of nodes that still run replicas. The map may lack these: a move that was called off may have been carried out
    /// all the same, and the group's leader has yet to report it. A node deletes a replica only when the group's log no longer has it.
    async fn keep_holders(&self, changes: &mut Vec<MapChange>) {
        let linked = self.router.linked();
        let mut holders = BTreeSet::new();
        for change in changes.iter() {
            // Nobody can wait for a node that is gone.
            if let MapChange::Remove(node) = change
                && linked.contains(node)
            {
                let limit = Instant::now() + ANSWER;
                let answer = self.router.ask_node(*node, &PeerRequest::About, limit);
                let is_empty = matches!(answer.await, Some(PeerReply::About(about)) if about.replicas == 0);
                if !is_empty {
                    holders.insert(*node);
                }
            }
        }
        changes.retain(|change| !matches!(change, MapChange::Remove(node) if holders.contains(node)));
    }
}

impl Watch {
    /// Notes which nodes no other node is linked with.
    async fn look(&mut self, map: &ClusterMap, router: &Router) {
        let linked = router.linked();
        let mut away: BTreeSet<NodeId> = map.nodes.keys().copied().collect();
        away.retain(|node| *node != router.me() && !linked.contains(node));
        if !away.is_empty() {
            let limit = Instant::now() + ANSWER;
            for (_, reply) in router.ask_nodes(linked, &PeerRequest::About, limit).await {
                if let PeerReply::About(about) = reply {
                    away.retain(|node| about.unlinked.iter().any(|(other, _)| other == node));
                }
            }
        }
        self.away.retain(|node, _| away.contains(node));
        for node in away {
            self.away.entry(node).or_insert_with(Instant::now);
        }
    }

    /// A sick node that drops out is still sick.
    fn note_sick(&mut self, map: &ClusterMap, usable: &Usable) {
        self.sick
            .retain(|&node, _| map.nodes.contains_key(&node) && !usable.counts(node));
        for &node in map.nodes.keys().filter(|&&node| usable.is_sick(node)) {
            self.sick.entry(node).or_insert_with(Instant::now);
        }
    }
}

fn millis(time: Duration) -> Millis {
    Millis::try_from(time.as_millis()).unwrap_or(Millis::MAX)
}
