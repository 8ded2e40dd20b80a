//! The directory with the backups. A new one gets its name only when it is whole and on disk.

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::manifest;
use super::place::Place;
use crate::cli::out;

const LOCK: &str = ".lock";
const UNFINISHED: &str = ".unfinished-";

/// The directory for backups, locked while one is written.
#[derive(Debug)]
pub struct Directory {
    pub folder: PathBuf,
    /// The temporary directory of a backup that goes to standard output. It is deleted at the end.
    spool: Option<TempDir>,
    _lock: File,
}

impl Directory {
    /// Creates or opens the directory, and deletes what an interrupted backup has left there.
    pub fn open(folder: &Path) -> io::Result<Directory> {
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
        let directory = Directory {
            folder: folder.to_owned(),
            spool: None,
            _lock: lock,
        };
        // What can't be deleted must not prevent a new backup.
        if let Err(e) = directory.sweep() {
            out::error(format_args!("warning: cannot delete {e}"));
        }
        Ok(directory)
    }

    /// Deletes what is left of interrupted backups, and of old ones whose deletion has failed. Returns the first error.
    pub fn sweep(&self) -> io::Result<()> {
        let mut outcome = Ok(());
        for entry in fs::read_dir(&self.folder)? {
            let entry = entry?;
            if entry.file_name().to_string_lossy().starts_with(UNFINISHED) {
                let named =
                    |e: io::Error| io::Error::new(e.kind(), format!("{}: {e}", entry.path().display()));
                outcome = outcome.and(fs::remove_dir_all(entry.path()).map_err(named));
            }
        }
        outcome
    }

    /// A temporary directory for one backup.
    pub fn temporary() -> io::Result<Directory> {
        let spool = tempfile::Builder::new().prefix("quorate-backup-").tempdir()?;
        let mut directory = Directory::open(spool.path())?;
        directory.spool = Some(spool);
        Ok(directory)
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

    /// Gives a backup, whose files are on disk, its name. It never replaces another one, since that folder is not empty.
    pub fn finish(&self, unfinished: TempDir, name: &str) -> io::Result<PathBuf> {
        let path = self.folder.join(name);
        File::open(unfinished.path())?.sync_all()?;
        fs::rename(unfinished.path(), &path)?;
        // The folder has moved, so the temporary path needn't be deleted.
        drop(unfinished.keep());
        File::open(&self.folder)?.sync_all()?;
        Ok(path)
    }

    /// Deletes a backup. Other files in its folder stay, and so does the folder then.
    pub fn delete(&self, name: &str) -> io::Result<()> {
        let folder = self.folder.join(name);
        let names = Place::Disk(folder.clone()).list()?;
        let shards: Vec<_> = names
            .iter()
            .filter(|name| manifest::is_shard_name(name))
            .collect();
        // One that is deleted only in part must not look like a backup. The next sweep deletes what has been moved.
        let gone = self.begin()?;
        if names.len() == shards.len() + 1 {
            fs::rename(folder, gone.path().join("old"))?;
        } else {
            for name in [manifest::NAME]
                .into_iter()
                .chain(shards.into_iter().map(String::as_str))
            {
                fs::rename(folder.join(name), gone.path().join(name))?;
            }
        }
        gone.close()
    }
}
