//! Drives the [`Merger`] of one feed: waits for the shards' records, makes surveys and cuts, appends, and lets the shards drop what is merged.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::context::MergeContext;
use super::described;
use crate::data_plane::executor::context::Context;
use quorate_base::bounds::FEEDS_MAX;
use quorate_base::database::shown;
use quorate_base::{Error, GroupId, Result};
use quorate_host::{blocking, spawn};
use quorate_machine::commands::{Append, FeedCommand};
use quorate_machine::feed::{Description, FeedStep, Filter, Format, Page};
use quorate_txn::feed::Merger;

/// How often the timers below are checked, and the pause after a failure.
const TICK: Duration = Duration::from_millis(100);
/// After 100 ms without changes, a survey looks whether a mark can follow.
const QUIET: Duration = Duration::from_millis(100);
/// A feed that has had no mark for so long gets one by a cut, which stops all writes for some milliseconds.
const UNMARKED: Duration = Duration::from_secs(30);
/// Pause after a cut that hasn't begun the feed, and after a failed survey.
const AGAIN: Duration = Duration::from_secs(1);
/// Pause after an append of at least [`BUSY`] records. Pages, surveys and appends cost about the same for few records as for many.
const GATHER: Duration = Duration::from_millis(10);
const BUSY: usize = 8;
/// The same pause if the records have had no changes, and that for busy replicas. No reader waits for these.
const GATHER_UNCHANGED: Duration = Duration::from_millis(50);
const GATHER_REPLICAS: Duration = Duration::from_millis(100);
/// How often the shards drop merged records.
const TRIM: Duration = Duration::from_millis(250);
/// Pause between two appends without changes. A Redis gives up on its master after 60 s of silence.
const HEARTBEAT: Duration = Duration::from_secs(5);
/// A feed keeps at most this part of `maxmemory`, since it is never evicted.
const MEMORY_SHARE: u64 = 4;

/// The shard, the number that it was asked for, and its answer.
type Awaited = (u16, u64, Option<Page>);

/// Merges until the feed is gone or has ended.
pub(super) async fn run(context: Arc<MergeContext>, filter: Filter) {
    while let Err(error) = merge(&context, &filter).await {
        tracing::debug!(feed = %shown(&filter.key), "merging starts again: {error}");
        sleep(TICK).await;
    }
}

async fn merge(context: &Arc<MergeContext>, filter: &Filter) -> Result<()> {
    let Some(stored) = context.feeds.find_feed(filter).await? else {
        return Ok(());
    };
    let (mut merger, feed) = (Merger::new(&stored), &stored.feed);
    if !feed.has_begun() && feed.format == Format::Json && !context.feeds.register_feed(filter).await? {
        merger.end(format!("a cluster may have {FEEDS_MAX} feeds"));
    }
    let now = Instant::now();
    let merging = Merging {
        context: Arc::clone(context),
        merger,
        awaited: FuturesUnordered::new(),
        asked: BTreeSet::new(),
        appending: None,
        cutting: None,
        trimmed: BTreeMap::new(),
        has_doubt: false,
        is_registered: feed.format == Format::Json
            || feed.has_begun() && context.feeds.users.get().all_feeds().any(|it| it.id == filter.id),
        read_at: now,
        appended_at: now,
        next_survey: now,
        next_trim: now,
        next_cut: if feed.has_begun() { now + UNMARKED } else { now },
        stored,
    };
    merging.run().await
}

struct Merging {
    context: Arc<MergeContext>,
    merger: Merger,
    /// The feed after the last append.
    stored: Description,
    /// Tasks that wait for records, and their shards.
    awaited: FuturesUnordered<JoinHandle<Awaited>>,
    asked: BTreeSet<u16>,
    appending: Option<JoinHandle<Result<Option<Description>>>>,
    cutting: Option<JoinHandle<()>>,
    /// The number below which each shard was told to drop its records.
    trimmed: BTreeMap<u16, u64>,
    /// Whether a shard seems to lack the feed or some of its records. Only a survey can tell.
    has_doubt: bool,
    is_registered: bool,
    /// When the last record came, and when the last append began.
    read_at: Instant,
    appended_at: Instant,
    next_survey: Instant,
    next_trim: Instant,
    next_cut: Instant,
}

fn stopped(error: &impl std::fmt::Display) -> Error {
    Error::Stopped(format!("a task of a feed: {error}"))
}

