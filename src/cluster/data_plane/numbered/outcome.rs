//! Finds the outcome of a request or transaction by its id (`TXN STATUS`, `INFO`, `WAIT` and `RESOLVE`), and
//! settles it if there is none.
//!
//! ```text
//!  ask all groups that can have executed it ─┬─ one has executed it ─▶ committed
//!                                            ├─ all have refused it ─▶ aborted
//!                                            ├─ one is running it ───▶ unknown-yet
//!                                            └─ no group knows it ───▶ log a `Withdraw` in each, and look at the answers again
//! ```
//!
//! **Why "aborted" is final.** A gateway's id mostly names the one group that can execute it; any other id may reach
//! every group. Each of these groups has logged that it refuses the id. A request with that id that arrives
//! later, be it the first copy or a retry, comes after that log entry and is refused as well. So is a
//! transaction that asks to be staged. The refusal of a single group is not enough, because an earlier lookup
//! may not have reached the others. Shards that are created later get the refusals together with their first slots.
//!
//! All of this is for recent ids, which no group has forgotten, and for sessions as the cluster records them. `questions.rs` deals with
//! the ids that users name.
//!
//! These answers are no refusals: *finished* (it may have been executed and forgotten), *full* (the refusal was
//! not recorded), *parked* (it may still run), *staged* (it may be committed), and no answer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::time::Instant;

use crate::data_plane::commit::settlement::withdraw;
use crate::data_plane::executor::planner::Planner;
use crate::rpc::agreed::HOME;
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::router::Router;
use quorate_base::{Error, GroupId, RequestId, Result, TxnId, gateway_of};
use quorate_machine::{Decision, Fate, Read, Refusal, Response, Seen};

/// Pause before an undecided outcome is looked up again. It doubles each time.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// Time for one lookup, even if `TXN WAIT` has a shorter timeout.
pub(super) const LOOK: Duration = Duration::from_millis(500);
/// Time for the shards to finish a transaction that was settled.
const RECOVER: Duration = Duration::from_secs(1);

/// What is known about an id. `Committed` and `Aborted` are final.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestOutcome {
    Committed,
    Aborted,
    UnknownYet,
}

impl RequestOutcome {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            RequestOutcome::Committed => "committed",
            RequestOutcome::Aborted => "aborted",
            RequestOutcome::UnknownYet => "unknown-yet",
        }
    }
}

/// What one group reports about an id.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Finding {
    Committed,
    /// Not executed, and refused from now on.
    Refused,
    /// The group is running it, or it waits there.
    TransactionRow,
    /// A coordinator has staged it: its participants determine the outcome.
    Staged,
    /// The record is gone. It may have been executed, and will not be executed again.
    Forgotten,
    /// The group has no record of it.
    Nothing,
    /// The group did not answer, for this reason.
    Silent(String),
}

type Findings = BTreeMap<GroupId, Finding>;

pub struct OutcomeLookup {
    pub(crate) router: Router,
    pub(crate) planner: Arc<Planner>,
}

impl OutcomeLookup {
    /// The outcome of a request or transaction. If no group knows the id, all refuse it from now on.
    ///
    /// # Errors
    /// A group could not be asked, so the outcome cannot be told.
    pub async fn status_of(&self, id: TxnId) -> Result<RequestOutcome> {
        self.find_out(id, Instant::now() + self.planner.request_timeout())
            .await
    }

    /// What is known about the id, without settling it, and the groups that did not answer.
    pub async fn known_of(&self, id: TxnId) -> (RequestOutcome, Vec<GroupId>) {
        let findings = self.look(id, self.executors(id), Instant::now() + LOOK).await;
        let silent = findings
            .iter()
            .filter(|(_, finding)| matches!(finding, Finding::Silent(_)));
        (verdict(&findings), silent.map(|(&group, _)| group).collect())
    }

