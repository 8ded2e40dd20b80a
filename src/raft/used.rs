//! Counts the bytes that a node's replicas hold, for the memory limit (`cluster/data_plane/memory/mod.rs`).
//!
//! Keys whose slots move count once, although a node with replicas of both shards has them twice for a while. Otherwise the split that
//! relieves a full cluster would first have writes refused, or keys evicted.
//!
//! ```text
//!  the shard that gives:  counts ──────────────────▶ Release
//!  the shard that gets:   has copies ──────────────▶ Adopt ─▶ counts, as soon as the release is applied here, too
//! ```
//!
//! `Release` is committed before `Adopt`. But they are in different logs, so a node may apply them in either order.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use quorate_machine::Machine;

/// How long one end of a move waits for the other. If that doesn't come, the node has no replica of the other shard.
const OTHER_END_WITHIN: Duration = Duration::from_secs(1);

/// What one replica contributes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Share {
    /// The bytes of the keys that it serves with those of its sessions, and of the keys that are arriving from another shard.
    served: i64,
    arriving: i64,
    /// The last moves that have brought slots to the shard, and taken some away.
    adopted: u64,
    released: u64,
}

impl Share {
    pub(crate) fn of(machine: &Machine) -> Share {
        let mut share = machine.as_shard().map_or_else(Share::default, |shard| {
            let (arriving, slots) = (shard.keyspace().arriving_bytes().cast_signed(), shard.slots());
            Share {
                served: shard.used_memory().cast_signed() - arriving,
                arriving,
                adopted: slots.adopted,
                released: slots.released.as_ref().map_or(0, |released| released.id),
            }
        });
        share.served += machine.session_figures().bytes.cast_signed();
        share
    }
}

/// Bytes of the keys and values in all replicas of a node. Clones share the counters.
#[derive(Debug, Clone, Default)]
pub struct Used(Arc<Counters>);

#[derive(Debug, Default)]
struct Counters {
    now: AtomicI64,
    peak: AtomicI64,
    copies: AtomicI64,
    written: AtomicI64,
    /// By id, the moves of which one end is applied here.
    half_applied: Mutex<BTreeMap<u64, HalfApplied>>,
}

#[derive(Debug)]
struct HalfApplied {
    since: Instant,
    /// What was adopted and doesn't count yet.
    uncounted: i64,
}

fn bytes(counter: &AtomicI64) -> u64 {
    // Negative if adopted keys are deleted before they count.
    counter.load(Ordering::Relaxed).max(0).cast_unsigned()
}

impl Used {
    /// What counts against the limit.
    #[must_use]
    pub fn get(&self) -> u64 {
        bytes(&self.0.now)
    }

    /// The largest value of [`Used::get`] since the node started.
    #[must_use]
    pub fn peak(&self) -> u64 {
        bytes(&self.0.peak)
    }

    /// What the copies of moving keys take in addition.
    #[must_use]
    pub fn copies(&self) -> u64 {
        bytes(&self.0.copies)
    }

    /// The sum of the changes that the other nodes with the same shards have, too. It leaves out what only changes the place of keys: moves
    /// of slots, installed snapshots and removed replicas.
    #[must_use]
    pub fn written(&self) -> i64 {
        self.0.written.load(Ordering::Relaxed)
    }

    /// Records what a log entry has changed in a replica.
    pub(crate) fn apply(&self, before: Share, now: Share) {
        if before == now {
            return;
        }
        let mut uncounted = 0;
        if now.released > before.released {
            uncounted += self.end_move(now.released, 0);
        }
        if now.adopted > before.adopted {
            uncounted += self.end_move(now.adopted, before.arriving);
        }
        let change = now.served - before.served;
        if (now.released, now.adopted) == (before.released, before.adopted) {
            self.0.written.fetch_add(change, Ordering::Relaxed);
        }
        // In one step, so that nobody sees the keys twice.
        self.add(change - uncounted, now.arriving - before.arriving + uncounted);
    }

    /// Records that a replica has installed a snapshot, or was removed.
    pub(crate) fn replace(&self, before: Share, now: Share) {
        self.add(now.served - before.served, now.arriving - before.arriving);
    }

    /// Notes one end of a move, which has adopted so many bytes. Returns the change of the bytes that don't count yet.
    fn end_move(&self, id: u64, adopted: i64) -> i64 {
        let mut half_applied = self.0.half_applied.lock();
        if let Some(first) = half_applied.remove(&id) {
            return -first.uncounted;
        }
        let (since, uncounted) = (Instant::now(), adopted);
        half_applied.insert(id, HalfApplied { since, uncounted });
        uncounted
    }

    /// Counts the keys that have come from shards without a replica here. To be called several times a second.
    pub fn count_adopted(&self) {
        self.0.half_applied.lock().retain(|_, first| {
            let waits = first.since.elapsed() < OTHER_END_WITHIN;
            if !waits {
                self.add(first.uncounted, -first.uncounted);
            }
            waits
        });
    }

    fn add(&self, counted: i64, copies: i64) {
        let all = self.0.now.fetch_add(counted, Ordering::Relaxed) + counted;
        self.0.peak.fetch_max(all, Ordering::Relaxed);
        if copies != 0 {
            self.0.copies.fetch_add(copies, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn share(served: i64, arriving: i64, adopted: u64, released: u64) -> Share {
        Share {
            served,
            arriving,
            adopted,
            released,
        }
    }

    /// The release and the adoption of move 7, which takes 30 of 100 bytes to an empty shard.
    fn ends() -> [(Share, Share); 2] {
        [
            (share(100, 0, 0, 0), share(70, 0, 0, 7)),
            (share(0, 30, 0, 0), share(30, 0, 7, 0)),
        ]
    }

    #[tokio::test(start_paused = true)]
    async fn moving_keys_count_once_whichever_end_is_applied_first() {
        let [release, adoption] = ends();
        for order in [[release, adoption], [adoption, release]] {
            let used = Used::default();
            used.apply(Share::default(), release.0);
            used.apply(Share::default(), adoption.0);
            assert_eq!((used.get(), used.copies()), (100, 30));
            for (before, now) in order {
                used.apply(before, now);
                used.count_adopted();
            }
            assert_eq!((used.get(), used.copies()), (100, 0));
            tokio::time::advance(OTHER_END_WITHIN).await;
            used.count_adopted();
            assert_eq!((used.get(), used.peak(), used.written()), (100, 100, 100));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn keys_from_elsewhere_count_but_are_not_taken_for_writes() {
        let ([release, adoption], used) = (ends(), Used::default());
        used.apply(Share::default(), adoption.0);
        used.apply(adoption.0, adoption.1);
        tokio::time::advance(OTHER_END_WITHIN).await;
        used.count_adopted();
        assert_eq!((used.get(), used.copies(), used.written()), (30, 0, 0));
        used.replace(Share::default(), release.1);
        assert_eq!((used.get(), used.written()), (100, 0));
        used.replace(adoption.1, Share::default());
        assert_eq!((used.get(), used.written()), (70, 0));
        assert!(used.0.half_applied.lock().is_empty());
    }
}
