//! The write-ahead journal: one stream with the log records of all groups on this node, made durable by one
//! flusher thread.
//!
//! ```text
//!  append(records, done) ─▶ in-memory logs (readable at once) ─▶ queue ─▶ flusher: all queued records in one frame
//!                                                                           ─▶ segment ─▶ sync ─▶ done(Ok), …
//! ```
//!
//! `done` runs only when its records, and all records appended before them, are on disk. A full disk delays
//! it. After any other write error nothing is acknowledged again, and the node has to stop.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::thread::JoinHandle;

use bytes::Bytes;
use parking_lot::Mutex;

use super::backlog::STALL;
use super::flusher::Flusher;
use super::inspection::JournalFiles;
use super::mirror::Logs;
use super::needs::Needs;
use super::replay::Replayed;
use super::segments::{JournalFigures, Ready, Segments, damaged};
use super::slot::Slot;
use super::watermark::Watermark;
use super::{GroupLog, Record, Space, Store, Stretch, frame, slot, start_reserve};

/// Callback for appended records: runs once, when they are durable or the journal has failed.
pub type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

/// The result of a frame's sync, and the callbacks that wait for it.
pub struct Synced {
    pub(super) result: Result<(), String>,
    pub(super) dones: Vec<Done>,
}

impl Synced {
    /// Runs all callbacks.
    pub fn tell(self) {
        for done in self.dones {
            done(self.result.clone().map_err(io::Error::other));
        }
    }
}

/// Gets each [`Synced`] in order and must see to it that [`Synced::tell`] is called. A frame has records of
/// several groups; calling back from the flusher's thread would wake the groups' runtime thread once for each
/// of them.
pub type Tell = Box<dyn Fn(Synced) + Send>;

pub(super) struct Op {
    pub records: Vec<Record>,
    pub done: Option<Done>,
}

impl Op {
    /// About the bytes that it takes in a frame.
    pub(super) fn weight(&self) -> usize {
        let weight = |record: &Record| match record {
            Record::Append { entries, .. } | Record::Keep { entries, .. } => {
                entries.iter().map(Bytes::len).sum::<usize>() + 32
            }
            _ => 64,
        };
        self.records.iter().map(weight).sum()
    }
}

/// Never locked during I/O.
pub(super) type Mirror = Arc<Mutex<Logs>>;

/// Handle to the node's journal; cheap to clone. Dropping the last one stops the flusher once the queue is
/// written.
#[derive(Clone)]
pub struct Journal {
    inner: Arc<Inner>,
}

struct Inner {
    mirror: Mirror,
    /// `None` only while dropping.
    queue: Option<Sender<Op>>,
    flusher: Option<JoinHandle<()>>,
    /// See [`Journal::claim_flush`].
    is_flush_due: AtomicBool,
    ready: Ready,
    files: JournalFiles,
    figures: Arc<JournalFigures>,
    /// Keeps the directory locked against other processes.
    store: Store,
}

/// Starts a flusher. If this returns a thread, closing the journal waits for it.
pub type StartFlusher = dyn Fn(Flusher) -> io::Result<Option<JoinHandle<()>>> + Send + Sync;

/// Runs the flusher in its own thread.
///
/// # Errors
/// The thread cannot be started.
pub fn flusher_thread(flusher: Flusher) -> io::Result<Option<JoinHandle<()>>> {
    let thread = std::thread::Builder::new().name("quorate-flusher".into());
    let speaker = tracing::Span::current();
    let run = move || speaker.in_scope(|| flusher.run());
    thread.spawn(run).map(Some)
}

impl Journal {
    /// Rebuilds every group's log from the frames on disk and starts the flusher.
    ///
    /// # Errors
    /// I/O errors; `InvalidData` if acknowledged frames are missing or damaged. An incomplete *last* frame
    /// was never acknowledged and is dropped.
    pub fn open(store: Store) -> io::Result<Journal> {
        Journal::open_with(store, &flusher_thread, Box::new(Synced::tell))
    }

