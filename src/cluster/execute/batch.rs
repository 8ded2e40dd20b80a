//! Runs transactions that come at the same time together, for commands that need the data of several shards at once, such as `RENAME` and
//! scripts. Each sees what those before it have written, and all are committed as one transaction, so many clients on the same keys cost
//! hardly more than one.
//!
//! ```text
//!  Job ─▶ lane ─▶ read the keys ─▶ run one after another ─▶ commit together ─┬─▶ answer all
//!                      ▲                 └─ slow: runs alone (`alone.rs`)    └─ something has changed: again
//!                      └──────────────────────────────────────────────────────────────┘
//! ```
//!
//! Nobody is answered before the commit, readers included: they may have seen what others of the batch have written. An error that proves
//! that nothing was committed lets each run alone, so that it concerns only those that it is about. If shards are only slow, transactions
//! that need the same ones stay together: alone, they would conflict with each other and make the cluster slower still.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::alone::evals;
use super::fetching::Fresh;
use super::home::may_leave;
use super::moved::{Waits, is_moved};
use super::run::{Done, Results, Task};
use super::values::Values;
use super::{Execution, Outcome};
use crate::batches::{JOBS_MAX, Job, Lane, Queued};
use crate::blocking::queued_client::QueuedClient;
use crate::node::Node;
use crate::rpc::{sent, traces};
use quorate_base::limits::SCRIPT_MS_MAX;
use quorate_base::{Error, Result};
use quorate_host::random_u64;
use quorate_machine::{Command, Condition};
use quorate_txn::{Optimistic, Used};

/// A lane doesn't wait longer for a batch before it begins the next one, for example because a shard has lost its leader.
const TIMEOUT: Duration = Duration::from_millis(100);
/// Time for the shards to answer reads. After that, transactions wait only for those that they need, and the time doubles.
pub(super) const READ: Duration = Duration::from_millis(200);
/// Time for keys to move to another shard. After that, each transaction waits alone for those that it needs.
const MOVES: Duration = Duration::from_millis(200);
/// How often a batch runs before its transactions run alone.
const TRIES_MAX: usize = 16;
/// The longest wait for a turn: somewhat longer than a script may run by default.
pub(super) const TURN: Duration = Duration::from_millis(SCRIPT_MS_MAX + 1_000);

/// How long a lane may keep its turn for further batches.
const TURN_LASTS: Duration = Duration::from_millis(20);
/// How long a lane keeps its turn for the clients that it has just answered, if they sent several commands. Passing a turn on takes some
/// rounds between the nodes, and a further batch only one.
const TURN_WAITS: Duration = Duration::from_millis(1);

/// A turn among the nodes whose transactions need the same keys. It ends when this is dropped.
struct Turn {
    #[expect(dead_code, reason = "it is only kept")]
    client: QueuedClient,
    /// When another node should have its turn.
    ends: Instant,
}

/// What has become of a batch.
enum Tried {
    /// All that have run are answered.
    Done,
    /// Nothing was committed, because one of these conditions doesn't hold any more. Also contains how long the run took.
    Changed(Vec<Condition>, Duration),
    /// Nothing was committed, because keys are moving to another shard.
    Moved,
    /// Nothing was committed, because a shard has not answered in time.
    Late,
    /// Nothing was committed, and the transactions have to run alone.
    Apart,
}

/// Waits for a batch, but not so long that it holds up its lane. `None`: it goes on in a task of its own.
pub(super) async fn for_a_while<T: Send + 'static>(
    batch: impl Future<Output = T> + Send + 'static,
) -> Option<T> {
    let mut batch = Box::pin(sent::remembering(batch));
    let ended = timeout(TIMEOUT, &mut batch).await.ok();
    if ended.is_none() {
        quorate_host::spawn(batch);
    }
    ended
}

impl Node {
    pub(super) fn job(&self, request: Execution, keys: Vec<Bytes>, deadline: Instant) -> Job {
        let has_script = evals(&request).next().is_some();
        Job {
            running: has_script.then(|| self.scripts().begin(evals(&request))),
            profile: self.node_state().profiles.of(&request.commands),
            request,
            keys,
            seed: random_u64(),
            deadline,
        }
    }

