//! What operators see and change of shards: their sizes and slots, and the slots that move.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;

use super::checked::check_slots;
use super::view::{change_map, last_map, read_map, seen};
use crate::control_plane::placement::shard_planner::is_auto;
use crate::data_plane::executor::context::Context;
use crate::node::Node;
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::payloads::ShardLoad;
use quorate_base::{Error, GroupId, Millis, Result};
use quorate_machine::SlotSet;
use quorate_machine::map::{ClusterMap, MapChange};
use quorate_machine::settings::{SettingsChange, ShardAction};
use quorate_ring::Ring;
use quorate_ring::planner::Seen;
use quorate_ring::slots::flows;

/// Time for the leaders to answer. Short, so that a shard without one doesn't hold up the list.
const ANSWER: Duration = Duration::from_secs(1);

/// A shard of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardRow {
    pub shard: u16,
    pub slots: usize,
    /// `None`: it has no leader, or that doesn't answer.
    pub load: Option<Box<ShardLoad>>,
    /// Slots that it gives to other shards, or has to.
    pub gives: Vec<SlotsRow>,
    /// Whether the cluster chooses its number of shards.
    pub is_auto: bool,
    /// What the cluster has last done because of this shard, the newest first.
    pub actions: Vec<ShardAction>,
}

/// Slots that move from one shard to another, or have to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlotsRow {
    pub from: u16,
    pub to: u16,
    pub slots: usize,
    /// How many milliseconds ago the move began. `None`: it hasn't.
    pub age: Option<Millis>,
    /// How far it is, in the words of the leader of `from`. May be empty.
    pub progress: String,
    /// What has to happen before it goes on. `None`: it is going on.
    pub waits_for: Option<String>,
}

/// Which slots a shard has to give away.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Giving {
    /// One of ten.
    Tenth,
    Count(usize),
    These(SlotSet),
}

/// All shards, also those without slots.
///
/// # Errors
/// As for [`nodes`](super::nodes).
pub async fn shards(node: &Node) -> Result<Vec<ShardRow>> {
    let map = last_map(node).await?;
    let limit = Instant::now() + ANSWER;
    let ids = map.groups.keys().filter_map(|group| match group {
        GroupId::Shard(shard) => Some(*shard),
        GroupId::Coordinator(_) => None,
    });
    let ids: Vec<u16> = ids.collect();
    let asked = ids.iter().map(|&shard| load_of(node, shard, limit));
    let (loads, seen) = tokio::join!(join_all(asked), seen(node, &map, limit));
    let progress = |shard| {
        let of_shard = ids.iter().zip(&loads).find(|(id, _)| **id == shard);
        of_shard.and_then(|(_, load)| load.as_deref())
    };
    let moves = slots_rows(&map, &seen, progress);
    let ring = Ring::from_map(node.planner().first_ring(), &map.slots);
    let stored = node.settings().stored();
    let actions = stored.shard_actions();
    let rows = ids.iter().zip(loads).map(|(&shard, load)| ShardRow {
        shard,
        slots: ring.slots_of(shard),
        load,
        gives: moves.iter().filter(|row| row.from == shard).cloned().collect(),
        is_auto: is_auto(&stored, node.config()),
        actions: actions
            .iter()
            .filter(|action| action.shard == shard)
            .cloned()
            .collect(),
    });
    Ok(rows.collect())
}

/// The slots that move, or have to.
pub(super) async fn moving_slots(
    node: &Node,
    map: &ClusterMap,
    seen: &Seen,
    limit: Instant,
) -> Vec<SlotsRow> {
    let givers = map.slots.moves.keys();
    let asked = givers.map(|&shard| async move { (shard, load_of(node, shard, limit).await) });
    let loads = join_all(asked).await;
    slots_rows(map, seen, |shard| {
        let of_shard = loads.iter().find(|(id, _)| *id == shard);
        of_shard.and_then(|(_, load)| load.as_deref())
    })
}

async fn load_of(node: &Node, shard: u16, limit: Instant) -> Option<Box<ShardLoad>> {
    let shard = GroupId::Shard(shard);
    match node.router().ask(shard, &PeerRequest::Load, limit).await {
        Ok(PeerReply::Load(load)) => Some(load),
        _ => None,
    }
}

/// Has the slots spread over so many shards, and creates those that are missing. The number that is set already evens the shards out.
/// The cluster no longer chooses the number.
///
/// # Errors
/// As for [`change_map`].
pub async fn set_shards(node: &Node, context: &Context, shards: u16) -> Result<()> {
    check_slots(node, &*map_with_owners(node).await?, MapChange::Shards(shards)).await?;
    end_auto_shards(node, context).await?;
    change_map(node, context, MapChange::Shards(shards)).await
}

/// Lets the cluster choose its number of shards.
///
/// # Errors
/// As for [`change_map`].
pub async fn set_auto_shards(node: &Node, context: &Context) -> Result<()> {
    node.cluster_settings()
        .store(context, SettingsChange::auto_shards(true))
        .await
}

async fn end_auto_shards(node: &Node, context: &Context) -> Result<()> {
    let stored = node.cluster_settings().newest_settings().await?;
    if is_auto(&stored, node.config()) {
        node.cluster_settings()
            .store(context, SettingsChange::auto_shards(false))
            .await?;
    }
    Ok(())
}

