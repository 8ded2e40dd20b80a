//! Eviction, refusals for want of memory, and the last use of keys.
//!
//! Before each log entry, the shard's leader compares the memory that the entry needs with the limit:
//!
//! ```text
//!  there is room      nothing
//!  too little room    Body::Evict in front of the requests: keys that are used the least
//!  no key may go      Body::Full in front of the requests: those that need memory are refused
//! ```
//!
//! So keys exceed the limit by one entry at most, or by a 64th if some shards have keys to evict and others have none. The
//! limit is `maxmemory` or the machine's memory (`guard.rs`), on the fullest node of the shard (`fullness.rs`). Each shard
//! evicts in proportion to its size.
//!
//! Each replica knows only the reads that it has answered, so the leader asks the others about its candidates.

mod fullness;
mod guard;
mod pool;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use self::fullness::Fullnesses;
use self::guard::Guard;
pub(crate) use self::guard::nodes_here;
use self::pool::{POOL_LASTS, Pool};
use crate::rpc::known_map::KnownMap;
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::payloads::{Fullness, MemoryRequest};
use crate::rpc::router::Router;
use crate::settings::Settings;
use quorate_base::limits::{ENTRY_BYTES_MAX, EVICT_FOR_ENTRY_KEYS_MAX, EVICT_KEYS_MAX, EVICT_POOL_KEYS};
use quorate_base::memory::Policy;
use quorate_base::{Error, GroupId, NodeId};
use quorate_host::{Clock, LookAtMemory};
use quorate_machine::{Body, Command, Counted, Machine, Request, Shard};
use quorate_raft::{Admission, Group, Groups, Used};

/// Shortest time between two fillings of a pool, and the longer one if few candidates were found.
const REFILL_AFTER: Duration = Duration::from_millis(20);
const POOR_REFILL_AFTER: Duration = Duration::from_millis(250);
/// Longest wait for other replicas' answers about candidates.
const TIMEOUT: Duration = Duration::from_millis(50);
/// With a policy that evicts, writes are refused only above the limit plus this fraction of it, because one shard may have
/// no candidates while others have some.
const SLACK: u64 = 64;
/// With this much free memory, the size of an entry isn't computed.
const PLENTY: u64 = 8 * ENTRY_BYTES_MAX as u64;
/// The same for `OBJECT IDLETIME` and `OBJECT FREQ`.
const CLIENTS_TIMEOUT: Duration = Duration::from_secs(1);

/// The replicated error names `maxmemory` for any lack of memory. The gateway replaces it by this.
const MACHINE_IS_FULL: &str = "OOM command not allowed when the machine or container of a node is nearly out of memory. Delete keys, \
                               give it more memory, or set 'maxmemory-policy' to evict keys.";

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct Memory {
    inner: Arc<Inner>,
}

struct Inner {
    settings: Settings,
    used: Used,
    clock: Clock,
    map: KnownMap,
    pools: Mutex<BTreeMap<GroupId, Pool>>,
    /// Notified when a pool needs candidates.
    low: Notify,
    fullnesses: Fullnesses,
    guard: Guard,
    /// When each other node was last connected. Later reads there are unknown.
    linked: Mutex<BTreeMap<NodeId, Instant>>,
    begun: Instant,
}

impl Memory {
    #[must_use]
    pub(crate) fn new(settings: Settings, clock: Clock, map: KnownMap, look: LookAtMemory) -> Memory {
        let used = Used::default();
        let guard = Guard::new(look, used.clone());
        Memory {
            inner: Arc::new(Inner {
                fullnesses: Fullnesses::new(settings.clone(), used.clone(), guard.clone()),
                settings,
                used,
                clock,
                map,
                pools: Mutex::default(),
                low: Notify::new(),
                guard,
                linked: Mutex::default(),
                begun: Instant::now(),
            }),
        }
    }

    /// Memory of all keys and values on this node.
    #[must_use]
    pub(crate) fn used(&self) -> Used {
        self.inner.used.clone()
    }

    /// Memory of the machine or container. `None`: unknown.
    #[must_use]
    pub(crate) fn limit(&self) -> Option<u64> {
        self.inner.guard.limit()
    }

    /// Whether commands for a shard that this node leads can be refused without a log entry: all of them need memory,
    /// the machine has none, and the policy is `noeviction`.
    #[must_use]
    pub(crate) fn refuses(&self, commands: &[Command]) -> bool {
        self.inner.guard.refuses()
            && self.inner.settings.maxmemory_policy() == Policy::NoEviction
            && commands.iter().all(Command::grows)
    }