    /// Runs a transaction together with others. It must have no number, and no conditions of its own.
    pub(super) async fn execute_in_batch(&self, job: Job) -> Result<Outcome> {
        let (answer, answered) = oneshot::channel();
        let lane = self.lane_of(&job);
        self.enter(lane, Queued { job, answer });
        let (outcome, sent) = answered.await.unwrap_or_else(|_| {
            let stopped = Error::Stopped("the task that runs scripts has ended".into());
            (Err(stopped), Arc::default())
        });
        sent::add(&sent);
        outcome
    }

    fn lane_of(&self, job: &Job) -> Lane {
        match self.contention().group_of(&job.keys) {
            Some(group) if may_leave(job) => return Lane::Leaving(group),
            Some(group) => return Lane::Contended(group),
            None => {}
        }
        let ring = self.ring();
        let mut shards = job.keys.iter().map(|key| ring.shard_of(key));
        match shards.next() {
            Some(first) if shards.all(|shard| shard == first) => Lane::Shard(first),
            _ => Lane::Several,
        }
    }

    pub(super) fn enter(&self, lane: Lane, queued: Queued) {
        if !self.batches().enter(&lane, queued) {
            return;
        }
        match lane {
            Lane::Leaving(group) => quorate_host::spawn(self.clone().send_home(group)),
            lane => quorate_host::spawn(self.clone().run_lane(lane)),
        };
    }

    /// Runs batches of the lane until nobody waits.
    async fn run_lane(self, lane: Lane) {
        let (mut turn, mut answered): (Option<Turn>, usize) = (None, 0);
        loop {
            turn = turn.filter(|turn| Instant::now() < turn.ends);
            if turn.is_some() && answered > 1 {
                // If nobody comes, the lane ends below.
                let _ = timeout(TURN_WAITS, self.batches().any_in(&lane)).await;
            }
            // Lets tasks that are ready to run add their transactions.
            tokio::task::yield_now().await;
            let Some((queued, taken)) = self.batches().take(&lane) else {
                return;
            };
            answered = queued
                .iter()
                .map(|queued| queued.job.request.commands.len())
                .sum();
            let batch = self.clone().run_batch(lane.clone(), queued, turn);
            turn = for_a_while(batch).await.flatten();
            self.batches().leave(&lane, taken);
        }
    }

    /// Returns the turn, if there is one.
    async fn run_batch(self, lane: Lane, mut queued: Vec<Queued>, mut turn: Option<Turn>) -> Option<Turn> {
        let mut waits = Waits::until(Instant::now() + MOVES);
        let mut read_timeout = READ;
        for failed in 0..TRIES_MAX {
            // Clients that have gone need no answer.
            queued.retain(|queued| !queued.answer.is_closed());
            if queued.is_empty() {
                return turn;
            }
            let mut fresh = match (failed, &turn) {
                (0, None) => Fresh::Likely,
                (0, Some(_)) => Fresh::Turn,
                _ => Fresh::Newest,
            };
            if let (Lane::Contended(group), None) = (&lane, &turn) {
                fresh = Fresh::Newest;
                turn = Some(Turn {
                    client: self.take_turn(group, Instant::now() + TURN).await,
                    ends: Instant::now() + TURN_LASTS,
                });
            }
            match self.try_batch(&lane, &mut queued, fresh, read_timeout).await {
                Tried::Changed(touched, _) if !matches!(lane, Lane::Contended(_)) => {
                    // After the first run, the values may only have been too old.
                    self.learn_from(touched, (failed > 0).then_some(&mut queued))
                        .await;
                }
                Tried::Changed(touched, took) => self.reserve(&touched, took).await,
                Tried::Done => {}
                Tried::Moved => {
                    if !waits.wait(&self).await {
                        break;
                    }
                }
                Tried::Late => {
                    (turn, read_timeout) = (None, (read_timeout * 2).min(TURN));
                    if !self.wait_for_shards(&lane, &mut queued).await {
                        break;
                    }
                }
                Tried::Apart => break,
            }
        }
        for queued in queued {
            self.run_alone(queued);
        }
        turn
    }

