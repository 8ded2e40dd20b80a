//! The archive of a node, for restores to any moment: what its groups' logs have committed, and a copy of each group's state now and then.
//!
//! ```text
//!  a replica applies an entry    ─▶ queue ─▶ writer ─▶ DIR/<cluster>/node-1/TIME.log
//!  once a second: where logs end ─▶ queue ─▶ writer ─▶ DIR/<cluster>/node-1/TIME.ends
//!  once a day, and after a gap:  the state          ─▶ DIR/<cluster>/node-1/GROUP-INDEX-TIME.state
//! ```
//!
//! The archive never delays the cluster. If its disk is slow or full, entries are left out, and the group's next state is due at once:
//! moments after that can be restored again. Every replica is archived, so a gap at one node is closed by the archive of another. A replay
//! (`replay/`) takes each entry once, by its index.

mod files;
mod outlook;
mod writer;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};

use bytes::Bytes;
use parking_lot::Mutex;

pub use files::{ArchiveFiles, ArchivedEntries, ArchivedEntry, LogEnds, LogFile, StateFile, files_in};
pub use outlook::Outlook;

use self::writer::{Item, Writer};
use quorate_base::bounds::{ARCHIVE_QUEUE_BYTES_MAX, ARCHIVE_QUEUE_MAX};
use quorate_base::measures::Count;
use quorate_base::{Millis, NodeId};

const DAY_MS: Millis = 86_400_000;
/// Pause between two attempts to close a gap by a state.
const AGAIN_MS: Millis = 60_000;
/// An archive that has synced nothing for so long doesn't work.
const STALLED_MS: Millis = 5000;
const UNFINISHED: &str = ".unfinished-";

/// Takes the bytes of a state, piece by piece.
pub type Put<'a> = dyn FnMut(&[u8]) -> io::Result<()> + 'a;

/// Reads the node's clock.
type Now = Arc<dyn Fn() -> Millis + Send + Sync>;

/// Where an archive is, and how long it keeps what.
#[derive(Clone)]
pub struct ArchiveOptions {
    pub dir: PathBuf,
    pub cluster_id: u128,
    pub node: NodeId,
    pub days: u32,
    pub now: Now,
}

/// The archive of a running node. Clones share it. What waits is written when the last one is dropped.
#[derive(Clone)]
pub struct Archive {
    queue: SyncSender<Item>,
    known: Arc<ArchiveState>,
    folders: Arc<[PathBuf; 3]>,
    days: u32,
    now: Now,
}

/// Figures for operators.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ArchiveFigures {
    /// Bytes of log entries.
    pub written: u64,
    /// Log entries that were left out.
    pub lost: u64,
    /// Groups with a gap that no state has closed yet.
    pub gaps: usize,
}

/// What the writer and the replicas know of the archive.
#[derive(Default)]
struct ArchiveState {
    groups: Mutex<BTreeMap<u32, ArchivedGroup>>,
    /// The groups with a replica on the node. `None`: not known yet, so nothing may be deleted.
    replicas: Mutex<Option<BTreeSet<u32>>>,
    /// When the writer last synced its files.
    synced: AtomicU64,
    /// Bytes of entries in the queue.
    waiting: AtomicUsize,
    written: Count,
    lost: Count,
    /// Whether operators know that there are gaps.
    is_told: AtomicBool,
    /// Why the writer has failed, until it has synced a file again.
    log_failure: Mutex<Option<String>>,
    /// The last failure of any kind, until no gap is left.
    gap_cause: Mutex<Option<String>>,
    outlook: Mutex<Option<Outlook>>,
}

/// What the archive has of a group.
#[derive(Default)]
struct ArchivedGroup {
    /// The last entry that was passed on.
    last: Option<u64>,
    /// After a gap: the next state must contain this entry.
    gap: Option<u64>,
    /// When this process last tried to write a state.
    tried: Option<Millis>,
}

impl ArchiveState {
    /// Notes that the archive lacks this entry of a group.
    fn lose(&self, group: u32, index: u64) {
        self.lost.add(1);
        self.leave_gap(group, index);
    }

    /// Notes that the archive may lack anything that was written so far.
    fn lose_all(&self) {
        for kept in self.groups.lock().values_mut() {
            kept.gap = kept.gap.max(kept.last);
        }
    }

