//! Evicts the least useful keys of a node, whichever shards they are in and whichever nodes lead those.
//!
//! ```text
//!  sample each shard ─▶ sort by worth ─▶ ask the other replicas about the first ones ─▶ Body::Evict to each leader ─▶ wait until it is applied here
//! ```
//!
//! Nothing is evicted before the limit is reached. From then on, as long as writes go on, a little memory is kept free, so that they seldom
//! wait. Several nodes may evict at the same time; then up to that much more goes for each.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::evictable::evictable_of;
use super::{Memory, uses};
use crate::rpc::messages::PeerRequest;
use crate::rpc::payloads::{Fullness, MemoryRequest};
use crate::rpc::router::Router;
use quorate_base::limits::{BATCH_BYTES_MAX, EVICT_SAMPLE_KEYS_MAX};
use quorate_base::memory::Policy;
use quorate_base::{GroupId, NodeId};
use quorate_host::random_u64;
use quorate_machine::{Amount, Body, Candidate, Eviction, Machine, Request, Walk};
use quorate_raft::Group;

/// The memory that is kept free: this part of the limit, but no more than so many bytes.
const HEADROOM_SHARE: u64 = 64;
const HEADROOM_BYTES_MAX: u64 = 8 << 20;
/// How long it is kept free after the last eviction.
const AHEAD_FOR: Duration = Duration::from_secs(1);
/// A sample has at least this many keys of the node, and of each shard.
const SAMPLE_KEYS_MIN: usize = 256;
const SHARD_SAMPLE_KEYS_MIN: usize = 16;
/// Longest wait for other replicas' answers about candidates, and for an eviction.
const ASK_TIMEOUT: Duration = Duration::from_millis(50);
const EVICT_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a node or a shard that has not answered is left out.
const LEFT_OUT_FOR: Duration = Duration::from_millis(500);
/// Time between two looks at the memory in use.
const LOOK: Duration = Duration::from_millis(1);
/// A follower may apply a write before the eviction that made room for it, since commits of idle shards reach it this much later.
const LAG: Duration = Duration::from_millis(20);

impl Fullness {
    fn headroom(self) -> u64 {
        (self.limit / HEADROOM_SHARE).min(HEADROOM_BYTES_MAX)
    }

    /// Whether less than half of the headroom is free after a write.
    pub(super) fn is_low(self, growth: u64) -> bool {
        self.used + growth + self.headroom() / 2 > self.limit
    }
}

/// A candidate with its shard.
struct Sampled {
    group: GroupId,
    candidate: Candidate,
    worth: u64,
    /// The other replicas were asked about it.
    is_known: bool,
}

pub(super) struct Evictor {
    memory: Memory,
    router: Router,
    walks: BTreeMap<GroupId, Walk>,
    /// Until when memory is kept free.
    ahead_until: Instant,
    /// Until when shards are not sampled, and nodes not asked.
    stuck: BTreeMap<GroupId, Instant>,
    silent: BTreeMap<NodeId, Instant>,
}

impl Evictor {
    pub(super) fn new(memory: Memory, router: Router) -> Evictor {
        Evictor {
            memory,
            router,
            walks: BTreeMap::new(),
            ahead_until: Instant::now(),
            stuck: BTreeMap::new(),
            silent: BTreeMap::new(),
        }
    }

    pub(super) async fn run(mut self) {
        loop {
            let woken = self.memory.inner.wake.notified();
            if Instant::now() < self.ahead_until && !self.is_watched_by_leaders() {
                timeout(LOOK, woken).await.ok();
            } else {
                woken.await;
            }
            if Instant::now() >= self.ahead_until {
                self.let_evictions_arrive().await;
            }
            while let Some(need) = self.need()
                && self.round(need).await
            {
                self.ahead_until = Instant::now() + AHEAD_FOR;
            }
        }
    }

    /// Whether each leader's own limit protects this node too, so that it needn't look after the writes that other nodes admit.
    fn is_watched_by_leaders(&self) -> bool {
        let (memory, inner) = (&self.memory, &self.memory.inner);
        inner.fullnesses.mine().is_none_or(|mine| !mine.by_machine)
            && inner
                .map
                .get()
                .nodes
                .keys()
                .all(|&node| memory.has_shards_of(node, inner.me))
    }

