//! Has shards that stay hot or full hand over slots. The leader of the first coordinator watches their loads, `ring/relief.rs` chooses the
//! slots, and they move as if an operator had ordered it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::rules::HOME;
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::router::Router;
use quorate_base::GroupId;
use quorate_machine::map::{ClusterMap, MapChange};
use quorate_machine::{Body, Request};
use quorate_raft::Group;
use quorate_ring::relief::{Load, Measure, overloaded, relief};

/// A shard hands over slots when so many checks in a row have found it overloaded.
const CHECKS: u32 = 15;
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// Time for a leader to tell its shard's load, and that of each slot, for which it walks over all keys.
const ANSWER: Duration = Duration::from_secs(1);
const WALK: Duration = Duration::from_secs(60);

pub(crate) struct Relieving {
    pub router: Router,
    /// For how long a shard has to be overloaded.
    pub after: Duration,
    /// The shard of each slot at the cluster's first start.
    pub first_owners: Vec<u16>,
    pub stopping: Arc<AtomicBool>,
}

impl Relieving {
    /// Runs until the node stops.
    pub(crate) async fn run(self) {
        let mut checks: BTreeMap<(u16, Measure), u32> = BTreeMap::new();
        while !self.stopping.load(Ordering::Relaxed) {
            sleep((self.after / CHECKS).max(PAUSE_MIN)).await;
            let (map, before) = (self.router.map().get(), std::mem::take(&mut checks));
            let home = self.router.group(HOME).filter(Group::is_leader);
            let Some(home) = home.filter(|_| self.is_calm(&map)) else {
                continue;
            };
            let Some(loads) = self.loads(&map).await else {
                continue;
            };
            for over @ (from, measure) in overloaded(&loads) {
                let count = before.get(&over).map_or(1, |count| count + 1);
                if count < CHECKS {
                    checks.insert(over, count);
                } else if self.relieve(&home, &map, &loads, from, measure).await {
                    // The loads are about to change.
                    checks.clear();
                    break;
                }
            }
        }
    }

    /// Whether all nodes are up and have disk space, and neither replicas nor slots are moving.
    fn is_calm(&self, map: &ClusterMap) -> bool {
        let (linked, slots) = (self.router.linked(), &map.slots);
        let is_up = |node| node == self.router.me() || linked.contains(&node);
        map.nodes.iter().all(|(&id, node)| is_up(id) && !node.leaves)
            && self.router.full_disks().is_empty()
            && map.moves.is_empty()
            && slots.moves.is_empty()
            && slots.orders.is_empty()
            && slots.spreading.is_none()
    }

    /// The loads of the shards that are in use. `None` if one of them doesn't answer.
    async fn loads(&self, map: &ClusterMap) -> Option<Vec<Load>> {
        let in_use = match map.slots.wanted {
            0 => self.first_owners.iter().max()? + 1,
            wanted => wanted,
        };
        let limit = Instant::now() + ANSWER;
        let asked =
            (0..in_use).map(|shard| self.router.ask(GroupId::Shard(shard), &PeerRequest::Load, limit));
        let loads = join_all(asked).await.into_iter().map(|reply| match reply {
            Ok(PeerReply::Load(load)) => Some(Load {
                bytes: load.bytes,
                writes: load.writes * 60,
            }),
            _ => None,
        });
        loads.collect()
    }

    /// Orders a move that relieves the shard, and returns whether there is one.
    async fn relieve(
        &self,
        home: &Group,
        map: &ClusterMap,
        loads: &[Load],
        from: u16,
        measure: Measure,
    ) -> bool {
        let (shard, limit) = (GroupId::Shard(from), Instant::now() + WALK);
        let asked = self
            .router
            .ask_member(self.router.leader(shard), shard, &PeerRequest::SlotLoads, limit);
        let Some(PeerReply::SlotLoads(slots)) = asked.await else {
            tracing::info!(
                "cannot rebalance: {shard} has far more {measure} than others, but its leader did not report the load per slot"
            );
            return false;
        };
        let Some((to, slots)) = relief(loads, from, measure, slots) else {
            tracing::info!(
                "cannot rebalance: {shard} has far more {measure} than others, but its slots would overload another shard"
            );
            return false;
        };
        let count = slots.len();
        tracing::info!(
            "rebalancing: {shard} has far more {measure} than others, so it gives {count} slots to shard-{to}"
        );
        let changes = vec![
            MapChange::Owners(self.first_owners.clone()),
            MapChange::GiveSlots { from, to, slots },
        ];
        let planned = Body::Map(Box::new(MapChange::Planned(map.epoch, changes)));
        if let Err(e) = home.propose(Request::anonymous(planned)).await {
            tracing::info!("{shard} keeps its slots for now: {e}");
        }
        true
    }
}
