//! At the gateway: a blocked client's places in the wait queues of its keys' shards. The queues are in the memory of the shards' leaders
//! (`blocked_clients.rs`), so a client joins again when a leader changes, or when its keys move to another shard.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::rpc::messages::{Failure, PeerReply, PeerRequest};
use crate::rpc::payloads::WaiterId;
use crate::rpc::router::Router;
use crate::rpc::search::Search;
use quorate_base::slot::slot_of;
use quorate_base::{GroupId, NodeId};
use quorate_machine::commands::{Need, Waits};
use quorate_machine::map::ClusterMap;
use quorate_ring::Ring;

/// Pause before another member of the group is asked.
const PAUSE: Duration = Duration::from_millis(20);
/// How often a waiting client checks whether the node that it has asked still seems to lead.
const LOOK: Duration = Duration::from_millis(500);
/// Timeout and number of the attempts to tell a leader that a client has left. If all fail, the leader finds
/// out when the client doesn't react to its call.
const LEAVE: Duration = Duration::from_secs(1);
const LEAVE_TRIES: usize = 3;

/// A client's places in wait queues. Dropping it removes the client from them.
pub struct QueuedClient {
    router: Router,
    id: WaiterId,
    since: Instant,
    shards: BTreeMap<GroupId, At>,
    asked: FuturesUnordered<BoxFuture<'static, GroupId>>,
    /// Tells which shards have the keys.
    maps: watch::Receiver<Arc<ClusterMap>>,
}

#[derive(Clone)]
struct At {
    keys: Arc<Vec<(Bytes, Need)>>,
    /// The node that was asked last.
    node: Arc<Mutex<NodeId>>,
}

impl QueuedClient {
    /// Joins the wait queues of these keys, at the place of a client that has waited since `since`.
    #[must_use]
    pub fn join(waits: &Waits, since: Instant, id: WaiterId, ring: &Ring, router: &Router) -> QueuedClient {
        let mut shards: BTreeMap<GroupId, At> = BTreeMap::new();
        // Copied: a slice would keep the request's whole buffer in memory during the wait.
        let mut names = Vec::with_capacity(waits.keys.iter().map(|(key, _)| key.len()).sum());
        waits
            .keys
            .iter()
            .for_each(|(key, _)| names.extend_from_slice(key));
        let mut names = Bytes::from(names);
        for (key, need) in &waits.keys {
            let group = GroupId::Shard(ring.shard_of(key));
            let leader = || Arc::new(Mutex::new(router.leader(group)));
            let at = shards.entry(group).or_insert_with(|| At {
                keys: Arc::default(),
                node: leader(),
            });
            Arc::make_mut(&mut at.keys).push((names.split_to(key.len()), need.clone()));
        }
        let mut maps = router.map().watch();
        // The ring may be older than this map.
        maps.mark_changed();
        let mut client = QueuedClient {
            router: router.clone(),
            id,
            since,
            shards,
            asked: FuturesUnordered::new(),
            maps,
        };
        client.join_all(true, |_| true);
        client
    }

    fn join_all(&mut self, anew: bool, which: impl Fn(&GroupId) -> bool) {
        for (&group, at) in self.shards.iter().filter(|(group, _)| which(group)) {
            let waiting = ShardWait {
                router: self.router.clone(),
                id: self.id,
                since: self.since,
                group,
                at: at.clone(),
                anew,
            };
            self.asked.push(Box::pin(waiting.run()));
        }
    }

    /// Waits for the client's turn, and returns the group that has called it. The future may be dropped and
    /// replaced by another call.
    pub async fn turn(&mut self) -> GroupId {
        loop {
            tokio::select! {
                biased;
                changed = self.maps.changed() => match changed {
                    Ok(()) => self.follow(),
                    // The node ends.
                    Err(_) => std::future::pending().await,
                },
                // `None`: every group has called the client, and it has not gone back to any.
                Some(group) = self.asked.next() => return group,
            }
        }
    }

