//! Removes a replica from this node while the node goes on.

use std::io;
use std::sync::Arc;

use crate::group::Group;
use crate::log_store::LogStore;
use quorate_base::GroupId;
use quorate_host::blocking;
use quorate_storage::{Journal, Snapshots};

impl Group {
    /// Stops the replica, and deletes its log and snapshots. Its vote stays on disk.
    pub(crate) async fn remove(&self) -> io::Result<()> {
        self.shutdown().await;
        // Others may still hold this handle, and the vote may say that this replica leads. Without members, no quorum confirms their reads.
        self.inner.shared.members.forget();
        let deleted = self.inner.machine.retire().await;
        // Also if the log is still there: the replica's callers and tasks must not wait for the disk.
        self.inner.shared.retire();
        deleted
    }

    /// Waits until the replica is removed from this node.
    pub async fn removed(&self) {
        self.inner.shared.retired().await;
    }

    /// Runs a task that serves this replica, and ends it when the replica is removed from the node. A task that went on would keep the
    /// replica's state in memory.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let replica = self.clone();
        quorate_host::spawn(async move {
            tokio::select! {
                biased;
                () = replica.inner.shared.retired() => {}
                () = task => {}
            }
        });
    }
}

/// Deletes the log and the snapshot of a replica that is not running. Its vote stays on disk, and the id of its last log entry, so that a
/// replica that is started here later can't vote against what this one has voted for. May be repeated.
///
/// # Errors
/// The journal's. Nothing is deleted then.
pub async fn delete_replica(group: GroupId, journal: &Journal, snapshots: &Snapshots) -> io::Result<()> {
    let number = group.number();
    let snapshot = journal.with(number, |log| log.snapshot.clone());
    let log = LogStore::new(number, journal.clone(), Arc::default());
    log.remove().await?;
    let Some((name, _)) = snapshot else {
        return Ok(());
    };
    snapshots.discard(&name);
    let snapshots = snapshots.clone();
    let tidied = blocking(move || {
        snapshots.tidy();
        Ok(())
    });
    if let Err(e) = tidied.await {
        // The node's periodic cleanup tries again.
        tracing::debug!(%group, "the snapshot is not deleted yet: {e}");
    }
    Ok(())
}
