//! Orders the batches of nodes that keep changing each other's keys. Without that, those on busy keys would fail again and again.
//!
//! No committed result depends on turns, since the conditions of a commit decide whether it is valid. Progress does: without them, scripts
//! and `EXEC`s from all nodes on the same eight keys failed or timed out in one benchmark run of five.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout};

use crate::data_plane::blocking::contention::Contention;
use crate::data_plane::blocking::queued_client::QueuedClient;
use crate::data_plane::executor::computed::fetcher::{Fetcher, Fresh, Large, READ};
use crate::data_plane::executor::conflicts::Conflicts;
use crate::data_plane::executor::context::Context;
use crate::data_plane::executor::planner::Planner;
use crate::data_plane::executor::turns::KeyTurns;
use crate::data_plane::executor::waiters::Waiters;
use crate::data_plane::jobs::Scheduled;
use crate::rpc::messages::PeerRequest;
use crate::rpc::router::Router;
use crate::rpc::sent::Wait;
use crate::settings::Settings;
use quorate_machine::Condition;
use quorate_machine::commands::{Need, Waits};

/// A batch waits for a turn for as long as a script may run, and this.
const TURN: Duration = Duration::from_secs(1);
/// Time for other nodes to hear of contended keys.
const TELL: Duration = Duration::from_millis(200);
/// The name of the group for jobs on all keys.
const ALL_KEYS: Bytes = Bytes::from_static(b"__quorate__:all-keys");

pub(crate) struct GroupTurns {
    pub router: Router,
    pub settings: Settings,
    pub contention: Arc<Contention>,
    pub conflicts: Arc<Conflicts>,
    pub key_turns: Arc<KeyTurns>,
    pub planner: Arc<Planner>,
    pub fetcher: Arc<Fetcher>,
    pub waiters: Arc<Waiters>,
}

impl GroupTurns {
    /// If any of a batch's keys is contended, waits for a turn among all batches of the cluster on its group. The turn ends when it is
    /// dropped. Also returns where the batch's values may come from.
    pub(crate) async fn take_turn(
        &self,
        context: &Context,
        batch: &[Box<Scheduled>],
        keys: &[Bytes],
    ) -> (Option<QueuedClient>, Fresh) {
        let has_failed = batch.iter().any(|one| one.job.is_alone || one.job.conflicts > 0);
        let is_ahead = batch.iter().any(|one| one.job.skips_batches);
        let Some(group) = self.contention.group_of(keys).filter(|_| !is_ahead) else {
            return (
                None,
                if has_failed || is_ahead {
                    Fresh::Newest
                } else {
                    Fresh::Likely
                },
            );
        };
        // A home prevents conflicts, so nothing else shows that several gateways still use the keys.
        if batch.iter().any(|one| one.gateway != batch[0].gateway) {
            self.renew_contention(self.contention.ending(keys.iter()));
        }
        let is_usual = !has_failed && self.planner.home_node(&group) == self.router.me();
        let client = self.wait_for_turn(context, group).await;
        (Some(client), if is_usual { Fresh::Turn } else { Fresh::Newest })
    }

    /// Jobs on all keys take turns with each other too, before any other turn. Each would use up the other's reservation.
    pub(crate) async fn take_turn_on_all_keys(
        &self,
        context: &Context,
        batch: &[Box<Scheduled>],
    ) -> Option<QueuedClient> {
        if !batch
            .iter()
            .any(|one| one.job.needs_all && !one.job.skips_batches)
        {
            return None;
        }
        Some(Box::pin(self.wait_for_turn(context, ALL_KEYS)).await)
    }

