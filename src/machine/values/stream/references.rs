//! Deletes entries with regard to the consumer groups that refer to them: groups for which an entry is pending.

use super::{Id, Key, Stream};

/// What happens to the references to a deleted entry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum References {
    #[default]
    Keep,
    /// They are deleted too.
    Delete,
    /// Only entries are deleted that all groups have read and acknowledged.
    Respect,
}

impl Stream {
    fn is_pending(&self, id: Id) -> bool {
        self.groups().any(|(_, group)| group.pending_of(id).is_some())
    }

    /// The last id that all groups have read.
    fn read_by_all(&self) -> Id {
        let read = self.groups().map(|(_, group)| group.delivered);
        read.min().unwrap_or(Id::MAX)
    }

    /// Whether a group has not read the entry yet, or not acknowledged it. The entry need not exist.
    #[must_use]
    pub(crate) fn is_referenced(&self, id: Id) -> bool {
        id > self.read_by_all() || self.is_pending(id)
    }

    /// Makes an entry pending for no group. Returns whether it was pending for one.
    pub(crate) fn dereference(&mut self, id: Id) -> bool {
        let refer = self.groups().filter(|(_, group)| group.pending_of(id).is_some());
        let names: Vec<Key> = refer.map(|(name, _)| name.clone()).collect();
        for name in &names {
            self.edit_group(name, |_, group| group.acknowledge(id));
        }
        !names.is_empty()
    }

    fn first_from(&self, id: Id) -> Option<Id> {
        let mut entries = self.range(id..);
        entries.next().map(|(id, _)| id)
    }

    /// As [`Stream::trim`], but with regard to references.
    pub(crate) fn trim_with(
        &mut self,
        references: References,
        most: usize,
        goes: impl Fn(usize, Id) -> bool,
    ) -> usize {
        if references == References::Keep {
            return self.trim(most, goes);
        }
        // Later entries stay, so there is no need to look at them.
        let last = match references {
            References::Respect => self.read_by_all(),
            _ => Id::MAX,
        };
        let (mut gone, mut next) = (0, Some(Id::ZERO));
        while gone < most
            && let Some(id) = next.and_then(|next| self.first_from(next))
            && id <= last
            && goes(self.len(), id)
        {
            next = id.next();
            if references == References::Respect && self.is_pending(id) {
                continue;
            }
            self.dereference(id);
            self.remove(id);
            gone += 1;
        }
        gone
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Group, Packed};
    use super::*;

    fn id(ms: u64) -> Id {
        Id { ms, seq: 0 }
    }

    /// Entries 1 to 6. Group `a` has read four of them and acknowledged the second; `b` has read all and acknowledged all but the first.
    fn stream() -> Stream {
        let mut stream = Stream::default();
        for ms in 1..=6 {
            stream.add(id(ms), &Packed::of(&["f", "v"]));
        }
        for (name, read, acknowledged) in [(b"a", 4, 2..=2), (b"b", 6, 2..=6)] {
            stream.add_group(name, Group::new(id(read), None));
            stream.edit_group(name, |_, group| {
                for ms in (1..=read).filter(|ms| !acknowledged.contains(ms)) {
                    group.deliver(id(ms), b"c", 1);
                }
            });
        }
        stream
    }

    fn left(stream: &Stream) -> Vec<u64> {
        stream.range(..).map(|(id, _)| id.ms).collect()
    }

    #[test]
    fn an_entry_is_referenced_until_all_groups_have_acknowledged_it() {
        let mut stream = stream();
        let referenced: Vec<u64> = (0..=7).filter(|ms| stream.is_referenced(id(*ms))).collect();
        assert_eq!(referenced, [1, 3, 4, 5, 6, 7]);
        assert!(stream.dereference(id(1)) && !stream.dereference(id(1)));
        assert!(!stream.is_referenced(id(1)) && stream.is_referenced(id(5)));
        assert!(!Stream::default().is_referenced(id(1)), "there are no groups");
    }

    #[test]
    fn trimming_keeps_deletes_or_respects_references() {
        let trimmed = |references, most| {
            let mut stream = stream();
            let gone = stream.trim_with(references, most, |len, _| len > 3);
            assert_eq!(stream.digest(), stream.digest_by_walk());
            let pending = |name: &[u8]| stream.group(name).map_or(0, Group::pending_len);
            (gone, left(&stream), pending(b"a"), pending(b"b"))
        };
        assert_eq!(trimmed(References::Keep, 9), (3, vec![4, 5, 6], 3, 1));
        assert_eq!(trimmed(References::Delete, 9), (3, vec![4, 5, 6], 1, 0));
        assert_eq!(trimmed(References::Delete, 1), (1, vec![2, 3, 4, 5, 6], 2, 0));
        assert_eq!(trimmed(References::Respect, 9), (1, vec![1, 3, 4, 5, 6], 3, 1));
    }
}
