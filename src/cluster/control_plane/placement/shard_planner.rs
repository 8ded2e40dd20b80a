//! Runs the planner of splits, merges and relief (`ring/sharding.rs`) at the leader of the first coordinator. Slots then move as if an
//! operator had ordered it. Its questions are answered from memory, so they wake no group.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep};

use crate::control_plane::monitors::room::RoomWatch;
use crate::rpc::agreed::HOME;
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::router::Router;
use crate::settings::{Setting, Settings};
use quorate_base::{GroupId, Millis, NodeId};
use quorate_config::{Config, Timeouts};
use quorate_host::elsewhere;
use quorate_machine::map::{ClusterMap, MapChange};
use quorate_machine::settings::{ShardAction, StoredSettings};
use quorate_machine::{Body, Machine, Request, Response, Rules};
use quorate_raft::Group;
use quorate_ring::planner::{Seen, rehearse};
use quorate_ring::relief::Load;
use quorate_ring::sharding::{Action, Capacity, Concern, LOOKS, Planner, Policy, Shard, View};
use quorate_ring::zones::useful_nodes;

const PAUSE_MS_MIN: Millis = 100;
/// Time for a leader to tell its shard's load, and that of each slot, for which it walks over all keys.
const ANSWER: Duration = Duration::from_secs(1);
const WALK: Duration = Duration::from_secs(60);

pub(crate) struct Sharding {
    pub router: Router,
    pub config: Arc<Config>,
    pub room: RoomWatch,
    pub settings: Settings,
    pub stopping: Arc<AtomicBool>,
}

/// Whether the cluster chooses its number of shards: as an operator has last said, or else as it was created.
pub(crate) fn is_auto(stored: &StoredSettings, config: &Config) -> bool {
    stored.auto_shards().unwrap_or(config.has_auto_shards())
}

/// Both are of the same moment. An operator's number ends the mode before it changes the map, so no action can overwrite it.
fn map_and_settings(machine: &Machine) -> Option<(ClusterMap, Arc<StoredSettings>)> {
    let home = machine.as_coordinator()?;
    Some((home.map()?.clone(), Arc::clone(home.settings())))
}

impl Sharding {
    /// Runs until the node stops.
    pub(crate) async fn run(self) {
        let (mut planner, mut term, start) = (Planner::default(), None, Instant::now());
        let mut said = None;
        while !self.stopping.load(Ordering::Relaxed) {
            sleep(Duration::from_millis((self.after_ms() / LOOKS).max(PAUSE_MS_MIN))).await;
            let home = self.router.group(HOME);
            let leads_in = home.as_ref().and_then(Group::leads_in);
            if std::mem::replace(&mut term, leads_in) != leads_in {
                planner = Planner::default();
            }
            if let Some(home) = home.filter(Group::is_leader) {
                let now = start.elapsed().as_millis() as Millis;
                for (concern, why) in self.look(&home, &mut planner, now).await {
                    // New nodes that can't get shards are due again every few seconds.
                    if said.replace(concern) != Some(concern) || concern != Concern::Nodes {
                        tracing::info!("the shards stay as they are: {concern}, but {why}");
                    }
                }
            }
        }
    }

    fn after_ms(&self) -> Millis {
        match self.config.timeouts.relieve_after_ms {
            0 => Timeouts::default().relieve_after_ms,
            after => after,
        }
    }

    /// Acts on the first concern that has a remedy. Returns those before it, with the reasons why they have none.
    async fn look(&self, home: &Group, planner: &mut Planner, now: Millis) -> Vec<(Concern, String)> {
        let mut declined = Vec::new();
        let Some((map, stored)) = home.peek(map_and_settings) else {
            return declined;
        };
        let Some(view) = self.view(&map, &stored).await else {
            planner.interrupt();
            return declined;
        };
        for concern in planner.look(now, &view) {
            match self.remedy(&map, &view, concern).await {
                Ok(action) => {
                    self.act(home, map.epoch, &stored, concern, action).await;
                    planner.interrupt();
                    break;
                }
                Err(why) => declined.push((concern, why)),
            }
        }
        declined
    }

    /// Only what fits is begun. Half a split would leave uneven shards, and keep all later actions from beginning.
    async fn remedy(&self, map: &ClusterMap, view: &View, concern: Concern) -> Result<Action, String> {
        let action = view.remedy(concern, self.slots(concern).await?)?;
        let mut map = map.clone();
        let planned = MapChange::Planned(map.epoch, vec![self.owners(), action.change.clone()]);
        map.change(planned).map_err(|why| why.to_string())?;
        let seen = Seen {
            rooms: self.room.exact_rooms(&map, &self.router).await,
            ..Seen::default()
        };
        if seen.rooms.are_ample() {
            return Ok(action);
        }
        let end = elsewhere(async move { rehearse(map, seen) }).await;
        end.slot_shortage.map_or(Ok(action), Err)
    }

