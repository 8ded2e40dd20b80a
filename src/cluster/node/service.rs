//! Answers the rarer requests of other nodes, and of this node's own router (`cluster/rpc/incoming.rs`).

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::time::{Instant, timeout_at};

use super::state::NodeState;
use crate::control_plane::membership::admission::{admit, readmit};
use crate::control_plane::monitors::standby;
use crate::data_plane::commit::drivers::DriverCall;
use crate::data_plane::commit::recovery;
use crate::rpc::incoming::reply_of;
use crate::rpc::messages::{Failure, PeerReply, PeerRequest};
use crate::rpc::payloads::{About, Release, ShardLoad, sizes_in};
use crate::rpc::router::{Router, Service};
use crate::rpc::visits::Visited;
use quorate_base::slot::SLOTS;
use quorate_base::{AttemptId, GroupId, Millis, NodeId, TxnId};
use quorate_host::{Urgency, background};
use quorate_machine::map::ClusterMap;
use quorate_machine::{ClusterState, Machine, Member, Rules, Seen, Shard};
use quorate_raft::{Group, GroupError, newest_wire_version};
use quorate_ring::relief::Load;
use quorate_ring::sharding::Capacity;
use quorate_txn::Txn;

/// How long a shard waits for changes that a merger has asked for. Less than the router's time for one try.
const CAPTURED_WAIT: Duration = Duration::from_secs(1);

impl Service for NodeState {
    fn answer<'a>(
        &'a self,
        router: &'a Router,
        id: GroupId,
        request: PeerRequest,
    ) -> BoxFuture<'a, PeerReply> {
        match request {
            PeerRequest::Script(request) => Box::pin(self.scripts.answer(request)),
            PeerRequest::Pause(pause) => match self.pauser.get() {
                Some(pauser) => Box::pin(pauser(pause).map(|()| PeerReply::Set)),
                None => done(PeerReply::Set),
            },
            PeerRequest::PubSub(request) => done(PeerReply::PubSub(self.pubsub.answer(request))),
            PeerRequest::Track(request) => {
                Box::pin(self.sources.answer(router, request).map(PeerReply::Track))
            }
            PeerRequest::Settings(changes) => Box::pin(async move {
                self.local_settings.set_settings(&changes, router);
                self.local_settings.settle(router).await;
                PeerReply::Set
            }),
            PeerRequest::NewSettings(stored) => Box::pin(async move {
                self.local_settings.learn_settings(&stored, router);
                self.local_settings.settle(router).await;
                PeerReply::Set
            }),
            PeerRequest::Memory(request) => done(self.memory.answer(router.group(id).as_ref(), request)),
            PeerRequest::Contended(_) => done(PeerReply::Set),
            PeerRequest::Disputed(keys) => {
                self.disputes.renew(keys);
                done(PeerReply::Set)
            }
            PeerRequest::Disk { node, level } => {
                router.hear_of_disk(node, level);
                done(PeerReply::Set)
            }
            PeerRequest::Absences(node, all) => {
                router.absence_table().hear(node, all);
                done(PeerReply::Set)
            }
            PeerRequest::Entry(request) => Box::pin(async move {
                let reply = router.absence_table().call(id, request).await;
                reply.map_or(PeerReply::Failed(Failure::Busy), PeerReply::Entry)
            }),
            PeerRequest::NewUsers(users) => Box::pin(async move {
                let version = users.version();
                self.users.learn(users);
                self.users.enforced(version).await;
                PeerReply::Set
            }),
            PeerRequest::Copy(request) => Box::pin(self.copies.answer(router, id, request)),
            PeerRequest::Remote(request) => Box::pin(self.pins.answer(router, id, *request)),
            PeerRequest::Activity(request) => Box::pin(self.activity.answer(router, id, request)),
            PeerRequest::Visit(_) => done(PeerReply::Visited(Visited::RETURNED)),
            PeerRequest::Job(visit, transactions, time) => match self.guests.get().and_then(Weak::upgrade) {
                Some(guests) => Box::pin(
                    guests
                        .host(id, *visit, transactions, time)
                        .map(PeerReply::Visited),
                ),
                None => done(PeerReply::Visited(Visited::RETURNED)),
            },
            request => match (self.known(router, &request), router.group(id)) {
                (Some(reply), _) => done(reply),
                (None, Some(group)) => self.answer_for(group, router, request),
                (None, None) => done(router.not_here(id)),
            },
        }
    }
}

