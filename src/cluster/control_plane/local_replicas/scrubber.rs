//! Reads the snapshots and the journal at rest now and then. A damaged snapshot is replaced while its replica's state is still in memory. A
//! damaged segment is an obstacle to the next start (`monitors/obstacles.rs`) until the journal no longer needs it.

use std::sync::Arc;
use std::time::Duration;

use quorate_host::{Urgency, background};
use quorate_raft::Groups;
use quorate_storage::JournalFiles;

/// Runs until the node stops. `every` is the pause between two rounds.
pub(crate) async fn run(groups: Arc<Groups>, journal: JournalFiles, every: Duration) {
    loop {
        tokio::time::sleep(every).await;
        for segment in journal.needed() {
            let journal = journal.clone();
            if let Err(e) =
                background("quorate-scrub", Urgency::Lowest, move || journal.verify(segment)).await
            {
                tracing::warn!("cannot scrub a segment of the journal: {e}");
            }
        }
        for group in groups.all() {
            let Err(why) = group.verify_snapshot().await else {
                continue;
            };
            tracing::error!(group = %group.id(), "cannot read the snapshot, so a new one is written: {why}. Check the disk");
            if let Err(why) = group.replace_snapshot().await {
                tracing::error!(group = %group.id(), "the unreadable snapshot is not replaced yet: {why}");
            }
        }
    }
}
