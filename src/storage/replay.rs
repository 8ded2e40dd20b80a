//! Rebuilds a group's log from the journal's records at a start.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::slot::{JournalOffset, Slot};
use super::{GroupLog, Record};

/// A log during the replay. It can have gaps until the end, because copies of old entries come later in the
/// journal.
#[derive(Debug, Default)]
pub(super) struct Replayed {
    log: GroupLog,
    slots: BTreeMap<u64, Slot>,
}

impl Replayed {
    /// Applies a record, whose entries are at `places`.
    pub(crate) fn take(&mut self, record: Record, places: impl Iterator<Item = JournalOffset>) {
        let slots = |first: u64, entries: Vec<Bytes>, places| {
            let slot = |(bytes, place)| Slot::InMemory {
                bytes,
                place: Some(place),
            };
            (first..=u64::MAX).zip(entries.into_iter().zip(places).map(slot))
        };
        match record {
            Record::Append { first, entries, .. } => {
                self.slots.split_off(&first);
                self.slots.extend(slots(first, entries, places));
            }
            Record::Keep { first, entries, .. } => {
                // Use the newer place: the segment of the older one may be reused.
                for (index, slot) in slots(first, entries, places) {
                    self.slots.insert(index, slot);
                }
            }
            Record::Truncate { from, .. } => drop(self.slots.split_off(&from)),
            Record::Purge { upto, .. } => {
                self.slots.retain(|index, _| *index > upto);
                self.log.take(record);
            }
            Record::Remove { .. } => {
                self.slots.clear();
                self.log.take(record);
            }
            other => self.log.take(other),
        }
    }
    /// Moves all entries out of memory.
    pub(crate) fn evict(&mut self) {
        for slot in self.slots.values_mut() {
            drop(slot.evict());
        }
    }

    /// Returns the log if it begins right after the last purged entry and has no gap. An unpurged log must
    /// begin at 0 or 1; openraft's own test suite begins at 1.
    ///
    /// # Errors
    /// The index of a missing entry.
    pub(crate) fn finish(self) -> Result<GroupLog, u64> {
        let Replayed { mut log, slots } = self;
        let begin = log.purged.as_ref().map_or(1, |(upto, _)| upto.saturating_add(1));
        let mut expected = None;
        for (index, slot) in slots {
            if *expected.get_or_insert(index.min(begin)) != index {
                return Err(expected.unwrap_or(begin));
            }
            expected = Some(index.saturating_add(1));
            if log.is_empty() {
                log.first = index;
            }
            log.push(slot);
        }
        Ok(log)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The segment of the first copy may be reused at any time after the start.
    #[test]
    fn the_newest_copy_of_an_entry_is_used() {
        let place = |segment| std::iter::once(JournalOffset { segment, at: 28 });
        let entries = || vec![Bytes::from_static(b"entry")];
        let append = |first| Record::Append {
            group: 1,
            first,
            entries: entries(),
        };
        let mut replayed = Replayed::default();
        replayed.take(append(1), place(1));
        replayed.take(append(2), place(2));
        replayed.take(
            Record::Keep {
                group: 1,
                first: 1,
                entries: entries(),
            },
            place(3),
        );
        replayed.evict();
        let log = replayed.finish().expect("whole");
        let segment_of = |index| match log.slot(index) {
            Some(&Slot::OnDisk(stored)) => stored.place.segment,
            other => panic!("{other:?}"),
        };
        assert_eq!((segment_of(1), segment_of(2)), (3, 2));
    }
}
