//! Receives the snapshots that leaders send to this node.
//!
//! ```text
//!  parts ─▶ disk ─▶ read back and decoded ─▶ openraft installs it
//!    └── full disk, no file descriptor, damage: refused, and the leader sends it again later
//! ```
//!
//! openraft stops the replica if installing a snapshot fails. So everything that can fail is done before openraft gets the snapshot.
//! The decoded keys aren't kept, because the replica still has its old ones, and may drop those only once openraft has accepted the snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::wire::SnapshotPart;
use crate::state::snapshot::{SnapshotHandle, snapshot_name, thaw};
use crate::{SnapshotMeta, Vote};
use quorate_base::{GroupId, NodeId};
use quorate_host::{Urgency, background, blocking};
use quorate_machine::Thaw;
use quorate_storage::{SnapshotWriter, Snapshots};

/// A transfer without a new part for this long is given up.
const SILENCE: Duration = Duration::from_secs(30);
/// Pause after a failure before any new transfer, which would fill disk and network with something that is likely to fail as well.
const REST: Duration = Duration::from_secs(5);

/// The transfers to this node; see the module.
pub(crate) struct Incoming {
    snapshots: Snapshots,
    transfers: Mutex<BTreeMap<(NodeId, GroupId), Transfer>>,
    /// Groups whose snapshot has arrived and is being read back.
    reading: Mutex<BTreeSet<GroupId>>,
    /// No new transfer before this time.
    rests_until: Mutex<Option<Instant>>,
}

struct Transfer {
    /// Chosen by the leader, a new one for each attempt.
    number: u64,
    /// Number of the next part.
    next: u64,
    name: String,
    writer: SnapshotWriter,
    heard: Instant,
}

/// The result of a part that was received.
#[derive(Debug)]
pub(crate) enum Taken {
    /// More parts have to follow.
    Part,
    /// It was the last one: the caller installs this snapshot.
    Whole(Vote, SnapshotMeta, SnapshotHandle),
}

/// Keeps a group in [`Incoming::reading`] until it is dropped.
struct Reading<'a>(&'a Incoming, GroupId);

impl Drop for Reading<'_> {
    fn drop(&mut self) {
        self.0.reading.lock().remove(&self.1);
    }
}

impl Incoming {
    #[must_use]
    pub(crate) fn new(snapshots: Snapshots) -> Incoming {
        Incoming {
            snapshots,
            transfers: Mutex::default(),
            reading: Mutex::default(),
            rests_until: Mutex::default(),
        }
    }

    /// Takes the next part of a snapshot.
    ///
    /// # Errors
    /// Errors of the disk, or the reason why no transfer can begin. What was written is deleted, and the leader has to start again.
    pub(crate) async fn take(&self, from: NodeId, group: GroupId, part: SnapshotPart) -> io::Result<Taken> {
        let current = self.transfers.lock().remove(&(from, group));
        let follows = |transfer: &Transfer| transfer.number == part.transfer && transfer.next == part.seq;
        let transfer = if let Some(transfer) = current.filter(follows) {
            Ok(transfer)
        } else {
            self.may_begin(group, &part)?;
            self.begin(group, part.transfer).await
        };
        let taken = match transfer {
            Ok(transfer) => self.write(from, group, transfer, part).await,
            Err(e) => Err(e),
        };
        if let Err(e) = &taken {
            tracing::warn!(%group, from, "cannot receive a snapshot: {e}. The leader will send it again");
            *self.rests_until.lock() = Some(Instant::now() + REST);
        }
        taken
    }

    fn may_begin(&self, group: GroupId, part: &SnapshotPart) -> io::Result<()> {
        if part.seq != 0 {
            return Err(io::Error::other("the first parts are missing"));
        }
        if self
            .rests_until
            .lock()
            .is_some_and(|until| Instant::now() < until)
        {
            return Err(io::Error::other(
                "backing off after the last snapshot transfer failed",
            ));
        }
        if self.reading.lock().contains(&group) {
            return Err(io::Error::other("another snapshot is being loaded"));
        }
        Ok(())
    }

    async fn begin(&self, group: GroupId, number: u64) -> io::Result<Transfer> {
        let name = snapshot_name(group.number(), 0);
        let (snapshots, to) = (self.snapshots.clone(), name.clone());
        Ok(Transfer {
            number,
            next: 0,
            writer: blocking(move || snapshots.create(&to)).await?,
            name,
            heard: Instant::now(),
        })
    }

    async fn write(
        &self,
        from: NodeId,
        group: GroupId,
        mut transfer: Transfer,
        part: SnapshotPart,
    ) -> io::Result<Taken> {
        transfer.next += 1;
        transfer.heard = Instant::now();
        let Some((vote, meta)) = part.last else {
            let transfer = blocking(move || transfer.writer.write(&part.data).map(|()| transfer)).await?;
            self.transfers.lock().insert((from, group), transfer);
            return Ok(Taken::Part);
        };
        self.reading.lock().insert(group);
        let _reading = Reading(self, group);
        let Transfer { name, writer, .. } = transfer;
        blocking(move || writer.finish()).await?;
        // While there is a claim, the file isn't deleted.
        let claim = self.snapshots.claim(&name);
        // The claim also keeps the file open, so that the second reading needs no new descriptor.
        let checked = {
            let claim = claim.clone();
            background("quorate-snapshot", Urgency::Lower, move || {
                thaw(&claim, Thaw::without_keys()).map(drop)
            })
            .await
        };
        match checked {
            Ok(()) => Ok(Taken::Whole(vote, meta, SnapshotHandle { claim })),
            Err(e) => {
                self.snapshots.discard(&name);
                Err(e)
            }
        }
    }

    /// Lets a snapshot be deleted that has arrived but was not installed.
    pub(crate) fn discard(&self, name: &str) {
        self.snapshots.discard(name);
    }

    /// Deletes abandoned transfers and old snapshots. To be called every few seconds.
    pub(crate) async fn tidy(&self) {
        self.transfers
            .lock()
            .retain(|_, transfer| transfer.heard.elapsed() < SILENCE);
        crate::state::snapshot::tidy(&self.snapshots).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_storage::Directory;

    fn part(transfer: u64, seq: u64) -> SnapshotPart {
        SnapshotPart {
            transfer,
            seq,
            data: vec![7; 10_000].into(),
            last: None,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_transfer_is_refused_and_can_start_again_after_a_pause() {
        let dir = tempfile::tempdir().expect("temp dir");
        let disk = std::sync::Arc::new(Directory::open(dir.path()).expect("opens"));
        let incoming = Incoming::new(Snapshots::open(disk, &[]).expect("opens"));
        let (group, folder) = (GroupId::Shard(0), dir.path().join("snapshots"));
        std::fs::remove_dir(&folder).expect("removes");
        assert!(incoming.take(1, group, part(1, 0)).await.is_err());
        std::fs::create_dir(&folder).expect("creates");
        assert!(incoming.take(1, group, part(2, 0)).await.is_err(), "too soon");
        tokio::time::advance(REST).await;
        assert!(
            incoming.take(1, group, part(3, 1)).await.is_err(),
            "its first part is missing"
        );
        assert!(matches!(
            incoming.take(1, group, part(4, 0)).await,
            Ok(Taken::Part)
        ));
        assert!(matches!(
            incoming.take(1, group, part(4, 1)).await,
            Ok(Taken::Part)
        ));
        // The leader sends nothing more.
        tokio::time::advance(SILENCE).await;
        incoming.tidy().await;
        assert!(incoming.transfers.lock().is_empty());
    }
}
