//! Writes snapshots of a replica's state to this node's disk, and reads them back. openraft passes them around as [`SnapshotHandle`]s.

use std::{fmt, io};

use crate::SnapshotMeta;
use quorate_base::codec::CodecError;
use quorate_host::{blocking, random_u64};
use quorate_machine::{Frozen, Machine, Thaw};
use quorate_storage::{SnapshotPin, Snapshots};

const READ_BYTES: usize = 256 << 10;

/// A finished snapshot on this node's disk. It isn't deleted while the handle exists.
pub(crate) struct SnapshotHandle {
    pub claim: SnapshotPin,
}

impl fmt::Debug for SnapshotHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SnapshotHandle({})", self.claim.name())
    }
}

/// Deletes old snapshots that nobody reads. If that fails, the node's periodic cleanup tries again.
pub(crate) async fn tidy(snapshots: &Snapshots) {
    let snapshots = snapshots.clone();
    let tidied = blocking(move || {
        snapshots.tidy();
        Ok(())
    });
    if let Err(e) = tidied.await {
        tracing::debug!("cannot delete old snapshots yet: {e}");
    }
}

/// The state from a snapshot, decoded.
pub(crate) struct Thawed {
    pub machine: Machine,
    /// Size of the snapshot.
    pub bytes: u64,
}

/// A snapshot that this node has written. It was the group's current one at that time.
#[derive(Debug)]
pub(crate) struct Written {
    pub name: String,
    pub meta: SnapshotMeta,
}

/// Creates a unique name for a snapshot's directory.
pub(crate) fn snapshot_name(group: u32, index: u64) -> String {
    let unique = random_u64();
    format!("{group:06x}-{index:016x}-{unique:016x}")
}

/// Writes a state as a new snapshot, and returns the snapshot's size in bytes.
pub(crate) fn write(snapshots: &Snapshots, name: &str, frozen: Frozen) -> io::Result<u64> {
    let mut writer = snapshots.create(name)?;
    encode(frozen, |bytes| writer.write(bytes))?;
    writer.finish()
}

/// Passes the bytes of a snapshot to `put`, section by section.
pub(crate) fn encode(frozen: Frozen, mut put: impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
    let written = frozen.sections(|bytes| put(bytes).map_err(WriteError::Io));
    written.map_err(|e| match e {
        WriteError::Io(e) => e,
        WriteError::Codec(e) => io::Error::other(e),
    })
}

enum WriteError {
    Io(io::Error),
    Codec(CodecError),
}

impl From<CodecError> for WriteError {
    fn from(error: CodecError) -> Self {
        WriteError::Codec(error)
    }
}

/// Copies a snapshot of another directory.
pub(crate) fn copy(claim: &SnapshotPin, snapshots: &Snapshots, name: &str) -> io::Result<u64> {
    let (mut reader, mut writer) = (claim.read()?, snapshots.create(name)?);
    while let Some(bytes) = reader.next(READ_BYTES)? {
        writer.write(&bytes)?;
    }
    writer.finish()
}

/// Reads a whole snapshot into `thaw`.
pub(crate) fn thaw(claim: &SnapshotPin, mut thaw: Thaw) -> io::Result<Thawed> {
    let mut reader = claim.read()?;
    let bad = |e| {
        io::Error::new(
            io::ErrorKind::InvalidData,
            format!("snapshot {}: {e}", claim.name()),
        )
    };
    while let Some(bytes) = reader.next(READ_BYTES)? {
        thaw.take(&bytes).map_err(bad)?;
    }
    Ok(Thawed {
        machine: thaw.finish().map_err(bad)?,
        bytes: reader.len(),
    })
}
