//! Tests with a disk that fills up at any write and has space again later. No appended record may be lost,
//! and no caller may get an error. The disk also knows which files have writes that were not synced.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::Duration;

use parking_lot::Mutex;

use super::journal_tests::{Contents, contents, entries, open_with_flusher, purge, vote};
use super::{Create, Database, Directory, Disk, DiskFile, DiskReader, Done, Journal, Record, Space, Store};

/// So small that every other frame starts a new segment, and large frames need a segment of their own size.
const SEGMENT_BYTES: u64 = 4096;
const SECTOR: usize = 512;
/// Stands for unlimited, for writes and bytes.
const ENDLESS: u64 = 1 << 40;

/// A disk that is full after `left` writes, until `left` is raised.
#[derive(Clone)]
struct Filling {
    dir: Directory,
    left: Arc<AtomicU64>,
    refused: Arc<AtomicU64>,
    unsynced: Arc<Mutex<BTreeSet<String>>>,
}

impl Filling {
    fn open(dir: &Path, left: u64) -> Filling {
        Filling {
            dir: Directory::open(dir).expect("opens"),
            left: Arc::new(AtomicU64::new(left)),
            refused: Arc::default(),
            unsynced: Arc::default(),
        }
    }

    fn take(&self) -> io::Result<()> {
        let less = |left: u64| left.checked_sub(1);
        match self.left.try_update(Ordering::SeqCst, Ordering::SeqCst, less) {
            Ok(_) => Ok(()),
            Err(_) => {
                self.refused.fetch_add(1, Ordering::SeqCst);
                Err(io::ErrorKind::StorageFull.into())
            }
        }
    }
}

struct FillingFile {
    disk: Filling,
    name: String,
    file: Box<dyn DiskFile>,
}

impl DiskFile for FillingFile {
    fn write_at(&mut self, bytes: &[u8], at: u64) -> io::Result<()> {
        self.disk.unsynced.lock().insert(self.name.clone());
        if let Err(full) = self.disk.take() {
            // Write as much as would fit. A write below two sectors is all or nothing.
            let part = bytes.len() / 2 / SECTOR * SECTOR;
            self.file.write_at(&bytes[..part], at)?;
            return Err(full);
        }
        self.file.write_at(bytes, at)
    }

    fn sync(&self) -> io::Result<()> {
        self.disk.unsynced.lock().remove(&self.name);
        self.file.sync()
    }
}

impl Disk for Filling {
    fn place(&self) -> String {
        self.dir.place()
    }
    fn files(&self, folder: &str) -> io::Result<Vec<String>> {
        self.dir.files(folder)
    }
    fn read(&self, file: &str) -> io::Result<Option<Vec<u8>>> {
        self.dir.read(file)
    }
    fn create(&self, file: &str, bytes: u64) -> io::Result<()> {
        self.take()?;
        self.dir.create(file, bytes)
    }
    fn open(&self, file: &str) -> io::Result<Box<dyn DiskFile>> {
        let (disk, name, file) = (self.clone(), file.to_owned(), self.dir.open(file)?);
        Ok(Box::new(FillingFile { disk, name, file }))
    }
    fn open_to_read(&self, file: &str) -> io::Result<Option<Box<dyn DiskReader>>> {
        self.dir.open_to_read(file)
    }
    fn remove(&self, file: &str) -> io::Result<()> {
        self.dir.remove(file)
    }
    fn databases(&self, folder: &str) -> io::Result<Vec<String>> {
        self.dir.databases(folder)
    }
    fn database(&self, name: &str, create: Create, cache_bytes: u64) -> io::Result<Arc<dyn Database>> {
        self.dir.database(name, create, cache_bytes)
    }
    fn remove_database(&self, name: &str) -> io::Result<()> {
        self.dir.remove_database(name)
    }
    fn set_aside(&self, names: &[&str]) -> io::Result<()> {
        self.dir.set_aside(names)
    }
    /// Always reports enough space, so that only the writes themselves can find the disk full.
    fn space(&self) -> io::Result<Space> {
        Ok(Space {
            free: ENDLESS,
            total: ENDLESS,
        })
    }
    fn segment_bytes(&self) -> u64 {
        SEGMENT_BYTES
    }
    fn entries_bytes(&self) -> usize {
        self.dir.entries_bytes()
    }
    fn threads(&self) -> bool {
        false
    }
}

fn open(disk: &Filling) -> Journal {
    let store = Store::open(Arc::new(disk.clone())).expect("the store opens");
    Journal::open(store).expect("the journal opens")
}

