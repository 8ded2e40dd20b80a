//! Stores how much of the journal was acknowledged, in a small file beside it. With it a start can tell a
//! journal that was truncated, emptied or replaced by an older copy from one that is merely short.
//!
//! The file is written after every sync of the journal but synced itself only now and then. So it is exact
//! after a crash of the process, slightly behind after a power loss, and never ahead.

use std::io;

use super::disk::{Disk, DiskFile, is_full};

pub(super) const NAME: &str = "watermark";
/// Frames between two syncs: about a second under load.
const SYNC_EVERY: u64 = 1000;

pub(super) struct Watermark {
    file: Box<dyn DiskFile>,
    next: u64,
    /// The value at this process's last sync.
    synced: Option<u64>,
}

impl Watermark {
    /// Opens the file, or creates it.
    ///
    /// # Errors
    /// I/O errors; `InvalidData` for a wrong checksum.
    pub(crate) fn open(disk: &dyn Disk) -> io::Result<Watermark> {
        Ok(Watermark {
            next: Watermark::read(disk)?,
            file: disk.open(NAME)?,
            synced: None,
        })
    }

    /// The value in the file; 0 without one.
    ///
    /// # Errors
    /// As for [`Watermark::open`].
    pub(crate) fn read(disk: &dyn Disk) -> io::Result<u64> {
        Ok(match disk.read(NAME)? {
            None => 0,
            Some(bytes) if bytes.is_empty() => 0,
            Some(bytes) => {
                let (next, crc) = bytes.split_at(bytes.len().min(8));
                if next.len() != 8 || crc32fast::hash(next).to_le_bytes() != crc {
                    let why = format!("{}/{NAME} does not match its checksum", disk.place());
                    return Err(io::Error::new(io::ErrorKind::InvalidData, why));
                }
                next.iter()
                    .rev()
                    .fold(0, |value, &byte| value << 8 | u64::from(byte))
            }
        })
    }

    /// Number of the first frame that was not acknowledged.
    pub(crate) fn next(&self) -> u64 {
        self.next
    }

    fn write(&mut self, next: u64) -> io::Result<()> {
        let mut bytes = [0; 12];
        bytes[..8].copy_from_slice(&next.to_le_bytes());
        let crc = crc32fast::hash(&bytes[..8]).to_le_bytes();
        bytes[8..].copy_from_slice(&crc);
        self.file.write_at(&bytes, 0)
    }

    /// Writes and syncs the same value again, to see whether the disk answers. A full disk does.
    pub(crate) fn probe(&mut self) -> io::Result<()> {
        match self.write(self.next).and_then(|()| self.file.sync()) {
            Err(e) if is_full(&e) => Ok(()),
            probed => probed,
        }
    }

    /// Records that all frames before `next` are durable. A full disk is not an error: the file stays behind
    /// until a later call succeeds.
    ///
    /// # Errors
    /// I/O errors.
    pub(crate) fn advance(&mut self, next: u64) -> io::Result<()> {
        if next <= self.next {
            return Ok(());
        }
        match self.write(next) {
            Err(e) if is_full(&e) => return Ok(()),
            written => written?,
        }
        self.next = next;
        if self.synced.is_none_or(|synced| next >= synced + SYNC_EVERY) {
            self.file.sync()?;
            self.synced = Some(next);
        }
        Ok(())
    }
}
