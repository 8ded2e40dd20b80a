//! Finds transactions that have lost already, so that they cost no log entry and fail no batch. Decides which keys become
//! disputed after a loss, and counts conflicts for operators.
//!
//! ```text
//!  a job is about to start ─▶ does the replica here know of a later write? ─┬─ no, as for all cold keys ─▶ commit
//!                                              yes ─▶ a linearizable read ─┬┴─ the conditions hold, or no answer
//!                                                                          └── one fails ─▶ nil
//! ```
//!
//! **Why this is correct.** The replica may be stale, so it only raises a doubt. The read happens between the `EXEC` and its reply, and a
//! transaction whose condition fails at that moment can be taken to have run then, without an effect. One shard's answer is enough for
//! that. If the job has a client's number, an earlier copy of it may be what has changed the key, so the number is settled before the nil
//! is told ([`Job::ended`]). A job that passes is not trusted: its commit checks the conditions again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::context::Context;
use super::planner::Planner;
use super::shards::reader::{ReadOptions, Reader};
use super::shards::versions::versions;
use super::turns::{KEYS_MAX, KeyTurns, is_of_read};
use crate::data_plane::disputes::of_shard;
use crate::data_plane::sketch::{KeySketch, KeyUses};
use crate::rpc::sent::{Sent, Wait};
use quorate_base::measures::Count;
use quorate_base::{GroupId, Mutant, mutant};
use quorate_machine::Condition;
use quorate_machine::key_table::key_hash;
use quorate_txn::Job;

/// After so many losses in a row, the keys that have changed become disputed. After twice as many all keys of the transaction do, since it
/// may be another one each time.
const STREAK: u8 = 3;
/// Time for the read. It waits for locks, and a transaction that holds them may be stuck.
const READ: Duration = Duration::from_millis(500);

pub struct Conflicts {
    planner: Arc<Planner>,
    reader: Arc<Reader>,
    turns: Arc<KeyTurns>,
    watches: Count,
    reruns: Count,
    keys: Mutex<KeySketch>,
}

impl Conflicts {
    pub(crate) fn new(planner: Arc<Planner>, reader: Arc<Reader>, turns: Arc<KeyTurns>) -> Conflicts {
        Conflicts {
            turns,
            planner,
            reader,
            watches: Count::default(),
            reruns: Count::default(),
            keys: Mutex::default(),
        }
    }

    /// Whether to check the job's conditions by a read before its next attempt.
    pub(crate) fn doubts(&self, job: &mut Job) -> bool {
        let has_failed = job.conflicts > 0;
        let compares = || {
            job.request
                .conditions
                .iter()
                .any(|one| one.compared_key().is_some())
        };
        if job.request.has_turn && !has_failed && !compares() {
            // It has read its keys in its turn, and others wait for it.
            return false;
        }
        // Without a replica, only the past tells that a read is worth its round trip.
        let is_doubtful = |(key, is_doubted): (&Bytes, Option<bool>)| {
            is_doubted.unwrap_or_else(|| has_failed || self.turns.disputes.has_lost_on(key_hash(key)))
        };
        self.look_at(job.request.conditions.iter()).any(is_doubtful) && job.takes_check()
    }

