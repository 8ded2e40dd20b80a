//! A simulated disk: a crash loses or tears what was not synced, and every operation can be made to fail.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate::storage::{Create, Database, Disk, DiskFile, DiskReader, Space};
use rand::rngs::SmallRng;
use rand::seq::IndexedMutRandom;
use rand::{RngExt, SeedableRng};

/// So little that log entries are read back from disk all the time.
const ENTRIES_BYTES: usize = 2 << 10;
/// So small that segments are switched, reused and rewritten all the time.
const SEGMENT_BYTES: u64 = 32 << 10;
/// A crash keeps or loses a write in units of this many bytes.
const SECTOR: usize = 512;
const SNAPSHOTS: &str = "snapshots";

/// Free bytes when nothing else fills the disk.
const EMPTY: u64 = 1 << 40;

/// One node's disk. Clones share their state, which outlives the node's process.
#[derive(Clone)]
pub struct SimDisk {
    node: u64,
    state: Arc<Mutex<State>>,
}

struct State {
    files: BTreeMap<String, File>,
    /// Files removed since their folder was last synced: a crash may bring them back.
    removed: BTreeMap<String, Vec<u8>>,
    databases: BTreeMap<String, Tables>,
    /// Whether every operation fails.
    broken: bool,
    /// Faults that concern only snapshots.
    snapshots: SnapshotFaults,
    /// How many handles each open database has. A crash clears the map.
    open: BTreeMap<String, usize>,
    boots: u64,
    /// How many snapshots were begun while another one of the same group was open.
    overtaking: u64,
    /// How often the node has set damaged files aside.
    set_aside: u64,
    /// Bytes by which files may still grow. Databases are small here, so their writes take no space and fail only
    /// when nothing is free.
    free: u64,
    rng: SmallRng,
}

/// Faults that hit snapshots while everything else works.
#[derive(Debug, Clone, Copy, Default)]
pub struct SnapshotFaults {
    /// No snapshot can be written, as on a full disk.
    pub full: bool,
    /// No snapshot can be deleted.
    pub undeletable: bool,
}

#[derive(Default, Clone)]
struct File {
    synced: Vec<u8>,
    now: Vec<u8>,
    unsynced: Vec<(usize, Vec<u8>)>,
}

