//! Changes of the cluster map that take room away. Each is rehearsed first, and refused with the figures if it could not finish.
//!
//! The check is advice for the operator, not what keeps nodes from filling up: the planner looks at the room again before each move.

use std::collections::BTreeMap;

use super::view::{change_map, read_map};
use crate::data_plane::executor::context::Context;
use crate::node::Node;
use quorate_base::{Error, Millis, NodeId, Result};
use quorate_host::elsewhere;
use quorate_machine::map::{ClusterMap, MapChange, MapRefusal};
use quorate_ring::planner::{Rehearsal, Seen, rehearse};
use quorate_ring::room::{Limit, Room};
use quorate_ring::zones;

/// How often a change is sent that others overtake.
const TRIES: usize = 50;

/// What the removal of some nodes comes to.
#[derive(Debug)]
pub struct Removal {
    /// The data that is copied to other nodes, in bytes.
    pub copied: u64,
    /// The nodes that stay and have reported, as they will be.
    pub nodes: BTreeMap<NodeId, Room>,
    /// The zones that are left without a running node.
    pub ended_zones: Vec<String>,
    /// Why it would not finish. Only a forced one has that.
    pub obstacle: Option<String>,
}

/// A copy of the map that tells the owners of the slots, even if none has ever moved.
pub(crate) fn with_owners(node: &Node, map: &ClusterMap) -> ClusterMap {
    let mut map = map.clone();
    let owners = MapChange::Owners(node.planner().first_ring().owners().to_vec());
    // The map refuses no owners: it ignores them if it has any.
    let _ = map.change(owners);
    map
}

/// What the planners know besides the map, as far as this node knows it without asking.
pub(crate) fn seen_here(node: &Node, map: &ClusterMap) -> Seen {
    let (state, linked, now) = (node.node_state(), node.connected(), node.now());
    let away = map
        .nodes
        .keys()
        .filter(|id| **id != node.id() && !linked.contains(id));
    let since = |&id: &NodeId| {
        (
            id,
            now.saturating_sub(state.memory.unlinked_for(id).as_millis() as Millis),
        )
    };
    Seen {
        now,
        away: away.map(since).collect(),
        replace_after_ms: node.inner.config.replace_after_ms(),
        full: node.router().full_disks().into_iter().map(|(id, _)| id).collect(),
        rooms: state.room.rooms(map),
        ..Seen::default()
    }
}

fn changed(
    node: &Node,
    map: &ClusterMap,
    changes: impl IntoIterator<Item = MapChange>,
) -> Result<ClusterMap> {
    let mut map = with_owners(node, map);
    for change in changes {
        map.change(change)
            .map_err(|why| Error::Invalid(why.to_string()))?;
    }
    Ok(map)
}

/// A node that is away for a moment, or has only just joined, is no reason to refuse anything. So it counts as there, and as having room.
async fn rehearsed(node: &Node, map: ClusterMap) -> Rehearsal {
    let mut seen = seen_here(node, &map);
    seen.rooms = node.node_state().room.exact_rooms(&map, node.router()).await;
    seen.rooms.nodes.retain(|_, room| room.limit != Limit::Unknown);
    let is_gone = |id: &NodeId| seen.is_lost(*id) || map.nodes[id].leaves;
    let gone: Vec<NodeId> = seen.away.keys().copied().filter(is_gone).collect();
    seen.away.retain(|id, _| gone.contains(id));
    elsewhere(async move { rehearse(map, seen) }).await
}

/// Why the slots that a change orders to move would not fit.
///
/// # Errors
/// [`Error::Invalid`] if the map refuses the change.
pub(super) async fn slot_shortage(
    node: &Node,
    map: &ClusterMap,
    change: MapChange,
) -> Result<Option<String>> {
    let map = changed(node, map, [change])?;
    if node.node_state().room.rooms(&map).are_ample() {
        return Ok(None);
    }
    Ok(rehearsed(node, map).await.slot_shortage)
}

fn refusal(shortage: &str) -> Error {
    Error::Invalid(format!(
        "nothing is changed, because it could not finish: {shortage}"
    ))
}

/// # Errors
/// [`Error::Invalid`] if the map refuses the change, or if its slots would not fit.
pub(super) async fn check_slots(node: &Node, map: &ClusterMap, change: MapChange) -> Result<()> {
    slot_shortage(node, map, change)
        .await?
        .map_or(Ok(()), |why| Err(refusal(&why)))
}

