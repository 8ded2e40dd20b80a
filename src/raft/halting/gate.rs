//! Decides whether a replica may begin an entry, and notes which one it is applying.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::EntryPayload;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::agreement::{Progress, Promise, Stance, Standing};
use super::{entry_id, substitute};
use crate::{Entry, SnapshotMeta, format};
use quorate_host::{blocking, elsewhere};
use quorate_storage::{EntryId, Journal, ProgressFile, ProgressNote};

/// A replica is halted after so many noted deaths on one entry. One alone may have any cause.
const DEATHS_MAX: u8 = 2;
/// The fatal entry may not have reached the disk. So this many entries after the end of the log are noted too, if they come soon.
const BEYOND_LOG: u64 = 256;
const SOON: Duration = Duration::from_secs(60);
/// How often those who wait for a held entry look at it.
const LOOK: Duration = Duration::from_millis(20);

/// What the gates of a node share.
#[derive(Default)]
pub(super) struct Common {
    /// Locked before a gate's state. `None`: nothing is noted.
    file: Option<Mutex<ProgressFile>>,
    has_warned: AtomicBool,
    /// Entries with a death take turns. Otherwise a long one would be blamed each time that another group's entry kills the node.
    turn: tokio::sync::Mutex<()>,
}

impl Common {
    pub(super) fn new(file: ProgressFile) -> Common {
        Common {
            file: Some(Mutex::new(file)),
            ..Common::default()
        }
    }
}

/// Why a replica can't get past an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum HaltReason {
    /// The node has died on it repeatedly.
    CrashLoop,
    /// The nodes have not yet decided whether they skip it.
    Hold,
}

/// The gate of one group on this node. The default one lets all entries pass, and notes nothing.
#[derive(Default)]
pub struct Gate {
    group: u32,
    common: Arc<Common>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    note: ProgressNote,
    saved: ProgressNote,
    promises: BTreeMap<EntryId, Promise>,
    /// The last entry in the replica's state, or in the snapshot from which it will start.
    position: u64,
    /// The entry that is being applied, noted or not.
    applying: Option<u64>,
    /// The end of the log when the replica was started with one, and that moment.
    started: Option<(u64, Instant)>,
    is_starting: bool,
    replays_since: Option<Instant>,
    has_panicked: bool,
    /// The node's last process has left a death in its note.
    has_died: bool,
}

impl State {
    fn promise(&self, entry: EntryId) -> Promise {
        self.promises.get(&entry).copied().unwrap_or_default()
    }

    fn deaths_on(&self, entry: EntryId) -> u8 {
        let deaths = self.note.deaths.filter(|(on, _)| *on == entry);
        deaths.map_or(0, |(_, count)| count)
    }

    fn notes(&self, entry: EntryId) -> bool {
        let is_near = |(end, at): (u64, Instant)| {
            entry.index < end || entry.index < end + BEYOND_LOG && at.elapsed() < SOON
        };
        self.started.is_some_and(is_near) || self.deaths_on(entry) > 0
    }

    /// Whether the note of an earlier entry will do, because a write for each would make a replay several times slower. If the node dies,
    /// the wrong entry is blamed once, and the next process notes all. An entry that was applied before can't be skipped anyway.
    fn is_routine(&self, entry: EntryId) -> bool {
        !self.has_died && self.saved.applying.is_some() && entry.index <= self.saved.finished
    }

    fn held(&self) -> impl Iterator<Item = EntryId> {
        let held = self
            .promises
            .iter()
            .filter(|(_, promise)| promise.stance == Stance::Held);
        held.map(|(entry, _)| *entry)
    }

    fn reach(&mut self, index: u64) {
        self.position = index;
        self.note.finished = self.note.finished.max(index);
        self.note.deaths.take_if(|(on, _)| on.index <= index);
    }
}

/// The permission to apply an entry. Dropping it ends the attempt without a death, as after an error or when the node stops.
pub(crate) struct Pass<'a> {
    gate: &'a Arc<Gate>,
    entry: EntryId,
    /// Only the entry's substitute may be applied.
    pub(crate) is_skipped: bool,
    turn: Option<tokio::sync::MutexGuard<'a, ()>>,
}

