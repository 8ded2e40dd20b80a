//! Reads several shards as of one moment: without locks if their keys stay unchanged meanwhile, and otherwise as a transaction.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::reads::ReadOptions;
use super::{Execution, Outcome, Ran, WriteOptions};
use crate::node::Node;
use quorate_base::{Error, Result};
use quorate_machine::Condition;
use quorate_txn::{Plan, Route, Work, with_locks};

/// Maximum number of tries to read several shards without locks.
const SNAPSHOT_TRIES: usize = 3;
/// No further try begins after this time. A try that takes longer has mostly waited for the locks of writers, and so would the next one.
const SNAPSHOT_TIME: Duration = Duration::from_millis(2);

impl Node {
    /// `may_merge` is false after the request's batch has failed.
    pub(super) async fn read_shards(
        &self,
        request: &Execution,
        plan: Plan,
        may_merge: bool,
        asked: WriteOptions,
    ) -> Result<Outcome> {
        if let Some(ran) = self.read_snapshot(&plan, asked.deadline).await? {
            return self.outcome_of(request, &plan, plan.work.len(), ran).await;
        }
        let done = if may_merge && with_locks(request, self) == Route::Merge {
            Box::pin(self.schedule(request.clone(), Some(plan), false, asked.deadline)).await
        } else {
            Box::pin(self.execute_planned(request, plan, Route::Commit, asked)).await
        };
        done.map_err(|error| match error {
            // A read has no effect, whether it was committed or not.
            Error::Unknown { why, .. } if request.id.is_none() => Error::Unavailable(why),
            error => error,
        })
    }

    /// `None`: the data has changed during each try, so locks are needed.
    async fn read_snapshot(&self, plan: &Plan, deadline: Instant) -> Result<Option<Ran>> {
        let last_try = Instant::now() + SNAPSHOT_TIME;
        for _ in 0..SNAPSHOT_TRIES {
            let wanted = ReadOptions {
                versions: true,
                ..ReadOptions::REPLIES
            };
            let Some((replies, touched)) = self.read_each(&plan.work, wanted, deadline).await? else {
                return Ok(Some(Ran::Conflict));
            };
            let check = |(shard, mut conditions): (u16, Vec<Condition>)| {
                conditions.extend(plan.work.get(&shard).and_then(Work::given));
                let commands = Vec::new();
                (shard, Work { commands, conditions })
            };
            let checks: BTreeMap<u16, Work> = touched.into_iter().map(check).collect();
            if self
                .read_each(&checks, ReadOptions::REPLIES, deadline)
                .await?
                .is_some()
            {
                return Ok(Some(Ran::Replies(replies)));
            }
            if Instant::now() >= last_try {
                break;
            }
        }
        Ok(None)
    }
}
