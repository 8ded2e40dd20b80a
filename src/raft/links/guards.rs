//! Guards against two kinds of stale calls that openraft 0.10.0-alpha.37 would obey. They work at the receiver, so they also hold against
//! calls from nodes of older releases. openraft 0.10.2 needs neither.

use openraft::error::RaftError;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest, VoteResponse};

use crate::{Raft, TypeConfig, Vote};
use quorate_base::NodeId;

/// Whether an append has the commit index of a later leader than the one that sends it.
///
/// openraft checks that a stream's leader still leads, and then reads the commit index. If the thread pauses in between while the node is
/// elected again, the index is that of the new term. A follower of the old term would apply entries that have been replaced since.
pub(crate) fn has_later_commit(append: &AppendEntriesRequest<TypeConfig>) -> bool {
    append
        .leader_commit
        .is_some_and(|commit| commit.leader_id > append.vote.leader_id)
}

/// Answers a candidate at the replica on node `me`. A transfer of leadership ends only the lease of the leader that has begun it.
///
/// openraft lets a request that is marked as a transfer override any lease, also that of a leader which was elected while the request was
/// under way. So the mark is removed, and the one lease is ended beforehand. Looking at the replica's vote and passing the mark on would
/// not do, since the first heartbeat of a later leader may come in between.
pub(crate) async fn vote(
    raft: &Raft,
    me: NodeId,
    mut request: VoteRequest<TypeConfig>,
) -> Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>> {
    // The candidate of a transfer has its leader's whole log, which ends with an entry of that leader.
    if std::mem::take(&mut request.leadership_transfer)
        && let Some(last) = request.last_log_id
    {
        let (term, leader) = (last.leader_id.term, last.leader_id.node_id);
        if leader == me {
            // A leader keeps to its own lease until it sees a higher vote. This one is just above its own, and so below that of every
            // later leader. No candidate hears that it is granted.
            let mut step_down = VoteRequest::new(Vote::new(term, me.saturating_add(1)), Some(last));
            step_down.leadership_transfer = true;
            raft.vote(step_down).await?;
        } else {
            // The leader's own announcement, which may not have arrived yet. It has no effect on a follower of another leader.
            let (from, to) = (Vote::new_committed(term, leader), request.vote.leader_id.node_id);
            let announcement = TransferLeaderRequest::new(from, to, Some(last));
            if let Err(e) = raft.handle_transfer_leader(announcement).await? {
                tracing::debug!(leader, to, "a transfer of leadership ends no lease: {e}");
            }
        }
    }
    raft.vote(request).await
}

#[cfg(test)]
mod tests;
