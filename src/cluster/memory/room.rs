//! Determines what the commands of one log entry, or of one transaction at the gateway, may claim (`machine/overlay/room.rs`).

use super::Memory;
use crate::rpc::payloads::Fullness;
use quorate_base::NodeId;
use quorate_base::limits::{BATCH_BYTES_MAX, MEMORY_RESERVE_BYTES_MIN};
use quorate_base::memory::Policy;
use quorate_machine::Room;

/// Shards have different leaders, which can't agree for each entry, so each gets a share of a machine's free memory. With more shares than
/// this, ordinary results would be refused on an empty machine.
const SHARES_MAX: u64 = 16;

fn room(limits: impl IntoIterator<Item = Fullness>, evicts: bool, shards: u64) -> Room {
    let mut room = Room::UNLIMITED;
    for Fullness {
        used,
        limit,
        by_machine,
    } in limits
    {
        let left = limit.saturating_sub(used);
        if by_machine {
            // The limit leaves half of the free memory for log entries and buffers, which results don't need. A cache that evicts is always at
            // its limit, so it takes a little of the reserve.
            let share = left / shards.clamp(2, SHARES_MAX) * 2;
            room.hard = room.hard.min(share.max(MEMORY_RESERVE_BYTES_MIN / SHARES_MAX));
        } else {
            // Eviction can free all but the new values, and may still be behind. Small transactions finish above the limit, as in Redis.
            let free = if evicts {
                limit.saturating_sub(used.saturating_sub(limit))
            } else {
                left
            };
            room.soft = room.soft.min(free.saturating_add(BATCH_BYTES_MAX as u64));
        }
    }
    room
}

impl Memory {
    /// The room on this node and on those others.
    pub(crate) fn room_on(&self, others: &[NodeId]) -> Room {
        let inner = &self.inner;
        let evicts = inner.settings.maxmemory_policy() != Policy::NoEviction;
        let limits = inner
            .fullnesses
            .own()
            .chain(inner.fullnesses.of_others(others.iter()));
        room(limits, evicts, inner.map.ring().shards().into())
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
            room(limits, false, 4),
            Room {
                soft: 13 << 20,
                hard: 200 << 20
            }
        );
        assert_eq!(
            room(limits, true, 256),
            Room {
                soft: 33 << 20,
                hard: 50 << 20
            }
        );
        assert_eq!(room([mib(90, 80, true)], true, 1).hard, 8 << 20);
        assert_eq!(room([mib(60, 32, false)], true, 4).soft, 5 << 20);
        assert_eq!(room([], false, 4), Room::UNLIMITED);
    }
}
