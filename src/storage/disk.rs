//! The interface between storage and the disk. [`Directory`](super::Directory) is the real implementation.
//! The simulation has its own, which can be slow, fail, and lose whatever was not synced.
//!
//! Names are paths relative to the node's directory, separated by `/`. All methods return the disk's I/O
//! errors; doc comments list only further ones.

use std::io;
use std::sync::Arc;

use super::Directory;

/// A file that is written in place.
pub trait DiskFile: Send {
    /// Writes all of `bytes` at offset `at`.
    fn write_at(&mut self, bytes: &[u8], at: u64) -> io::Result<()>;

    /// Makes everything written so far survive a power loss.
    fn sync(&self) -> io::Result<()>;
}

/// A file with random access for reading.
pub trait DiskReader: Send {
    /// Fills `buffer` from offset `at`.
    ///
    /// # Errors
    /// `UnexpectedEof` if the file is too short.
    fn read_at(&self, buffer: &mut [u8], at: u64) -> io::Result<()>;
}

/// A small ordered key-value store.
pub trait Database: Send + Sync {
    /// # Errors
    /// A damaged database.
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>>;

    fn put(&self, key: &[u8], value: &[u8]) -> io::Result<()>;

    /// Makes all puts survive a power loss, and the database's own files too.
    fn sync(&self) -> io::Result<()>;

    /// False if its file was deleted, replaced or truncated since the last sync.
    fn is_in_place(&self) -> io::Result<bool> {
        Ok(true)
    }
}

/// Space of the file system that holds a node's directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    /// Bytes available to this process.
    pub free: u64,
    /// Size in bytes.
    pub total: u64,
}

/// True if the operation failed because the disk or a quota is full, so that a retry may succeed later.
pub(super) fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

/// One node's directory.
pub trait Disk: Send + Sync {
    /// The directory's path, for messages.
    fn place(&self) -> String;

    /// Names of the files in a folder, in any order. Empty if the folder doesn't exist.
    fn files(&self, folder: &str) -> io::Result<Vec<String>>;

    /// A file's content; `None` if it doesn't exist.
    fn read(&self, file: &str) -> io::Result<Option<Vec<u8>>>;

    /// Creates a file of `bytes` zeros and reserves its disk space; replaces an existing file. Length and
    /// name are durable when this returns. After an error the file doesn't exist.
    fn create(&self, file: &str, bytes: u64) -> io::Result<()>;

    /// Opens a file for writing; creates an empty one if it doesn't exist.
    fn open(&self, file: &str) -> io::Result<Box<dyn DiskFile>>;

    /// Opens a file for reading; `None` if it doesn't exist.
    fn open_to_read(&self, file: &str) -> io::Result<Option<Box<dyn DiskReader>>>;

    fn remove(&self, file: &str) -> io::Result<()>;

    /// Names of the databases in a folder. Creates the folder if it doesn't exist.
    fn databases(&self, folder: &str) -> io::Result<Vec<String>>;

    /// Opens a database that this process doesn't have open yet.
    ///
    /// # Errors
    /// `NotFound` with [`Create::No`], `AlreadyExists` with [`Create::Fresh`]; a damaged database; one that
    /// another process has locked.
    fn database(&self, name: &str, create: Create, cache_bytes: u64) -> io::Result<Arc<dyn Database>>;

    /// Removes a database. Succeeds if it doesn't exist.
    fn remove_database(&self, name: &str) -> io::Result<()>;

    /// Moves these files and folders, in this order and as far as they exist, into the folder [`ASIDE`](super::ASIDE), in place of what
    /// had their names there. Nothing in them may be open. Each move is durable before the next one.
    fn set_aside(&self, names: &[&str]) -> io::Result<()>;

    /// Free and total space. Cheap enough to be called ten times a second.
    fn space(&self) -> io::Result<Space>;

    /// Size of a journal segment.
    fn segment_bytes(&self) -> u64;

    /// Limit for the bytes of log entries in memory. Older entries are read back from disk on demand.
    fn entries_bytes(&self) -> usize;

    /// True if work may run in threads of its own; false in a simulation.
    fn threads(&self) -> bool;

    /// The directory in the file system, where others can change the files; `None` in a simulation.
    fn directory(&self) -> Option<&Directory> {
        None
    }
}

/// Whether [`Disk::database`] may or must create the database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Create {
    /// The database must exist.
    No,
    IfAbsent,
    /// The database must not exist yet.
    Fresh,
}
