//! In-memory view of the groups' logs, as Raft reads them. The newest entries are held in memory; of older
//! ones only their place on disk.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::Record;
use super::slot::{JournalOffset, Slot, Stored};
use quorate_base::{Mutant, mutant};

/// One group's log, including records that are not durable yet.
#[derive(Debug, Clone, Default)]
pub struct GroupLog {
    /// Index of the first entry; meaningless for an empty log.
    pub first: u64,
    slots: VecDeque<Slot>,
    /// Size of all entries.
    pub bytes: usize,
    /// Size of the entries in memory.
    resident: usize,
    /// All slots before this position are on disk only.
    evicted: usize,
    /// Index and encoded log id of the last purged entry.
    pub purged: Option<(u64, Bytes)>,
    pub vote: Option<Bytes>,
    pub committed: Option<Bytes>,
    /// Directory name and metadata of the current snapshot.
    pub snapshot: Option<(String, Bytes)>,
    /// The id of the last entry that an earlier replica had when it was removed from this node, until this one
    /// has that much log.
    pub had: Option<Bytes>,
}

/// A range of consecutive entries, with their places as they were when it was taken. [`super::Journal::read`]
/// returns the bytes.
#[derive(Debug)]
pub struct Stretch {
    pub(super) first: u64,
    pub(super) slots: Vec<Slot>,
}

impl GroupLog {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// Index after the last entry.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.first + self.slots.len() as u64
    }

    /// Size of the entry at `index`; `None` if there is no such entry.
    #[must_use]
    pub fn size(&self, index: u64) -> Option<usize> {
        self.slots.get(self.place_of(index)?).map(Slot::len)
    }

    /// The existing entries from `start` to before `end`; `None` if any of them is not in memory.
    #[must_use]
    pub fn in_memory(&self, start: u64, end: u64) -> Option<impl Iterator<Item = &Bytes>> {
        let entries = || self.slots(start, end).map(Slot::in_memory);
        let all = entries().all(|entry| entry.is_some());
        all.then(|| entries().flatten())
    }

    /// The existing entries from `start` to before `end`, in memory or on disk.
    #[must_use]
    pub fn stretch(&self, start: u64, end: u64) -> Stretch {
        Stretch {
            first: start.max(self.first),
            slots: self.slots(start, end).cloned().collect(),
        }
    }

    fn slots(&self, start: u64, end: u64) -> impl Iterator<Item = &Slot> {
        let end = end.min(self.end());
        let start = start.clamp(self.first, end.max(self.first));
        let range = (start - self.first) as usize..(end.max(start) - self.first) as usize;
        self.slots.range(range)
    }

    fn place_of(&self, index: u64) -> Option<usize> {
        usize::try_from(index.checked_sub(self.first)?).ok()
    }

    pub(super) fn slot(&self, index: u64) -> Option<&Slot> {
        self.slots.get(self.place_of(index)?)
    }

    /// Applies a record.
    pub fn take(&mut self, record: Record) {
        match record {
            Record::Append { first, entries, .. } => self.append(first, entries),
            Record::Truncate { from, .. } => self.truncate(from),
            Record::Purge { upto, id, .. } => {
                while self.first <= upto && !self.slots.is_empty() {
                    if let Some(slot) = self.slots.pop_front() {
                        self.forget(&slot);
                    }
                    self.evicted = self.evicted.saturating_sub(1);
                    self.first += 1;
                }
                // A log of small entries has megabytes of slots before each snapshot.
                if self.slots.len() < self.slots.capacity() / 4 {
                    self.slots.shrink_to(2 * self.slots.len());
                }
                self.purged = Some((upto, id));
            }
            Record::Vote { vote, .. } => self.vote = Some(vote),
            Record::Committed { id, .. } => self.committed = Some(id),
            Record::Snapshot { name, meta, .. } => self.snapshot = Some((name, meta)),
            Record::Remove { .. } => {
                let vote = self.vote.take();
                *self = GroupLog {
                    vote: vote.filter(|_| !mutant::is(Mutant::VoteForgottenOnRemoval)),
                    ..GroupLog::default()
                };
            }
            Record::Had { id, .. } => self.had = id,
            // Copies change only where entries are on disk.
            Record::Keep { .. } => {}
        }
    }

    /// True if entries from index `first` would leave no gap. An empty log that was never purged may start at
    /// any index.
    #[must_use]
    pub fn continues(&self, first: u64) -> bool {
        let purged = self.purged.as_ref().map(|(upto, _)| upto + 1);
        let end = (!self.slots.is_empty()).then(|| self.end());
        purged.max(end).is_none_or(|next| first <= next)
    }

    fn append(&mut self, first: u64, entries: Vec<Bytes>) {
        self.truncate(first);
        if self.slots.is_empty() {
            self.first = first;
        }
        for bytes in entries {
            self.push(Slot::InMemory { bytes, place: None });
        }
    }

    /// Adds a slot at the end.
    pub(super) fn push(&mut self, slot: Slot) {
        self.bytes += slot.len();
        self.resident += slot.resident();
        self.slots.push_back(slot);
    }

    fn truncate(&mut self, from: u64) {
        while self.end() > from {
            match self.slots.pop_back() {
                Some(slot) => self.forget(&slot),
                None => break,
            }
        }
        self.evicted = self.evicted.min(self.slots.len());
    }

    fn forget(&mut self, slot: &Slot) {
        self.bytes -= slot.len();
        self.resident -= slot.resident();
    }

    /// Stores the place on disk of an entry that is now durable, unless another entry has replaced it.
    fn place(&mut self, placed: &Placed) {
        let at = self.place_of(placed.index);
        if let Some(Slot::InMemory { bytes, place }) = at.and_then(|at| self.slots.get_mut(at))
            && bytes.as_ptr_range() == placed.bytes.as_ptr_range()
        {
            *place = Some(placed.place);
        }
    }

    /// Moves the oldest durable entries out of memory, into `evicted`, until at most `most` bytes are left.
    /// Keeps the newest entry, which still has to be sent and applied.
    fn evict(&mut self, most: usize, evicted: &mut Vec<Bytes>) {
        while self.resident > most && self.evicted + 1 < self.slots.len() {
            let slot = &mut self.slots[self.evicted];
            if let Slot::InMemory { .. } = slot {
                let Some(bytes) = slot.evict() else { return };
                self.resident -= bytes.len();
                evicted.push(bytes);
            }
            self.evicted += 1;
        }
    }

    /// Puts an entry back into memory whose place on disk is about to be reused.
    fn bring_back(&mut self, index: u64, bytes: Bytes) {
        let Some(at) = self.place_of(index) else { return };
        if let Some(slot) = self.slots.get_mut(at) {
            self.resident += bytes.len() - slot.resident();
            *slot = Slot::InMemory { bytes, place: None };
            self.evicted = self.evicted.min(at);
        }
    }
}

