//! Checks whether another process has a database open, before files in it are removed.

use std::fs::{File, TryLockError};
use std::io;
use std::path::Path;

/// The same file lock that sled takes on an open database. While this value exists, no process can open the
/// database.
#[derive(Debug)]
pub struct DirectoryLock {
    /// `None`: there is no file to lock, so no process can have it open.
    _file: Option<File>,
}

impl DirectoryLock {
    /// Locks a node's directory through the database that a running node keeps open. `None` if a process has
    /// it open.
    ///
    /// # Errors
    /// The database's file cannot be opened or locked.
    pub fn of_node(dir: &Path) -> io::Result<Option<DirectoryLock>> {
        DirectoryLock::of_database(&dir.join("store"))
    }

    pub(super) fn of_database(database: &Path) -> io::Result<Option<DirectoryLock>> {
        let file = match File::options().read(true).write(true).open(database.join("db")) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Some(DirectoryLock { _file: None })),
            file => file?,
        };
        match file.try_lock() {
            Ok(()) => Ok(Some(DirectoryLock { _file: Some(file) })),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(e)) => Err(e),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::open_store;

    #[test]
    fn a_directory_can_be_locked_while_nobody_has_it_open() {
        let dir = tempfile::tempdir().expect("a directory can be made");
        assert!(
            DirectoryLock::of_node(dir.path())
                .expect("it can be looked at")
                .is_some(),
            "it is empty"
        );
        let store = open_store(dir.path()).expect("it can be opened");
        assert!(
            DirectoryLock::of_node(dir.path())
                .expect("it can be looked at")
                .is_none()
        );
        drop(store);
    }

    #[test]
    fn files_of_an_open_database_are_not_removed() {
        let dir = tempfile::tempdir().expect("a directory can be made");
        let store = open_store(dir.path()).expect("it can be opened");
        // An index file that sled is still writing.
        let index = dir.path().join("store/snap.0000000000000001.generating");
        fs::write(&index, "half").expect("a file can be written");
        let refused = open_store(dir.path()).err().expect("it is in use");
        assert!(
            refused.to_string().contains("another quorate uses it"),
            "{refused}"
        );
        assert!(
            index.exists(),
            "the process that has the database open still writes the index"
        );
        drop(store);
        open_store(dir.path()).expect("it is free");
        assert!(
            !index.exists(),
            "an unfinished index of a closed database is removed"
        );
    }
}
