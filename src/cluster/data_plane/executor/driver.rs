//! Does for a request what the loop in `txn/request_loop.rs` asks for.
//!
//! A connection has room for this future at all times, and each request writes all of it that it uses. So only the route of independent
//! commands is part of it, and all else is boxed.

use tokio::time::Instant;

use super::Executor;
use super::batches::forward::Unanswered;
use super::shards::independent::Unchanged;
use super::shards::options::WriteOptions;
use super::time_limit::{Span, TimeLimit};
use crate::data_plane::jobs::Scheduled;
use quorate_base::{Error, Result, RetryReason};
use quorate_host::BoxFuture;
use quorate_machine::Command;
use quorate_txn::{Driver, Job, Next, Outcome, Route, Tried};

pub(super) struct Serving<'a> {
    executor: &'a Executor,
    pub job: Job,
    limit: TimeLimit<'a>,
    pub unchanged: Unchanged,
    /// Independent commands that were taken from the job, because their keys have moved to other shards than those before them.
    pub left: Vec<Command>,
    /// There from the first attempt in a batch or at a leader on. It has the job only during an attempt.
    pub scheduled: Option<Box<Scheduled>>,
    unanswered: Option<Box<Unanswered>>,
}

impl Driver for Serving<'_> {
    fn job(&mut self) -> &mut Job {
        &mut self.job
    }

    async fn attempt(&mut self) -> Next {
        let route = self.job.classify(&*self.executor.planner);
        let Route::Each { shard, count } = route else {
            return self.attempt_planned(route).await;
        };
        let (independent, commands) = (&self.executor.independent, &mut self.job.request.commands);
        if count < commands.len() {
            self.left.splice(..0, commands.drain(count..));
        }
        let replies = if commands.is_empty() {
            Ok(Vec::new())
        } else if commands.iter().any(Command::is_write) {
            let written = independent
                .write(shard, commands, self.job.conflicts == 0, &mut self.limit)
                .await;
            let Some(replies) = written.transpose() else {
                return self.job.after(Tried::Skipped, false);
            };
            replies
        } else {
            independent
                .read(shard, commands, &mut self.unchanged, &mut self.limit)
                .await
        };
        // They are tried again only after a pause, which looks at the deadline.
        self.job
            .after(Tried::of_own(replies.map(Outcome::Replies)), false)
    }

    fn pause(&mut self, reason: RetryReason) -> impl Future<Output = bool> {
        Box::pin(self.limit.pause(reason))
    }

    fn has_lost(&mut self) -> impl Future<Output = bool> {
        let conflicts = &self.executor.conflicts;
        Box::pin(conflicts.has_lost(self.limit.context, &self.job.request.conditions))
    }

    fn close_shortcut(&mut self) -> impl Future<Output = Result<Option<Outcome>>> {
        Box::pin(async move {
            let closed = self
                .executor
                .records
                .close_shortcut(self.limit.context, &self.job)
                .await;
            if let Some(unanswered) = self.unanswered.take_if(|_| closed != Ok(None)) {
                self.executor.forwarder.end_look_up(*unanswered, closed.is_ok());
            }
            closed
        })
    }

    fn settle(&mut self, error: Option<&Error>) -> impl Future<Output = Result<Option<Outcome>>> {
        let (executor, context, job) = (self.executor, self.limit.context, &self.job);
        let unanswered = self.unanswered.take();
        Box::pin(async move {
            match unanswered {
                Some(unanswered) => executor.forwarder.look_up(context, job, *unanswered).await,
                None => executor.records.settle_failed(context, job, error).await,
            }
        })
    }
}

impl<'a> Serving<'a> {
    pub(super) fn new(executor: &'a Executor, job: Job, limit: TimeLimit<'a>) -> Serving<'a> {
        Serving {
            executor,
            job,
            limit,
            unchanged: Unchanged::default(),
            left: Vec::new(),
            scheduled: None,
            unanswered: None,
        }
    }

    fn attempt_planned(&mut self, route: Route) -> BoxFuture<'_, Next> {
        Box::pin(async move {
            if self.job.has_to_close_shortcut() {
                return Next::Again;
            }
            let asked = WriteOptions::of(&self.job.request, &mut self.limit);
            if self.job.is_computed() && !self.job.is_guest() {
                self.executor.key_turns.let_pass_if_read(&mut self.job);
            }
            match route {
                Route::Merge | Route::Compute { .. } => {
                    let tried = Box::pin(self.attempt_with_others(&asked)).await;
                    tried.unwrap_or_else(|error| Next::Answer(Err(error)))
                }
                // The jobs of a batch are looked at when it starts.
                Route::Write | Route::Commit if self.executor.conflicts.doubts(&mut self.job) => {
                    Next::CheckConditions
                }
                _ => self.attempt_alone(route, &asked).await,
            }
        })
    }

    async fn attempt_alone(&mut self, route: Route, asked: &WriteOptions<'_>) -> Next {
        let (key_turns, job) = (&self.executor.key_turns, &mut self.job);
        // A plain write to one shard waits at its leader instead.
        let is_unheld = route == Route::Commit || route == Route::Write && !job.request.conditions.is_empty();
        let _turn = if is_unheld && key_turns.mark(job) {
            Box::pin(key_turns.take_for(asked.context, &[(job, asked.began)], None)).await
        } else {
            None
        };
        let tried = self.executor.plans.attempt_plan(job, route, asked).await;
        job.after(tried, Instant::now() >= asked.deadline)
    }

    /// Sends the job to the leader of its keys, or through the scheduler here.
    async fn attempt_with_others(&mut self, asked: &WriteOptions<'_>) -> Result<Next> {
        let Executor {
            batches,
            forwarder,
            records,
            ..
        } = self.executor;
        let (context, began, deadline) = (asked.context, asked.began, asked.deadline);
        let new = || batches.scheduled(context, &self.job, Span { began, deadline }, None);
        let mut one = self.scheduled.take().unwrap_or_else(new);
        one.job = std::mem::take(&mut self.job);
        let next;
        if let Some(home) = forwarder.home_of(context, &one) {
            let unanswered;
            (next, unanswered) = Box::pin(forwarder.forward(asked, &mut one, home)).await;
            self.unanswered = unanswered.map(Box::new);
        } else {
            one.job.is_alone |= records.planner.is_split(&one.job);
            if let Some(number) = one.job.number.filter(|_| !one.job.is_guest()) {
                let open = &records.writer.open_sessions;
                open.note(number.id.session, number.coordinator);
            }
            (one, next) = batches.try_job(context, one).await?;
        }
        self.job = std::mem::take(&mut one.job);
        self.scheduled = Some(one);
        Ok(next)
    }
}
