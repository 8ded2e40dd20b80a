//! Runs transactions outside the log, one after another on the same values. They may include scripts, which may take long, so a batch gets a
//! thread of its own. But changing threads costs more than a short script, so a batch that is known to be short runs in place. It is
//! repeated in a thread if it isn't short after all. With a thread for every batch, `EVAL` on random keys has about 0.8 times the throughput.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::absences::Guess;
use super::fetcher::Fetcher;
use super::task::TaskRun;
use super::values::{SMALL_BYTES, Values};
use super::whole::Whole;
use crate::data_plane::executor::context::Context;
use crate::data_plane::jobs::Scheduled;
use crate::data_plane::profiles::{ScriptProfile, ScriptProfiles};
use crate::data_plane::remote::copies::Copies;
use crate::data_plane::scripts::{Scripts, run_within};
use crate::data_plane::spare;
use crate::rpc::sent::Sent;
use quorate_base::bounds::RECENT_KEYS_MAX;
use quorate_base::{Error, Events, Micros, Millis, Result};
use quorate_host::is_simulated;
use quorate_machine::key_table::KeySet;
use quorate_machine::{Command, Condition, Libraries, Peaks, Publication, RequestOption, Room, Rules, Terms};
use quorate_script::{Budget, Left, Random, RunContext};
use quorate_txn::{Changes, Scratch, Transaction, Used};

/// Lua instructions of one transaction in a batch. They take some milliseconds. One that needs more runs alone.
const INSTRUCTIONS_MAX: u64 = 1_000_000;
/// Lua instructions of a whole batch. Transactions that come later wait for the next one.
const BATCH_INSTRUCTIONS_MAX: u64 = 2_000_000;
/// Time for one transaction in a batch, whose commands may be slow.
const SHARED_TIME_MAX: Duration = Duration::from_millis(250);
/// After this time, a batch begins no further transaction or command of a pipeline. All its TTLs count from its beginning.
const START_MAX: Duration = Duration::from_millis(25);
/// A batch runs in place, in the thread that serves its clients, if it is expected to take at most this time.
const IN_PLACE: Duration = Duration::from_millis(1);
/// A run in place is given up after this time, or after so many Lua instructions of one transaction.
const IN_PLACE_MAX: Duration = Duration::from_millis(5);
const IN_PLACE_INSTRUCTIONS_MAX: u64 = 100_000;

/// A transaction to run.
pub(crate) struct Task {
    pub commands: Vec<Command>,
    pub conditions: Vec<Condition>,
    pub strict: bool,
    pub is_pipeline: bool,
    /// Those of a pipeline.
    pub transactions: Vec<Transaction>,
    pub seed: u64,
    /// Set if its scripts are killed.
    pub stop: Arc<AtomicBool>,
    pub profile: ScriptProfile,
}

impl Task {
    pub(crate) fn of(one: &Scheduled) -> Task {
        let (request, running) = (&one.job.request, one.running.as_ref());
        Task {
            commands: request.commands.clone(),
            conditions: request.conditions.clone(),
            strict: request.strict,
            is_pipeline: request.is_pipeline,
            transactions: request
                .each_transaction()
                .filter(|_| request.is_pipeline)
                .collect(),
            seed: one.seed,
            profile: one.profile,
            stop: running.map_or_else(Arc::<AtomicBool>::default, |running| Arc::clone(&running.stop)),
        }
    }
}

/// What became of a transaction.
pub(crate) enum Done {
    Ran(quorate_txn::Ran),
    Left(Left),
    /// Its script was killed, or has taken too long.
    Killed,
    /// The batch had no time or memory for it, or has written a key that it watches.
    Waits,
}

impl Done {
    pub(crate) fn written(&self) -> &[Bytes] {
        match self {
            Done::Ran(ran) => &ran.written,
            _ => &[],
        }
    }
}

type Found = (Done, Vec<Bytes>);

