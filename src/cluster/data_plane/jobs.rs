//! This node's [`Scheduler`], with the tasks that wait for its jobs. `executor/batches/schedule.rs` runs the batches.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::FutureExt;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, timeout};

use super::profiles::ScriptProfile;
use super::scripts::Running;
use super::tracking::TrackingClient;
use crate::rpc::caller::Caller;
use crate::rpc::sent::Sent;
use quorate_base::NodeId;
use quorate_base::measures::Count;
use quorate_machine::Condition;
use quorate_raft::{Linger, Rounds, Stage};
use quorate_txn::{BatchId, Job, Needs, Next, Scheduler};

/// A batch keeps its keys and its room for at least this long, and for this many times as long as the last one took. After that it goes on
/// without them: its shard may have lost its leader.
const PLACE_MIN: Duration = Duration::from_millis(100);
const PLACE_FACTOR: u32 = 4;
const PLACE_MAX: Duration = Duration::from_secs(1);
/// A batch [lingers](Scheduler::lingers) or [gathers](Scheduler::gathers) for at most as long as it took, and at most this.
const LINGER_MAX: Duration = Duration::from_millis(10);

/// A job, with what this node needs to run it.
pub(crate) struct Scheduled {
    pub job: Job,
    /// Its place in the queue.
    pub order: u64,
    /// `None` if there is no script among the commands.
    pub running: Option<Running>,
    /// For random numbers. It stays the same when the job runs again, so keys with random names do, too.
    pub seed: u64,
    /// What to expect of the commands.
    pub profile: ScriptProfile,
    pub arrived: Instant,
    pub deadline: Instant,
    /// When the last batch began that it has shared.
    pub started: Option<Instant>,
    /// If its next run is to see the keys as they will be so much later, and to be committed at that time. Otherwise keys that keep
    /// expiring would fail each commit.
    pub lead: Option<Duration>,
    /// If others' writes are to be held back during its next run: what its last batch has read, and the time that the next one needs.
    pub lost_on: Option<(Vec<Condition>, Duration)>,
    /// The gateway of its client.
    pub gateway: NodeId,
    /// Its client, if that tracks keys.
    pub client: Option<TrackingClient>,
}

/// What the task of a job is told. It gets the job back with it.
pub(crate) enum JobSignal {
    /// The job is a batch by itself, which its task runs.
    Run(Box<Scheduled>, Place),
    /// Its batch has ended, and has sent this to groups.
    Ended(Box<Scheduled>, Next, Arc<[Sent]>),
}

pub(crate) struct QueuedJob {
    pub one: Box<Scheduled>,
    pub task: oneshot::Sender<JobSignal>,
    pub caller: Option<Caller>,
}

#[derive(Default)]
pub(crate) struct Jobs {
    scheduler: Mutex<Scheduler<QueuedJob>>,
    has_news: Notify,
    linger: Arc<Linger>,
    orders: AtomicU64,
    /// How long the last batch took, without those that were stuck.
    last: Mutex<Duration>,
    /// Those of two-phase commit.
    rounds: Mutex<Rounds>,
    pub sent_home: SentHome,
}

/// Counts the jobs that this gateway has forwarded to the homes of their keys.
#[derive(Debug, Default)]
pub(crate) struct SentHome {
    /// The home has committed them.
    pub committed: Count,
    /// They had to run here after all.
    pub returned: Count,
    /// The home didn't tell the outcome. These are counted by their outcome, too, if it was found.
    pub looked_up: Count,
}

/// The keys of a batch and its room in its lane, which are freed when this is dropped.
pub(crate) struct Place {
    jobs: Arc<Jobs>,
    batch: BatchId,
}

impl Drop for Place {
    fn drop(&mut self) {
        if self.jobs.scheduler.lock().release(self.batch) {
            self.jobs.has_news.notify_one();
        }
    }
}

impl Place {
    /// Runs a batch, and keeps the place until it has ended or is slow. `more` is the time that its scripts may take.
    pub(crate) async fn keep_for<T>(self, more: Duration, batch: impl Future<Output = T>) -> T {
        let (jobs, began) = (Arc::clone(&self.jobs), Instant::now());
        let usual = (*jobs.last.lock() * PLACE_FACTOR).clamp(PLACE_MIN, PLACE_MAX);
        let mut batch = std::pin::pin!(batch);
        let in_time = timeout(usual + more, &mut batch).await;
        let took = began.elapsed();
        let is_congested = || {
            let mut rounds = jobs.rounds.lock();
            rounds.note(took);
            rounds.is_congested(took)
        };
        let waits = |scheduler: &mut Scheduler<_>| {
            scheduler.gathers(self.batch, is_congested) || scheduler.lingers(self.batch)
        };
        if in_time.is_ok() && waits(&mut jobs.scheduler.lock()) {
            jobs.has_news.notify_one();
            quorate_host::spawn(sleep(took.min(LINGER_MAX)).map(|()| drop(self)));
        } else {
            drop(self);
        }
        let ended = match in_time {
            Ok(ended) => ended,
            Err(_) => batch.await,
        };
        if began.elapsed() < PLACE_MAX {
            *jobs.last.lock() = began.elapsed();
        }
        ended
    }
}

impl Jobs {
    pub(crate) fn new(threads: usize, linger: Arc<Linger>) -> Jobs {
        Jobs {
            scheduler: Mutex::new(Scheduler::new(threads)),
            linger,
            ..Jobs::default()
        }
    }

    /// The place in the queue for a new job.
    pub(crate) fn next_order(&self) -> u64 {
        self.orders.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn enter(
        &self,
        needs: Needs,
        one: Box<Scheduled>,
        caller: Option<Caller>,
    ) -> oneshot::Receiver<JobSignal> {
        let (task, told) = oneshot::channel();
        self.linger.note_input(Stage::Batches);
        if self
            .scheduler
            .lock()
            .enter(one.order, needs, QueuedJob { one, task, caller })
        {
            self.has_news.notify_one();
        }
        told
    }

    /// Waits until batches may be able to start, and returns those that can.
    pub(crate) async fn start(self: &Arc<Self>) -> Vec<(Place, Vec<QueuedJob>)> {
        self.has_news.notified().await;
        self.linger.until_quiet(Stage::Batches).await;
        let started = self.scheduler.lock().start();
        let place = |batch| Place {
            jobs: Arc::clone(self),
            batch,
        };
        started.into_iter().map(|(id, jobs)| (place(id), jobs)).collect()
    }
}
