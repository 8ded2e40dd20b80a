//! Decides which jobs of a node run together and when ([`Scheduler`]), what their commit consists of ([`Commit`]), and what becomes of each
//! job afterwards ([`Job::after`]). `cluster/data_plane/executor/` does the I/O.
//!
//! ```text
//!  Job ─▶ one queue ─keys are free, and the lane has room─▶ batch ─▶ Commit ─▶ Tried ─▶ Next ─┬─ answer
//!   ▲                                                                                         └─ again, perhaps alone
//!   └─────────────────────────────────────────────────────────────────────────────────────────────┘
//! ```
//!
//! Most of a commit's cost is fixed, so all jobs that can start form batches at once. Under load these are large, and on an idle node a job
//! is a batch of one. Slow scripts and writes of all keys run alone.
//!
//! # Why batching is correct
//!
//! Clients must not be able to tell a batch from its jobs running one after another. The jobs of a batch were all sent before it began, and
//! none gets its replies before the commit. So they are concurrent, and may all take effect at the commit, in the order of the batch.
//!
//! **Each job sees the jobs before it, and no others.** Jobs with plans are concatenated in the same order on every shard, and the commit
//! is atomic. Computed jobs run in that order on values that were read before, perhaps stale and at different moments. Their commit has a
//! condition for each value, so it succeeds only if all are current at once. Even a job that only reads or that fails has to wait for this,
//! since it may have seen stale values, or writes of earlier jobs that never happen.
//!
//! **`WATCH` sees writes of the same batch.** Shards check all conditions before the first command. If `SET a 1` preceded a job that
//! watches `a`, the check would miss it. So a job joins no batch that already has a key which it watches. A script may write keys that it
//! doesn't name, so a computed job is checked again just before it runs (`Scratch::may_run`).
//!
//! **Jobs keep their boundaries.** The commit tells each shard where a client's transaction ends (`machine/segments.rs`), so feeds and
//! events show the clients' transactions, not the batch.
//!
//! **No job runs twice.** A job is tried again only if its last attempt is known to have had no effect. A client may also send a copy
//! through another node. So a numbered job is recorded by the coordinator that its number names, or on the shortcut by its shard
//! (`route.rs`), and these refuse a batch with a number that they know. A batch has one coordinator, so jobs whose numbers name different
//! ones share it only if it needs none.
//!
//! **One job's failure isn't another's.** If a shared commit is refused, the cause may be any of its jobs, so they run again, in the end
//! alone. Even the error of a strict job with a plan isn't its answer yet: it may be due to earlier jobs' writes, which were dropped. Only
//! an unknown outcome is passed on to all jobs in the commit. A job whose `WATCH` has failed is mostly found before it spoils a batch
//! (`cluster/data_plane/executor/conflicts.rs`).
//!
//! # What only affects speed
//!
//! Batches that run at the same time have no key in common, so those of one node don't make each other fail. A job that has to wait is not
//! overtaken on its keys, except by jobs that join a batch which has these keys already. Nothing above relies on that. So keys can be
//! hashes, and a slow batch can be released while it still runs. Jobs that will wait for a turn ([`Job::needs_turn`]) have other hashes for
//! the same keys, so they hold up only each other.
//!
//! Not here: any order among the batches of different nodes. Turns keep those from starving each other (`sequencer/turns.rs`).

mod commit;
mod job;
mod lingering;
mod numbers;

use std::collections::{BTreeMap, BTreeSet};

use quorate_base::bounds::BATCH_JOBS_MAX;
use quorate_base::{Backoff, GroupId, Mutant, mutant};
use quorate_machine::key_table::{self, KeyTable};

pub use self::commit::{Commit, Protocol};
pub use self::job::{Job, Next, Tried};
use self::numbers::Coordinators;
pub use self::numbers::{Forwarded, Number};

/// Most reads of all keys in one batch, each of which may take long at its shards.
const READS_OF_ALL_MAX: usize = 32;