    fn leave_gap(&self, group: u32, upto: u64) {
        let mut groups = self.groups.lock();
        let kept = groups.entry(group).or_default();
        kept.gap = kept.gap.max(Some(upto));
    }

    fn note_failure(&self, dir: &Path, error: &io::Error) {
        *self.gap_cause.lock() = Some(error.to_string());
        if !self.is_told.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                "the archive {} has a gap: {error}. The node keeps running and will retry. Until then, this archive can't be used for point-in-time restore past the gap",
                dir.display()
            );
        }
    }
}

impl Archive {
    /// Starts the thread that writes. The directory may be unusable at first.
    ///
    /// # Errors
    /// No thread can be started.
    pub fn start(options: ArchiveOptions) -> io::Result<Archive> {
        let ArchiveOptions {
            dir,
            cluster_id,
            node,
            days,
            now,
        } = options;
        let cluster = dir.join(format!("{cluster_id:032x}"));
        let own = cluster.join(format!("node-{node}"));
        let folders = [dir, cluster, own];
        let known: Arc<ArchiveState> = Arc::default();
        known.synced.store(now(), Ordering::Relaxed);
        let (queue, entries) = sync_channel(ARCHIVE_QUEUE_MAX.get());
        let writer = Writer {
            folders: folders.clone(),
            days: days.into(),
            now: Arc::clone(&now),
            known: Arc::clone(&known),
            open: None,
            rests_until: 0,
        };
        // Runs before a new state can be begun. If the folder doesn't exist yet, there is nothing to delete.
        let _ = writer::delete_unfinished(&writer.folders[2]);
        let speaker = tracing::Span::current();
        let run = move || speaker.in_scope(|| writer.run(&entries));
        std::thread::Builder::new()
            .name("quorate-archive".into())
            .spawn(run)?;
        Ok(Archive {
            queue,
            known,
            folders: Arc::new(folders),
            days,
            now,
        })
    }

    /// Takes an entry that a replica has executed, before its applied index shows that. Never waits.
    pub fn note(&self, group: u32, index: u64, payload: Bytes) {
        let last = self
            .known
            .groups
            .lock()
            .entry(group)
            .or_default()
            .last
            .replace(index);
        // The replica has got a snapshot from its leader instead of these entries.
        if last.is_some_and(|last| last + 1 < index) {
            self.known.leave_gap(group, index - 1);
        }
        let bytes = payload.len();
        let before = self.known.waiting.fetch_add(bytes, Ordering::Relaxed);
        let entry = ArchivedEntry {
            group,
            index,
            payload,
        };
        let is_too_much = before > 0 && ARCHIVE_QUEUE_BYTES_MAX.is_exceeded(before + bytes);
        if is_too_much || ARCHIVE_QUEUE_MAX.note_if(self.queue.try_send(Item::Entry(entry)).is_err()) {
            self.known.waiting.fetch_sub(bytes, Ordering::Relaxed);
            self.known.lose(group, index);
            let slow = io::Error::new(io::ErrorKind::TimedOut, "the archive can't keep up with writes");
            self.known.note_failure(&self.folders[0], &slow);
        }
    }

    /// Takes the ends of logs. To be called once a second, even without any. Never waits.
    pub fn note_ends(&self, ends: LogEnds) {
        // If the queue is full, later ends prove as much as these.
        drop(self.queue.try_send(Item::Ends(ends)));
    }

    /// Takes the groups with a replica on the node, each with the last entry that it has applied. Returns those whose present moment is
    /// being archived. To be called once a second.
    pub fn follow(&self, applied: &BTreeMap<u32, u64>) -> Vec<u32> {
        *self.known.replicas.lock() = Some(applied.keys().copied().collect());
        let mut groups = self.known.groups.lock();
        groups.retain(|group, _| applied.contains_key(group));
        for (group, kept) in &mut *groups {
            // The replica has got a snapshot from its leader, and no entry since.
            if let Some(&index) = applied
                .get(group)
                .filter(|index| kept.last.is_some_and(|last| last < **index))
            {
                (kept.last, kept.gap) = (Some(index), kept.gap.max(Some(index)));
            }
        }
        if self.is_stalled() {
            return Vec::new();
        }
        let is_whole = |group: &u32| groups.get(group).is_none_or(|kept| kept.gap.is_none());
        applied.keys().copied().filter(is_whole).collect()
    }

