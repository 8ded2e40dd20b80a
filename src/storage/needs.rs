//! Tracks which journal segments each group still needs, and selects the records to write again so that the
//! oldest segments can be reused.

use std::collections::BTreeMap;
use std::io;
use std::ops::RangeInclusive;

use bytes::Bytes;

use super::mirror::Logs;
use super::slot::{JournalOffset, Slot, Stored};
use super::{GroupLog, Record};
use quorate_base::bounds::JOURNAL_FRAME_BYTES;

/// Entries that were read from disk, by their place.
type ReadBack = BTreeMap<JournalOffset, Bytes>;

/// For each group, the segments with its live entries and newest metadata. A segment is identified by the
/// number of its first frame.
#[derive(Debug, Default)]
pub(super) struct Needs {
    groups: BTreeMap<u32, GroupNeeds>,
}

#[derive(Debug, Default)]
struct GroupNeeds {
    /// The group's live entries as ranges within one segment: first index → (last index, segment).
    pieces: BTreeMap<u64, (u64, u64)>,
    vote: Option<u64>,
    purge: Option<u64>,
    committed: Option<u64>,
    snapshot: Option<u64>,
    had: Option<u64>,
}

impl GroupNeeds {
    fn metadata(&self) -> Option<u64> {
        let all = [self.vote, self.purge, self.committed, self.snapshot, self.had];
        all.into_iter().flatten().min()
    }

    fn oldest(&self) -> Option<u64> {
        let entries = self.pieces.values().map(|&(_, segment)| segment).min();
        [entries, self.metadata()].into_iter().flatten().min()
    }

    /// Splits the range that contains `index`, so that one begins there.
    fn cut(&mut self, index: u64) {
        if let Some((&first, piece)) = self.pieces.range_mut(..index).next_back()
            && piece.0 >= index
        {
            let (last, segment) = *piece;
            *piece = (index - 1, segment);
            quorate_base::test_assert!(first < index);
            self.pieces.insert(index, (last, segment));
        }
    }

    /// Notes that `count` entries from index `first` are now in `segment`.
    fn put(&mut self, segment: u64, first: u64, count: usize) {
        if count == 0 {
            return;
        }
        let last = first + count as u64 - 1;
        self.cut(first);
        self.cut(last + 1);
        self.pieces.retain(|&at, _| at < first || at > last);
        match self.pieces.range_mut(..first).next_back() {
            Some((_, piece)) if *piece == (first.saturating_sub(1), segment) => piece.0 = last,
            _ => drop(self.pieces.insert(first, (last, segment))),
        }
    }

    fn truncate(&mut self, from: u64) {
        self.cut(from);
        self.pieces.split_off(&from);
    }

    fn take(&mut self, segment: u64, record: &Record) {
        match record {
            Record::Append { first, entries, .. } => {
                self.truncate(*first);
                self.put(segment, *first, entries.len());
            }
            Record::Keep { first, entries, .. } => self.put(segment, *first, entries.len()),
            Record::Truncate { from, .. } => self.truncate(*from),
            Record::Purge { upto, .. } => {
                self.cut(upto + 1);
                self.pieces = self.pieces.split_off(&(upto + 1));
                self.purge = Some(segment);
            }
            Record::Vote { .. } => self.vote = Some(segment),
            Record::Committed { .. } => self.committed = Some(segment),
            Record::Snapshot { .. } => self.snapshot = Some(segment),
            // Nobody needs this record itself: segments are reused oldest first, so what it removes is gone before it.
            Record::Remove { .. } => {
                *self = GroupNeeds {
                    vote: self.vote,
                    ..GroupNeeds::default()
                };
            }
            Record::Had { id, .. } => self.had = id.as_ref().map(|_| segment),
        }
    }

    /// Index ranges of the live entries in segments before `segment`.
    fn before(&self, segment: u64) -> impl Iterator<Item = (u64, u64)> {
        let old = self.pieces.iter().filter(move |(_, (_, at))| *at < segment);
        old.map(|(&first, &(last, _))| (first, last))
    }
}

impl Needs {
    pub(crate) fn take(&mut self, segment: u64, record: &Record) {
        let needs = self.groups.entry(record.group()).or_default();
        needs.take(segment, record);
    }

    /// The oldest segment that any group needs.
    pub(crate) fn floor(&self) -> Option<u64> {
        self.groups.values().filter_map(GroupNeeds::oldest).min()
    }

    /// The live entries in segments before `segment` that are not in memory.
    pub(crate) fn on_disk_before(&self, segment: u64, logs: &Logs) -> Vec<Stored> {
        let mut found = Vec::new();
        for (&group, needs) in &self.groups {
            let Some(log) = logs.get(group) else { continue };
            for index in needs.before(segment).flat_map(|(first, last)| first..=last) {
                if let Some(&Slot::OnDisk(stored)) = log.slot(index) {
                    found.push(stored);
                }
            }
        }
        found
    }

    /// Returns copies of all live records in segments before `segment`. Once they are written at the
    /// journal's head, those segments can be reused. `logs` must reflect exactly the records written or
    /// queued so far.
    ///
    /// # Errors
    /// `read` lacks an entry of [`Needs::on_disk_before`].
    pub(crate) fn copy_before(
        &self,
        segment: u64,
        logs: &mut Logs,
        read: &ReadBack,
    ) -> io::Result<Vec<Record>> {
        let mut records = Vec::new();
        for (&group, needs) in &self.groups {
            let Some(log) = logs.get(group) else { continue };
            if needs.metadata().is_some_and(|at| at < segment) {
                records.extend(metadata(group, log));
            }
            for (first, last) in needs.before(segment) {
                records.extend(keep(group, logs, first..=last, read)?);
            }
        }
        Ok(records)
    }
}

fn metadata(group: u32, log: &GroupLog) -> Vec<Record> {
    let vote = log.vote.clone().map(|vote| Record::Vote { group, vote });
    let snapshot = log.snapshot.clone();
    let snapshot = snapshot.map(|(name, meta)| Record::Snapshot { group, name, meta });
    let purge = log.purged.clone();
    let purge = purge.map(|(upto, id)| Record::Purge { group, upto, id });
    let committed = log.committed.clone();
    let committed = committed.map(|id| Record::Committed { group, id });
    let had = log.had.clone();
    let had = had.map(|id| Record::Had { group, id: Some(id) });
    let all = [vote, snapshot, purge, committed, had];
    all.into_iter().flatten().collect()
}

/// Copies a range's entries into records of at most half a frame, so that they fit into normal segments.
/// Queued records may already have purged or truncated some of the entries; those are left out.
fn keep(group: u32, logs: &mut Logs, piece: RangeInclusive<u64>, read: &ReadBack) -> io::Result<Vec<Record>> {
    let mut records = Vec::new();
    let mut size = 0;
    let begin = logs.of(group).first.max(*piece.start());
    for index in begin..=*piece.end() {
        let recalled = logs.recall(group, index, |stored| {
            let unread = || io::Error::other(format!("entry {index} of group {group} was not read back"));
            read.get(&stored.place).cloned().ok_or_else(unread)
        })?;
        let Some(entry) = recalled else { break };
        size += entry.len();
        match records.last_mut() {
            Some(Record::Keep { entries, .. }) if size <= JOURNAL_FRAME_BYTES.get() / 2 => {
                entries.push(entry);
            }
            _ => {
                size = entry.len();
                records.push(Record::Keep {
                    group,
                    first: index,
                    entries: vec![entry],
                });
            }
        }
    }
    Ok(records)
}