    async fn wait_for_turn(&self, context: &Context, group: Bytes) -> QueuedClient {
        let has_queue = self.planner.has_leader(self.planner.ring().shard_of(&group));
        // Blocking commands wait for the same key in queues of their own.
        let waits = Waits {
            keys: vec![(group, Need::Turn)],
            timeout_ms: None,
        };
        let began = Instant::now();
        let mut client = self.waiters.join_wait_queues(&waits, began);
        if has_queue {
            // Without a turn, the batch runs as if its keys weren't contended.
            let _ = timeout(self.settings.script_time_limit() + TURN, client.turn()).await;
        }
        context.sent.note_wait(Wait::Turn, began.elapsed());
        client
    }

    /// Improves the chances of the jobs of a batch whose conditions didn't hold. `took`: how long it needed until its commit.
    pub(crate) async fn learn_from_conflict(
        &self,
        context: &Context,
        batch: &mut [Box<Scheduled>],
        touched: Vec<Condition>,
        took: Duration,
        had_turn: bool,
    ) {
        let is_alone = batch.iter().any(|one| one.job.is_alone);
        let conflicts = batch.iter().map(|one| one.job.conflicts).max().unwrap_or(0);
        let watches = batch.iter().any(|one| !one.job.request.conditions.is_empty());
        let looks = watches || !had_turn;
        // With the group's turn, it has lost against plain writes. A reservation helps only after a loss, but turns on these keys prevent it.
        let may_dispute = had_turn && !watches && self.key_turns.counts_loss_on(touched.len());
        let changed = if looks || may_dispute {
            self.changed_keys(context, &touched).await
        } else {
            Vec::new()
        };
        if may_dispute {
            self.key_turns.note_loss(changed.iter());
        }
        // A job with conditions counts when they have failed.
        let reruns = batch.iter().filter(|one| one.job.request.conditions.is_empty());
        self.conflicts
            .note_reruns(reruns.count(), if watches { &[] } else { &changed });
        if looks {
            // If no key of the run has changed, a watched one has, and the job ends. But a run that has read a whole shard may have lost
            // against a write to any key.
            let has_read_all = touched
                .iter()
                .any(|condition| matches!(condition, Condition::Whole { .. }));
            if watches && changed.is_empty() && !has_read_all {
                return;
            }
            self.fetcher.lagging.note(&changed);
            // After the first run, the values may only have been too old.
            if (is_alone || conflicts > 0) && self.contention.note(&changed) {
                self.tell_contention(changed);
            }
        } else if conflicts == 1 {
            // Plain writes are held back by now, so the second conflict is probably with a gateway that takes no turns.
            self.renew_contention(touched.iter().filter_map(Condition::key).cloned().collect());
        }
        if let Some(first) = batch.first_mut().filter(|_| had_turn || is_alone) {
            first.reservation = Some((touched, took));
        }
    }

    /// The keys that have changed since a run has read them.
    async fn changed_keys(&self, context: &Context, touched: &[Condition]) -> Vec<Bytes> {
        let keys: Vec<Bytes> = touched.iter().filter_map(Condition::key).cloned().collect();
        let Ok(now) = self
            .fetcher
            .fetch(
                context,
                &keys,
                Fresh::Newest,
                Large::Refer(READ),
                Instant::now() + READ,
            )
            .await
        else {
            return keys;
        };
        let has_changed = |condition: &&Condition| {
            let now = condition.key().and_then(|key| now.get(key));
            now.is_some_and(|(_, now)| now.clone().for_commit() != (*condition).clone().for_commit())
        };
        let changed = touched.iter().filter(has_changed).filter_map(Condition::key);
        changed.cloned().collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Lets the batches on these keys take turns on all nodes, also if this node knows of it: the others may have forgotten it.
    fn renew_contention(&self, keys: Vec<Bytes>) {
        if !keys.is_empty() {
            self.contention.note(&keys);
            self.tell_contention(keys);
        }
    }

    fn tell_contention(&self, keys: Vec<Bytes>) {
        let router = self.router.clone();
        quorate_host::spawn(async move {
            let request = PeerRequest::Contended(keys);
            let limit = Instant::now() + TELL;
            router.ask_nodes(router.linked(), &request, limit).await;
        });
    }
}