    /// Waits for [`LAG`], unless a write waits here.
    async fn let_evictions_arrive(&self) {
        let until = Instant::now() + LAG;
        while Instant::now() < until && self.need().is_some() && self.memory.inner.waits.lock().wanted() == 0
        {
            sleep(LOOK).await;
        }
    }

    /// The bytes to free now.
    fn need(&self) -> Option<u64> {
        let inner = &self.memory.inner;
        let wanted = inner.waits.lock().wanted();
        inner.fullnesses.own().find_map(|mut mine| {
            if mine.by_machine {
                mine.used += self.memory.kept_free();
            }
            self.need_of(mine, wanted)
        })
    }

    fn need_of(&self, mine: Fullness, wanted: u64) -> Option<u64> {
        let wanted = mine.needed_for(wanted);
        let is_due =
            mine.used + wanted > mine.limit || Instant::now() < self.ahead_until && mine.is_low(wanted);
        // Far above the limit, each node frees a part at a time, or together they would free too much.
        let most = wanted + mine.limit.max(mine.used) / HEADROOM_SHARE;
        is_due.then(|| {
            (mine.used + wanted + mine.headroom())
                .saturating_sub(mine.limit)
                .clamp(1, most.max(1))
        })
    }

    /// Evicts up to about `need` bytes. Returns whether any key was evicted.
    async fn round(&mut self, need: u64) -> bool {
        let (inner, now) = (std::sync::Arc::clone(&self.memory.inner), Instant::now());
        let Some(_acting) = inner.fullnesses.act() else {
            return false;
        };
        let mut groups = self.router.groups();
        groups.retain(|group| matches!(group.id(), GroupId::Shard(_)));
        if self.memory.evictable(&groups) == 0 {
            inner.waits.lock().found_nothing = Some(now);
            return false;
        }
        self.stuck.retain(|_, until| *until > now);
        self.silent.retain(|_, until| *until > now);
        self.walks
            .retain(|id, _| groups.iter().any(|group| group.id() == *id));
        groups.retain(|group| !self.stuck.contains_key(&group.id()));
        let eviction = inner.settings.eviction();
        let (policy, seed) = (eviction.policy(), random_u64());
        let (mut sample, most) = self.sample(&groups, need, &eviction, seed);
        let count = self.select(&mut sample, (need, most), policy, seed).await;
        let mut chosen: BTreeMap<GroupId, Vec<(Bytes, u64)>> = BTreeMap::new();
        for Sampled { group, candidate, .. } in sample.into_iter().take(count) {
            chosen
                .entry(group)
                .or_default()
                .push((candidate.key, candidate.version));
        }
        let router = &self.router;
        let evictions = chosen
            .into_iter()
            .map(|(group, keys)| async move { (group, evict(router, group, keys).await) });
        let results = join_all(evictions).await;
        let failed = results.iter().filter(|(_, is_done)| !is_done);
        self.stuck
            .extend(failed.map(|(group, _)| (*group, Instant::now() + LEFT_OUT_FOR)));
        if !self.is_watched_by_leaders() {
            inner.fullnesses.warn(&router.linked(), inner.me, router);
        }
        results.iter().any(|(_, is_done)| *is_done)
    }

    /// Samples each shard in proportion to its evictable keys. Also returns how many keys of the sample may be evicted.
    fn sample(
        &mut self,
        groups: &[Group],
        need: u64,
        eviction: &Eviction,
        seed: u64,
    ) -> (Vec<Sampled>, usize) {
        let inner = &self.memory.inner;
        let amounts: Vec<Amount> = groups.iter().map(|group| evictable_of(group, eviction)).collect();
        let all: Amount = amounts.iter().copied().sum();
        let keys = all.keys.max(1);
        let one_in = usize::try_from(inner.settings.maxmemory_samples()).map_or(5, |n| n.clamp(1, 64));
        let wanted = usize::try_from(need / (all.bytes / keys as u64).max(1)).unwrap_or(usize::MAX);
        let size = wanted
            .saturating_mul(one_in)
            .clamp(SAMPLE_KEYS_MIN, EVICT_SAMPLE_KEYS_MAX);
        let mut sample = Vec::new();
        for (group, amount) in groups.iter().zip(amounts) {
            let walk = self.walks.entry(group.id()).or_default();
            let most = (size * amount.keys).div_ceil(keys).max(SHARD_SAMPLE_KEYS_MIN);
            let found = group.peek(|machine| {
                Some(
                    machine
                        .as_shard()?
                        .candidates(walk, eviction, most, (inner.clock)()),
                )
            });
            sample.extend(found.into_iter().flatten().map(|candidate| Sampled {
                group: group.id(),
                worth: candidate.worth(eviction.policy(), seed),
                candidate,
                is_known: false,
            }));
        }
        let most = sample.len().div_ceil(one_in);
        (sample, most)
    }

