//! What differs between two streams or groups. Shared parts are skipped, and the results don't depend on how entries are divided into
//! blocks.

use super::{Consumer, Fields, Group, HELD, Id, Key, Pending, Stream};
use crate::values::diff::{Difference, of_maps};

impl Stream {
    /// The ids of the entries that `after` lacks, and the entries that only `after` has. An entry with other fields is among both.
    pub(crate) fn entry_differences<'a>(&'a self, after: &'a Stream) -> (Vec<Id>, Vec<(Id, Fields<'a>)>) {
        let (mut old, mut new) = (Vec::new(), Vec::new());
        for (_, was, is) in of_maps(&self.entries.blocks, &after.entries.blocks) {
            old.extend(was);
            new.extend(is);
        }
        let mut new = new
            .into_iter()
            .flat_map(|block| block.iter_from(Id::ZERO))
            .peekable();
        let (mut removed, mut added) = (Vec::new(), Vec::new());
        for entry in old.into_iter().flat_map(|block| block.iter_from(Id::ZERO)) {
            added.extend(std::iter::from_fn(|| new.next_if(|(id, _)| *id < entry.0)));
            if new.next_if_eq(&entry).is_none() {
                removed.push(entry.0);
            }
        }
        added.extend(new);
        (removed, added)
    }

    /// The groups that differ in `after`, by name, without [`HELD`].
    pub(crate) fn group_differences<'a>(
        &'a self,
        after: &'a Stream,
    ) -> impl Iterator<Item = Difference<'a, Key, Group>> {
        let all = of_maps(&self.groups, &after.groups).filter(|(name, ..)| name[..] != *HELD);
        all.map(|(name, old, new)| (name, old.map(|group| &**group), new.map(|group| &**group)))
    }
}

impl Group {
    /// The consumers that differ in `after`, by name.
    pub(crate) fn consumer_differences<'a>(
        &'a self,
        after: &'a Group,
    ) -> impl Iterator<Item = Difference<'a, Key, Consumer>> {
        of_maps(&self.consumers, &after.consumers)
    }

    /// The pending entries that differ in `after` or have another place among the released ones, by id.
    pub(crate) fn pending_differences<'a>(&'a self, after: &'a Group) -> Vec<Difference<'a, Id, Pending>> {
        let moved = of_maps(&self.released.places, &after.released.places);
        let moved = moved.map(|(id, ..)| (id, self.pending.get(id), after.pending.get(id)));
        let mut all: Vec<_> = of_maps(&self.pending, &after.pending).chain(moved).collect();
        all.sort_by_key(|(id, ..)| **id);
        all.dedup_by_key(|(id, ..)| **id);
        all
    }

    /// The released entries in their order, from the first that is among `ids`.
    pub(crate) fn released_from(
        &self,
        ids: impl Iterator<Item = Id>,
    ) -> impl Iterator<Item = (Id, &Pending)> {
        let first = ids.filter_map(|id| self.released.place(id)).min();
        let later = first
            .into_iter()
            .flat_map(|place| self.released.in_order.range((place, Id::ZERO)..));
        later.filter_map(|(_, id)| Some((*id, self.pending.get(id)?)))
    }
}
