//! Writes the journal: the only writer of its segments. It also frees old segments for reuse.
//!
//! ```text
//!  queued records ─▶ one frame ─▶ segment ─▶ sync_data ─▶ watermark ─▶ callbacks
//! ```
//!
//! One thread writes and syncs in turns. On two cores, a second thread that syncs during the next frame's
//! write costs as much in wake-ups as the overlap gains.
//! Slow disks don't change that: with 1 ms added to each sync, up to four syncs in flight gave 0.9 to 1.1 times
//! the throughput. They would also need page-aligned frames, and so another journal format. `O_DIRECT` doesn't
//! shorten a write and its sync either.
//!
//! **Full disk.** A frame that doesn't fit is kept and written again until there is space. Nothing of it was
//! synced or acknowledged, so a retry is safe. A *failed sync* is final: the kernel may have dropped the
//! dirty pages, and the next sync wouldn't report that. From then on nothing is acknowledged, and the node
//! has to stop.
//!
//! **Compaction.** Segments are freed oldest first, so that a replay never meets a gap. A quiet group would
//! keep old segments in use for ever; when the journal gets too large, the live records of the oldest segment
//! are written again at the head.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, TryRecvError};
use std::time::Duration;

use tokio::time::Instant;

use super::disk::is_full;
use super::journal::{Done, Mirror, Op, Synced, Tell};
use super::mirror::Placed;
use super::needs::Needs;
use super::segments::{HEADER_BYTES, JournalFigures, Segments};
use super::slot::JournalOffset;
use super::watermark::Watermark;
use super::{Record, frame, slot};
use quorate_base::bounds::{JOURNAL_FRAME_BYTES, JOURNAL_SLACK_BYTES};

/// With more entries than this in `placed`, [`Flusher::mark_durable`] waits for the lock instead of leaving them
/// for the next frame.
const PLACED_USUAL: usize = 256;
/// After this long without a sync, the disk is probed. So an idle node notices a stall, and its peers have a time to compare theirs with.
const PROBE_AFTER: Duration = Duration::from_secs(2);
/// Pause between attempts to write a frame to a full disk.
const FULL_PAUSE: Duration = Duration::from_millis(50);

/// The records of one frame, and the callbacks that wait for it.
type PendingFrame = (Vec<Record>, Vec<Done>);

/// The journal's writer; see the module. Runs as a thread, or step by step in a simulation.
pub struct Flusher {
    ops: Receiver<Op>,
    segments: Segments,
    figures: Arc<JournalFigures>,
    mirror: Mirror,
    needs: Needs,
    /// Number of the next frame.
    next: u64,
    /// Number of the oldest frame that is still needed, as written in the newest frame.
    floor: u64,
    buffer: Vec<u8>,
    /// Operations already taken from the queue. They come before the queue's.
    backlog: VecDeque<Op>,
    /// The newest commit index of each group. Written only together with a frame that another record needs.
    lazy: BTreeMap<u32, Record>,
    /// The first failure. It is permanent.
    failed: Option<String>,
    watermark: Watermark,
    /// True if a segment was started since the last check for compaction.
    compaction_due: bool,
    /// A frame that waits for disk space.
    full: Option<PendingFrame>,
    /// A frame that was written but not synced: when the write ended or why it failed, and the callbacks that wait for the sync.
    written: Option<(Result<Instant, String>, Vec<Done>)>,
    /// Places of written entries that the in-memory logs don't know yet.
    placed: Vec<Placed>,
    tell: Tell,
    /// When the last sync or probe ended. `None` until the thread runs.
    synced: Option<Instant>,
}

impl Flusher {
    pub(super) fn new(
        ops: Receiver<Op>,
        segments: Segments,
        mirror: Mirror,
        needs: Needs,
        next: u64,
        watermark: Watermark,
        tell: Tell,
    ) -> Self {
        Flusher {
            ops,
            figures: segments.figures(),
            segments,
            mirror,
            needs,
            next,
            floor: 0,
            buffer: Vec::new(),
            backlog: VecDeque::new(),
            lazy: BTreeMap::new(),
            failed: None,
            watermark,
            compaction_due: true,
            full: None,
            written: None,
            placed: Vec::new(),
            tell,
            synced: None,
        }
    }

    /// Runs until every [`super::Journal`] handle is dropped.
    pub(super) fn run(mut self) {
        while self.wait() {
            self.write_waiting();
            self.sync_written();
        }
        if let Some((_, dones)) = self.full.take() {
            let result = Err("the node stopped while its disk had no room for the journal".into());
            (self.tell)(Synced { result, dones });
            return;
        }
        let last = std::mem::take(&mut self.lazy).into_values().collect::<Vec<_>>();
        if !last.is_empty() {
            // These are only commit indexes. Without them the next start waits a little longer, and the error
            // was already logged.
            let _ = self.write(&last).map(|()| self.sync(Instant::now()));
        }
    }

