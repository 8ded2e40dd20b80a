//! openraft's state machine: applies committed entries to [`Shared`], and writes and installs snapshots.
//!
//! openraft stops a replica at the first error of its state machine. So whatever may fail for a while, for example because a disk is
//! full, happens before openraft is involved. [`StateMachine::write`] writes a snapshot to disk, and openraft only gets finished ones. A
//! snapshot from a leader is read back before openraft is asked to install it (`links/incoming.rs`).
//!
//! A replica drops its keys before it loads those of a snapshot. Otherwise it would need twice their memory to catch up.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder, Snapshot};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::next_size::memory_of;
use super::shared::{Retry, Shared};
use super::snapshot::{self, SnapshotHandle, Thawed, Written, snapshot_name, thaw};
use crate::format;
use crate::{LogId, SnapshotMeta, StoredMembership, TypeConfig, delete_replica};
use quorate_base::limits::LONG_WORK_ITEMS;
use quorate_host::{Urgency, background, blocking, elsewhere, free, is_shortage};
use quorate_machine::{Frozen, Thaw};
use quorate_storage::{Journal, Record, SnapshotPin, Snapshots};

type OurSnapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotHandle>;

/// Pause after a snapshot that could not be written. It doubles with each further failure.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);

/// One replica's state machine. Clones share it.
#[derive(Clone)]
pub(crate) struct StateMachine {
    shared: Arc<Shared>,
    journal: Journal,
    snapshots: Snapshots,
    /// Held while the current snapshot is replaced, because one may be written and another one installed at the same time. True if the
    /// replica was removed, so that there must be none any more.
    publishing: Arc<Mutex<bool>>,
    /// Why a snapshot could not be read. openraft's error hides that among its own terms.
    unreadable: Arc<OnceLock<String>>,
}

/// A frozen state that is to be written as a snapshot.
pub(crate) struct Cut {
    /// What its keys take, in bytes.
    memory: u64,
    frozen: Frozen,
    meta: SnapshotMeta,
    begin: Instant,
    /// How long it took to freeze the state, in microseconds. Meanwhile the replica could do nothing else.
    held_us: u128,
    writing: Writing,
}

/// Marks that a snapshot is being written. If it is dropped before the snapshot is `done`, it removes the mark.
struct Writing {
    shared: Arc<Shared>,
    /// Bytes of log since the previous snapshot. They count again if this one fails.
    since: u64,
    done: bool,
}

impl Drop for Writing {
    fn drop(&mut self) {
        if !self.done {
            self.shared.with(|state| {
                state.writes_snapshot = false;
                state.bytes_since_snapshot += self.since;
            });
        }
    }
}

/// Gives openraft a snapshot.
pub(crate) enum Builder {
    /// A finished snapshot.
    Written(StateMachine, Option<Written>),
    /// Writes a snapshot. openraft needs that only if it starts with a purged log and no snapshot.
    Write(StateMachine, Option<Cut>),
}

impl StateMachine {
    #[must_use]
    pub(crate) fn new(shared: Arc<Shared>, journal: Journal, snapshots: Snapshots) -> StateMachine {
        StateMachine {
            shared,
            journal,
            snapshots,
            publishing: Arc::default(),
            unreadable: Arc::default(),
        }
    }

    /// Why openraft could not install a snapshot, if it has failed to.
    #[must_use]
    pub(crate) fn unreadable(&self) -> Option<&str> {
        self.unreadable.get().map(String::as_str)
    }

    fn handle(&self, name: &str) -> SnapshotHandle {
        SnapshotHandle {
            claim: self.snapshots.claim(name),
        }
    }

    fn number(&self) -> u32 {
        self.shared.group.number()
    }

    /// Name and metadata of the current snapshot.
    fn current(&self) -> io::Result<Option<Written>> {
        let current = self.journal.with(self.number(), |log| log.snapshot.clone());
        let decoded = current.map(|(name, meta)| {
            let meta = format::decode(&meta)?;
            Ok(Written { name, meta })
        });
        decoded.transpose()
    }

    /// Freezes the current state. `None`: a newer snapshot is being loaded, and the state has no keys.
    pub(crate) fn cut(&self) -> Option<Cut> {
        let begin = Instant::now();
        let (frozen, memory, meta, since) = self.shared.with(|state| {
            if state.machine.is_unloaded() {
                return None;
            }
            state.writes_snapshot = true;
            let meta = SnapshotMeta {
                last_log_id: state.applied,
                last_membership: state.membership.clone(),
            };
            let since = std::mem::take(&mut state.bytes_since_snapshot);
            Some((state.machine.freeze(), memory_of(&state.machine), meta, since))
        })?;
        Some(Cut {
            memory,
            frozen,
            meta,
            begin,
            held_us: begin.elapsed().as_micros(),
            writing: Writing {
                shared: Arc::clone(&self.shared),
                since,
                done: false,
            },
        })
    }

