//! Merges the records of all shards into the entries of one feed (`machine/feed/`).
//!
//! ```text
//!  pages of shards ─▶ Merger::add ─▶ whole transactions, in order ─▶ entries ─▶ Merger::append
//! ```
//!
//! - **Whole transactions.** A committed attempt was prepared on all its shards before any of them recorded it. So if a later *survey*, which
//!   reads all shards, finds it prepared nowhere, all its parts have been read.
//! - **Order.** On each of its shards, a transaction follows the records that were committed before it took its locks. That agrees with real
//!   time, so there is no cycle, and the first record of some shard can always go next.
//! - **Messages** for Redis replicas also follow earlier writes on other shards (`messages.rs`).
//! - **Marks.** A cut that all shards have recorded is a state that the cluster had. So is the end of the feed if a survey finds nothing new
//!   and nothing prepared.

mod entries;
mod messages;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use self::entries::{Entries, encode};
use self::messages::{CommitId, Messages};
use quorate_base::bounds::{CAPTURED_BYTES_MAX, CUTS_KEPT, MERGER_WAITING_MAX};
use quorate_base::limits::{BATCH_BYTES_MAX, FEED_PAGE_BYTES};
use quorate_base::{AttemptId, Millis, Mutant, mutant};
use quorate_machine::Rank;
use quorate_machine::commands::Append;
use quorate_machine::feed::{Change, Description, Format, Page, Progress, Record, RecordBody};
use quorate_machine::values::Packed;
use quorate_machine::values::stream::Id;

/// What has records on several shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Joint {
    Attempt(AttemptId),
    Cut(u64),
}

impl Joint {
    fn of(record: &Record) -> Option<Joint> {
        match record.what {
            RecordBody::Part(attempt, _) | RecordBody::Parts(attempt, _) => Some(Joint::Attempt(attempt)),
            RecordBody::Cut { id, .. } => Some(Joint::Cut(id)),
            RecordBody::Whole(_) | RecordBody::After { .. } | RecordBody::Piece(_) => None,
        }
    }
}

/// The numbers of records, by shard.
type Parts = BTreeMap<u16, u64>;

#[derive(Debug, Default)]
struct Source {
    /// The records that are read and not merged.
    records: BTreeMap<u64, Arc<Record>>,
    /// The number of the first record that is not read.
    next: u64,
    /// The number of the first piece whose record is not read yet, and the changes of the pieces since.
    joining: Option<(u64, Vec<Change>)>,
    /// For the records that came in pieces, the number of the first one. Pieces count as merged only together with their record.
    first_pieces: BTreeMap<u64, u64>,
    /// For replicas: [`Record::follows`] and the number of each part of an attempt among `records`.
    parts_by_follows: BTreeSet<(u64, u64)>,
}

impl Source {
    /// Keeps a piece. Returns any other record, with the changes of its pieces.
    fn join(&mut self, number: u64, mut record: Arc<Record>) -> Option<Arc<Record>> {
        if let RecordBody::Piece(piece) = &record.what {
            piece.join(&mut self.joining.get_or_insert((number, Vec::new())).1);
            return None;
        }
        if let Some((first, joined)) = self.joining.take()
            && let Some(changes) = Arc::make_mut(&mut record).what.changes_mut()
        {
            *changes = joined;
            self.first_pieces.insert(number, first);
        }
        Some(record)
    }
}

/// Begun before the shards of a survey are asked, and told their first pages.
#[derive(Debug)]
pub struct Survey {
    /// What was incomplete then, and is not prepared or closed anywhere now.
    complete: BTreeSet<Joint>,
    /// [`Merger::read`] at the beginning.
    read: u64,
    prepared: BTreeSet<AttemptId>,
}

impl Survey {
    pub fn note(&mut self, page: &Page) {
        self.prepared.extend(&page.prepared);
        if mutant::is(Mutant::FeedSplitsTransaction) {
            return;
        }
        let attempts = page.prepared.iter().copied().map(Joint::Attempt);
        for open in attempts.chain(page.closed.map(Joint::Cut)) {
            self.complete.remove(&open);
        }
    }
}