/// An entry of a written frame, with its place.
#[derive(Debug)]
pub(super) struct Placed {
    pub group: u32,
    pub index: u64,
    pub bytes: Bytes,
    pub place: JournalOffset,
}

/// The logs of all groups.
#[derive(Debug, Default)]
pub(super) struct Logs {
    groups: BTreeMap<u32, GroupLog>,
    /// Size of all entries in memory.
    resident: usize,
}

impl Logs {
    pub(crate) fn new(groups: BTreeMap<u32, GroupLog>) -> Logs {
        let resident = groups.values().map(|log| log.resident).sum();
        Logs { groups, resident }
    }

    pub(crate) fn get(&self, group: u32) -> Option<&GroupLog> {
        self.groups.get(&group)
    }

    /// A group's log; created empty if it doesn't exist.
    pub(crate) fn of(&mut self, group: u32) -> &GroupLog {
        self.groups.entry(group).or_default()
    }

    pub(crate) fn numbers(&self) -> impl Iterator<Item = u32> {
        self.groups.keys().copied()
    }

    /// Size of all entries.
    pub(crate) fn bytes(&self) -> usize {
        self.groups.values().map(|log| log.bytes).sum()
    }

    /// Size of all entries in memory.
    pub(crate) fn resident(&self) -> usize {
        self.resident
    }

    fn change<T>(&mut self, group: u32, change: impl FnOnce(&mut GroupLog) -> T) -> T {
        let log = self.groups.entry(group).or_default();
        let before = log.resident;
        let result = change(log);
        self.resident = self.resident - before + log.resident;
        result
    }

    /// Moves all durable entries of a group out of memory, except the newest. Returns their bytes, as [`Self::mark_durable`] does.
    pub(crate) fn release(&mut self, group: u32) -> Vec<Bytes> {
        let mut evicted = Vec::new();
        self.change(group, |log| log.evict(0, &mut evicted));
        evicted
    }

