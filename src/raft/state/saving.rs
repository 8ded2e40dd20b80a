//! Methods of [`Group`] that write a snapshot on request, and that wait until other replicas have the log. `SAVE` and `WAIT` need them.

use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::time::Instant;

use super::snapshot::encode;
use super::state_machine::Cut;
use crate::group::{Group, GroupError};
use quorate_host::{Urgency, background};
use quorate_machine::Machine;
use quorate_storage::archive::Archive;

/// How long to wait before another try, if a different snapshot is being written or openraft hasn't taken this one yet.
const AGAIN: Duration = Duration::from_millis(50);

impl Group {
    /// When this process last wrote a snapshot of this replica, and how long that took.
    #[must_use]
    pub fn snapshot_written(&self) -> Option<(Instant, Duration)> {
        self.inner.shared.with(|state| state.snapshot_written)
    }

    /// Bytes of log since the last snapshot.
    #[must_use]
    pub fn bytes_since_snapshot(&self) -> u64 {
        self.inner.shared.with(|state| state.bytes_since_snapshot)
    }

    /// Freezes the state at once, and writes it as a snapshot. After that, the log up to there can be purged.
    ///
    /// # Errors
    /// The snapshot could not be written, and the previous one is still in use. Or the replica has stopped.
    pub fn cut_snapshot(&self) -> impl Future<Output = Result<(), String>> + Send + use<> {
        let (group, cut) = (self.clone(), self.inner.machine.cut());
        // In a task of its own, so that the snapshot is finished even if the caller stops waiting.
        let writing = quorate_host::spawn(async move {
            let Some(cut) = cut else {
                // The snapshot that is being loaded has all that was applied here.
                group.peek_loaded(|_| ()).await;
                return Ok(());
            };
            group.write_snapshot(cut).await
        });
        async move { writing.await.unwrap_or_else(|e| Err(e.to_string())) }
    }

    async fn write_snapshot(&self, cut: Cut) -> Result<(), String> {
        let written = self.inner.machine.write(cut).await;
        let written = written.map_err(|e| format!("{}: cannot write a snapshot: {e}", self.id()))?;
        let stopped = || format!("{}: it has stopped", self.id());
        let wanted = written.meta.last_log_id;
        self.inner.machine.offer(written);
        let mut metrics = self.inner.raft.metrics();
        loop {
            // openraft asks the state machine for a snapshot, and gets the one that was offered.
            let triggered = self.inner.raft.trigger().snapshot().await;
            triggered.map_err(|e| format!("{}: {e}", self.id()))?;
            let until = Instant::now() + AGAIN;
            loop {
                if metrics.borrow_watched().snapshot >= wanted {
                    return Ok(());
                }
                match tokio::time::timeout_at(until, metrics.changed()).await {
                    Ok(changed) => changed.map_err(|_| stopped())?,
                    Err(_) => break,
                }
            }
        }
    }

    /// Makes sure that a snapshot contains everything that was applied here before the call.
    ///
    /// # Errors
    /// The snapshot could not be written, or the replica has stopped.
    pub async fn save(&self) -> Result<(), String> {
        let wanted = self.applied();
        let mut metrics = self.inner.raft.metrics();
        loop {
            if let Some(why) = self.failure() {
                return Err(why);
            }
            let written = metrics.borrow_watched().snapshot.map_or(0, |id| id.index);
            if written >= wanted {
                return Ok(());
            }
            if !self.writes_snapshot() {
                self.cut_snapshot().await?;
            } else if let Ok(Err(_)) = tokio::time::timeout(AGAIN, metrics.changed()).await {
                return Err(format!("{}: it has stopped", self.id()));
            }
        }
    }

    /// Waits until no snapshot is being written. Until then, its frozen state keeps keys in memory that the replica may have dropped.
    pub(crate) async fn finish_writing(&self) {
        while self.writes_snapshot() {
            tokio::time::sleep(AGAIN).await;
        }
    }

    /// As [`Group::peek`], for callers that copy keys: waits while the replica loads a snapshot, and so has none.
    pub async fn peek_loaded<T>(&self, look: impl FnOnce(&Machine) -> T) -> T {
        self.inner.shared.with_loaded(|state| look(&state.machine)).await
    }

    /// Reads the current snapshot in the background, and compares it with its checksum.
    ///
    /// # Errors
    /// It is damaged, or can't be read.
    pub async fn verify_snapshot(&self) -> std::io::Result<()> {
        let Some(snapshot) = self.inner.machine.claim_current()? else {
            return Ok(());
        };
        background("quorate-scrub", Urgency::Lowest, move || {
            snapshot.snapshot.claim.verify()
        })
        .await
    }

    /// Writes a new snapshot, even if nothing has changed since the current one.
    ///
    /// # Errors
    /// As for [`Group::cut_snapshot`].
    pub async fn replace_snapshot(&self) -> Result<(), String> {
        // The one that is being written will replace it.
        if self.writes_snapshot() {
            return Ok(());
        }
        self.cut_snapshot().await
    }

    /// The node's archive, if it has one.
    #[must_use]
    pub fn archive(&self) -> Option<&Archive> {
        self.inner.shared.archive.as_ref()
    }

    /// Writes the state into the archive, if that is due there.
    pub async fn archive_state(&self) {
        let (group, number) = (self.id(), self.id().number());
        let Some(archive) = self.archive().filter(|archive| archive.wants_state(number)) else {
            return;
        };
        let frozen = self.inner.shared.with(|state| {
            let is_whole = !self.inner.shared.gate.has_panicked() && !state.machine.is_unloaded();
            let applied = state.applied.filter(|_| is_whole)?;
            Some((applied.index, state.machine.time(), state.machine.freeze()))
        });
        let Some((index, time, frozen)) = frozen else {
            return;
        };
        let archive = archive.clone();
        let written = background("quorate-archive-state", Urgency::Lowest, move || {
            archive.keep_state(number, index, time, |put| encode(frozen, put))
        });
        // The archive tells operators of the first failure.
        if let Err(e) = written.await {
            tracing::debug!(%group, "its state is not archived yet: {e}");
        }
    }

    /// Waits until `least` other members have all entries that are committed now, but no longer than `timeout`. Returns how many members
    /// have them. Only the leader can tell.
    ///
    /// # Errors
    /// This replica doesn't lead.
    pub async fn replicated(&self, least: usize, timeout: Duration) -> Result<usize, GroupError> {
        let index = self.confirmed_index().await?;
        let until = Instant::now() + timeout;
        let mut metrics = self.inner.raft.metrics();
        let me = self.inner.shared.node;
        loop {
            let voters = self.inner.shared.members.now();
            let have = {
                let metrics = metrics.borrow_watched();
                let Some(members) = &metrics.replication else {
                    return Err(GroupError::NotLeader(metrics.current_leader));
                };
                let have = members.iter().filter(|(node, matched)| {
                    **node != me
                        && voters.is_voter(**node)
                        && matched.as_ref().is_some_and(|id| id.index >= index)
                });
                have.count()
            };
            if have >= least {
                return Ok(have);
            }
            match tokio::time::timeout_at(until, metrics.changed()).await {
                Err(_) => return Ok(have),
                Ok(Err(_)) => return Err(GroupError::NotLeader(None)),
                Ok(Ok(())) => {}
            }
        }
    }
}