    /// Keeps the transactions that need the same shards, and makes other batches of the rest. Returns whether these shards answer before
    /// the first deadline.
    async fn wait_for_shards(&self, lane: &Lane, queued: &mut Vec<Queued>) -> bool {
        let ring = self.ring();
        let mut by_shards: BTreeMap<BTreeSet<u16>, Vec<Queued>> = BTreeMap::new();
        for one in queued.drain(..) {
            let shards = one.job.keys.iter().map(|key| ring.shard_of(key)).collect();
            by_shards.entry(shards).or_default().push(one);
        }
        let mut batches = by_shards.into_values();
        queued.extend(batches.next().into_iter().flatten());
        batches.for_each(|other| self.begin_batch(lane.clone(), other));
        let keys: Vec<Bytes> = queued
            .iter()
            .take(1)
            .flat_map(|one| one.job.keys.clone())
            .collect();
        let deadline = queued.iter().map(|one| one.job.deadline).min();
        match deadline.filter(|deadline| Instant::now() < *deadline) {
            Some(deadline) => self.fetch(&keys, Fresh::Newest, deadline).await.is_ok(),
            None => false,
        }
    }

    /// Runs a batch beside those of its lane.
    fn begin_batch(&self, lane: Lane, queued: Vec<Queued>) {
        quorate_host::spawn(sent::remembering(self.clone().run_batch(lane, queued, None)));
    }

    /// Remembers which keys have changed since a run has read them. Moves the transactions on them to the lane for contended keys; without
    /// `queued`, the values may only have been too old, and are read from the leaders from now on.
    async fn learn_from(&self, touched: Vec<Condition>, queued: Option<&mut Vec<Queued>>) {
        let keys: Vec<Bytes> = touched.iter().filter_map(Condition::key).cloned().collect();
        let Ok(now) = self.fetch(&keys, Fresh::Newest, Instant::now() + READ).await else {
            return;
        };
        let has_changed = |condition: &Condition| {
            let now = condition.key().and_then(|key| now.get(key));
            now.is_some_and(|(_, now)| now.clone().for_commit() != condition.clone().for_commit())
        };
        let changed = touched.iter().filter(|condition| has_changed(condition));
        let changed: BTreeSet<&Bytes> = changed.filter_map(Condition::key).collect();
        let keys: Vec<Bytes> = changed.iter().copied().cloned().collect();
        self.lagging().note(&keys);
        let Some(queued) = queued else { return };
        self.note_contention(keys);
        let contended = queued.extract_if(.., |queued| {
            let mut keys = queued.job.keys.iter();
            keys.any(|key| changed.contains(key))
        });
        contended.for_each(|queued| self.enter(self.lane_of(&queued.job), queued));
    }

