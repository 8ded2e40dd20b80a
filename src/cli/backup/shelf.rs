//! The directory with the backups. A new one gets its name only when it is whole and on disk, and older ones go only after that.

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::manifest;

const LOCK: &str = ".lock";
const UNFINISHED: &str = ".unfinished-";

/// The directory for backups, locked while one is written.
#[derive(Debug)]
pub struct Shelf {
    folder: PathBuf,
    /// The temporary directory of a backup that goes to standard output. It is deleted at the end.
    spool: Option<TempDir>,
    _lock: File,
}

/// The folders of all backups in a directory, the oldest first. Without those that a user has renamed: their names don't tell their age.
pub fn backups(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut all = Vec::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        let name = path.file_name().map(|name| name.to_string_lossy());
        if name.is_some_and(|name| manifest::is_name(&name)) && path.join(manifest::NAME).exists() {
            all.push(path);
        }
    }
    all.sort_unstable();
    Ok(all)
}

impl Shelf {
    /// Creates or opens the directory, and deletes what an interrupted backup has left there.
    pub fn open(folder: &Path) -> io::Result<Shelf> {
        DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(false).mode(0o600);
        let lock = options.open(folder.join(LOCK))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                let why = "another backup is being written there";
                return Err(io::Error::new(io::ErrorKind::ResourceBusy, why));
            }
            Err(TryLockError::Error(e)) => return Err(e),
        }
        for entry in fs::read_dir(folder)? {
            let entry = entry?;
            if entry.file_name().to_string_lossy().starts_with(UNFINISHED) {
                fs::remove_dir_all(entry.path())?;
            }
        }
        Ok(Shelf {
            folder: folder.to_owned(),
            spool: None,
            _lock: lock,
        })
    }

    /// A temporary directory for one backup.
    pub fn temporary() -> io::Result<Shelf> {
        let spool = tempfile::Builder::new().prefix("quorate-backup-").tempdir()?;
        let mut shelf = Shelf::open(spool.path())?;
        shelf.spool = Some(spool);
        Ok(shelf)
    }

    #[must_use]
    pub fn is_spool(&self) -> bool {
        self.spool.is_some()
    }

    /// A folder for a new backup. It is deleted unless it is finished.
    pub fn begin(&self) -> io::Result<TempDir> {
        let mut builder = tempfile::Builder::new();
        // Only the owner may read the keys and the hashes of passwords.
        builder
            .prefix(UNFINISHED)
            .permissions(Permissions::from_mode(0o700));
        builder.tempdir_in(&self.folder)
    }

    /// Whether a backup has this name already.
    #[must_use]
    pub fn has(&self, name: &str) -> bool {
        self.folder.join(name).join(manifest::NAME).exists()
    }

    /// Gives a backup, whose files are on disk, its name. It never replaces another one.
    pub fn finish(&self, unfinished: TempDir, name: &str) -> io::Result<PathBuf> {
        let path = self.folder.join(name);
        if self.has(name) {
            let why = format!(
                "{} is a backup of the same second. Rename it, or name another directory",
                path.display()
            );
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, why));
        }
        File::open(unfinished.path())?.sync_all()?;
        fs::rename(unfinished.path(), &path)?;
        // The folder has moved, so the temporary path needn't be deleted.
        drop(unfinished.keep());
        File::open(&self.folder)?.sync_all()?;
        Ok(path)
    }

    /// Deletes all but the newest of those backups that `may_go` accepts.
    pub fn keep(&self, count: usize, may_go: impl Fn(&Path) -> bool) -> io::Result<()> {
        let mut all = backups(&self.folder)?;
        all.retain(|folder| may_go(folder));
        for old in &all[..all.len().saturating_sub(count)] {
            // One that is deleted only in part must not look like a backup.
            let gone = self.begin()?;
            fs::rename(old, gone.path().join("old"))?;
            gone.close()?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds a backup of this day.
    fn add(shelf: &Shelf, day: u32) {
        let unfinished = shelf.begin().expect("a folder");
        fs::write(unfinished.path().join(manifest::NAME), "{}").expect("a file");
        let name = format!("2026-03-{day:02}T03-00-01Z");
        shelf.finish(unfinished, &name).expect("it is kept");
    }

    /// The days of all backups.
    fn days(shelf: &Shelf) -> Vec<u32> {
        let all = backups(&shelf.folder).expect("a directory");
        all.iter().filter_map(|path| day(path)).collect()
    }

    fn day(path: &Path) -> Option<u32> {
        path.file_name()?.to_str()?.get(8..10)?.parse().ok()
    }

    #[test]
    fn a_backup_that_is_not_finished_costs_no_other() {
        let dir = tempfile::tempdir().expect("a directory");
        let shelf = Shelf::open(dir.path()).expect("it is new");
        add(&shelf, 1);
        drop(shelf.begin().expect("a folder"));
        let left = shelf.begin().expect("a folder").keep();
        assert!(Shelf::open(dir.path()).is_err(), "it is in use");
        drop(shelf);

        let shelf = Shelf::open(dir.path()).expect("nobody uses it");
        assert!(!left.exists());
        assert_eq!(days(&shelf), [1]);
    }

    #[test]
    fn a_backup_of_the_same_second_is_refused_by_name() {
        let dir = tempfile::tempdir().expect("a directory");
        let shelf = Shelf::open(dir.path()).expect("it is new");
        add(&shelf, 1);
        let name = "2026-03-01T03-00-01Z";
        let refused = shelf.finish(shelf.begin().expect("a folder"), name);
        assert!(refused.is_err_and(|why| why.to_string().contains(name)));
        assert_eq!(days(&shelf), [1]);
    }

    #[test]
    fn only_the_newest_backups_are_kept() {
        let dir = tempfile::tempdir().expect("a directory");
        let shelf = Shelf::open(dir.path()).expect("it is new");
        fs::create_dir(dir.path().join("0-of-the-user")).expect("a folder");
        for day in [2, 1, 3, 4] {
            add(&shelf, day);
        }
        shelf.keep(5, |_| true).expect("there is nothing to do");
        assert_eq!(days(&shelf), [1, 2, 3, 4]);
        shelf
            .keep(2, |folder| day(folder) != Some(1))
            .expect("one is deleted");
        assert_eq!(days(&shelf), [1, 3, 4], "the first one is of another cluster");
        assert!(dir.path().join("0-of-the-user").exists());
    }

    #[test]
    fn a_renamed_backup_is_neither_deleted_nor_taken_for_the_newest() {
        let dir = tempfile::tempdir().expect("a directory");
        let shelf = Shelf::open(dir.path()).expect("it is new");
        add(&shelf, 1);
        let all = backups(dir.path()).expect("a directory");
        let renamed = dir.path().join("before-the-upgrade");
        fs::rename(&all[0], &renamed).expect("it is there");
        add(&shelf, 2);
        shelf.keep(1, |_| true).expect("there is nothing to do");
        assert_eq!(days(&shelf), [2]);
        assert!(renamed.exists());
    }
}
