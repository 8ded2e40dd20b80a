//! The real [`Disk`]: plain files and sled databases in a directory. No other file uses sled.

use std::fs::{DirBuilder, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rustix::fs::{Access, FallocateFlags};
use rustix::io::Errno;

use super::disk::{Create, Database, Disk, DiskFile, DiskReader, Space};
use super::lock::DirectoryLock;
use quorate_base::limits::{JOURNAL_MEMORY_BYTES, JOURNAL_SEGMENT_BYTES};

/// Retries when a database is locked: 3 seconds in total.
const LOCK_TRIES: u32 = 150;
const LOCK_PAUSE: std::time::Duration = std::time::Duration::from_millis(20);

/// Part of the error for a directory that another process uses.
pub const IN_USE: &str = "another quorate uses it";

/// The folder with the files that a node has found damaged last.
pub const ASIDE: &str = "damaged";

/// The folders of a data directory. The files beside them have no keys and no passwords.
pub(super) const FOLDERS: [&str; 4] = ["store", super::COPIES, "journal", "snapshots"];
const OWNER_ONLY: u32 = 0o700;

/// Creates a folder and those above it, unless they exist. Only the owner can open them.
fn create_private(folder: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(OWNER_ONLY).create(folder)
}

/// Takes all rights to a folder from other users, if it exists. Earlier releases left that to the umask.
fn make_private(folder: &Path) -> io::Result<()> {
    match std::fs::metadata(folder).map(|found| found.permissions().mode()) {
        Ok(mode) if mode & 0o077 != 0 => {
            std::fs::set_permissions(folder, Permissions::from_mode(mode & !0o077))
        }
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
        _ => Ok(()),
    }
}

/// Whether a path still leads to a file or folder that is open.
fn leads_to(path: &Path, open: &File) -> io::Result<bool> {
    let (named, open) = match std::fs::metadata(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(false),
        named => (named?, open.metadata()?),
    };
    Ok((named.dev(), named.ino()) == (open.dev(), open.ino()))
}

/// A node's directory in the file system.
#[derive(Debug, Clone)]
pub struct Directory {
    dir: PathBuf,
    /// Tells the directory from another one that takes its name.
    open: Arc<File>,
    entries_bytes: usize,
}

impl Directory {
    /// Opens the directory and creates it if it doesn't exist. Only its owner can read the data.
    ///
    /// # Errors
    /// The directory cannot be created. The message includes its path.
    pub fn open(dir: &Path) -> io::Result<Directory> {
        let parent = dir.parent().map_or(Ok(()), std::fs::create_dir_all);
        let created = parent.and_then(|()| create_private(dir));
        let open = created.and_then(|()| File::open(dir)).map_err(|e| {
            let text = format!("cannot create the data directory {}: {e}", dir.display());
            io::Error::new(e.kind(), text)
        })?;
        // An existing directory keeps its own mode, since it may be a home directory or a mount point.
        for folder in FOLDERS.map(|folder| dir.join(folder)) {
            if let Err(e) = make_private(&folder) {
                tracing::warn!(
                    "other users may be able to read {}: {e}. Run `chmod 700` on it",
                    folder.display()
                );
            }
        }
        Ok(Directory {
            dir: dir.to_path_buf(),
            open: Arc::new(open),
            entries_bytes: JOURNAL_MEMORY_BYTES,
        })
    }

    /// Sets how many bytes of log entries stay in memory, instead of [`JOURNAL_MEMORY_BYTES`].
    #[must_use]
    pub(crate) fn keeping(self, entries_bytes: usize) -> Directory {
        Directory {
            entries_bytes,
            ..self
        }
    }

    /// False if the directory was deleted, moved, replaced, unmounted or hidden by a mount since it was opened.
    pub(super) fn is_in_place(&self) -> io::Result<bool> {
        leads_to(&self.dir, &self.open)
    }

    /// The size of a file or folder; `None` if it doesn't exist. Fails unless the process may read and write it.
    pub(super) fn usable_size(&self, name: &str) -> io::Result<Option<u64>> {
        let path = self.dir.join(name);
        let allowed = rustix::fs::access(&path, Access::READ_OK | Access::WRITE_OK);
        match allowed
            .map_err(io::Error::from)
            .and_then(|()| std::fs::metadata(&path))
        {
            Ok(found) => Ok(Some(found.len())),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(io::Error::new(
                e.kind(),
                format!("{} can't be read and written: {e}", path.display()),
            )),
        }
    }

    /// As [`Directory::usable_size`], for the file that has a database's content.
    pub(super) fn database_size(&self, name: &str) -> io::Result<Option<u64>> {
        self.usable_size(name)?;
        self.usable_size(&format!("{name}/conf"))?;
        self.usable_size(&format!("{name}/db"))
    }

    fn names(&self, folder: &str, wanted: impl Fn(&Path) -> bool) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(self.dir.join(folder))? {
            let path = entry?.path();
            let name = path.file_name().and_then(|name| name.to_str());
            if let Some(name) = name
                && wanted(&path)
            {
                names.push(name.to_owned());
            }
        }
        Ok(names)
    }
}

