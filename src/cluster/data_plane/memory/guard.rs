//! Limits keys by the memory of the machine or container. All replicas of a shard take equally much, so without this the
//! kernel would kill them all at about the same time.
//!
//! ```text
//!  free memory               above the reserve       below the reserve       below half of it
//!  keys may grow by          half of the excess      nothing                 nothing; keys are evicted if possible
//!  deleted data may return   yes                     yes                     no
//! ```
//!
//! Only free memory is measured, so this covers what `maxmemory` doesn't count: buffers, snapshots, the log, other
//! processes. The reserve covers what is allocated between two measurements, and what deletions need.
//!
//! The allocator keeps much of the memory of deleted keys and reuses it for new ones. So free memory may stay low after
//! keys are deleted, and still there is room for as many bytes as before. What the process has returned to the system
//! since then is subtracted.
//!
//! Copies of keys whose slots move may borrow half of the reserve. They soon replace the originals, so writes aren't refused for them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use quorate_base::limits::{MEMORY_RESERVE_BYTES_MAX, MEMORY_RESERVE_BYTES_MIN};
use quorate_host::{LookAtMemory, Room};
use quorate_raft::Used;

/// Time between measurements, and the shorter one while less than `NEAR_RESERVES` reserves are free.
const LOOK_EVERY: Duration = Duration::from_millis(250);
const LOOK_EVERY_NEAR: Duration = Duration::from_millis(25);
const NEAR_RESERVES: u64 = 4;

/// Requests can't exceed the bound by more than this and a 32nd of it. What does was loaded at the start.
const LOADED_BYTES_MIN: u64 = 4 << 20;

/// Nodes in this process (`quorate dev` runs several). They share the free memory.
static GUARDS: AtomicU64 = AtomicU64::new(0);

/// The number of nodes in this process.
#[must_use]
pub(crate) fn nodes_here() -> u64 {
    GUARDS.load(Ordering::Relaxed)
}

/// The part of a machine's memory that keys leave free.
fn reserve(limit: u64) -> u64 {
    let least = MEMORY_RESERVE_BYTES_MIN.min(limit / 3);
    (limit / 32).clamp(least, MEMORY_RESERVE_BYTES_MAX)
}

/// Measures free memory and derives the limit for the keys of a node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Guard {
    inner: Arc<Inner>,
}

struct Inner {
    look: LookAtMemory,
    used: Used,
    /// `u64::MAX`: unknown, so there is no limit.
    bound: AtomicU64,
    /// [`Guard::arrived`] at that measurement.
    arrived: AtomicI64,
    limit: AtomicU64,
    seen: Mutex<LastMeasurement>,
    is_full: AtomicBool,
    /// Whether the policy allows to evict any key.
    evicts: AtomicBool,
}

impl Drop for Inner {
    fn drop(&mut self) {
        GUARDS.fetch_sub(1, Ordering::Relaxed);
    }
}

/// State that is kept between measurements.
#[derive(Debug, Default)]
struct LastMeasurement {
    /// The largest size of all keys so far, with their copies, and the size of the process at that time.
    keys: u64,
    own: u64,
    full: Option<Full>,
    /// The log has a warning that is not followed by the all-clear yet.
    warned: bool,
}

/// Less than the reserve is free.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Full {
    /// The limit for the keys.
    bound: u64,
    /// The lowest free memory so far, at most half of the reserve.
    least: u64,
}

impl LastMeasurement {
    /// The limit for the keys of each node, which take `used` bytes now, and `copies` more while slots move.
    fn judge(&mut self, room: Room, (used, copies): (u64, u64), nodes: u64, evicts: bool) -> u64 {
        let (reserve, nodes) = (reserve(room.limit), nodes.max(1));
        if used + copies >= self.keys {
            (self.keys, self.own) = (used + copies, room.own);
        }
        let given_back = self.own.saturating_sub(room.own) / nodes;
        let kept = (self.keys - used - copies).saturating_sub(given_back);
        // Half, because a write takes more memory than the key: log entries, buffers, fragmentation.
        let half_above = |left: u64| room.free.saturating_sub(left) / 2 / nodes;
        let without_copies = half_above(reserve.saturating_sub(copies * nodes));
        let borrowed = kept.max(without_copies).min(half_above(reserve / 2));
        let bound = used + half_above(reserve).max(borrowed);
        // Hysteresis, or the state would change with every measurement.
        let enough = reserve + self.full.map_or(0, |_| reserve / 8);
        if room.free >= enough {
            self.full = None;
            return bound;
        }
        let now = Full {
            bound,
            least: reserve / 2,
        };
        let full = self.full.get_or_insert(now);
        if !evicts {
            *full = now;
        }
        // Keys that are loaded at the start are not evicted for that.
        if used > full.bound + full.bound / 32 + LOADED_BYTES_MIN {
            full.bound = used;
        }
        // Fragmentation grows while keys are evicted and written.
        if evicts && room.free < full.least {
            let lost = (full.least - room.free) / nodes;
            full.least = room.free;
            full.bound = full.bound.saturating_sub(lost);
        }
        full.bound
    }
}

