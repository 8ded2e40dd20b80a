//! Measures where the time of requests goes, and remembers the steps that took long. A gateway asks for them after a slow command, so
//! replies needn't carry them.
//!
//! ```text
//!  arrival ─queue─▶ proposed ─disk─▶ on this node's disk ─peers─▶ on those of a majority ─run─▶ executed ─locks─▶ answered
//! ```

use std::borrow::Cow;
use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::syncs::Syncs;
use quorate_base::bounds::SLOW_STEPS_MAX;
use quorate_base::spent::micros;
use quorate_base::{GroupId, Spent, TxnId};
use quorate_machine::Response;
use quorate_txn::sequencer::Hold;

/// When a log entry was proposed and executed, and where the time in between went.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Timed {
    proposed: Instant,
    executed: Instant,
    spent: Spent,
}

impl Timed {
    /// Of an entry that is executed now. Its execution has begun at `began`, after that of `earlier`.
    pub(crate) fn executed(
        index: u64,
        proposed: Instant,
        syncs: &Syncs,
        began: Instant,
        earlier: Option<Timed>,
    ) -> Timed {
        let executed = Instant::now();
        // A majority may be faster than this node's own disk.
        let synced = syncs
            .when(index)
            .map_or(proposed, |at| at.min(began).max(proposed));
        let committed = earlier.map_or(Duration::ZERO, |earlier| earlier.overlap(synced, began));
        let peers = began.saturating_duration_since(synced).saturating_sub(committed);
        let spent = Spent {
            queue: micros(committed),
            disk: micros(synced.saturating_duration_since(proposed)),
            peers: micros(peers),
            locks: 0,
            run: micros(executed.saturating_duration_since(began)),
        };
        Timed {
            proposed,
            executed,
            spent,
        }
    }

    /// How long this entry was being executed between two moments. Others had to wait meanwhile.
    fn overlap(&self, from: Instant, to: Instant) -> Duration {
        let run = Duration::from_micros(u64::from(self.spent.run));
        let waited = self.executed.min(to).saturating_duration_since(from);
        waited.min(run)
    }

    /// The answer to a request of the entry that needed no lock.
    pub(crate) fn answer(self, response: Response) -> Applied {
        Applied {
            response,
            may_have_messages: false,
            holds: Vec::new(),
            proposed: self.proposed,
            spent: self.spent,
        }
    }

    /// The answer to a request that has waited for locks since the entry was executed.
    pub(crate) fn answer_parked(mut self, response: Response) -> Applied {
        self.spent.locks = micros(self.executed.elapsed());
        self.answer(response)
    }
}

/// The response to a write, and where the time went after its log entry was proposed.
#[derive(Debug)]
pub struct Applied {
    pub response: Response,
    /// Set by `outbox.rs`. If false, a vote has no messages to look up with [`Notices::of_vote`](quorate_machine::Notices::of_vote).
    pub may_have_messages: bool,
    /// What the request has waited for before it was proposed, and for how long.
    pub holds: Vec<(Hold, Duration)>,
    proposed: Instant,
    spent: Spent,
}

impl Applied {
    /// Where the time went since the request had arrived, apart from [`Applied::holds`].
    #[must_use]
    pub fn spent_since(&self, arrived: Instant) -> Spent {
        let held: Duration = self.holds.iter().map(|(_, took)| *took).sum();
        let waited = micros(self.proposed.saturating_duration_since(arrived + held));
        Spent {
            queue: self.spent.queue.saturating_add(waited),
            ..self.spent
        }
    }
}

/// A step of a request that took long.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlowStep {
    /// `None` for reads, which have no id.
    pub txn: Option<TxnId>,
    pub group: GroupId,
    /// What the request was for.
    pub name: Cow<'static, str>,
    pub spent: Spent,
    /// Milliseconds since its end, when a gateway asks for it.
    pub ago_ms: u64,
}

/// The newest slow steps of a node.
#[derive(Debug)]
pub struct SlowSteps {
    /// In microseconds.
    limit: AtomicU64,
    steps: Mutex<VecDeque<(Instant, SlowStep)>>,
}

impl Default for SlowSteps {
    fn default() -> SlowSteps {
        SlowSteps {
            limit: AtomicU64::new(u64::MAX),
            steps: Mutex::default(),
        }
    }
}