impl NodeState {
    /// Answers a request for something that this node knows.
    fn known(&self, router: &Router, request: &PeerRequest) -> Option<PeerReply> {
        Some(match request {
            PeerRequest::Release => PeerReply::Release(release(router, self.leader_watch.agreed().get())),
            PeerRequest::Pulse(asker) => self.leader_watch.answer(*asker),
            PeerRequest::HostMaster(host, offer) => {
                PeerReply::HostMaster(self.host_masters.vote(host, *offer))
            }
            PeerRequest::IsNumberAhead(id) => PeerReply::IsNumberAhead(self.numbering.is_ahead(*id)),
            PeerRequest::Delivered { process, ids } => {
                self.deliveries.hear(*process, ids);
                PeerReply::Set
            }
            PeerRequest::Loans(ids) => self.deliveries.answer(ids),
            PeerRequest::SharedSettings => PeerReply::SharedSettings(self.shared_settings.clone()),
            PeerRequest::Capacity => PeerReply::Capacity(self.capacity(router), Rules::newest()),
            PeerRequest::About => PeerReply::About(Box::new(self.about(router))),
            PeerRequest::Traffic(steps) => {
                PeerReply::Traffic(self.traffic.get().map_or_else(Vec::new, |newest| newest(*steps)))
            }
            PeerRequest::OpenTransactions => {
                PeerReply::OpenTransactions(self.list_open.get().map(|list| list()).unwrap_or_default())
            }
            PeerRequest::Users(known) => PeerReply::Users(self.users.newer_than(*known)),
            PeerRequest::StoredSettings(known) => PeerReply::StoredSettings(
                Some(self.settings.stored()).filter(|stored| stored.version() > *known),
            ),
            PeerRequest::ClusterState => PeerReply::ClusterState(Box::new(self.cluster_state(router))),
            PeerRequest::LastEntries => PeerReply::LastEntries(self.last_entries.lock().clone()),
            PeerRequest::Archiving { node, groups } => {
                self.coverage.hear(*node, groups);
                PeerReply::LogEnds(self.leader_watch.log_ends(groups))
            }
            PeerRequest::SlowSteps {
                txns,
                reads,
                within_ms,
            } => PeerReply::SlowSteps(router.slow_steps().find(
                txns,
                reads,
                Duration::from_millis(*within_ms),
            )),
            _ => return None,
        })
    }

    /// This node's copies of what the first coordinator stores.
    #[must_use]
    pub(crate) fn cluster_state(&self, router: &Router) -> ClusterState {
        ClusterState {
            map: ClusterMap::clone(&router.map().get()),
            users: self.users.get(),
            settings: self.settings.stored(),
        }
    }

