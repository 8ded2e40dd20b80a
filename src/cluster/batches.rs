//! Transactions that wait to run at this gateway, in lanes. Those that wait in a lane run together and are committed together
//! (`execute/batch.rs`), so many clients on the same keys cost hardly more than one.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use super::rpc::sent::Sent;
use super::scripts::Running;
use crate::base::{Reply, Result};
use crate::txn::{Execution, Outcome, Work};

/// Most transactions in one batch.
pub const JOBS_MAX: usize = 256;

/// Transactions that usually need the same shards, so that one that can't be reached holds up only those that need it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// All keys are on this shard.
    Shard(u16),
    /// The keys are on several shards.
    Several,
    /// Other nodes or plain writes change the same keys, which belong to this group.
    Contended(Bytes),
}

/// A transaction to run at this gateway.
pub struct Job {
    pub request: Execution,
    /// The keys that the commands name, and those that earlier runs have found.
    pub keys: Vec<Bytes>,
    /// `None` if there is no script among the commands.
    pub running: Option<Running>,
    /// For random numbers. It stays the same when the transaction runs again, so keys with random names do, too.
    pub seed: u64,
    pub deadline: Instant,
}

/// A transaction that waits, and where its outcome goes, with what was sent for it.
pub struct Queued {
    pub job: Job,
    pub answer: oneshot::Sender<(Result<Outcome>, Arc<[Sent]>)>,
}

/// A transaction without conditions that waits to be committed together with others (`execute/together.rs`).
pub struct Merged {
    pub work: BTreeMap<u16, Work>,
    /// See `WriteOptions` in `execute/mod.rs`.
    pub more: Duration,
    pub deadline: Instant,
    pub answer: Answer,
}

/// The lanes of a node.
#[derive(Default)]
pub struct Batches {
    /// A lane is here as long as its task runs.
    lanes: Mutex<BTreeMap<Lane, VecDeque<Queued>>>,
    /// Notified when a transaction enters any lane.
    entered: Notify,
    plain: Mutex<Plain>,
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
    /// Adds a transaction to a lane. Returns true if the caller has to start the lane's task.
    #[must_use]
    pub fn enter(&self, lane: Lane, job: Queued) -> bool {
        let mut lanes = self.lanes.lock();
        let is_new = !lanes.contains_key(&lane);
        lanes.entry(lane).or_default().push_back(job);
        self.entered.notify_waiters();
        is_new
    }

    /// Returns when a transaction waits in the lane.
    pub async fn any_in(&self, lane: &Lane) {
        loop {
            let entered = self.entered.notified();
            if self.lanes.lock().get(lane).is_some_and(|queue| !queue.is_empty()) {
                return;
            }
            entered.await;
        }
    }

    /// Takes the transactions for the lane's next batch. If there are none, the lane's task has to end.
    #[must_use]
    pub fn take(&self, lane: &Lane) -> Vec<Queued> {
        let mut lanes = self.lanes.lock();
        let Some(queue) = lanes.get_mut(lane) else {
            return Vec::new();
        };
        let count = queue.len().min(JOBS_MAX);
        let jobs: Vec<Queued> = queue.drain(..count).collect();
        if jobs.is_empty() {
            lanes.remove(lane);
        }
        jobs
    }

    /// Takes the transactions that have come since and that can still join a batch.
    #[must_use]
    pub fn take_more(&self, lane: &Lane, room: usize, can_join: impl Fn(&Job) -> bool) -> Vec<Queued> {
        let mut lanes = self.lanes.lock();
        let Some(queue) = lanes.get_mut(lane) else {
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
    pub fn begin_plain(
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
    pub fn end_plain(&self) -> Vec<Merged> {
        let mut plain = self.plain.lock();
        let count = plain.waiting.len().min(JOBS_MAX);
        let next: Vec<Merged> = plain.waiting.drain(..count).collect();
        if next.is_empty() {
            plain.under_way -= 1;
        }
        next
    }
}