impl Merging {
    async fn run(mut self) -> Result<()> {
        while self.stored.feed.progress.ended.is_none() {
            if self.appending.is_none() {
                self.register().await?;
                self.survey_if_due().await;
                self.trim();
                if let Some(pause) = self.append().await? {
                    sleep(pause).await;
                }
            }
            // A survey that follows the append would read the same records again.
            if self.appending.is_none() || !self.merger.needs_survey() {
                self.await_records();
            }
            let appended = async {
                match &mut self.appending {
                    Some(task) => task.await,
                    None => pending().await,
                }
            };
            tokio::select! {
                biased;
                stored = appended => {
                    let overtaken = || Error::Retry("the feed has changed".into());
                    self.stored = stored.map_err(|e| stopped(&e))??.ok_or_else(overtaken)?;
                    self.appending = None;
                }
                Some(awaited) = self.awaited.next() => self.take(awaited.map_err(|e| stopped(&e))?),
                () = sleep(TICK) => {}
            }
            while let Some(Some(awaited)) = self.awaited.next().now_or_never() {
                self.take(awaited.map_err(|e| stopped(&e))?);
            }
        }
        let why = self.stored.feed.progress.ended.unwrap_or_default();
        tracing::error!(feed = %shown(&self.stored.feed.filter.key), "the feed has ended: {why}");
        Ok(())
    }

    /// Registers the feed of replicas, so that gateways keep transactions apart for it.
    async fn register(&mut self) -> Result<()> {
        if !self.is_registered {
            self.is_registered = self.context.feeds.register_feed(&self.stored.feed.filter).await?;
        }
        Ok(())
    }

    fn shards(&self) -> impl Iterator<Item = u16> + use<> {
        self.context
            .router
            .all_groups()
            .into_iter()
            .filter_map(|group| match group {
                GroupId::Shard(shard) => Some(shard),
                GroupId::Coordinator(_) => None,
            })
    }

    /// Asks the shards that aren't asked yet.
    fn await_records(&mut self) {
        if !self.merger.wants_records() {
            return;
        }
        for shard in self.shards().filter(|shard| self.asked.insert(*shard)) {
            let (context, feed, from) = (
                Arc::clone(&self.context),
                self.stored.feed.filter.id,
                self.merger.next_of(shard),
            );
            self.awaited.push(spawn(async move {
                let page = context.await_page(shard, feed, from).await;
                if page.is_err() {
                    sleep(TICK).await;
                }
                (shard, from, page.ok())
            }));
        }
    }

    fn take(&mut self, (shard, from, page): Awaited) {
        self.asked.remove(&shard);
        // A survey may have read these records meanwhile.
        let Some(page) = page.filter(|_| from == self.merger.next_of(shard)) else {
            return;
        };
        match page.end {
            Some(end) if end >= from => self.add(shard, page),
            _ => self.has_doubt = true,
        }
    }

    fn add(&mut self, shard: u16, page: Page) {
        if !page.records.is_empty() {
            self.read_at = Instant::now();
        }
        self.merger.add(shard, page);
    }

    /// Replicas need no marks.
    fn wants_mark(&self) -> bool {
        self.stored.feed.format == Format::Json && !self.stored.feed.progress.is_marked
    }

    fn may_mark(&self) -> bool {
        self.wants_mark() && self.read_at.elapsed() >= QUIET
    }

    async fn survey_if_due(&mut self) {
        let (now, has_begun) = (Instant::now(), self.stored.feed.has_begun());
        if has_begun && !self.wants_mark() {
            self.next_cut = now + UNMARKED;
        }
        let cuts = now >= self.next_cut && self.cutting.as_ref().is_none_or(JoinHandle::is_finished);
        let is_needed = cuts || self.has_doubt || self.merger.needs_survey() || has_begun && self.may_mark();
        if !is_needed || now < self.next_survey {
            return;
        }
        if let Err(error) = self.survey().await {
            tracing::debug!(feed = %shown(&self.stored.feed.filter.key), "a survey has failed: {error}");
            // A newer map is there soon, unlike a new leader.
            let pause = if matches!(error, Error::Retry(_)) {
                TICK / 10
            } else {
                AGAIN
            };
            self.next_survey = Instant::now() + pause;
        } else if cuts {
            self.next_cut = now + if has_begun { UNMARKED } else { AGAIN };
            self.cutting = Some(spawn(cut(Arc::clone(&self.context))));
        }
    }