impl Guard {
    #[must_use]
    pub(crate) fn new(look: LookAtMemory, used: Used) -> Guard {
        GUARDS.fetch_add(1, Ordering::Relaxed);
        let guard = Guard {
            inner: Arc::new(Inner {
                look,
                used,
                bound: AtomicU64::new(u64::MAX),
                arrived: AtomicI64::new(0),
                limit: AtomicU64::new(0),
                seen: Mutex::default(),
                is_full: AtomicBool::new(false),
                evicts: AtomicBool::new(false),
            }),
        };
        guard.look();
        guard
    }

    /// The limit for this node's keys. `None`: free memory is unknown.
    #[must_use]
    pub(crate) fn bound(&self) -> Option<u64> {
        let bound = Some(self.inner.bound.load(Ordering::Relaxed)).filter(|bound| *bound != u64::MAX)?;
        // A replica takes its memory while it is loaded, and then counts all at once. It must not seem to exceed the bound for that.
        let since = self.arrived() - self.inner.arrived.load(Ordering::Relaxed);
        Some(
            bound
                .saturating_add(since.max(0).cast_unsigned())
                .min(u64::MAX - 1),
        )
    }

    /// The bytes that have come by moves, without those that have left.
    fn arrived(&self) -> i64 {
        self.inner.used.get().cast_signed() - self.inner.used.written()
    }

    /// Sets whether the policy allows to evict any key.
    pub(crate) fn evicts(&self, evicts: bool) {
        self.inner.evicts.store(evicts, Ordering::Relaxed);
    }

    pub(super) fn can_evict(&self) -> bool {
        self.inner.evicts.load(Ordering::Relaxed)
    }

    /// Whether memory is short and the keys have reached their limit.
    #[must_use]
    pub(crate) fn refuses(&self) -> bool {
        self.inner.is_full.load(Ordering::Relaxed)
            && self.inner.used.get() >= self.inner.bound.load(Ordering::Relaxed)
    }

    /// Memory of the machine, or the lowest limit of its control groups. `None`: unknown.
    #[must_use]
    pub(crate) fn limit(&self) -> Option<u64> {
        Some(self.inner.limit.load(Ordering::Relaxed)).filter(|limit| *limit > 0)
    }

    /// Measures once. Returns the time until the next measurement.
    fn look(&self) -> Duration {
        let inner = &self.inner;
        let Some(room) = (inner.look)() else {
            inner.bound.store(u64::MAX, Ordering::Relaxed);
            return LOOK_EVERY;
        };
        let mut seen = inner.seen.lock();
        let (nodes, evicts) = (nodes_here(), self.can_evict());
        let arrived = self.arrived();
        let bound = seen.judge(room, (inner.used.get(), inner.used.copies()), nodes, evicts);
        let is_full = seen.full.is_some();
        // In messages between nodes, 0 means that there is no limit.
        inner.bound.store(bound.clamp(1, u64::MAX - 1), Ordering::Relaxed);
        inner.arrived.store(arrived, Ordering::Relaxed);
        inner.limit.store(room.limit, Ordering::Relaxed);
        inner.is_full.store(is_full, Ordering::Relaxed);
        let (free_mib, limit_mib) = (room.free >> 20, room.limit >> 20);
        if is_full && !seen.warned {
            seen.warned = true;
            tracing::warn!(
                free_mib,
                limit_mib,
                "memory is nearly full: writes are refused or evict keys, depending on maxmemory-policy"
            );
        } else if seen.warned && room.free >= 2 * reserve(room.limit) {
            seen.warned = false;
            tracing::info!(free_mib, limit_mib, "there is enough free memory again");
        }
        if room.free < reserve(room.limit) * NEAR_RESERVES {
            LOOK_EVERY_NEAR
        } else {
            LOOK_EVERY
        }
    }

