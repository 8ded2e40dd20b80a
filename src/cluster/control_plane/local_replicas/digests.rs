//! Compares the replicas of each group every few seconds, by digests of their states at the same log index (promise
//! P8).
//!
//! ```text
//!  leader ─Digest entry─▶ log ─▶ every replica records (index, digest) ─▶ each asks the others for theirs at that index
//!                                                                         └─ a majority has another one: it stops
//! ```
//!
//! A replica judges only itself, by the digests of all members. So a wrong replica can't stop others, and a wrong
//! leader stops like any other replica. If some differ, but too few answer to tell which one is wrong, that is
//! logged, and the next digest may tell. If all answer and no majority agrees, nobody knows which state is right, and
//! all stop.
//!
//! These digests are updated at each write. Only `QUORATE DIGEST` also finds a value that has changed in memory without one.
//!
//! While a group doesn't change, it logs no digests. Not here: repair. A restart repairs what was wrong only in
//! memory. What is wrong on disk is repaired by deleting the data directory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, MissedTickBehavior};

use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::router::Router;
use quorate_base::{GroupId, NodeId};
use quorate_machine::{Body, Digest, Request};
use quorate_raft::Group;

pub(crate) struct Digests {
    pub router: Router,
    /// Time between two digests of a group that changes.
    pub every: Duration,
    pub stopping: Arc<AtomicBool>,
}

/// The result of comparing this replica's digest with those of the other members.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    /// All members have the same digest.
    Equal,
    /// No answer differs, but some members have not answered.
    Open,
    /// A majority has the same digest. These members have another one.
    Others(Vec<NodeId>),
    /// These members differ, and too few have answered to tell which replicas are wrong.
    Unclear(Vec<NodeId>),
    /// This replica is wrong, for this reason.
    Wrong(String),
}

fn judge(mine: Digest, others: &[(NodeId, Option<Digest>)]) -> Verdict {
    let members = others.len() + 1;
    let majority = members / 2 + 1;
    let mut counts: BTreeMap<Digest, usize> = BTreeMap::from([(mine, 1)]);
    for digest in others.iter().filter_map(|(_, digest)| *digest) {
        *counts.entry(digest).or_default() += 1;
    }
    let differs = |(_, digest): &&(NodeId, Option<Digest>)| digest.is_some_and(|digest| digest != mine);
    let differing: Vec<NodeId> = others.iter().filter(differs).map(|(node, _)| *node).collect();
    let silent = others.iter().any(|(_, digest)| digest.is_none());
    let agreed = counts.iter().find(|(_, count)| **count >= majority);
    match agreed {
        Some((digest, count)) if *digest != mine => Verdict::Wrong(format!(
            "its digest is {mine}, and {count} of {members} replicas have {digest}"
        )),
        _ if differing.is_empty() && silent => Verdict::Open,
        _ if differing.is_empty() => Verdict::Equal,
        Some(_) => Verdict::Others(differing),
        None if silent => Verdict::Unclear(differing),
        None => Verdict::Wrong(format!("its digest is {mine}, and no majority agrees on any")),
    }
}

/// The state of a group's comparisons.
#[derive(Default)]
struct Watched {
    asked: Option<Instant>,
    /// Log index of the last digest that needs no further comparison.
    settled: u64,
    /// Log index of the last digest that was compared, so that an unclear result is logged only once.
    told: u64,
}

impl Digests {
    /// Runs until the runtime ends.
    pub(crate) async fn run(self) {
        let mut tick = tokio::time::interval(self.every / 4);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut watched: BTreeMap<GroupId, Watched> = BTreeMap::new();
        while !self.stopping.load(Ordering::Relaxed) {
            tick.tick().await;
            let groups = self.router.groups();
            for group in &groups {
                self.ask_for_digests(group, watched.entry(group.id()).or_default());
            }
            let due = groups.iter().filter_map(|group| {
                let (index, mine) = group.last_digest()?;
                let watched = watched.get(&group.id())?;
                (index > watched.settled).then(|| self.compare(group, index, mine))
            });
            for (group, index, verdict) in join_all(due.collect::<Vec<_>>()).await {
                if let Some(watched) = watched.get_mut(&group.id()) {
                    self.conclude(&group, index, verdict, watched).await;
                }
            }
        }
    }