    /// Looks the outcome up until it is final or `limit` has passed.
    pub async fn wait_for(&self, id: TxnId, limit: Duration) -> RequestOutcome {
        let end = Instant::now() + limit;
        let mut pause = PAUSE_MIN;
        loop {
            let now = Instant::now();
            let look = end.max(now + LOOK).min(now + self.planner.request_timeout());
            // On an error, the next try may reach the groups that did not answer.
            if let Ok(known @ (RequestOutcome::Committed | RequestOutcome::Aborted)) =
                self.find_out(id, look).await
            {
                return known;
            }
            if Instant::now() >= end {
                return RequestOutcome::UnknownYet;
            }
            tokio::time::sleep_until(end.min(Instant::now() + pause)).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    /// Settles the outcome at once, even if a group is still running the transaction. If it is staged, its
    /// participants determine the outcome; otherwise it is aborted, unless it was executed.
    pub async fn resolve_now(&self, id: TxnId) -> RequestOutcome {
        let deadline = Instant::now() + self.planner.request_timeout();
        let asked = self.executors(id);
        let mut known = self.settle_all(id, asked.clone(), true, deadline).await;
        if known == RequestOutcome::Aborted {
            known = match self.unasked(id, &asked, deadline).await {
                Ok(others) => self.settle_all(id, others, true, deadline).await,
                Err(_) => RequestOutcome::UnknownYet,
            };
        }
        if known != RequestOutcome::UnknownYet {
            // Shards that have prepared it ask for the decision after a while. This makes them ask now.
            let request = PeerRequest::Recover(id);
            let shards = self.router.all_groups().into_iter();
            let shards = shards.filter(|group| matches!(group, GroupId::Shard(_)));
            let asked = shards.map(|group| self.router.ask(group, &request, Instant::now() + RECOVER));
            join_all(asked).await;
        }
        known
    }

    /// Makes sure that no group executes the request from now on, apart from the `skipped` ones. Returns whether one is known to have
    /// executed it. `None`: a group hasn't answered.
    pub async fn rule_out(&self, id: RequestId, skipped: &[GroupId]) -> Option<bool> {
        let deadline = Instant::now() + self.planner.request_timeout();
        let mut asked = skipped.to_vec();
        loop {
            let mut groups = self.executors(id);
            groups.retain(|group| !asked.contains(group));
            if groups.is_empty() {
                return Some(false);
            }
            asked.extend(&groups);
            if verdict(&self.look(id, groups.clone(), deadline).await) == RequestOutcome::Committed
                || self.settle(id, groups, true, deadline).await? == RequestOutcome::Committed
            {
                return Some(true);
            }
            // This node may not have known all groups.
            if !skipped.contains(&HOME) {
                self.router.confirm_map(deadline).await.ok()?;
            }
        }
    }

    /// The groups that may have executed a request with this id.
    pub(super) fn executors(&self, id: RequestId) -> Vec<GroupId> {
        let all = self.router.all_groups();
        match gateway_of(id.session) {
            Some((node, group)) if self.planner.has_had(node) && all.contains(&group) => vec![group],
            _ => all,
        }
    }

    async fn find_out(&self, id: TxnId, deadline: Instant) -> Result<RequestOutcome> {
        let asked = self.executors(id);
        match self.find_out_from(id, &asked, deadline).await? {
            RequestOutcome::Aborted => {
                let others = self.unasked(id, &asked, deadline).await?;
                Ok(self.settle_all(id, others, false, deadline).await)
            }
            known => Ok(known),
        }
    }

    /// The groups that may have executed the request and weren't asked, because this node didn't know of them.
    async fn unasked(&self, id: TxnId, asked: &[GroupId], deadline: Instant) -> Result<Vec<GroupId>> {
        // The id names its group.
        if asked.len() == 1 {
            return Ok(Vec::new());
        }
        self.router.confirm_map(deadline).await?;
        let mut others = self.executors(id);
        others.retain(|group| !asked.contains(group));
        Ok(others)
    }

    async fn find_out_from(
        &self,
        id: TxnId,
        groups: &[GroupId],
        deadline: Instant,
    ) -> Result<RequestOutcome> {
        let findings = self.look(id, groups.to_vec(), deadline).await;
        let known = verdict(&findings);
        if known != RequestOutcome::UnknownYet
            || findings
                .values()
                .any(|finding| *finding == Finding::TransactionRow)
        {
            return Ok(known);
        }
        for (group, finding) in &findings {
            if let Finding::Silent(why) = finding {
                return Err(Error::Unavailable(format!("{group} does not answer: {why}")));
            }
        }
        let open = findings
            .into_iter()
            .filter(|(_, finding)| *finding != Finding::Refused);
        Ok(self
            .settle_all(id, open.map(|(group, _)| group).collect(), false, deadline)
            .await)
    }

    async fn look(&self, id: TxnId, groups: Vec<GroupId>, deadline: Instant) -> Findings {
        let look = |group| async move {
            let request = PeerRequest::Read(Read::Status(id));
            match self.router.ask(group, &request, deadline).await {
                Ok(PeerReply::Seen(Seen::Decision(decision))) => finding_of(&decision),
                Ok(PeerReply::Seen(Seen::Request(Fate::Executed))) => Finding::Committed,
                Ok(PeerReply::Seen(Seen::Request(Fate::Refused))) => Finding::Refused,
                Ok(PeerReply::Seen(Seen::Request(Fate::Waits))) => Finding::TransactionRow,
                Ok(_) => Finding::Nothing,
                Err(error) => Finding::Silent(error.to_string()),
            }
        };
        ask_each(groups, look).await
    }

    /// Settles the id in `groups`: all that it can have reached, except those that have refused it already.
    async fn settle_all(
        &self,
        id: TxnId,
        groups: Vec<GroupId>,
        now: bool,
        deadline: Instant,
    ) -> RequestOutcome {
        let settled = self.settle(id, groups, now, deadline).await;
        settled.unwrap_or(RequestOutcome::UnknownYet)
    }

    /// `None`: a group may still execute the request. Otherwise the outcome is unknown only if it is forgotten.
    async fn settle(
        &self,
        id: TxnId,
        groups: Vec<GroupId>,
        now: bool,
        deadline: Instant,
    ) -> Option<RequestOutcome> {
        let mut open = groups;
        let mut forgotten = false;
        let mut pause = PAUSE_MIN;
        loop {
            let findings = ask_each(open.clone(), |group| self.settle_one(id, group, now, deadline)).await;
            if verdict(&findings) == RequestOutcome::Committed {
                return Some(RequestOutcome::Committed);
            }
            forgotten |= findings.values().any(|finding| *finding == Finding::Forgotten);
            open.retain(|group| !matches!(findings.get(group), Some(Finding::Refused | Finding::Forgotten)));
            if open.is_empty() {
                return Some(if forgotten {
                    RequestOutcome::UnknownYet
                } else {
                    RequestOutcome::Aborted
                });
            }
            // A transaction that is running goes on, unless it is to be settled now.
            let hopeless = !now
                && findings
                    .values()
                    .any(|finding| *finding == Finding::TransactionRow);
            if hopeless || Instant::now() + pause >= deadline {
                return None;
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    async fn settle_one(&self, id: TxnId, group: GroupId, now: bool, deadline: Instant) -> Finding {
        let request = match group {
            GroupId::Coordinator(_) => PeerRequest::Settle { txn: id, now },
            GroupId::Shard(_) => PeerRequest::Propose(withdraw(id)),
        };
        match self.router.ask(group, &request, deadline).await {
            Ok(PeerReply::Decision(Some(decision))) => finding_of(&decision),
            Ok(PeerReply::Decision(None)) => Finding::TransactionRow,
            Ok(PeerReply::Response(response)) => match response {
                Response::Replies(_) => Finding::Committed,
                Response::Conflict | Response::Refused(Refusal::Deadline) => Finding::Refused,
                Response::Refused(Refusal::Finished) => Finding::Forgotten,
                Response::Staged(_) => Finding::Staged,
                // Either the recorded response to the request, or only that to this `Withdraw`.
                Response::Refused(Refusal::Full) => self.look_at(id, group, deadline).await,
                _ => Finding::Nothing,
            },
            Ok(_) => Finding::Nothing,
            Err(error) => Finding::Silent(error.to_string()),
        }
    }

    async fn look_at(&self, id: TxnId, group: GroupId, deadline: Instant) -> Finding {
        let request = PeerRequest::Read(Read::Status(id));
        match self.router.ask(group, &request, deadline).await {
            Ok(PeerReply::Seen(Seen::Request(Fate::Refused))) => Finding::Refused,
            _ => Finding::Nothing,
        }
    }
}

/// Asks all groups at the same time. Stops at the first that reports a commit.
async fn ask_each<F: Future<Output = Finding>>(
    groups: Vec<GroupId>,
    request: impl Fn(GroupId) -> F,
) -> Findings {
    let asked = groups.into_iter().map(|group| {
        let finding = request(group);
        async move { (group, finding.await) }
    });
    let mut asked: FuturesUnordered<_> = asked.collect();
    let mut findings = Findings::new();
    while let Some((group, finding)) = asked.next().await {
        let last = finding == Finding::Committed;
        findings.insert(group, finding);
        if last {
            break;
        }
    }
    findings
}

fn verdict(findings: &Findings) -> RequestOutcome {
    if findings.values().any(|finding| *finding == Finding::Committed) {
        RequestOutcome::Committed
    } else if findings.values().all(|finding| *finding == Finding::Refused) {
        RequestOutcome::Aborted
    } else {
        RequestOutcome::UnknownYet
    }
}

fn finding_of(decision: &Decision) -> Finding {
    match decision {
        Decision::Commit { .. } => Finding::Committed,
        Decision::Abort => Finding::Refused,
    }
}