/// A database's contents; `synced` is `None` until its first sync.
#[derive(Default, Clone)]
struct Tables {
    synced: Option<BTreeMap<Vec<u8>, Vec<u8>>>,
    now: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl SimDisk {
    pub fn new(node: u64, seed: u64) -> SimDisk {
        let state = State {
            files: BTreeMap::new(),
            removed: BTreeMap::new(),
            databases: BTreeMap::new(),
            broken: false,
            snapshots: SnapshotFaults::default(),
            open: BTreeMap::new(),
            boots: 0,
            overtaking: 0,
            set_aside: 0,
            free: EMPTY,
            rng: SmallRng::seed_from_u64(seed),
        };
        SimDisk {
            node,
            state: Arc::new(Mutex::new(state)),
        }
    }

    /// Makes every operation fail (`true`) or work again (`false`).
    pub fn set_broken(&self, broken: bool) {
        self.state.lock().broken = broken;
    }

    /// Leaves `left` bytes free, as if other programs had filled the disk. `None` frees all of it again.
    pub fn fill(&self, left: Option<u64>) {
        self.state.lock().free = left.unwrap_or(EMPTY);
    }

    pub fn set_snapshot_faults(&self, faults: SnapshotFaults) {
        self.state.lock().snapshots = faults;
    }

    /// Another disk with only a copy of the database `name`. Looking into that one changes nothing here.
    pub fn copy_of(&self, name: &str) -> SimDisk {
        let copy = SimDisk::new(self.node, 0);
        let tables = self.state.lock().databases.get(name).cloned();
        if let Some(tables) = tables {
            copy.state.lock().databases.insert(name.to_owned(), tables);
        }
        copy
    }

    /// Empties the disk, as if the machine had got another one. Nothing may run there.
    pub fn replace(&self) {
        let state = &mut *self.state.lock();
        state.files.clear();
        state.removed.clear();
        state.databases.clear();
        state.open.clear();
        state.boots += 1;
    }

    /// Gives this disk what the other would have after a crash at this moment. Nothing may run on this one.
    pub fn copy_from(&self, other: &SimDisk) {
        {
            let (mine, theirs) = (&mut *self.state.lock(), other.state.lock());
            mine.files.clone_from(&theirs.files);
            mine.databases.clone_from(&theirs.databases);
        }
        self.crash();
    }

    /// Swaps the contents of two disks. Nothing may run on either.
    pub fn swap(&self, other: &SimDisk) {
        let (mine, theirs) = (&mut *self.state.lock(), &mut *other.state.lock());
        std::mem::swap(&mut mine.files, &mut theirs.files);
        std::mem::swap(&mut mine.databases, &mut theirs.databases);
    }

    /// Flips a bit in a byte other than 0, in a file or database of a folder. The disk must have crashed.
    pub fn flip_a_bit(&self, folder: &str) {
        let State {
            files,
            databases,
            rng,
            ..
        } = &mut *self.state.lock();
        let files_there = files
            .iter_mut()
            .filter(|(name, _)| within(name, folder).is_some());
        let databases_there = databases
            .iter_mut()
            .filter(|(name, _)| within(name, folder).is_some());
        let values = databases_there.flat_map(|(_, tables)| tables.now.values_mut());
        let all = files_there.map(|(_, file)| &mut file.now).chain(values);
        let mut bytes: Vec<&mut u8> = all.flatten().filter(|byte| **byte != 0).collect();
        if let Some(byte) = bytes.choose_mut(rng) {
            **byte ^= 1 << rng.random_range(0..8);
        }
        for file in files.values_mut() {
            file.synced.clone_from(&file.now);
        }
        for tables in databases.values_mut() {
            tables.synced = Some(tables.now.clone());
        }
    }

    pub fn times_set_aside(&self) -> u64 {
        self.state.lock().set_aside
    }

    /// How many snapshots there are, finished or not.
    pub fn snapshots(&self) -> usize {
        let state = self.state.lock();
        let names = state.databases.keys();
        names.filter(|name| within(name, SNAPSHOTS).is_some()).count()
    }

    /// How many snapshots were begun while another one of the same group was being read or received.
    pub fn overtaking(&self) -> u64 {
        self.state.lock().overtaking
    }

    /// Power loss: any subset of the unsynced sectors may have reached the disk, so writes can be torn and out of order.
    pub fn crash(&self) {
        let state = &mut *self.state.lock();
        let kept = [0.0, 0.5, 0.9][state.rng.random_range(0..3)];
        for file in state.files.values_mut() {
            for (at, bytes) in std::mem::take(&mut file.unsynced) {
                for (n, sector) in bytes.chunks(SECTOR).enumerate() {
                    if state.rng.random_bool(kept) {
                        put(&mut file.synced, at + n * SECTOR, sector);
                    }
                }
            }
            file.now.clone_from(&file.synced);
        }
        for (name, bytes) in std::mem::take(&mut state.removed) {
            if state.rng.random_bool(kept) {
                let file = File {
                    now: bytes.clone(),
                    synced: bytes,
                    unsynced: Vec::new(),
                };
                state.files.entry(name).or_insert(file);
            }
        }
        state
            .databases
            .retain(|_, tables| tables.synced.is_some() || state.rng.random_bool(kept));
        for tables in state.databases.values_mut() {
            tables.now = tables.synced.clone().unwrap_or_default();
        }
        state.broken = false;
        state.open.clear();
        state.boots += 1;
    }

    fn lock(&self) -> io::Result<parking_lot::MutexGuard<'_, State>> {
        let state = self.state.lock();
        if state.broken {
            return Err(io::Error::other("the simulated disk fails"));
        }
        Ok(state)
    }
}

