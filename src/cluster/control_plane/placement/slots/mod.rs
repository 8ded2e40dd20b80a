//! Moves slots from the shards that are led here to others, as the cluster map says. `machine/slots.rs` has the steps of a move.
//!
//! ```text
//!  map: BeginSlots ─▶ Mover at the giving shard's leader ─┬─ done ──────────▶ map: SlotsMoved
//!                                                         └─ not possible ──▶ map: SlotsCalledOff, and the planner tries again
//! ```
//!
//! `mover` takes the steps, `contents` has what the other shard gets.

mod contents;
mod mover;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::timeout;

use self::mover::Mover;
use super::replica_mover::Progress;
use crate::rpc::router::Router;
use quorate_base::GroupId;
use quorate_host::until_beat;
use quorate_machine::map::ClusterMap;
use quorate_raft::Group;

/// How often to look for moves whose shard has got its leader here.
const EVERY: Duration = Duration::from_millis(100);

pub(crate) struct SlotMoving {
    pub router: Router,
    /// How far the moves are, by the shard that gives.
    pub progress: Progress,
    pub stopping: Arc<AtomicBool>,
}

impl SlotMoving {
    /// Runs until the node stops.
    pub(crate) async fn run(self) {
        let mut maps = self.router.map().watch();
        let mut movers: BTreeMap<u16, JoinHandle<()>> = BTreeMap::new();
        while !self.stopping.load(Ordering::Relaxed) {
            movers.retain(|_, mover| !mover.is_finished());
            let map = Arc::clone(&maps.borrow_and_update());
            self.begin(&map, &mut movers);
            // An error means that the node ends.
            let _ = timeout(until_beat(EVERY), maps.changed()).await;
        }
        movers.values().for_each(JoinHandle::abort);
    }

    fn begin(&self, map: &ClusterMap, movers: &mut BTreeMap<u16, JoinHandle<()>>) {
        for (&from, step) in &map.slots.moves {
            let group = self.router.group(GroupId::Shard(from)).filter(Group::is_leader);
            if let Some(group) = group.filter(|_| !movers.contains_key(&from))
                && let Some(term) = group.leads_in()
            {
                let mover = Mover {
                    router: self.router.clone(),
                    progress: self.progress.clone(),
                    group,
                    term,
                    from,
                    step: step.clone(),
                };
                movers.insert(from, quorate_host::spawn(mover.run()));
            }
        }
    }
}