impl SlowSteps {
    /// Remembers steps that take at least so many microseconds from now on. `None`: none.
    pub fn remember_from(&self, limit: Option<u64>) {
        self.limit.store(limit.unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Remembers a step that has ended now, if it took long.
    pub fn note(&self, txn: Option<TxnId>, group: GroupId, name: &'static str, spent: Spent) {
        if spent.total() < self.limit.load(Ordering::Relaxed) {
            return;
        }
        let step = SlowStep {
            txn,
            group,
            name: name.into(),
            spent,
            ago_ms: 0,
        };
        let mut steps = self.steps.lock();
        if SLOW_STEPS_MAX.is_reached(steps.len()) {
            steps.pop_front();
        }
        steps.push_back((Instant::now(), step));
    }

    /// The steps of these transactions, and the reads of these groups that have ended `within` this time.
    #[must_use]
    pub fn find(&self, txns: &BTreeSet<TxnId>, reads: &BTreeSet<GroupId>, within: Duration) -> Vec<SlowStep> {
        let (steps, now) = (self.steps.lock(), Instant::now());
        let found = steps.iter().filter_map(|(ended, step)| {
            let ago = now - *ended;
            let wanted = match &step.txn {
                Some(txn) => txns.contains(txn),
                None => ago <= within && reads.contains(&step.group),
            };
            let ago_ms = u64::try_from(ago.as_millis()).unwrap_or(u64::MAX);
            wanted.then(|| SlowStep {
                ago_ms,
                ..step.clone()
            })
        });
        found.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId::Shard(1);

    fn ms(time: u64) -> Duration {
        Duration::from_millis(time)
    }

    #[tokio::test(start_paused = true)]
    async fn each_part_of_the_time_is_counted_once() {
        let (syncs, arrived) = (Syncs::default(), Instant::now());
        tokio::time::advance(ms(1)).await;
        let proposed = Instant::now();
        tokio::time::advance(ms(2)).await;
        syncs.note(7);
        tokio::time::advance(ms(4)).await;
        let began = Instant::now();
        tokio::time::advance(ms(8)).await;
        let timed = Timed::executed(7, proposed, &syncs, began, None);
        tokio::time::advance(ms(16)).await;
        let free = timed.answer(Response::Done).spent_since(arrived);
        assert_eq!(free.parts().map(|(_, micros)| micros / 1000), [1, 2, 4, 0, 8]);
        let parked = timed.answer_parked(Response::Done).spent_since(arrived);
        assert_eq!((parked.locks, parked.total()), (16_000, 31_000));
        // The next entry was committed while this one was being executed, before this node's disk had it.
        let next = Timed::executed(8, proposed, &Syncs::default(), began + ms(8), Some(timed));
        let waited = next.answer(Response::Done).spent_since(proposed);
        assert_eq!((waited.queue, waited.disk, waited.peers), (8_000, 0, 6_000));
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_newest_slow_steps_are_remembered() {
        let slow = SlowSteps::default();
        let txn = |seq| TxnId { session: 1, seq };
        let spent = |disk| Spent {
            disk,
            ..Spent::default()
        };
        slow.note(Some(txn(0)), GROUP, "run", spent(u32::MAX));
        slow.remember_from(Some(5));
        slow.note(Some(txn(1)), GROUP, "run", spent(4));
        slow.note(Some(txn(2)), GROUP, "run", spent(5));
        slow.note(None, GROUP, "read", spent(5));
        tokio::time::advance(ms(3)).await;
        let all: BTreeSet<TxnId> = (0..9).map(txn).collect();
        let groups = BTreeSet::from([GROUP]);
        let found = slow.find(&all, &groups, ms(3));
        let ids: Vec<_> = found.iter().map(|step| (step.txn, step.ago_ms)).collect();
        assert_eq!(ids, [(Some(txn(2)), 3), (None, 3)]);
        assert_eq!(slow.find(&all, &groups, ms(2)).len(), 1, "the read was earlier");
        for _ in 0..SLOW_STEPS_MAX.get() {
            slow.note(None, GROUP, "read", spent(5));
        }
        assert_eq!(slow.find(&all, &BTreeSet::new(), ms(9)), []);
    }
}