impl DiskFile for File {
    fn write_at(&mut self, bytes: &[u8], at: u64) -> io::Result<()> {
        self.write_all_at(bytes, at)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }
}

impl DiskReader for File {
    fn read_at(&self, buffer: &mut [u8], at: u64) -> io::Result<()> {
        self.read_exact_at(buffer, at)
    }
}

impl Disk for Directory {
    fn place(&self) -> String {
        self.dir.display().to_string()
    }

    fn files(&self, folder: &str) -> io::Result<Vec<String>> {
        match self.names(folder, Path::is_file) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            names => names,
        }
    }

    fn read(&self, file: &str) -> io::Result<Option<Vec<u8>>> {
        match std::fs::read(self.dir.join(file)) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            bytes => bytes.map(Some),
        }
    }

    fn create(&self, file: &str, bytes: u64) -> io::Result<()> {
        let path = self.dir.join(file);
        let folder = path.parent().unwrap_or(&self.dir);
        create_private(folder)?;
        let filled = fill(&path, bytes, bytes > self.segment_bytes());
        if filled.is_err() {
            // Free the blocks that the partial file takes: the disk may be full. Only the first error matters
            // to the caller.
            let _ = std::fs::remove_file(&path);
        }
        filled?;
        sync_dir(folder)?;
        sync_dir(&self.dir)
    }

    fn open(&self, file: &str) -> io::Result<Box<dyn DiskFile>> {
        let mut options = File::options();
        options.write(true).create(true).truncate(false);
        Ok(Box::new(options.open(self.dir.join(file))?))
    }

    fn open_to_read(&self, file: &str) -> io::Result<Option<Box<dyn DiskReader>>> {
        match File::open(self.dir.join(file)) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            opened => Ok(Some(Box::new(opened?))),
        }
    }

    fn remove(&self, file: &str) -> io::Result<()> {
        std::fs::remove_file(self.dir.join(file))
    }

    fn databases(&self, folder: &str) -> io::Result<Vec<String>> {
        create_private(&self.dir.join(folder))?;
        sync_dir(&self.dir)?;
        self.names(folder, Path::is_dir)
    }

    fn database(&self, name: &str, create: Create, cache_bytes: u64) -> io::Result<Arc<dyn Database>> {
        let path = self.dir.join(name);
        match create {
            Create::No if !path.is_dir() => {
                let text = format!("there is no {}", path.display());
                return Err(io::Error::new(io::ErrorKind::NotFound, text));
            }
            Create::Fresh => DirBuilder::new().mode(OWNER_ONLY).create(&path)?,
            Create::IfAbsent => create_private(&path)?,
            Create::No => {}
        }
        Ok(Arc::new(Sled::open(
            path,
            sled::Config::new().cache_capacity(cache_bytes),
        )?))
    }

    fn remove_database(&self, name: &str) -> io::Result<()> {
        match std::fs::remove_dir_all(self.dir.join(name)) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
            _ => Ok(()),
        }
    }

    fn set_aside(&self, names: &[&str]) -> io::Result<()> {
        let aside = self.dir.join(ASIDE);
        create_private(&aside)?;
        for name in names {
            if self.dir.join(name).is_dir() {
                self.remove_database(&format!("{ASIDE}/{name}"))?;
            }
            match std::fs::rename(self.dir.join(name), aside.join(name)) {
                Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                moved => moved.and_then(|()| sync_dir(&self.dir))?,
            }
        }
        sync_dir(&aside)
    }

    fn space(&self) -> io::Result<Space> {
        let found = rustix::fs::statvfs(&self.dir)?;
        Ok(Space {
            free: found.f_bavail.saturating_mul(found.f_frsize),
            total: found.f_blocks.saturating_mul(found.f_frsize),
        })
    }

    fn segment_bytes(&self) -> u64 {
        JOURNAL_SEGMENT_BYTES
    }

    fn entries_bytes(&self) -> usize {
        self.entries_bytes
    }

    fn threads(&self) -> bool {
        true
    }

    fn directory(&self) -> Option<&Directory> {
        Some(self)
    }
}