    /// Measures until the runtime ends.
    pub(crate) async fn run(self) {
        loop {
            tokio::time::sleep(self.look()).await;
            return_free_memory();
        }
    }
}

/// mimalloc returns memory to the system a second after it was freed, but only when it frees a page. An idle node would keep that memory, so
/// this frees a block that has a page of its own. The block is never touched.
fn return_free_memory() {
    drop(std::hint::black_box(Vec::<u8>::with_capacity(1 << 20)));
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1 << 20;

    /// Looks at a container of 512 MiB, of which 128 are to stay free. In MiB.
    fn look(seen: &mut LastMeasurement, free: u64, own: u64, used: u64, evicts: bool) -> u64 {
        let room = Room {
            limit: 512 * MB,
            free: free * MB,
            own: own * MB,
        };
        seen.judge(room, (used * MB, 0), 1, evicts) / MB
    }

    #[test]
    fn keys_grow_until_the_reserve_is_reached_and_again_when_there_is_more() {
        let mut seen = LastMeasurement::default();
        assert_eq!(reserve(512 * MB), 128 * MB);
        let mut look = |free, used| look(&mut seen, free, 512 - free, used, false);
        assert_eq!(look(328, 100), 200, "half of what is above the reserve");
        assert_eq!(look(128, 200), 200);
        assert_eq!(look(120, 202), 202, "no more than there is");
        assert_eq!(look(10, 202), 202, "and no less: nothing goes");
        assert_eq!(look(228, 202), 252);
    }

    #[test]
    fn what_was_deleted_may_be_written_again_whether_the_process_shrinks_or_not() {
        // Just above the reserve, and below it.
        for free in [129, 120] {
            let mut seen = LastMeasurement::default();
            let mut look = |free, used| look(&mut seen, free, 512 - free, used, false);
            assert_eq!(look(free, 200), 200);
            assert_eq!(look(free, 180), 200, "the allocator has kept it");
            assert!(
                (125..140).contains(&look(free, 100)),
                "what is safe until the next look"
            );
            assert_eq!(look(free, 180), 200);
            assert_eq!(look(free + 10, 180), 190, "10 MiB were given back");
            assert_eq!(look(free + 100, 100), 100 + (free + 100 - 128) / 2);
            assert_eq!(look(60, 150), 150, "nothing is safe any more");
        }
    }

    #[test]
    fn where_keys_can_go_they_do_when_half_of_the_reserve_is_used() {
        let mut seen = LastMeasurement::default();
        let mut look = |free, used| look(&mut seen, free, 400, used, true);
        assert_eq!(look(127, 200), 200);
        assert_eq!(look(120, 150), 200, "what was deleted may be written again");
        assert_eq!(look(130, 200), 200, "it is not opened by a little");
        assert_eq!(look(54, 200), 190, "half of the reserve is to be free");
        assert_eq!(look(54, 150), 190);
        assert_eq!(look(50, 100), 186, "what was deleted counts once");
        assert_eq!(look(60, 300), 300, "they are loaded");
    }

    #[test]
    fn copies_of_moving_keys_borrow_from_the_reserve() {
        for evicts in [false, true] {
            let mut seen = LastMeasurement::default();
            let mut look = |free: u64, copies: u64| {
                let room = Room {
                    limit: 512 * MB,
                    free: free * MB,
                    own: (512 - free) * MB,
                };
                seen.judge(room, (200 * MB, copies * MB), 1, evicts) / MB
            };
            assert_eq!(look(132, 0), 202);
            assert_eq!(look(116, 16), 202, "as without the move");
            assert!(
                look(116, 0) >= 202,
                "the allocator has kept the originals' memory"
            );
            assert!(look(116, 16) >= 202, "the next move uses it");
            assert!(look(40, 92) <= 200, "half of the reserve is not lent");
        }
    }

    #[test]
    fn small_machines_keep_a_third_and_large_ones_half_a_gib() {
        for (limit, kept) in [(90, 30), (512, 128), (4096, 128), (8192, 256), (1 << 20, 512)] {
            assert_eq!(reserve(limit * MB), kept * MB, "of {limit} MiB");
        }
    }
}