    /// Answers a request to a group with a replica here.
    fn answer_for<'a>(
        &'a self,
        group: Group,
        router: &'a Router,
        request: PeerRequest,
    ) -> BoxFuture<'a, PeerReply> {
        match request {
            PeerRequest::Digest(index) => done(PeerReply::Digest(group.digest_at(index))),
            PeerRequest::Confirm => {
                Box::pin(async move { reply_of(group.confirmed_index().await.map(PeerReply::Index)) })
            }
            PeerRequest::Begin(txn) => self.begin(&group, txn, Vec::new()),
            PeerRequest::BeginBatch(txn, members) => self.begin(&group, txn, members),
            PeerRequest::Query { attempt, deadline } => self.query(&group, attempt, deadline),
            PeerRequest::Settle { txn, now } => {
                let settle = |answer| DriverCall::Settle { txn, now, answer };
                self.drivers.ask(&group, settle)
            }
            PeerRequest::Inspect(only) => self.inspect(&group, only),
            PeerRequest::Time => done(PeerReply::Time(group.now())),
            PeerRequest::ImportMark => done(PeerReply::ImportMark(standby::mark_in(&group))),
            PeerRequest::Size | PeerRequest::Load | PeerRequest::Moving if !group.is_leader() => {
                done(not_leader(&group))
            }
            PeerRequest::Size => done(PeerReply::Sizes(sizes_in(&group))),
            PeerRequest::Load => done(self.load(&group, router)),
            PeerRequest::SlotLoads => Box::pin(slot_loads(group, router).map(reply_of)),
            PeerRequest::Replicas { least, timeout_ms } => {
                let timeout = Duration::from_millis(timeout_ms);
                Box::pin(
                    async move { reply_of(group.replicated(least, timeout).await.map(PeerReply::Replicas)) },
                )
            }
            PeerRequest::Recover(txn) => {
                Box::pin(async move { recovery::recover(router, &group, txn).await })
            }
            PeerRequest::Members => Box::pin(async move { reply_of(members(&group).await) }),
            PeerRequest::Slots => {
                let progress = self.slot_moves.of(group.id());
                Box::pin(async move { reply_of(slots(&group, progress).await) })
            }
            PeerRequest::Captured { feed, from } => Box::pin(captured(group, feed, from)),
            PeerRequest::Holdings => Box::pin(holdings(group).map(reply_of)),
            PeerRequest::WhyLeading => done(PeerReply::WhyLeading(self.why_leading.of(group.id()))),
            PeerRequest::Moving => done(PeerReply::Moving(self.moves.of(group.id()))),
            PeerRequest::Admit(new) => Box::pin(admit(router, group, new, self.grows_replicas)),
            PeerRequest::Readmit(emptied) => Box::pin(readmit(router, group, emptied)),
            request => self.let_wait(group, request),
        }
    }

    /// Answers a request about a group's queues.
    fn let_wait(&self, group: Group, request: PeerRequest) -> BoxFuture<'_, PeerReply> {
        let micros = Duration::from_micros;
        match request {
            PeerRequest::Wait {
                waiter,
                keys,
                waited_us,
                anew,
            } => Box::pin(
                self.blocked_clients
                    .wait(group, waiter, keys, micros(waited_us), anew),
            ),
            PeerRequest::Turn {
                waiter,
                keys,
                waited_us,
                lasts_us,
            } => Box::pin(async move {
                let granted = group.take_turn(waiter.into(), &keys, micros(waited_us), micros(lasts_us));
                reply_of(granted.await.map(|has_waited| PeerReply::Granted { has_waited }))
            }),
            PeerRequest::Leave(waiter) => {
                group.end_turns(|holder| holder == waiter.into());
                self.blocked_clients.leave(&group, waiter);
                done(PeerReply::Left)
            }
            PeerRequest::Reserve { ms, .. } if matches!(group.id(), GroupId::Coordinator(_)) => self
                .drivers
                .ask(&group, |answer| DriverCall::Reserve { ms, answer }),
            PeerRequest::Reserve { keys: Some(_), .. } => done(PeerReply::Reserved),
            PeerRequest::Reserve { ms, .. } => Box::pin(async move {
                let reserved = group.reserve(Duration::from_millis(ms)).await;
                reply_of(reserved.map(|()| PeerReply::Reserved))
            }),
            // The router answers proposals and reads, and `answer` what is for the node.
            _ => done(PeerReply::Failed(Failure::Stopped(
                "this request is not for a group".into(),
            ))),
        }
    }

    /// What this node tells about itself.
    fn about(&self, router: &Router) -> About {
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let groups = router.groups();
        let is_led_here = |group: &&Group| self.leader_watch.leader(group.id(), router) == Some(router.me());
        let (memory, memory_limit) = (self.memory.used().get(), self.settings.maxmemory());
        let size = |group: &Group| {
            let bytes = group.peek(|machine| machine.as_shard().map(Shard::bytes));
            Some((group.id(), bytes?))
        };
        let led = groups.iter().filter(is_led_here);
        let sizes = led.filter_map(size);
        let unlinked = router.missing().into_iter();
        let unlinked = unlinked.map(|peer| (peer.node, millis(self.memory.unlinked_for(peer.node))));
        About {
            version: env!("CARGO_PKG_VERSION").into(),
            uptime_ms: millis(self.started.elapsed()),
            replicas: groups.len(),
            leads: groups.iter().filter(is_led_here).count(),
            memory,
            memory_limit,
            memory_full: memory_limit > 0 && memory >= memory_limit || self.memory.refuses(&[]),
            disk: router.disk_level(),
            refilling: router.is_refilling(),
            clock_off: self.leader_watch.clocks().off(),
            unlinked: unlinked.collect(),
            sizes: sizes.collect(),
            certificate_expires_s: self.certificate_expires_s(),
            slow: self.health.delays.slowness(&router.linked()),
        }
    }

    fn capacity(&self, router: &Router) -> Option<Capacity> {
        if router.is_refilling() || self.is_new.load(Ordering::Relaxed) {
            return None;
        }
        Some(Capacity {
            threads: self.threads as u64,
            percent: self.leader_watch.loads().of(router.me(), Instant::now())?.percent,
            memory: self.memory.limit(),
            unused: None,
        })
    }

    /// What a shard's leader tells about the shard.
    fn load(&self, group: &Group, router: &Router) -> PeerReply {
        let size = group.peek(|machine| {
            let keyspace = machine.as_shard()?.keyspace();
            Some((keyspace.len() as u64, keyspace.bytes()))
        });
        let (keys, bytes) = size.unwrap_or_default();
        PeerReply::Load(Box::new(ShardLoad {
            node: router.me(),
            keys,
            bytes,
            writes: router.writers().rate(group.id()),
            progress: self.slot_moves.of(group.id()),
        }))
    }

    /// Hands a transaction to a coordinator's driver.
    fn begin(&self, group: &Group, mut txn: Box<Txn>, members: Vec<Member>) -> BoxFuture<'static, PeerReply> {
        txn.members = members;
        self.drivers
            .ask(group, |answer| DriverCall::Begin { txn, answer })
    }

    /// Asks a coordinator's driver for the outcome of an attempt.
    fn query(&self, group: &Group, attempt: AttemptId, deadline: Millis) -> BoxFuture<'static, PeerReply> {
        self.drivers.ask(group, |answer| DriverCall::Query {
            attempt,
            deadline,
            answer,
        })
    }

    /// Lists the transactions of a group.
    fn inspect(&self, group: &Group, only: Option<TxnId>) -> BoxFuture<'static, PeerReply> {
        if matches!(group.id(), GroupId::Coordinator(_)) {
            let inspect = |answer| DriverCall::Inspect { only, answer };
            return self.drivers.ask(group, inspect);
        }
        if !group.is_leader() {
            return done(not_leader(group));
        }
        let listing = group.peek(|machine| machine.as_shard().map(|shard| shard.listed(group.id(), only)));
        done(PeerReply::Listing(listing.unwrap_or_default()))
    }
}

