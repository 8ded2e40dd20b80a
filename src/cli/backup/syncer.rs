//! Brings a file to the disk while it is written. One sync of a large file at its end would hold up the nodes that share the disk.

use std::fs::File;
use std::io;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::{Builder, JoinHandle};

/// Bytes between two syncs, unless the disk is behind.
const SYNC_BYTES: usize = 1 << 20;

/// Syncs in a thread of its own, so that the writer doesn't wait for a slow disk.
pub struct Syncer {
    wanted: SyncSender<()>,
    thread: JoinHandle<io::Result<()>>,
    /// Bytes since a sync was last asked for.
    unsynced: usize,
}

impl Syncer {
    pub fn of(file: &File) -> io::Result<Syncer> {
        let (file, (wanted, asked)) = (file.try_clone()?, sync_channel(1));
        let sync = move || {
            asked.iter().try_for_each(|()| file.sync_data())?;
            file.sync_all()
        };
        Ok(Syncer {
            wanted,
            thread: Builder::new().name("sync".into()).spawn(sync)?,
            unsynced: 0,
        })
    }

    /// Notes that so many bytes were added to the file.
    pub fn written(&mut self, bytes: usize) {
        self.unsynced += bytes;
        // The send fails if a sync is still to come, or after an error, which `finish` returns.
        if self.unsynced >= SYNC_BYTES && self.wanted.try_send(()).is_ok() {
            self.unsynced = 0;
        }
    }

    /// Waits until the whole file is on the disk.
    ///
    /// # Errors
    /// Any sync has failed. The system reports that only once, so a later sync of the same file may succeed.
    pub fn finish(self) -> io::Result<()> {
        drop(self.wanted);
        let ended = self.thread.join();
        ended.map_err(|_| io::Error::other("the fsync thread failed"))?
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::OwnedFd;

    use super::*;

    #[test]
    fn a_failed_sync_is_reported_at_the_end() {
        let (_reader, writer) = io::pipe().expect("a pipe");
        // A pipe can't be synced.
        let pipe = File::from(OwnedFd::from(writer));
        let file = tempfile::tempfile().expect("a temporary file");
        for (to, is_synced) in [(file, true), (pipe, false)] {
            let mut syncer = Syncer::of(&to).expect("a thread");
            for _ in 0..10 {
                syncer.written(SYNC_BYTES);
            }
            assert_eq!(syncer.finish().is_ok(), is_synced);
        }
    }
}
