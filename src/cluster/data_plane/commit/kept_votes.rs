//! Lets shards forget the votes of committed attempts. A shard keeps them because the coordinator may inquire about
//! an attempt while its log shows it as staged. Once it doesn't, the shard's leader logs that the votes can be
//! forgotten.
//!
//! An attempt is staged before any shard commits it. So for these attempts "not staged" means "decided", never "not
//! staged yet".

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;

use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::router::Router;
use quorate_base::bounds::FORGET_ASKS_MAX;
use quorate_base::{AttemptId, GroupId};
use quorate_host::until_beat;
use quorate_machine::{Body, Read, Request, Seen, Shard};
use quorate_raft::{Group, Groups};

const EVERY: Duration = Duration::from_millis(100);
/// So few votes are worth a log entry only in every tenth round.
const FEW: usize = 16;
/// Time for a coordinator to answer.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Runs until the runtime ends.
pub(crate) async fn run(groups: Arc<Groups>, router: Router) {
    let mut tick = tokio::time::interval(EVERY);
    for is_thorough in (0..10).map(|round| round == 0).cycle() {
        tick.tick().await;
        tick.reset_after(until_beat(EVERY));
        let led = groups.all().into_iter().filter(quorate_raft::Group::is_leader);
        let questions: Vec<_> = led
            .flat_map(|group| {
                let kept = group.peek(|machine| machine.as_shard().map(by_coordinator).unwrap_or_default());
                kept.into_iter()
                    .filter(move |(_, attempts)| {
                        is_thorough || attempts.len() > FEW.min(FORGET_ASKS_MAX.get() - 1)
                    })
                    .map(move |(coordinator, attempts)| (group.clone(), coordinator, attempts))
            })
            .collect();
        let router = &router;
        let forget = |(group, coordinator, attempts)| forget(router, group, coordinator, attempts);
        join_all(questions.into_iter().map(forget)).await;
    }
}

fn by_coordinator(shard: &Shard) -> BTreeMap<GroupId, Vec<AttemptId>> {
    let mut kept: BTreeMap<GroupId, Vec<AttemptId>> = BTreeMap::new();
    for (attempt, coordinator) in shard.kept() {
        let attempts = kept.entry(coordinator).or_default();
        if !FORGET_ASKS_MAX.is_reached(attempts.len()) {
            attempts.push(attempt);
        }
    }
    kept
}

async fn forget(router: &Router, group: Group, coordinator: GroupId, attempts: Vec<AttemptId>) {
    let request = PeerRequest::Read(Read::Staged(attempts.clone()));
    let reply = router.ask(coordinator, &request, Instant::now() + TIMEOUT).await;
    // Without an answer, keep the votes: a new leader that found none would abort a committed attempt. The next round asks again.
    let Ok(PeerReply::Seen(Seen::Staged(staged))) = reply else {
        return;
    };
    let staged: BTreeSet<AttemptId> = staged.into_iter().collect();
    let decided: Vec<AttemptId> = attempts.into_iter().filter(|a| !staged.contains(a)).collect();
    if decided.is_empty() {
        return;
    }
    if let Err(e) = group.propose(Request::anonymous(Body::Forget(decided))).await {
        tracing::debug!(group = %group.id(), "votes are not forgotten yet: {e}");
    }
}