/// Jobs that usually need the same groups, so that a group which doesn't answer holds up only those that need it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Lane {
    is_computed: bool,
    /// The commands of blocked clients share no commit with jobs that have to yield to them.
    is_blocking: bool,
    /// The coordinator that records the jobs' numbers, unless their shard is expected to.
    coordinator: Option<GroupId>,
    shards: Shards,
    needs_turn: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Shards {
    One(u16),
    Several,
    /// Reads of all keys. Their coordinator runs one batch at a time.
    All,
    /// Exactly these, of which one may be down.
    Late(BTreeSet<u16>),
}

impl Lane {
    /// Whether the jobs of both are of the same kind.
    fn is_like(&self, other: &Lane) -> bool {
        self.is_computed == other.is_computed
            && self.is_blocking == other.is_blocking
            && self.needs_turn == other.needs_turn
    }

    /// The name of a key with this hash among the jobs that are like these. All jobs of a batch use the same names.
    fn name_of(&self, key: u64) -> u64 {
        key.rotate_left(u32::from(self.needs_turn))
    }

    /// Most batches that run at the same time. With fewer, batches are larger, and a job waits longer for the next one. A batch
    /// is one task, so the number also limits how many threads a lane can use.
    fn width(&self, threads: usize, is_congested: bool) -> usize {
        match (&self.shards, self.is_computed) {
            (Shards::Late(_) | Shards::All, _) => 1,
            // Such batches can share a log entry.
            (Shards::One(_), true) => 8,
            (Shards::One(_), false) => 2,
            (Shards::Several, false) if is_congested => (threads / 2).max(1),
            (Shards::Several, _) => (threads / 2).max(2),
        }
    }
}

/// What the scheduler knows of a job ([`Job::needs`]). Keys are hashes: a collision only makes a job wait.
#[derive(Debug)]
pub struct Needs {
    lane: Lane,
    keys: Vec<u64>,
    /// Those of the keys that no earlier job of its batch may have.
    own: Vec<u64>,
    is_alone: bool,
    coordinators: Coordinators,
}

/// Names a batch until [`Scheduler::release`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct BatchId(u64);

/// What a batch has taken.
#[derive(Debug, Default)]
struct Taken {
    /// `None` if it takes no room in a lane: its job runs alone, or it lingers.
    lane: Option<Lane>,
    keys: Vec<u64>,
    jobs: usize,
    /// Whether two of its jobs have a key in common.
    shares_keys: bool,
    /// For how many further jobs it [lingers](Scheduler::lingers).
    awaited: usize,
    /// For how many further jobs of its lane it [keeps its room](Scheduler::gathers).
    gathered: usize,
}

/// A batch that still takes jobs.
struct Forming<T> {
    id: BatchId,
    taken: Taken,
    coordinators: Coordinators,
    jobs: Vec<T>,
}

impl<T> Forming<T> {
    fn admits(&self, needs: &Needs) -> bool {
        let is_full = || match needs.lane.shards {
            Shards::All => self.jobs.len() >= READS_OF_ALL_MAX,
            _ => BATCH_JOBS_MAX.is_reached(self.jobs.len()),
        };
        !needs.is_alone
            && self
                .taken
                .lane
                .as_ref()
                .is_some_and(|lane| lane.is_like(&needs.lane))
            && !is_full()
            && self.coordinators.and(needs.coordinators).is_some()
    }
}

/// The jobs of a node that wait, each with a `T`, and the keys of the batches that run.
#[derive(Debug)]
pub struct Scheduler<T> {
    /// By the order of the jobs.
    waiting: BTreeMap<u64, (Needs, T)>,
    running: BTreeMap<BatchId, Taken>,
    owners: KeyTable<u64, BatchId>,
    /// The number of batches in each lane that has any.
    lanes: BTreeMap<Lane, usize>,
    batches: u64,
    /// Whether a job may have become ready since the last [`Scheduler::start`].
    has_news: bool,
    /// For [`Scheduler::lingers`].
    backoff: Backoff,
    /// See [`Scheduler::gathers`].
    is_congested: bool,
    threads: usize,
}

