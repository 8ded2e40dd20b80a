//! The records that a shard keeps for each feed until the merger has appended them. They are numbered from 0, in the order of their commits.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Change, Filter, Piece, RankedChanges};
use crate::Rules;
use quorate_base::bounds::CAPTURED_BYTES_MAX;
use quorate_base::database::split;
use quorate_base::limits::FEED_PAGE_BYTES;
use quorate_base::{AttemptId, Millis, Mutant, mutant};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The time of the commit. For a part with messages it is that of the prepare, since its client may have published more before the
    /// commit was logged.
    pub time: Millis,
    /// The records with smaller numbers were committed here before this transaction took its locks, so they must come first. Among them
    /// are all that share a key with it.
    pub follows: u64,
    pub what: RecordBody,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecordBody {
    /// A transaction on this shard alone.
    Whole(Vec<Change>),
    /// This shard's part of a transaction over shards. It may have no changes, since its reads order it too.
    Part(AttemptId, Vec<Change>),
    /// Says how many shards were closed under this id. If all of them have this record, it is a state that the cluster had.
    Cut {
        id: u64,
        shards: u16,
    },
    /// Slots have arrived from a shard, whose records below this number must come first.
    After {
        shard: u16,
        below: u64,
    },
    /// As `Part`, of a commit with several transactions.
    Parts(AttemptId, RankedChanges),
    Piece(Piece),
}

impl RecordBody {
    /// The changes of a commit.
    pub fn changes_mut(&mut self) -> Option<&mut Vec<Change>> {
        match self {
            RecordBody::Whole(changes) | RecordBody::Part(_, changes) => Some(changes),
            RecordBody::Parts(_, ranked) => Some(&mut ranked.changes),
            RecordBody::Cut { .. } | RecordBody::After { .. } | RecordBody::Piece(_) => None,
        }
    }
}

impl Record {
    #[must_use]
    pub fn changes(&self) -> &[Change] {
        match &self.what {
            RecordBody::Whole(changes) | RecordBody::Part(_, changes) => changes,
            RecordBody::Parts(_, ranked) => &ranked.changes,
            RecordBody::Piece(piece) => &piece.changes,
            RecordBody::Cut { .. } | RecordBody::After { .. } => &[],
        }
    }

    /// About the memory that it takes, in bytes.
    #[must_use]
    pub fn weight(&self) -> usize {
        128 + self.changes().iter().map(Change::weight).sum::<usize>()
    }
}

/// A request to a shard about its queues. Each may be logged more than once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FeedStep {
    /// Capture for this feed.
    Start(Filter),
    /// The feed with this id is gone.
    Stop(u64),
    /// The records below this number are merged.
    Trim { feed: u64, below: u64 },
    /// Add [`RecordBody::Cut`] to all queues, if all slots are still closed under this id.
    Cut { id: u64, shards: u16 },
    /// Before the sealed slots of move `id` are adopted: the feeds of the shard that gives them, each with its number of records there.
    Inherit {
        id: u64,
        from: u16,
        feeds: Vec<(Filter, u64)>,
    },
}

/// Records of one shard for one feed, and what else the merger has to know of the shard.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// The number of the first record here, and that of the oldest one which the shard still has.
    pub first: u64,
    pub oldest: u64,
    pub records: Vec<Arc<Record>>,
    /// The number that the shard's next record will have. `None`: it doesn't capture for the feed.
    pub end: Option<u64>,
    pub prepared: Vec<AttemptId>,
    /// The id under which slots are closed.
    pub closed: Option<u64>,
    /// See [`SlotState::given`](crate::SlotState::given).
    pub given: u64,
}

/// A queue without its records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Head {
    filter: Filter,
    /// The number of the next record.
    end: u64,
    /// [`Record::follows`] for each prepared attempt.
    prepared: BTreeMap<AttemptId, u64>,
    last_cut: Option<u64>,
}

#[derive(Debug, Clone)]
struct Queue {
    head: Head,
    records: imbl::Vector<Arc<Record>>,
    /// The changes of the prepared attempts that have segments, and the messages of all.
    staged: BTreeMap<AttemptId, Arc<RankedChanges>>,
    bytes: usize,
}

impl Queue {
    fn first(&self) -> u64 {
        self.head.end - self.records.len() as u64
    }

    /// Adds the record of a commit, in pieces if it is large.
    fn push_commit(&mut self, time: Millis, follows: u64, mut what: RecordBody, rules: Rules) {
        if rules >= Rules::LEAN_FEEDS
            && let Some(changes) = what.changes_mut()
            && changes.iter().map(Change::weight).sum::<usize>() > FEED_PAGE_BYTES
        {
            for piece in Piece::all_of(std::mem::take(changes)) {
                self.push(time, follows, RecordBody::Piece(piece));
            }
        }
        self.push(time, follows, what);
    }

