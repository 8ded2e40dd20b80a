//! Has all writes held back while a script runs again that has read all keys and lost. A turn can't do that, since nobody knows its keys.
//!
//! No committed result depends on that, but progress does. A plain write never has to run again, so a steady stream of them would starve
//! the script.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;

use crate::data_plane::executor::context::Context;
use crate::rpc::messages::PeerRequest;
use crate::rpc::router::Router;
use crate::rpc::sent::Wait;
use quorate_base::GroupId;

/// Time for groups to begin a reservation. That takes up to two log entries at a shard, and the transactions under way at a coordinator.
const RESERVE: Duration = Duration::from_secs(2);

/// The coordinators hold back transactions until this is dropped.
pub(super) struct Reserved(Router);

impl Drop for Reserved {
    fn drop(&mut self) {
        let router = self.0.clone();
        quorate_host::spawn_unless_ending(async move { ask(&router, is_coordinator, Duration::ZERO).await });
    }
}

fn is_coordinator(group: GroupId) -> bool {
    matches!(group, GroupId::Coordinator(_))
}

async fn ask(router: &Router, is_asked: fn(GroupId) -> bool, lasts: Duration) {
    let (ms, limit) = (lasts.as_millis() as u64, Instant::now() + RESERVE);
    let request = PeerRequest::Reserve { keys: None, ms };
    let groups = router.all_groups().into_iter().filter(|group| is_asked(*group));
    // Errors need no handling: without a reservation, the next run may fail as the last one did.
    join_all(groups.map(|group| router.ask(group, &request, limit))).await;
}

/// Holds back all writes until the script has committed, or for as long as it `needs`.
pub(super) async fn reserve(router: &Router, context: &Context, needs: Duration) -> Reserved {
    let (reserved, began) = (Reserved(router.clone()), Instant::now());
    ask(router, is_coordinator, needs + RESERVE).await;
    ask(router, |group| matches!(group, GroupId::Shard(_)), needs).await;
    context.sent.note_wait(Wait::Reservation, began.elapsed());
    reserved
}
