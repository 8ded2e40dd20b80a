//! Snapshots on disk, each in its own sled database: replacing a large snapshot inside one database would
//! leak disk space permanently.
//!
//! ```text
//!  create(name) ─▶ write … ─▶ finish: footer, flush, sync ─▶ journal records the name ─▶ discard(previous) ─▶ tidy
//! ```
//!
//! A snapshot that the journal doesn't name is left over from a crash or a failure. The next start deletes
//! it.

use std::sync::Arc;
use std::{fmt, io};

use serde::{Deserialize, Serialize};

use super::disk::{Database, Disk};
use super::inspection::is_damage;
use super::shelf::{FOLDER, Shelf, SnapshotPin};
use quorate_base::codec;
use quorate_base::limits::SNAPSHOT_CHUNK_BYTES;

const FOOTER: &[u8] = b"footer";
/// Chunks between two syncs: about a megabyte.
const CHUNKS_PER_SYNC: u64 = 170;
/// The most keys in a leaf of sled's tree.
const LEAF_KEYS: u64 = 16;
/// Keys are created with empty values this far ahead of their chunks. sled writes a whole leaf again when it
/// splits it, and keeps half-empty segments. With chunks in those leaves, a byte would be written
/// four times and take 1.9 bytes of disk. This way it is written once, and takes 1.06.
const KEYS_AHEAD: u64 = 2 * LEAF_KEYS;

#[derive(Debug, Serialize, Deserialize)]
struct Footer {
    format: u32,
    chunks: u64,
    bytes: u64,
    crc: u32,
}

/// The node's snapshots. Clones share them.
#[derive(Clone)]
pub struct Snapshots {
    pub(super) shelf: Arc<Shelf>,
}

impl fmt::Debug for Snapshots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Snapshots({})", self.shelf.disk.place())
    }
}

impl Snapshots {
    /// The disk space that so many bytes of a snapshot take, with a margin.
    #[must_use]
    pub fn space_for(bytes: u64) -> u64 {
        bytes + bytes / 4
    }

    /// Opens the folder `snapshots`, and deletes all snapshots that are not in `current`.
    ///
    /// # Errors
    /// The folder cannot be read.
    pub fn open(disk: Arc<dyn Disk>, current: &[String]) -> io::Result<Snapshots> {
        let shelf = Shelf::new(disk);
        for name in shelf.disk.databases(FOLDER)? {
            if current.contains(&name) {
                shelf.note_size(&name)?;
            } else {
                shelf.discard(&name);
            }
        }
        shelf.tidy();
        Ok(Snapshots {
            shelf: Arc::new(shelf),
        })
    }

    /// Starts a snapshot. `name` must never have been used on this node.
    ///
    /// # Errors
    /// I/O errors; `AlreadyExists`.
    pub fn create(&self, name: &str) -> io::Result<SnapshotWriter> {
        let db = self.shelf.create(name).inspect_err(|e| {
            if e.kind() != io::ErrorKind::AlreadyExists {
                self.shelf.discard(name);
            }
        })?;
        Ok(SnapshotWriter {
            db: Arc::clone(&db),
            rest: Unfinished {
                open: Some((self.clone(), db)),
                name: name.to_owned(),
            },
            buffer: Vec::new(),
            chunks: 0,
            bytes: 0,
            crc: crc(),
        })
    }

    /// Keeps a snapshot from being deleted while the claim is held.
    #[must_use]
    pub fn claim(&self, name: &str) -> SnapshotPin {
        self.shelf.claim(name)
    }

    /// True if the claim is on a snapshot of this folder.
    #[must_use]
    pub fn holds(&self, claim: &SnapshotPin) -> bool {
        claim.is_on(&self.shelf)
    }

    /// Marks a snapshot for deletion by [`Snapshots::tidy`], as soon as nobody reads it. Not for the current
    /// one.
    pub fn discard(&self, name: &str) {
        self.shelf.discard(name);
    }

    /// Deletes discarded snapshots that nobody reads. Call it regularly: it also retries deletions that
    /// failed.
    pub fn tidy(&self) {
        self.shelf.tidy();
    }
}

impl SnapshotPin {
    /// Reads the whole snapshot, and compares it with its checksum.
    ///
    /// # Errors
    /// As for [`SnapshotPin::read`] and [`SnapshotReader::next`].
    pub fn verify(&self) -> io::Result<()> {
        let verified = self.read().and_then(|mut reader| {
            while reader.next(SNAPSHOT_CHUNK_BYTES)?.is_some() {}
            Ok(())
        });
        match &verified {
            Ok(()) => self.note_damage(None),
            Err(e) if is_damage(e) => self.note_damage(Some(e.to_string())),
            // Says nothing about the snapshot, as on a full disk.
            Err(_) => {}
        }
        verified
    }

