//! The journal's files: preallocated segments of equal size that are reused.
//!
//! ```text
//!  journal/0001.seg  0002.seg  …      a segment: frame, frame, …, then old data from its previous use
//!  frame: magic, crc32 (of all that follows), length, number, floor; payload
//! ```
//!
//! Segments are written in place, so a sync has only data to write and no file metadata. Frames are numbered
//! without gaps, so the journal ends where the numbers stop. `floor` is the number of the oldest frame that
//! was still needed when the frame was written: older segments may be reused, and a start requires all frames
//! from the newest frame's floor.
//!
//! At most one frame is written but not synced, so only the last frame can be incomplete after a crash.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::backlog::Backlog;
use super::disk::{Disk, DiskFile, is_full};
use super::slot::JournalOffset;
use super::spares::Spares;
use quorate_base::measures::{Buckets, Longest};
use quorate_base::{Mutant, mutant};

/// The journal's folder.
pub(super) const FOLDER: &str = "journal";
const MAGIC: u32 = u32::from_le_bytes(*b"QJ01");
/// Size of a frame's header. A frame's buffer begins with this many bytes of free space.
pub(super) const HEADER_BYTES: usize = 28;
/// Offset in a frame from which its checksum is computed.
const COVERED: usize = 8;

#[derive(Debug, Clone, Copy)]
pub(super) struct Segment {
    pub name: u32,
    /// Number of its first frame.
    pub first: u64,
    pub bytes: u64,
    /// Number and offset of its last frame. `None` until one is written.
    pub last: Option<(u64, u64)>,
}

/// The segments that a start needs, oldest first. The last one is being written. Never locked during I/O.
pub(super) type Live = Arc<Mutex<VecDeque<Segment>>>;

/// The journal's segments, and the position for the next frame.
pub(super) struct Segments {
    disk: Arc<dyn Disk>,
    live: Live,
    head: Option<Box<dyn DiskFile>>,
    at: u64,
    spares: Spares,
    /// Files without a valid frame and of another size: incomplete or damaged. They are removed only after
    /// the journal was read without an error.
    leftovers: Vec<u32>,
    ready: Ready,
    figures: Arc<JournalFigures>,
}

/// Bytes that the journal can write without new disk space. Clones share the value.
#[derive(Debug, Clone, Default)]
pub(super) struct Ready(Arc<AtomicU64>);

impl Ready {
    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// What the journal measures for operators.
#[derive(Debug, Default)]
pub struct JournalFigures {
    /// Times to write a frame. Usually the system only copies it.
    pub writes: Buckets,
    /// Times until a frame was on the disk.
    pub syncs: Buckets,
    /// For `LATENCY`.
    pub longest_sync: Longest,
    /// For the node's health: times from a write until it was durable. Includes the probes of an idle journal.
    pub watched_sync: Longest,
    /// When the flusher began the work on the disk that it hasn't finished.
    pub(crate) busy_since: Mutex<Option<Instant>>,
    pub(crate) backlog: Backlog,
    pub(crate) durable_frames: Arc<AtomicU64>,
    bytes: AtomicU64,
}

impl JournalFigures {
    /// The age of the unfinished write or sync. Zero if there is none, or if it waits for space on a full disk.
    #[must_use]
    pub fn stalled_for(&self) -> Duration {
        let since = *self.busy_since.lock();
        since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Size of all segments with needed frames.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }
}

/// Content of a segment file, as read at a start.
pub(super) struct ScannedSegment {
    pub segment: Segment,
    /// Number after its last complete frame.
    end: u64,
    /// Offset after that frame.
    end_at: u64,
    /// That frame's floor.
    floor: u64,
}

/// A frame read at a start.
pub(super) struct FoundFrame<'a> {
    /// Number of the first frame in its segment.
    pub segment: u64,
    pub number: u64,
    pub payload: &'a [u8],
    /// Where the payload begins.
    pub place: JournalOffset,
}

/// Result of writing a frame.
pub(super) struct Written {
    /// True if the frame started a new segment.
    pub began: bool,
    /// Where the frame, header included, begins.
    pub place: JournalOffset,
}

struct Header {
    length: usize,
    number: u64,
    floor: u64,
}

