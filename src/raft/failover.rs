//! Elects another leader soon after the leader's process has ended, without waiting for the election timeout.
//!
//! ```text
//!  the link to the leader breaks ─▶ it stays away, or has restarted ─▶ does a quorum agree? ─▶ an election, as after a handover
//! ```
//!
//! A leader that is only slow keeps its links, so load causes no such election. If a machine fails without closing its connections, the
//! election timeout notices that. Safety doesn't depend on any of this: votes wait for the promises that leases rest on.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft::LogIdOptionExt;
use openraft::raft::TransferLeaderRequest;
use tokio::time::{sleep, timeout};

use super::links::link::Links;
use super::links::wire::{Call, LinkError, Return};
use super::{Group, LogId, Vote, format};
use quorate_base::{Mutant, NodeId, mutant};

/// A link to a living node is back within this time.
const GRACE: Duration = Duration::from_millis(150);
/// Time between the tries of two voters, so that they don't stand at the same moment.
const TURN: Duration = Duration::from_millis(60);
/// How often each voter tries. Then the election timeout is near.
const TRIES: usize = 4;

/// Runs for as long as the replica does.
pub(crate) async fn run(group: Group, links: Links) {
    let mut losses = links.losses();
    while losses.changed().await.is_ok() {
        let before @ (Some(leader), _) = group.leader() else {
            continue;
        };
        if links.version(leader).is_some() {
            continue;
        }
        let (me, mut voters) = (group.inner.shared.node, group.inner.shared.members.now().voters());
        voters.remove(&leader);
        let Some(place) = voters.iter().position(|&voter| voter == me) else {
            continue;
        };
        // The groups of one leader go to different nodes.
        let turn = (place + group.id().number() as usize) % voters.len();
        let mut pause = GRACE + TURN * turn as u32;
        let last_loss = || losses.borrow().get(&leader).copied();
        let loss = last_loss();
        for _ in 0..TRIES {
            sleep(pause).await;
            // The link may have been back in between. Then the grace period begins again.
            let is_lost_again =
                last_loss() != loss && links.version(leader).is_none() && !mutant::is(Mutant::GraceOnlyOnce);
            if group.leader() != before || is_lost_again {
                break;
            }
            group.take_over(&links).await;
            pause = TURN * voters.len() as u32;
        }
    }
}

impl Group {
    /// Whether this replica follows the leader with this vote, and that leader is gone. It has no link, or denies that it leads, as it does
    /// after a restart.
    async fn has_lost(&self, links: &Links, vote: &Bytes) -> bool {
        let shared = &self.inner.shared;
        let elected = format::decode::<Vote>(vote).ok().filter(|vote| vote.committed);
        let leader = elected.map(|vote| vote.leader_id.node_id);
        let Some(leader) = leader.filter(|&leader| leader != shared.node) else {
            return false;
        };
        let is_gone = match links.call(leader, Call::ReadIndex(self.id(), vote.clone())) {
            Ok(answer) => matches!(timeout(TURN, answer).await, Ok(Err(LinkError::Refused { .. }))),
            Err(_) => links.version(leader).is_none(),
        };
        is_gone && shared.leases.promises.is_willing() && self.holds(vote)
    }

    /// The id of the last log entry. Also `None` if the replica has stopped.
    async fn last_log_id(&self) -> Option<LogId> {
        let last = self.raft().with_raft_state(|state| state.log_ids.last().copied());
        last.await.ok().flatten()
    }

    /// Answers a peer's [`Call::LeaderLost`].
    pub(crate) async fn would_elect(&self, links: &Links, vote: &Bytes, last: Option<LogId>) -> bool {
        self.has_lost(links, vote).await && self.last_log_id().await <= last
    }

    /// Stands for election, if a quorum would elect this replica.
    async fn take_over(&self, links: &Links) -> Option<()> {
        quorate_base::fail_point!("no-early-election", |_| None);
        let (inner, me) = (&self.inner, self.inner.shared.node);
        let vote = inner.journal.with(inner.id.number(), |log| log.vote.clone())?;
        if !self.stands() || !self.has_lost(links, &vote).await {
            return None;
        }
        let (members, last) = (inner.shared.members.now(), self.last_log_id().await);
        let ask = |node: NodeId| {
            let answer = links
                .call(node, Call::LeaderLost(inner.id, vote.clone(), last))
                .ok()?;
            Some(async move { matches!(timeout(GRACE, answer).await, Ok(Ok(Return::Done))).then_some(node) })
        };
        let mut answers: FuturesUnordered<_> = members.voters().into_iter().filter_map(ask).collect();
        let mut agreed = BTreeSet::from([me]);
        while !members.is_quorum(|node| agreed.contains(&node)) {
            agreed.extend(answers.next().await?);
        }
        tracing::info!(group = %inner.id, last = last.index(), "a quorum has lost its link to the leader: starting an election");
        inner.hibernation.wake();
        let request = TransferLeaderRequest::new(format::decode(&vote).ok()?, me, last);
        match self.raft().handle_transfer_leader(request).await {
            Ok(Ok(())) => {}
            refused => tracing::debug!(group = %inner.id, "no early election: {refused:?}"),
        }
        Some(())
    }
}
