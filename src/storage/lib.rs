//! Storage layer: a node's data directory. It stores the groups' Raft logs and votes, snapshots, and the
//! node's identity. No other module uses sled.
//!
//! ```text
//!  <node dir>/
//!    store/          one sled database with the node's identity, and small records of what it knows of its cluster
//!    store-copy/     the same in plain files, from which a damaged store is rebuilt
//!    journal/        logs and votes of all groups on this node, in preallocated segments
//!    watermark       number of the newest acknowledged journal frame
//!    progress        how far each replica has applied its log, and on which entry the node has died
//!    peer-positions  how far the journal of each peer has reached
//!    start-reserve   disk space reserved for a start on a full disk
//!    is-copy         only in a directory that was started while its node ran on another one
//!    snapshots/      one sled database per snapshot; the journal names each group's current one
//!    damaged/        the files that the node has set aside last, if it has found them damaged or outdated
//! ```
//!
//! The journal is a sequence of frames. A frame holds records of many groups and takes one sync. The log that
//! a group's records add up to is kept in memory ([`GroupLog`]), so Raft seldom reads from disk.
//!
//! The journal isn't in sled, which would wake its seven I/O threads at every flush.
//!
//! This layer doesn't interpret what it stores: entries, votes and log ids are opaque bytes, and only log
//! indexes are numbers.

#![warn(unreachable_pub)]

pub mod archive;
mod backlog;
mod directory;
mod disk;
mod flusher;
mod frame;
#[cfg(test)]
mod full_tests;
#[cfg(fuzzing)]
pub mod fuzzing;
mod identity;
mod inspection;
#[cfg(test)]
mod inspection_tests;
mod journal;
#[cfg(test)]
mod journal_tests;
mod lock;
#[cfg(test)]
mod memory_tests;
mod mirror;
mod needs;
mod notes;
mod positions;
mod progress;
mod record_copies;
mod records;
#[cfg(test)]
mod removal_tests;
mod replay;
mod segments;
mod shelf;
mod slot;
mod snapshots;
mod spares;
#[cfg(test)]
mod stall_tests;
mod start_reserve;
mod watermark;

pub use directory::{ASIDE, Directory, IN_USE};
pub use disk::{Create, Database, Disk, DiskFile, DiskReader, Space};
pub use flusher::Flusher;
pub use frame::Record;
pub use identity::{COPY_MARK, Identity, IdentityError};
pub use inspection::{Inspection, JournalFiles};
pub use journal::{Done, Journal, StartFlusher, Synced, Tell, flusher_thread};
pub use lock::DirectoryLock;
pub use mirror::{GroupLog, Stretch};
pub use notes::{Note, NoteFile};
pub use positions::{JournalPosition, PeerPosition, PositionsFile};
pub use progress::{EntryId, ProgressFile, ProgressNote};
pub use record_copies::COPIES;
pub use segments::JournalFigures;
pub use shelf::SnapshotPin;
pub use snapshots::{SnapshotReader, SnapshotWriter, Snapshots};

use std::io;
use std::sync::Arc;

/// Cache size of the node's own database, which holds a few small values.
const STORE_CACHE_BYTES: u64 = 1 << 20;

/// The node's open database, which also locks the directory against other processes. [`Identity`] is stored
/// in it, [`Journal`] beside it.
#[derive(Clone)]
pub struct Store {
    pub(crate) db: Arc<dyn Database>,
    pub(crate) disk: Arc<dyn Disk>,
}

impl Store {
    /// The data directory's path, for messages.
    #[must_use]
    pub fn place(&self) -> String {
        self.disk.place()
    }

    /// Whether the data directory has any journal files.
    pub fn has_journal(&self) -> io::Result<bool> {
        Ok(!self.disk.files("journal")?.is_empty())
    }

    /// Whether the file is there that tells how much of the journal was acknowledged. Opening the journal creates it.
    pub fn has_watermark(&self) -> io::Result<bool> {
        Ok(self.disk.read(watermark::NAME)?.is_some())
    }

    /// Opens the node's database `store`, or creates it. A damaged one is rebuilt from its copy.
    ///
    /// # Errors
    /// An unwritable directory, a damaged file, or a database that another process has open. The message
    /// includes the directory.
    pub fn open(disk: Arc<dyn Disk>) -> io::Result<Store> {
        Store::or_rebuilt(Store::as_it_is(Arc::clone(&disk)), disk)
    }

    fn as_it_is(disk: Arc<dyn Disk>) -> io::Result<Store> {
        let named =
            |e: io::Error, what: &str| io::Error::new(e.kind(), format!("{what} {}: {e}", disk.place()));
        start_reserve::give_up(disk.as_ref()).map_err(|e| named(e, "cannot free the start reserve in"))?;
        let db = disk.database("store", Create::IfAbsent, STORE_CACHE_BYTES);
        let db = db.map_err(|e| named(e, "cannot open the database in"))?;
        db.sync()
            .map_err(|e| named(e, "cannot write to the database in"))?;
        Ok(Store { db, disk })
    }
}

/// Opens a store in a directory of the file system.
pub fn open_store(dir: &std::path::Path) -> io::Result<Store> {
    Store::open(Arc::new(Directory::open(dir)?))
}

/// As [`open_store`], with `bytes` as the limit for log entries in memory.
pub fn open_store_keeping(dir: &std::path::Path, bytes: usize) -> io::Result<Store> {
    Store::open(Arc::new(Directory::open(dir)?.keeping(bytes)))
}
