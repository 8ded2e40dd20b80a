//! Makes the groups fit together again after `quorate recover`. Each may have lost another part of its log, so the map and the shards may
//! disagree about slots, and nodes may know a newer map, newer users or newer settings than the first coordinator does.
//!
//! ```text
//!  each node that is left:          learns what the others know ─▶ waits for the new map ─▶ serves clients
//!  the first coordinator's leader:  asks the shards what they have ─▶ `ring/recovery.rs` ─▶ repairs the shards ─▶ logs the new map
//! ```
//!
//! Meanwhile no client is served and nothing moves, so the keys stay where the plan has found them. A later leader plans anew.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::salvage::Pending;
use crate::control_plane::membership::remembered::{keep_map, with_store};
use crate::node::Node;
use crate::rpc::agreed::HOME;
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::router::Router;
use quorate_base::{GroupId, NodeId};
use quorate_machine::map::{ClusterMap, MapChange};
use quorate_machine::{Body, Holdings, Request, Response, Rules, SlotStep};
use quorate_raft::Group;
use quorate_ring::recovery::{LastEntries, Repair, RepairInput, repair};
use quorate_storage::Store;

const AGAIN: Duration = Duration::from_millis(100);
/// Time for a node to answer, and for a step to be logged. Then it is sent again.
const ANSWER: Duration = Duration::from_secs(2);
/// Time for a shard to get a leader and to end its transactions.
const SHARD_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for a shard's leader to walk over its keys.
const WALK_TIMEOUT: Duration = Duration::from_secs(120);
/// After this time without the new map, a node serves its clients as well as it can.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(300);

pub(super) struct Repairing {
    pub node: Node,
    pub store: Store,
    pub pending: Pending,
}

impl Repairing {
    pub(crate) async fn run(self) {
        self.meet_the_others().await;
        self.wait_for("the surviving shards to agree on their slots".into());
        let limit = Instant::now() + REPAIR_TIMEOUT;
        while self.node.known_map().epoch < self.pending.epoch {
            if self.is_gone(HOME) || Instant::now() > limit {
                tracing::error!(
                    "{HOME} has no leader, so the slots can't be repaired. Restore a backup into a new cluster"
                );
                break;
            }
            if let Some(home) = self.router().group(HOME)
                && let Some(term) = home.leads_in()
            {
                self.lead(&home, term).await;
            }
            sleep(AGAIN).await;
        }
        if self.node.known_map().epoch >= self.pending.epoch {
            self.welcome_former_clients(limit).await;
        }
        // In this order: with the map, a repair that is still pending at the next start ends at once.
        let map = self.node.known_map();
        let kept = with_store(&self.store, move |store| {
            keep_map(store, &map).and_then(|()| Pending::clear(store))
        });
        if let Err(e) = kept.await {
            tracing::warn!("cannot record that the repair is over: {e}");
        }
        self.node.node_state().repair.send_replace(None);
    }

    /// Records the cluster's former id, since running applications use no other cluster than that one and those that have replaced it.
    async fn welcome_former_clients(&self, limit: Instant) {
        let former = match with_store(&self.store, Pending::former_id).await {
            Ok(Some(former)) => former,
            Ok(None) => return,
            Err(e) => {
                return tracing::warn!(
                    "cannot read the cluster's former id, so restart the applications: {e}"
                );
            }
        };
        while let Err(error) = self.node.cluster_settings().note_replaced(former, true).await {
            if Instant::now() > limit {
                return tracing::warn!(
                    "cannot record the cluster's former id: {error}. Send QUORATE BACKUP REPLACES {former:032x} YES, or restart the applications"
                );
            }
            sleep(AGAIN).await;
        }
    }

    fn router(&self) -> &Router {
        self.node.router()
    }

    fn wait_for(&self, what: String) {
        self.node.node_state().repair.send_replace(Some(what));
    }

    /// Whether no replica of a group is left.
    fn is_gone(&self, group: GroupId) -> bool {
        let replicas = self.router().map().replicas(group);
        replicas.iter().all(|node| self.pending.lost.contains(node))
    }

    /// Whether a majority of a shard's replicas is left, also of those that it is about to have.
    fn is_whole(&self, shard: u16) -> bool {
        let (map, group) = (self.node.known_map(), GroupId::Shard(shard));
        let lost = map
            .replicas(group)
            .into_iter()
            .filter(|node| self.pending.lost.contains(node));
        map.groups
            .get(&group)
            .is_some_and(|voters| 2 * lost.count() < voters.len())
    }

    /// Learns the newest map, users and settings that any node knows. Waits until all that aren't lost have answered.
    async fn meet_the_others(&self) {
        let (state, router) = (self.node.node_state(), self.router());
        let mut met = self.pending.lost.clone();
        met.insert(self.node.id());
        loop {
            let map = self.node.known_map();
            let others: Vec<NodeId> = map
                .nodes
                .keys()
                .copied()
                .filter(|node| !met.contains(node))
                .collect();
            let Some(first) = others.first().filter(|_| map.epoch < self.pending.epoch) else {
                return;
            };
            self.wait_for(format!(
                "node {first}: run `quorate recover` of this release there and start it, or name it in --lost on all nodes"
            ));
            let (request, limit) = (PeerRequest::ClusterState, Instant::now() + ANSWER);
            for (node, reply) in router.ask_nodes(others, &request, limit).await {
                if let PeerReply::ClusterState(theirs) = reply {
                    state.users.learn(theirs.users);
                    state.local_settings.learn_settings(&theirs.settings, router);
                    router.map().learn(theirs.map);
                    met.insert(node);
                }
            }
            sleep(AGAIN).await;
        }
    }