/// The result of a batch.
#[derive(Default)]
pub(crate) struct Results {
    /// For each transaction, what became of it, and the keys that its scripts have found.
    pub done: Vec<Found>,
    /// The commands to commit.
    pub commands: Vec<Command>,
    /// See [`Scratch::transactions`].
    pub transactions: Vec<Transaction>,
    /// The conditions for the commit.
    pub touched: Terms,
    /// The keys as a batch has left them. Empty for a transaction that runs alone.
    pub used: Used,
    /// The keys that the run has taken for absent.
    pub guesses: Vec<Guess>,
    /// What a batch has spent on round trips for each remote key.
    pub spent: BTreeMap<Bytes, usize>,
    /// See [`Peaks`].
    pub peaks: BTreeMap<Bytes, usize>,
    /// When the first of the keys or fields that were read expires.
    pub next_expiry: Option<Millis>,
    /// See [`Values::is_outdated`].
    pub is_outdated: bool,
    /// The memory for the copies among the commands.
    pub copies: Option<Copies>,
    /// For values that were [given](Values::given), in place of the commit: what the run has done, and the time that its script has seen.
    pub uncommitted: Option<Box<(Changes, Option<Micros>)>>,
}

/// Where a run is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    /// In a thread that serves clients and groups. Has the time at which the run is given up.
    Here(Instant),
    Thread,
}

pub(crate) struct Run {
    pub tasks: Vec<Task>,
    pub libraries: Arc<Libraries>,
    /// The keyspace events to collect.
    pub events: Option<Events>,
    /// Whether scripts may write beyond the memory limit as far as Redis lets them.
    pub may_exceed_memory: bool,
    pub has_feeds: bool,
    pub room: Room,
    /// Whether others wait for the end, so that no transaction may take long.
    pub shared: bool,
    /// The setting `lua-time-limit`.
    pub time_limit: Duration,
    pub databases: u16,
    pub rules: Rules,
    pub profiles: Arc<ScriptProfiles>,
}

impl Run {
    /// `whole` has the keys of all shards, for commands that need them.
    ///
    /// # Errors
    /// The thread has failed.
    pub(crate) async fn perform(
        self,
        context: &Context,
        scripts: &Scripts,
        fetcher: &Fetcher,
        mut values: Values,
        whole: Option<Whole>,
    ) -> Result<Results> {
        // A script that runs alone may take longer than a request waits for a shard.
        values.deadline = values.deadline.filter(|_| self.shared);
        let began = Instant::now();
        if whole.is_none() && values.are_remote() {
            Box::pin(self.rehearse(&mut values)).await;
        }
        let Some(results) = whole.is_none().then(|| self.in_place(&values)).flatten() else {
            return self.in_thread(context, scripts, fetcher, values, whole).await;
        };
        context.sent.note(Sent::Ran(began.elapsed()));
        Ok(results)
    }

    /// Gets the answers of other nodes in advance, if that is better than a thread that waits for them (`rehearsal.rs`).
    async fn rehearse(&self, values: &mut Values) {
        let mut commands = self.tasks.iter().flat_map(|task| &task.commands);
        let is_plain = |command: &Command| !matches!(command, Command::Eval(_));
        if is_simulated() {
            values
                .rehearse(|copy| drop(self.run(copy, None, Place::Thread)))
                .await;
        } else if commands.next().is_some_and(is_plain) && commands.next().is_none() {
            values.rehearse(|copy| drop(self.in_place(&copy))).await;
        }
    }

    /// `None` if the run needs a thread.
    fn in_place(&self, values: &Values) -> Option<Results> {
        let profiles = self.tasks.iter().map(|task| task.profile);
        let expected = profiles.fold(ScriptProfile::default(), ScriptProfile::and);
        // The library of a function may take long to compile.
        let is_small = |command: &Command| {
            command.weight() <= SMALL_BYTES
                && !matches!(command, Command::Eval(eval) if eval.function.is_some())
        };
        let mut commands = self.tasks.iter().flat_map(|task| &task.commands);
        if expected.is_heavy || expected.takes > IN_PLACE || !commands.all(is_small) {
            return None;
        }
        let (values, place) = (
            values.without_thread()?,
            Place::Here(Instant::now() + IN_PLACE_MAX),
        );
        // A panic would end the task of the lane. In a thread, it only fails this batch.
        catch_unwind(AssertUnwindSafe(|| self.run(values, None, place))).ok()?
    }