impl<T> Default for Scheduler<T> {
    fn default() -> Self {
        Scheduler::new(1)
    }
}

impl<T> Scheduler<T> {
    /// The scheduler of a node with so many threads.
    #[must_use]
    pub fn new(threads: usize) -> Self {
        Scheduler {
            waiting: BTreeMap::new(),
            running: BTreeMap::new(),
            owners: KeyTable::default(),
            lanes: BTreeMap::new(),
            batches: 0,
            has_news: false,
            backoff: Backoff::default(),
            is_congested: false,
            threads,
        }
    }

    /// Adds a job. Its `order` is unique, and stays the same if it comes again, so that it keeps its place in the queue. Returns whether to
    /// call [`Scheduler::start`].
    pub fn enter(&mut self, order: u64, needs: Needs, job: T) -> bool {
        let owner = needs.keys.iter().find_map(|&key| self.owner(key));
        let may_start = owner.is_none() && self.has_room(&needs);
        self.has_news |= may_start;
        let gathered = self.completes_lane(&needs.lane);
        self.waiting.insert(order, (needs, job));
        gathered.is_some_and(|batch| self.release(batch)) | may_start
            || owner.is_some_and(|batch| self.completes(batch) && self.release(batch))
    }

    /// Frees the keys of a batch and its room in its lane, because it has ended or takes too long. Returns whether to call
    /// [`Scheduler::start`].
    pub fn release(&mut self, batch: BatchId) -> bool {
        let Some(taken) = self.running.remove(&batch) else {
            return false;
        };
        let frees = (taken.awaited == 0 || self.stop_lingering()) && !mutant::is(Mutant::BatchKeepsKeys);
        for key in taken.keys.iter().filter(|_| frees) {
            self.owners.remove(key);
        }
        key_table::trim(&mut self.owners);
        self.leave_lane(taken.lane)
    }

    /// Returns whether to call [`Scheduler::start`].
    fn leave_lane(&mut self, lane: Option<Lane>) -> bool {
        if let Some(lane) = lane
            && let Some(count) = self.lanes.get_mut(&lane)
        {
            *count -= 1;
            if *count == 0 {
                self.lanes.remove(&lane);
            }
        }
        self.has_news = !self.waiting.is_empty();
        self.has_news
    }

    /// Forms batches of all jobs that can start now. The jobs of each are in their order.
    pub fn start(&mut self) -> Vec<(BatchId, Vec<T>)> {
        if !std::mem::take(&mut self.has_news) {
            return Vec::new();
        }
        let (mut forming, mut wanted) = (Vec::new(), BTreeSet::new());
        for (order, (needs, job)) in std::mem::take(&mut self.waiting) {
            let Some(at) = self.place(&needs, &mut forming, &wanted) else {
                wanted.extend(needs.keys.iter().filter(|&&key| self.owner(key).is_none()));
                self.waiting.insert(order, (needs, job));
                continue;
            };
            let batch = &mut forming[at];
            let is_new = |key: &u64| self.owners.insert(*key, batch.id).is_none();
            batch.taken.keys.extend(needs.keys.into_iter().filter(is_new));
            batch.coordinators = batch.coordinators.and(needs.coordinators).unwrap_or_default();
            batch.jobs.push(job);
            batch.taken.jobs += 1;
        }
        let begin = |batch: Forming<T>| {
            self.running.insert(batch.id, batch.taken);
            (batch.id, batch.jobs)
        };
        forming.into_iter().map(begin).collect()
    }

