//! Finishes prepared transactions that get no decision from their coordinator. The leader of a shard asks the
//! coordinator group, which answers from its log. If the log has no decision, the group logs an abort first.
//!
//! The leader waits for a while from when it first saw the transaction, by its monotonic clock. Replicated time is
//! unsuitable: after a clock was ahead for a moment, it stands still until the other clocks have caught up.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::Instant;

use crate::rpc::messages::{Failure, PeerReply, PeerRequest};
use crate::rpc::router::Router;
use quorate_base::bounds::RECOVERY_ASKS_MAX;
use quorate_base::{AttemptId, GroupId, Millis, TxnId};
use quorate_machine::{Body, Decision, Finish, Prepared, Request};
use quorate_raft::{Group, Groups};

/// Time for the coordinator to answer when an operator wants a transaction finished.
const RECOVER: Duration = Duration::from_secs(1);

pub(crate) struct Recovery {
    pub groups: Arc<Groups>,
    pub router: Router,
    /// How long a prepared transaction may be without a decision before the coordinator is asked.
    pub timeout_ms: Millis,
}

impl Recovery {
    /// Runs until the runtime ends.
    pub(crate) async fn run(self) {
        let mut tick = tokio::time::interval(Duration::from_millis((self.timeout_ms / 4).max(20)));
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let timeout = Duration::from_millis(self.timeout_ms);
        let mut seen: BTreeMap<(GroupId, AttemptId), Instant> = BTreeMap::new();
        loop {
            tick.tick().await;
            let now = Instant::now();
            let before = std::mem::take(&mut seen);
            for group in self.groups.all().into_iter().filter(Group::is_leader) {
                let overdue: Vec<Prepared> = group.peek(|machine| {
                    let prepared = machine
                        .as_shard()
                        .into_iter()
                        .flat_map(quorate_machine::Shard::prepared);
                    let mut is_overdue = |prepared: &Prepared| {
                        let key = (group.id(), prepared.attempt);
                        let since = before.get(&key).copied().unwrap_or(now);
                        seen.insert(key, since);
                        now - since > timeout
                    };
                    let overdue: Vec<Prepared> = prepared.filter(|p| is_overdue(p)).collect();
                    RECOVERY_ASKS_MAX.note_if(overdue.len() >= RECOVERY_ASKS_MAX.get());
                    overdue.into_iter().take(RECOVERY_ASKS_MAX.get()).collect()
                });
                let finish = |prepared| finish(&self.router, &group, prepared, timeout);
                let finished = overdue.into_iter().map(finish);
                futures::future::join_all(finished).await;
            }
        }
    }
}

/// Asks for the decisions on all attempts of `txn` that are prepared here, however recent they are.
pub(crate) fn recover<'a>(router: &'a Router, group: &'a Group, txn: TxnId) -> BoxFuture<'a, PeerReply> {
    Box::pin(async move {
        if !group.is_leader() {
            return PeerReply::Failed(Failure::NotLeader(group.leader().0));
        }
        let prepared: Vec<Prepared> = group.peek(|machine| {
            let shard = machine.as_shard().into_iter();
            let prepared = shard.flat_map(quorate_machine::Shard::prepared);
            prepared
                .filter(|prepared| prepared.attempt.txn == txn)
                .take(RECOVERY_ASKS_MAX.get())
                .collect()
        });
        let finished = prepared
            .into_iter()
            .map(|prepared| finish(router, group, prepared, RECOVER));
        futures::future::join_all(finished).await;
        PeerReply::Recovered
    })
}

async fn finish(router: &Router, group: &Group, prepared: Prepared, timeout: Duration) {
    let Prepared {
        attempt,
        coordinator,
        deadline,
        ..
    } = prepared;
    let ask = PeerRequest::Query { attempt, deadline };
    let reply = router.ask(coordinator, &ask, Instant::now() + timeout).await;
    // No decision yet. The shard must keep its locks, since the attempt may be committed. The next round asks again.
    let Ok(PeerReply::Decision(Some(decision))) = reply else {
        return;
    };
    // If another attempt of the transaction was committed, this one is aborted.
    let commit = matches!(decision, Decision::Commit { attempt: committed, .. } if committed == attempt);
    tracing::info!(group = %group.id(), %attempt, commit, "recovered a prepared transaction");
    let request = Request::anonymous(Body::Finish(Finish {
        attempt,
        commit,
        deadline,
    }));
    if let Err(e) = group.propose(request).await {
        tracing::debug!(group = %group.id(), %attempt, "not finished yet: {e}");
    }
}