    /// Carries the repair out. Ends early with `None` if the first coordinator gets another leader.
    async fn lead(&self, home: &Group, term: u64) -> Option<()> {
        let leads = || home.leads_in() == Some(term);
        let version = MapChange::Version(Rules::KNOWN_TO_ALL.into());
        self.log(HOME, Body::Map(Box::new(version)), &leads).await?;
        self.router().look_for_map(Instant::now() + ANSWER).await;
        // The users and settings in the replica here may be newer than this node's copies. Then the entry leaves them as they are.
        let mut state = self.node.node_state().cluster_state(self.router());
        let map = &mut state.map;
        if map.epoch >= self.pending.epoch {
            return Some(());
        }
        let held = self.all_holdings(map).await;
        let (first, id) = (self.node.planner().first_ring().owners(), self.pending.id(term));
        let mapped = if map.slots.owners.is_empty() {
            first
        } else {
            &map.slots.owners
        };
        let now = self.node.now();
        let found = RepairInput {
            owners: mapped,
            given: &map.slots.given,
            held: &held,
            whole: &held
                .keys()
                .copied()
                .filter(|shard| self.is_whole(*shard))
                .collect(),
            last_entries: &self.last_entries().await,
            now: now - self.node.ahead_of_clocks(now).unwrap_or(0),
        };
        let Repair {
            owners,
            shards,
            damaged,
        } = repair(id, found);
        if !damaged.is_empty() {
            tracing::error!(
                "these slots were moving when the nodes were lost, and may lack keys of any age or have outdated ones; CLUSTER KEYSLOT tells a key's slot: {damaged}"
            );
        }
        for (shard, step) in shards {
            let step = Body::Slots(Box::new(SlotStep::Repair(step)));
            self.log(GroupId::Shard(shard), step, &leads).await?;
        }
        map.slots.repair(first, owners);
        self.replace_coordinators(map);
        map.version = map.version.max(Rules::KNOWN_TO_ALL.into());
        map.epoch = id;
        // Only to the replica here, since a later leader has a plan of its own.
        let done = Request::anonymous(Body::Recovered(Box::new(state)));
        while let Err(e) = home.propose(done.clone()).await {
            self.wait_for(format!("{HOME}: {e}"));
            sleep(AGAIN).await;
            leads().then_some(())?;
        }
        self.router().look_for_map(Instant::now() + ANSWER).await;
        tracing::info!("the cluster map and the shards agree on all slots");
        Some(())
    }

    /// Where the survivors' logs ended. Any one entry of a shard gives a safe bound, and the latest the lowest.
    async fn last_entries(&self) -> LastEntries {
        let (map, limit) = (self.node.known_map(), Instant::now() + ANSWER);
        let is_other = |node: &NodeId| *node != self.node.id() && !self.pending.lost.contains(node);
        let others: Vec<NodeId> = map.nodes.keys().copied().filter(is_other).collect();
        let (request, mut all) = (PeerRequest::LastEntries, self.pending.last_entries.clone());
        for (_, reply) in self.router().ask_nodes(others, &request, limit).await {
            if let PeerReply::LastEntries(theirs) = reply {
                for (shard, entry) in theirs {
                    let known = all.entry(shard).or_insert(entry);
                    *known = entry.max(*known);
                }
            }
        }
        all
    }

    /// Has each coordinator of which no replica is left begin anew on this node. The planner then gives it further replicas.
    fn replace_coordinators(&self, map: &mut ClusterMap) {
        for (&group, voters) in map.groups.range_mut(..GroupId::Shard(0)) {
            if self.is_gone(group) {
                tracing::warn!("no replica of {group} is left, so it begins with an empty log");
                *voters = vec![self.node.id()];
                map.moves.remove(&group);
                map.fresh.insert(group);
            }
        }
    }

    async fn all_holdings(&self, map: &ClusterMap) -> BTreeMap<u16, Holdings> {
        let shards = map.groups.keys().filter_map(|group| match group {
            GroupId::Shard(shard) if !map.fresh.contains(group) && !self.is_gone(*group) => Some(*shard),
            _ => None,
        });
        let held = shards.map(|shard| async move { Some((shard, self.holdings(shard).await?)) });
        join_all(held).await.into_iter().flatten().collect()
    }

    /// What a shard has once its transactions have ended. `None`: it gets no leader.
    async fn holdings(&self, shard: u16) -> Option<Holdings> {
        let (group, limit) = (GroupId::Shard(shard), Instant::now() + SHARD_TIMEOUT);
        loop {
            let is_late = Instant::now() > limit;
            if self.node.leader(group).is_some() {
                let reply = self
                    .router()
                    .ask(group, &PeerRequest::Holdings, Instant::now() + WALK_TIMEOUT);
                if let Ok(PeerReply::Holdings(held)) = reply.await
                    && (is_late || !held.has_prepared)
                {
                    return Some(*held);
                }
            }
            if is_late {
                tracing::error!("{group} has no leader, so its slots are not repaired");
                return None;
            }
            sleep(AGAIN).await;
        }
    }

    /// Logs an entry, again until that succeeds. Groups refuse it until they follow the new rules.
    async fn log(&self, group: GroupId, body: Body, leads: &impl Fn() -> bool) -> Option<()> {
        let request = PeerRequest::Propose(Request::anonymous(body));
        while leads() {
            match self.router().ask(group, &request, Instant::now() + ANSWER).await {
                Ok(PeerReply::Response(Response::Done)) => return Some(()),
                Ok(other) => self.wait_for(format!("{group}, which answers {other:?}")),
                Err(e) => self.wait_for(format!("{group}: {e}")),
            }
            sleep(AGAIN).await;
        }
        None
    }
}