    /// Writes a frozen state to disk and makes it the current snapshot, unless there is a newer one.
    ///
    /// # Errors
    /// The disk's. The previous snapshot stays the current one, and the replica continues.
    pub(crate) async fn write(&self, cut: Cut) -> io::Result<Written> {
        let written = self.try_to_write(cut).await;
        match &written {
            Ok(_) => self.note_success(),
            Err(e) => {
                self.note_failure(e);
                // Deletes the incomplete snapshot, because the next one needs the space.
                snapshot::tidy(&self.snapshots).await;
            }
        }
        written
    }

    async fn try_to_write(&self, cut: Cut) -> io::Result<Written> {
        let Cut {
            memory,
            frozen,
            meta,
            begin,
            held_us: cut_us,
            mut writing,
        } = cut;
        let index = meta.last_log_id.map_or(0, |id| id.index);
        let name = snapshot_name(self.number(), index);
        let (snapshots, to) = (self.snapshots.clone(), name.clone());
        let bytes = background("quorate-snapshot", Urgency::Lower, move || {
            snapshot::write(&snapshots, &to, frozen)
        })
        .await?;
        if self.shared.gate.has_panicked() {
            return Err(io::Error::other(
                "a panic may have left a part of a log entry in the state",
            ));
        }
        self.publish(&name, &meta).await?;
        let took = begin.elapsed();
        self.shared.with(|state| {
            (state.snapshot_bytes, state.snapshot_memory) = (bytes, memory);
            state.snapshot_written = Some((Instant::now(), took));
            state.writes_snapshot = false;
        });
        // From here on, the mark may belong to the next snapshot.
        writing.done = true;
        tracing::debug!(group = %self.shared.group, index, bytes, cut_us, "snapshot written");
        Ok(Written { name, meta })
    }

    fn note_success(&self) {
        let failed = self.shared.with(|state| state.snapshot_retry.take());
        if let Some(Retry { failures, .. }) = failed {
            tracing::info!(group = %self.shared.group, failures, "snapshots can be written again");
        }
    }

    fn note_failure(&self, error: &io::Error) {
        let failures = self.shared.with(|state| {
            let failures = state.snapshot_retry.as_ref().map_or(0, |retry| retry.failures) + 1;
            let pause = RETRY_MIN * (1 << (failures - 1).min(6));
            state.snapshot_retry = Some(Retry {
                failures,
                at: Instant::now() + pause.min(RETRY_MAX),
            });
            failures
        });
        if failures == 1 {
            tracing::warn!(
                group = %self.shared.group,
                "cannot write a snapshot: {error}. The node keeps the previous one and a longer log, and will try again"
            );
        }
    }

    /// The current snapshot, which is not deleted while it is held.
    pub(crate) fn claim_current(&self) -> io::Result<Option<OurSnapshot>> {
        loop {
            let Some(Written { name, meta }) = self.current()? else {
                return Ok(None);
            };
            let snapshot = self.handle(&name);
            // If it is still the current one, it was claimed before anybody could discard it.
            if self.current()?.is_some_and(|current| current.name == name) {
                return Ok(Some(Snapshot { meta, snapshot }));
            }
        }
    }

    /// Keeps a finished snapshot until openraft asks for one.
    pub(crate) fn offer(&self, written: Written) {
        self.shared.with(|state| state.snapshot_offered = Some(written));
    }

    async fn discard(&self, name: &str) {
        self.snapshots.discard(name);
        snapshot::tidy(&self.snapshots).await;
    }

    /// Makes `name` the current snapshot, durably, and discards the previous one. If there is a newer one, discards `name` instead,
    /// because the log between the two may already be purged.
    async fn publish(&self, name: &str, meta: &SnapshotMeta) -> io::Result<()> {
        let is_removed = self.publishing.lock().await;
        if *is_removed {
            self.discard(name).await;
            return Ok(());
        }
        let before = self.current()?;
        if let Some(current) = &before {
            if current.name == name {
                return Ok(());
            }
            if current.meta.last_log_id > meta.last_log_id {
                self.discard(name).await;
                return Ok(());
            }
        }
        if let Err(e) = self.point_to(name, meta).await {
            // If the journal has accepted the pointer, it may be on disk, so the snapshot must stay.
            if self.current()?.is_none_or(|current| current.name != name) {
                self.discard(name).await;
            }
            return Err(e);
        }
        if let Some(before) = before {
            self.discard(&before.name).await;
        }
        Ok(())
    }

