//! What replicas measure for operators.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;

use super::slow::SlowSteps;
use crate::group::Group;
use quorate_base::NodeId;
use quorate_base::measures::{Buckets, Count, Longest};
use quorate_storage::Journal;

/// What all replicas of a node measure together. Clones share it.
#[derive(Debug, Clone)]
pub struct Figures {
    /// Requests of each log entry that was proposed here.
    pub requests: Arc<Buckets>,
    /// Times from the proposal of an entry to its execution here, after a majority had it on disk.
    pub commits: Arc<Buckets>,
    pub longest_commit: Arc<Longest>,
    /// How often a replica here has learnt of a new leader or a new term of the old one.
    pub elections: Arc<Count>,
    /// Reads that were answered under a lease at once.
    pub lease_reads: Arc<Count>,
    /// How often a leader here has waited for the end of a follower's lease.
    pub lease_waits: Arc<Count>,
    /// Steps of requests that took long here.
    pub slow: Arc<SlowSteps>,
}

impl Default for Figures {
    fn default() -> Figures {
        Figures {
            requests: Arc::new(Buckets::of_sizes()),
            commits: Arc::default(),
            longest_commit: Arc::default(),
            elections: Arc::default(),
            lease_reads: Arc::default(),
            lease_waits: Arc::default(),
            slow: Arc::default(),
        }
    }
}

impl Figures {
    /// Records how long an entry took from its proposal to its execution.
    pub fn committed(&self, took: Duration) {
        self.commits.took(took);
        self.longest_commit.note(took);
    }
}

impl Group {
    /// How many log entries each other replica lacks. Empty unless this replica leads.
    #[must_use]
    pub fn lags(&self) -> BTreeMap<NodeId, u64> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let last = metrics.last_log_index.unwrap_or(0);
        let all = metrics.replication.iter().flatten();
        let others = all.filter(|&(&node, _)| node != self.inner.shared.node);
        others
            .map(|(&node, matched)| (node, last.saturating_sub(matched.map_or(0, |id| id.index))))
            .collect()
    }

    /// The other replicas that haven't confirmed the entry with this index. Empty unless this replica leads.
    #[must_use]
    pub fn lacking(&self, index: u64) -> Vec<NodeId> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let all = metrics.replication.iter().flatten();
        let behind = all.filter(|(_, matched)| matched.map_or(0, |id| id.index) < index);
        let others = behind.filter(|&(&node, _)| node != self.inner.shared.node);
        others.map(|(&node, _)| node).collect()
    }

    /// Size of the last snapshot that was written or received; 0 if there is none.
    #[must_use]
    pub fn snapshot_bytes(&self) -> u64 {
        self.inner.shared.with(|state| state.snapshot_bytes)
    }

    /// The node's journal, which all its groups share.
    #[must_use]
    pub fn journal(&self) -> &Journal {
        &self.inner.journal
    }
}
