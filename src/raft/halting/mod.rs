//! The way out when a log entry kills the replicas that apply it (promise P20).
//!
//! ```text
//!  dies on an entry ─▶ restarts, and notes each entry before it applies it ─▶ two deaths noted on one entry ─▶ halted: starts without the replica
//!                                          ▲                                                                     │
//!                                          └──────────── an operator retries the entry, or all nodes skip it ◀───┘
//! ```
//!
//! Each entry with requests passes its replica's [`Gate`]. The log store replaces a skipped entry by withdrawals of its requests
//! (`substitute.rs`), so replicas that are added later never see it. No request of an entry that nobody has applied was answered, so
//! skipping it is like losing those requests on their way, and then withdrawing them.

mod agreement;
mod contents;
mod gate;
mod substitute;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;

pub use agreement::{Progress, Promise, Ruling, Stance, Standing, Step, rule};
pub use contents::{Contents, contents};
pub use gate::{Gate, HaltReason};
pub use quorate_storage::EntryId;
pub(crate) use substitute::substitute;

use self::gate::Common;
use crate::LogId;
use quorate_base::{GroupId, codec};
use quorate_storage::{ProgressFile, Store};

/// Name of the store's record with all [`Promises`].
const RECORD: &str = "skips";

type Promises = BTreeMap<u32, BTreeMap<EntryId, Promise>>;

pub(crate) fn entry_id(id: LogId) -> EntryId {
    EntryId {
        index: id.index,
        term: id.leader_id.term,
    }
}

/// The gates of all groups on a node, also of those without a replica there.
pub struct Gates {
    store: Store,
    common: Arc<Common>,
    by_group: Mutex<BTreeMap<u32, Arc<Gate>>>,
    /// Locked for the whole of a step.
    promises: Mutex<Promises>,
}

impl Gates {
    /// Reads the promises, and counts a death on each entry that the last process has not finished.
    pub fn open(store: &Store) -> io::Result<Gates> {
        let (file, notes) = ProgressFile::open(store)?;
        let record = store.record(RECORD)?;
        let promises = record.map(|record| codec::decode_whole::<Promises>(&record));
        let promises = promises
            .transpose()
            .map_err(io::Error::other)?
            .unwrap_or_default();
        let gates = Gates {
            store: store.clone(),
            common: Arc::new(Common::new(file)),
            by_group: Mutex::default(),
            promises: Mutex::new(promises.clone()),
        };
        for (group, note) in notes {
            gates.numbered(group).inherit(note);
        }
        for (group, of_group) in promises {
            for (entry, promise) in of_group {
                gates.numbered(group).bind(entry, promise);
            }
        }
        Ok(gates)
    }

    #[must_use]
    pub fn of(&self, group: GroupId) -> Arc<Gate> {
        self.numbered(group.number())
    }

    fn numbered(&self, group: u32) -> Arc<Gate> {
        let new = || Arc::new(Gate::new(group, Arc::clone(&self.common)));
        Arc::clone(self.by_group.lock().entry(group).or_insert_with(new))
    }

    /// Takes a step of the agreement, and waits for the disk. Returns false if another driver has overtaken the one that asks.
    pub fn take(&self, group: GroupId, entry: EntryId, step: Step) -> io::Result<bool> {
        let mut promises = self.promises.lock();
        let mut changed = promises.clone();
        let promise = changed
            .entry(group.number())
            .or_default()
            .entry(entry)
            .or_default();
        let Some(next) = promise.after(step) else {
            return Ok(false);
        };
        *promise = next;
        self.store
            .keep(RECORD, &codec::encode(&changed).map_err(io::Error::other)?)?;
        *promises = changed;
        self.of(group).bind(entry, next);
        Ok(true)
    }

    /// The gates whose replicas have got further than their notes say.
    #[must_use]
    pub fn unsaved(&self) -> Vec<Arc<Gate>> {
        self.by_group
            .lock()
            .values()
            .filter(|gate| gate.is_unsaved())
            .cloned()
            .collect()
    }
}
