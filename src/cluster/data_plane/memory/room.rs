//! Determines what the commands of one log entry, or of one transaction outside the log, may claim (`machine/overlay/room.rs`).

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use super::Memory;
use crate::rpc::payloads::Fullness;
use quorate_base::NodeId;
use quorate_base::limits::{BATCH_BYTES_MAX, MEMORY_RESERVE_BYTES_MIN};
use quorate_base::memory::Policy;
use quorate_machine::Room;

/// Shards have different leaders, which can't agree for each entry, so each gets a share of a machine's free memory. With more shares than
/// this, ordinary results would be refused on an empty machine.
const SHARES_MAX: u64 = 16;

/// At most this part of a cache is evicted for one result.
const EVICTED_SHARE: u64 = 2;
/// How long memory is kept free for a result. Its gateway tries again much sooner.
const KEPT_FREE_FOR: Duration = Duration::from_secs(1);

fn shares(shards: u64) -> u64 {
    shards.clamp(2, SHARES_MAX)
}

/// `protected` is what eviction can't free.
fn room(limits: impl IntoIterator<Item = Fullness>, evicts: bool, protected: u64, shards: u64) -> Room {
    let mut room = Room::UNLIMITED;
    for Fullness {
        used,
        limit,
        by_machine,
    } in limits
    {
        let left = limit.saturating_sub(used);
        let unprotected = limit.saturating_sub(protected).max(left);
        if by_machine {
            // The limit leaves half of the free memory for log entries and buffers, which results don't need. A cache that evicts is always at
            // its limit, so it takes a little of the reserve.
            let share = |left: u64| (left / shares(shards) * 2).max(MEMORY_RESERVE_BYTES_MIN / SHARES_MAX);
            let evicted = if evicts { unprotected / EVICTED_SHARE } else { 0 };
            room.hard = room.hard.min(share(left));
            room.later = room.later.min(share(left.max(evicted)));
        } else {
            // Eviction can free all but the new values, and may still be behind. Small transactions finish above the limit, as in Redis.
            let free = if evicts {
                unprotected.saturating_sub(used.saturating_sub(limit))
            } else {
                left
            };
            room.soft = room.soft.min(free.saturating_add(BATCH_BYTES_MAX as u64));
        }
    }
    room
}

impl Memory {
    /// Has keys evicted until a result of this size fits into the machine. It may still have been growing, so it gets twice that.
    pub(crate) fn make_room_for(&self, bytes: u64) {
        let inner = &self.inner;
        let free = bytes.saturating_mul(shares(inner.map.ring().shards().into()));
        let free = free
            .min(inner.guard.bound().unwrap_or(0) / EVICTED_SHARE)
            .max(self.kept_free());
        *inner.for_results.lock() = Some((free, Instant::now()));
        inner.wake.notify_one();
    }

    /// The bytes that should be free in this machine for results that wait.
    pub(super) fn kept_free(&self) -> u64 {
        let wanted = *self.inner.for_results.lock();
        wanted
            .filter(|(_, since)| since.elapsed() < KEPT_FREE_FOR)
            .map_or(0, |(bytes, _)| bytes)
    }

    /// What the copy of one move of slots may take on any node: half of a shard's share, since the sizes of slots are only estimates.
    pub(crate) fn room_for_copy(&self) -> u64 {
        let nodes: Vec<NodeId> = self.inner.map.get().nodes.keys().copied().collect();
        self.room_on(&nodes).hard / 2
    }

    /// The room on this node and on those others.
    pub(crate) fn room_on(&self, others: &[NodeId]) -> Room {
        let inner = &self.inner;
        let policy = inner.settings.maxmemory_policy();
        let evicts = policy != Policy::NoEviction && (!policy.only_volatile() || inner.guard.can_evict());
        let limits = inner
            .fullnesses
            .own()
            .chain(inner.fullnesses.of_others(others.iter()));
        room(
            limits,
            evicts,
            inner.protected.load(Ordering::Relaxed),
            inner.map.ring().shards().into(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mib(used: u64, limit: u64, by_machine: bool) -> Fullness {
        Fullness {
            used: used << 20,
            limit: limit << 20,
            by_machine,
        }
    }

    #[test]
    fn the_tightest_limit_of_each_kind_counts() {
        let limits = [mib(20, 32, false), mib(20, 4020, true), mib(20, 420, true)];
        assert_eq!(
            room(limits, false, 0, 4),
            Room {
                soft: 13 << 20,
                hard: 200 << 20,
                later: 200 << 20
            }
        );
        assert_eq!(
            room(limits, true, 0, 256),
            Room {
                soft: 33 << 20,
                hard: 50 << 20,
                later: 50 << 20
            }
        );
        assert_eq!(room([mib(90, 80, true)], true, 0, 1).hard, 8 << 20);
        assert_eq!(room([mib(60, 32, false)], true, 0, 4).soft, 5 << 20);
        assert_eq!(room([mib(400, 400, true)], true, 0, 4).later, 100 << 20);
        assert_eq!(room([mib(32, 32, false)], true, 30 << 20, 4).soft, 3 << 20);
        assert_eq!(room([], false, 0, 4), Room::UNLIMITED);
    }
}