    /// The index of the batch that a job joins, which may be a new one. `None`: it has to wait. `wanted` are the free keys that earlier
    /// jobs wait for.
    fn place(
        &mut self,
        needs: &Needs,
        forming: &mut Vec<Forming<T>>,
        wanted: &BTreeSet<u64>,
    ) -> Option<usize> {
        let mut owner = None;
        for &key in &needs.keys {
            match self.owner(key) {
                // Its keys are in two batches, and it can join only one.
                Some(batch) if *owner.get_or_insert(batch) != batch => return None,
                // Otherwise a job with many keys might never find all of them free.
                None if wanted.contains(&key) && !mutant::is(Mutant::WaitingJobsOvertaken) => return None,
                _ => {}
            }
        }
        if let Some(owner) = owner {
            let is_taken = |&key: &u64| self.owner(key).is_some() && !mutant::is(Mutant::WatchersJoinWriters);
            // An owner that is not forming runs already, so the job waits for its end.
            let at = forming.iter().position(|batch| batch.id == owner)?;
            let joins = forming[at].admits(needs) && !needs.own.iter().any(is_taken);
            forming[at].taken.shares_keys |= joins;
            return joins.then_some(at);
        }
        let suits =
            |batch: &Forming<T>| batch.taken.lane.as_ref() == Some(&needs.lane) && batch.admits(needs);
        forming.iter().position(suits).or_else(|| {
            let batch = self.has_room(needs).then(|| self.open(needs))?;
            forming.push(batch);
            Some(forming.len() - 1)
        })
    }

    fn open(&mut self, needs: &Needs) -> Forming<T> {
        let lane = (!needs.is_alone).then(|| needs.lane.clone());
        if let Some(lane) = &lane {
            *self.lanes.entry(lane.clone()).or_default() += 1;
        }
        self.batches += 1;
        Forming {
            id: BatchId(self.batches),
            taken: Taken {
                lane,
                ..Taken::default()
            },
            coordinators: Coordinators::default(),
            jobs: Vec::new(),
        }
    }

    fn owner(&self, key: u64) -> Option<BatchId> {
        let owner = self.owners.get(&key).copied();
        owner.filter(|batch| !(mutant::is(Mutant::BatchesShareKeys) && self.running.contains_key(batch)))
    }

    fn has_room(&self, needs: &Needs) -> bool {
        needs.is_alone
            || self.lanes.get(&needs.lane).copied().unwrap_or(0)
                < needs.lane.width(self.threads, self.is_congested)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn needs(key: u64) -> Needs {
        let lane = Lane {
            needs_turn: false,
            is_computed: true,
            is_blocking: false,
            coordinator: None,
            shards: Shards::Several,
        };
        Needs {
            lane,
            keys: vec![key],
            own: Vec::new(),
            is_alone: false,
            coordinators: Coordinators::default(),
        }
    }

    #[test]
    fn more_threads_run_more_batches_over_shards_at_a_time() {
        let running = |threads| {
            let mut scheduler = Scheduler::new(threads);
            for key in 0..100 {
                scheduler.enter(key, needs(key), ());
                scheduler.start();
            }
            scheduler.running.len()
        };
        assert_eq!([1, 4, 16, 64].map(running), [2, 2, 8, 32]);
    }

    #[test]
    fn jobs_that_wait_for_turns_hold_up_only_each_other() {
        let mut scheduler = Scheduler::new(1);
        let mut start = |jobs: &[(u64, bool)]| {
            for &(order, needs_turn) in jobs {
                let mut job = Job::new(crate::Execution::default(), None);
                (job.keys, job.needs_turn) = (vec!["user".into()], needs_turn);
                scheduler.enter(order, job.needs(false, 1, |_| 0), order);
            }
            let started = scheduler.start().into_iter();
            started.map(|(_, jobs)| jobs).collect::<Vec<_>>()
        };
        assert_eq!(
            start(&[(1, false), (2, true), (3, false), (4, true)]),
            [[1, 3], [2, 4]]
        );
        assert!(start(&[(5, true), (6, false)]).is_empty());
    }
}