    /// Moves the keys to evict to the front of the sample, and returns their number. Other replicas can only raise the worth of a key, so
    /// they are asked about few more keys than are evicted, unless these turn out to be in use.
    async fn select(
        &mut self,
        sample: &mut [Sampled],
        (need, most): (u64, usize),
        policy: Policy,
        seed: u64,
    ) -> usize {
        let mut factor = 1;
        loop {
            sample.sort_unstable_by_key(|one| (one.worth, !one.is_known));
            let (mut freed, mut names) = (0, 0);
            let is_needed = |one: &&Sampled| {
                let is_needed = freed < need && names < BATCH_BYTES_MAX;
                (freed, names) = (freed + one.candidate.cost, names + one.candidate.key.len());
                is_needed
            };
            let count = sample.iter().take(most).take_while(is_needed).count();
            if sample[..count].iter().all(|one| one.is_known) || !self.memory.counted().needs_reads() {
                return count;
            }
            let unknown = sample.iter_mut().filter(|one| !one.is_known);
            self.ask_others(unknown.take(factor * (count + count / 2)), policy, seed)
                .await;
            factor *= 4;
        }
    }

    async fn ask_others(&mut self, asked: impl Iterator<Item = &mut Sampled>, policy: Policy, seed: u64) {
        let mut by_shard: BTreeMap<GroupId, Vec<&mut Sampled>> = BTreeMap::new();
        for one in asked {
            by_shard.entry(one.group).or_default().push(one);
        }
        let (router, silent, inner) = (&self.router, &self.silent, &self.memory.inner);
        let asking = by_shard.into_iter().map(|(group, mut all)| async move {
            let mut nodes = inner.map.replicas(group);
            nodes.retain(|node| *node != inner.me && !silent.contains_key(node));
            let keys: Vec<Bytes> = all.iter().map(|one| one.candidate.key.clone()).collect();
            let replies = uses::ask(router, group, &nodes, MemoryRequest::Uses(keys), ASK_TIMEOUT).await;
            for (at, one) in all.iter_mut().enumerate() {
                let known = replies.values().filter_map(|uses| uses.get(at));
                one.candidate.used = known.fold(one.candidate.used, |all, more| all.merge(*more));
                (one.worth, one.is_known) = (one.candidate.worth(policy, seed), true);
            }
            nodes.retain(|node| !replies.contains_key(node));
            nodes
        });
        let silent = join_all(asking).await.into_iter().flatten();
        self.silent
            .extend(silent.map(|node| (node, Instant::now() + LEFT_OUT_FOR)));
    }
}

/// Has a shard's leader log an eviction, and waits until the replica here has applied it. Returns whether that has happened in time.
async fn evict(router: &Router, group: GroupId, keys: Vec<(Bytes, u64)>) -> bool {
    let deadline = Instant::now() + EVICT_TIMEOUT;
    let request = PeerRequest::Propose(Request::anonymous(Body::Evict(keys.clone())));
    if let Err(e) = router.ask(group, &request, deadline).await {
        tracing::debug!(%group, "keys are not evicted yet: {e:?}");
        return false;
    }
    // A key that was locked meanwhile stays, so any key that is gone or has changed shows that the entry is applied.
    let is_applied = |machine: &Machine| {
        let version = |key| Some(machine.as_shard()?.keyspace().get(key)?.version());
        keys.iter()
            .rev()
            .any(|(key, chosen)| version(key) != Some(*chosen))
    };
    while let Some(replica) = router.group(group)
        && !replica.peek(is_applied)
    {
        if Instant::now() >= deadline {
            return false;
        }
        sleep(LOOK).await;
    }
    true
}