impl Pass<'_> {
    /// Whether a process has died on the entry. One more death would halt the replica, and let an operator skip the entry.
    pub(crate) fn is_suspect(&self) -> bool {
        self.turn.is_some()
    }

    /// Leaves a note by which the next start counts a death.
    pub(crate) async fn panicked(self) {
        {
            let mut state = self.gate.state.lock();
            (state.has_panicked, state.note.applying) = (true, Some(self.entry));
        }
        self.gate.save().await;
    }
}

impl Drop for Pass<'_> {
    fn drop(&mut self) {
        // An entry is left unfinished only when the node ends. Then no task could write the note any more.
        if self.gate.leave(|_| {}) {
            self.gate.write_note();
        }
    }
}

impl Gate {
    pub(super) fn new(group: u32, common: Arc<Common>) -> Gate {
        Gate {
            group,
            common,
            state: Mutex::default(),
        }
    }

    /// Takes the note of the node's last process.
    pub(super) fn inherit(&self, note: ProgressNote) {
        let mut state = self.state.lock();
        state.note = note;
        // The entry in the file stands for a death, which the next attempt has to write down.
        state.saved = ProgressNote {
            applying: None,
            ..note
        };
        if let Some(entry) = state.note.applying.take() {
            state.note.deaths = Some((entry, state.deaths_on(entry).saturating_add(1)));
        }
        state.has_died = state.note.deaths.is_some();
    }

    /// Puts a promise into effect that is on disk.
    pub(super) fn bind(&self, entry: EntryId, promise: Promise) {
        self.state.lock().promises.insert(entry, promise);
    }

    /// Looks at what the disk has of the replica. To be called before it starts.
    pub fn prepare(&self, journal: &Journal) -> io::Result<()> {
        let (end, snapshot) = journal.with(self.group, |log| (log.end(), log.snapshot.clone()));
        let meta: Option<SnapshotMeta> = snapshot.map(|(_, meta)| format::decode(&meta)).transpose()?;
        let covered = meta.and_then(|meta| meta.last_log_id).map_or(0, |id| id.index);
        let end = end.max(covered);
        let mut state = self.state.lock();
        state.reach(covered);
        state.started = (end > 0).then(|| (end, Instant::now()));
        // A replica that begins anew may get past the entry by a snapshot.
        state.note.deaths.take_if(|_| end == 0);
        (state.is_starting, state.replays_since) = (true, None);
        Ok(())
    }

    pub(crate) fn end_replay(&self) {
        let mut state = self.state.lock();
        (state.is_starting, state.replays_since) = (false, None);
    }

    /// For how long the starting replica has been applying its log. `None` before and after that.
    #[must_use]
    pub fn replays_for(&self) -> Option<Duration> {
        self.state.lock().replays_since.map(|since| since.elapsed())
    }

    /// The entry ahead of the replica that it must not begin.
    #[must_use]
    pub fn obstacle(&self) -> Option<(EntryId, HaltReason)> {
        let state = self.state.lock();
        if let Some(entry) = state.held().find(|entry| entry.index > state.position) {
            return Some((entry, HaltReason::Hold));
        }
        let (entry, deaths) = state.note.deaths?;
        let halts = deaths >= DEATHS_MAX && state.promise(entry).stance != Stance::Skipped;
        halts.then_some((entry, HaltReason::CrashLoop))
    }

    /// The entry with this index that is an obstacle here, or that the node has skipped.
    #[must_use]
    pub fn known_at(&self, index: u64) -> Option<EntryId> {
        let obstacle = self.obstacle().map(|(entry, _)| entry);
        let state = self.state.lock();
        let bound = state
            .promises
            .iter()
            .filter(|(_, promise)| promise.stance != Stance::Open);
        bound
            .map(|(entry, _)| *entry)
            .chain(obstacle)
            .filter(|entry| entry.index == index)
            .max()
    }

