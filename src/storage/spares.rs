//! Keeps spare journal segments ready. They let the journal continue for a while on a full disk, so that
//! votes and the ends of transactions can still be logged.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;

use super::disk::{Disk, is_full};
use super::segments::path;
use quorate_base::bounds::JOURNAL_FREE_SEGMENTS_MAX;

pub(super) struct Spares {
    disk: Arc<dyn Disk>,
    /// Names of the spare segments, the next one to use first.
    ready: VecDeque<u32>,
    /// The highest segment name ever assigned.
    names: u32,
    making: Option<JoinHandle<io::Result<u32>>>,
}

impl Spares {
    pub(crate) fn new(disk: Arc<dyn Disk>, ready: Vec<u32>, names: u32) -> Spares {
        Spares {
            disk,
            ready: ready.into(),
            names,
            making: None,
        }
    }

    /// Creates a spare segment if there is none. Called at a start, so that a full disk is reported at once.
    ///
    /// # Errors
    /// I/O errors.
    pub(crate) fn ensure_one(&mut self) -> io::Result<()> {
        if self.ready.is_empty() {
            let name = self.create(self.disk.segment_bytes())?;
            self.ready.push_back(name);
        }
        Ok(())
    }

    /// Total size of the spare segments.
    pub(crate) fn bytes(&self) -> u64 {
        self.ready.len() as u64 * self.disk.segment_bytes()
    }

    /// Returns a segment of `bytes` bytes for use. After an error the call may be repeated.
    ///
    /// # Errors
    /// I/O errors.
    pub(crate) fn take(&mut self, bytes: u64) -> io::Result<u32> {
        if bytes > self.disk.segment_bytes() {
            return self.create(bytes);
        }
        if let Some(name) = self.ready.pop_front() {
            return Ok(name);
        }
        match self.making.take() {
            Some(making) => joined(making),
            None => self.create(bytes),
        }
    }

    /// Keeps a released segment of normal size as a spare. `false`: there are enough, and the caller has to
    /// delete it.
    pub(crate) fn keep(&mut self, name: u32) -> bool {
        let few = !JOURNAL_FREE_SEGMENTS_MAX.is_reached(self.ready.len());
        if few {
            self.ready.push_back(name);
        }
        few
    }

    /// Starts creating another spare if there are too few, in a thread so that the journal's writer doesn't
    /// wait. Does nothing while the disk has little space, because the attempt would take that from others.
    ///
    /// # Errors
    /// I/O errors, except that the disk is full.
    pub(crate) fn prepare(&mut self) -> io::Result<()> {
        if let Some(making) = self.making.take_if(|making| making.is_finished()) {
            self.add(joined(making))?;
        }
        if JOURNAL_FREE_SEGMENTS_MAX.is_reached(self.ready.len()) || self.making.is_some() {
            return Ok(());
        }
        let bytes = self.disk.segment_bytes();
        if self.disk.space()?.free < 2 * bytes {
            return Ok(());
        }
        if !self.disk.threads() {
            let made = self.create(bytes);
            return self.add(made);
        }
        let (disk, name) = (Arc::clone(&self.disk), self.new_name());
        let thread = std::thread::Builder::new().name("quorate-segment".into());
        let make = move || disk.create(&path(name), bytes).map(|()| name);
        self.making = Some(thread.spawn(make)?);
        Ok(())
    }

    fn add(&mut self, made: io::Result<u32>) -> io::Result<()> {
        match made {
            Ok(name) => self.ready.push_back(name),
            Err(e) if is_full(&e) => tracing::debug!("no spare segment for the journal: {e}"),
            Err(e) => return Err(e),
        }
        Ok(())
    }

    fn create(&mut self, bytes: u64) -> io::Result<u32> {
        let name = self.new_name();
        self.disk.create(&path(name), bytes)?;
        Ok(name)
    }

    fn new_name(&mut self) -> u32 {
        self.names += 1;
        self.names
    }
}

impl Drop for Spares {
    fn drop(&mut self) {
        // Wait for the thread, so that none outlives the journal. An incomplete segment is replaced at the
        // next start.
        let _ = self.making.take().map(joined);
    }
}

fn joined(making: JoinHandle<io::Result<u32>>) -> io::Result<u32> {
    making
        .join()
        .map_err(|_| io::Error::other("making a journal segment panicked"))?
}