fn done(reply: PeerReply) -> BoxFuture<'static, PeerReply> {
    Box::pin(ready(reply))
}

fn not_leader(group: &Group) -> PeerReply {
    PeerReply::Failed(Failure::NotLeader(group.leader().0))
}

/// The program of this node.
fn release(router: &Router, agreed: Rules) -> Release {
    let groups = router.groups();
    let map = router.map().get();
    let follows = |group: &Group| (group.id(), group.peek(Machine::rules));
    let follows = if router.is_refilling() {
        None
    } else {
        oldest(&map, router.me(), groups.iter().map(follows))
    };
    Release {
        program: env!("CARGO_PKG_VERSION").into(),
        wire: newest_wire_version(),
        rules: Rules::newest(),
        // Its replicas may follow new rules before the node has heard of them. Until then it refuses their commands.
        follows: follows.map(|rules| rules.min(agreed)),
    }
}

/// The oldest rules that a node's replicas follow, without those that are still being added: these lack a part of the log, and their groups
/// follow the rules without them. Groups that are new get the rules with their first leader.
fn oldest(map: &ClusterMap, me: NodeId, replicas: impl Iterator<Item = (GroupId, Rules)>) -> Option<Rules> {
    let votes = |group: &GroupId| {
        let voters = map.groups.get(group).filter(|_| !map.fresh.contains(group));
        voters.is_some_and(|voters| voters.contains(&me))
    };
    replicas
        .filter(|(group, _)| votes(group))
        .map(|(_, rules)| rules)
        .min()
}

/// The voters and learners of a group, after a quorum has confirmed its leader here.
async fn members(group: &Group) -> Result<PeerReply, GroupError> {
    group.confirmed_index().await?;
    let all = group.members().union(&group.learners()).copied().collect();
    Ok(PeerReply::Members(all))
}

