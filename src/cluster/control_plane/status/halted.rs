//! Lists halted replicas, and drives the agreement by which all nodes skip or retry their entry (`raft/halting/agreement.rs`).

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;

use crate::node::Node;
use crate::rpc::absences::{Absence, EntryReply, EntryRequest};
use crate::rpc::messages::{PeerReply, PeerRequest};
use quorate_base::{GroupId, NodeId};
use quorate_raft::halting::{EntryId, Progress, Ruling, Stance, Standing, Step, rule};

/// Time for a node to answer.
const ANSWER: Duration = Duration::from_secs(5);

type Standings = BTreeMap<NodeId, Standing>;

/// The halted replicas of all nodes that this one hears from.
#[must_use]
pub fn halted(node: &Node) -> Vec<Absence> {
    let mut all = node.router().absences();
    all.retain(|one| one.halt.is_some());
    all
}

/// Has all replicas of a group skip an entry. May be repeated, which finishes an interrupted call.
///
/// # Errors
/// The text says why not, and what to do.
pub async fn skip_entry(node: &Node, group: GroupId, index: u64) -> Result<(), String> {
    let driver = Driver::new(node, group);
    let entry = driver.find(index).await?;
    let seen = driver.ask_all(EntryRequest::Look(entry)).await;
    let seen =
        seen.map_err(|why| format!("{why}. Skipping needs all nodes, since any may have applied the entry"))?;
    if seen.values().all(|one| one.promise.stance == Stance::Open) {
        refuse_if_begun(&seen)?;
    }
    match driver.agree(entry, &seen, Ruling::Skip).await? {
        (Ruling::Skip, _) => Ok(()),
        (Ruling::Run, held) => refuse_if_begun(&held),
    }
}

/// Lets the replicas that are halted at an entry try it once more. Needs all nodes only after an interrupted [`skip_entry`].
///
/// # Errors
/// The text says why not, and what to do.
pub async fn retry_entry(node: &Node, group: GroupId, index: u64) -> Result<(), String> {
    let driver = Driver::new(node, group);
    let entry = driver.find(index).await?;
    let (seen, failures) = driver.ask(EntryRequest::Look(entry)).await;
    if seen.values().any(|one| one.promise.stance != Stance::Open) {
        if !failures.is_empty() {
            return Err(format!(
                "{}. After a command to skip the entry, a retry needs all nodes",
                failures.join(", ")
            ));
        }
        if driver.agree(entry, &seen, Ruling::Run).await?.0 == Ruling::Skip {
            return Err("an earlier command has skipped the entry, and that now holds on all nodes".into());
        }
    }
    let (_, failures) = driver.ask(EntryRequest::Retry(entry)).await;
    for why in failures {
        tracing::warn!(%group, "{why}, so it may not retry log entry {index}");
    }
    Ok(())
}

fn refuse_if_begun(all: &Standings) -> Result<(), String> {
    let with = |progress| all.iter().find(|(_, one)| one.progress == progress);
    if let Some((node, _)) = with(Progress::Applied) {
        return Err(format!(
            "node {node} has applied the entry, so clients may have seen its effects, and it can't be skipped. See \"A replica is halted\" \
             in docs/runbook.md"
        ));
    }
    with(Progress::Applying).map_or(Ok(()), |(node, _)| {
        Err(format!(
            "node {node} is applying the entry. Wait until it has finished or is halted too"
        ))
    })
}

struct Driver<'a> {
    node: &'a Node,
    group: GroupId,
    nodes: Vec<NodeId>,
}

impl Driver<'_> {
    fn new(node: &Node, group: GroupId) -> Driver<'_> {
        let nodes = node.known_map().nodes.keys().copied().collect();
        Driver { node, group, nodes }
    }

    async fn send(&self, request: EntryRequest) -> Vec<Option<PeerReply>> {
        let (request, limit) = (PeerRequest::Entry(request), Instant::now() + ANSWER);
        let router = self.node.router();
        join_all(
            self.nodes
                .iter()
                .map(|&to| router.ask_member(to, self.group, &request, limit)),
        )
        .await
    }

    async fn find(&self, index: u64) -> Result<EntryId, String> {
        let replies = self.send(EntryRequest::Find(index)).await;
        let found = replies.into_iter().filter_map(|reply| match reply {
            Some(PeerReply::Entry(EntryReply::Found(entry))) => entry,
            _ => None,
        });
        let group = self.group;
        found.max().ok_or_else(|| {
            format!("no replica of {group} is halted at log entry {index}: see `quorate halted`")
        })
    }

    /// The nodes' answers, and why the others are missing.
    async fn ask(&self, request: EntryRequest) -> (Standings, Vec<String>) {
        let (mut standings, mut failures) = (Standings::new(), Vec::new());
        let replies = self.send(request).await;
        for (&node, reply) in self.nodes.iter().zip(replies) {
            match reply {
                Some(PeerReply::Entry(EntryReply::Stands { standing, nodes })) => {
                    standings.insert(node, standing);
                    let unasked = nodes.iter().find(|other| !self.nodes.contains(other));
                    failures
                        .extend(unasked.map(|other| format!("node {node} knows of a further node {other}")));
                }
                Some(PeerReply::Entry(EntryReply::Refused(why))) => {
                    failures.push(format!("node {node} {why}"));
                }
                _ => failures.push(format!("node {node} doesn't answer")),
            }
        }
        (standings, failures)
    }

    async fn ask_all(&self, request: EntryRequest) -> Result<Standings, String> {
        let (standings, failures) = self.ask(request).await;
        if failures.is_empty() {
            Ok(standings)
        } else {
            Err(failures.join(", "))
        }
    }

    /// Returns the ruling that all nodes have taken, and the answers from which it follows.
    async fn agree(
        &self,
        entry: EntryId,
        seen: &Standings,
        proposal: Ruling,
    ) -> Result<(Ruling, Standings), String> {
        let unfinished = |why: String| {
            format!("the command is unfinished, because {why}. Repeat it: replicas may wait until then")
        };
        let ballot = seen.values().map(|one| one.promise.ballot).max().unwrap_or(0) + 1;
        let held = self
            .ask_all(EntryRequest::Take(entry, Step::Hold(ballot)))
            .await
            .map_err(unfinished)?;
        let ruling = rule(proposal, &held.values().copied().collect::<Vec<_>>());
        quorate_base::fail_point!("entry-held", |_| Err(unfinished("of a failpoint".into())));
        self.ask_all(EntryRequest::Take(entry, Step::Decide(ballot, ruling)))
            .await
            .map_err(unfinished)?;
        Ok((ruling, held))
    }
}
