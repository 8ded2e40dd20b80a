//! What operators see of the plan: the groups that change their replicas or slots, and what the planner has yet to begin.

use futures::future::join_all;
use tokio::time::Instant;

use super::checked::slot_shortage;
use super::shards::{SlotsRow, moving_slots};
use super::view::{ANSWER, last_map, seen};
use crate::control_plane::placement::shard_planner::is_auto;
use crate::node::Node;
use crate::rpc::messages::{PeerReply, PeerRequest};
use quorate_base::{GroupId, Millis, NodeId, Result};
use quorate_machine::Rules;
use quorate_machine::map::{ClusterMap, MapChange, Move, MoveReason};
use quorate_ring::planner::{Seen, Waiting, next_changes, waits};
use quorate_ring::sharding::fair_number;
use quorate_ring::zones::useful_nodes;

/// A group that changes its replicas or its slots or has to, or a node that others wait for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlanRow {
    /// `None`: the row is about a node, or about all shards.
    pub group: Option<GroupId>,
    /// The node that gets a replica. `None`: there is none, or it isn't chosen yet.
    pub to: Option<NodeId>,
    /// The node that loses its replica.
    pub from: Option<NodeId>,
    pub why: Reason,
    /// How many milliseconds ago the change began. `None`: it hasn't.
    pub age: Option<Millis>,
    /// How far the group is, in its leader's words. May be empty.
    pub progress: String,
    /// What has to happen before the change goes on. `None`: it is going on.
    pub waits_for: Option<String>,
}

/// Why a group or a node is in the plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// It changes its replicas.
    Replicas(MoveReason),
    /// It is new, and has had no leader yet.
    New,
    /// It gives slots to another shard.
    Slots { to: u16, slots: usize },
    /// The cluster needs so many shards for all its nodes to hold keys.
    Split(u16),
}

/// The groups that change their replicas, what hasn't begun and why, and the slots that move. Empty: nothing is planned.
///
/// # Errors
/// As [`nodes`](super::nodes).
pub async fn plan(node: &Node) -> Result<Vec<PlanRow>> {
    let map = last_map(node).await?;
    Ok(plan_in(node, &map).await)
}

/// See [`known_nodes`].
pub async fn known_plan(node: &Node) -> Vec<PlanRow> {
    plan_in(node, &node.known_map()).await
}

async fn plan_in(node: &Node, map: &ClusterMap) -> Vec<PlanRow> {
    let limit = Instant::now() + ANSWER;
    let asked = map
        .moves
        .iter()
        .map(|(&group, &step)| moving(node, group, step, limit));
    let (mut rows, seen) = tokio::join!(join_all(asked), seen(node, map, limit));
    rows.extend(not_begun(map, &seen));
    let slots = moving_slots(node, map, &seen, Instant::now() + ANSWER).await;
    rows.extend(slots.into_iter().map(slots_row));
    rows.extend(split(node, map, &seen, rows.is_empty()).await);
    rows
}

/// The split that new nodes wait for (`placement/shard_planner.rs`). `is_calm`: nothing else is planned.
async fn split(node: &Node, map: &ClusterMap, seen: &Seen, is_calm: bool) -> Option<PlanRow> {
    let count = Some(map.slots.wanted)
        .filter(|wanted| *wanted > 0)
        .unwrap_or(node.config().cluster.shards);
    let fair = fair_number(count, useful_nodes(map), map.wanted_replicas().into());
    if fair == count || !is_auto(&node.settings().stored(), node.config()) {
        return None;
    }
    let waits_for = if let Some(away) = seen.away.keys().next() {
        format!("node {away}, which is down")
    } else if Rules::from(map.version) < Rules::newest() {
        "`quorate upgrade --finalize`".into()
    } else if !is_calm {
        "the end of the other moves".into()
    } else if let Ok(Some(shortage)) = slot_shortage(node, map, MapChange::Shards(fair)).await {
        format!("room: {shortage}")
    } else {
        "further nodes, for a few seconds".into()
    };
    Some(row(None, None, None, Reason::Split(fair), waits_for))
}

async fn moving(node: &Node, group: GroupId, step: Move, limit: Instant) -> PlanRow {
    let reply = node.router().ask(group, &PeerRequest::Moving, limit).await;
    let is_there = |id: NodeId| id == node.id() || node.connected().contains(&id);
    let (progress, waits_for) = match reply {
        Ok(PeerReply::Moving(progress)) => {
            let absent = step.to.filter(|&id| !is_there(id));
            (progress, absent.map(|id| format!("node {id}, which is down")))
        }
        _ => (String::new(), Some("a leader of the group".into())),
    };
    PlanRow {
        group: Some(group),
        to: step.to,
        from: step.from,
        why: Reason::Replicas(step.why),
        age: Some(node.now().saturating_sub(step.since)),
        progress,
        waits_for,
    }
}

