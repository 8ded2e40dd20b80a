//! The folder with what an old server has sent, until it is in the cluster: a dump, and the changes after it.
//!
//! ```text
//!  dump.rdb                      the server's databases at one moment
//!  changes-ID-OFFSET             what it has sent since: ID is that of its history, OFFSET the first byte's place in it
//!  master-2/, master-3/, …       the same for the further masters of a Redis Cluster
//! ```
//!
//! The server keeps few changes for a replica that is slow, and none for long. So they go to the disk at once, however long the dump takes
//! to be written into the cluster.

use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

const LOCK: &str = "lock";
const DUMP: &str = "dump.rdb";
const UNFINISHED_DUMP: &str = "dump.rdb.part";
const CHANGES: &str = "changes-";
const UNFINISHED_CHANGES: &str = "changes.part";
/// Changes that are in the cluster are deleted once the file has this size.
const KEPT_BYTES: u64 = 64 << 20;
/// The most later changes that are copied into the new file then. A busy server has always sent some.
const COPIED_BYTES: u64 = 16 << 20;

pub(crate) struct Spool {
    folder: PathBuf,
    changes: Mutex<Option<Changes>>,
    /// Locked while an import uses the folder.
    _lock: File,
}

struct Changes {
    file: File,
    path: PathBuf,
    /// The server's id of its history.
    id: String,
    begin: u64,
    length: u64,
}

/// Creates or opens a file that only the user can read.
fn private(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false);
    options.mode(0o600).open(path)
}

fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

/// The id and the offset in a file's name.
fn parse(name: &str) -> Option<(String, u64)> {
    let (id, offset) = name.strip_prefix(CHANGES)?.rsplit_once('-')?;
    Some((id.into(), offset.parse().ok()?))
}

/// Refuses a folder with files that an import would overwrite or delete, such as the dump in a Redis's own directory. An import's files always
/// have its empty lock beside them.
fn refuse_foreign_files(folder: &Path) -> io::Result<()> {
    if fs::metadata(folder.join(LOCK)).is_ok_and(|lock| lock.len() == 0) {
        return Ok(());
    }
    for entry in fs::read_dir(folder)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if [LOCK, DUMP, UNFINISHED_DUMP, UNFINISHED_CHANGES].contains(&&*name) || parse(&name).is_some() {
            let why = format!(
                "{} is not from an import, which would replace it. Choose another --dir",
                folder.join(name).display()
            );
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, why));
        }
    }
    Ok(())
}

impl Spool {
    /// Opens the folders for so many masters.
    pub(crate) fn open_all(folder: &Path, masters: usize) -> io::Result<Vec<Spool>> {
        let further = |number: usize| folder.join(format!("master-{number}"));
        let mut all = vec![Spool::open(folder)?];
        for number in 2..=masters {
            all.push(Spool::open(&further(number))?);
        }
        Ok(all)
    }

