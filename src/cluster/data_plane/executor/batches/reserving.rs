//! Has other clients' writes held back while a batch that has lost against them runs again.
//!
//! No committed result depends on that, but progress does. A plain write never has to run again, so a steady stream of them starves a
//! script on the same key. Without reservations, scripts beside `INCR`s from all nodes failed or timed out in all of four benchmark runs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use tokio::time::Instant;

use crate::data_plane::executor::context::Context;
use crate::data_plane::executor::planner::Planner;
use crate::rpc::messages::PeerRequest;
use crate::rpc::router::Router;
use crate::rpc::sent::Wait;
use quorate_base::GroupId;
use quorate_machine::Condition;

/// Time for groups to begin a reservation. That takes up to two log entries at a shard, and the transactions under way at a coordinator.
const RESERVE: Duration = Duration::from_secs(2);
/// A reservation lasts twice as long as the last run, and this.
const MORE: Duration = Duration::from_millis(20);

/// The coordinators hold back transactions until this is dropped.
pub(crate) struct Reserved(Router);

impl Drop for Reserved {
    fn drop(&mut self) {
        let router = self.0.clone();
        quorate_host::spawn_unless_ending(async move {
            ask(&router, coordinators(&router), Duration::ZERO).await;
        });
    }
}

/// Groups with the keys to reserve there; `None` for all.
type Wanted = BTreeMap<GroupId, Option<Vec<Bytes>>>;

fn coordinators(router: &Router) -> Wanted {
    let all = router.all_groups().into_iter();
    let coordinators = all.filter(|group| matches!(group, GroupId::Coordinator(_)));
    coordinators.map(|group| (group, None)).collect()
}

async fn ask(router: &Router, wanted: Wanted, lasts: Duration) {
    let (ms, limit) = (lasts.as_millis() as u64, Instant::now() + RESERVE);
    let reserved = wanted.into_iter().map(|(group, keys)| async move {
        // Without a reservation, the next run may fail as the last one did.
        let _ = router.ask(group, &PeerRequest::Reserve { keys, ms }, limit).await;
    });
    join_all(reserved).await;
}

pub(crate) struct Reservations {
    pub router: Router,
    pub planner: Arc<Planner>,
}

impl Reservations {
    /// Holds back writes of what a batch has read, until it has run again. `took`: how long its last run took.
    pub(crate) async fn reserve(
        &self,
        context: &Context,
        touched: &[Condition],
        took: Duration,
    ) -> Option<Reserved> {
        let (ring, router, lasts) = (self.planner.ring(), &self.router, took * 2 + MORE);
        let (mut shards, mut reserved, began) = (Wanted::new(), None, Instant::now());
        if touched.iter().any(|one| matches!(one, Condition::Whole { .. })) {
            shards.extend((0..ring.shards()).map(|shard| (GroupId::Shard(shard), None)));
            reserved = Some(Reserved(router.clone()));
            ask(router, coordinators(router), lasts + RESERVE).await;
        } else {
            for key in touched.iter().filter_map(Condition::key) {
                let keys = shards.entry(GroupId::Shard(ring.shard_of(key))).or_default();
                keys.get_or_insert_default().push(key.clone());
            }
        }
        ask(router, shards, lasts).await;
        context.sent.note_wait(Wait::Reservation, began.elapsed());
        reserved
    }
}
