//! Finds transactions that have lost already, so that they cost no log entry and fail no batch. Counts conflicts for operators.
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

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::context::Context;
use super::planner::Planner;
use super::shards::reader::{ReadOptions, Reader};
use super::turns::{KeyTurns, is_of_watch, written_by};
use crate::data_plane::sketch::{KeySketch, KeyUses};
use crate::rpc::sent::{Sent, Wait};
use quorate_base::measures::Count;
use quorate_base::{GroupId, Mutant, mutant};
use quorate_machine::Condition;
use quorate_machine::key_table::key_hash;
use quorate_txn::{Execution, Job};

/// Only the first conditions of a job are looked at, since that happens on the thread that serves clients.
const CONDITIONS_MAX: usize = 64;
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
        if job.request.has_turn && !has_failed {
            // Its keys have most likely not changed, and others wait for it.
            return false;
        }
        // Without a replica, only the past tells that a read is worth its round trip.
        let is_doubtful = |(key, is_doubted): (&Bytes, Option<bool>)| {
            is_doubted.unwrap_or_else(|| has_failed || self.keys.lock().has(key))
        };
        self.look_at(&job.request.conditions).any(is_doubtful) && job.takes_check()
    }

    /// The key of each condition, and whether the replica here doubts it. `None`: there is none that can tell.
    fn look_at<'a>(&'a self, conditions: &'a [Condition]) -> impl Iterator<Item = (&'a Bytes, Option<bool>)> {
        conditions.iter().take(CONDITIONS_MAX).filter_map(|condition| {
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

    /// Counts a transaction whose conditions have failed.
    pub(crate) fn note_lost(&self, request: &Execution) {
        self.watches.add(1);
        let mut keys: Vec<_> = self.look_at(&request.conditions).collect();
        // The shards don't tell which key it was. If the replicas here can't either, each of them may have been.
        if keys.iter().any(|(_, is_doubted)| *is_doubted == Some(true)) {
            keys.retain(|(_, is_doubted)| *is_doubted == Some(true));
        }
        if request.conditions.iter().any(is_of_watch) {
            // Those who only watch a key don't make each other fail, so turns would needlessly run them one by one.
            let written = written_by(request.commands.iter());
            let lost = keys.iter().map(|(key, _)| *key);
            self.turns
                .note_loss(lost.filter(|key| written.contains(&key_hash(key))));
        }
        self.keys
            .lock()
            .note(keys.iter().map(|(key, _)| &key[..]), true, Instant::now());
    }

    /// Counts an interactive transaction that has found, before its commit, that this key has changed.
    pub(crate) fn note_outdated(&self, key: &[u8]) {
        self.watches.add(1);
        self.keys.lock().note([key].into_iter(), true, Instant::now());
    }

    /// Counts `jobs` reruns, and one conflict for each of the `changed` keys that have caused them.
    pub(crate) fn note_reruns(&self, jobs: usize, changed: &[Bytes]) {
        self.reruns.add(jobs as u64);
        self.keys
            .lock()
            .note(changed.iter().map(|key| &key[..]), true, Instant::now());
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