    /// At the leader: logs an entry that makes all replicas record their digests.
    fn ask_for_digests(&self, group: &Group, watched: &mut Watched) {
        let recent = watched.asked.is_some_and(|at| at.elapsed() < self.every);
        if recent || !group.is_leader() || !group.changed_since_digest() {
            return;
        }
        watched.asked = Some(Instant::now());
        let group = group.clone();
        quorate_host::spawn(async move {
            if let Err(e) = group.propose(Request::anonymous(Body::Digest)).await {
                tracing::debug!(group = %group.id(), "no digest yet: {e}");
            }
        });
    }

    async fn compare(&self, group: &Group, index: u64, mine: Digest) -> (Group, u64, Verdict) {
        let limit = Instant::now() + self.every / 2;
        let (request, me) = (&PeerRequest::Digest(index), self.router.me());
        let others = group.members().into_iter().filter(|&node| node != me);
        let asked = others.map(|node| async move {
            match self.router.ask_member(node, group.id(), request, limit).await {
                Some(PeerReply::Digest(digest)) => (node, digest),
                _ => (node, None),
            }
        });
        (group.clone(), index, judge(mine, &join_all(asked).await))
    }

    async fn conclude(&self, group: &Group, index: u64, verdict: Verdict, watched: &mut Watched) {
        let id = group.id();
        let first = std::mem::replace(&mut watched.told, index) != index;
        match verdict {
            Verdict::Open => watched.told = 0,
            Verdict::Equal => watched.settled = index,
            Verdict::Others(nodes) => {
                watched.settled = index;
                tracing::error!(group = %id, index, "the replicas on nodes {nodes:?} have diverged from the majority");
            }
            Verdict::Unclear(nodes) if first => {
                tracing::error!(
                    group = %id,
                    index,
                    "the replicas on nodes {nodes:?} differ from this one, and too few answer to say which is wrong"
                );
            }
            Verdict::Unclear(_) => {}
            Verdict::Wrong(why) => {
                watched.settled = index;
                let why = format!("this replica differs from the others at index {index}: {why}");
                tracing::error!(group = %id, index, "{why}");
                group.fail(why).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(keys: u64) -> Digest {
        Digest { keys, rest: 7 }
    }

    fn judged(mine: u64, others: &[Option<u64>]) -> Verdict {
        let others = (2..).zip(others).map(|(node, keys)| (node, keys.map(digest)));
        judge(digest(mine), &others.collect::<Vec<_>>())
    }

    #[test]
    fn replicas_that_differ_from_the_majority_are_wrong() {
        assert_eq!(judged(1, &[Some(1), Some(1)]), Verdict::Equal);
        assert_eq!(judged(1, &[Some(1), Some(2)]), Verdict::Others(vec![3]));
        assert!(matches!(judged(1, &[Some(2), Some(2)]), Verdict::Wrong(_)));
        assert!(matches!(judged(1, &[Some(2), Some(3)]), Verdict::Wrong(_)));
        assert!(matches!(judged(1, &[Some(2)]), Verdict::Wrong(_)));
        assert!(matches!(
            judged(1, &[Some(2), Some(2), Some(1), Some(2)]),
            Verdict::Wrong(_)
        ));
    }

    #[test]
    fn members_that_do_not_answer_are_not_blamed() {
        assert_eq!(judged(1, &[None, None]), Verdict::Open);
        assert_eq!(judged(1, &[Some(1), None]), Verdict::Open);
        assert_eq!(judged(1, &[Some(2), None]), Verdict::Unclear(vec![2]));
        assert_eq!(judged(1, &[]), Verdict::Equal);
        let five = [Some(2), Some(2), None, None];
        assert_eq!(judged(1, &five), Verdict::Unclear(vec![2, 3]));
    }
}
