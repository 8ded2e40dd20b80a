//! Tracks which snapshots are being read, and deletes old ones.
//!
//! Failing to delete an old snapshot is not an error for any caller: it is logged and tried again. A snapshot
//! that is being read is kept until its last [`SnapshotPin`] is dropped, because sled writes into the directory of
//! an open database.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::disk::{Create, Database, Disk};

pub(super) const FOLDER: &str = "snapshots";
const CACHE_BYTES: u64 = 16 << 20;
/// Number of failed deletions of one snapshot after which a warning is logged. The first may only mean that
/// sled's threads have not closed the database yet.
const FAILURES_TOLD: u32 = 2;

pub(super) fn path(name: &str) -> String {
    format!("{FOLDER}/{name}")
}

/// The folder of snapshots on a node's disk.
pub(super) struct Shelf {
    pub disk: Arc<dyn Disk>,
    state: Mutex<State>,
    /// Held while deleting, so that only one thread does it.
    deleting: Mutex<()>,
}

#[derive(Default)]
struct State {
    claims: HashMap<String, Weak<PinnedSnapshot>>,
    /// Discarded snapshots, with the number of failed deletions.
    old: BTreeMap<String, u32>,
    /// What is known of the finished snapshots that aren't discarded.
    conditions: BTreeMap<String, Condition>,
}

/// What a snapshot was like when it was last written or verified.
#[derive(Debug, Clone, Default)]
pub(super) struct Condition {
    /// The size of its file.
    pub bytes: u64,
    /// Why it couldn't be read.
    pub damage: Option<String>,
}

/// Shared by all claims on one snapshot.
struct PinnedSnapshot {
    shelf: Arc<Shelf>,
    name: String,
    /// Opened by the first reader and shared, because sled can open a database only once at a time.
    db: Mutex<Option<Arc<dyn Database>>>,
}

impl Drop for PinnedSnapshot {
    fn drop(&mut self) {
        if let Some(db) = self.db.get_mut().take() {
            self.shelf.close(db);
        }
    }
}

/// Keeps a snapshot from being deleted while it is held. Clones share the pin.
#[derive(Clone)]
pub struct SnapshotPin(Arc<PinnedSnapshot>);

impl SnapshotPin {
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.name
    }

    pub(super) fn is_on(&self, shelf: &Arc<Shelf>) -> bool {
        Arc::ptr_eq(&self.0.shelf, shelf)
    }

    pub(super) fn note_damage(&self, damage: Option<String>) {
        if let Some(condition) = self.0.shelf.state.lock().conditions.get_mut(&self.0.name) {
            condition.damage = damage;
        }
    }

    pub(super) fn place(&self) -> String {
        format!("{}/{}", self.0.shelf.disk.place(), path(&self.0.name))
    }

    pub(super) fn database(&self) -> io::Result<Arc<dyn Database>> {
        let mut db = self.0.db.lock();
        if let Some(db) = &*db {
            return Ok(Arc::clone(db));
        }
        let disk = &self.0.shelf.disk;
        let opened = disk.database(&path(&self.0.name), Create::No, CACHE_BYTES)?;
        Ok(Arc::clone(db.insert(opened)))
    }
}

impl Shelf {
    pub(crate) fn new(disk: Arc<dyn Disk>) -> Shelf {
        Shelf {
            disk,
            state: Mutex::default(),
            deleting: Mutex::default(),
        }
    }

    pub(crate) fn create(&self, name: &str) -> io::Result<Arc<dyn Database>> {
        self.disk.database(&path(name), Create::Fresh, CACHE_BYTES)
    }

    /// Drops the last handle of a database. That writes to the disk, so a task leaves it to a blocking thread.
    pub(crate) fn close(&self, db: Arc<dyn Database>) {
        if self.disk.threads()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            // tokio panics if it can't start a thread. The work stays queued for the next one.
            let close = AssertUnwindSafe(|| drop(runtime.spawn_blocking(move || drop(db))));
            if catch_unwind(close).is_err() {
                tracing::debug!("a snapshot stays open until a thread can be started");
            }
        }
    }

    pub(crate) fn claim(self: &Arc<Self>, name: &str) -> SnapshotPin {
        let mut state = self.state.lock();
        state.claims.retain(|_, claimed| claimed.strong_count() > 0);
        if let Some(claimed) = state.claims.get(name).and_then(Weak::upgrade) {
            return SnapshotPin(claimed);
        }
        let claimed = Arc::new(PinnedSnapshot {
            shelf: Arc::clone(self),
            name: name.to_owned(),
            db: Mutex::default(),
        });
        state.claims.insert(name.to_owned(), Arc::downgrade(&claimed));
        SnapshotPin(claimed)
    }

    /// Marks a snapshot for deletion by [`Shelf::tidy`], as soon as nobody has a claim on it.
    pub(crate) fn discard(&self, name: &str) {
        let mut state = self.state.lock();
        state.old.entry(name.to_owned()).or_default();
        state.conditions.remove(name);
    }

    /// Notes the size of a complete snapshot, by which a truncation shows without reading it.
    pub(crate) fn note_size(&self, name: &str) -> io::Result<()> {
        let Some(directory) = self.disk.directory() else {
            return Ok(());
        };
        let bytes = directory.database_size(&path(name))?.unwrap_or(0);
        let mut state = self.state.lock();
        if !state.old.contains_key(name) {
            state.conditions.entry(name.to_owned()).or_default().bytes = bytes;
        }
        Ok(())
    }

    pub(crate) fn condition(&self, name: &str) -> Condition {
        self.state
            .lock()
            .conditions
            .get(name)
            .cloned()
            .unwrap_or_default()
    }

    /// Deletes discarded snapshots that nobody has a claim on. If that fails, the next call tries again.
    pub(crate) fn tidy(&self) {
        let Some(_one_at_a_time) = self.deleting.try_lock() else {
            return;
        };
        let unread: Vec<String> = {
            let state = self.state.lock();
            let is_read = |name: &String| {
                state
                    .claims
                    .get(name)
                    .is_some_and(|claimed| claimed.strong_count() > 0)
            };
            state.old.keys().filter(|name| !is_read(name)).cloned().collect()
        };
        for name in unread {
            match self.disk.remove_database(&path(&name)) {
                Ok(()) => drop(self.state.lock().old.remove(&name)),
                Err(e) => self.note_failure(&name, &e),
            }
        }
    }

    fn note_failure(&self, name: &str, error: &io::Error) {
        let mut state = self.state.lock();
        let Some(failures) = state.old.get_mut(name) else {
            return;
        };
        *failures = failures.saturating_add(1);
        if *failures == FAILURES_TOLD {
            let place = format!("{}/{}", self.disk.place(), path(name));
            tracing::warn!(
                "the old snapshot {place} cannot be deleted and takes up disk space: {error}. The node keeps trying"
            );
        }
    }
}
