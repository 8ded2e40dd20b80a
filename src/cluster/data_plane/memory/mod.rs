//! The memory limit: eviction, refusals for want of memory, and the uses of keys.
//!
//! ```text
//!  leader (`admission`)   writes that fit are proposed, others wait. If no key may go, they are refused (Body::Full).
//!  node (`evictor`)       samples all its shards, and has the least useful keys removed (Body::Evict), a little ahead of the writes
//! ```
//!
//! The limit is `maxmemory` or the machine's memory (`guard`). A leader applies that of the fullest node of its shard (`fullness`). Each
//! replica knows only the reads that it has answered, so the evictor asks the others about its candidates (`uses`).

mod admission;
mod evictable;
mod evictor;
mod fullness;
mod guard;
mod room;
mod uses;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use self::admission::Waits;
use self::evictor::Evictor;
use self::fullness::Fullnesses;
use self::guard::Guard;
pub(crate) use self::guard::nodes_here;
use crate::rpc::known_map::KnownMap;
use crate::rpc::messages::PeerReply;
use crate::rpc::payloads::{Fullness, MemoryRequest};
use crate::rpc::router::Router;
use crate::settings::Settings;
use quorate_base::memory::Policy;
use quorate_base::{Error, ErrorKind, GroupId, NodeId};
use quorate_host::{Clock, LookAtMemory};
use quorate_machine::{Command, Shard};
use quorate_raft::{Group, Used};

/// The replicated error names `maxmemory` for any lack of memory. The gateway replaces it by this.
const MACHINE_IS_FULL: &str = "OOM command not allowed when the machine or container of a node is nearly out of memory. Delete keys, \
                               give it more memory, or set 'maxmemory-policy' to evict keys.";

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct Memory {
    inner: Arc<Inner>,
}

struct Inner {
    me: NodeId,
    settings: Settings,
    used: Used,
    clock: Clock,
    map: KnownMap,
    waits: Mutex<Waits>,
    /// See [`Memory::kept_free`].
    for_results: Mutex<Option<(u64, Instant)>>,
    /// Notified when keys may have to be evicted.
    wake: Notify,
    /// Notified when shards have keys to count.
    counting: Notify,
    /// The bytes that eviction could not free, as of the last [`Memory::tend`]. 0 under `noeviction`.
    protected: AtomicU64,
    fullnesses: Fullnesses,
    guard: Guard,
    /// When each other node was last connected. Later reads there are unknown.
    linked: Mutex<BTreeMap<NodeId, Instant>>,
    begun: Instant,
}

