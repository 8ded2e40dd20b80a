//! Reads the versions of keys, as conditions for a later request. They needn't be a snapshot, since its commit checks them all together.

use std::time::Duration;

use bytes::Bytes;

use super::reader::{ReadOptions, Reader};
use crate::data_plane::executor::context::Context;
use crate::data_plane::executor::planner::Planner;
use crate::data_plane::executor::time_limit::TimeLimit;
use quorate_base::{Result, RetryReason};
use quorate_machine::{Command, Condition, RequestOption};
use quorate_txn::{Driver, Execution, Job, Next, Outcome, Tried, serve};

/// Returns conditions that hold while these keys are unchanged. With `is_watch`, leaders remember the keys that are absent.
///
/// # Errors
/// No leader in time.
pub(crate) async fn versions(
    planner: &Planner,
    reader: &Reader,
    context: &Context,
    keys: &[Bytes],
    is_watch: bool,
) -> Result<Vec<Condition>> {
    let request = Execution {
        commands: vec![Command::Exists { keys: keys.to_vec() }],
        ..Execution::default()
    };
    let mut read = Versions {
        planner,
        reader,
        job: Job::new(request, None),
        limit: TimeLimit::new(planner, context),
        is_watch,
        found: Vec::new(),
    };
    serve(&mut read).await?;
    Ok(read.found)
}

struct Versions<'a> {
    planner: &'a Planner,
    reader: &'a Reader,
    job: Job,
    limit: TimeLimit<'a>,
    is_watch: bool,
    found: Vec<Condition>,
}

impl Driver for Versions<'_> {
    fn job(&mut self) -> &mut Job {
        &mut self.job
    }

    async fn attempt(&mut self) -> Next {
        let plan = self.planner.plan_for(&self.job.request.commands, &[]);
        let mut work = plan.unwrap_or_default().work;
        if self.is_watch {
            for work in work.values_mut() {
                work.terms.options.add(RequestOption::Watch);
            }
        }
        let (context, deadline) = (self.limit.context, self.limit.span(Duration::ZERO).deadline);
        let seen = self
            .reader
            .read_each(context, &work, ReadOptions::VERSIONS, deadline)
            .await;
        let result = seen.map(|seen| {
            let touched = seen.map(|(_, touched)| touched).unwrap_or_default();
            self.found = touched.into_values().flatten().collect();
            Outcome::Replies(Vec::new())
        });
        self.job.after(Tried::of_own(result), false)
    }

    async fn pause(&mut self, reason: RetryReason) -> bool {
        self.limit.pause(reason).await
    }
}