    /// The key of each condition, and whether the replica here doubts it. `None`: there is none that can tell. Only the first ones
    /// are looked at, since this thread serves clients.
    fn look_at<'a>(
        &'a self,
        conditions: impl Iterator<Item = &'a Condition>,
    ) -> impl Iterator<Item = (&'a Bytes, Option<bool>)> {
        conditions.take(KEYS_MAX).filter_map(|condition| {
            let key = condition.key()?;
            let replica = self
                .planner
                .router
                .live_replica(GroupId::Shard(self.planner.ring().shard_of(key)));
            let is_doubted = replica.and_then(|group| group.peek(|machine| machine.doubts(condition)));
            Some((key, is_doubted))
        })
    }

    /// Whether a linearizable read finds that one of the conditions fails. Without an answer, the job's next attempt finds out, or meets
    /// the same error.
    pub(crate) async fn has_lost(&self, context: &Context, conditions: &[Condition]) -> bool {
        let Some(plan) = self.planner.plan_for(&[], conditions) else {
            return false;
        };
        let began = Instant::now();
        let read = self
            .reader
            .read_each(context, &plan.work, ReadOptions::REPLIES, began + READ)
            .await;
        // However short it was: it is rare, and tells that the keys were in doubt.
        context.sent.note(Sent::Waited(Wait::Check, began.elapsed()));
        matches!(read, Ok(None)) || mutant::is(Mutant::DoubtTakenForLoss)
    }

    /// The keys that have changed since they were read with these conditions, in their order. `None`: their shards don't answer in time.
    pub(crate) async fn changed_keys(
        &self,
        context: &Context,
        conditions: &[Condition],
    ) -> Option<Vec<Bytes>> {
        let keys: Vec<Bytes> = conditions.iter().filter_map(Condition::key).cloned().collect();
        let current = versions(&self.planner, &self.reader, context, &keys, false);
        let current = timeout(READ, current).await.ok()?.ok()?.into_iter();
        let current: BTreeMap<_, _> = current
            .map(|one| (one.key().cloned(), one.for_commit()))
            .collect();
        let has_changed = |one: &&Condition| {
            let now = current.get(&one.key().cloned());
            is_of_read(one) && now.is_some_and(|now| *now != (*one).clone().for_commit())
        };
        Some(
            conditions
                .iter()
                .filter(has_changed)
                .filter_map(Condition::key)
                .cloned()
                .collect(),
        )
    }

    /// Counts a client's transaction whose conditions have failed. It would have `written` the keys with these hashes. `losses` are those of
    /// [`Execution::losses`](quorate_txn::Execution::losses).
    pub(crate) async fn note_lost(
        &self,
        context: &Context,
        conditions: &[Condition],
        written: &BTreeSet<u64>,
        losses: Option<u8>,
    ) {
        self.watches.add(1);
        self.count(&self.suspects(conditions.iter()));
        let read = || conditions.iter().filter(|one| is_of_read(one));
        if self.turns.limit().is_zero() || read().next().is_none() {
            return;
        }
        // Those who only watch a key don't make each other fail, so turns would needlessly run them one by one.
        let is_written = |one: &&Condition| one.key().is_some_and(|key| written.contains(&key_hash(key)));
        let lost = self.suspects(read().filter(is_written));
        self.turns
            .note_loss(lost.iter().map(|key| key_hash(key)).collect());
        // Unless one of them starves.
        let streak = losses.map_or(0, |own| {
            self.turns.losers.note_loss(conditions).max(own.saturating_add(1))
        });
        if streak >= 2 * STREAK {
            self.turns.dispute(read().filter_map(Condition::key));
        } else if streak >= STREAK {
            let changed = self.changed_keys(context, conditions).await;
            self.turns.dispute(changed.iter().flatten());
        }
    }

    /// The keys of failed conditions. The shards don't tell which it was, so each may have been that the replica here can't clear.
    fn suspects<'a>(&'a self, conditions: impl Iterator<Item = &'a Condition>) -> Vec<Bytes> {
        let mut keys: Vec<_> = self.look_at(conditions).collect();
        if keys.iter().any(|(_, is_doubted)| *is_doubted == Some(true)) {
            keys.retain(|(_, is_doubted)| *is_doubted == Some(true));
        }
        keys.into_iter().map(|(key, _)| key.clone()).collect()
    }

    /// Counts a batch of computed jobs whose commit has failed. Returns false if only a key that one of them watches has changed, and none
    /// that their run has `touched`.
    pub(crate) async fn note_rerun(&self, context: &Context, jobs: &[&Job], touched: &[Condition]) -> bool {
        let all = || touched.iter().filter_map(Condition::key).cloned().collect();
        let changed = self.changed_keys(context, touched).await.unwrap_or_else(all);
        // A job with conditions counts when they have failed.
        let reruns = jobs
            .iter()
            .filter(|job| job.request.conditions.is_empty())
            .count();
        self.reruns.add(reruns as u64);
        if reruns == jobs.len() {
            self.count(&changed);
        }
        let conflicts = jobs.iter().map(|job| job.conflicts).max().unwrap_or(0);
        if conflicts == 0 && !jobs.iter().any(|job| job.is_alone) {
            // The values may only have been too old.
            self.turns
                .note_loss(changed.iter().take(KEYS_MAX).map(|key| key_hash(key)).collect());
        } else {
            self.turns.dispute(changed.iter());
        }
        if conflicts + 1 >= u32::from(STREAK) {
            // Large batches on many keys lose on other ones each time.
            let shards: BTreeSet<u64> = self
                .turns
                .hashes(changed.iter())
                .map(|(shard, _)| of_shard(shard))
                .collect();
            self.turns.note_loss(Vec::from_iter(shards));
        }
        // A run that has read a whole shard may have lost against a write to any key.
        reruns == jobs.len()
            || !changed.is_empty()
            || touched.iter().any(|one| matches!(one, Condition::Whole { .. }))
    }

    fn count(&self, keys: &[Bytes]) {
        self.keys
            .lock()
            .note(keys.iter().map(|key| &key[..]), true, Instant::now());
    }

    /// The conflicts so far, by their kind:
    ///
    /// | name | meaning |
    /// |---|---|
    /// | `watch` | a transaction of this node's clients has had no effect, because a key had changed or a condition has failed |
    /// | `rerun` | a script or another computed job has run again here, because what it had read had changed |
    #[must_use]
    pub fn counts(&self) -> [(&'static str, u64); 2] {
        [("watch", self.watches.get()), ("rerun", self.reruns.get())]
    }

    /// The keys of recent conflicts.
    #[must_use]
    pub fn keys(&self) -> Vec<KeyUses> {
        self.keys.lock().counted(Instant::now()).1
    }
}
