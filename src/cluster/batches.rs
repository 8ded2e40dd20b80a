//! Transactions that wait to run at this gateway, in lanes. Those that wait in a lane run together and are committed together
//! (`execute/batch.rs`), so many clients on the same keys cost hardly more than one.
//!
//! A lane has a task for each of its batches that are under way. Batches on one shard overlap if they have no key in common, so that a
//! transaction needn't wait for the commit of the batch before.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use super::profiles::ScriptProfile;
use super::rpc::sent::Sent;
use super::scripts::Running;
use quorate_base::{Reply, Result};
use quorate_txn::{Execution, Outcome, Work};

/// Most transactions in one batch.
pub(crate) const JOBS_MAX: usize = 256;
/// Most batches of a gateway that are under way on one shard.
const OVERLAP_MAX: usize = 8;

/// Transactions that usually need the same shards, so that one that can't be reached holds up only those that need it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lane {
    /// All keys are on this shard.
    Shard(u16),
    /// The keys are on several shards.
    Several,
    /// Other nodes or plain writes change the same keys, which belong to this group.
    Contended(Bytes),
    /// As `Contended`, for transactions that can run at the group's home (`execute/home/`).
    Leaving(Bytes),
}

impl Lane {
    /// Most batches that are under way at the same time.
    fn width(&self) -> usize {
        match self {
            Lane::Shard(_) => OVERLAP_MAX,
            Lane::Several | Lane::Contended(_) | Lane::Leaving(_) => 1,
        }
    }

    /// Whether batches that are under way at the same time must have different keys.
    fn keeps_keys_apart(&self) -> bool {
        matches!(self, Lane::Shard(_))
    }
}

/// A transaction to run at this gateway.
pub(crate) struct Job {
    pub request: Execution,
    /// The keys that the commands name, and those that earlier runs have found.
    pub keys: Vec<Bytes>,
    /// `None` if there is no script among the commands.
    pub running: Option<Running>,
    /// For random numbers. It stays the same when the transaction runs again, so keys with random names do, too.
    pub seed: u64,
    /// What to expect of the commands.
    pub profile: ScriptProfile,
    pub deadline: Instant,
}

/// A transaction that waits, and where its outcome goes, with what was sent for it.
pub(crate) struct Queued {
    pub job: Job,
    pub answer: oneshot::Sender<(Result<Outcome>, Arc<[Sent]>)>,
}

/// A transaction without conditions that waits to be committed together with others (`execute/together.rs`).
pub(crate) struct Merged {
    pub work: BTreeMap<u16, Work>,
    /// See `WriteOptions` in `execute/mod.rs`.
    pub more: Duration,
    pub deadline: Instant,
    pub answer: Answer,
}

/// The lanes of a node.
#[derive(Default)]
pub(crate) struct Batches {
    /// A lane is here as long as it has a task.
    lanes: Mutex<BTreeMap<Lane, Traffic>>,
    /// Notified when a transaction enters any lane.
    entered: Notify,
    plain: Mutex<Plain>,
}

/// What a lane has.
#[derive(Default)]
struct Traffic {
    waiting: VecDeque<Queued>,
    tasks: usize,
    /// How many of the tasks have a batch. The others are about to take one.
    batches: usize,
    /// The keys that these batches name, if the lane keeps keys apart.
    busy: BTreeSet<Bytes>,
}

impl Traffic {
    /// Whether a transaction may begin beside the batches under way.
    fn is_free_for(&self, job: &Job) -> bool {
        self.busy.is_empty() || !job.profile.finds_keys && !job.keys.iter().any(|key| self.busy.contains(key))
    }

    /// Takes the transactions that may begin. None overtakes one that waits for several keys, which might never be free together.
    fn take_free(&mut self) -> Vec<Queued> {
        let (mut free, mut passed) = (Vec::new(), Vec::new());
        while free.len() < JOBS_MAX
            && let Some(next) = self.waiting.pop_front()
        {
            if self.is_free_for(&next.job) {
                free.push(next);
                continue;
            }
            let is_last = next.job.profile.finds_keys || next.job.keys.len() > 1 || passed.len() >= JOBS_MAX;
            passed.push(next);
            if is_last {
                break;
            }
        }
        passed
            .into_iter()
            .rev()
            .for_each(|queued| self.waiting.push_front(queued));
        free
    }
}

/// A batch's place in its lane, which [`Batches::leave`] frees.
#[must_use]
pub(crate) struct Taken {
    keys: Vec<Bytes>,
}

/// Transactions without conditions.
#[derive(Default)]
struct Plain {
    under_way: usize,
    waiting: VecDeque<Merged>,
}

/// Transactions without conditions that are under way at the same time. Further ones are committed together.
const PLAIN_MAX: usize = 4;

/// The replies by shard, and what was sent for them; `None` if the transaction has to be committed alone.
type Committed = Option<(Result<BTreeMap<u16, Vec<Reply>>>, Arc<[Sent]>)>;
type Answer = oneshot::Sender<Committed>;

impl Batches {
    /// Adds a transaction to a lane. Returns true if the caller has to start a task for the lane.
    #[must_use]
    pub(crate) fn enter(&self, lane: &Lane, queued: Queued) -> bool {
        let mut lanes = self.lanes.lock();
        let traffic = lanes.entry(lane.clone()).or_default();
        let has_room = traffic.tasks == traffic.batches && traffic.tasks < lane.width();
        let needs_task = has_room && traffic.is_free_for(&queued.job);
        traffic.tasks += usize::from(needs_task);
        traffic.waiting.push_back(queued);
        self.entered.notify_waiters();
        needs_task
    }

