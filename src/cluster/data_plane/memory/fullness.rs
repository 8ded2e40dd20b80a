//! Memory in use on all nodes. All replicas of a shard take equally much, so its leader applies the tightest limit among
//! their nodes. Nodes that come near their limit report it to the others.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::{OwnedRwLockReadGuard, RwLock};
use tokio::time::{Instant, timeout};

use super::guard::Guard;
use crate::rpc::messages::PeerRequest;
use crate::rpc::payloads::{Fullness, MemoryRequest};
use crate::rpc::router::Router;
use crate::settings::Settings;
use quorate_base::NodeId;
use quorate_raft::Used;

/// How long a report of another node is valid.
const HEARD_LASTS: Duration = Duration::from_secs(1);
/// Longest time that a change of settings waits for evictions and reports that use the old ones.
const SETTLES_IN: Duration = Duration::from_millis(500);
/// A node reports when less than a tenth of its limit is free, or less than this.
const TELLS_FROM_BYTES: u64 = 1 << 20;
/// With less room than this on its machine, it reports at every few of its ten looks a second.
const SMALL_BYTES: u64 = 2 << 30;
const SMALL_EVERY: u32 = 5;

impl Fullness {
    pub fn is_near(&self) -> bool {
        let left = self.limit.saturating_sub(self.used);
        left <= (self.limit / 10).max(TELLS_FROM_BYTES)
    }

    fn share(&self) -> u128 {
        u128::from(self.used) * 1_000_000 / u128::from(self.limit.max(1))
    }
}

/// The last report of another node.
#[derive(Debug, Clone, Copy)]
struct PeerFullness {
    report: Fullness,
    at: Instant,
    /// [`Used::written`] of this node at that time. Its changes since then happened there as well.
    here: i64,
    /// What this node has freed since the report before, and the other one had not yet. A follower applies a deletion after its leader.
    lag: u64,
}

impl PeerFullness {
    fn new(report: Fullness, here: i64, before: Option<&PeerFullness>) -> PeerFullness {
        let lag = before
            .filter(|before| before.at.elapsed() < HEARD_LASTS)
            .map_or(0, |before| {
                let freed = (before.here - here).max(0).cast_unsigned();
                freed.saturating_sub(before.report.used.saturating_sub(report.used))
            });
        PeerFullness {
            report,
            at: Instant::now(),
            here,
            lag,
        }
    }

    fn by_now(&self, here: i64) -> Fullness {
        let used = self.report.used.saturating_add_signed(here - self.here);
        let used = used.saturating_sub(self.lag);
        Fullness { used, ..self.report }
    }
}

/// Held while something uses the current settings. A change of settings waits until it is dropped.
pub(crate) type BySettings = OwnedRwLockReadGuard<()>;

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct Fullnesses {
    settings: Settings,
    used: Used,
    guard: Guard,
    /// By node and [`Fullness::by_machine`].
    heard: Arc<Mutex<BTreeMap<(NodeId, bool), PeerFullness>>>,
    acting: Arc<RwLock<()>>,
    /// The log says that `maxmemory` is reached, and not yet that there is room again.
    told: Arc<AtomicBool>,
    looks: Arc<AtomicU32>,
}

/// What the log has to say about `maxmemory`: that it is reached (true), or that there is room again. Not at once, or it would say so with
/// each delete.
fn news(told: bool, used: u64, limit: u64) -> Option<bool> {
    if told {
        (used < limit - limit / 32).then_some(false)
    } else {
        (used >= limit).then_some(true)
    }
}

impl Fullnesses {
    #[must_use]
    pub(crate) fn new(settings: Settings, used: Used, guard: Guard) -> Fullnesses {
        Fullnesses {
            settings,
            used,
            guard,
            heard: Arc::default(),
            acting: Arc::default(),
            told: Arc::default(),
            looks: Arc::default(),
        }
    }

    /// The tighter of this node's limits: `maxmemory`, or the machine's memory.
    pub(crate) fn mine(&self) -> Option<Fullness> {
        self.own().max_by_key(Fullness::share)
    }

    pub(super) fn own(&self) -> impl Iterator<Item = Fullness> {
        let used = self.used.get();
        let maxmemory = Some(self.settings.maxmemory()).filter(|limit| *limit > 0);
        let limits = [
            maxmemory.map(|limit| (limit, false)),
            self.guard.bound().map(|limit| (limit, true)),
        ];
        let all = limits.into_iter().flatten();
        all.map(move |(limit, by_machine)| Fullness {
            used,
            limit,
            by_machine,
        })
    }