/// Has one shard give slots to another. Returns how many.
///
/// # Errors
/// As for [`change_map`].
pub async fn give_slots(node: &Node, context: &Context, from: u16, to: u16, which: Giving) -> Result<usize> {
    let map = map_with_owners(node).await?;
    let slots = match which {
        Giving::These(slots) => slots,
        Giving::Tenth => free_slots(&map, from, |all| all.div_ceil(10)),
        Giving::Count(count) => free_slots(&map, from, |_| count),
    };
    let count = slots.len();
    if count == 0 {
        return Err(Error::Invalid(format!("shard-{from} has no slots to give")));
    }
    let change = MapChange::GiveSlots { from, to, slots };
    check_slots(node, &map, change.clone()).await?;
    change_map(node, context, change).await?;
    Ok(count)
}

/// Lets the slots that are on their way arrive, and moves no others. The cluster no longer chooses its number of shards.
///
/// # Errors
/// As for [`change_map`].
pub async fn stop_slots(node: &Node, context: &Context) -> Result<()> {
    end_auto_shards(node, context).await?;
    change_map(node, context, MapChange::SlotsSettled).await
}

/// The newest map. If it doesn't tell yet where the slots are, it is told first.
async fn map_with_owners(node: &Node) -> Result<Box<ClusterMap>> {
    let map = read_map(node).await?;
    if !map.slots.owners.is_empty() {
        return Ok(map);
    }
    let owners = node.planner().first_ring().owners().to_vec();
    change_map(node, &Context::default(), MapChange::Owners(owners)).await?;
    read_map(node).await
}

/// Some of the slots of a shard that aren't to move yet. `count` tells how many of so many.
fn free_slots(map: &ClusterMap, shard: u16, count: impl Fn(usize) -> usize) -> SlotSet {
    let slots = &map.slots;
    let owned = (0..).zip(&slots.owners).filter(|(_, owner)| **owner == shard);
    let owned: SlotSet = owned.map(|(slot, _)| slot).collect();
    let ordered = slots.orders.iter().filter(|((from, _), _)| *from == shard);
    let ordered = ordered.map(|(_, ordered)| ordered);
    let moving = slots.moves.get(&shard).map(|step| &step.slots);
    let free = ordered
        .chain(moving)
        .fold(owned, |free, taken| free.subtract(taken));
    free.iter().take(count(free.len())).collect()
}

/// The moves under way, then those that haven't begun. `load` is what the leader of a shard tells.
fn slots_rows<'a>(
    map: &ClusterMap,
    seen: &Seen,
    load: impl Fn(u16) -> Option<&'a ShardLoad>,
) -> Vec<SlotsRow> {
    let begun = map.slots.moves.iter().map(|(&from, step)| {
        let leader = load(from);
        SlotsRow {
            from,
            to: step.to,
            slots: step.slots.len(),
            age: Some(seen.now.saturating_sub(step.since)),
            progress: leader.map_or_else(String::new, |load| load.progress.clone()),
            waits_for: leader.is_none().then(|| format!("a leader of shard-{from}")),
        }
    });
    let others = flows(map, seen).into_iter().map(|flow| SlotsRow {
        from: flow.from,
        to: flow.to,
        slots: flow.slots,
        age: None,
        progress: String::new(),
        waits_for: Some(
            flow.waits_for
                .map_or_else(|| "its turn".into(), |hurdle| hurdle.to_string()),
        ),
    });
    begun.chain(others).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::slot::SLOTS;
    use quorate_machine::map::Member;
    use quorate_ring::slots::next_slots;

    #[test]
    fn a_shard_tells_how_far_its_slots_are_and_what_the_others_wait_for() {
        let mut map = ClusterMap {
            epoch: 1,
            replication: 1,
            nodes: [(1, Member::default())].into(),
            groups: (0..2).map(|shard| (GroupId::Shard(shard), vec![1])).collect(),
            ..ClusterMap::default()
        };
        let mut change = |change| assert_eq!(map.change(change), Ok(()));
        change(MapChange::Owners((0..SLOTS).map(|slot| slot / 8192).collect()));
        change(MapChange::GiveSlots {
            from: 0,
            to: 1,
            slots: (0..900).collect(),
        });
        assert_eq!(free_slots(&map, 0, |all| all - 1).ranges(), [(900, 8190)]);
        let seen = Seen {
            now: 5000,
            ..Seen::default()
        };
        for change in next_slots(&map, &seen) {
            assert_eq!(map.change(change), Ok(()));
        }
        assert_eq!(free_slots(&map, 0, |_| 2).ranges(), [(900, 901)]);
        let load = ShardLoad {
            progress: "12 MiB copied".into(),
            ..ShardLoad::default()
        };
        let later = Seen { now: 7000, ..seen };
        let rows = slots_rows(&map, &later, |shard| (shard == 0).then_some(&load));
        let begun = rows.first().expect("a move");
        assert_eq!(
            (begun.slots, begun.age, begun.waits_for.as_deref()),
            (512, Some(2000), None)
        );
        assert_eq!(begun.progress, "12 MiB copied");
        let rest = rows.last().expect("the rest");
        assert_eq!(
            (rest.slots, rest.age, rest.waits_for.as_deref()),
            (388, None, Some("its turn"))
        );
        let silent = slots_rows(&map, &later, |_| None);
        assert_eq!(silent[0].waits_for.as_deref(), Some("a leader of shard-0"));
    }
}