    async fn in_thread(
        self,
        context: &Context,
        scripts: &Scripts,
        fetcher: &Fetcher,
        values: Values,
        whole: Option<Whole>,
    ) -> Result<Results> {
        // A slow transaction leaves its batch instead, so that only it fails.
        let alone = self.tasks.iter().filter(|_| !self.shared);
        let stops: Vec<_> = alone.map(|task| Arc::clone(&task.stop)).collect();
        let stop = || stops.iter().for_each(|stop| stop.store(true, Ordering::Relaxed));
        let _slot = scripts.slot(values.are_remote()).await;
        let (began, limit) = (Instant::now(), self.time_limit);
        // The conditions of a timed run hold only at its time.
        let (read, validates) = (
            Arc::clone(&values.read),
            !self.shared && !values.is_timed && !values.are_given,
        );
        let ran = tokio::select! {
            biased;
            ran = run_within(limit, stop, move || self.run(values, whole, Place::Thread)) => ran,
            never = fetcher.keep_validating(context, &read), if validates => never,
        };
        let failed = |why: &dyn Display| Error::Stopped(format!("the thread that runs a script: {why}"));
        context.sent.note(Sent::Ran(began.elapsed()));
        ran.map_err(|e| failed(&e))?
            .ok_or_else(|| failed(&"it has no result"))
    }

    /// `None` only for [`Place::Here`], if a transaction needs a thread.
    fn run(&self, mut values: Values, whole: Option<Whole>, place: Place) -> Option<Results> {
        let expiry_of_all = whole.as_ref().and_then(|whole| whole.next_expiry);
        values.begin(expiry_of_all);
        let known = RefCell::new(whole.is_none().then(KeySet::default));
        let keyspace = match whole {
            Some(whole) => {
                *values.read.conditions.lock() = whole.touched;
                whole.keyspace
            }
            None => spare::take(),
        };
        let mut scratch = Scratch::of(keyspace, values.now, self.events.is_some());
        scratch.follow(self.rules);
        if self.has_feeds {
            scratch.keep_apart();
        }
        let mut peaks = Peaks::default();
        let (done, needs_memory) = self.run_each(&values, &known, &mut scratch, &mut peaks, place)?;
        let results = if values.are_given {
            Results {
                uncommitted: Some(Box::new((scratch.take_changes(), values.latest_time()))),
                ..Results::default()
            }
        } else {
            let (peaks, next_expiry) = (
                peaks.above(scratch.values()),
                expiry_of_all.or(values.next_expiry()),
            );
            Results {
                guesses: values.guesses.take().unwrap_or_default(),
                spent: if self.shared {
                    values.spent.take()
                } else {
                    BTreeMap::new()
                },
                peaks,
                next_expiry,
                ..self.commit_of(values, &mut scratch, needs_memory)
            }
        };
        if let Some(known) = known.into_inner() {
            spare::give_back(scratch.into_values(), known.iter());
        }
        Some(Results { done, ..results })
    }

    /// The commands and conditions that commit a run.
    fn commit_of(&self, values: Values, scratch: &mut Scratch, needs_memory: bool) -> Results {
        let ((mut commands, published), transactions) = (scratch.commit(), scratch.transactions());
        let (ring, time, is_outdated) = (values.ring(), values.latest_time(), values.is_outdated());
        let mut touched = Terms::from(values.into_touched());
        let mut used = Used::default();
        if self.shared && !RECENT_KEYS_MAX.is_exceeded(touched.len()) {
            used = Used::new(&touched.conditions, &commands, scratch.values(), |key| {
                ring.shard_of(key)
            });
        }
        if !commands.is_empty() {
            touched.options.extend(time.map(RequestOption::ScriptTime));
        }
        if !needs_memory && self.may_exceed_memory && commands.iter().any(Command::grows) {
            touched.options.add(RequestOption::AllowsOom);
        }
        let messages = Publication::messages(published, self.events.unwrap_or(Events::from_code(0)));
        if !messages.is_empty() {
            let key = touched
                .conditions
                .iter()
                .find_map(Condition::key)
                .cloned()
                .unwrap_or_default();
            commands.push(Command::Publish { key, messages });
        }
        Results {
            commands,
            transactions,
            touched,
            used,
            is_outdated,
            ..Results::default()
        }
    }