    /// A better text for an error that names `maxmemory` although the machine's memory is short.
    #[must_use]
    pub(crate) fn explain(&self, error: &str) -> Option<String> {
        let known = Error::OutOfMemory.to_string();
        if !error.contains(&known) {
            return None;
        }
        let map = self.inner.map.get();
        let fullest = self.inner.fullnesses.tightest(map.nodes.keys())?;
        fullest.by_machine.then(|| error.replace(&known, MACHINE_IS_FULL))
    }

    /// Whether the memory of a machine is the limit, and not `maxmemory`. Then no script may exceed it.
    pub(crate) fn is_limited_by_machine(&self) -> bool {
        let fullest = self.inner.fullnesses.tightest(self.inner.map.get().nodes.keys());
        fullest.is_some_and(|fullest| fullest.by_machine)
    }

    fn tightest(&self, group: GroupId) -> Option<Fullness> {
        self.inner
            .fullnesses
            .tightest(self.inner.map.replicas(group).iter())
    }

    /// See [`Fullnesses::settle`].
    pub(crate) async fn settle(&self, linked: &[NodeId], me: NodeId, router: &Router) {
        self.inner.fullnesses.settle(linked, me, router).await;
    }

    fn one_in(&self) -> usize {
        usize::try_from(self.inner.settings.maxmemory_samples()).map_or(5, |n| n.clamp(1, 64))
    }

    /// Chooses the least used keys until they free enough memory, and returns how much they free.
    fn choose(&self, group: GroupId, shard: &Shard, need: Need) -> (Vec<(Bytes, u64)>, u64) {
        let policy = self.inner.settings.maxmemory_policy();
        let mut pools = self.inner.pools.lock();
        let pool = pools.entry(group).or_default();
        if pool.filled.elapsed() > POOL_LASTS {
            pool.keys.clear();
        }
        let (mut chosen, mut freed) = (BTreeMap::new(), 0);
        while need.wants_more(chosen.len(), freed) {
            let Some(next) = pool.keys.pop() else {
                let one_in = self.one_in();
                let average = shard.bytes() / (shard.keyspace().len() as u64).max(1);
                let left = (need.entry + need.before).saturating_sub(freed);
                let wanted = usize::try_from(left / average.max(1)).unwrap_or(EVICT_KEYS_MAX);
                let most = (wanted + 1).min(EVICT_KEYS_MAX) * one_in;
                let mut found = shard.candidates(&mut pool.walk, policy, most, (self.inner.clock)());
                // Keys that are already chosen are found again.
                found.retain(|one| !chosen.contains_key(&one.key));
                pool.fill(found, one_in);
                if pool.keys.is_empty() {
                    break;
                }
                continue;
            };
            freed += next.cost;
            chosen.insert(next.key, next.version);
        }
        if pool.is_low() {
            self.inner.low.notify_one();
        }
        (chosen.into_iter().collect(), freed)
    }

    /// Answers another node.
    pub(crate) fn answer(&self, group: Option<&Group>, request: MemoryRequest) -> PeerReply {
        match request {
            MemoryRequest::Full(node, report) => {
                self.inner.fullnesses.hear(node, report);
                PeerReply::Accesses(Vec::new())
            }
            MemoryRequest::Accesses(keys) => {
                let now = (self.inner.clock)();
                let accesses = group.and_then(|group| {
                    group.peek(|machine| machine.as_shard().map(|shard| shard.accesses(&keys, now)))
                });
                PeerReply::Accesses(accesses.unwrap_or_default())
            }
        }
    }

    /// What the current policy needs to know about keys.
    fn counted(&self) -> Counted {
        let settings = &self.inner.settings;
        let small = |n: u64| u32::try_from(n).unwrap_or(u32::MAX);
        if settings.maxmemory_policy().is_lfu() {
            Counted::Often {
                log_factor: small(settings.lfu_log_factor()),
                decay_minutes: small(settings.lfu_decay_time()),
            }
        } else {
            Counted::Last
        }
    }

    fn can_evict(&self, groups: &[Group]) -> bool {
        let policy = self.inner.settings.maxmemory_policy();
        let expires = |shard: &Shard| shard.keyspace().has_expiries();
        let has_such = |group: &Group| group.peek(|machine| machine.as_shard().is_some_and(expires));
        policy != Policy::NoEviction && (!policy.only_volatile() || groups.iter().any(has_such))
    }