    /// The fullest of these nodes. `None`: there is no limit.
    pub(crate) fn tightest<'a>(&self, members: impl Iterator<Item = &'a NodeId>) -> Option<Fullness> {
        let all = self.tightest_other(members).into_iter().chain(self.mine());
        all.max_by_key(Fullness::share)
    }

    /// The fullest of these nodes, without this one. `None`: none has reported a limit.
    pub(crate) fn tightest_other<'a>(&self, members: impl Iterator<Item = &'a NodeId>) -> Option<Fullness> {
        self.of_others(members).into_iter().max_by_key(Fullness::share)
    }

    /// The limits that these nodes have reported.
    pub(super) fn of_others<'a>(&self, members: impl Iterator<Item = &'a NodeId>) -> Vec<Fullness> {
        let here = self.used.written();
        let heard = self.heard.lock();
        let others = members
            .flat_map(|&node| heard.range((node, false)..=(node, true)))
            .map(|(_, heard)| heard);
        let others = others.filter(|heard| heard.at.elapsed() < HEARD_LASTS && heard.report.limit > 0);
        others.map(|heard| heard.by_now(here)).collect()
    }

    /// Takes in a report of another node.
    pub(crate) fn hear(&self, node: NodeId, report: Fullness) {
        let mut all = self.heard.lock();
        let key = (node, report.by_machine);
        let heard = PeerFullness::new(report, self.used.written(), all.get(&key));
        all.insert(key, heard);
    }

    /// Drops the last report of another node about its `maxmemory`.
    pub(crate) fn forget_maxmemory(&self, node: NodeId) {
        self.heard.lock().remove(&(node, false));
    }

    /// Must be held by evictions and reports, which follow the settings. `None`: the settings are changing.
    pub(crate) fn act(&self) -> Option<BySettings> {
        Arc::clone(&self.acting).try_read_owned().ok()
    }

    async fn tell(reports: Vec<Fullness>, nodes: &[NodeId], me: NodeId, router: &Router) {
        let request = |report| PeerRequest::Memory(MemoryRequest::Full(me, report));
        let requests: Vec<_> = reports.into_iter().map(request).collect();
        let until = Instant::now() + HEARD_LASTS;
        let to_all = |request| router.ask_nodes(nodes.to_vec(), request, until);
        join_all(requests.iter().map(to_all).collect::<Vec<_>>()).await;
    }

    /// Logs when `maxmemory` has writes refused, and when that is over. `guard.rs` logs the same of the machine's memory.
    pub(crate) fn log(&self, can_evict: bool) {
        let limit = Some(self.settings.maxmemory()).filter(|limit| !can_evict && *limit > 0);
        let (used, limit) = (self.used.get(), limit.unwrap_or(u64::MAX));
        let Some(is_full) = news(self.told.load(Ordering::Relaxed), used, limit) else {
            return;
        };
        self.told.store(is_full, Ordering::Relaxed);
        let used_mib = used >> 20;
        if is_full {
            tracing::warn!(
                used_mib,
                "memory is full: maxmemory is reached, so writes that need more memory are refused"
            );
        } else {
            tracing::info!(used_mib, "writes that need memory are accepted again");
        }
    }

    /// Whether one result could fill this machine, and a report of that is due. Leaders on larger machines have to know.
    fn is_small(&self, mine: Fullness) -> bool {
        mine.by_machine
            && mine.limit.saturating_sub(mine.used) < SMALL_BYTES
            && self
                .looks
                .fetch_add(1, Ordering::Relaxed)
                .is_multiple_of(SMALL_EVERY)
    }

    /// Reports to these nodes if this one is nearly full. To be called often.
    pub(crate) fn warn(&self, nodes: &[NodeId], me: NodeId, router: &Router) {
        let due: Vec<_> = self
            .own()
            .filter(|own| own.is_near() || self.is_small(*own))
            .collect();
        if !due.is_empty()
            && let Some(acting) = self.act()
        {
            let (nodes, router) = (nodes.to_vec(), router.clone());
            quorate_host::spawn(async move {
                Self::tell(due, &nodes, me, &router).await;
                drop(acting);
            });
        }
    }

    /// Called after the settings of this node have changed. Returns when nothing that uses the old ones is running, and
    /// the other nodes know the new limit.
    pub(crate) async fn settle(&self, nodes: &[NodeId], me: NodeId, router: &Router) {
        // Reports to nodes that don't answer in time expire after `HEARD_LASTS`.
        let settled = timeout(SETTLES_IN, async {
            drop(self.acting.write().await);
            let mut reports: Vec<_> = self.own().collect();
            if reports.iter().all(|report| report.by_machine) {
                reports.push(Fullness {
                    used: 0,
                    limit: 0,
                    by_machine: false,
                });
            }
            Self::tell(reports, nodes, me, router).await;
        });
        if settled.await.is_err() {
            tracing::debug!("a node has not heard yet what the new settings come to");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_report_that_crosses_a_deletion_leaves_the_room_that_it_has_made() {
        let hear = |used, here, before: Option<PeerFullness>| {
            PeerFullness::new(
                Fullness {
                    used,
                    limit: 100,
                    by_machine: true,
                },
                here,
                before.as_ref(),
            )
        };
        let full = Some(hear(100, 50, None));
        let crossing = hear(100, 40, full);
        assert_eq!(crossing.by_now(40).used, 90);
        assert_eq!(hear(90, 40, full).by_now(40).used, 90, "it counts once");
        assert_eq!(
            hear(100, 40, Some(crossing)).by_now(40).used,
            100,
            "it was in a shard that the node lacks"
        );
    }

    #[test]
    fn the_log_says_once_that_memory_is_full_and_once_that_there_is_room() {
        let mut told = false;
        let mut said = Vec::new();
        for used in [90, 100, 99, 101, 98, 96, 95, 99, 100] {
            if let Some(news) = news(told, used, 100) {
                told = news;
                said.push((used, news));
            }
        }
        assert_eq!(said, [(100, true), (96, false), (100, true)]);
        assert_eq!(news(true, 100, u64::MAX), Some(false), "keys may be evicted now");
    }
}