    /// Opens a finished snapshot for reading.
    ///
    /// # Errors
    /// I/O errors; `NotFound`; `InvalidData` if the snapshot was never finished.
    pub fn read(&self) -> io::Result<SnapshotReader> {
        let place = self.place();
        let named = |e: io::Error| io::Error::new(e.kind(), format!("snapshot {place}: {e}"));
        let db = self.database().map_err(named)?;
        let footer = db.get(FOOTER).map_err(named)?;
        let footer = footer.ok_or_else(|| damaged(&place, "has no footer: it was never finished"))?;
        let footer: Footer = codec::decode(&footer).map_err(|e| damaged(&place, &e.to_string()))?;
        Ok(SnapshotReader {
            db,
            _claim: self.clone(),
            place,
            footer,
            next: 0,
            crc: crc(),
        })
    }
}

fn crc() -> crc32fast::Hasher {
    crc32fast::Hasher::new()
}

fn damaged(place: &str, why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("snapshot {place} {why}"))
}

/// Discards a snapshot when dropped, unless it was finished.
struct Unfinished {
    /// `None` once the snapshot is finished.
    open: Option<(Snapshots, Arc<dyn Database>)>,
    name: String,
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        if let Some((snapshots, db)) = self.open.take() {
            snapshots.shelf.close(db);
            snapshots.discard(&self.name);
        }
    }
}

/// Writes a snapshot as a stream of bytes, stored in chunks. Dropping it before [`SnapshotWriter::finish`]
/// discards the snapshot.
pub struct SnapshotWriter {
    // Declared first, so dropped first: `rest` has to close the database.
    db: Arc<dyn Database>,
    rest: Unfinished,
    buffer: Vec<u8>,
    chunks: u64,
    bytes: u64,
    crc: crc32fast::Hasher,
}

impl SnapshotWriter {
    /// Appends bytes to the stream.
    ///
    /// # Errors
    /// I/O errors.
    pub fn write(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while self.buffer.len() + bytes.len() >= SNAPSHOT_CHUNK_BYTES {
            let (head, tail) = bytes.split_at(SNAPSHOT_CHUNK_BYTES - self.buffer.len());
            self.buffer.extend_from_slice(head);
            bytes = tail;
            let mut chunk = std::mem::take(&mut self.buffer);
            self.put(&chunk)?;
            chunk.clear();
            self.buffer = chunk;
        }
        self.buffer.extend_from_slice(bytes);
        Ok(())
    }

    fn put(&mut self, chunk: &[u8]) -> io::Result<()> {
        if self.chunks >= LEAF_KEYS {
            let ahead = self.chunks + KEYS_AHEAD;
            let first_new = if self.chunks == LEAF_KEYS {
                LEAF_KEYS
            } else {
                ahead
            };
            for key in first_new..=ahead {
                self.db.put(&key.to_be_bytes(), &[])?;
            }
        }
        self.crc.update(chunk);
        self.db.put(&self.chunks.to_be_bytes(), chunk)?;
        self.chunks += 1;
        self.bytes += chunk.len() as u64;
        // One large sync at the end would block the journal's syncs for as long as the disk takes.
        if self.chunks.is_multiple_of(CHUNKS_PER_SYNC) {
            self.db.sync()?;
        }
        Ok(())
    }

    /// Completes the snapshot and returns its size in bytes. It is durable when this returns.
    ///
    /// # Errors
    /// I/O errors.
    pub fn finish(mut self) -> io::Result<u64> {
        let rest = std::mem::take(&mut self.buffer);
        if !rest.is_empty() {
            self.put(&rest)?;
        }
        let footer = Footer {
            format: 1,
            chunks: self.chunks,
            bytes: self.bytes,
            crc: self.crc.clone().finalize(),
        };
        let footer = codec::encode(&footer).map_err(io::Error::other)?;
        self.db.put(FOOTER, &footer)?;
        self.db.sync()?;
        if let Some((snapshots, _)) = &self.rest.open {
            snapshots.shelf.note_size(&self.rest.name)?;
        }
        self.rest.open = None;
        Ok(self.bytes)
    }
}

/// Reads a snapshot from front to back. The snapshot is not deleted meanwhile.
pub struct SnapshotReader {
    db: Arc<dyn Database>,
    _claim: SnapshotPin,
    place: String,
    footer: Footer,
    next: u64,
    crc: crc32fast::Hasher,
}