    fn is_stalled(&self) -> bool {
        (self.now)().abs_diff(self.known.synced.load(Ordering::Relaxed)) > STALLED_MS
    }

    /// Why the archive can't be written now, or has a gap that a failure has left. Never waits.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        let of_log = self.known.log_failure.lock().clone();
        let stalled = || self.is_stalled().then(|| "its disk doesn't answer".to_owned());
        let has_gap = self.figures().gaps > 0;
        let of_gap = || self.known.gap_cause.lock().clone().filter(|_| has_gap);
        let why = of_log.or_else(stalled).or_else(of_gap)?;
        Some(format!("{}: {why}", self.folders[0].display()))
    }

    /// Brings [`Archive::outlook`] up to date. Lists the archive's files.
    ///
    /// # Errors
    /// Those of the disk. The last outlook stays.
    pub fn measure(&self) -> io::Result<()> {
        let outlook = outlook::of(&self.folders[2], (self.now)(), self.days.into())?;
        *self.known.outlook.lock() = Some(outlook);
        Ok(())
    }

    /// `None` until the archive was measured. Never waits.
    #[must_use]
    pub fn outlook(&self) -> Option<Outlook> {
        *self.known.outlook.lock()
    }

    /// Whether the state of a group has to be written: after the node's start, once a day, and after a gap.
    #[must_use]
    pub fn wants_state(&self, group: u32) -> bool {
        let now = (self.now)();
        let groups = self.known.groups.lock();
        let Some((kept, tried)) = groups.get(&group).and_then(|kept| Some((kept, kept.tried?))) else {
            return true;
        };
        let pause = if kept.gap.is_some() { AGAIN_MS } else { DAY_MS };
        now.abs_diff(tried) >= pause
    }

    /// Writes the state of a group after the entry `index`, whose replicated time is `time`. `write` gets a function that takes its bytes.
    /// Takes long.
    ///
    /// # Errors
    /// Those of the disk and of `write`. Counts as a gap, so that the state is soon due again.
    pub fn keep_state(
        &self,
        group: u32,
        index: u64,
        time: Millis,
        write: impl FnOnce(&mut Put<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        // Replicated time stands still in an idle group, whose newest state would look too old to be kept.
        let path = StateFile::new(&self.folders[2], group, index, time.max((self.now)())).path;
        let written = self.write_state(&path, write);
        let mut groups = self.known.groups.lock();
        let kept = groups.entry(group).or_default();
        kept.tried = Some((self.now)());
        kept.last = kept.last.max(Some(index));
        if let Err(e) = &written {
            kept.gap = kept.gap.max(Some(index));
            self.known.note_failure(&self.folders[0], e);
            return written;
        }
        kept.gap = kept.gap.filter(|gap| *gap > index);
        let is_whole = groups.values().all(|kept| kept.gap.is_none());
        if is_whole && self.known.is_told.swap(false, Ordering::Relaxed) {
            *self.known.gap_cause.lock() = None;
            tracing::info!(
                "the archive works again: moments from 20 seconds after now can be restored from it"
            );
        }
        Ok(())
    }

    fn write_state(&self, path: &Path, write: impl FnOnce(&mut Put<'_>) -> io::Result<()>) -> io::Result<()> {
        writer::create_folders(&self.folders)?;
        let folder = &self.folders[2];
        writer::check_space(folder)?;
        let unfinished = tempfile::Builder::new().prefix(UNFINISHED).tempfile_in(folder)?;
        files::write_state(unfinished.as_file(), write)?;
        unfinished.as_file().sync_all()?;
        unfinished.persist(path).map_err(|e| e.error)?;
        std::fs::File::open(folder)?.sync_all()
    }

    #[must_use]
    pub fn figures(&self) -> ArchiveFigures {
        let groups = self.known.groups.lock();
        ArchiveFigures {
            written: self.known.written.get(),
            lost: self.known.lost.get(),
            gaps: groups.values().filter(|kept| kept.gap.is_some()).count(),
        }
    }
}

#[cfg(test)]
mod tests;
