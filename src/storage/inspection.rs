//! Finds out, while a node runs, whether a start would find its data directory complete. The node works from memory and through open files,
//! so it may not notice for weeks that a file is gone.
//!
//! [`Inspection::faults`] is cheap: it looks at names, sizes and rights, and at two frame headers of each segment. Other damage shows when
//! scrubbing reads a file ([`JournalFiles::verify`], [`SnapshotPin::verify`](super::SnapshotPin::verify)), and is remembered until the file
//! is no longer needed. Segments and snapshots come and go meanwhile, so a fault counts only if its file is still needed afterwards.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::io::Errno;

use super::directory::FOLDERS;
use super::segments::{self, HEADER_BYTES, Live, Segment, damaged};
use super::watermark::{self, Watermark};
use super::{COPIES, Directory, Disk, IdentityError, Journal, Snapshots, Store, progress, shelf};

/// Whether an error in reading a file is the file's fault.
pub(super) fn is_damage(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof)
        || Errno::from_io_error(error) == Some(Errno::IO)
}

/// The segments of an open journal. Clones share them, and don't keep the journal open.
#[derive(Clone)]
pub struct JournalFiles {
    disk: Arc<dyn Disk>,
    live: Live,
    /// What scrubbing has found, by the number of a segment's first frame.
    damage: Arc<Mutex<BTreeMap<u64, String>>>,
}

impl JournalFiles {
    pub(super) fn new(disk: Arc<dyn Disk>, live: Live) -> JournalFiles {
        JournalFiles {
            disk,
            live,
            damage: Arc::default(),
        }
    }

    /// The segments that a start needs, each as the number of its first frame. None in a simulation, whose starts read them often enough.
    #[must_use]
    pub fn needed(&self) -> Vec<u64> {
        let live = self.live.lock();
        let real = live.iter().filter(|_| self.disk.directory().is_some());
        real.map(|segment| segment.first).collect()
    }

    fn find(&self, first: u64) -> Option<Segment> {
        let live = self.live.lock();
        let at = live.binary_search_by_key(&first, |segment| segment.first);
        at.ok().map(|at| live[at])
    }

    fn place(&self, segment: Segment) -> String {
        format!("{}/{}", self.disk.place(), segments::path(segment.name))
    }

    /// Reads one of the [needed](JournalFiles::needed) segments as a start does, and remembers whether it is damaged.
    ///
    /// # Errors
    /// I/O errors that don't tell.
    pub fn verify(&self, first: u64) -> io::Result<()> {
        let Some(segment) = self.find(first) else {
            return Ok(());
        };
        // The flusher may have added frames since.
        let has_all = |found: Option<Segment>| {
            found.is_some_and(|found| found.first == first && found.last >= segment.last)
        };
        let damage = match segments::scan_one(self.disk.as_ref(), segment.name) {
            Ok((found, _))
                if segment.last.is_none() || has_all(found.as_ref().map(|found| found.segment)) =>
            {
                None
            }
            Ok(_) => Some(format!("{} has a corrupt frame", self.place(segment))),
            Err(e) if is_damage(&e) => Some(format!("{} can't be read: {e}", self.place(segment))),
            // The inspection notices that by itself.
            Err(e) if e.kind() == ErrorKind::NotFound => None,
            Err(e) => return Err(e),
        };
        let mut all = self.damage.lock();
        all.retain(|other, _| *other != first && self.find(*other).is_some());
        all.extend(damage.map(|damage| (first, damage)));
        Ok(())
    }

    /// Checks that a needed segment has its size, and its first and last frame where they were written.
    fn check_needed(&self, directory: &Directory, segment: Segment) -> io::Result<()> {
        let Some(last) = segment.last else {
            return Ok(());
        };
        let (path, place) = (segments::path(segment.name), self.place(segment));
        let (Some(size), Some(file)) = (directory.usable_size(&path)?, self.disk.open_to_read(&path)?) else {
            return Err(damaged(format!("{place} is missing")));
        };
        if size < segment.bytes {
            return Err(damaged(format!("{place} was truncated")));
        }
        for (number, at) in [(segment.first, 0), last] {
            let mut header = [0; HEADER_BYTES];
            file.read_at(&mut header, at)?;
            if !segments::is_header_of(&header, number) {
                return Err(damaged(format!(
                    "{place} lacks frames: it was overwritten or replaced"
                )));
            }
        }
        let damage = self.damage.lock().get(&segment.first).cloned();
        damage.map_or(Ok(()), |why| Err(damaged(why)))
    }