impl State {
    /// Takes the space for a file that grows by `bytes`.
    fn take(&mut self, bytes: usize) -> io::Result<()> {
        let left = self.free.checked_sub(bytes as u64);
        self.free = left.ok_or(io::ErrorKind::StorageFull)?;
        Ok(())
    }
}

fn put(bytes: &mut Vec<u8>, at: usize, part: &[u8]) {
    if bytes.len() < at + part.len() {
        bytes.resize(at + part.len(), 0);
    }
    bytes[at..at + part.len()].copy_from_slice(part);
}

/// Fails if `name` is a snapshot and the disk has no room for it.
fn check_room(state: &State, name: &str) -> io::Result<()> {
    if (state.snapshots.full || state.free == 0) && within(name, SNAPSHOTS).is_some() {
        return Err(io::ErrorKind::StorageFull.into());
    }
    Ok(())
}

fn within<'a>(name: &'a str, folder: &str) -> Option<&'a str> {
    name.strip_prefix(folder)?.strip_prefix('/')
}

struct Open {
    disk: SimDisk,
    name: String,
}

/// An open database. Like sled, it may write files into its folder at any time, so the folder can't be deleted meanwhile.
struct OpenDatabase {
    disk: SimDisk,
    name: String,
    boot: u64,
}

impl Drop for OpenDatabase {
    fn drop(&mut self) {
        let mut state = self.disk.state.lock();
        if state.boots != self.boot {
            return;
        }
        if let Some(handles) = state.open.get_mut(&self.name) {
            *handles -= 1;
        }
        state.open.retain(|_, handles| *handles > 0);
    }
}

impl DiskFile for Open {
    fn write_at(&mut self, bytes: &[u8], at: u64) -> io::Result<()> {
        let mut state = self.disk.lock()?;
        let at = usize::try_from(at).map_err(io::Error::other)?;
        let now = state.files.get(&self.name).map_or(0, |file| file.now.len());
        state.take((at + bytes.len()).saturating_sub(now))?;
        let file = state.files.entry(self.name.clone()).or_default();
        put(&mut file.now, at, bytes);
        file.unsynced.push((at, bytes.to_vec()));
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = self.disk.lock()?;
        let file = state.files.entry(self.name.clone()).or_default();
        for (at, bytes) in std::mem::take(&mut file.unsynced) {
            put(&mut file.synced, at, &bytes);
        }
        Ok(())
    }
}

impl DiskReader for Open {
    fn read_at(&self, buffer: &mut [u8], at: u64) -> io::Result<()> {
        let state = self.disk.lock()?;
        let at = usize::try_from(at).map_err(io::Error::other)?;
        let file = state.files.get(&self.name).ok_or(io::ErrorKind::NotFound)?;
        let found = file.now.get(at..at + buffer.len());
        buffer.copy_from_slice(found.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }
}

impl Database for OpenDatabase {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let state = self.disk.lock()?;
        let tables = state.databases.get(&self.name);
        Ok(tables.and_then(|tables| tables.now.get(key).cloned()))
    }

    fn put(&self, key: &[u8], value: &[u8]) -> io::Result<()> {
        let mut state = self.disk.lock()?;
        check_room(&state, &self.name)?;
        let tables = state.databases.entry(self.name.clone()).or_default();
        tables.now.insert(key.to_vec(), value.to_vec());
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = self.disk.lock()?;
        check_room(&state, &self.name)?;
        if let Some(tables) = state.databases.get_mut(&self.name) {
            tables.synced = Some(tables.now.clone());
        }
        Ok(())
    }
}

impl Disk for SimDisk {
    fn place(&self) -> String {
        format!("disk-{}", self.node)
    }

    fn files(&self, folder: &str) -> io::Result<Vec<String>> {
        let state = self.lock()?;
        let names = state.files.keys().filter_map(|name| within(name, folder));
        Ok(names.map(str::to_owned).collect())
    }

    fn read(&self, file: &str) -> io::Result<Option<Vec<u8>>> {
        Ok(self.lock()?.files.get(file).map(|file| file.now.clone()))
    }