pub(super) fn damaged(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}

fn number_at<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..at + N)?.try_into().ok()
}

/// The frame at the start of `bytes`, if it is complete.
fn frame(bytes: &[u8]) -> Option<(Header, &[u8])> {
    let word = |at| number_at(bytes, at).map(u32::from_le_bytes);
    let long = |at| number_at(bytes, at).map(u64::from_le_bytes);
    let header = Header {
        length: usize::try_from(word(8)?).ok()?,
        number: long(12)?,
        floor: long(20)?,
    };
    let covered = bytes.get(COVERED..HEADER_BYTES.checked_add(header.length)?)?;
    let whole = word(0)? == MAGIC && word(4)? == crc32fast::hash(covered);
    whole.then(|| (header, &covered[HEADER_BYTES - COVERED..]))
}

/// Whether this is the header of the frame with this number.
pub(super) fn is_header_of(header: &[u8], number: u64) -> bool {
    number_at(header, 0) == Some(MAGIC.to_le_bytes()) && number_at(header, 12) == Some(number.to_le_bytes())
}

/// All complete frames from the start of a segment, up to the first gap in their numbers.
fn frames(bytes: &[u8]) -> impl Iterator<Item = (Header, &[u8])> {
    let (mut at, mut expected) = (0, None);
    std::iter::from_fn(move || {
        let (header, payload) = frame(bytes.get(at..)?)?;
        if expected.is_some_and(|number| number != header.number) {
            return None;
        }
        at += HEADER_BYTES + header.length;
        expected = Some(header.number + 1);
        Some((header, payload))
    })
}

/// Path of the segment `name`.
pub(super) fn path(name: u32) -> String {
    format!("{FOLDER}/{name:04}.seg")
}

/// The segments that have a file.
pub(super) fn names(disk: &dyn Disk) -> io::Result<Vec<u32>> {
    let name = |file: &String| file.strip_suffix(".seg")?.parse().ok();
    Ok(disk.files(FOLDER)?.iter().filter_map(name).collect())
}

fn read(disk: &dyn Disk, name: u32) -> io::Result<Vec<u8>> {
    let bytes = disk.read(&path(name))?;
    bytes.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, format!("{} is missing", path(name))))
}