    /// Runs and commits a batch. Those that had to wait for the next one stay in `queued`.
    async fn try_batch(
        &self,
        lane: &Lane,
        queued: &mut Vec<Queued>,
        fresh: Fresh,
        read_timeout: Duration,
    ) -> Tried {
        let keys: BTreeSet<&Bytes> = queued.iter().flat_map(|queued| &queued.job.keys).collect();
        let keys: Vec<Bytes> = keys.into_iter().cloned().collect();
        let began = Instant::now();
        let limit = began + read_timeout;
        let requests = queued.iter().map(|queued| &queued.job.request);
        let (values, libraries) = tokio::join!(
            Values::read(self, &keys, fresh, limit),
            self.libraries_for(requests, limit)
        );
        let (values, libraries) = match (values, libraries) {
            (Ok(values), Ok(libraries)) => (values, libraries),
            (values, _) if is_moved(&values) => return Tried::Moved,
            (Err(Error::Unavailable(_)), _) => return Tried::Late,
            _ => return Tried::Apart,
        };
        // Reading may have taken a while, for example until the last batch has freed its locks.
        let room = JOBS_MAX.saturating_sub(queued.len());
        queued.extend(self.batches().take_more(lane, room, |job| {
            let calls_function = evals(&job.request).any(|eval| eval.function.is_some());
            !calls_function && values.has_all(&job.keys)
        }));
        let tasks = queued.iter().map(|queued| Task::of(&queued.job)).collect();
        let Ok(results) = self.run_together(tasks, values, libraries).await else {
            return Tried::Apart;
        };
        let Results {
            done,
            commands,
            messages,
            touched,
            used,
            took,
        } = results;
        let committed = self.commit_batch(commands, &touched, used).await;
        let (count, whole) = (queued.len(), began.elapsed());
        tracing::debug!(?lane, count, ?took, ?whole, ?committed, "a batch has ended");
        if let Ok(false) = committed {
            // The next run reads what the scripts have found together with the other keys.
            for (queued, (_, found)) in queued.iter_mut().zip(done) {
                queued.job.keys.extend(found);
            }
            return Tried::Changed(touched, took);
        }
        let unknown = match committed {
            Err(Error::Aborted(_)) => return Tried::Late,
            Err(error) if error.is_definite() => return Tried::Apart,
            committed => committed.err(),
        };
        if unknown.is_none() {
            self.publish_after_commit(messages).await;
        }
        self.answer_batch(queued, done, unknown.as_ref());
        traces::command(b"batch", whole);
        sent::forget();
        Tried::Done
    }

    /// Returns false if a condition doesn't hold. Keeps the values for the next batch.
    async fn commit_batch(
        &self,
        mut commands: Vec<Command>,
        touched: &[Condition],
        used: Used,
    ) -> Result<bool> {
        let conditions = Optimistic::conditions(&[], touched.to_vec());
        if conditions.is_empty() && commands.is_empty() {
            return Ok(true);
        }
        let writes = commands.len();
        commands.extend(used.ask());
        let request = Execution {
            commands,
            conditions,
            ..Execution::default()
        };
        let outcome = self.execute(request).await;
        self.note_commit(&outcome, writes, touched, used);
        Ok(outcome? != Outcome::Conflict)
    }

    /// Keeps the values that a batch has left behind. `writes` is the number of its commit's commands before those of [`Used::ask`].
    pub(super) fn note_commit(
        &self,
        outcome: &Result<Outcome>,
        writes: usize,
        touched: &[Condition],
        used: Used,
    ) {
        let recent = &self.node_state().recent;
        match outcome {
            Ok(Outcome::Replies(replies)) if replies.len() > writes => {
                recent.note(used.stamped(&replies[writes..]));
            }
            Ok(Outcome::Replies(_)) => recent.forget(used.written()),
            _ => recent.forget(touched.iter().filter_map(Condition::key)),
        }
    }

    fn answer_batch(&self, queued: &mut Vec<Queued>, done: Vec<(Done, Vec<Bytes>)>, unknown: Option<&Error>) {
        let sent = sent::shared();
        for (mut one, (done, found)) in std::mem::take(queued).into_iter().zip(done) {
            let outcome = match (done, unknown) {
                (Done::Waits, _) => {
                    queued.push(one);
                    continue;
                }
                (Done::Left(_), _) => {
                    one.job.keys.extend(found);
                    self.run_alone(one);
                    continue;
                }
                (Done::Killed, _) => Err(self.killed()),
                (Done::Ran(..), Some(unknown)) => Err(unknown.clone()),
                (Done::Ran(ran), None) => Ok(Outcome::of(ran.replies, ran.failed)),
            };
            // Fails if the client has gone.
            let _ = one.answer.send((outcome, Arc::clone(&sent)));
        }
    }

    fn run_alone(&self, queued: Queued) {
        let node = self.clone();
        quorate_host::spawn(sent::remembering(async move {
            let Queued { job, mut answer } = queued;
            let outcome = tokio::select! {
                outcome = node.execute_alone(&job) => outcome,
                () = answer.closed() => return,
            };
            // Fails if the client has gone.
            let _ = answer.send((outcome, sent::all().into()));
        }));
    }
}