    fn create(&self, file: &str, bytes: u64) -> io::Result<()> {
        let mut state = self.lock()?;
        let bytes = usize::try_from(bytes).map_err(io::Error::other)?;
        state.take(bytes)?;
        let zeros = vec![0; bytes];
        let made = File {
            synced: zeros.clone(),
            now: zeros,
            unsynced: Vec::new(),
        };
        state.files.insert(file.to_owned(), made);
        // This syncs the folder, so earlier removals are durable.
        state.removed.clear();
        Ok(())
    }

    fn open(&self, file: &str) -> io::Result<Box<dyn DiskFile>> {
        self.lock()?.files.entry(file.to_owned()).or_default();
        Ok(Box::new(Open {
            disk: self.clone(),
            name: file.to_owned(),
        }))
    }

    fn open_to_read(&self, file: &str) -> io::Result<Option<Box<dyn DiskReader>>> {
        let there = self.lock()?.files.contains_key(file);
        let open = || Open {
            disk: self.clone(),
            name: file.to_owned(),
        };
        Ok(there.then(|| Box::new(open()) as Box<dyn DiskReader>))
    }

    fn remove(&self, file: &str) -> io::Result<()> {
        let mut state = self.lock()?;
        let gone = state.files.remove(file).ok_or(io::ErrorKind::NotFound)?;
        state.free += gone.now.len() as u64;
        state.removed.insert(file.to_owned(), gone.synced);
        Ok(())
    }

    fn databases(&self, folder: &str) -> io::Result<Vec<String>> {
        let state = self.lock()?;
        let names = state.databases.keys().filter_map(|name| within(name, folder));
        Ok(names.map(str::to_owned).collect())
    }

    fn database(&self, name: &str, create: Create, _: u64) -> io::Result<Arc<dyn Database>> {
        let mut state = self.lock()?;
        match (state.databases.contains_key(name), create) {
            (false, Create::No) => return Err(io::ErrorKind::NotFound.into()),
            (true, Create::Fresh) => return Err(io::ErrorKind::AlreadyExists.into()),
            (false, _) => {
                check_room(&state, name)?;
                let group = name.split('-').next();
                let overtakes = state.open.keys().any(|open| open.split('-').next() == group);
                state.overtaking += u64::from(overtakes);
                state.databases.insert(name.to_owned(), Tables::default());
            }
            (true, _) => {}
        }
        *state.open.entry(name.to_owned()).or_default() += 1;
        Ok(Arc::new(OpenDatabase {
            disk: self.clone(),
            name: name.to_owned(),
            boot: state.boots,
        }))
    }

    fn remove_database(&self, name: &str) -> io::Result<()> {
        let mut state = self.lock()?;
        let undeletable = state.snapshots.undeletable && within(name, SNAPSHOTS).is_some();
        if undeletable || state.open.contains_key(name) {
            // A folder that can't be removed may have lost some of its files.
            if let Some(tables) = state.databases.get_mut(name) {
                tables.now.pop_first();
            }
            return Err(io::ErrorKind::DirectoryNotEmpty.into());
        }
        state.databases.remove(name);
        Ok(())
    }

    fn set_aside(&self, names: &[&str]) -> io::Result<()> {
        let mut state = self.lock()?;
        let stays = |path: &String| {
            names
                .iter()
                .all(|name| path != name && within(path, name).is_none())
        };
        state.files.retain(|path, _| stays(path));
        state.removed.retain(|path, _| stays(path));
        state.databases.retain(|path, _| stays(path));
        state.set_aside += 1;
        Ok(())
    }

    fn space(&self) -> io::Result<Space> {
        let free = self.lock()?.free;
        Ok(Space { free, total: EMPTY })
    }

    fn segment_bytes(&self) -> u64 {
        SEGMENT_BYTES
    }

    fn entries_bytes(&self) -> usize {
        ENTRIES_BYTES
    }

    fn threads(&self) -> bool {
        false
    }
}
