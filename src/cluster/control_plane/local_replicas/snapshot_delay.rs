//! Postpones snapshots while a node's logs grow fast:
//!
//! - While it is being filled with keys, as by a restore or an import. Each snapshot would be outdated at once, and would be no smaller
//!   than the log that it replaces. They would take half of the processors' time.
//! - Under heavy writes, until its logs together are as large as those of [`LOGS`] groups may always be. A node with one shard would
//!   otherwise write all its keys every two seconds.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use quorate_machine::Shard;
use quorate_raft::{DiskLevel, Group};

/// A node is being filled if its keys have grown by so many bytes within this time.
const GROWTH_BYTES_MIN: u64 = 16 << 20;
/// Writes are heavy if the logs have grown by so many bytes within that time.
const HEAVY_BYTES_MIN: u64 = 4 << 20;
const LOGS: u64 = 4;
const WINDOW: Duration = Duration::from_secs(2);

/// The bytes of all replicas of a node.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Sizes {
    /// The memory that keys take.
    keys: u64,
    /// Log since the last snapshots.
    log: u64,
}

impl Sizes {
    pub(crate) fn of(groups: &[Group]) -> Sizes {
        let keys = |group: &Group| group.peek(|machine| machine.as_shard().map_or(0, Shard::bytes));
        Sizes {
            keys: groups.iter().map(keys).sum(),
            log: groups.iter().map(Group::bytes_since_snapshot).sum(),
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Filling {
    /// The sizes of the last [`WINDOW`], oldest first.
    seen: VecDeque<(Instant, Sizes)>,
}

impl Filling {
    /// Records the current sizes, and returns whether snapshots should wait. Usually one is due after `log_bytes`.
    pub(crate) fn delays_snapshots(
        &mut self,
        at: Instant,
        now: Sizes,
        disk: DiskLevel,
        log_bytes: u64,
    ) -> bool {
        while self.seen.front().is_some_and(|(then, _)| at - *then > WINDOW) {
            self.seen.pop_front();
        }
        let before = self.seen.front().map_or(now, |(_, sizes)| *sizes);
        self.seen.push_back((at, now));
        let growth = now.keys.saturating_sub(before.keys);
        // Otherwise much of the log overwrites keys, and a snapshot would free space.
        let only_adds = now.log.saturating_sub(before.log) <= growth + growth / 4;
        // Groups share the journal's segments, so the log may stay until all of them have their snapshots.
        let has_room = disk.free >= disk.reserve + 2 * now.keys;
        // Step by step, since each snapshot lowers the sum.
        let logs = self.seen.iter().map(|(_, sizes)| sizes.log);
        let logged: u64 = logs
            .clone()
            .zip(logs.skip(1))
            .map(|(from, to)| to.saturating_sub(from))
            .sum();
        let is_early = logged >= HEAVY_BYTES_MIN && now.log < LOGS.saturating_mul(log_bytes);
        has_room && (is_early || growth >= GROWTH_BYTES_MIN && only_adds)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Whether snapshots wait after each second, in which keys and log grow by so many MiB.
    fn delays(free_mib: u64, seconds: &[(u64, u64)]) -> Vec<bool> {
        let disk = DiskLevel {
            free: free_mib * MIB,
            reserve: 100 * MIB,
            ..DiskLevel::default()
        };
        let (mut filling, mut at, mut sizes) = (Filling::default(), Instant::now(), Sizes::default());
        assert!(!filling.delays_snapshots(at, sizes, disk, 16 * MIB));
        let after = |(keys, log): &(u64, u64)| {
            at += Duration::from_secs(1);
            sizes.keys += keys * MIB;
            sizes.log += log * MIB;
            filling.delays_snapshots(at, sizes, disk, 16 * MIB)
        };
        seconds.iter().map(after).collect()
    }

    #[test]
    fn snapshots_wait_until_the_keys_stop_growing_fast() {
        let seconds = [(50, 30), (50, 30), (0, 0), (0, 0), (7, 5), (7, 5)];
        assert_eq!(delays(1000, &seconds), [true, true, true, false, false, false]);
    }

    #[test]
    fn snapshots_do_not_wait_if_much_of_the_log_overwrites_keys() {
        assert_eq!(delays(1000, &[(50, 100), (50, 100)]), [false, false]);
    }

    #[test]
    fn under_heavy_writes_snapshots_wait_until_the_logs_are_four_times_the_usual_size() {
        assert_eq!(delays(1000, &[(0, 20); 4]), [true, true, true, false]);
        assert_eq!(delays(1000, &[(0, 20), (0, 1), (0, 1)]), [true, true, false]);
        assert_eq!(delays(50, &[(0, 20)]), [false]);
    }

    #[test]
    fn snapshots_do_not_wait_unless_the_disk_has_room_for_all_of_them() {
        assert_eq!(delays(350, &[(50, 30); 3]), [true, true, false]);
    }
}