    /// Waits for records to write. `false`: the journal was closed, and everything is written.
    fn wait(&mut self) -> bool {
        if self.full.is_some() {
            std::thread::sleep(FULL_PAUSE);
            // Only an empty queue shows that the journal is closed.
            loop {
                match self.ops.try_recv() {
                    Ok(op) => self.backlog.push_back(op),
                    Err(e) => return e == TryRecvError::Empty,
                }
            }
        }
        while self.backlog.is_empty() {
            match self.ops.try_recv() {
                Ok(op) => self.backlog.push_back(op),
                Err(TryRecvError::Empty) => self.idle(),
                Err(TryRecvError::Disconnected) => return false,
            }
        }
        true
    }

    /// Sleeps until the thread is woken or a probe is due, or probes the disk.
    fn idle(&mut self) {
        if self.failed.is_some() || !self.segments.disk().threads() {
            return std::thread::park();
        }
        let began = Instant::now();
        let due = *self.synced.get_or_insert(began) + PROBE_AFTER;
        if began < due {
            return std::thread::park_timeout(due - began);
        }
        self.set_busy(true);
        quorate_base::fail_point!("journal-sync");
        if let Err(e) = self.watermark.probe() {
            self.fail("cannot sync its watermark", &e);
        }
        self.note_sync(began);
        self.set_busy(false);
    }

    fn note_sync(&mut self, began: Instant) {
        let now = *self.synced.insert(Instant::now());
        self.figures.watched_sync.note(now - began);
    }

    /// Writes the queued records as one frame. True if there is now a frame to sync: call
    /// [`Flusher::sync_written`] before the next frame.
    pub fn write_waiting(&mut self) -> bool {
        let again = self.full.is_some();
        if let Some((records, dones)) = self.full.take().or_else(|| self.collect_waiting()) {
            self.set_busy(true);
            match self.write(&records) {
                Err(Unwritten::Full(e)) => {
                    if !again {
                        let place = self.segments.place();
                        tracing::error!(
                            "the disk is full: the journal in {place} waits for space, and no writes are acknowledged until then: {e}"
                        );
                    }
                    self.set_busy(false);
                    self.full = Some((records, dones));
                }
                written => {
                    if again {
                        tracing::info!(
                            "the disk has space again: the journal in {} continues",
                            self.segments.place()
                        );
                    }
                    let written = written.map(|()| Instant::now());
                    self.written = Some((written.map_err(Unwritten::into_text), dones));
                }
            }
        }
        self.written.is_some()
    }

    fn set_busy(&self, is_busy: bool) {
        *self.figures.busy_since.lock() = is_busy.then(Instant::now);
    }

    fn collect_waiting(&mut self) -> Option<PendingFrame> {
        let first = self.backlog.pop_front().or_else(|| self.ops.try_recv().ok())?;
        let (mut records, dones, needed) = self.collect(first);
        records.extend(
            needed
                .then(|| std::mem::take(&mut self.lazy).into_values())
                .into_iter()
                .flatten(),
        );
        needed.then_some((records, dones))
    }

    /// Syncs the written frame and hands its callbacks over. Afterwards frees memory and old segments.
    pub fn sync_written(&mut self) {
        let Some((result, dones)) = self.written.take() else {
            return;
        };
        let result = result.and_then(|written| self.sync(written));
        let durable = result.is_ok();
        if !dones.is_empty() {
            (self.tell)(Synced { result, dones });
        }
        if durable {
            self.mark_durable();
            self.compact();
        }
        self.set_busy(false);
    }

    /// Tells the in-memory logs where the durable entries are on disk, so that the older ones can leave
    /// memory.
    fn mark_durable(&mut self) {
        let mut mirror = match self.mirror.try_lock() {
            Some(mirror) => mirror,
            None if self.placed.len() > PLACED_USUAL => self.mirror.lock(),
            None => return,
        };
        let most = self.segments.disk().entries_bytes();
        let evicted = mirror.mark_durable(self.placed.drain(..), most);
        drop(mirror);
        drop(evicted);
    }

    fn fail(&mut self, what: &str, error: &io::Error) -> String {
        let text = format!("the journal in {} {what}: {error}", self.segments.place());
        tracing::error!("{text}");
        self.failed.get_or_insert(text).clone()
    }

    /// Makes the written frame durable. After that, segments before its `floor` can be reused.
    fn sync(&mut self, written: Instant) -> Result<(), String> {
        const UNKNOWN: &str =
            "could not be synced; how much of it is on disk is unknown until the next start reads it";
        // Tests make the disk slow here.
        quorate_base::fail_point!("journal-sync");
        self.segments.sync().map_err(|e| self.fail(UNKNOWN, &e))?;
        self.note_sync(written);
        // Before the callbacks, so that no acknowledgement is ahead of it.
        self.figures.durable_frames.store(self.next, Ordering::Release);
        let noted = self
            .watermark
            .advance(self.next)
            .and_then(|()| self.segments.release(self.floor));
        noted.map_err(|e| self.fail("cannot update its watermark or free old segments", &e))
    }