/// Changes the number of replicas.
///
/// # Errors
/// As for [`change_map`]; also if further replicas would not fit.
pub async fn set_replicas(node: &Node, context: &Context, replicas: u16) -> Result<()> {
    let (map, change) = (read_map(node).await?, MapChange::Replicas(replicas));
    if replicas > map.replication
        && let Some(why) = rehearsed(node, changed(node, &map, [change.clone()])?)
            .await
            .replica_shortage
    {
        return Err(refusal(&why));
    }
    change_map(node, context, change).await
}

/// Checks the removal of these nodes. If it `is_forced`, only what the map refuses counts.
///
/// # Errors
/// [`Error::Invalid`] with the reason, or as for [`read_map`].
pub async fn check_removal(node: &Node, ids: &[NodeId], is_forced: bool) -> Result<Removal> {
    let before = read_map(node).await?;
    let leaving = changed(node, &before, ids.iter().map(|&id| MapChange::Leaves(id, true)))?;
    let (had, linked) = (zones::staying(&before), node.connected());
    let runs = |id: &NodeId| *id == node.id() || linked.contains(id);
    // A node that is down may never return, so it doesn't keep its zone.
    let ended = had.iter().filter(|(_, nodes)| {
        nodes.iter().any(|id| ids.contains(id)) && nodes.iter().all(|id| ids.contains(id) || !runs(id))
    });
    let ended_zones: Vec<String> = ended.map(|(zone, _)| (*zone).to_owned()).collect();
    let end = rehearsed(node, leaving).await;
    let is_stuck = ids.iter().any(|&id| !end.map.groups_of(id).is_empty());
    let obstacle = end.replica_shortage.or_else(|| {
        is_stuck.then(|| "no other node can take the replicas now. Start those that are down, free space on full ones, or add one".into())
    });
    let forced = "To begin anyway, add --force (FORCE in QUORATE REMOVE)";
    if let Some(why) = obstacle.as_ref().filter(|_| !is_forced) {
        return Err(refusal(&format!("{why}. {forced}")));
    }
    // The zone of a node that is down has been lost already.
    let (is_up, left) = (ids.iter().any(runs), had.len() - ended_zones.len());
    let needed = zones::indispensable(&end.map).into_iter().next();
    let is_weaker = needed.is_some() && zones::indispensable(&before).is_empty();
    if is_up && !is_forced && (is_weaker || left < had.len().min(before.replication.into())) {
        let why = match &ended_zones[..] {
            [] => format!(
                "two replicas of some keys would be in zone {}",
                needed.unwrap_or_default()
            ),
            ended => format!(
                "zone {} would have no running node left",
                ended.join(" and zone ")
            ),
        };
        return Err(Error::Invalid(format!(
            "nothing is changed, because {why}, and the cluster would no longer survive the loss of any one zone. Keep nodes with enough \
             room in each zone. {forced}"
        )));
    }
    let mut nodes = end.rooms.nodes;
    nodes.retain(|id, _| end.map.nodes.get(id).is_some_and(|member| !member.leaves));
    Ok(Removal {
        copied: end.copied,
        nodes,
        ended_zones,
        obstacle,
    })
}

/// Has all of these nodes leave, or stay after all.
///
/// # Errors
/// As for [`change_map`].
pub async fn set_leaving(node: &Node, context: &Context, ids: &[NodeId], leaves: bool) -> Result<()> {
    let changes = || {
        ids.iter()
            .map(|&id| MapChange::Leaves(id, leaves))
            .collect::<Vec<_>>()
    };
    if let [one] = &changes()[..] {
        return change_map(node, context, one.clone()).await;
    }
    // In one log entry, or replicas would begin to move to the nodes that come later. Such an entry counts only for the map that it names.
    for _ in 0..TRIES {
        let map = read_map(node).await?;
        changed(node, &map, changes())?;
        match change_map(node, context, MapChange::Planned(map.epoch, changes())).await {
            Err(Error::Invalid(why)) if why == MapRefusal::HasChanged.to_string() => {}
            result => return result,
        }
    }
    Err(Error::Retry("the cluster map keeps changing".into()))
}
