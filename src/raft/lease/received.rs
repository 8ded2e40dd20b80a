//! What a follower knows of its leader's log beyond the entries that it has applied. Any of them may be committed already.
//!
//! ```text
//!  … applied ─ only known to exist ─ floor ─ entries, with their keys ─ last ─ only announced ─ announced
//! ```

use std::cell::OnceCell;
use std::collections::VecDeque;

use bytes::Bytes;
use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;

use crate::{TypeConfig, Vote};
use quorate_base::bounds::RECEIVED_ENTRIES_MAX;
use quorate_base::codec;
use quorate_machine::{Batch, Footprint};

/// A larger entry counts as changing all keys, since a read would spend too long on decoding it.
const DECODED_BYTES_MAX: usize = 256 << 10;

#[derive(Default)]
pub(super) struct Received {
    /// The leader's vote. All else is about that leader's log.
    vote: Option<Vote>,
    floor: u64,
    entries: VecDeque<Unapplied>,
    last: u64,
    announced: u64,
}

struct Unapplied {
    index: u64,
    /// `None`: the entry counts as changing all keys.
    payload: Option<Bytes>,
    /// Computed for the first read that needs it.
    footprint: OnceCell<Footprint>,
}

impl Unapplied {
    fn footprint(&self) -> &Footprint {
        self.footprint.get_or_init(|| {
            // An entry that can't be decoded stops the replica when it is applied.
            let batch = self
                .payload
                .as_ref()
                .and_then(|it| codec::decode_shared::<Batch>(it).ok());
            batch.map_or(Footprint::EVERYTHING, |batch| Footprint::of(&batch))
        })
    }
}

impl Received {
    /// Whether this is the vote of the latest leader. What is known of an earlier one's log is dropped.
    fn follows(&mut self, vote: Vote) -> bool {
        if self.vote.is_none_or(|known| known.leader_id < vote.leader_id) {
            *self = Received {
                vote: Some(vote),
                ..Received::default()
            };
        }
        self.vote == Some(vote)
    }

    /// Records that the leader's log reaches this index.
    pub(super) fn announce(&mut self, vote: Vote, index: u64) {
        if self.follows(vote) {
            self.announced = self.announced.max(index);
        }
    }

    /// Records the entries of an append, whether openraft will take them or not.
    pub(super) fn take(&mut self, append: &AppendEntriesRequest<TypeConfig>, applied: u64) {
        if !self.follows(append.vote) {
            return;
        }
        let before = append.prev_log_id.map_or(0, |id| id.index);
        if before > self.last {
            (self.floor, self.last) = (before, before);
        }
        for entry in &append.entries {
            let index = entry.log_id.index;
            if index <= self.last {
                continue;
            }
            let payload = match &entry.payload {
                EntryPayload::Normal(it) if it.0.len() <= DECODED_BYTES_MAX => Some(it.0.clone()),
                _ => None,
            };
            let footprint = OnceCell::new();
            self.entries.push_back(Unapplied {
                index,
                payload,
                footprint,
            });
            self.last = index;
        }
        while let Some(oldest) = self.entries.front()
            && (oldest.index <= applied || RECEIVED_ENTRIES_MAX.is_exceeded(self.entries.len()))
        {
            self.floor = self.floor.max(oldest.index);
            self.entries.pop_front();
        }
    }

    /// The footprints of all entries after `applied` in this leader's log. `None` if some of them are unknown.
    pub(super) fn after(
        &self,
        vote: &Vote,
        applied: u64,
    ) -> Option<impl Iterator<Item = &Footprint> + Clone> {
        let is_complete = self.floor <= applied && self.announced <= self.last.max(applied);
        let unapplied = self.entries.iter().filter(move |entry| entry.index > applied);
        (self.vote.as_ref() == Some(vote) && is_complete).then(|| unapplied.map(Unapplied::footprint))
    }
}

#[cfg(test)]
mod tests {
    use openraft::entry::RaftEntry;
    use openraft::testing::log_id;

    use super::*;
    use crate::Entry;

    fn append(term: u64, after: u64, last: u64) -> AppendEntriesRequest<TypeConfig> {
        let id = |index| log_id::<TypeConfig>(term, 1, index);
        let entries = (after + 1..=last).map(|index| Entry::new(id(index), EntryPayload::Blank));
        AppendEntriesRequest {
            vote: Vote::new_committed(term, 1),
            prev_log_id: Some(id(after)),
            entries: entries.collect(),
            leader_commit: None,
        }
    }

    fn unapplied(received: &Received, term: u64, applied: u64) -> Option<usize> {
        let vote = Vote::new_committed(term, 1);
        received.after(&vote, applied).map(Iterator::count)
    }

    #[test]
    fn entries_that_are_only_known_to_exist_must_be_applied_first() {
        let mut received = Received::default();
        received.take(&append(1, 10, 12), 9);
        assert_eq!(
            [9, 10, 12].map(|at| unapplied(&received, 1, at)),
            [None, Some(2), Some(0)]
        );
        received.announce(Vote::new_committed(1, 1), 13);
        assert_eq!([12, 13].map(|at| unapplied(&received, 1, at)), [None, Some(0)]);
        received.take(&append(1, 11, 13), 10);
        assert_eq!(unapplied(&received, 1, 10), Some(3));
        received.take(&append(1, 14, 15), 10);
        assert_eq!([13, 14].map(|at| unapplied(&received, 1, at)), [None, Some(1)]);
        received.take(&append(1, 15, 100), 14);
        assert_eq!(
            [67, 68].map(|at| unapplied(&received, 1, at)),
            [None, Some(RECEIVED_ENTRIES_MAX.get())]
        );
    }

    #[test]
    fn only_the_log_of_the_latest_leader_is_known() {
        let mut received = Received::default();
        received.take(&append(1, 10, 15), 10);
        received.take(&append(2, 10, 11), 10);
        received.take(&append(1, 15, 16), 10);
        assert_eq!([1, 2].map(|term| unapplied(&received, term, 10)), [None, Some(1)]);
    }
}