    /// Adds a record. A queue that is too large loses all of them, which ends its feed, so that writers can go on.
    fn push(&mut self, time: Millis, follows: u64, what: RecordBody) {
        let record = Record { time, follows, what };
        self.head.end += 1;
        self.bytes += record.weight();
        self.records.push_back(Arc::new(record));
        if CAPTURED_BYTES_MAX.is_exceeded(self.bytes) {
            (self.records, self.bytes) = Default::default();
        }
    }
}

/// A part of [`Queues`] in a snapshot.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Section {
    Head(Box<Head>),
    /// Further records of the feed with this id.
    Records(u64, Vec<Arc<Record>>),
    Staged(u64, AttemptId, Arc<RankedChanges>),
}

/// The queues of a shard, by the ids of their feeds. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Queues(BTreeMap<u64, Queue>);

impl Queues {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Each feed with its number of records so far.
    pub fn feeds(&self) -> impl Iterator<Item = (&Filter, u64)> {
        self.0.values().map(|queue| (&queue.head.filter, queue.head.end))
    }

    /// The time of the oldest record that waits for a feed's merger, and the bytes of all of them.
    #[must_use]
    pub fn backlog(&self, feed: u64) -> Option<(Millis, usize)> {
        let queue = self.0.get(&feed)?;
        Some((queue.records.front()?.time, queue.bytes))
    }

    pub(crate) fn start(&mut self, filter: &Filter) {
        self.0.entry(filter.id).or_insert_with(|| Queue {
            head: Head {
                filter: filter.clone(),
                end: 0,
                prepared: BTreeMap::new(),
                last_cut: None,
            },
            records: imbl::Vector::new(),
            staged: BTreeMap::new(),
            bytes: 0,
        });
    }

    /// Carries out a step. The caller has checked what it requires of the slots.
    pub(crate) fn step(&mut self, step: &FeedStep, time: Millis) {
        match *step {
            FeedStep::Start(ref filter) => self.start(filter),
            FeedStep::Stop(feed) => drop(self.0.remove(&feed)),
            FeedStep::Trim { feed, below } => {
                let Some(queue) = self.0.get_mut(&feed) else {
                    return;
                };
                while queue.first() < below
                    && let Some(record) = queue.records.pop_front()
                {
                    queue.bytes -= record.weight();
                }
            }
            FeedStep::Cut { id, shards } => {
                for queue in self.0.values_mut() {
                    if queue.head.last_cut.replace(id) != Some(id) {
                        queue.push(time, queue.head.end, RecordBody::Cut { id, shards });
                    }
                }
            }
            FeedStep::Inherit { from, ref feeds, .. } => {
                for (filter, below) in feeds {
                    self.start(filter);
                    let below = if mutant::is(Mutant::FeedIgnoresMoves) {
                        0
                    } else {
                        *below
                    };
                    if let Some(queue) = self.0.get_mut(&filter.id) {
                        queue.push(time, queue.head.end, RecordBody::After { shard: from, below });
                    }
                }
            }
        }
    }

    pub(crate) fn prepare(&mut self, attempt: AttemptId) {
        for queue in self.0.values_mut() {
            queue.head.prepared.insert(attempt, queue.head.end);
        }
    }

    /// Whether any feed has the changes of this key.
    pub(super) fn want(&self, key: &[u8]) -> bool {
        let (database, name) = split(key);
        self.feeds().any(|(filter, _)| filter.matches(database, name))
    }

    /// As [`Queues::want`], without the feed of replicas.
    pub(super) fn consumers_want(&self, key: &[u8]) -> bool {
        let (database, name) = split(key);
        self.feeds()
            .any(|(filter, _)| !filter.is_for_replicas() && filter.matches(database, name))
    }

    /// Keeps the changes of a prepared attempt until it ends. A feed that starts meanwhile doesn't need them: it begins with a cut, which
    /// waits for the attempt.
    pub(crate) fn stage(&mut self, attempt: AttemptId, all: RankedChanges) {
        let all = Arc::new(all);
        for queue in self.0.values_mut() {
            queue.staged.insert(attempt, all.concerning(&queue.head.filter));
        }
    }

    /// Keeps the messages of a prepared attempt whose changes are found only at its commit.
    pub(crate) fn stage_messages(&mut self, attempt: AttemptId, messages: Vec<Change>) {
        if messages.is_empty() {
            return;
        }
        let messages = Arc::new(RankedChanges::unranked(messages));
        for queue in self.0.values_mut().filter(|it| it.head.filter.is_for_redis()) {
            queue.staged.insert(attempt, Arc::clone(&messages));
        }
    }