impl Memory {
    #[must_use]
    pub(crate) fn new(
        me: NodeId,
        settings: Settings,
        clock: Clock,
        map: KnownMap,
        look: LookAtMemory,
    ) -> Memory {
        let used = Used::default();
        let guard = Guard::new(look, used.clone());
        Memory {
            inner: Arc::new(Inner {
                me,
                fullnesses: Fullnesses::new(settings.clone(), used.clone(), guard.clone()),
                settings,
                used,
                clock,
                map,
                waits: Mutex::default(),
                for_results: Mutex::default(),
                wake: Notify::new(),
                counting: Notify::new(),
                protected: AtomicU64::new(0),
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

    /// The bytes that keys may take within the machine's memory. `None`: unknown.
    #[must_use]
    pub(crate) fn machine_bound(&self) -> Option<u64> {
        self.inner.guard.bound()
    }

    /// Memory of the machine or container. `None`: unknown.
    #[must_use]
    pub(crate) fn limit(&self) -> Option<u64> {
        self.inner.guard.limit()
    }

    /// The lower one of `maxmemory` and what the machine leaves for keys. `None`: there is neither.
    pub(crate) fn tightest_limit(&self) -> Option<Fullness> {
        self.inner.fullnesses.mine()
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
        if !matches!(
            ErrorKind::of(error),
            ErrorKind::OutOfMemory | ErrorKind::Discarded
        ) {
            return None;
        }
        let known = Error::OutOfMemory.to_string();
        let map = self.inner.map.get();
        let fullest = self.inner.fullnesses.tightest(map.nodes.keys())?;
        fullest.by_machine.then(|| error.replace(&known, MACHINE_IS_FULL))
    }

    /// Whether the memory of a machine is the limit, and not `maxmemory`. Then no script may exceed it.
    pub(crate) fn is_limited_by_machine(&self) -> bool {
        let fullest = self.inner.fullnesses.tightest(self.inner.map.get().nodes.keys());
        fullest.is_some_and(|fullest| fullest.by_machine)
    }

    /// See [`Fullnesses::settle`].
    pub(crate) async fn settle(&self, linked: &[NodeId], me: NodeId, router: &Router) {
        self.inner.fullnesses.settle(linked, me, router).await;
    }

    /// Answers another node.
    pub(crate) fn answer(&self, group: Option<&Group>, request: MemoryRequest) -> PeerReply {
        let uses = match request {
            MemoryRequest::Full(node, report) => {
                self.hear(node, report);
                Vec::new()
            }
            MemoryRequest::Accesses(keys) => self.uses_here(group, &keys, true),
            MemoryRequest::Uses(keys) => self.uses_here(group, &keys, false),
        };
        PeerReply::Accesses(uses.into_iter().map(|it| (it.idle, it.counter)).collect())
    }

    /// A node that has only shards of this one and the same `maxmemory` is never fuller. Its reports would only be out of date.
    fn hear(&self, node: NodeId, report: Fullness) {
        let is_same = !report.by_machine && report.limit == self.inner.settings.maxmemory();
        if is_same && self.has_shards_of(self.inner.me, node) {
            self.inner.fullnesses.forget_maxmemory(node);
        } else {
            self.inner.fullnesses.hear(node, report);
        }
    }

    /// Whether a node has a replica of each shard of another one.
    fn has_shards_of(&self, node: NodeId, other: NodeId) -> bool {
        let map = self.inner.map.get();
        let mut shards = map.groups_of(other).into_iter();
        shards.all(|group| !matches!(group, GroupId::Shard(_)) || map.replicas(group).contains(&node))
    }

    /// Called ten times a second. Follows the settings, and reports this node's memory.
    pub(crate) fn tend(&self, groups: &[Group], linked: &[NodeId], me: NodeId, router: &Router) {
        self.inner.used.count_adopted();
        let counted = self.counted();
        for group in groups {
            group.tend(|shard| shard.access().count(counted, (self.inner.clock)()));
            let deferred = |shard: &Shard| shard.tally().deferred.swap(0, Ordering::Relaxed);
            if let Some(bytes @ 1..) = group.peek(|machine| machine.as_shard().map(deferred)) {
                self.make_room_for(bytes);
            }
        }
        if self.count_some(groups) {
            self.inner.counting.notify_one();
        }
        let evictable = self.evictable(groups);
        let protected = match self.inner.settings.maxmemory_policy() {
            Policy::NoEviction => 0,
            _ => self.inner.used.get().saturating_sub(evictable),
        };
        self.inner.protected.store(protected, Ordering::Relaxed);
        let can_evict = evictable > 0;
        self.inner.guard.evicts(can_evict);
        self.inner.fullnesses.log(can_evict);
        let now = Instant::now();
        self.inner
            .linked
            .lock()
            .extend(linked.iter().map(|&node| (node, now)));
        self.inner.fullnesses.warn(linked, me, router);
        if can_evict
            && self
                .inner
                .fullnesses
                .mine()
                .is_some_and(|mine| mine.used > mine.limit)
        {
            self.inner.wake.notify_one();
        }
    }

    /// Measures free memory, reports reads and evicts keys, until the runtime ends.
    pub(crate) async fn run(self, router: Router) {
        quorate_host::spawn(self.inner.guard.clone().run());
        quorate_host::spawn(self.clone().report_reads(router.clone()));
        let counts = self.clone().finish_counts(router.clone());
        futures::join!(counts, Evictor::new(self, router).run());
    }

    /// The time since another node was last linked, or since this one has started if it never was.
    pub(crate) fn unlinked_for(&self, node: NodeId) -> Duration {
        let linked = self.inner.linked.lock();
        linked.get(&node).unwrap_or(&self.inner.begun).elapsed()
    }
}