/// The moves that begin next, then everything that waits, with what for.
fn not_begun(map: &ClusterMap, seen: &Seen) -> Vec<PlanRow> {
    let next = next_changes(map, seen);
    let begins = next.iter().filter_map(|change| match *change {
        MapChange::Begin(group, step) => {
            let its_turn = String::from("its turn");
            let why = Reason::Replicas(step.why);
            Some(row(Some(group), step.from, step.to, why, its_turn))
        }
        MapChange::Remove(node) => {
            let why = Reason::Replicas(MoveReason::Leaves);
            Some(row(None, Some(node), None, why, "its removal".into()))
        }
        MapChange::Create(group, _) => Some(row(Some(group), None, None, Reason::New, "its turn".into())),
        _ => None,
    });
    let waiting = waits(map, seen).into_iter().filter_map(|waiting| {
        let text = waiting.to_string();
        let row = |group, from, to, why| Some(row(group, from, to, Reason::Replicas(why), text));
        match waiting {
            // The groups' leaders tell more about their moves, and for a full node nothing has to be done.
            Waiting::Moves { .. } | Waiting::Full { .. } => None,
            Waiting::NoMajority { group, .. } => row(Some(group), None, None, MoveReason::Lost),
            Waiting::NoNode { group, why } | Waiting::NoRoom { group, why, .. } => {
                row(Some(group), None, None, why)
            }
            Waiting::Queued { node, .. } => row(None, None, Some(node), MoveReason::Balance),
            Waiting::Away { node, .. } => row(None, Some(node), None, MoveReason::Lost),
            Waiting::Leaves { node, .. } => row(None, Some(node), None, MoveReason::Leaves),
        }
    });
    let new = map.fresh.iter();
    let new = new.map(|&group| row(Some(group), None, None, Reason::New, "its first leader".into()));
    begins.chain(new).chain(waiting).collect()
}

/// Slots that move, as a part of the plan.
fn slots_row(row: SlotsRow) -> PlanRow {
    PlanRow {
        group: Some(GroupId::Shard(row.from)),
        to: None,
        from: None,
        why: Reason::Slots {
            to: row.to,
            slots: row.slots,
        },
        age: row.age,
        progress: row.progress,
        waits_for: row.waits_for,
    }
}

fn row(
    group: Option<GroupId>,
    from: Option<NodeId>,
    to: Option<NodeId>,
    why: Reason,
    waits_for: String,
) -> PlanRow {
    PlanRow {
        group,
        to,
        from,
        why,
        age: None,
        progress: String::new(),
        waits_for: Some(waits_for),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_machine::map::{Member, Move};

    #[test]
    fn groups_that_have_not_begun_say_what_they_wait_for() {
        let groups = [GroupId::Coordinator(0), GroupId::Shard(0), GroupId::Shard(1)];
        let mut map = ClusterMap {
            epoch: 1,
            replication: 3,
            nodes: (1..=4).map(|id| (id, Member::default())).collect(),
            groups: groups.map(|group| (group, vec![1, 2, 3])).into(),
            ..ClusterMap::default()
        };
        let step = Move {
            to: Some(4),
            from: Some(3),
            why: MoveReason::Leaves,
            since: 7,
        };
        assert_eq!(map.change(MapChange::Leaves(3, true)), Ok(()));
        assert_eq!(map.change(MapChange::Begin(GroupId::Shard(0), step)), Ok(()));
        let rows = not_begun(&map, &Seen::default());
        let begins: Vec<&PlanRow> = rows.iter().filter(|row| row.group.is_some()).collect();
        assert!(!begins.is_empty() && begins.iter().all(|row| row.group != Some(GroupId::Shard(0))));
        let leaves = Reason::Replicas(MoveReason::Leaves);
        assert_eq!((begins[0].from, begins[0].why), (Some(3), leaves));
        assert_eq!(begins[0].waits_for.as_deref(), Some("its turn"));
        let leaves = rows.last().and_then(|row| row.waits_for.as_deref());
        assert_eq!(
            leaves,
            Some("node 3 leaves when its replicas have moved: it has 3 replicas")
        );
    }
}