    /// Whether the changes of an attempt's keys are known to be staged. If it has segments that have only published, comparing its keys at
    /// the commit finds nothing more.
    pub(crate) fn has_staged(&self, attempt: AttemptId) -> bool {
        let mut staged = self.0.values().filter_map(|queue| queue.staged.get(&attempt));
        staged.any(|ranked| !ranked.are_only_messages())
    }

    pub(crate) fn abort(&mut self, attempt: AttemptId) {
        for queue in self.0.values_mut() {
            queue.head.prepared.remove(&attempt);
            queue.staged.remove(&attempt);
        }
    }

    /// Records a transaction for each feed, with the changes that concern it. An attempt comes with the time of its prepare.
    pub(super) fn commit(
        &mut self,
        time: Millis,
        attempt: Option<(AttemptId, Millis)>,
        mut all: Vec<Change>,
        rules: Rules,
    ) {
        let mut queues = self.0.values_mut().peekable();
        while let Some(queue) = queues.next() {
            let is_last = queues.peek().is_none();
            let concerns = |change: &Change| change.concerns(&queue.head.filter);
            let changes = if is_last {
                all.retain(concerns);
                std::mem::take(&mut all)
            } else {
                all.iter().filter(|change| concerns(change)).cloned().collect()
            };
            match attempt {
                Some((attempt, prepared_at)) => {
                    let follows = queue.head.prepared.remove(&attempt).unwrap_or(0);
                    let staged = queue.staged.remove(&attempt);
                    let publishes = staged.iter().flat_map(|it| &it.changes).any(Change::is_message);
                    let time = if publishes { prepared_at } else { time };
                    let what = match staged {
                        Some(messages) if messages.are_only_messages() && !changes.is_empty() => {
                            RecordBody::Part(attempt, [&changes[..], &messages.changes].concat())
                        }
                        Some(ranked) => RecordBody::Parts(attempt, Arc::unwrap_or_clone(ranked)),
                        None => RecordBody::Part(attempt, changes),
                    };
                    queue.push_commit(time, follows, what, rules);
                }
                None if changes.is_empty() => {}
                None => queue.push_commit(time, queue.head.end, RecordBody::Whole(changes), rules),
            }
        }
    }

    /// The records from a number on, about [`FEED_PAGE_BYTES`] or one larger record.
    pub(crate) fn page(&self, feed: u64, from: u64) -> Page {
        let Some(queue) = self.0.get(&feed) else {
            return Page::default();
        };
        let (first, mut bytes) = (from.max(queue.first()), 0);
        let skipped = usize::try_from(first - queue.first()).unwrap_or(usize::MAX);
        let rest = (skipped..queue.records.len()).map(|at| &queue.records[at]);
        let records = rest.take_while(|record| {
            let has_room = bytes < FEED_PAGE_BYTES;
            bytes += record.weight();
            has_room
        });
        Page {
            first,
            oldest: queue.first(),
            records: records.cloned().collect(),
            end: Some(queue.head.end),
            ..Page::default()
        }
    }

    /// What digests compare.
    pub(crate) fn summary(&self) -> Vec<(&Head, usize)> {
        self.0.values().map(|queue| (&queue.head, queue.bytes)).collect()
    }

    pub(crate) fn sections(&self) -> impl Iterator<Item = Section> {
        self.0.iter().flat_map(move |(&feed, queue)| {
            let mut from = queue.first();
            let pages = std::iter::from_fn(move || {
                let records = self.page(feed, from).records;
                from += records.len() as u64;
                (!records.is_empty()).then_some(Section::Records(feed, records))
            });
            let staged = queue
                .staged
                .iter()
                .map(move |(&attempt, ranked)| Section::Staged(feed, attempt, Arc::clone(ranked)));
            std::iter::once(Section::Head(Box::new(queue.head.clone())))
                .chain(pages)
                .chain(staged)
        })
    }

    /// Adds a section of a snapshot.
    pub(crate) fn load(&mut self, section: Section) -> Result<(), &'static str> {
        match section {
            Section::Head(head) => {
                let (head, records) = (*head, imbl::Vector::new());
                let queue = Queue {
                    head,
                    records,
                    staged: BTreeMap::new(),
                    bytes: 0,
                };
                self.0.insert(queue.head.filter.id, queue);
            }
            Section::Staged(feed, attempt, ranked) => {
                let queue = self
                    .0
                    .get_mut(&feed)
                    .ok_or("the snapshot holds changes that belong to no feed")?;
                queue.staged.insert(attempt, ranked);
            }
            Section::Records(feed, records) => {
                let fits = |queue: &&mut Queue| records.len() as u64 <= queue.first();
                let queue = self.0.get_mut(&feed).filter(fits);
                let queue = queue.ok_or("the snapshot holds changes that belong to no feed")?;
                queue.bytes += records.iter().map(|record| record.weight()).sum::<usize>();
                queue.records.extend(records);
            }
        }
        Ok(())
    }
}