    /// Also returns whether any transaction has to be refused if memory is full.
    fn run_each(
        &self,
        values: &Values,
        known: &RefCell<Option<KeySet>>,
        scratch: &mut Scratch,
        peaks: &mut Peaks,
        place: Place,
    ) -> Option<(Vec<Found>, bool)> {
        let (mut spent, mut needs_memory) = (0, false);
        let mut done = Vec::with_capacity(self.tasks.len());
        let mut last_start = None;
        for task in &self.tasks {
            let began = Instant::now();
            let last_start = *last_start.get_or_insert(began + START_MAX);
            let may_run =
                spent <= BATCH_INSTRUCTIONS_MAX && began <= last_start && scratch.may_run(&task.conditions);
            let Some(room) = self.room.after(scratch.claimed()).filter(|_| may_run) else {
                done.push((Done::Waits, Vec::new()));
                continue;
            };
            let mut run = |count, shares_buffers, last_start| {
                let around = self.context(task, values, known, place, room);
                let most = around.budget.left();
                let mut run = TaskRun {
                    task,
                    around: &around,
                    values,
                    scratch,
                    peaks,
                    last_start,
                    shares_buffers,
                    ended: 0,
                };
                let ran = run.run(count);
                // One that had to leave has nothing left of its budget.
                if matches!(ran, Done::Ran(..) | Done::Left(Left::Slow)) {
                    spent += most - around.budget.left();
                }
                needs_memory |= around.needs_memory.get();
                (ran, run.ended)
            };
            let ran = match run(
                task.transactions.len(),
                self.shared && !self.has_feeds,
                last_start,
            ) {
                (Done::Left(_), ended @ 1..) => run(ended, false, Instant::now() + START_MAX).0,
                (ran, _) => ran,
            };
            let found = values.take_found();
            let profile = ScriptProfile {
                takes: began.elapsed(),
                is_heavy: values.take_heavy() || matches!(ran, Done::Left(_)),
                finds_keys: !found.is_empty(),
                writes: !ran.written().is_empty(),
            };
            self.profiles.note(&task.commands, profile);
            if place != Place::Thread && profile.is_heavy {
                return None;
            }
            done.push((ran, found));
        }
        Some((done, needs_memory))
    }

    fn context<'a>(
        &self,
        task: &Task,
        values: &'a Values,
        known: &'a RefCell<Option<KeySet>>,
        place: Place,
        room: Room,
    ) -> RunContext<'a> {
        RunContext {
            databases: self.databases,
            outside: values,
            known,
            stop: Arc::clone(&task.stop),
            budget: self.budget(task, values, place),
            libraries: Arc::clone(&self.libraries),
            random: Cell::new(Random::at(task.seed)),
            effects: RefCell::default(),
            needs_memory: Cell::default(),
            room,
        }
    }

    fn budget(&self, task: &Task, values: &Values, place: Place) -> Budget {
        let after = |end| move || Instant::now() > end;
        match place {
            Place::Here(end) => Budget::brief(IN_PLACE_INSTRUCTIONS_MAX, after(end)),
            Place::Thread if self.shared => {
                let end = Instant::now() + SHARED_TIME_MAX.min(self.time_limit);
                Budget::new(INSTRUCTIONS_MAX * task.commands.len() as u64, after(end))
            }
            Place::Thread => {
                let read = Arc::clone(&values.read);
                Budget::new(u64::MAX, move || read.is_outdated.load(Ordering::Relaxed))
            }
        }
    }
}