    /// Opens a folder, and finds what an interrupted import has left there.
    pub(crate) fn open(folder: &Path) -> io::Result<Spool> {
        DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        refuse_foreign_files(folder)?;
        let lock = private(&folder.join(LOCK))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                let why = format!("another import uses the folder {}", folder.display());
                return Err(io::Error::new(io::ErrorKind::ResourceBusy, why));
            }
            Err(TryLockError::Error(e)) => return Err(e),
        }
        let spool = Spool {
            folder: folder.into(),
            changes: Mutex::new(None),
            _lock: lock,
        };
        let newest = spool
            .all_changes()?
            .into_iter()
            .max_by_key(|(_, (_, offset))| *offset);
        if let Some((path, (id, begin))) = newest.filter(|_| spool.dump().exists()) {
            let file = private(&path)?;
            let length = file.metadata()?.len();
            *spool.changes.lock() = Some(Changes {
                file,
                path,
                id,
                begin,
                length,
            });
        }
        Ok(spool)
    }

    fn all_changes(&self) -> io::Result<Vec<(PathBuf, (String, u64))>> {
        let mut all = Vec::new();
        for entry in fs::read_dir(&self.folder)? {
            let entry = entry?;
            if let Some(parts) = entry.file_name().to_str().and_then(parse) {
                all.push((entry.path(), parts));
            }
        }
        Ok(all)
    }

    pub(crate) fn dump(&self) -> PathBuf {
        self.folder.join(DUMP)
    }

    /// The server's history, and the offset up to which it is here.
    pub(crate) fn received(&self) -> Option<(String, u64)> {
        let changes = self.changes.lock();
        changes
            .as_ref()
            .map(|changes| (changes.id.clone(), changes.begin + changes.length))
    }

    /// The first offset that is here. After a new dump, that is where the dump ends.
    pub(crate) fn begin(&self) -> u64 {
        self.changes.lock().as_ref().map_or(0, |changes| changes.begin)
    }

    /// Deletes everything, and returns the file for a new dump. [`Spool::keep`] gives it its name once it is complete.
    pub(crate) fn clear(&self) -> io::Result<File> {
        *self.changes.lock() = None;
        for (path, _) in self.all_changes()? {
            fs::remove_file(path)?;
        }
        let file = private(&self.unfinished())?;
        file.set_len(0)?;
        Ok(file)
    }

    fn unfinished(&self) -> PathBuf {
        self.folder.join(UNFINISHED_DUMP)
    }

    /// Deletes a new dump that could not be written for this reason. Returns an error that says what to do if the disk is full.
    pub(crate) fn give_up(&self, error: io::Error) -> io::Error {
        drop(fs::remove_file(self.unfinished()));
        self.explained(
            error,
            "Free some, or choose a directory on another disk with --dir",
        )
    }

    /// Names the folder in the error if its disk is full.
    fn explained(&self, error: io::Error, advice: &str) -> io::Error {
        if !is_full(&error) {
            return error;
        }
        let why = format!(
            "no space is left on the disk of {}. {advice}",
            self.folder.display()
        );
        io::Error::new(error.kind(), why)
    }

    /// Keeps the new dump, which has the server's history up to this offset.
    pub(crate) fn keep(&self, id: &str, offset: u64) -> io::Result<()> {
        fs::rename(self.unfinished(), self.dump())?;
        *self.changes.lock() = Some(self.new_changes(id, offset, &[])?);
        Ok(())
    }

    /// A new file for the changes from this offset on, the first of which are here already.
    fn new_changes(&self, id: &str, begin: u64, first: &[u8]) -> io::Result<Changes> {
        let path = self.folder.join(format!("{CHANGES}{id}-{begin}"));
        // Under its name it counts in place of the older one, so it must be complete.
        let unfinished = self.folder.join(UNFINISHED_CHANGES);
        let file = private(&unfinished)?;
        file.set_len(0)?;
        file.write_all_at(first, 0)?;
        fs::rename(&unfinished, &path)?;
        let id = id.into();
        Ok(Changes {
            file,
            path,
            id,
            begin,
            length: first.len() as u64,
        })
    }

    /// The server has given its history another id, as after a failover.
    pub(crate) fn rename(&self, id: &str) -> io::Result<()> {
        if let Some(changes) = &mut *self.changes.lock()
            && changes.id != id
        {
            let path = self.folder.join(format!("{CHANGES}{id}-{}", changes.begin));
            fs::rename(&changes.path, &path)?;
            (changes.path, changes.id) = (path, id.into());
        }
        Ok(())
    }

    /// Adds what the server has sent, and returns the offset after it.
    pub(crate) fn append(&self, bytes: &[u8]) -> io::Result<u64> {
        let mut changes = self.changes.lock();
        let changes = changes.as_mut().ok_or(io::ErrorKind::NotFound)?;
        let written = changes.file.write_all_at(bytes, changes.length);
        written.map_err(|e| self.explained(e, "The import goes on when there is some"))?;
        changes.length += bytes.len() as u64;
        Ok(changes.begin + changes.length)
    }

    /// Reads up to `most` bytes from an offset on; none if no more are here.
    pub(crate) fn read(&self, offset: u64, most: usize) -> io::Result<Vec<u8>> {
        let changes = self.changes.lock();
        let changes = changes.as_ref().ok_or(io::ErrorKind::NotFound)?;
        let at = offset.checked_sub(changes.begin).ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::InvalidData,
                "the folder lacks changes that the cluster doesn't have yet",
            )
        })?;
        let there = changes.length.saturating_sub(at);
        let mut bytes = vec![0; most.min(usize::try_from(there).unwrap_or(most))];
        changes.file.read_exact_at(&mut bytes, at)?;
        Ok(bytes)
    }

    /// All before this offset is in the cluster. Frees the disk if that is much, and little else is here.
    pub(crate) fn forget(&self, offset: u64) -> io::Result<()> {
        let mut changes = self.changes.lock();
        let Some(old) = &*changes else {
            return Ok(());
        };
        let known = offset.saturating_sub(old.begin);
        let rest = old.length.saturating_sub(known);
        if known < KEPT_BYTES || rest > COPIED_BYTES {
            return Ok(());
        }
        let mut first = vec![0; rest as usize];
        old.file.read_exact_at(&mut first, known)?;
        match self.new_changes(&old.id, offset, &first) {
            Ok(new) => {
                fs::remove_file(&old.path)?;
                *changes = Some(new);
                Ok(())
            }
            // It is tried again when there is less to copy.
            Err(e) if is_full(&e) => fs::remove_file(self.folder.join(UNFINISHED_CHANGES)),
            Err(e) => Err(e),
        }
    }

    /// Deletes the folder.
    pub(crate) fn remove(self) -> io::Result<()> {
        drop(self.clear()?);
        for name in [DUMP, UNFINISHED_DUMP, UNFINISHED_CHANGES, LOCK] {
            match fs::remove_file(self.folder.join(name)) {
                Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
                _ => {}
            }
        }
        // Fails if the folder has other files, which stay.
        drop(fs::remove_dir(&self.folder));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn a_full_disk_is_named_and_the_incomplete_dump_deleted() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let spool = Spool::open(folder.path()).expect("it is new");
        let mut file = spool.clear().expect("a file for the dump");
        file.write_all(b"REDIS").expect("room");
        let told = spool.give_up(io::ErrorKind::StorageFull.into()).to_string();
        assert!(
            told.contains(&folder.path().display().to_string()) && told.contains("--dir"),
            "{told}"
        );
        assert!(!spool.unfinished().exists());
    }

    #[test]
    fn an_interrupted_import_finds_what_was_received() {
        let folder = tempfile::tempdir().expect("a folder");
        let folder = folder.path().join("spool");
        let spool = Spool::open(&folder).expect("it is new");
        assert_eq!(spool.received(), None);
        assert!(Spool::open(&folder).is_err(), "it is in use");
        drop(spool.clear().expect("a file for the dump"));
        spool.keep("id-1", 100).expect("a dump");
        assert_eq!(spool.append(b"abcdef").expect("room"), 106);
        spool.rename("id-2").expect("another name");
        drop(spool);

        let spool = Spool::open(&folder).expect("it is there");
        assert_eq!(spool.received(), Some(("id-2".into(), 106)));
        assert_eq!(spool.append(b"gh").expect("room"), 108);
        assert_eq!(spool.read(102, 4).expect("it is there"), b"cdef");
        assert_eq!(spool.read(106, 100).expect("it is there"), b"gh");
        assert!(spool.read(99, 1).is_err() && spool.read(108, 1).is_ok_and(|rest| rest.is_empty()));
        spool.remove().expect("it can be deleted");
        assert!(!folder.exists());
    }

    #[test]
    fn changes_that_are_in_the_cluster_free_the_disk() {
        let folder = tempfile::tempdir().expect("a folder");
        let spool = Spool::open(folder.path()).expect("it is new");
        drop(spool.clear().expect("a file for the dump"));
        spool.keep("id", 7).expect("a dump");
        let part = vec![b'x'; 1 << 20];
        let mut end = 0;
        for _ in 0..KEPT_BYTES >> 20 {
            end = spool.append(&part).expect("room");
        }
        spool.forget(end - 1).expect("nothing to do");
        assert_eq!(spool.begin(), 7);
        spool.forget(end).expect("the file can be replaced");
        assert_eq!((spool.begin(), spool.received()), (end, Some(("id".into(), end))));
        assert_eq!(spool.all_changes().expect("a folder").len(), 1);

        // A busy server has always sent more.
        let known = end + KEPT_BYTES;
        while end < known {
            end = spool.append(&part).expect("room");
        }
        end = spool.append(b"later").expect("room");
        spool.forget(known).expect("the file can be replaced");
        assert_eq!(
            (spool.begin(), spool.received()),
            (known, Some(("id".into(), end)))
        );
        assert_eq!(spool.read(known, 100).expect("it is there"), b"later");
        assert_eq!(spool.all_changes().expect("a folder").len(), 1);
    }
}