    fn owners(&self) -> MapChange {
        MapChange::Owners(self.router.map().founding().owners().to_vec())
    }

    /// `None`: this is no time to move slots.
    async fn view(&self, map: &ClusterMap, stored: &StoredSettings) -> Option<View> {
        let policy = Policy {
            is_auto: is_auto(stored, &self.config),
            relieves: self.config.timeouts.relieve_after_ms > 0,
            after_ms: self.after_ms(),
            bytes_max: self.settings.get(Setting::ShardMaxSize),
            quiet_ms: self.settings.get(Setting::ShardMergeAfter).saturating_mul(1000),
        };
        let is_wanted = policy.is_auto || policy.relieves;
        if !is_wanted || !self.is_calm(map) {
            return None;
        }
        Some(View {
            policy,
            replication: map.replication.into(),
            nodes: self.nodes(map).await?,
            useful_nodes: useful_nodes(map),
            shards: self.shards(map).await?,
        })
    }

    /// Whether all groups are whole, all nodes stay and have disk space, and neither replicas nor slots are moving.
    fn is_calm(&self, map: &ClusterMap) -> bool {
        let slots = &map.slots;
        map.staying() == map.nodes.len()
            && map
                .groups
                .values()
                .all(|voters| voters.len() == usize::from(map.replication))
            && self.router.full_disks().is_empty()
            && self.router.absences().is_empty()
            && map.fresh.is_empty()
            && map.moves.is_empty()
            && slots.moves.is_empty()
            && slots.orders.is_empty()
            && slots.spreading.is_none()
    }

    /// `None` if one of them is away or catching up, or if an upgrade isn't final.
    async fn nodes(&self, map: &ClusterMap) -> Option<BTreeMap<NodeId, Capacity>> {
        let (limit, agreed) = (Instant::now() + ANSWER, Rules::from(map.version));
        let asked = map.nodes.keys().map(|&node| async move {
            match self.router.ask_node(node, &PeerRequest::Capacity, limit).await {
                Some(PeerReply::Capacity(Some(capacity), rules)) if rules == agreed => Some((node, capacity)),
                _ => None,
            }
        });
        join_all(asked).await.into_iter().collect()
    }

    /// The shards that are in use. `None` if one of them doesn't answer.
    async fn shards(&self, map: &ClusterMap) -> Option<Vec<Shard>> {
        let in_use = match map.slots.wanted {
            0 => self.config.cluster.shards,
            wanted => wanted,
        };
        let limit = Instant::now() + ANSWER;
        let asked = (0..in_use).map(|number| async move {
            let group = GroupId::Shard(number);
            let Ok(PeerReply::Load(load)) = self.router.ask(group, &PeerRequest::Load, limit).await else {
                return None;
            };
            Some(Shard {
                load: Load {
                    bytes: load.bytes,
                    writes: load.writes * 60,
                },
                leader: load.node,
                replicas: map.replicas(group),
            })
        });
        join_all(asked).await.into_iter().collect()
    }

    async fn slots(&self, concern: Concern) -> Result<Vec<(u16, Load)>, &'static str> {
        let Some(shard) = concern.shard().map(GroupId::Shard) else {
            return Ok(Vec::new());
        };
        let (leader, limit) = (self.router.leader(shard), Instant::now() + WALK);
        match self
            .router
            .ask_member(leader, shard, &PeerRequest::SlotLoads, limit)
            .await
        {
            Some(PeerReply::SlotLoads(slots)) => Ok(slots),
            _ => Err("its leader did not report the load per slot"),
        }
    }

    /// Changes the map unless it has changed since `epoch`, and records why. Each node logs that record.
    async fn act(&self, home: &Group, epoch: u64, stored: &StoredSettings, concern: Concern, action: Action) {
        let Action { change, text } = action;
        let planned = Body::Map(Box::new(MapChange::Planned(epoch, vec![self.owners(), change])));
        let failure = match home.propose(Request::anonymous(planned)).await {
            Ok(Response::MapRefused(why)) => Some(why.to_string()),
            Ok(_) => None,
            Err(e) => Some(e.to_string()),
        };
        if let Some(why) = failure {
            tracing::info!("a change of the shards is not confirmed ({text}): {why}");
            return;
        }
        let record = stored.adding(ShardAction {
            at: home.now(),
            shard: concern.shard().unwrap_or(0),
            text: text.clone(),
        });
        if let Err(e) = home
            .propose(Request::anonymous(Body::Settings(Box::new(record))))
            .await
        {
            tracing::warn!("`quorate shards` may not list a change of the shards ({text}): {e}");
        }
    }
}