    /// Joins the queues of the shards that have the keys now, at the old place.
    fn follow(&mut self) {
        let map = Arc::clone(&self.maps.borrow_and_update());
        let shard_of = |key: &[u8], group: GroupId| {
            let owner = map.slots.owners.get(usize::from(slot_of(key)));
            owner.map_or(group, |shard| GroupId::Shard(*shard))
        };
        let stays =
            |(group, at): (&GroupId, &At)| at.keys.iter().all(|(key, _)| shard_of(key, *group) == *group);
        if self.shards.iter().all(stays) {
            return;
        }
        self.asked.clear();
        let before = std::mem::take(&mut self.shards);
        for (&group, at) in &before {
            for (key, need) in at.keys.iter() {
                let group = shard_of(key, group);
                let node = before.get(&group).map(|at| Arc::clone(&at.node));
                let at = self.shards.entry(group).or_insert_with(|| At {
                    keys: Arc::default(),
                    node: node.unwrap_or_else(|| Arc::new(Mutex::new(self.router.leader(group)))),
                });
                Arc::make_mut(&mut at.keys).push((key.clone(), need.clone()));
            }
        }
        for (group, at) in before {
            if !self.shards.contains_key(&group) {
                self.leave(group, &at);
            }
        }
        self.join_all(false, |_| true);
    }

    /// Removes the client from the queues at `group`.
    fn leave(&self, group: GroupId, at: &At) {
        let (router, id, node) = (self.router.clone(), self.id, *at.node.lock());
        quorate_host::spawn_unless_ending(async move {
            for _ in 0..LEAVE_TRIES {
                let limit = Instant::now() + LEAVE;
                let reply = router
                    .ask_member(node, group, &PeerRequest::Leave(id), limit)
                    .await;
                if reply.is_some() {
                    return;
                }
                tokio::time::sleep(PAUSE).await;
            }
        });
    }

    /// Joins the queues at `group` again, at the old place, because the client found nothing there.
    pub fn back_to(&mut self, group: GroupId) {
        self.join_all(false, |other| *other == group);
    }
}

impl Drop for QueuedClient {
    fn drop(&mut self) {
        self.asked.clear();
        for (&group, at) in &self.shards {
            self.leave(group, at);
        }
    }
}

/// The wait at one shard.
struct ShardWait {
    router: Router,
    id: WaiterId,
    since: Instant,
    group: GroupId,
    at: At,
    /// True until a leader has probably put the client into its queue.
    anew: bool,
}

impl ShardWait {
    async fn run(mut self) -> GroupId {
        let mut search = Search::default();
        loop {
            let node = *self.at.node.lock();
            let next = match self.wait_at(node).await {
                Some(Ok(PeerReply::Turn)) => return self.group,
                // Another node seems to lead.
                None => self.router.leader(self.group),
                Some(Err((Failure::NotLeader(Some(hint)), _))) if hint != node && search.follows_hint() => {
                    hint
                }
                Some(_) => {
                    tokio::time::sleep(PAUSE).await;
                    self.router.next(self.group, node, &mut search)
                }
            };
            *self.at.node.lock() = next;
        }
    }

    /// Asks `node` to answer when it is the client's turn. `None` if another node seems to lead meanwhile.
    async fn wait_at(&mut self, node: NodeId) -> Option<Result<PeerReply, (Failure, bool)>> {
        let request = PeerRequest::Wait {
            waiter: self.id,
            keys: self.at.keys.to_vec(),
            waited_us: u64::try_from(self.since.elapsed().as_micros()).unwrap_or(u64::MAX),
            anew: self.anew,
        };
        let asked = self.router.try_node(node, self.group, &request);
        tokio::pin!(asked);
        loop {
            tokio::select! {
                biased;
                answer = &mut asked => return Some(answer),
                () = tokio::time::sleep(LOOK) => {
                    // A node that doesn't lead would have refused at once, so the client is in the queue.
                    self.anew = false;
                    if !self.router.has_replica(self.group) {
                        self.router.remember(self.group, node);
                    }
                    if self.router.leader(self.group) != node {
                        return None;
                    }
                }
            }
        }
    }
}