/// If an append fails or its outcome is unknown, the caller has to begin again with a new merger.
#[derive(Debug)]
pub struct Merger {
    feed: u64,
    format: Format,
    has_one_database: bool,
    progress: Progress,
    last: Id,
    sources: BTreeMap<u16, Source>,
    joints: BTreeMap<Joint, Parts>,
    /// Those of which parts may be missing.
    incomplete: BTreeSet<Joint>,
    messages: Messages,
    /// The number of records read so far.
    read: u64,
    /// Whether the records that were read are a state that the cluster had.
    is_quiet: bool,
    /// The weight of the records that are read and not merged.
    bytes: usize,
    /// The entries of the commit in [`Progress::partial`].
    oversized: Vec<Packed>,
}

impl Merger {
    #[must_use]
    pub fn new(description: &Description) -> Merger {
        let progress = description.feed.progress.clone();
        let sources = progress.shards.iter().map(|(&shard, merged)| {
            let next = merged.below;
            (
                shard,
                Source {
                    next,
                    ..Source::default()
                },
            )
        });
        Merger {
            feed: description.feed.filter.id,
            format: description.feed.format,
            has_one_database: description.feed.filter.database.is_some(),
            sources: sources.collect(),
            progress,
            last: description.last,
            joints: BTreeMap::new(),
            incomplete: BTreeSet::new(),
            messages: Messages::default(),
            read: 0,
            bytes: 0,
            is_quiet: false,
            oversized: Vec::new(),
        }
    }

    /// The number of the first record that is needed from a shard.
    #[must_use]
    pub fn next_of(&self, shard: u16) -> u64 {
        self.sources.get(&shard).map_or(0, |source| source.next)
    }

