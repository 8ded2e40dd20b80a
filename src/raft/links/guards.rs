//! Guards against a stale call that nodes of release 0.2.0 and earlier may send. It is needed for as long as wire version 18 is spoken.

use openraft::raft::AppendEntriesRequest;

use crate::TypeConfig;

/// Whether an append has the commit index of a later leader than the one that sends it.
///
/// Their openraft checks that a stream's leader still leads, and then reads the commit index. If the thread pauses in between while the node is
/// elected again, the index is that of the new term. A follower of the old term would apply entries that have been replaced since.
pub(crate) fn has_later_commit(append: &AppendEntriesRequest<TypeConfig>) -> bool {
    append
        .leader_commit
        .is_some_and(|commit| commit.leader_id > append.vote.leader_id)
}

#[cfg(test)]
mod tests;
