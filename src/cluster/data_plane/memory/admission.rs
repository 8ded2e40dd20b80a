//! Decides at a shard's leader whether writes are proposed, wait for eviction, or are refused.
//!
//! Without a policy that evicts, writes pass until a node is above its limit, as in Redis. With one, a write waits until it fits. It is
//! refused only if this node is above its limit and has no key that may go, or if eviction makes no progress for [`STALLED_AFTER`].

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::Memory;
use crate::rpc::payloads::Fullness;
use quorate_base::GroupId;
use quorate_base::limits::ENTRY_BYTES_MAX;
use quorate_base::memory::Policy;
use quorate_machine::{Eviction, Room};
use quorate_raft::Admission;
use quorate_txn::sequencer::Verdict;

/// With this much free memory, the size of an entry isn't computed.
const PLENTY: u64 = 8 * ENTRY_BYTES_MAX as u64;
/// Longer than an election, which a shard with keys to evict may need first.
const STALLED_AFTER: Duration = Duration::from_secs(2);
/// A proposer that waits asks every millisecond, unless it has an entry in flight. One that hasn't asked for this long waits no more.
const GIVEN_UP_AFTER: Duration = Duration::from_secs(1);

/// The shards whose writes wait for memory, and what the evictor has told them.
#[derive(Debug, Default)]
pub(super) struct Waits {
    shards: BTreeMap<GroupId, Wait>,
    /// When the evictor last saw that no key of this node may be evicted.
    pub found_nothing: Option<Instant>,
}

#[derive(Debug, Clone, Copy)]
struct Wait {
    /// When the first of the writes began to wait, and the memory in use then.
    began: (Instant, u64),
    /// The same for the last time that it has asked.
    asked: (Instant, u64),
    /// When the memory in use last fell.
    progress: Instant,
    /// The bytes that should be free on this node for the writes.
    wanted: u64,
}

/// What a decision depends on.
#[derive(Debug, Clone, Copy)]
struct Situation {
    mine: Option<Fullness>,
    /// The fullest other node of the shard.
    other: Option<Fullness>,
    /// The memory in use on this node, which falls and rises with that of the others.
    used: u64,
    shards: u64,
    now: Instant,
}

impl Fullness {
    /// The free memory that a write waits for. One that is larger than a quarter of `maxmemory` causes the rest of its evictions
    /// afterwards, so that it isn't refused. The memory of a machine can't be exceeded like that.
    pub(super) fn needed_for(self, growth: u64) -> u64 {
        if self.by_machine {
            growth
        } else {
            growth.min(self.limit / 4)
        }
    }

    fn fits(self, growth: u64) -> bool {
        self.used + self.needed_for(growth) <= self.limit
    }

    /// Whether writes are refused if no key can be evicted. One entry may be larger than the machine's free memory.
    fn refuses(self, growth: u64) -> bool {
        self.used + if self.by_machine { growth } else { 0 } > self.limit
    }
}

impl Waits {
    fn forget_given_up(&mut self, now: Instant) {
        self.shards.retain(|_, wait| now - wait.asked.0 < GIVEN_UP_AFTER);
    }

    /// The bytes that waiting writes need on this node.
    pub(super) fn wanted(&mut self) -> u64 {
        self.forget_given_up(Instant::now());
        self.shards.values().map(|wait| wait.wanted).sum()
    }

    /// For a policy that evicts. Other nodes don't know what is wanted here, so writes wait only while those are above their limits.
    fn judge(&mut self, group: GroupId, growths: &[u64], situation: Situation) -> Verdict {
        let Situation {
            mine,
            other,
            used,
            shards,
            now,
        } = situation;
        let total: u64 = growths.iter().sum();
        let sums = growths.iter().scan(0, |sum, growth| {
            *sum += growth;
            Some(*sum)
        });
        self.forget_given_up(now);
        let wait = self.shards.entry(group).or_insert(Wait {
            began: (now, used),
            asked: (now, used),
            progress: now,
            wanted: 0,
        });
        if used < wait.asked.1 {
            wait.progress = now;
        }
        (wait.asked, wait.wanted) = ((now, used), mine.map_or(0, |mine| mine.needed_for(total)));
        // While much is evicted because a limit was lowered, all shards together may write half as much.
        let earned = wait.began.1.saturating_sub(used) / (2 * shards);
        let other_is_full = other.is_some_and(|other| other.used > other.limit);
        let fits = |(at, sum): &(usize, u64)| {
            let has_room =
                mine.is_none_or(|mine| mine.fits(*sum) && (*at == 0 || mine.used + sum <= mine.limit));
            has_room && !other_is_full || *sum <= earned
        };
        let count = sums.enumerate().take_while(fits).count();
        let is_hopeless =
            self.found_nothing >= Some(wait.began.0) && mine.is_some_and(|mine| !mine.fits(growths[0]));
        if count == 0 && !is_hopeless && now - wait.progress < STALLED_AFTER {
            return Verdict::Admit(0);
        }
        let refuses = mine.is_some_and(|mine| mine.refuses(total)) || other_is_full;
        // A stall is remembered, so that further writes are refused at once.
        if count > 0 || is_hopeless || !refuses {
            self.shards.remove(&group);
        }
        match count {
            0 if refuses => Verdict::Refuse,
            0 => Verdict::Admit(growths.len()),
            _ => Verdict::Admit(count),
        }
    }
}