    /// The number of records that are read and not merged.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.sources.values().map(|source| source.records.len()).sum()
    }

    /// Whether shards should be asked for further records. After its end a merger takes none, so a shard would answer with the same page
    /// at once, again and again until the end is stored.
    #[must_use]
    pub fn wants_records(&self) -> bool {
        !self.has_ended() && !MERGER_WAITING_MAX.is_reached(self.waiting())
    }

    /// Whether so much waits that [`Merger::append`] may take long.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        self.bytes >= FEED_PAGE_BYTES
    }

    /// Whether records wait for a survey.
    #[must_use]
    pub fn needs_survey(&self) -> bool {
        !self.incomplete.is_empty() || self.messages.need_survey()
    }

    /// Takes the page that was read from [`Merger::next_of`] on. Ends the feed if the shard has lost records.
    pub fn add(&mut self, shard: u16, page: Page) {
        let source = self.sources.entry(shard).or_default();
        let merged = self.progress.shards.entry(shard).or_default();
        if page.end.unwrap_or(0) < source.next {
            let why = format!("shard {shard} has lost changes, as after `quorate recover`");
            self.progress.ended = Some(why);
        } else if page.oldest > merged.below {
            let most = CAPTURED_BYTES_MAX.get() >> 20;
            let why = format!("more than {most} MiB of changes were waiting in shard {shard}");
            self.progress.ended = Some(why);
        }
        if self.progress.ended.is_some() {
            return;
        }
        for (number, record) in (page.first..).zip(page.records) {
            (source.next, self.read, self.is_quiet) = (number + 1, self.read + 1, false);
            if merged.contains(number) {
                continue;
            }
            let Some(record) = source.join(number, record) else {
                continue;
            };
            self.bytes += record.weight();
            if let Some(joint) = Joint::of(&record) {
                if !self.joints.contains_key(&joint) {
                    self.incomplete.insert(joint);
                }
                self.joints.entry(joint).or_default().insert(shard, number);
            }
            if self.format == Format::Replication {
                let id = CommitId::of(shard, number, &record);
                self.messages.note(id, &record, self.read);
                if let CommitId::Joint(Joint::Attempt(_)) = id {
                    source.parts_by_follows.insert((record.follows, number));
                }
            }
            source.records.insert(number, record);
        }
    }

    #[must_use]
    pub fn begin_survey(&self) -> Survey {
        Survey {
            complete: self.incomplete.clone(),
            read: self.read,
            prepared: BTreeSet::new(),
        }
    }

    /// To be called when all shards are read up to the end that their first pages have told.
    pub fn end_survey(&mut self, survey: &Survey) {
        // Parts of transactions may be among the lost records.
        if self.progress.ended.is_some() {
            return;
        }
        self.incomplete.retain(|joint| !survey.complete.contains(joint));
        self.messages.end_survey(survey, &self.sources);
        self.is_quiet =
            survey.read == self.read && survey.prepared.is_empty() || mutant::is(Mutant::FeedMarksAnyState);
    }

    fn is_merged(&self, shard: u16, below: u64) -> bool {
        below <= self.progress.shards.get(&shard).map_or(0, |merged| merged.below)
    }

    /// The records that are merged together with a shard's first one, if they can go next.
    fn ready(&self, shard: u16) -> Option<Parts> {
        self.ready_at(shard, *self.sources.get(&shard)?.records.keys().next()?)
    }

    /// The same for a record that is the first, or a part of an attempt.
    fn ready_at(&self, shard: u16, number: u64) -> Option<Parts> {
        let record = self.sources.get(&shard)?.records.get(&number)?;
        let Some(joint) = Joint::of(record) else {
            let waits =
                matches!(record.what, RecordBody::After { shard, below } if !self.is_merged(shard, below));
            return (!waits).then(|| [(shard, number)].into());
        };
        let parts = self
            .joints
            .get(&joint)
            .filter(|_| !self.incomplete.contains(&joint))?;
        let is_free = |(&shard, number)| self.is_merged(shard, self.sources[&shard].records[number].follows);
        let is_void =
            matches!(record.what, RecordBody::Cut { shards, .. } if parts.len() != usize::from(shards));
        (is_void || parts.iter().all(is_free) || mutant::is(Mutant::FeedOutOfOrder)).then(|| parts.clone())
    }

    /// The oldest records that can go next, and the shard where one of them is the first.
    fn choose(&self) -> Option<(u16, Parts)> {
        if let Some((shard, _)) = self.progress.partial {
            return Some((shard, self.ready(shard)?));
        }
        if let Some(next) = self.next_for_messages() {
            return Some(next);
        }
        let first_of = |(&shard, source): (_, &Source)| {
            let (&number, record) = source.records.first_key_value()?;
            (!self.messages.has(CommitId::of(shard, number, record))).then_some((record.time, shard))
        };
        let firsts = self.sources.iter().filter_map(first_of);
        let (_, oldest) = firsts.clone().min()?;
        if let Some(parts) = self.ready(oldest) {
            return Some((oldest, parts));
        }
        let mut firsts: Vec<(Millis, u16)> = firsts.collect();
        firsts.sort_unstable();
        firsts
            .iter()
            .find_map(|&(_, shard)| Some((shard, self.ready(shard)?)))
    }

    /// Whether a shard's first record brings keys from a database that the feed knows nothing of.
    fn swaps_its_database(&self, shard: u16) -> bool {
        let first = self.sources[&shard].records.values().next();
        let swaps = |record: &Arc<Record>| record.changes().iter().any(|change| change.command == "SWAPDB");
        self.has_one_database && !self.progress.cuts.is_empty() && first.is_some_and(swaps)
    }

    /// Merges what can go next, about one log entry. With `may_mark`, a mark follows if the feed ends at a state that the cluster had.
    /// `None`: there is nothing to store.
    pub fn append(&mut self, now: Millis, may_mark: bool) -> Option<Append> {
        let mut entries = Entries::after(self.last, self.format);
        let mut has_merged = false;
        while entries.bytes < BATCH_BYTES_MAX
            && let Some((shard, parts)) = self.choose()
        {
            if self.swaps_its_database(shard) {
                self.end("SWAPDB has replaced the keys of its database".into());
                break;
            }
            self.merge(shard, &parts, &mut entries);
            has_merged = true;
        }
        let is_drained = self.sources.values().all(|source| source.records.is_empty());
        let has_begun = !self.progress.cuts.is_empty();
        if may_mark && has_begun && is_drained && self.is_quiet && !self.progress.is_marked {
            entries.add_mark(now);
            (self.progress.is_marked, has_merged) = (true, true);
        }
        self.last = entries.last;
        (has_merged || self.progress.ended.is_some()).then(|| self.store(entries.finish()))
    }

    /// An append without changes. It applies the feed's retention, and tells replicas that their connections work.
    pub fn heartbeat(&mut self) -> Append {
        let mut entries = Entries::after(self.last, self.format);
        if self.format == Format::Replication && self.progress.partial.is_none() {
            entries.add_mark(0);
        }
        self.last = entries.last;
        self.store(entries.finish())
    }

    /// Lets the next append end the feed.
    pub fn end(&mut self, why: String) {
        self.progress.ended = Some(why);
    }

    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.progress.ended.is_some()
    }

    fn store(&mut self, entries: Vec<(Id, Packed)>) -> Append {
        self.progress.step += 1;
        Append {
            feed: self.feed,
            entries,
            progress: self.progress.clone(),
            max_bytes: u64::MAX,
        }
    }

    /// Adds the entries of these records. Of a large commit, it adds only the next one.
    fn merge(&mut self, shard: u16, parts: &Parts, entries: &mut Entries) {
        let records = parts
            .iter()
            .map(|(shard, number)| Arc::clone(&self.sources[shard].records[number]));
        let records: Vec<Arc<Record>> = records.collect();
        let time = records.iter().map(|record| record.time).max().unwrap_or(0);
        let weight = || records.iter().map(|record| record.weight()).sum::<usize>();
        match records[0].what {
            RecordBody::Cut { id, shards } if parts.len() == usize::from(shards) => {
                entries.add_mark(time);
                let cuts = &mut self.progress.cuts;
                cuts.push((id, entries.last));
                if CUTS_KEPT.is_exceeded(cuts.len()) {
                    cuts.remove(0);
                }
                self.progress.is_marked = true;
            }
            _ if self.progress.cuts.is_empty() => {}
            _ if self.progress.partial.is_none() && weight() <= BATCH_BYTES_MAX => {
                for changes in transactions_of(&records).values() {
                    entries.add_transaction(time, changes);
                    self.progress.is_marked = false;
                }
            }
            _ => {
                if self.oversized.is_empty() {
                    self.oversized = transactions_of(&records)
                        .values()
                        .flat_map(|changes| encode(changes, self.format))
                        .collect();
                }
                let done = self.progress.partial.take().map_or(0, |(_, done)| done);
                if let Some(fields) = self.oversized.get(done as usize) {
                    entries.add(time, fields.clone());
                    self.progress.is_marked = false;
                }
                if done as usize + 1 < self.oversized.len() {
                    self.progress.partial = Some((shard, done + 1));
                    return;
                }
                self.oversized.clear();
            }
        }
        if let Some(joint) = Joint::of(&records[0]) {
            self.joints.remove(&joint);
        }
        self.messages
            .remove(CommitId::of(shard, parts[&shard], &records[0]));
        self.bytes -= weight();
        for (&shard, &number) in parts {
            let source = self.sources.entry(shard).or_default();
            if let Some(record) = source.records.remove(&number) {
                source.parts_by_follows.remove(&(record.follows, number));
            }
            for merged in source.first_pieces.remove(&number).unwrap_or(number)..=number {
                self.progress.shards.entry(shard).or_default().insert(merged);
            }
        }
    }
}

/// The changes of each transaction of a commit.
fn transactions_of(records: &[Arc<Record>]) -> BTreeMap<Rank, Vec<&Change>> {
    let mut all: BTreeMap<Rank, Vec<&Change>> = BTreeMap::new();
    for (part, record) in records.iter().enumerate() {
        let ranks = match &record.what {
            RecordBody::Parts(_, ranked) if !mutant::is(Mutant::FeedJoinsTransactions) => &ranked.ranks[..],
            _ => &[],
        };
        for (at, change) in record.changes().iter().enumerate() {
            // Each shard of a commit begins with the same changes of whole databases, which must happen only once.
            if part == 0 || change.name.is_some() {
                all.entry(ranks.get(at).copied().unwrap_or(Rank::MAX))
                    .or_default()
                    .push(change);
            }
        }
    }
    all
}