impl SnapshotReader {
    /// Size of the whole stream in bytes.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.footer.bytes
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.footer.bytes == 0
    }

    /// The next `at_least` bytes or slightly more; fewer at the end, then `None`. The last bytes are returned
    /// only if number of chunks and checksum are right.
    ///
    /// # Errors
    /// I/O errors; `InvalidData` for a missing chunk or a wrong checksum.
    pub fn next(&mut self, at_least: usize) -> io::Result<Option<Vec<u8>>> {
        let mut out = Vec::with_capacity(at_least + SNAPSHOT_CHUNK_BYTES);
        while out.len() < at_least && self.next < self.footer.chunks {
            let named = |e: io::Error| io::Error::new(e.kind(), format!("snapshot {}: {e}", self.place));
            let chunk = self.db.get(&self.next.to_be_bytes()).map_err(named)?;
            let chunk = chunk.ok_or_else(|| damaged(&self.place, &format!("lacks chunk {}", self.next)))?;
            self.crc.update(&chunk);
            out.extend_from_slice(&chunk);
            self.next += 1;
        }
        if self.next == self.footer.chunks && self.crc.clone().finalize() != self.footer.crc {
            return Err(damaged(&self.place, "does not match its checksum"));
        }
        Ok((!out.is_empty()).then_some(out))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Directory;

    fn disk(dir: &tempfile::TempDir) -> Arc<dyn Disk> {
        Arc::new(Directory::open(dir.path()).expect("opens"))
    }

    fn empty() -> (tempfile::TempDir, Snapshots) {
        let dir = tempfile::tempdir().expect("temp dir");
        let snapshots = Snapshots::open(disk(&dir), &[]).expect("opens");
        (dir, snapshots)
    }

    #[test]
    fn a_snapshot_reads_back_whole_and_damage_is_refused() {
        let (_dir, snapshots) = empty();
        let data: Vec<u8> = (0..100_000u32).map(|i| (i % 251) as u8).collect();
        let mut writer = snapshots.create("a").expect("creates");
        data.chunks(777).for_each(|c| writer.write(c).expect("writes"));
        assert_eq!(writer.finish().expect("finishes"), 100_000);
        let mut reader = snapshots.claim("a").read().expect("reads");
        let mut back = Vec::new();
        while let Some(bytes) = reader.next(10_000).expect("reads on") {
            back.extend(bytes);
        }
        assert!(back == data);
        // Two peers may be sent the same snapshot at once.
        let mut other = snapshots.claim("a").read().expect("reads");
        assert!(other.next(1).expect("reads on").is_some());
        drop(other);
        reader.db.put(&3u64.to_be_bytes(), b"other").expect("damages");
        drop(reader);
        let mut reader = snapshots.claim("a").read().expect("opens");
        assert!(
            reader
                .next(1 << 20)
                .expect_err("damaged")
                .to_string()
                .contains("checksum")
        );
    }

    #[test]
    fn a_snapshot_fits_into_the_space_that_is_reserved_for_it() {
        let (dir, snapshots) = empty();
        let mut writer = snapshots.create("a").expect("creates");
        writer.write(&vec![7; 20 << 20]).expect("writes");
        let bytes = writer.finish().expect("finishes");
        snapshots.claim("a").verify().expect("it is whole");
        let file = std::fs::metadata(dir.path().join("snapshots/a/db")).expect("exists");
        assert!(
            (bytes..Snapshots::space_for(bytes)).contains(&file.len()),
            "{file:?}"
        );
    }

    #[test]
    fn opening_deletes_unfinished_and_old_snapshots() {
        let (dir, snapshots) = empty();
        write(&snapshots, "kept");
        write(&snapshots, "old");
        drop(snapshots.create("torn").expect("creates"));
        assert!(snapshots.claim("torn").read().is_err());
        let snapshots = Snapshots::open(disk(&dir), &["kept".into()]).expect("opens");
        assert!(snapshots.claim("kept").read().is_ok() && snapshots.claim("old").read().is_err());
        assert_eq!(
            std::fs::read_dir(dir.path().join("snapshots"))
                .expect("lists")
                .count(),
            1
        );
    }

    fn write(snapshots: &Snapshots, name: &str) {
        let writer = snapshots.create(name).expect("creates");
        writer.finish().expect("finishes");
    }

    /// sled closes a database shortly after its last handle was dropped, so the first attempts may fail.
    fn goes(snapshots: &Snapshots, path: &std::path::Path) {
        for _ in 0..1000 {
            snapshots.tidy();
            if !path.exists() {
                return;
            }
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
        panic!("{} is never deleted", path.display());
    }

    #[test]
    fn a_snapshot_is_kept_until_its_last_reader_is_done() {
        let (dir, snapshots) = empty();
        write(&snapshots, "a");
        let there = || dir.path().join("snapshots/a").is_dir();
        let claim = snapshots.claim("a");
        let readers = [claim.read(), claim.read()].map(|reader| reader.expect("reads"));
        drop(claim);
        snapshots.discard("a");
        for mut reader in readers {
            snapshots.tidy();
            assert!(there());
            assert!(reader.next(1).expect("it is whole").is_none());
        }
        goes(&snapshots, &dir.path().join("snapshots/a"));
    }

    #[test]
    fn a_failed_deletion_is_retried() {
        let (dir, snapshots) = empty();
        // A file in place of the directory makes the deletion fail.
        let path = dir.path().join("snapshots/a");
        std::fs::write(&path, "").expect("writes");
        snapshots.discard("a");
        snapshots.tidy();
        snapshots.tidy();
        assert!(path.exists());
        std::fs::remove_file(&path).expect("removes");
        std::fs::create_dir(&path).expect("creates");
        snapshots.tidy();
        assert!(!path.exists());
    }

    #[test]
    fn an_unfinished_snapshot_is_deleted() {
        let (dir, snapshots) = empty();
        let mut writer = snapshots.create("a").expect("creates");
        writer.write(&vec![7; 100_000]).expect("writes");
        drop(writer);
        goes(&snapshots, &dir.path().join("snapshots/a"));
    }
}
