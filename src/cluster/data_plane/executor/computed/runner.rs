//! Reads what the computed jobs of a batch need, and starts their run.

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;

use super::absences::Guess;
use super::fetcher::{Fetcher, Fresh, Large, READ};
use super::functions::Functions;
use super::run::{Done, Results, Run, Task};
use super::values::{Surroundings, Values};
use crate::data_plane::executor::context::Context;
use crate::data_plane::executor::planner::Planner;
use crate::data_plane::executor::shards::reader::{ReadOptions, Reader};
use crate::data_plane::jobs::Scheduled;
use crate::data_plane::memory::Memory;
use crate::data_plane::profiles::ScriptProfiles;
use crate::data_plane::remote::copies::Copies;
use crate::data_plane::remote::references;
use crate::data_plane::scripts::{Running, Scripts};
use crate::rpc::known_users::KnownUsers;
use crate::settings::Settings;
use quorate_base::{Error, Millis, Result};
use quorate_machine::commands::Eval;
use quorate_machine::{Command, Libraries};
use quorate_txn::{Execution, Job, Optimistic};

pub(crate) fn evals(request: &Execution) -> impl Iterator<Item = &Eval> {
    request.commands.iter().filter_map(|command| match command {
        Command::Eval(eval) => Some(&**eval),
        _ => None,
    })
}

pub(crate) struct Runner {
    pub settings: Settings,
    pub users: KnownUsers,
    pub memory: Memory,
    pub scripts: Scripts,
    pub profiles: Arc<ScriptProfiles>,
    pub planner: Arc<Planner>,
    pub reader: Arc<Reader>,
    pub functions: Arc<Functions>,
    pub fetcher: Arc<Fetcher>,
    pub surroundings: Arc<Surroundings>,
}

impl Runner {
    /// Reads what the jobs need, and runs them. With `at`, they see the keys as they will be at that time.
    pub(crate) async fn run(
        &self,
        context: &Context,
        batch: &[Box<Scheduled>],
        keys: &[Bytes],
        fresh: Fresh,
        at: Option<Millis>,
    ) -> Result<Results> {
        let timeouts = batch.iter().map(|one| one.job.timeouts).max().unwrap_or(0);
        let (now, mut whole) = (Instant::now(), None);
        let latest = batch
            .iter()
            .map(|one| one.deadline)
            .fold(now + READ, Instant::max);
        let mut limit = latest.min(now + READ * (1 << timeouts.min(8)));
        if let [one] = batch
            && one.job.is_alone
        {
            limit = latest;
            one.running.iter().for_each(Running::note_alone);
            if let Some(moved) = Box::pin(self.run_split(context, &one.job, limit)).await? {
                return Ok(moved);
            }
            // Before the values, which tell the time of the scripts that have written it.
            if one.job.needs_all {
                whole = Some(Box::pin(self.fetcher.read_whole(context, at, limit)).await?);
            }
        }
        let calls_function = |one: &Scheduled| evals(&one.job.request).any(|eval| eval.function.is_some());
        let libraries = async {
            if batch.iter().any(|one| calls_function(one)) {
                return Box::pin(self.functions.libraries_by(limit)).await;
            }
            Ok(Arc::default())
        };
        // A timed run's conditions are digests of whole values.
        let large = at.map_or(self.references_until(latest), |_| Large::Copy);
        let (values, libraries) = tokio::join!(
            Values::read(&self.surroundings, context, keys, (fresh, large), at, limit),
            libraries
        );
        let tasks = batch.iter().map(|one| Task::of(one)).collect();
        let is_shared = !batch.iter().any(|one| one.job.is_alone);
        let run = self.new_run(tasks, libraries?, is_shared);
        // After a conflict, a further run does count as waiting: it would overwrite what was written meanwhile.
        let _working = matches!(batch, [one] if one.job.conflicts == 0).then(|| context.callers.begin_work());
        let values = values?;
        values.guesses.replace(is_shared.then(Vec::new));
        let copies = values.copies.clone();
        let mut results = run
            .perform(context, &self.scripts, &self.fetcher, values, whole)
            .await?;
        if !results.guesses.is_empty() {
            results.is_outdated |= Box::pin(self.has_guessed_wrong(context, &results.guesses, large)).await?;
        }
        self.complete(&mut results.commands, &copies).await?;
        results.copies = Some(copies);
        Ok(results)
    }

