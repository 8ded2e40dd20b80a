//! Lets a replica that may have forgotten its votes learn its group's term from the other voters. `raft/members/term.rs` tells why this
//! is safe.

use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use tokio::time::Instant;

use crate::rpc::messages::PeerRequest;
use crate::rpc::router::Router;
use quorate_base::{Mutant, NodeId, mutant};
use quorate_machine::{Body, Request};
use quorate_raft::{Group, Links, Term};

/// Time for a leader to commit an entry.
const COMMIT: Duration = Duration::from_secs(5);
/// Pause before the other replicas are asked again.
const AGAIN: Duration = Duration::from_millis(100);
/// After this time, the log tells what the replica waits for.
const QUIET: Duration = Duration::from_secs(10);

/// Runs until the replica has the term.
pub(crate) async fn learn(group: Group, router: Router, links: Links) {
    let mut warn_at = Some(Instant::now() + QUIET);
    loop {
        let mut others = router.map().replicas(group.id());
        others.retain(|&node| node != router.me());
        if let Some(term) = ask(&group, &others, &router, &links).await {
            match group.learn_term(term).await {
                Ok(()) => return,
                Err(e) => tracing::warn!(group = %group.id(), "cannot persist the Raft term yet: {e}"),
            }
        }
        if warn_at.take_if(|at| *at <= Instant::now()).is_some() {
            tracing::warn!(
                group = %group.id(),
                "the local replica is empty, and is waiting for a quorum among the other nodes {others:?}"
            );
        }
        tokio::time::sleep(AGAIN).await;
    }
}

/// Has the leader among `others` commit an entry that changes no data, and asks that same node for its term afterwards.
async fn ask(group: &Group, others: &[NodeId], router: &Router, links: &Links) -> Option<Term> {
    if mutant::is(Mutant::TermWithoutEntry) {
        let told = join_all(others.iter().map(|&node| group.term_at(node, links))).await;
        let told: Vec<Term> = told.into_iter().flatten().collect();
        return told
            .iter()
            .copied()
            .max()
            .filter(|_| told.len() * 2 > others.len());
    }
    let entry = PeerRequest::Propose(Request::anonymous(Body::Sweep));
    let (entry, limit) = (&entry, Instant::now() + COMMIT);
    let at = |&node: &NodeId| async move {
        router.ask_member(node, group.id(), entry, limit).await?;
        group.term_at(node, links).await
    };
    let mut answers: FuturesUnordered<_> = others.iter().map(at).collect();
    while let Some(answer) = answers.next().await {
        if answer.is_some() {
            return answer;
        }
    }
    None
}