    /// Called ten times a second. Reports this node's memory, and evicts if the limit is exceeded while nobody writes.
    pub(crate) fn tend(&self, groups: &[Group], linked: &[NodeId], me: NodeId, router: &Router) {
        let counted = self.counted();
        for group in groups {
            group.access(|access| access.count(counted, (self.inner.clock)()));
        }
        let can_evict = self.can_evict(groups);
        self.inner.guard.evicts(can_evict);
        self.inner.fullnesses.log(can_evict);
        let now = Instant::now();
        self.inner
            .linked
            .lock()
            .extend(linked.iter().map(|&node| (node, now)));
        self.inner.fullnesses.warn(linked, me, router);
        for group in groups.iter().filter(|group| group.is_leader()) {
            let Some(fullness) = self.tightest(group.id()) else {
                continue;
            };
            if fullness.is_near() && self.is_low(group.id()) {
                self.inner.low.notify_one();
            }
            if fullness.used > fullness.limit {
                self.shrink(group, fullness);
            }
        }
    }

    /// Evicts keys of a shard that is led here, without a request that needs the room.
    fn shrink(&self, group: &Group, fullness: Fullness) {
        let Some(acting) = self.inner.fullnesses.act() else {
            return;
        };
        let chosen = group.peek(|machine| {
            let shard = machine.as_shard()?;
            let need = Need {
                entry: 0,
                before: share(shard.bytes(), fullness),
            };
            Some(self.choose(group.id(), shard, need).0)
        });
        if let Some(chosen) = chosen.filter(|chosen| !chosen.is_empty()) {
            let group = group.clone();
            quorate_host::spawn(async move {
                if let Err(e) = group.propose(Request::anonymous(Body::Evict(chosen))).await {
                    tracing::debug!(group = %group.id(), "keys are not evicted yet: {e}");
                }
                drop(acting);
            });
        }
    }

    /// Runs the measurements of free memory, and keeps the pools of shards that are led here filled.
    pub(crate) async fn run(self, groups: Arc<Groups>, router: Router, me: NodeId) {
        quorate_host::spawn(self.inner.guard.clone().run());
        loop {
            self.inner.low.notified().await;
            let led = groups.all().into_iter().filter(Group::is_leader);
            for group in led {
                if self.is_low(group.id()) {
                    self.refill(&group, &router, me).await;
                }
            }
        }
    }

    fn is_low(&self, group: GroupId) -> bool {
        self.inner.pools.lock().get(&group).is_none_or(Pool::is_low)
    }

    async fn refill(&self, group: &Group, router: &Router, me: NodeId) {
        let policy = self.inner.settings.maxmemory_policy();
        let one_in = self.one_in();
        group.wait_until_free().await;
        let (id, now) = (group.id(), (self.inner.clock)());
        let found = group.peek(|machine| {
            let mut pools = self.inner.pools.lock();
            let walk = &mut pools.entry(id).or_default().walk;
            machine
                .as_shard()
                .map(|shard| shard.candidates(walk, policy, EVICT_POOL_KEYS * one_in, now))
        });
        let mut found = found.unwrap_or_default();
        if policy.is_lru() || policy.is_lfu() {
            let keys = found.iter().map(|candidate| candidate.key.clone()).collect();
            for accesses in self.ask_others(id, keys, router, me, TIMEOUT).await.into_values() {
                for (candidate, (idle, counter)) in found.iter_mut().zip(accesses) {
                    candidate.worth = candidate.worth.max(worth(policy, idle, counter));
                }
            }
        }
        let mut pools = self.inner.pools.lock();
        let pool = pools.entry(id).or_default();
        pool.fill(found, one_in);
        let rest = if pool.has_few() {
            POOR_REFILL_AFTER
        } else {
            REFILL_AFTER
        };
        pool.refill_from = Instant::now() + rest;
    }

    async fn ask_others(
        &self,
        group: GroupId,
        keys: Vec<Bytes>,
        router: &Router,
        me: NodeId,
        timeout: Duration,
    ) -> BTreeMap<NodeId, Vec<(u32, u8)>> {
        let request = &PeerRequest::Memory(MemoryRequest::Accesses(keys));
        let limit = Instant::now() + timeout;
        let others = self.inner.map.replicas(group).into_iter();
        let asked = others
            .filter(|node| *node != me)
            .map(|node| async move { (node, router.ask_member(node, group, request, limit).await) });
        let reply = join_all(asked).await.into_iter();
        let reply = reply.filter_map(|(node, reply)| match reply {
            Some(PeerReply::Accesses(accesses)) => Some((node, accesses)),
            _ => None,
        });
        reply.collect()
    }

