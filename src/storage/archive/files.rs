//! The files of an archive: their names, and what they contain.
//!
//! ```text
//!  TIME.log                 magic  { length (4)  checksum (4)  group (4)  index (8)  entry } …
//!  TIME.ends                magic  { length (4)  checksum (4)  kind (4)   time (8)   { group (4)  index (8) } … } …
//!  GROUP-INDEX-TIME.state   magic  the state as in a snapshot, after the entry INDEX   checksum (4)
//! ```
//!
//! A `.log` has entries that were applied from its time on, by the node's clock. The `.ends` beside it tells where the logs of idle groups
//! ended, once a second ([`LogEnds`]). The time of a `.state` is when it was written.
//!
//! Release 0.1.0 wrote no `.ends`, and named a `.state` by the group's replicated time, which is earlier.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::path::{Path, PathBuf};

use bytes::{Buf, BufMut, Bytes};

use super::Put;
use quorate_base::Millis;

pub(super) const LOG_MAGIC: &[u8; 8] = b"quoralg1";
const STATE_MAGIC: &[u8; 8] = b"quorast1";
/// Length, checksum, group and index of an entry.
const HEADER_BYTES: usize = 20;
/// Kinds of records in a `.ends`: one with a list of groups, and one for which the list before it holds.
const ENDS_LISTED: u32 = 0;
const ENDS_UNCHANGED: u32 = 1;
/// Group and index in such a list.
const END_BYTES: usize = 12;
const SUM_BYTES: usize = 4;
const READ_BYTES: usize = 1 << 20;

/// A file with log entries.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogFile {
    /// When it was begun.
    pub begin: Millis,
    pub path: PathBuf,
    /// Its size when it was found. A reader stops there, although a node may go on writing.
    pub(super) bytes: u64,
}

/// These groups had no committed log entries after these indexes when the clocks of their leaders showed `time`. Without this, a replay
/// couldn't tell an idle group from one that is no longer archived.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogEnds {
    pub time: Millis,
    pub indexes: Vec<(u32, u64)>,
}

/// A file with the state of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateFile {
    pub group: u32,
    /// The last log entry that the state contains.
    pub index: u64,
    /// When it was written, and no earlier than its replicated time.
    pub time: Millis,
    pub path: PathBuf,
}

/// The archive of one node. Without unfinished files, and others that aren't its own.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ArchiveFiles {
    /// The oldest first.
    pub logs: Vec<LogFile>,
    /// The `.ends` files, by the time of their logs.
    pub ends: BTreeMap<Millis, LogFile>,
    pub states: Vec<StateFile>,
}

/// A log entry of a group. Entries of Raft itself are empty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ArchivedEntry {
    pub group: u32,
    pub index: u64,
    pub payload: Bytes,
}

impl LogFile {
    pub(super) fn new(folder: &Path, begin: Millis) -> LogFile {
        LogFile {
            begin,
            path: folder.join(format!("{begin:015}.log")),
            bytes: 0,
        }
    }

    pub(super) fn ends_path(&self) -> PathBuf {
        self.path.with_extension("ends")
    }

    /// The file at this path, if it has this suffix and still exists.
    fn of(path: &Path, suffix: &str) -> io::Result<Option<LogFile>> {
        let name = path.file_name().and_then(|name| name.to_str());
        let Some(begin) = name.and_then(|name| name.strip_suffix(suffix)?.parse().ok()) else {
            return Ok(None);
        };
        let bytes = match path.metadata() {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            found => found?.len(),
        };
        let path = path.to_owned();
        Ok(Some(LogFile { begin, path, bytes }))
    }

    /// Passes each record of a `.ends` to `take`.
    ///
    /// # Errors
    /// The disk's.
    pub fn read_ends(&self, mut take: impl FnMut(&LogEnds)) -> io::Result<()> {
        let mut ends = LogEnds::default();
        for record in self.entries()? {
            let record = record?;
            ends.time = record.index;
            if record.group == ENDS_LISTED {
                let pairs = record.payload.chunks_exact(END_BYTES);
                ends.indexes = pairs
                    .map(|mut pair| (pair.get_u32_le(), pair.get_u64_le()))
                    .collect();
            }
            take(&ends);
        }
        Ok(())
    }
}

impl LogEnds {
    /// Writes a record of a `.ends`. `before` are the indexes of the one before it.
    pub(super) fn write(&self, before: &[(u32, u64)], to: &mut impl Write) -> io::Result<()> {
        let (mut kind, mut list) = (ENDS_UNCHANGED, Vec::new());
        if self.indexes != before {
            kind = ENDS_LISTED;
            for &(group, index) in &self.indexes {
                list.put_u32_le(group);
                list.put_u64_le(index);
            }
        }
        let record = ArchivedEntry {
            group: kind,
            index: self.time,
            payload: list.into(),
        };
        record.write(to).map(drop)
    }
}

impl StateFile {
    pub(super) fn new(folder: &Path, group: u32, index: u64, time: Millis) -> StateFile {
        let path = folder.join(format!("{group:06x}-{index:016x}-{time:015}.state"));
        StateFile {
            group,
            index,
            time,
            path,
        }
    }

    fn of(path: &Path) -> Option<StateFile> {
        let name = path.file_name()?.to_str()?.strip_suffix(".state")?;
        let mut parts = name.splitn(3, '-');
        Some(StateFile {
            group: u32::from_str_radix(parts.next()?, 16).ok()?,
            index: u64::from_str_radix(parts.next()?, 16).ok()?,
            time: parts.next()?.parse().ok()?,
            path: path.to_owned(),
        })
    }