fn append(journal: &Journal, record: Record) -> Receiver<io::Result<()>> {
    let (tx, rx) = sync_channel(1);
    let done: Done = Box::new(move |result| drop(tx.send(result)));
    journal.append(vec![record], Some(done)).expect("taken");
    rx
}

fn records() -> Vec<Record> {
    let small = (1..12).map(|first| entries(1, first, 1, 1500));
    let large = [
        vote(1, b"one"),
        entries(1, 12, 1, 10_000),
        entries(2, 1, 3, 700),
        purge(1, 8),
    ];
    small
        .chain(large)
        .chain([entries(1, 13, 2, 2500), vote(1, b"two")])
        .collect()
}

/// Appends all records to a disk that fills up after `writes` writes, and gives it space again after two
/// failed attempts. Returns what a restart finds, and whether the disk was ever full.
fn fill_after(writes: u64) -> ([Contents; 2], bool) {
    let dir = tempfile::tempdir().expect("temp dir");
    let disk = Filling::open(dir.path(), ENDLESS);
    let journal = open(&disk);
    disk.left.store(writes, Ordering::SeqCst);
    for record in records() {
        let done = append(&journal, record);
        let before = disk.refused.load(Ordering::SeqCst);
        let result = loop {
            match done.recv_timeout(Duration::from_millis(1)) {
                Ok(result) => break result,
                Err(RecvTimeoutError::Disconnected) => panic!("the flusher has stopped"),
                // The flusher has retried at least once and failed.
                Err(RecvTimeoutError::Timeout) if disk.refused.load(Ordering::SeqCst) >= before + 2 => {
                    disk.left.store(ENDLESS, Ordering::SeqCst);
                }
                Err(RecvTimeoutError::Timeout) => {}
            }
        };
        assert!(result.is_ok(), "full after {writes} writes: {result:?}");
    }
    drop(journal);
    let journal = open(&Filling::open(dir.path(), ENDLESS));
    let found = [1, 2].map(|group| contents(&journal, group));
    (found, disk.refused.load(Ordering::SeqCst) > 0)
}

#[test]
fn nothing_is_lost_when_the_disk_is_full_at_any_write() {
    let (whole, full) = fill_after(ENDLESS);
    assert!(!full && whole[0].entries.len() == 6, "{whole:?}");
    let mut tried = 0;
    loop {
        let (found, full) = fill_after(tried);
        assert_eq!(found, whole, "full after {tried} writes");
        if !full {
            break;
        }
        tried += 1;
    }
    assert!(
        tried > records().len() as u64,
        "expected more than {tried} writes"
    );
}

#[test]
fn closing_a_journal_with_a_full_disk_reports_records_as_not_durable() {
    let dir = tempfile::tempdir().expect("temp dir");
    let disk = Filling::open(dir.path(), ENDLESS);
    let journal = open(&disk);
    disk.left.store(0, Ordering::SeqCst);
    let done = append(&journal, entries(1, 1, 1, 10));
    while disk.refused.load(Ordering::SeqCst) < 2 {
        std::thread::sleep(Duration::from_millis(1));
    }
    drop(journal);
    let why = done.recv().expect("told").expect_err("not durable").to_string();
    assert!(why.contains("no room"), "{why}");
}

/// Raft takes all that it finds at a start for durable, and acknowledges it without another write.
#[test]
fn a_frame_that_was_written_but_not_synced_is_durable_after_the_next_start() {
    let dir = tempfile::tempdir().expect("temp dir");
    let disk = Filling::open(dir.path(), ENDLESS);
    let store = Store::open(Arc::new(disk.clone())).expect("the store opens");
    let (journal, mut flusher) = open_with_flusher(store);
    let _never_told = append(&journal, entries(1, 1, 1, 10));
    assert!(flusher.write_waiting());
    drop((flusher, journal));
    assert_eq!(disk.unsynced.lock().len(), 1);

    let journal = open(&disk);
    assert_eq!(contents(&journal, 1).entries.len(), 1);
    assert_eq!(*disk.unsynced.lock(), BTreeSet::new());
}

#[test]
fn a_segment_that_does_not_fit_on_the_disk_is_removed() {
    let dir = tempfile::tempdir().expect("temp dir");
    let disk = Directory::open(dir.path()).expect("opens");
    let space = disk.space().expect("told");
    assert!(0 < space.free && space.free <= space.total);
    // Beyond the largest file of ext4, which would otherwise fill the whole disk for a moment before it gives up.
    let error = disk.create("journal/0001.seg", 1 << 62).expect_err("too large");
    assert!(
        super::disk::is_full(&error) || error.kind() == io::ErrorKind::FileTooLarge,
        "{error}"
    );
    assert_eq!(disk.files("journal").expect("lists"), Vec::<String>::new());
}