/// Creates a file of zeros. For a file that is written only `once`, allocating the blocks is enough. Files
/// that are reused get real zeros, so that later syncs have no metadata to write.
fn fill(path: &Path, bytes: u64, once: bool) -> io::Result<()> {
    let mut file = File::create(path)?;
    if once {
        match rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, bytes) {
            // Without `fallocate` space cannot be reserved, so a full disk shows only when the file is
            // written.
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => file.set_len(bytes)?,
            other => other?,
        }
        return file.sync_all();
    }
    let zeros = [0; 16 << 10];
    let mut left = bytes;
    while left > 0 {
        let part = zeros.len().min(usize::try_from(left).unwrap_or(zeros.len()));
        file.write_all(&zeros[..part])?;
        left -= part as u64;
    }
    file.sync_all()
}

/// A sled database, with a second handle on its file for `fdatasync`.
struct Sled {
    db: sled::Db,
    file: File,
    path: PathBuf,
    /// The file's size at the last sync.
    synced_bytes: AtomicU64,
}

impl Sled {
    fn open(path: PathBuf, config: sled::Config) -> io::Result<Sled> {
        let config = config.path(&path).flush_every_ms(None);
        // sled panics on some damaged files. Report those as an error like any other unreadable file.
        let mut tries = 0;
        let db = loop {
            // Remove torn files only if no other process has the database open: it may be writing them at
            // this moment. In that case `open` below fails with a lock error.
            if let Some(_lock) = DirectoryLock::of_database(&path)? {
                remove_torn_index(&path)?;
            }
            let opened = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| config.open()));
            match opened {
                Ok(Ok(db)) => break db,
                // sled's threads release a database shortly after its last handle was dropped.
                Ok(Err(e)) if tries < LOCK_TRIES && e.to_string().contains("could not acquire lock") => {
                    tries += 1;
                    std::thread::sleep(LOCK_PAUSE);
                }
                Ok(Err(e)) => {
                    let in_use = matches!(DirectoryLock::of_database(&path), Ok(None));
                    let taken = || io::Error::new(io::ErrorKind::ResourceBusy, IN_USE);
                    return Err(if in_use { taken() } else { sled_error(e) });
                }
                Err(_) => {
                    return Err(io::Error::new(
                        io::ErrorKind::InvalidData,
                        "the sled file is corrupt",
                    ));
                }
            }
        };
        let file = File::options().read(true).write(true).open(path.join("db"))?;
        Ok(Sled {
            db,
            file,
            path,
            synced_bytes: AtomicU64::new(0),
        })
    }
}

impl Database for Sled {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let value = self.db.get(key).map_err(sled_error)?;
        Ok(value.map(|value| value.to_vec()))
    }

    fn put(&self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.db.insert(key, value).map(drop).map_err(sled_error)
    }

    /// sled's `flush` ends in `sync_file_range`, which doesn't make data durable: without our own `sync_data`
    /// a power loss would lose acknowledged writes. sled doesn't sync its `conf` file at all, so all files
    /// are synced here.
    fn sync(&self) -> io::Result<()> {
        self.db.flush().map_err(sled_error)?;
        self.file.sync_data()?;
        self.synced_bytes
            .store(self.file.metadata()?.len(), Ordering::Relaxed);
        for entry in std::fs::read_dir(&self.path)? {
            let path = entry?.path();
            if path.is_file() {
                File::open(path)?.sync_all()?;
            }
        }
        sync_dir(&self.path)?;
        self.path.parent().map_or(Ok(()), sync_dir)
    }

    fn is_in_place(&self) -> io::Result<bool> {
        let synced = self.synced_bytes.load(Ordering::Relaxed);
        // A write after a truncation gives the file its length back, but leaves zeros in place of its first header.
        let mut header = [0; 20];
        FileExt::read_at(&self.file, &mut header, 0)?;
        let is_whole = self.file.metadata()?.len() >= synced && (synced == 0 || header != [0; 20]);
        Ok(is_whole && leads_to(&self.path.join("db"), &self.file)?)
    }
}

fn sled_error(error: sled::Error) -> io::Error {
    match error {
        sled::Error::Io(io) => io,
        sled::Error::Corruption { .. } => io::Error::new(io::ErrorKind::InvalidData, "its files are corrupt"),
        // For a damaged header or `conf` file, since all releases use the same format of sled.
        other => io::Error::new(io::ErrorKind::InvalidData, other),
    }
}

/// Makes the names in a directory durable.
fn sync_dir(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Removes sled's index files (`snap.*`) that a full disk has truncated. sled cannot open a database with
/// such a file; without an index it scans its log instead.
fn remove_torn_index(path: &Path) -> io::Result<()> {
    /// Checksum and lengths: a complete index has at least these.
    const HEADER_BYTES: u64 = 13;
    let entries = match std::fs::read_dir(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if name.starts_with("snap.")
            && (name.ends_with(".generating") || entry.metadata()?.len() < HEADER_BYTES)
        {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}