impl Admission for Memory {
    fn eviction(&self) -> Eviction {
        self.inner.settings.eviction()
    }

    fn room(&self, group: GroupId) -> Room {
        self.room_on(&self.inner.map.replicas(group))
    }

    fn has_plenty(&self, group: GroupId) -> bool {
        let tightest = self
            .inner
            .fullnesses
            .tightest(self.inner.map.replicas(group).iter());
        tightest.is_none_or(|it| it.used + PLENTY <= it.limit)
    }

    fn admit(&self, group: GroupId, growths: &[u64]) -> Verdict {
        let (inner, map) = (&self.inner, self.inner.map.get());
        let mine = inner.fullnesses.mine();
        let other = inner.fullnesses.tightest_other(map.replicas(group).iter());
        let total = growths.iter().sum();
        if inner.settings.maxmemory_policy() == Policy::NoEviction {
            let refuses = mine.into_iter().chain(other).any(|it| it.refuses(total));
            return if refuses {
                Verdict::Refuse
            } else {
                Verdict::Admit(growths.len())
            };
        }
        if mine.into_iter().chain(other).any(|it| it.is_low(total)) {
            inner.wake.notify_one();
        }
        let situation = Situation {
            mine,
            other,
            used: inner.used.get(),
            shards: inner.map.ring().shards().into(),
            now: Instant::now(),
        };
        inner.waits.lock().judge(group, growths, situation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARD: GroupId = GroupId::Shard(0);

    fn fullness(used: u64) -> Fullness {
        Fullness {
            used,
            limit: 1000,
            by_machine: false,
        }
    }

    /// Two shards on a node with a limit of 1000 bytes.
    fn situation(used: u64, now: Instant) -> Situation {
        Situation {
            mine: Some(fullness(used)),
            other: None,
            used,
            shards: 2,
            now,
        }
    }

    #[test]
    fn writes_are_admitted_as_far_as_they_fit_and_the_others_ask_for_room() {
        let (mut waits, now) = (Waits::default(), Instant::now());
        assert_eq!(
            waits.judge(SHARD, &[40, 40, 40], situation(900, now)),
            Verdict::Admit(2)
        );
        assert_eq!(
            waits.judge(SHARD, &[40, 5], situation(980, now)),
            Verdict::Admit(0)
        );
        assert_eq!(waits.wanted(), 45);
        assert_eq!(
            waits.judge(SHARD, &[40, 5], situation(950, now)),
            Verdict::Admit(2)
        );
        assert_eq!(waits.wanted(), 0);
        let large = waits.judge(SHARD, &[5000, 5000], situation(750, now));
        assert_eq!(large, Verdict::Admit(1), "it would never fit");
    }

    #[test]
    fn far_above_the_limit_writes_get_a_part_of_what_is_evicted() {
        let (mut waits, now) = (Waits::default(), Instant::now());
        assert_eq!(
            waits.judge(SHARD, &[10, 10], situation(9000, now)),
            Verdict::Admit(0)
        );
        assert_eq!(
            waits.judge(SHARD, &[10, 10], situation(8950, now)),
            Verdict::Admit(1)
        );
        assert_eq!(waits.judge(SHARD, &[10], situation(8950, now)), Verdict::Admit(0));
    }

    #[test]
    fn without_keys_to_evict_writes_are_refused_above_the_limit_only() {
        let now = Instant::now();
        for (used, verdict) in [(995, Verdict::Admit(1)), (1001, Verdict::Refuse)] {
            let mut waits = Waits {
                found_nothing: Some(now),
                ..Waits::default()
            };
            let later = now + Duration::from_millis(1);
            let first = waits.judge(SHARD, &[10], situation(used, later));
            assert_eq!(first, Verdict::Admit(0), "a key may have got an expiry since");
            waits.found_nothing = Some(later);
            assert_eq!(waits.judge(SHARD, &[10], situation(used, later)), verdict);
        }
    }

    #[test]
    fn if_another_node_stays_full_writes_are_refused_after_one_wait() {
        let (mut waits, now) = (Waits::default(), Instant::now());
        let mut judge = |used, now| {
            let other = Some(fullness(used));
            waits.judge(
                SHARD,
                &[10],
                Situation {
                    other,
                    ..situation(0, now)
                },
            )
        };
        for quarter in 0..4 {
            assert_eq!(judge(1001, now + STALLED_AFTER * quarter / 4), Verdict::Admit(0));
        }
        assert_eq!(judge(1001, now + STALLED_AFTER), Verdict::Refuse);
        assert_eq!(judge(1001, now + STALLED_AFTER), Verdict::Refuse);
        assert_eq!(judge(1000, now + STALLED_AFTER), Verdict::Admit(1));
    }
}
