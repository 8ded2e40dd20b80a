//! The thread that writes log entries into an archive.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use super::files::{ArchivedEntry, LOG_MAGIC, LogEnds, LogFile, files_in};
use super::{ArchiveState, DAY_MS, Now, UNFINISHED};
use quorate_base::Millis;
use quorate_base::limits::CLOCK_OFF_MS;

/// How often the file is synced.
const SYNC_MS: Millis = 1000;
/// A file gets no further entries after this time, or when it is this large.
const FILE_MS: Millis = 60 * 60 * 1000;
const FILE_BYTES: u64 = 1 << 30;
/// Pause after an error.
const REST_MS: Millis = 10_000;
/// Free space that the archive leaves on its disk.
const LEFT_FREE_BYTES: u64 = 256 << 20;
/// Files are kept for so many days longer than moments can be restored; see [`delete_old`].
pub(super) const SPARE_DAYS: u64 = 2;

/// What the writer gets.
pub(super) enum Item {
    Entry(ArchivedEntry),
    Ends(LogEnds),
}

pub(super) struct Writer {
    /// The archive's folder on its disk, and below it that of the cluster and that of the node.
    pub folders: [PathBuf; 3],
    pub days: u64,
    pub now: Now,
    pub known: Arc<ArchiveState>,
    pub open: Option<Open>,
    /// After an error, nothing is tried before this time.
    pub rests_until: Millis,
}

/// The `.log` that is being written, and its `.ends`.
pub(super) struct Open {
    out: BufWriter<File>,
    path: PathBuf,
    ends: BufWriter<File>,
    /// The indexes in the last record of `ends`.
    last_ends: Vec<(u32, u64)>,
    begin: Millis,
    bytes: u64,
    synced: Millis,
    /// The last entries of groups that may not be on disk.
    unsynced: Vec<(u32, u64)>,
}

impl Open {
    /// Checks that the file is still where a replay looks for it. A disk may have been mounted over it.
    fn check_place(&self) -> io::Result<()> {
        let (open, named) = (self.out.get_ref().metadata()?, fs::metadata(&self.path));
        if named.is_ok_and(|named| (named.dev(), named.ino()) == (open.dev(), open.ino())) {
            return Ok(());
        }
        Err(io::Error::other(
            "its files were deleted, moved or hidden by a mount",
        ))
    }
}