    /// Returns when a transaction waits in the lane.
    pub(crate) async fn any_in(&self, lane: &Lane) {
        loop {
            let entered = self.entered.notified();
            if self
                .lanes
                .lock()
                .get(lane)
                .is_some_and(|traffic| !traffic.waiting.is_empty())
            {
                return;
            }
            entered.await;
        }
    }

    /// Takes the transactions for a task's next batch. If there are none, the task has to end: those that still wait are taken by a task
    /// that has a batch now.
    #[must_use]
    pub(crate) fn take(&self, lane: &Lane) -> Option<(Vec<Queued>, Taken)> {
        let mut lanes = self.lanes.lock();
        let traffic = lanes.get_mut(lane)?;
        let batch = traffic.take_free();
        if batch.is_empty() {
            traffic.tasks -= 1;
            if traffic.tasks == 0 {
                lanes.remove(lane);
            }
            return None;
        }
        let mut keys = Vec::new();
        if lane.keeps_keys_apart() {
            let named = batch.iter().flat_map(|queued| &queued.job.keys);
            keys.extend(named.filter(|&key| traffic.busy.insert(key.clone())).cloned());
        }
        traffic.batches += 1;
        Some((batch, Taken { keys }))
    }

    /// Lets other batches have the keys of this one. Its task has to call [`Batches::take`] next.
    pub(crate) fn leave(&self, lane: &Lane, taken: Taken) {
        if let Some(traffic) = self.lanes.lock().get_mut(lane) {
            traffic.batches -= 1;
            for key in taken.keys {
                traffic.busy.remove(&key);
            }
        }
    }

    /// Takes the transactions that have come since and that can still join a batch.
    #[must_use]
    pub(crate) fn take_more(&self, lane: &Lane, room: usize, can_join: impl Fn(&Job) -> bool) -> Vec<Queued> {
        let mut lanes = self.lanes.lock();
        let Some(Traffic { waiting: queue, .. }) = lanes.get_mut(lane) else {
            return Vec::new();
        };
        let mut joined = Vec::new();
        for _ in 0..queue.len() {
            match queue.pop_front() {
                Some(queued) if joined.len() < room && can_join(&queued.job) => joined.push(queued),
                other => queue.extend(other),
            }
        }
        joined
    }

    /// Counts a transaction without conditions as under way, and returns `None`. If there are many, it has to wait instead.
    pub(crate) fn begin_plain(
        &self,
        waiting: impl FnOnce(Answer) -> Merged,
    ) -> Option<oneshot::Receiver<Committed>> {
        let mut plain = self.plain.lock();
        if plain.under_way < PLAIN_MAX {
            plain.under_way += 1;
            return None;
        }
        let (answer, answered) = oneshot::channel();
        plain.waiting.push_back(waiting(answer));
        Some(answered)
    }

    /// Must be called when such a transaction has ended. Returns those that take its place, as one.
    #[must_use]
    pub(crate) fn end_plain(&self) -> Vec<Merged> {
        let mut plain = self.plain.lock();
        let count = plain.waiting.len().min(JOBS_MAX);
        let next: Vec<Merged> = plain.waiting.drain(..count).collect();
        if next.is_empty() {
            plain.under_way -= 1;
        }
        next
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LANE: Lane = Lane::Shard(0);

    /// Enters a transaction on these keys. One with `?` among them finds further ones.
    fn enter(batches: &Batches, keys: &'static str) -> bool {
        let job = Job {
            request: Execution::default(),
            keys: keys.split(' ').map(Bytes::from).collect(),
            running: None,
            seed: 0,
            profile: ScriptProfile {
                finds_keys: keys.contains('?'),
                ..ScriptProfile::default()
            },
            deadline: Instant::now(),
        };
        let (answer, _) = oneshot::channel();
        batches.enter(&LANE, Queued { job, answer })
    }

    fn take(batches: &Batches, expected: &[&str]) -> Taken {
        let (batch, taken) = batches.take(&LANE).expect("a batch");
        let keys: Vec<Vec<u8>> = batch.iter().map(|queued| queued.job.keys.join(&b' ')).collect();
        assert_eq!(
            keys,
            expected.iter().map(|keys| keys.as_bytes()).collect::<Vec<_>>()
        );
        taken
    }

    #[test]
    fn batches_overlap_only_if_they_have_no_key_in_common() {
        let batches = Batches::default();
        assert!(
            enter(&batches, "a") && !enter(&batches, "a"),
            "one task takes both"
        );
        let first = take(&batches, &["a", "a"]);
        assert!(!enter(&batches, "a") && enter(&batches, "b"));
        let second = take(&batches, &["b"]);
        batches.leave(&LANE, second);
        assert!(batches.take(&LANE).is_none(), "the key is still busy");
        batches.leave(&LANE, first);
        batches.leave(&LANE, take(&batches, &["a"]));
        assert!(batches.take(&LANE).is_none() && batches.lanes.lock().is_empty());
    }

    #[test]
    fn a_transaction_that_waits_for_several_keys_is_not_overtaken() {
        for waits in ["a b", "?"] {
            let batches = Batches::default();
            assert!(enter(&batches, "a"));
            let first = take(&batches, &["a"]);
            assert!(!enter(&batches, waits) && enter(&batches, "b"));
            assert!(batches.take(&LANE).is_none());
            batches.leave(&LANE, first);
            batches.leave(&LANE, take(&batches, &[waits, "b"]));
        }
    }
}