impl Segments {
    /// Opens the journal, passes all needed frames to `replay` in order, and returns the number of the next
    /// frame.
    ///
    /// # Errors
    /// I/O errors; `InvalidData` for a truncated file or missing frames; those of `replay`.
    pub(crate) fn open(
        disk: &Arc<dyn Disk>,
        mut replay: impl FnMut(FoundFrame<'_>) -> io::Result<()>,
    ) -> io::Result<(Self, u64)> {
        let Scanned {
            mut found,
            mut free,
            leftovers,
            names,
        } = scan(disk.as_ref())?;
        found.sort_by_key(|found| found.segment.first);
        let floor = found.last().map_or(0, |last| last.floor);
        let needed = found.partition_point(|found| found.end <= floor);
        free.extend(found.drain(..needed).map(|found| found.segment.name));
        let mut next = found.first().map_or(0, |first| first.segment.first.min(floor));
        for found in &found {
            if found.segment.first > next {
                let (to, in_file) = (found.segment.first, path(found.segment.name));
                return Err(damaged(format!(
                    "journal frames {next} to {} are missing or corrupt before {in_file}",
                    to - 1
                )));
            }
            let bytes = read(disk.as_ref(), found.segment.name)?;
            let mut at = 0;
            for (header, payload) in frames(&bytes) {
                at += HEADER_BYTES as u64;
                replay(FoundFrame {
                    segment: found.segment.first,
                    number: header.number,
                    payload,
                    place: JournalOffset {
                        segment: found.segment.name,
                        at,
                    },
                })?;
                at += payload.len() as u64;
            }
            next = found.end;
        }
        let at = found.last().map_or(0, |last| last.end_at);
        let mut segments = Segments {
            disk: Arc::clone(disk),
            live: Arc::new(Mutex::new(found.into_iter().map(|found| found.segment).collect())),
            head: None,
            at,
            spares: Spares::new(Arc::clone(disk), free, names),
            leftovers,
            ready: Ready::default(),
            figures: Arc::default(),
        };
        if let Some(last) = segments.newest() {
            segments.head = Some(disk.open(&path(last.name))?);
        }
        match segments.spares.ensure_one() {
            // The journal can be read without a spare segment, and its last segment may have space left.
            Err(e) if is_full(&e) && segments.head.is_some() => {
                tracing::warn!("the journal in {} has no spare segment: {e}", disk.place());
            }
            other => other?,
        }
        segments.note_ready();
        segments.note_size();
        Ok((segments, next))
    }

    /// Writes a frame; [`Segments::sync`] makes it durable. `buffer` contains [`HEADER_BYTES`] of free space,
    /// then the payload.
    ///
    /// # Errors
    /// I/O errors. If the disk is full, the same frame may be written again: it goes to the same position.
    pub(crate) fn write(&mut self, number: u64, floor: u64, buffer: &mut [u8]) -> io::Result<Written> {
        let length = u32::try_from(buffer.len() - HEADER_BYTES).map_err(io::Error::other)?;
        buffer[0..4].copy_from_slice(&MAGIC.to_le_bytes());
        buffer[8..12].copy_from_slice(&length.to_le_bytes());
        buffer[12..20].copy_from_slice(&number.to_le_bytes());
        buffer[20..28].copy_from_slice(&floor.to_le_bytes());
        let crc = crc32fast::hash(&buffer[COVERED..]);
        buffer[4..8].copy_from_slice(&crc.to_le_bytes());
        let bytes = buffer.len() as u64;
        let fits = self.newest().is_some_and(|head| self.at + bytes <= head.bytes);
        if !fits {
            self.begin_segment(number, bytes)?;
        }
        let head = self
            .head
            .as_mut()
            .ok_or_else(|| io::Error::other("the journal has no segment"))?;
        let (at, began) = (self.at, Instant::now());
        head.write_at(buffer, at)?;
        self.figures.writes.took(began.elapsed());
        self.at += bytes;
        self.note_ready();
        let segment = self.live.lock().back_mut().map_or(0, |head| {
            head.last = Some((number, at));
            head.name
        });
        Ok(Written {
            began: !fits,
            place: JournalOffset { segment, at },
        })
    }

    /// Makes all written frames durable.
    ///
    /// # Errors
    /// I/O errors.
    pub(crate) fn sync(&self) -> io::Result<()> {
        if mutant::is(Mutant::SyncSkipped) {
            return Ok(());
        }
        let Some(head) = &self.head else { return Ok(()) };
        let began = Instant::now();
        head.sync()?;
        let took = began.elapsed();
        self.figures.syncs.took(took);
        self.figures.longest_sync.note(took);
        Ok(())
    }

    /// Makes the last frame that a start has found durable. It is written again, because after a failed sync the kernel takes its pages
    /// for clean.
    ///
    /// # Errors
    /// I/O errors. A disk without room for the write is no error: that one is a precaution.
    pub(crate) fn sync_last_frame(&mut self) -> io::Result<()> {
        let (Some(segment), Some(head)) = (self.newest(), &mut self.head) else {
            return Ok(());
        };
        let bytes = read(self.disk.as_ref(), segment.name)?;
        let length = frames(&bytes)
            .last()
            .map_or(0, |(header, _)| HEADER_BYTES + header.length);
        let begin = self.at - length as u64;
        match head.write_at(&bytes[begin as usize..][..length], begin) {
            Err(e) if !is_full(&e) => Err(e),
            _ => head.sync(),
        }
    }

    /// Releases segments that have only frames before `floor`, for reuse or deletion. A durable frame must
    /// already contain this `floor`: a start requires all frames from the newest floor.
    ///
    /// # Errors
    /// I/O errors.
    pub(crate) fn release(&mut self, floor: u64) -> io::Result<()> {
        for name in std::mem::take(&mut self.leftovers) {
            self.disk.remove(&path(name))?;
        }
        while self.second_first().is_some_and(|second| second <= floor) {
            let Some(oldest) = self.live.lock().pop_front() else {
                break;
            };
            let usual = oldest.bytes == self.disk.segment_bytes();
            if !usual || !self.spares.keep(oldest.name) {
                self.disk.remove(&path(oldest.name))?;
            }
        }
        self.spares.prepare()?;
        self.note_ready();
        self.note_size();
        Ok(())
    }

    fn note_size(&self) {
        self.figures.bytes.store(self.bytes(), Ordering::Relaxed);
    }

    fn note_ready(&self) {
        let left = self.newest().map_or(0, |head| head.bytes.saturating_sub(self.at));
        self.ready.0.store(left + self.spares.bytes(), Ordering::Relaxed);
    }

    fn newest(&self) -> Option<Segment> {
        self.live.lock().back().copied()
    }

    pub(crate) fn live(&self) -> Live {
        Arc::clone(&self.live)
    }

    pub(crate) fn ready(&self) -> Ready {
        self.ready.clone()
    }

    pub(crate) fn figures(&self) -> Arc<JournalFigures> {
        Arc::clone(&self.figures)
    }

    pub(crate) fn disk(&self) -> &dyn Disk {
        self.disk.as_ref()
    }

    /// The data directory, for messages.
    pub(crate) fn place(&self) -> String {
        self.disk.place()
    }

    /// Size of all segments with needed frames.
    pub(crate) fn bytes(&self) -> u64 {
        self.live.lock().iter().map(|segment| segment.bytes).sum()
    }

    /// Number of the first frame in the segment that is being written; 0 if there is none yet.
    pub(crate) fn head_first(&self) -> u64 {
        self.newest().map_or(0, |segment| segment.first)
    }

    /// Number of the first frame in the second-oldest segment. If nothing before it is needed, the oldest
    /// segment can be reused.
    pub(crate) fn second_first(&self) -> Option<u64> {
        self.live.lock().get(1).map(|segment| segment.first)
    }

    fn begin_segment(&mut self, first: u64, bytes: u64) -> io::Result<()> {
        let size = bytes.max(self.disk.segment_bytes());
        let name = self.spares.take(size)?;
        self.head = Some(self.disk.open(&path(name))?);
        self.at = 0;
        self.live.lock().push_back(Segment {
            name,
            first,
            bytes: size,
            last: None,
        });
        Ok(())
    }
}

#[derive(Default)]
struct Scanned {
    found: Vec<ScannedSegment>,
    free: Vec<u32>,
    leftovers: Vec<u32>,
    /// The highest segment name in use.
    names: u32,
}

/// Reads all segment files.
fn scan(disk: &dyn Disk) -> io::Result<Scanned> {
    let mut scanned = Scanned::default();
    let usual = disk.segment_bytes();
    for name in names(disk)? {
        scanned.names = scanned.names.max(name);
        match scan_one(disk, name)? {
            (Some(found), _) => scanned.found.push(found),
            (None, size) if size == usual => scanned.free.push(name),
            (None, _) => scanned.leftovers.push(name),
        }
    }
    Ok(scanned)
}

/// Reads a segment file. Returns its frames, if it has any, and its size.
pub(super) fn scan_one(disk: &dyn Disk, name: u32) -> io::Result<(Option<ScannedSegment>, u64)> {
    let bytes = read(disk, name)?;
    let (found, size, usual) = (found(name, &bytes), bytes.len() as u64, disk.segment_bytes());
    if found.is_some() && size < usual {
        let (place, file) = (disk.place(), path(name));
        return Err(damaged(format!(
            "{place}/{file} has {size} bytes instead of {usual}: it was truncated"
        )));
    }
    Ok((found, size))
}

fn found(name: u32, bytes: &[u8]) -> Option<ScannedSegment> {
    let mut whole: Option<ScannedSegment> = None;
    for (header, payload) in frames(bytes) {
        let (first, at) = whole
            .as_ref()
            .map_or((header.number, 0), |found| (found.segment.first, found.end_at));
        whole = Some(ScannedSegment {
            segment: Segment {
                name,
                first,
                bytes: bytes.len() as u64,
                last: Some((header.number, at)),
            },
            end: header.number + 1,
            end_at: at + (HEADER_BYTES + payload.len()) as u64,
            floor: header.floor,
        });
    }
    whole
}