    /// The shortest idle time in seconds and the largest counter among all replicas. A replica that doesn't answer may have
    /// used the key until it was last connected.
    pub(crate) async fn access_of(
        &self,
        group: GroupId,
        key: &Bytes,
        router: &Router,
        me: NodeId,
    ) -> (u32, u8) {
        let keys = vec![key.clone()];
        let mut reply = self
            .ask_others(group, keys.clone(), router, me, CLIENTS_TIMEOUT)
            .await;
        if let Some(local) = router.group(group)
            && let PeerReply::Accesses(mine) = self.answer(Some(&local), MemoryRequest::Accesses(keys))
        {
            reply.insert(me, mine);
        }
        let members = self.inner.map.replicas(group).into_iter();
        let all = members.map(|node| {
            let reply = reply.get(&node).and_then(|accesses| accesses.first());
            reply.copied().unwrap_or_else(|| {
                let idle = self.unlinked_for(node).as_secs();
                (u32::try_from(idle).unwrap_or(u32::MAX), 0)
            })
        });
        all.reduce(|a, b| (a.0.min(b.0), a.1.max(b.1))).unwrap_or((0, 0))
    }

    /// The time since another node was last linked, or since this one has started if it never was.
    pub(crate) fn unlinked_for(&self, node: NodeId) -> Duration {
        let linked = self.inner.linked.lock();
        linked.get(&node).unwrap_or(&self.inner.begun).elapsed()
    }
}

/// The worth of a key, from another replica's answer.
fn worth(policy: Policy, idle: u32, counter: u8) -> u64 {
    let recent = u64::from(u32::MAX - idle);
    if policy.is_lfu() {
        u64::from(counter) << 32 | recent
    } else {
        recent
    }
}

/// A shard's share of the excess, in proportion to its size.
fn share(bytes: u64, Fullness { used, limit, .. }: Fullness) -> u64 {
    let over = u128::from(used.saturating_sub(limit));
    u64::try_from((over * u128::from(bytes)).div_ceil(u128::from(used.max(1)))).unwrap_or(u64::MAX)
}

/// Memory that must be freed.
#[derive(Debug, Clone, Copy)]
struct Need {
    /// For the next log entry.
    entry: u64,
    /// Because the limit was already exceeded.
    before: u64,
}

impl Need {
    /// An entry's need is freed at once, so that the excess never grows. The excess itself is freed in small steps.
    fn wants_more(self, keys: usize, freed: u64) -> bool {
        let most = if freed < self.entry {
            EVICT_FOR_ENTRY_KEYS_MAX
        } else {
            EVICT_KEYS_MAX
        };
        freed < self.entry + self.before && keys < most
    }
}

impl Admission for Memory {
    fn before(&self, group: GroupId, machine: &Machine, requests: &[Request]) -> Vec<Body> {
        let (Some(fullness), Some(shard)) = (self.tightest(group), machine.as_shard()) else {
            return Vec::new();
        };
        let Fullness {
            used,
            limit,
            by_machine,
        } = fullness;
        if used + PLENTY <= limit {
            return Vec::new();
        }
        let growth: u64 = requests.iter().map(Request::growth).sum();
        if growth == 0 || used + growth <= limit {
            return Vec::new();
        }
        let need = Need {
            entry: growth.min(used + growth - limit),
            before: share(shard.bytes(), fullness),
        };
        let (chosen, freed, bound) = match self.inner.settings.maxmemory_policy() {
            Policy::NoEviction => (Vec::new(), 0, limit),
            _ => {
                let (chosen, freed) = self.choose(group, shard, need);
                (chosen, freed, limit + limit / SLACK)
            }
        };
        // One entry may be larger than the machine's free memory.
        let reached = if by_machine {
            (used + growth).saturating_sub(freed)
        } else {
            used
        };
        let full = freed < need.entry && reached > bound;
        let evict = Some(Body::Evict(chosen)).filter(|_| freed > 0);
        evict.into_iter().chain(full.then_some(Body::Full)).collect()
    }
}
