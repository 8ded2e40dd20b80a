//! Chooses the [`SharedTime`] of each attempt of a transaction. `machine/shard/shared_time.rs` says what the shards do with it.

use super::coordinator::Txn;
use super::now::Now;
use quorate_base::limits::TIMED_EARLY_MS;
use quorate_base::{Millis, Mutant, mutant};
use quorate_machine::{SharedTime, Validity};

/// How far ahead the second attempt's time is. That doubles with each further one, until the prepares reach all leaders in time.
const FIRST_LEAD_MS: Millis = 4;

/// The time of a transaction's shards, as its coordinator estimates it. It counts from what the gateway or the shards have told, since the
/// coordinator's own clock may be wrong.
#[derive(Debug, Clone, Copy)]
pub(super) struct ShardClock {
    /// The shards had this time at the steady time `at`.
    time: Millis,
    at: Millis,
    /// 0 until an attempt has failed for want of a common moment.
    lead: Millis,
}

impl ShardClock {
    /// `None` if the transaction has no shared time.
    pub(super) fn of(txn: &Txn, now: Now) -> Option<ShardClock> {
        Some(ShardClock {
            time: txn.parts.first()?.terms.options.shared_time()?.time,
            at: now.steady,
            lead: 0,
        })
    }

    /// For an attempt that begins now.
    pub(super) fn shared_time(self, now: Now) -> SharedTime {
        SharedTime {
            time: self.time + now.steady.saturating_sub(self.at) + self.lead,
            is_awaited: self.lead > 0 && !mutant::is(Mutant::SharedTimeUnawaited),
        }
    }

    /// Notes that the votes had no moment in common. The latest of their shards had the time `common.from`.
    pub(super) fn note_miss(&mut self, common: Validity, now: Now) {
        *self = ShardClock {
            time: common.from,
            at: now.steady,
            lead: (2 * self.lead).clamp(FIRST_LEAD_MS, TIMED_EARLY_MS),
        };
    }
}