    /// A start also reads the spare segments, and refuses one that was truncated.
    fn check_spare(&self, directory: &Directory, name: u32) -> io::Result<()> {
        let size = directory.usable_size(&segments::path(name))?;
        if size.is_none_or(|size| size >= self.disk.segment_bytes()) {
            return Ok(());
        }
        match segments::scan_one(self.disk.as_ref(), name) {
            Err(e) if e.kind() != ErrorKind::NotFound => Err(e),
            _ => Ok(()),
        }
    }

    fn check(&self, directory: &Directory) -> io::Result<()> {
        let live: Vec<Segment> = self.live.lock().iter().copied().collect();
        for &segment in &live {
            if let Err(e) = self.check_needed(directory, segment)
                && self.find(segment.first).is_some()
            {
                return Err(e);
            }
        }
        let mut spares = segments::names(self.disk.as_ref())?;
        spares.retain(|name| live.iter().all(|segment| segment.name != *name));
        spares.sort_unstable();
        spares
            .into_iter()
            .try_for_each(|name| self.check_spare(directory, name))
    }
}

/// The open parts of a data directory.
#[derive(Clone)]
pub struct Inspection {
    pub store: Store,
    pub(super) journal: Journal,
    pub(super) snapshots: Snapshots,
}

impl Inspection {
    #[must_use]
    pub fn new(store: &Store, journal: Journal, snapshots: Snapshots) -> Inspection {
        let store = store.clone();
        Inspection {
            store,
            journal,
            snapshots,
        }
    }

    /// What a start would find wrong: the first fault of each part. Changes nothing, unless a snapshot has shrunk and has to be opened.
    #[must_use]
    pub fn faults(&self) -> Vec<io::Error> {
        let Some(directory) = self.store.disk.directory() else {
            return Vec::new();
        };
        // All else would follow from this.
        if let Err(e) = check_directory(directory) {
            return vec![e];
        }
        let parts = [
            self.check_store(directory),
            Watermark::read(directory).map(drop),
            self.journal.files().check(directory),
            self.check_snapshots(directory),
        ];
        parts.into_iter().filter_map(Result::err).collect()
    }

    fn check_store(&self, directory: &Directory) -> io::Result<()> {
        directory.database_size("store")?;
        self.store.refuse_copy().map_err(|error| match error {
            IdentityError::Io(e) => e,
            copy => io::Error::other(format!("{}: {copy}", directory.place())),
        })?;
        if self.store.would_open()? {
            return Ok(());
        }
        let place = directory.place();
        Err(damaged(format!(
            "{place}/store was deleted, replaced or truncated, and can't be rebuilt from {place}/{COPIES}"
        )))
    }

    fn check_snapshots(&self, directory: &Directory) -> io::Result<()> {
        for name in self.journal.current_snapshots() {
            if let Err(e) = self.check_snapshot(directory, &name)
                && self.journal.current_snapshots().contains(&name)
            {
                return Err(e);
            }
        }
        Ok(())
    }

    fn check_snapshot(&self, directory: &Directory, name: &str) -> io::Result<()> {
        let (shelf, path) = (&self.snapshots.shelf, shelf::path(name));
        let Some(size) = directory.database_size(&path)? else {
            return Err(damaged(format!(
                "snapshot {}/{path} is missing",
                directory.place()
            )));
        };
        let before = shelf.condition(name);
        if let Some(why) = before.damage {
            return Err(damaged(why));
        }
        // sled itself may cut unused space off.
        if size < before.bytes {
            match self.snapshots.claim(name).verify() {
                Ok(()) => shelf.note_size(name)?,
                Err(e) if is_damage(&e) => return Err(e),
                Err(e) => tracing::debug!("cannot verify the snapshot {name} now: {e}"),
            }
        }
        Ok(())
    }
}

fn check_directory(directory: &Directory) -> io::Result<()> {
    let place = directory.place();
    let named = |e: io::Error| io::Error::new(e.kind(), format!("{place}: {e}"));
    if !directory.is_in_place().map_err(named)? {
        return Err(damaged(format!(
            "the data directory {place} was deleted, moved, replaced or unmounted"
        )));
    }
    let mut all =
        [""].into_iter()
            .chain(FOLDERS)
            .chain([watermark::NAME, progress::NAME, super::positions::NAME]);
    all.try_for_each(|name| directory.usable_size(name).map(drop))
}
