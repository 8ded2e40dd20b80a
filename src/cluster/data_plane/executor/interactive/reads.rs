//! Reads further keys for an interactive transaction, so that it only ever sees values that have existed together.
//!
//! ```text
//!  linearizable read ─▶ were they so at the draft's moment? ─┬─ yes ─▶ done
//!                                                            └─ no ──▶ do all its keys hold now? ─┬─ yes ─▶ now is its moment
//!                                                                                                 ├─ only new ones fail ─▶ again
//!                                                                                                 └─ no ──▶ conflict
//! ```

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::Failure;
use super::draft::{Draft, weight_of};
use crate::data_plane::executor::computed::fetcher::{ByKey, Fetcher, Large};
use crate::data_plane::executor::conflicts::Conflicts;
use crate::data_plane::executor::context::Context;
use crate::data_plane::executor::planner::Planner;
use crate::data_plane::executor::shards::plans::Plans;
use crate::data_plane::executor::time::ClusterTime;
use crate::data_plane::executor::time_limit::TimeLimit;
use crate::data_plane::executor::turns::is_of_read;
use quorate_base::limits::SMALL_VALUES_BYTES;
use quorate_base::{Mutant, Result, RetryReason, mutant};
use quorate_machine::Condition;
use quorate_machine::values::Value;
use quorate_txn::{Driver, Job, Next, Outcome, Tried, serve};

/// How often keys are read that change again before they are checked. After that, they count as a conflict, which leads to turns.
const TRIES: usize = 3;

pub(crate) struct DraftReads {
    pub planner: Arc<Planner>,
    pub time: Arc<ClusterTime>,
    pub conflicts: Arc<Conflicts>,
    pub plans: Arc<Plans>,
    pub fetcher: Arc<Fetcher>,
}

impl DraftReads {
    /// Adds keys that the draft doesn't have yet.
    pub(super) async fn read(
        &self,
        context: &Context,
        draft: &mut Draft,
        keys: &[Bytes],
        large: Large,
    ) -> std::result::Result<(), Failure> {
        let (router, is_first) = (&self.planner.router, draft.uses() == 0);
        if is_first {
            draft.moment = draft.moment.next(router);
        }
        let mut tries = 0;
        loop {
            let fetched = self.fetch(context, keys, large).await?;
            let found = keys.iter().filter_map(|key| Some(fetched.get(key)?.1.clone()));
            let found: Vec<Condition> = found.collect();
            let now = self.time.now();
            // A single read has a moment of its own.
            let is_consistent = is_first && keys.len() == 1
                || draft.moment.has_seen(router, &found, now).await
                || mutant::is(Mutant::DraftsUnvalidated);
            let changed = if is_consistent {
                None
            } else {
                Box::pin(self.advance(context, draft, &found)).await?
            };
            tries += 1;
            match changed {
                Some(key) if draft.has(&key) || tries >= TRIES => return Err(Failure::Conflict(key)),
                Some(_) => {}
                None => {
                    self.add(draft, fetched);
                    return Ok(());
                }
            }
        }
    }

    /// Whether the condition of a check holds now. If so, that is the draft's new moment.
    pub(super) async fn check(
        &self,
        context: &Context,
        draft: &mut Draft,
        required: Condition,
    ) -> std::result::Result<bool, Failure> {
        let (moment, required) = (draft.moment.next(&self.planner.router), [required]);
        // By itself first: like the keys, it must have held before the moment at which all are found to hold.
        if !self.plans.hold(context, &required).await? {
            return Ok(false);
        }
        if draft.uses() == 0 {
            draft.moment = moment;
        } else if let Some(key) = self.advance(context, draft, &required).await? {
            return Err(Failure::Conflict(key));
        }
        Ok(true)
    }

    fn add(&self, draft: &mut Draft, fetched: ByKey) {
        for (key, fetched) in fetched {
            let mut bytes = weight_of(&fetched.0);
            let is_shared = |(value, _): &(Value, _)| match value {
                Value::Remote(remote) => !remote.outline.is_string,
                value => value.kind().is_some() && self.planner.has_replica_of(&key),
            };
            if bytes > SMALL_VALUES_BYTES as usize && fetched.0.as_ref().is_some_and(is_shared) {
                // A replica has the same memory. A write copies only a part of a collection, but may copy all of a string.
                bytes = SMALL_VALUES_BYTES as usize;
            }
            draft.hold(key, fetched, bytes);
        }
    }

    /// Moves the draft's moment to the present, if its keys and the new ones are all as they were read. Otherwise returns one that isn't.
    async fn advance(
        &self,
        context: &Context,
        draft: &mut Draft,
        new: &[Condition],
    ) -> Result<Option<Bytes>> {
        let (moment, mut all) = (draft.moment.next(&self.planner.router), draft.conditions());
        all.extend(new.iter().cloned().map(Condition::for_commit));
        if self.plans.hold(context, &all).await? {
            draft.moment = moment;
            return Ok(None);
        }
        Ok(Some(self.changed_key(context, &all).await))
    }

    /// The key of the first condition that fails. Shards don't tell it, so the keys are read once more. If that finds none, a check has
    /// failed, a key has been created and deleted again, or its shard doesn't answer, and the result is a guess.
    pub(super) async fn changed_key(&self, context: &Context, conditions: &[Condition]) -> Bytes {
        let changed = self.conflicts.changed_keys(context, conditions).await;
        let guess = || {
            let check = conditions.iter().find(|one| !is_of_read(one));
            let absent = conditions.iter().find(|one| one.is_of_absent_key());
            check.or(absent).or(conditions.last())?.key().cloned()
        };
        changed
            .into_iter()
            .flatten()
            .next()
            .or_else(guess)
            .unwrap_or_default()
    }

    async fn fetch(&self, context: &Context, keys: &[Bytes], large: Large) -> Result<ByKey> {
        let mut fetching = Fetching {
            fetcher: &self.fetcher,
            keys,
            large,
            job: Job::default(),
            limit: TimeLimit::new(&self.planner, context),
            found: ByKey::default(),
        };
        serve(&mut fetching).await?;
        Ok(fetching.found)
    }
}

/// Reads values, and waits for those whose slots are moving.
struct Fetching<'a> {
    fetcher: &'a Fetcher,
    keys: &'a [Bytes],
    large: Large,
    job: Job,
    limit: TimeLimit<'a>,
    found: ByKey,
}

impl Driver for Fetching<'_> {
    fn job(&mut self) -> &mut Job {
        &mut self.job
    }

    async fn attempt(&mut self) -> Next {
        let deadline = self.limit.span(Duration::ZERO).deadline;
        let fetched = self
            .fetcher
            .fetch_current(self.limit.context, self.keys, self.large, deadline)
            .await;
        let result = fetched.map(|found| {
            self.found = found;
            Outcome::Replies(Vec::new())
        });
        self.job.after(Tried::of_own(result), Instant::now() >= deadline)
    }

    async fn pause(&mut self, reason: RetryReason) -> bool {
        self.limit.pause(reason).await
    }
}