    /// The commit would fail too, but at the cost of log entries, and without telling which pattern has misled.
    async fn has_guessed_wrong(&self, context: &Context, guesses: &[Guess], large: Large) -> Result<bool> {
        let keys: Vec<Bytes> = guesses.iter().map(|(key, _)| key.clone()).collect();
        let found = self
            .fetcher
            .fetch_current(context, &keys, large, Instant::now() + READ)
            .await?;
        let exists = |(key, _): &&Guess| found.get(key).is_some_and(|(held, _)| held.is_some());
        let mut is_wrong = false;
        for (_, pattern) in guesses.iter().filter(exists) {
            self.surroundings.absences.note(*pattern, false);
            is_wrong = true;
        }
        Ok(is_wrong)
    }

    /// References for a transaction that may begin a script until `deadline`, and commit after that.
    pub(crate) fn references_until(&self, deadline: Instant) -> Large {
        let more = self.settings.script_time_limit() + self.planner.request_timeout();
        Large::Refer(deadline.saturating_duration_since(Instant::now()) + more)
    }

    /// See [`references::complete`].
    pub(crate) async fn complete(&self, commands: &mut [Command], copies: &Copies) -> Result<()> {
        let deadline = Instant::now() + self.planner.request_timeout();
        references::complete(&self.planner.router, commands, copies, deadline).await
    }

    /// Runs one command on values that are [given](Values::given).
    pub(crate) async fn run_given(
        &self,
        context: &Context,
        command: &Command,
        seed: u64,
        values: Values,
    ) -> Result<Results> {
        let (mut running, mut libraries) = (None, Arc::default());
        if let Command::Eval(eval) = command {
            running.insert(self.scripts.begin([&**eval], None)).note_alone();
            if eval.function.is_some() {
                let deadline = Instant::now() + self.planner.request_timeout();
                libraries = Box::pin(self.functions.libraries_by(deadline)).await?;
            }
        }
        let commands = vec![command.clone()];
        let task = Task {
            profile: self.profiles.of(&commands),
            commands,
            conditions: Vec::new(),
            strict: false,
            is_pipeline: false,
            transactions: Vec::new(),
            seed,
            stop: running
                .as_ref()
                .map(|running| Arc::clone(&running.stop))
                .unwrap_or_default(),
        };
        let run = Run {
            // Feeds get all commands as one transaction.
            has_feeds: false,
            ..self.new_run(vec![task], libraries, false)
        };
        run.perform(context, &self.scripts, &self.fetcher, values, None)
            .await
    }

    /// The error for a script that was stopped.
    pub(crate) fn killed(&self) -> Error {
        let ms = self.settings.script_time_limit().as_millis();
        Error::Invalid(format!(
            "a script was killed, or took more than {ms} ms (lua-time-limit); nothing has happened"
        ))
    }

    /// Reads only the elements that the command moves. `None` if the job has to run on the whole values.
    async fn run_split(&self, context: &Context, job: &Job, deadline: Instant) -> Result<Option<Results>> {
        let split = Optimistic::split(&job.request.commands).filter(|_| self.planner.is_split(job));
        let plan = split
            .as_ref()
            .and_then(|split| self.planner.plan_for(&split.looks, &[]));
        let Some((split, plan)) = split.zip(plan) else {
            return Ok(None);
        };
        let Some((replies, touched)) = self
            .reader
            .read_each(context, &plan.work, ReadOptions::VERSIONS, deadline)
            .await?
        else {
            return Ok(None);
        };
        let moves = Optimistic::moves(&split, job.request.strict, &plan.merge(&replies));
        let (ran, commands) =
            moves.map_err(|why| Error::Invalid(format!("its keys cannot be read: {why}")))?;
        Ok(Some(Results {
            done: vec![(Done::Ran(ran), Vec::new())],
            commands,
            touched: touched.into_values().flatten().collect::<Vec<_>>().into(),
            ..Results::default()
        }))
    }

    /// `shared`: others wait for the end, so that no transaction may take long.
    fn new_run(&self, tasks: Vec<Task>, libraries: Arc<Libraries>, shared: bool) -> Run {
        Run {
            tasks,
            libraries,
            events: self.settings.selected_events(),
            may_exceed_memory: !self.memory.is_limited_by_machine(),
            room: self.memory.room_on(&[]),
            shared,
            has_feeds: self.users.has_feeds(),
            time_limit: self.settings.script_time_limit(),
            databases: self.planner.databases(),
            rules: self.planner.agreed_rules(),
            profiles: Arc::clone(&self.profiles),
        }
    }
}
