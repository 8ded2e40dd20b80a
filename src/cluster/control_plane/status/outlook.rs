//! Keeps this node's outlook on the cluster's room, for the verdict. Making it plans a repair for each node and zone, which is too much
//! for each probe.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::control_plane::map::checked::{seen_here, with_owners};
use crate::control_plane::placement::shard_planner::is_auto;
use crate::node::Node;
use quorate_host::{elsewhere, until_beat};
use quorate_ring::planner::outlook;

const LOOK: Duration = Duration::from_secs(1);
/// The free memory and disk space of machines change all the time, so they count only this often.
const RENEWED_AFTER: Duration = Duration::from_secs(10);

/// Runs until the runtime ends.
pub(crate) async fn keep_fresh(node: Node) {
    let (watch, mut last, mut due) = (&node.node_state().room, None, Instant::now());
    loop {
        sleep(until_beat(LOOK)).await;
        let map = node.known_map();
        let is_outdated = watch.is_outdated(&map);
        if is_outdated {
            watch.measure(node.router()).await;
        }
        let (seen, is_auto) = (
            seen_here(&node, &map),
            is_auto(&node.settings().stored(), node.config()),
        );
        let limits = seen
            .rooms
            .nodes
            .iter()
            .map(|(id, room)| (room.maxmemory, room.limit, seen.away.contains_key(id)));
        let now = Some((limits.collect::<Vec<_>>(), is_auto));
        if watch.knows_sizes(&map) && (is_outdated || now != last || Instant::now() >= due) {
            (last, due) = (now, Instant::now() + RENEWED_AFTER);
            let map = with_owners(&node, &map);
            watch.set_outlook(elsewhere(async move { outlook(&map, &seen, is_auto) }).await);
        }
    }
}