    /// Reads all shards up to their ends. Starts the feed on those that lack it.
    async fn survey(&mut self) -> Result<()> {
        let (context, filter) = (Arc::clone(&self.context), self.stored.feed.filter.clone());
        // The ring comes first: all its shards are among the groups of the same map or a later one.
        let (ring, shards): (_, Vec<u16>) = (context.planner.ring(), self.shards().collect());
        let mut survey = self.merger.begin_survey();
        let read = |&shard: &u16| context.read_page(shard, filter.id, self.merger.next_of(shard));
        let pages = try_join_all(shards.iter().map(read)).await?;
        let (mut lacking, mut has_all_slots) = (Vec::new(), true);
        for (shard, page) in shards.into_iter().zip(pages) {
            survey.note(&page);
            has_all_slots &= page.given == ring.given(shard);
            lacking.extend(page.end.is_none().then_some(GroupId::Shard(shard)));
            let end = page.end.unwrap_or(0);
            self.add(shard, page);
            while self.merger.next_of(shard) < end && !self.merger.has_ended() {
                let page = context
                    .read_page(shard, filter.id, self.merger.next_of(shard))
                    .await?;
                self.add(shard, page);
            }
        }
        let start = |shard| context.step_feeds(shard, FeedStep::Start(filter.clone()));
        try_join_all(lacking.into_iter().map(start)).await?;
        if !has_all_slots {
            // A shard that this node doesn't know yet may have a part of a transaction.
            return Err(Error::Retry("slots are moving".into()));
        }
        self.merger.end_survey(&survey);
        self.has_doubt = false;
        Ok(())
    }

    fn needs_heartbeat(&self, now: u64) -> bool {
        let feed = &self.stored.feed;
        let is_too_old = self
            .stored
            .oldest
            .is_some_and(|id| id.ms.saturating_add(feed.max_age_ms) <= now);
        match feed.format {
            Format::Json => is_too_old && self.appended_at.elapsed() >= AGAIN,
            Format::Replication => feed.has_begun() && self.appended_at.elapsed() >= HEARTBEAT,
        }
    }

    /// Encodes what can go next: on another thread if that may take long.
    async fn encode(&mut self, now: u64) -> Result<Option<Append>> {
        let may_mark = self.may_mark();
        if !self.merger.is_behind() {
            return Ok(self.merger.append(now, may_mark));
        }
        let mut merger = std::mem::replace(&mut self.merger, Merger::new(&self.stored));
        let encoded = blocking(move || Ok((merger.append(now, may_mark), merger))).await;
        let (append, merger) = encoded.map_err(|e| stopped(&e))?;
        self.merger = merger;
        Ok(append)
    }

    /// Begins an append if there is anything to store. Returns how long further records should gather.
    async fn append(&mut self) -> Result<Option<Duration>> {
        let (is_behind, is_busy) = (self.merger.is_behind(), self.merger.waiting() >= BUSY);
        let now = self.context.time.now();
        let merged = self.encode(now).await?;
        let Some(append) = merged.or_else(|| self.needs_heartbeat(now).then(|| self.merger.heartbeat()))
        else {
            return Ok(None);
        };
        let pause = match self.stored.feed.format {
            _ if is_behind => None,
            _ if append.entries.is_empty() => Some(GATHER_UNCHANGED),
            Format::Json => is_busy.then_some(GATHER),
            Format::Replication => is_busy.then_some(GATHER_REPLICAS),
        };
        let (context, key) = (Arc::clone(&self.context), self.stored.feed.filter.key.clone());
        let max_bytes = match context.settings.maxmemory() {
            0 => u64::MAX,
            limit => limit / MEMORY_SHARE,
        };
        let command = FeedCommand::Append(Append { max_bytes, ..append });
        self.appended_at = Instant::now();
        self.appending = Some(spawn(async move {
            described(
                context
                    .feeds
                    .on_feed(&Context::default(), &key, command, None)
                    .await?,
            )
        }));
        Ok(pause)
    }

    fn trim(&mut self) {
        if Instant::now() < self.next_trim {
            return;
        }
        self.next_trim = Instant::now() + TRIM;
        let feed = self.stored.feed.filter.id;
        for (&shard, merged) in &self.stored.feed.progress.shards {
            let (context, below) = (Arc::clone(&self.context), merged.below);
            if self.trimmed.insert(shard, below).unwrap_or(0) < below {
                spawn(trim(
                    context,
                    GroupId::Shard(shard),
                    FeedStep::Trim { feed, below },
                ));
            }
        }
    }
}

async fn trim(context: Arc<MergeContext>, shard: GroupId, step: FeedStep) {
    if let Err(error) = context.step_feeds(shard, step).await {
        tracing::debug!("{shard} keeps merged changes for now: {error}");
    }
}

/// Marks a state that the cluster had in all feeds. Every consistent copy of the shards does that.
async fn cut(context: Arc<MergeContext>) {
    match context.copier.copy_all().await {
        Ok(copy) => {
            context
                .copier
                .drop_copies(&copy.copied().collect::<Vec<_>>())
                .await;
        }
        Err(error) => tracing::warn!("cannot mark a consistent state in the feeds: {error}"),
    }
}