    /// A snapshot from another directory, as in some tests, is copied into this node's.
    async fn bring_here(&self, claim: SnapshotPin) -> io::Result<SnapshotPin> {
        if self.snapshots.holds(&claim) {
            return Ok(claim);
        }
        let (ours, name) = (self.snapshots.clone(), snapshot_name(self.number(), 0));
        blocking(move || snapshot::copy(&claim, &ours, &name).map(|_| ours.claim(&name))).await
    }

    /// Reads a snapshot into memory. A shortage of threads or memory may fail a start, but must not end a running replica.
    async fn load(&self, claim: &SnapshotPin) -> io::Result<Thawed> {
        loop {
            let claim = claim.clone();
            let load = blocking(move || {
                quorate_base::fail_point!("loads-snapshot");
                thaw(&claim, Thaw::default())
            });
            match load.await {
                Err(e) if is_shortage(&e) && self.shared.gate.replays_for().is_none() => {
                    tracing::warn!(group = %self.shared.group, "cannot load a snapshot: {e}. The node will try again");
                    tokio::time::sleep(RETRY_MIN).await;
                }
                loaded => return loaded,
            }
        }
    }

    /// Deletes the replica's log and its snapshots, also one that is still being written. openraft has ended.
    pub(crate) async fn retire(&self) -> io::Result<()> {
        let mut is_removed = self.publishing.lock().await;
        *is_removed = true;
        delete_replica(self.shared.group, &self.journal, &self.snapshots).await
    }

    /// Writes the pointer to the current snapshot into the journal.
    async fn point_to(&self, name: &str, meta: &SnapshotMeta) -> io::Result<()> {
        let record = Record::Snapshot {
            group: self.number(),
            name: name.to_owned(),
            meta: format::encode(meta)?,
        };
        self.journal.append_durably(vec![record]).await
    }
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = SnapshotHandle;

    async fn build_snapshot(&mut self) -> Result<OurSnapshot, io::Error> {
        let once = || io::Error::other("a builder builds once");
        let (machine, written) = match self {
            Builder::Written(machine, written) => (machine, written.take().ok_or_else(once)?),
            Builder::Write(machine, cut) => {
                let cut = cut.take().ok_or_else(once)?;
                let written = machine.write(cut).await?;
                (machine, written)
            }
        };
        Ok(Snapshot {
            snapshot: machine.handle(&written.name),
            meta: written.meta,
        })
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotHandle;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok(self
            .shared
            .with(|state| (state.applied, state.membership.clone())))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let (mut items, mut is_first) = (0, true);
        while let Some(item) = entries.next().await {
            // A replica that catches up has many short entries in a row.
            if items > LONG_WORK_ITEMS {
                items = 0;
                tokio::task::yield_now().await;
            }
            let (entry, responder) = item?;
            if std::mem::take(&mut is_first) && responder.is_none() {
                self.shared.syncs.yield_to_append().await;
            }
            match &entry.payload {
                EntryPayload::Blank => self.shared.skip(entry.log_id, None),
                EntryPayload::Membership(membership) => {
                    let stored = StoredMembership::new(Some(entry.log_id), membership.clone());
                    self.shared.skip(entry.log_id, Some(stored));
                }
                EntryPayload::Normal(payload) => items += self.shared.apply(entry.log_id, &payload.0).await?,
            }
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        self.shared.gate.save_applying().await;
        let garbage = self.shared.with(|state| state.machine.take_garbage());
        if !garbage.is_empty() {
            free(garbage);
        }
        // A replay calls this in a loop, while the node's other groups may be serving.
        if self.shared.gate.replays_for().is_some() {
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Without `force`, openraft gets a snapshot only if a finished one was offered.
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder> {
        if force {
            return Some(self.get_snapshot_builder().await);
        }
        let offered = self.shared.with(|state| state.snapshot_offered.take());
        offered.map(|written| Builder::Written(self.clone(), Some(written)))
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder::Write(self.clone(), self.cut())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotHandle,
    ) -> Result<(), io::Error> {
        let claim = self.bring_here(snapshot.claim).await?;
        let old = self.shared.with(|state| state.machine.unload());
        // From here on there is no way back to the old state, except by a restart. That starts from this snapshot.
        self.publish(claim.name(), meta).await?;
        elsewhere(async move { drop(old) }).await;
        let thawed = self.load(&claim).await;
        let thawed = thawed.inspect_err(|e| drop(self.unreadable.set(e.to_string())))?;
        let sizes = (thawed.bytes, memory_of(&thawed.machine));
        self.shared
            .with(|state| (state.snapshot_bytes, state.snapshot_memory) = sizes);
        self.shared
            .install(thawed.machine, meta.last_log_id, meta.last_membership.clone());
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<OurSnapshot>, io::Error> {
        self.claim_current()
    }
}