impl Writer {
    /// Runs until nobody can send entries any more.
    pub(crate) fn run(mut self, queue: &Receiver<Item>) {
        loop {
            match queue.recv_timeout(Duration::from_millis(SYNC_MS)) {
                Ok(Item::Ends(ends)) => self.add_ends(ends),
                Ok(Item::Entry(entry)) => {
                    let bytes = entry.payload.len();
                    self.add(&entry);
                    self.known.waiting.fetch_sub(bytes, Ordering::Relaxed);
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
            let now = (self.now)();
            self.sync(|open| now.abs_diff(open.synced) >= SYNC_MS);
        }
        self.sync(|_| true);
    }

    fn add(&mut self, entry: &ArchivedEntry) {
        let now = (self.now)();
        if self.rests(now) {
            return self.known.lose(entry.group, entry.index);
        }
        if let Err(e) = self.write(entry, now) {
            self.known.lose(entry.group, entry.index);
            self.fail(&e);
        }
    }

    fn rests(&self, now: Millis) -> bool {
        now < self.rests_until && self.rests_until - now <= REST_MS
    }

    fn add_ends(&mut self, ends: LogEnds) {
        let now = (self.now)();
        if self.rests(now) {
            return;
        }
        let written = self.file(now).and_then(|open| {
            ends.write(&open.last_ends, &mut open.ends)?;
            open.last_ends = ends.indexes;
            Ok(())
        });
        if let Err(e) = written {
            self.fail(&e);
        }
    }

    /// The files to write to now.
    fn file(&mut self, now: Millis) -> io::Result<&mut Open> {
        let is_full = |open: &Open| now.abs_diff(open.begin) >= FILE_MS || open.bytes >= FILE_BYTES;
        if self.open.as_ref().is_some_and(is_full) {
            self.sync(|_| true);
            self.open = None;
        }
        Ok(match &mut self.open {
            Some(open) => open,
            none => {
                create_folders(&self.folders)?;
                let replicas = self.known.replicas.lock().clone();
                if let Some(replicas) = replicas {
                    delete_old(&self.folders[2], now, self.days, &replicas)?;
                }
                none.insert(begin(&self.folders[2], now)?)
            }
        })
    }

    fn write(&mut self, entry: &ArchivedEntry, now: Millis) -> io::Result<()> {
        let open = self.file(now)?;
        let bytes = entry.write(&mut open.out)?;
        open.bytes += bytes;
        let last = (entry.group, entry.index);
        match open.unsynced.iter_mut().find(|(group, _)| *group == entry.group) {
            Some(unsynced) => *unsynced = last,
            None => open.unsynced.push(last),
        }
        self.known.written.add(bytes);
        Ok(())
    }

    /// Syncs the file if that is `due`.
    fn sync(&mut self, due: impl Fn(&Open) -> bool) {
        let now = (self.now)();
        let Some(open) = self.open.as_mut().filter(|open| due(open)) else {
            return;
        };
        open.synced = now;
        let sync = |out: &mut BufWriter<File>| out.flush().and_then(|()| out.get_ref().sync_data());
        let synced = sync(&mut open.out).and_then(|()| sync(&mut open.ends));
        let synced = synced.and_then(|()| open.check_place().inspect_err(|_| self.known.lose_all()));
        match synced.and_then(|()| check_space(&self.folders[2])) {
            Ok(()) => {
                open.unsynced.clear();
                *self.known.log_failure.lock() = None;
                self.known.synced.store(now, Ordering::Relaxed);
            }
            Err(e) => self.fail(&e),
        }
    }

    /// Gives the file up. What isn't surely on disk counts as lost.
    fn fail(&mut self, error: &io::Error) {
        self.rests_until = (self.now)() + REST_MS;
        for (group, index) in self.open.take().into_iter().flat_map(|open| open.unsynced) {
            self.known.lose(group, index);
        }
        *self.known.log_failure.lock() = Some(error.to_string());
        self.known.note_failure(&self.folders[0], error);
    }
}

/// The bytes that the archive may still write.
pub(super) fn room_in(folder: &Path) -> io::Result<u64> {
    let found = rustix::fs::statvfs(folder)?;
    Ok(found
        .f_bavail
        .saturating_mul(found.f_frsize)
        .saturating_sub(LEFT_FREE_BYTES))
}

pub(super) fn check_space(folder: &Path) -> io::Result<()> {
    if room_in(folder)? == 0 {
        return Err(io::Error::new(
            io::ErrorKind::StorageFull,
            "its disk is nearly full",
        ));
    }
    Ok(())
}

/// Creates the folders, but not the directory above them: if its disk isn't mounted, the archive would go to the wrong one.
pub(super) fn create_folders(folders: &[PathBuf; 3]) -> io::Result<()> {
    for folder in folders {
        if let Err(e) = DirBuilder::new().mode(0o700).create(folder)
            && e.kind() != io::ErrorKind::AlreadyExists
        {
            return Err(e);
        }
    }
    Ok(())
}

/// Begins a `.log` and its `.ends`.
fn begin(folder: &Path, now: Millis) -> io::Result<Open> {
    check_space(folder)?;
    let create = |path: &Path| {
        let file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(path)?;
        let mut out = BufWriter::with_capacity(1 << 20, file);
        out.write_all(LOG_MAGIC)?;
        io::Result::Ok(out)
    };
    let mut names = (now..).map(|begin| LogFile::new(folder, begin));
    // The clock may have been set back.
    let log = names.find(|log| !log.path.exists() && !log.ends_path().exists());
    let log = log.ok_or(io::ErrorKind::AlreadyExists)?;
    // In this order, because a `.log` alone counts as one of an earlier release.
    let (ends, out) = (create(&log.ends_path())?, create(&log.path)?);
    File::open(folder)?.sync_all()?;
    Ok(Open {
        out,
        path: log.path,
        ends,
        last_ends: Vec::new(),
        begin: now,
        bytes: 0,
        synced: now,
        unsynced: Vec::new(),
    })
}

/// Deletes what no moment of the last `days` needs. A replay begins with a state, and each group's is written once a day: so a moment
/// needs files that are up to a day older. One more day is for states that were late.
///
/// The groups in `replicas` keep the state with which the first of these moments begins, however old it is, and all that came after it:
/// the node may have been off, or unable to write states.
pub(super) fn delete_old(folder: &Path, now: Millis, days: u64, replicas: &BTreeSet<u32>) -> io::Result<()> {
    let found = files_in(folder)?;
    let first = now.saturating_sub(days * DAY_MS + 2 * CLOCK_OFF_MS.unsigned_abs());
    let base = |group: &u32| {
        let early = found
            .states
            .iter()
            .filter(|state| state.group == *group && state.time <= first);
        early.map(|state| state.time).max()
    };
    let limit = replicas
        .iter()
        .filter_map(base)
        .fold(now.saturating_sub((days + SPARE_DAYS) * DAY_MS), Millis::min);
    // A file has entries until the next one begins.
    let kept = found
        .logs
        .iter()
        .map(|log| log.begin)
        .filter(|begin| *begin < limit)
        .max();
    let logs = found.logs.iter().chain(found.ends.values());
    let old_logs = logs.filter(|log| Some(log.begin) < kept).map(|log| &log.path);
    let old_states = found.states.iter().filter(|state| state.time < limit);
    for path in old_logs.chain(old_states.map(|state| &state.path)) {
        fs::remove_file(path)?;
    }
    Ok(())
}

/// Deletes states that an earlier process has not finished.
pub(super) fn delete_unfinished(folder: &Path) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(UNFINISHED) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}