    /// Joins queued operations to one frame's records, up to [`JOURNAL_FRAME_BYTES`]. The last value is true
    /// if a frame has to be written for them.
    fn collect(&mut self, first: Op) -> (Vec<Record>, Vec<Done>, bool) {
        let (mut size, mut records, mut dones) = (0, Vec::new(), Vec::new());
        let mut next = Some(first);
        while let Some(op) = next {
            let weight = op.weight();
            self.figures.backlog.remove(weight);
            size += weight;
            for record in op.records {
                match record {
                    Record::Committed { group, .. } => drop(self.lazy.insert(group, record)),
                    needed => {
                        // Written behind this record, the removed log's commit index would count for the next log.
                        if let Record::Remove { group } = needed {
                            self.lazy.remove(&group);
                        }
                        records.push(needed);
                    }
                }
            }
            dones.extend(op.done);
            next = if JOURNAL_FRAME_BYTES.is_reached(size) {
                None
            } else {
                self.backlog.pop_front().or_else(|| self.ops.try_recv().ok())
            };
        }
        let needed = !records.is_empty() || !dones.is_empty();
        (records, dones, needed)
    }

    fn write(&mut self, records: &[Record]) -> Result<(), Unwritten> {
        if let Some(failed) = &self.failed {
            return Err(Unwritten::Failed(failed.clone()));
        }
        self.write_frame(records).map_err(|e| {
            if is_full(&e) {
                Unwritten::Full(e)
            } else {
                Unwritten::Failed(self.fail("cannot be written", &e))
            }
        })
    }

    fn write_frame(&mut self, records: &[Record]) -> io::Result<()> {
        self.buffer.clear();
        self.buffer.resize(HEADER_BYTES, 0);
        let ends = frame::encode(records, &mut self.buffer).map_err(io::Error::other)?;
        let floor = self.needs.floor().unwrap_or(self.next);
        let written = self.segments.write(self.next, floor, &mut self.buffer)?;
        self.next += 1;
        self.floor = floor;
        self.compaction_due |= written.began;
        let segment = self.segments.head_first();
        for (record, end) in records.iter().zip(ends) {
            self.needs.take(segment, record);
            self.placed.extend(placed(record, end, written.place));
        }
        if self.buffer.capacity() > 2 * JOURNAL_FRAME_BYTES.get() {
            self.buffer = Vec::new();
        }
        Ok(())
    }

    /// If the journal is far larger than what is live in it, queues the oldest segment's live records to be
    /// written again.
    fn compact(&mut self) {
        // Records of the last compaction must be on disk before more are chosen, and after a failure nothing
        // is written.
        if !self.compaction_due || !self.backlog.is_empty() || self.failed.is_some() {
            return;
        }
        let Some(second) = self.segments.second_first() else {
            return;
        };
        let live = self.mirror.lock().bytes() as u64;
        self.compaction_due =
            JOURNAL_SLACK_BYTES.is_exceeded(self.segments.bytes().saturating_sub(2 * live) as usize);
        if self.compaction_due
            && let Err(e) = self.queue_copies(second)
        {
            self.fail("cannot be read", &e);
        }
    }

    /// Queues the live records of the segments before `segment`.
    fn queue_copies(&mut self, segment: u64) -> io::Result<()> {
        let mut read = BTreeMap::new();
        // More entries may leave memory while these are read.
        let mut mirror = loop {
            let mirror = self.mirror.lock();
            let mut missing = self.needs.on_disk_before(segment, &mirror);
            missing.retain(|stored| !read.contains_key(&stored.place));
            if missing.is_empty() {
                break mirror;
            }
            drop(mirror);
            for stored in missing {
                read.insert(stored.place, slot::read_one(self.segments.disk(), stored)?);
            }
        };
        // The in-memory logs already contain what is queued, so the copies have to come right behind it.
        // While we hold the lock, nothing more can be queued.
        self.backlog.extend(self.ops.try_iter());
        for record in self.needs.copy_before(segment, &mut mirror, &read)? {
            let op = Op {
                records: vec![record],
                done: None,
            };
            self.figures.backlog.add(op.weight());
            self.backlog.push_back(op);
        }
        Ok(())
    }
}

/// Why a frame was not written.
enum Unwritten {
    /// The disk is full; a retry may succeed.
    Full(io::Error),
    /// A permanent failure.
    Failed(String),
}

impl Unwritten {
    fn into_text(self) -> String {
        match self {
            Unwritten::Full(e) => e.to_string(),
            Unwritten::Failed(text) => text,
        }
    }
}

/// The places on disk of a record's entries. The record ends at offset `end` of the frame, which begins at
/// `frame`.
fn placed(record: &Record, end: usize, frame: JournalOffset) -> Vec<Placed> {
    let (Record::Append {
        group,
        first,
        entries,
    }
    | Record::Keep {
        group,
        first,
        entries,
    }) = record
    else {
        return Vec::new();
    };
    let places = frame::entries_at(record, end);
    let indexes = *first..=u64::MAX;
    indexes
        .zip(entries.iter().zip(places))
        .map(|(index, (bytes, at))| Placed {
            group: *group,
            index,
            bytes: bytes.clone(),
            place: frame.plus(at),
        })
        .collect()
}