    /// Passes the state's bytes to `take`, piece by piece.
    ///
    /// # Errors
    /// The file can't be read or is damaged, or `take` has failed.
    pub fn read(&self, mut take: impl FnMut(&[u8]) -> Result<(), String>) -> io::Result<()> {
        let damaged = || {
            io::Error::new(
                io::ErrorKind::InvalidData,
                "the file is corrupt (truncated, or a bad header or checksum)",
            )
        };
        let mut file = File::open(&self.path)?;
        let around = (STATE_MAGIC.len() + SUM_BYTES) as u64;
        let mut left = file.metadata()?.len().checked_sub(around).ok_or_else(damaged)?;
        let mut magic = [0; STATE_MAGIC.len()];
        file.read_exact(&mut magic)?;
        let (mut sum, mut buffer) = (crc32fast::Hasher::new(), vec![0; READ_BYTES]);
        while left > 0 {
            let count = usize::try_from(left).map_or(READ_BYTES, |left| left.min(READ_BYTES));
            let piece = &mut buffer[..count];
            file.read_exact(piece)?;
            sum.update(piece);
            take(piece).map_err(io::Error::other)?;
            left -= count as u64;
        }
        let mut expected = [0; SUM_BYTES];
        file.read_exact(&mut expected)?;
        if magic != *STATE_MAGIC || sum.finalize() != u32::from_le_bytes(expected) {
            return Err(damaged());
        }
        Ok(())
    }
}

/// Writes a state: `write` gets a function that takes its bytes.
pub(super) fn write_state(file: &File, write: impl FnOnce(&mut Put<'_>) -> io::Result<()>) -> io::Result<()> {
    let mut out = io::BufWriter::with_capacity(READ_BYTES, file);
    out.write_all(STATE_MAGIC)?;
    let mut sum = crc32fast::Hasher::new();
    write(&mut |bytes: &[u8]| {
        sum.update(bytes);
        out.write_all(bytes)
    })?;
    out.write_all(&sum.finalize().to_le_bytes())?;
    out.flush()
}

/// The files in a node's archive.
///
/// # Errors
/// The folder can't be read.
pub fn files_in(folder: &Path) -> io::Result<ArchiveFiles> {
    let mut found = ArchiveFiles::default();
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        found.logs.extend(LogFile::of(&path, ".log")?);
        found
            .ends
            .extend(LogFile::of(&path, ".ends")?.map(|ends| (ends.begin, ends)));
        found.states.extend(StateFile::of(&path));
    }
    found.logs.sort_unstable();
    Ok(found)
}

fn sum_of(group: u32, index: u64, payload: &[u8]) -> u32 {
    let mut sum = crc32fast::Hasher::new();
    sum.update(&group.to_le_bytes());
    sum.update(&index.to_le_bytes());
    sum.update(payload);
    sum.finalize()
}

impl ArchivedEntry {
    /// Writes the entry, and returns how many bytes it takes.
    pub(super) fn write(&self, to: &mut impl Write) -> io::Result<u64> {
        let length = u32::try_from(self.payload.len()).map_err(io::Error::other)?;
        let mut header = Vec::with_capacity(HEADER_BYTES);
        header.put_u32_le(length);
        header.put_u32_le(sum_of(self.group, self.index, &self.payload));
        header.put_u32_le(self.group);
        header.put_u64_le(self.index);
        to.write_all(&header)?;
        to.write_all(&self.payload)?;
        Ok((HEADER_BYTES + self.payload.len()) as u64)
    }
}

/// Reads the entries of a file from front to back. A damaged one ends the file, since nobody knows where the next one begins: what is
/// missing shows by the indexes.
pub struct ArchivedEntries {
    file: BufReader<File>,
    /// Bytes that were not read yet.
    left: u64,
}

impl LogFile {
    /// Opens the file for reading.
    ///
    /// # Errors
    /// The disk's.
    pub fn entries(&self) -> io::Result<ArchivedEntries> {
        let file = File::open(&self.path)?;
        let mut left = self.bytes;
        let mut file = BufReader::with_capacity(READ_BYTES, file);
        let mut magic = [0; LOG_MAGIC.len()];
        if left >= magic.len() as u64 {
            file.read_exact(&mut magic)?;
            left -= magic.len() as u64;
        }
        if magic != *LOG_MAGIC {
            left = 0;
        }
        Ok(ArchivedEntries { file, left })
    }
}

impl ArchivedEntries {
    fn read(&mut self) -> io::Result<Option<ArchivedEntry>> {
        let mut header = [0; HEADER_BYTES];
        let Some(left) = self.left.checked_sub(HEADER_BYTES as u64) else {
            return Ok(None);
        };
        self.file.read_exact(&mut header)?;
        let mut header = &header[..];
        let (length, sum) = (header.get_u32_le(), header.get_u32_le());
        let (group, index) = (header.get_u32_le(), header.get_u64_le());
        let Some(left) = left.checked_sub(length.into()) else {
            self.left = 0;
            return Ok(None);
        };
        let mut payload = vec![0; length as usize];
        self.file.read_exact(&mut payload)?;
        if sum_of(group, index, &payload) != sum {
            self.left = 0;
            return Ok(None);
        }
        self.left = left;
        Ok(Some(ArchivedEntry {
            group,
            index,
            payload: payload.into(),
        }))
    }
}

impl Iterator for ArchivedEntries {
    type Item = io::Result<ArchivedEntry>;

    fn next(&mut self) -> Option<io::Result<ArchivedEntry>> {
        let read = self.read();
        if read.is_err() {
            self.left = 0;
        }
        read.transpose()
    }
}
