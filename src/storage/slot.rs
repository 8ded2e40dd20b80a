//! One log entry as [`super::GroupLog`] holds it: its bytes in memory, or its place on disk.

use std::io;

use bytes::Bytes;

use super::disk::{Disk, DiskReader};
use super::segments::path;

/// Where an entry's bytes begin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct JournalOffset {
    /// The segment's name.
    pub segment: u32,
    pub at: u64,
}

impl JournalOffset {
    /// The place `bytes` further on in the same segment.
    pub(crate) fn plus(self, bytes: usize) -> JournalOffset {
        JournalOffset {
            at: self.at + bytes as u64,
            ..self
        }
    }
}

/// An entry that is only on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Stored {
    pub place: JournalOffset,
    pub bytes: u32,
    /// CRC-32 of the entry. Detects that the segment was reused since the place was looked up.
    pub crc: u32,
}

impl Stored {
    pub(crate) fn damaged(self, disk: &dyn Disk) -> io::Error {
        let JournalOffset { segment, at } = self.place;
        let (place, file, bytes) = (disk.place(), path(segment), self.bytes);
        let text = format!(
            "{place}/{file} does not hold the log entry of {bytes} bytes that was written at {at}: it was changed"
        );
        io::Error::new(io::ErrorKind::InvalidData, text)
    }
}

#[derive(Debug, Clone)]
pub(super) enum Slot {
    InMemory {
        bytes: Bytes,
        /// `None` until the entry is durable.
        place: Option<JournalOffset>,
    },
    OnDisk(Stored),
}

impl Slot {
    pub(crate) fn len(&self) -> usize {
        match self {
            Slot::InMemory { bytes, .. } => bytes.len(),
            Slot::OnDisk(stored) => stored.bytes as usize,
        }
    }

    pub(crate) fn is_stored_at(&self, at: Stored) -> bool {
        matches!(self, &Slot::OnDisk(stored) if stored == at)
    }

    pub(crate) fn in_memory(&self) -> Option<&Bytes> {
        match self {
            Slot::InMemory { bytes, .. } => Some(bytes),
            Slot::OnDisk(_) => None,
        }
    }

    /// Bytes of memory that the entry takes.
    pub(crate) fn resident(&self) -> usize {
        self.in_memory().map_or(0, Bytes::len)
    }

    /// Drops the bytes from memory and returns them, if the entry is durable.
    pub(crate) fn evict(&mut self) -> Option<Bytes> {
        let Slot::InMemory { bytes, place } = self else {
            return None;
        };
        let stored = Stored {
            place: (*place)?,
            bytes: u32::try_from(bytes.len()).ok()?,
            crc: crc32fast::hash(bytes),
        };
        match std::mem::replace(self, Slot::OnDisk(stored)) {
            Slot::InMemory { bytes, .. } => Some(bytes),
            Slot::OnDisk(_) => None,
        }
    }
}

/// Reads an entry from disk.
///
/// # Errors
/// I/O errors; `InvalidData` if something else is stored there.
pub(super) fn read_one(disk: &dyn Disk, stored: Stored) -> io::Result<Bytes> {
    let found = read(disk, std::iter::once(stored))?.pop().flatten();
    found.ok_or_else(|| stored.damaged(disk))
}

/// Reads entries from disk. `None` for each one that is not stored there any more.
///
/// # Errors
/// I/O errors.
pub(super) fn read(disk: &dyn Disk, entries: impl Iterator<Item = Stored>) -> io::Result<Vec<Option<Bytes>>> {
    let mut open: Option<(u32, Option<Box<dyn DiskReader>>)> = None;
    let mut read_one = |stored: Stored| {
        let segment = stored.place.segment;
        if open.as_ref().is_none_or(|&(name, _)| name != segment) {
            open = Some((segment, disk.open_to_read(&path(segment))?));
        }
        let Some((_, Some(file))) = &open else {
            return Ok(None);
        };
        let mut bytes = vec![0; stored.bytes as usize];
        match file.read_at(&mut bytes, stored.place.at) {
            Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
            Err(e) => Err(e),
            Ok(()) => Ok((crc32fast::hash(&bytes) == stored.crc).then(|| bytes.into())),
        }
    };
    entries.map(&mut read_one).collect()
}