    /// While the entry is held, [`Progress::Before`] stays true: [`Gate::enter`] takes the same lock.
    #[must_use]
    pub fn standing(&self, entry: EntryId) -> Standing {
        let state = self.state.lock();
        let progress = if state.note.finished >= entry.index {
            Progress::Applied
        } else if state.applying == Some(entry.index) {
            Progress::Applying
        } else {
            Progress::Before
        };
        Standing {
            promise: state.promise(entry),
            progress,
        }
    }

    /// Allows one more attempt at the entry.
    pub fn retry(&self, entry: EntryId) {
        let mut state = self.state.lock();
        if state.deaths_on(entry) >= DEATHS_MAX {
            state.note.deaths = Some((entry, DEATHS_MAX - 1));
        }
    }

    /// Waits until the replica may begin the entry.
    pub(crate) async fn enter(self: &Arc<Self>, entry: EntryId) -> Pass<'_> {
        loop {
            let has_deaths = self.state.lock().deaths_on(entry) > 0;
            let turn = if has_deaths {
                Some(self.common.turn.lock().await)
            } else {
                None
            };
            let stance = self.try_to_enter(entry);
            if stance != Stance::Held {
                let pass = Pass {
                    gate: self,
                    entry,
                    is_skipped: stance == Stance::Skipped,
                    turn,
                };
                if !self.state.lock().is_routine(entry) {
                    self.save_applying().await;
                }
                return pass;
            }
            drop(turn);
            sleep(LOOK).await;
        }
    }

    fn try_to_enter(&self, entry: EntryId) -> Stance {
        let mut state = self.state.lock();
        if state.is_starting {
            state.replays_since.get_or_insert_with(Instant::now);
        }
        let stance = state.promise(entry).stance;
        if stance == Stance::Open {
            state.applying = Some(entry.index);
            if state.notes(entry) {
                state.note.applying = Some(entry);
            }
        }
        stance
    }

    /// Records that the replica's state has all entries up to this one. To be called before anybody hears of that.
    /// [`Gate::save_applying`] or the next entry writes the note.
    pub(crate) fn finish(&self, index: u64) {
        self.leave(|state| state.reach(index));
    }

    /// Returns whether the note has named an entry.
    fn leave(&self, change: impl FnOnce(&mut State)) -> bool {
        let mut state = self.state.lock();
        if state.has_panicked {
            return false;
        }
        change(&mut state);
        state.applying = None;
        state.note.applying.take().is_some()
    }

    /// Whether the replica's state may have a part of an entry.
    pub(crate) fn has_panicked(&self) -> bool {
        self.state.lock().has_panicked
    }

    /// Waits while one of these entries is held. A node that has joined or lost its disk since knows of no hold, and must not get the entry.
    pub(crate) async fn decided(&self, indexes: Range<u64>) {
        let is_held = || {
            self.state
                .lock()
                .held()
                .any(|entry| indexes.contains(&entry.index))
        };
        while is_held() {
            sleep(LOOK).await;
        }
    }

    /// Replaces the skipped ones among these entries by their substitutes.
    pub(crate) async fn replace_skipped(&self, entries: &mut [Entry]) -> io::Result<()> {
        for entry in entries {
            let stance = self.state.lock().promise(entry_id(entry.log_id)).stance;
            if let (Stance::Skipped, EntryPayload::Normal(payload)) = (stance, &mut entry.payload) {
                let skipped = payload.0.clone();
                payload.0 = elsewhere(async move { substitute(&skipped) }).await?;
            }
        }
        Ok(())
    }

    pub(super) fn is_unsaved(&self) -> bool {
        let state = self.state.lock();
        state.note != state.saved
    }

    /// Writes the note if the file is wrong about which entry is being applied.
    pub(crate) async fn save_applying(self: &Arc<Self>) {
        let is_stale = {
            let state = self.state.lock();
            state.note.applying != state.saved.applying
        };
        if is_stale {
            self.save().await;
        }
    }

    /// Writes the note. If that fails, the replica goes on: a full disk must not stop it.
    pub async fn save(self: &Arc<Self>) {
        if self.common.file.is_none() {
            return;
        }
        let gate = Arc::clone(self);
        let saved = blocking(move || {
            gate.write_note();
            Ok(())
        });
        if let Err(e) = saved.await {
            tracing::debug!("the progress of a replica is not saved yet: {e}");
        }
    }

    fn write_note(&self) {
        let Some(file) = &self.common.file else { return };
        let mut file = file.lock();
        let note = self.state.lock().note;
        match file.write(self.group, note) {
            Ok(()) => self.state.lock().saved = note,
            Err(_) if self.common.has_warned.swap(true, Ordering::Relaxed) => {}
            Err(e) => tracing::warn!(
                "cannot write the file `progress` in the data directory: {e}. Until that works, the node can't tell which log entry makes it crash"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use crate::halting::{Gates, Ruling, Step};
    use quorate_base::GroupId;

    const ENTRY: EntryId = EntryId { index: 7, term: 2 };
    const GROUPS: [GroupId; 2] = [GroupId::Shard(0), GroupId::Shard(1)];

    #[tokio::test]
    async fn only_deaths_count_and_a_bystander_is_blamed_once() {
        let dir = tempfile::tempdir().unwrap();
        let store = quorate_storage::open_store(dir.path()).unwrap();
        let restart = || {
            let gates = Gates::open(&store).unwrap();
            GROUPS.map(|group| {
                gates.of(group).state.lock().started = Some((10, Instant::now()));
                gates.of(group)
            })
        };
        for dies in [true, false, false, true] {
            for gate in restart() {
                assert_eq!(gate.obstacle(), None);
                if gate.common.turn.try_lock().is_err() {
                    assert!(gate.enter(ENTRY).now_or_never().is_none());
                    continue;
                }
                let pass = gate.enter(ENTRY).await;
                if dies {
                    std::mem::forget(pass);
                }
            }
        }
        assert_eq!(
            restart().map(|gate| gate.obstacle()),
            [Some((ENTRY, HaltReason::CrashLoop)), None]
        );
    }

    #[tokio::test]
    async fn a_replay_notes_each_entry_only_after_a_death() {
        let dir = tempfile::tempdir().unwrap();
        let store = quorate_storage::open_store(dir.path()).unwrap();
        let restart = || Gates::open(&store).unwrap().of(GROUPS[0]);
        let first = restart();
        first.finish(9);
        first.save().await;
        for noted in [1, 7, 7] {
            let gate = restart();
            gate.state.lock().started = Some((10, Instant::now()));
            for index in 1..ENTRY.index {
                let _pass = gate.enter(EntryId { index, ..ENTRY }).await;
                gate.finish(index);
            }
            std::mem::forget(gate.enter(ENTRY).await);
            assert_eq!(gate.state.lock().saved.applying.unwrap().index, noted);
        }
        assert_eq!(restart().obstacle(), Some((ENTRY, HaltReason::CrashLoop)));
    }

    #[tokio::test]
    async fn a_hold_outlives_the_process_and_keeps_the_replica_waiting() {
        let dir = tempfile::tempdir().unwrap();
        let store = quorate_storage::open_store(dir.path()).unwrap();
        assert!(
            Gates::open(&store)
                .unwrap()
                .take(GROUPS[0], ENTRY, Step::Hold(1))
                .unwrap()
        );
        let gates = Gates::open(&store).unwrap();
        let gate = gates.of(GROUPS[0]);
        assert_eq!(gate.obstacle(), Some((ENTRY, HaltReason::Hold)));
        let mut entering = Box::pin(gate.enter(ENTRY));
        assert!((&mut entering).now_or_never().is_none());
        assert!(gate.decided(0..8).now_or_never().is_none());
        assert!(
            gates
                .take(GROUPS[0], ENTRY, Step::Decide(1, Ruling::Skip))
                .unwrap()
        );
        assert!(entering.await.is_skipped);
        assert!(!gate.enter(EntryId { term: 3, ..ENTRY }).await.is_skipped);
    }
}