    /// As [`Journal::open`], but the caller decides how the flusher runs (`start`) and where callbacks run
    /// (`tell`).
    ///
    /// # Errors
    /// As for [`Journal::open`], and those of `start`.
    pub fn open_with(store: Store, start: &StartFlusher, tell: Tell) -> io::Result<Journal> {
        let mut replayed: BTreeMap<u32, Replayed> = BTreeMap::new();
        let mut needs = Needs::default();
        let (mut in_memory, most) = (0, store.disk.entries_bytes());
        let opened = Segments::open(&store.disk, |found| {
            let records = frame::decode(found.payload);
            let records = records.map_err(|e| damaged(format!("journal frame {}: {e}", found.number)))?;
            for (record, end) in records {
                needs.take(found.segment, &record);
                let places = frame::entries_at(&record, end).into_iter();
                let log = replayed.entry(record.group()).or_default();
                log.take(record, places.map(|at| found.place.plus(at)));
            }
            in_memory += found.payload.len();
            if in_memory > most {
                replayed.values_mut().for_each(Replayed::evict);
                in_memory = 0;
            }
            Ok(())
        });
        let (mut segments, next) = opened?;
        let watermark = Watermark::open(store.disk.as_ref())?;
        if next < watermark.next() {
            let acknowledged = watermark.next();
            return Err(damaged(format!(
                "the journal ends before frame {next}, but frames before {acknowledged} were acknowledged: it was truncated or replaced, \
                 or copied while its node was running"
            )));
        }
        // The last process may have ended before its sync. Raft takes all that it finds for durable, and acknowledges it without a write.
        if next > watermark.next() {
            segments.sync_last_frame()?;
        }
        let logs = replayed.into_iter().map(|(group, log)| {
            let lacks = |index| damaged(format!("the journal lacks entry {index} of group {group}"));
            Ok((group, log.finish().map_err(lacks)?))
        });
        let logs: BTreeMap<u32, GroupLog> = logs.collect::<io::Result<_>>()?;
        let mirror: Mirror = Arc::new(Mutex::new(Logs::new(logs)));
        #[expect(clippy::disallowed_methods, reason = "backlog.rs bounds it")]
        let (queue, ops) = channel();
        let (ready, figures) = (segments.ready(), segments.figures());
        figures.durable_frames.store(next, Ordering::Release);
        let files = JournalFiles::new(Arc::clone(&store.disk), segments.live());
        let flusher = Flusher::new(ops, segments, Arc::clone(&mirror), needs, next, watermark, tell);
        let flusher = start(flusher)?;
        Ok(Journal {
            inner: Arc::new(Inner {
                mirror,
                queue: Some(queue),
                flusher,
                is_flush_due: AtomicBool::new(false),
                ready,
                files,
                figures,
                store,
            }),
        })
    }

    /// Appends records. [`Journal::with`] shows them at once; they are durable when `done` is called.
    ///
    /// # Errors
    /// Entries that would leave a gap in a log, or a flusher that has stopped. `done` is then dropped without
    /// a call.
    pub fn append(&self, records: Vec<Record>, done: Option<Done>) -> io::Result<()> {
        self.queue(records, done)?;
        self.flush();
        Ok(())
    }

    /// Appends records and waits until they are on disk.
    pub async fn append_durably(&self, records: Vec<Record>) -> io::Result<()> {
        let (tx, rx) = tokio::sync::oneshot::channel();
        // Sending fails only if this future was dropped.
        self.append(records, Some(Box::new(move |result| drop(tx.send(result)))))?;
        rx.await
            .map_err(|_| io::Error::other("the journal's flusher has stopped"))?
    }

    /// Wakes the flusher for all records that are queued.
    pub fn flush(&self) {
        self.inner.is_flush_due.store(false, Ordering::SeqCst);
        self.inner.wake();
    }

    /// True if the caller is the first since the last [`Journal::flush`] to ask this. It has to call that soon.
    #[must_use]
    pub fn claim_flush(&self) -> bool {
        self.inner.flusher.is_some() && !self.inner.is_flush_due.swap(true, Ordering::SeqCst)
    }

    /// As [`Journal::append`], but an idle flusher waits for [`Journal::flush`]. So records that come shortly after each other share a sync.
    ///
    /// # Errors
    /// As for [`Journal::append`].
    pub fn queue(&self, records: Vec<Record>, done: Option<Done>) -> io::Result<()> {
        // Hold the lock across both steps: logs and queue must get the records in the same order.
        let mut mirror = self.inner.mirror.lock();
        for record in &records {
            if let Record::Append { group, first, .. } = record
                && !mirror.of(*group).continues(*first)
            {
                let why = format!("group {group}: entries from {first} would leave a gap in the log");
                return Err(damaged(why));
            }
            mirror.take(record.clone());
        }
        let queue = self
            .inner
            .queue
            .as_ref()
            .ok_or_else(|| io::Error::other("the journal is closed"))?;
        let op = Op { records, done };
        self.inner.figures.backlog.add(op.weight());
        queue
            .send(op)
            .map_err(|_| io::Error::other("the journal's flusher has stopped"))
    }