/// The slots of a shard, after a quorum has confirmed its leader here.
async fn slots(group: &Group, progress: String) -> Result<PeerReply, GroupError> {
    group.confirmed_index().await?;
    let slots = group.peek(|machine| machine.as_shard().map(|shard| shard.slots().clone()));
    Ok(PeerReply::Slots(Box::new(slots.unwrap_or_default()), progress))
}

/// What a shard has, after a quorum has confirmed its leader here. Another thread walks over the keys, in a copy.
async fn holdings(group: Group) -> Result<PeerReply, GroupError> {
    group.confirmed_index().await?;
    let walk = group
        .peek_loaded(|machine| machine.as_shard().map(Shard::holdings))
        .await;
    let walk = move || Ok(walk.map(|walk| walk()).unwrap_or_default());
    let found = background("quorate-slots", Urgency::Lower, walk).await;
    let found = found.map_err(|e| GroupError::Unknown(e.to_string()))?;
    Ok(PeerReply::Holdings(Box::new(found)))
}

/// Answers [`PeerRequest::Captured`]. No quorum is asked, since records are committed when they are there. The page may be outdated.
async fn captured(group: Group, feed: u64, from: u64) -> PeerReply {
    let (until, mut applied) = (Instant::now() + CAPTURED_WAIT, group.watch_applied());
    let mut is_last = false;
    loop {
        applied.mark_unchanged();
        if !group.is_leader() {
            return not_leader(&group);
        }
        let page = group.peek(|machine| machine.as_shard().map(|shard| shard.captured(feed, from)));
        let page = page.unwrap_or_default();
        if is_last || page.end.is_some_and(|end| end > from) {
            return PeerReply::Seen(Seen::Captured(Box::new(page)));
        }
        is_last = !matches!(timeout_at(until, applied.changed()).await, Ok(Ok(())));
    }
}

/// The bytes and writes of a shard's slots. Another thread counts the bytes, in a copy.
async fn slot_loads(group: Group, router: &Router) -> Result<PeerReply, GroupError> {
    if !group.is_leader() {
        return Err(GroupError::NotLeader(group.leader().0));
    }
    let all = (0..SLOTS).collect();
    let copy = group.peek(|machine| machine.as_shard().map(|shard| shard.copy_slots(&all)));
    let count = move || Ok(copy.unwrap_or_default().bytes_by_slot());
    let counted = background("quorate-slots", Urgency::Lower, count).await;
    let mut loads: BTreeMap<u16, Load> = BTreeMap::new();
    for (slot, bytes) in counted.map_err(|e| GroupError::Unknown(e.to_string()))? {
        loads.entry(slot).or_default().bytes = bytes;
    }
    for (slot, writes) in router.writers().by_slot(group.id()) {
        loads.entry(slot).or_default().writes = writes;
    }
    // The samples of writes may be of slots that have moved since.
    let map = router.map().get();
    loads.retain(|&slot, _| {
        let owner = map.slots.owners.get(usize::from(slot));
        owner.is_none_or(|&shard| GroupId::Shard(shard) == group.id())
    });
    Ok(PeerReply::SlotLoads(loads.into_iter().collect()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_machine::map::{Move, MoveReason};

    #[test]
    fn a_replica_that_moves_here_does_not_hold_up_an_upgrade() {
        let [there, comes] = [GroupId::Shard(0), GroupId::Shard(1)];
        let step = Move {
            to: Some(4),
            from: Some(3),
            why: MoveReason::Balance,
            since: 7,
        };
        let map = ClusterMap {
            groups: [(there, vec![1, 2, 4]), (comes, vec![1, 2, 3])].into(),
            moves: [(comes, step)].into(),
            ..ClusterMap::default()
        };
        let replicas = |all: &[(GroupId, u32)]| {
            let all = all.iter().map(|&(group, rules)| (group, Rules::from(rules)));
            oldest(&map, 4, all)
        };
        assert_eq!(replicas(&[(there, 3), (comes, 1)]), Some(3.into()));
        assert_eq!(replicas(&[(there, 2), (comes, 3)]), Some(2.into()));
        assert_eq!(replicas(&[(comes, 1)]), None);
    }
}
