//! Lets each message for Redis replicas follow the writes that were acknowledged before it was published. A subscriber at a replica may read
//! the key that a message is about, although the two share no key and so have no order in the shards' queues.
//!
//! Such a write is committed or prepared on all its shards before the message is recorded. So the merger holds a commit with messages until
//! a survey that began after it was read has ended, and until the attempts that this survey found prepared are so no longer. Then all those
//! writes are read, and the commit lets the records that were read by then go first, as far as they don't depend on it.
//!
//! Messages in one queue keep their order. Those in different queues go by their leaders' clocks, and so does a write that waits behind one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Joint, Merger, Parts, Source, Survey};
use quorate_base::limits::BATCH_BYTES_MAX;
use quorate_base::{AttemptId, Millis, Mutant, mutant};
use quorate_machine::feed::{Change, Record};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CommitId {
    Joint(Joint),
    /// A shard, and the number of its record.
    Single(u16, u64),
}

impl CommitId {
    pub(super) fn of(shard: u16, number: u64, record: &Record) -> CommitId {
        Joint::of(record).map_or(CommitId::Single(shard, number), CommitId::Joint)
    }
}

#[derive(Debug)]
struct HeldMessage {
    time: Millis,
    /// For each shard, the number below which records go first. `None`: not all earlier writes are known to be read.
    follows: Option<Arc<Parts>>,
}

/// The commits with messages that are read and not merged.
#[derive(Debug, Default)]
pub(super) struct Messages {
    held: BTreeMap<CommitId, HeldMessage>,
    /// Those that no survey has followed yet, each with [`Merger::read`] after its record.
    unsurveyed: Vec<(u64, CommitId)>,
    /// Those that wait for the end of these attempts.
    waiting: Vec<(Vec<CommitId>, BTreeSet<AttemptId>)>,
}

impl Messages {
    /// Takes a record that was just read, as the `read`th one.
    pub(super) fn note(&mut self, id: CommitId, record: &Record, read: u64) {
        if mutant::is(Mutant::MessagesOvertakeWrites) {
            return;
        }
        if record.changes().iter().any(Change::is_message) && !self.held.contains_key(&id) {
            let (time, follows) = (record.time, None);
            self.held.insert(id, HeldMessage { time, follows });
            self.unsurveyed.push((read, id));
        }
    }

    pub(super) fn has(&self, id: CommitId) -> bool {
        self.held.contains_key(&id)
    }

    pub(super) fn remove(&mut self, id: CommitId) {
        self.held.remove(&id);
    }

    pub(super) fn need_survey(&self) -> bool {
        !self.unsurveyed.is_empty() || !self.waiting.is_empty()
    }

    pub(super) fn end_survey(&mut self, survey: &Survey, sources: &BTreeMap<u16, Source>) {
        if !self.need_survey() {
            return;
        }
        let surveyed = self.unsurveyed.partition_point(|(read, _)| *read <= survey.read);
        if surveyed > 0 {
            let commits = self.unsurveyed.drain(..surveyed).map(|(_, id)| id);
            self.waiting.push((commits.collect(), survey.prepared.clone()));
        }
        let read = sources.iter().map(|(shard, source)| (*shard, source.next));
        let read = Arc::new(read.collect::<Parts>());
        self.waiting.retain_mut(|(commits, attempts)| {
            attempts.retain(|attempt| survey.prepared.contains(attempt));
            if !attempts.is_empty() {
                return true;
            }
            for id in &*commits {
                if let Some(held) = self.held.get_mut(id) {
                    held.follows = Some(Arc::clone(&read));
                }
            }
            false
        });
    }
}

impl Merger {
    /// The records that may be able to go next, each with its shard, number and commit: the first of each shard, and the parts that follow
    /// none of its waiting records. Such a part may be acknowledged before a message, and yet be recorded behind what depends on that.
    fn candidates(&self) -> impl Iterator<Item = (u16, u64, CommitId)> {
        self.sources.iter().flat_map(move |(&shard, source)| {
            let first = source.records.keys().next().copied();
            let parts = source.parts_by_follows.range(..=(first.unwrap_or(0), u64::MAX));
            // An append can end inside a commit only if that is the first of a shard.
            let parts = parts
                .map(|(_, number)| *number)
                .filter(move |number| Some(*number) != first && !self.is_oversized(&source.records[number]));
            let numbers = first.into_iter().chain(parts);
            numbers.map(move |number| {
                (
                    shard,
                    number,
                    CommitId::of(shard, number, &source.records[&number]),
                )
            })
        })
    }

    fn is_oversized(&self, part: &Record) -> bool {
        let parts = Joint::of(part).and_then(|joint| self.joints.get(&joint));
        let weight = |(shard, number): (&u16, &u64)| self.sources[shard].records[number].weight();
        parts.into_iter().flatten().map(weight).sum::<usize>() > BATCH_BYTES_MAX
    }

    /// A commit with messages that can go next, or a write that it waits for. The result is as for [`Merger::choose`].
    ///
    /// None waits for ever. It waits only for records below fixed numbers, which are complete after further surveys, can go, or are older
    /// messages. A record that can't go for another reason may depend on this commit, and so doesn't count.
    pub(super) fn next_for_messages(&self) -> Option<(u16, Parts)> {
        let all = &self.messages.held;
        if all.is_empty() {
            return None;
        }
        self.candidates().find_map(|(shard, number, id)| {
            let held = all.get(&id)?;
            let (follows, parts) = (held.follows.as_ref()?, self.ready_at(shard, number)?);
            let goes_first = |&(shard, number, other): &(u16, u64, CommitId)| {
                let is_earlier = follows.get(&shard).is_some_and(|below| number < *below)
                    && all
                        .get(&other)
                        .is_none_or(|it| (it.time, other) < (held.time, id));
                let is_incomplete =
                    matches!(other, CommitId::Joint(joint) if self.incomplete.contains(&joint));
                is_earlier && (is_incomplete || self.ready_at(shard, number).is_some())
            };
            match self.candidates().find(goes_first) {
                None => Some((shard, parts)),
                Some((_, _, other)) if all.contains_key(&other) => None,
                Some((shard, number, _)) => Some((shard, self.ready_at(shard, number)?)),
            }
        })
    }
}