    /// Whether a write or sync has been running for seconds.
    #[must_use]
    pub fn is_stalled(&self) -> bool {
        self.inner.figures.stalled_for() >= STALL
    }

    /// Whether so much waits for the disk that new log entries have to be refused.
    #[must_use]
    pub fn is_backlogged(&self) -> bool {
        self.inner.figures.backlog.is_full(|| self.is_stalled())
    }

    /// Reads a group's log.
    pub fn with<T>(&self, group: u32, read: impl FnOnce(&GroupLog) -> T) -> T {
        read(self.inner.mirror.lock().of(group))
    }

    /// Frees the memory of a group's entries, which are unlikely to be read again. They stay on disk.
    pub fn release(&self, group: u32) {
        let evicted = self.inner.mirror.lock().release(group);
        drop(evicted);
    }

    /// Returns the bytes of a group's entries and reads those from disk that are not in memory. `None` if
    /// some of them were purged or replaced since `stretch` was taken: take a new one and retry.
    ///
    /// # Errors
    /// I/O errors; `InvalidData` if an entry on disk is damaged.
    pub fn read(&self, group: u32, stretch: &Stretch) -> io::Result<Option<Vec<Bytes>>> {
        let disk = self.inner.store.disk.as_ref();
        let stored = stretch.slots.iter().filter_map(|slot| match slot {
            Slot::InMemory { .. } => None,
            &Slot::OnDisk(stored) => Some(stored),
        });
        let mut read = slot::read(disk, stored)?.into_iter();
        let mut entries = Vec::with_capacity(stretch.slots.len());
        for (index, slot) in (stretch.first..=u64::MAX).zip(&stretch.slots) {
            let found = match slot {
                Slot::InMemory { bytes, .. } => Some(bytes.clone()),
                Slot::OnDisk(_) => read.next().flatten(),
            };
            let (None, &Slot::OnDisk(stored)) = (&found, slot) else {
                entries.extend(found);
                continue;
            };
            // A segment is reused only after its live entries were moved. So if the log still points to this
            // place, the entry is damaged.
            let still = |log: &GroupLog| log.slot(index).is_some_and(|slot| slot.is_stored_at(stored));
            return if self.with(group, still) {
                Err(stored.damaged(disk))
            } else {
                Ok(None)
            };
        }
        Ok(Some(entries))
    }

    /// Free and total space of the disk.
    ///
    /// # Errors
    /// I/O errors.
    pub fn space(&self) -> io::Result<Space> {
        self.inner.store.disk.space()
    }

    /// Reserves disk space for the next start, in case the disk is full then.
    ///
    /// # Errors
    /// I/O errors.
    pub fn keep_start_reserve(&self) -> io::Result<()> {
        start_reserve::keep(self.inner.store.disk.as_ref())
    }

    /// Bytes that the journal can still write without new disk space.
    #[must_use]
    pub fn ready_bytes(&self) -> u64 {
        self.inner.ready.get()
    }

    /// What the journal has measured since it was opened.
    #[must_use]
    pub fn figures(&self) -> &JournalFigures {
        &self.inner.figures
    }

    /// Counts the frames that have become durable since the journal was created. No crash lowers that number.
    #[must_use]
    pub fn durable_frames(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.inner.figures.durable_frames)
    }

    /// The journal's files, for scrubbing.
    #[must_use]
    pub fn files(&self) -> &JournalFiles {
        &self.inner.files
    }

    /// The names of the groups' current snapshots.
    #[must_use]
    pub fn current_snapshots(&self) -> Vec<String> {
        let current = |group| self.with(group, |log| Some(log.snapshot.as_ref()?.0.clone()));
        self.groups().into_iter().filter_map(current).collect()
    }

    /// Size of the log entries in memory.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.inner.mirror.lock().resident()
    }

    /// Numbers of all groups with at least one record.
    #[must_use]
    pub fn groups(&self) -> Vec<u32> {
        self.inner.mirror.lock().numbers().collect()
    }
}

impl Inner {
    fn wake(&self) {
        if let Some(flusher) = &self.flusher {
            flusher.thread().unpark();
        }
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.queue = None;
        self.wake();
        if let Some(thread) = self.flusher.take() {
            // A panic was already reported by the thread, and callers saw the queue close.
            let _ = thread.join();
        }
    }
}