    /// Applies a record to its group's log.
    pub(crate) fn take(&mut self, record: Record) {
        self.change(record.group(), |log| log.take(record));
    }

    /// Returns an entry's bytes so that they can be written again; uses `read` if they are on disk only. The
    /// entry stays in memory until its new place is known. `None` if there is no such entry.
    ///
    /// # Errors
    /// Those of `read`.
    pub(crate) fn recall<E>(
        &mut self,
        group: u32,
        index: u64,
        read: impl FnOnce(Stored) -> Result<Bytes, E>,
    ) -> Result<Option<Bytes>, E> {
        let bytes = match self.get(group).and_then(|log| log.slot(index)) {
            None => return Ok(None),
            // Copy the bytes: `GroupLog::place` compares addresses, so a late report of the old place will
            // not match the copy.
            Some(Slot::InMemory { bytes, .. }) => Bytes::copy_from_slice(bytes),
            Some(&Slot::OnDisk(stored)) => read(stored)?,
        };
        self.change(group, |log| log.bring_back(index, bytes.clone()));
        Ok(Some(bytes))
    }

    /// Stores the places of entries that are now durable. If more than `most` bytes are in memory, moves the
    /// oldest entries of the largest logs out. Returns their bytes, so that the caller can free them after it
    /// has released the lock.
    pub(crate) fn mark_durable(&mut self, placed: impl Iterator<Item = Placed>, most: usize) -> Vec<Bytes> {
        for placed in placed {
            if let Some(log) = self.groups.get_mut(&placed.group) {
                log.place(&placed);
            }
        }
        let mut evicted = Vec::new();
        if self.resident > most {
            // Go slightly below the limit, so that not every frame has to evict. Only slightly, since writers
            // wait for this lock.
            let target = most - most / 64;
            let mut largest: Vec<(usize, u32)> = self
                .groups
                .iter()
                .map(|(&group, log)| (log.resident, group))
                .collect();
            largest.sort_unstable_by(|a, b| b.cmp(a));
            for (resident, group) in largest {
                let surplus = self.resident.saturating_sub(target);
                self.change(group, |log| {
                    log.evict(resident.saturating_sub(surplus), &mut evicted);
                });
            }
        }
        evicted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn placed(index: u64, bytes: &Bytes, segment: u32) -> Placed {
        Placed {
            group: 1,
            index,
            bytes: bytes.clone(),
            place: JournalOffset { segment, at: 28 },
        }
    }

    /// The segment with the old place is about to be reused, and the old place may even be reported late.
    #[test]
    fn a_rewritten_entry_stays_in_memory_until_its_new_place_is_known() {
        let entries = [Bytes::from_static(b"one"), Bytes::from_static(b"two")];
        let mut logs = Logs::default();
        logs.take(Record::Append {
            group: 1,
            first: 1,
            entries: entries.to_vec(),
        });
        let none = |_| Err("in memory");
        let again = logs.recall(1, 1, none).expect("in memory").expect("there");
        assert_eq!(again, entries[0]);
        assert!(
            logs.mark_durable(std::iter::once(placed(1, &entries[0], 1)), 0)
                .is_empty()
        );
        assert_eq!(
            logs.mark_durable(std::iter::once(placed(1, &again, 2)), 0).len(),
            1
        );
        let slot = logs.get(1).and_then(|log| log.slot(1)).expect("there");
        assert!(
            matches!(slot, Slot::OnDisk(stored) if stored.place.segment == 2),
            "{slot:?}"
        );
        let read = |stored: Stored| {
            (stored.place.segment == 2)
                .then(|| entries[0].clone())
                .ok_or("elsewhere")
        };
        assert_eq!(logs.recall(1, 1, read), Ok(Some(entries[0].clone())));
        assert_eq!((logs.resident, logs.bytes()), (6, 6));
        assert_eq!(logs.recall(1, 3, none), Ok(None));
    }

    #[test]
    fn a_purged_log_gives_back_the_memory_of_its_slots() {
        let mut log = GroupLog::default();
        log.append(1, vec![Bytes::new(); 10_000]);
        log.take(Record::Purge {
            group: 1,
            upto: 9990,
            id: Bytes::new(),
        });
        assert!(log.slots.len() == 10 && log.slots.capacity() < 100);
    }
}
