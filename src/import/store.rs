//! Writes keys into the cluster, thousands at the same time.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use futures::StreamExt;
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use tokio::time::Instant;

use super::census::{self, Census};
use super::job::{Failed, Job, Unit, shown};
use super::keys::{Run, write_all, write_large};
use super::libraries;
use super::mark::{self, Mark, Progress};
use super::pieces::{self, SMALL_BYTES};
use super::rdb::{Entry, Item, Key};
use super::readable::Readable;
use crate::base::Millis;
use crate::base::slot::slot_of_name;
use crate::machine::rdb::{may_be_queue, without_queue};

/// Limits of a batch, whose commands are sent together.
const BATCH_RUNS: usize = 128;
const BATCH_KEYS: usize = 2000;
const BATCH_BYTES: usize = 512 << 10;
/// Batches under way, and their size together. A single value may be larger.
const BATCHES: usize = 12;
const BATCHES_BYTES: usize = 64 << 20;
/// How often the mark is moved.
const MARKED: Duration = Duration::from_secs(1);
/// Bytes of a file after which it is checked whether that is due.
const LOOK_BYTES: u64 = 16 << 10;

/// A position in the dump, and the database there.
pub(crate) type At = (u64, u16);

/// Keys of one database.
#[derive(Default)]
struct Batch {
    at: At,
    database: u16,
    runs: Vec<Run>,
    keys: usize,
    bytes: usize,
}

impl Batch {
    /// The run that a key with this name joins.
    fn run_for(&mut self, name: &[u8]) -> &mut Run {
        let slot = slot_of_name(name);
        if self.runs.last().is_none_or(|run| run.slot != slot) {
            self.runs.push(Run::new(slot));
        }
        let last = self.runs.len() - 1;
        &mut self.runs[last]
    }
}

/// A batch that was written: where it began, its size, and the keys in it that the cluster refuses.
struct Written {
    at: At,
    bytes: usize,
    refused: Result<Vec<String>, Failed>,
}

/// The batches under way.
pub(crate) struct Writes<'a> {
    job: &'a Job<'a>,
    /// No key expires before this time.
    held: Millis,
    /// See [`Mark::lacks_queues`].
    lacks_queues: bool,
    /// By how much the times in a file are set back.
    pub rewind_ms: Millis,
    batch: Batch,
    under_way: FuturesUnordered<LocalBoxFuture<'a, Written>>,
    /// Where the batches under way begin.
    begun: BTreeSet<At>,
    bytes: usize,
}

impl<'a> Writes<'a> {
    pub(crate) fn new(job: &'a Job<'_>, held: Millis) -> Writes<'a> {
        Writes {
            job,
            held,
            lacks_queues: false,
            rewind_ms: 0,
            batch: Batch::default(),
            under_way: FuturesUnordered::new(),
            begun: BTreeSet::new(),
            bytes: 0,
        }
    }

    /// Writes a key soon. Waits while too many are under way.
    pub(crate) async fn add(&mut self, at: At, mut entry: Entry) -> Result<(), Failed> {
        if self.lacks_queues
            && let Ok(payload) = &mut entry.payload
            && may_be_queue(payload)
        {
            let Ok(plain) = without_queue(payload) else {
                let name = shown(entry.database, &entry.key);
                let why = "a stream with delayed entries or dead letters is too large to be followed";
                return self.job.leave_out(format!("{name}: {why}"));
            };
            *payload = plain.into();
        }
        let Ok(payload) = &entry.payload else {
            // The user has been told.
            return Ok(());
        };
        if mark::is_it(entry.database, &entry.key) {
            // A copy of a cluster in which an import was under way has that import's mark, which is nobody's data.
            if Mark::of(payload).is_some() {
                return Ok(());
            }
            return self
                .job
                .leave_out(format!("{}: the import uses this name", shown(0, &entry.key)));
        }
        if entry.expires != 0 && entry.expires.max(self.held) <= self.job.now() {
            return Ok(());
        }
        if pieces::are_needed(payload) {
            // Batches under way aren't polled meanwhile, so they would time out.
            self.finish().await?;
            return write_large(self.job, &entry, payload.clone(), self.held).await;
        }
        let bytes = payload.len() + entry.key.len();
        self.make_room(at, entry.database, bytes).await?;
        self.batch.run_for(&entry.key).others.push(entry);
        Ok(())
    }

    /// As [`Writes::add`], for a key of a file. A short string that never expires needs no payload.
    async fn add_of_file(&mut self, at: At, key: Key<'_>) -> Result<(), Failed> {
        let is_plain = key.expires == 0 && !mark::is_it(key.database, key.name);
        let Some(value) = is_plain.then(|| key.string(SMALL_BYTES)).flatten() else {
            let is_large = key.value.as_ref().is_ok_and(|value| value.len() > BATCH_BYTES);
            if is_large && (self.rewind_ms > 0 || key.has_extras()) {
                // Batches under way aren't polled while it is decoded, so they would time out.
                self.finish().await?;
            }
            return self.add(at, key.into_entry().rewound(self.rewind_ms)).await;
        };
        self.make_room(at, key.database, key.name.len() + value.len())
            .await?;
        self.batch.run_for(key.name).strings.add(key.name, &value);
        Ok(())
    }

    /// Counts a key that is about to join the batch. If it doesn't fit, sends the batch first.
    async fn make_room(&mut self, at: At, database: u16, bytes: usize) -> Result<(), Failed> {
        if self.batch.database != database
            || self.batch.runs.len() >= BATCH_RUNS
            || self.batch.keys >= BATCH_KEYS
            || self.batch.bytes + bytes > BATCH_BYTES
        {
            self.send().await?;
        }
        let batch = &mut self.batch;
        if batch.runs.is_empty() {
            (batch.at, batch.database) = (at, database);
        }
        batch.keys += 1;
        batch.bytes += bytes;
        Ok(())
    }

    async fn send(&mut self) -> Result<(), Failed> {
        let batch = std::mem::take(&mut self.batch);
        if batch.runs.is_empty() {
            return Ok(());
        }
        while !self.under_way.is_empty()
            && (self.under_way.len() >= BATCHES || self.bytes + batch.bytes > BATCHES_BYTES)
        {
            self.end_one().await?;
        }
        self.begun.insert(batch.at);
        self.bytes += batch.bytes;
        self.under_way.push(Box::pin(write(self.job, self.held, batch)));
        Ok(())
    }

    async fn end_one(&mut self) -> Result<(), Failed> {
        match self.under_way.next().await {
            Some(written) => self.ended(written),
            None => Ok(()),
        }
    }

    /// Waits for another request to the cluster. The batches under way go on meanwhile: one of them may be making the connection that the
    /// request waits for.
    async fn beside(&mut self, request: impl Future<Output = Result<(), Failed>>) -> Result<(), Failed> {
        tokio::pin!(request);
        loop {
            tokio::select! {
                biased;
                done = &mut request => return done,
                Some(written) = self.under_way.next() => self.ended(written)?,
            }
        }
    }

    fn ended(&mut self, written: Written) -> Result<(), Failed> {
        for what in written.refused? {
            self.job.leave_out(what)?;
        }
        self.begun.remove(&written.at);
        self.bytes -= written.bytes;
        Ok(())
    }

    /// The first place whose key may not be written yet. `None`: all are that were added.
    fn first(&self) -> Option<At> {
        let waiting = (!self.batch.runs.is_empty()).then_some(self.batch.at);
        self.begun.first().copied().or(waiting)
    }

    /// Waits until all keys are written.
    pub(crate) async fn finish(&mut self) -> Result<(), Failed> {
        self.send().await?;
        while !self.under_way.is_empty() {
            self.end_one().await?;
        }
        Ok(())
    }
}

async fn write(job: &Job<'_>, held: Millis, batch: Batch) -> Written {
    let refused = write_all(job, held, batch.database, &batch.runs).await;
    Written {
        at: batch.at,
        bytes: batch.bytes,
        refused,
    }
}

/// Writes the rest of a dump, and moves the mark meanwhile. `place` finds the dump's place in the mark.
pub(crate) async fn dump(
    file: &Path,
    census: &Census,
    job: &Job<'_>,
    mark: &mut Mark,
    place: impl Fn(&mut Progress) -> Option<&mut Progress>,
) -> Result<(), Failed> {
    let Some(&mut Progress::Dump { position, database }) = place(&mut mark.place) else {
        return Ok(());
    };
    job.show.step("writing", census.bytes, Unit::Bytes);
    let mut writes = Writes::new(job, mark.held);
    writes.lacks_queues = mark.lacks_queues;
    let reached = async |(position, database)| {
        if let Some(place) = place(&mut mark.place) {
            *place = Progress::Dump { position, database };
        }
        mark.lacks = job.lacks();
        job.show.done(position);
        Ok(mark.write(&job.target).await?)
    };
    write_file(file, (position, database), writes, reached).await?;
    job.show.done(census.bytes);
    Ok(())
}

/// Writes a file's keys and libraries from a place on. Tells `reached` now and then up to where all are in the cluster.
pub(crate) async fn write_file(
    file: &(impl Readable + ?Sized),
    from: At,
    mut writes: Writes<'_>,
    mut reached: impl AsyncFnMut(At) -> Result<(), Failed>,
) -> Result<(), Failed> {
    let mut dump = census::open_again(file)?;
    let (position, database) = from;
    if position > 0 {
        dump.go_to(position, database)?;
    }
    let mut marked = Instant::now();
    loop {
        let at = dump.place();
        match dump.item(|_| true)? {
            Item::Key(key) => writes.add_of_file(at, key).await?,
            Item::Library(payload) => writes.beside(libraries::restore(writes.job, &payload)).await?,
            Item::End => break,
        }
        // A look at the clock for each small key would take a tenth of the time.
        if at.0 / LOOK_BYTES != dump.place().0 / LOOK_BYTES && marked.elapsed() >= MARKED {
            let first = writes.first().unwrap_or_else(|| dump.place());
            writes.beside(reached(first)).await?;
            marked = Instant::now();
        }
    }
    writes.finish().await
}

#[cfg(test)]
mod tests {
    use tokio::sync::{oneshot, watch};

    use super::*;
    use crate::import::{Check, Existing, Follow, JobOptions, Show, Target};

    struct Silent;

    impl Show for Silent {
        fn step(&self, _: &str, _: u64, _: Unit) {}
        fn done(&self, _: u64) {}
        fn state(&self, _: &str) {}
        fn say(&self, _: &str) {}
    }

    #[tokio::test(start_paused = true)]
    async fn batches_go_on_while_the_mark_waits_for_one_of_them() {
        let how = JobOptions {
            existing: Existing::Refuse,
            follow: Follow::No,
            check: Check::None,
            skips: false,
            scans: false,
            folder: ".".into(),
        };
        let job = Job::new(Target::new(&[]), how, &Silent, watch::channel(0).1);
        let mut writes = Writes::new(&job, 0);
        let (connected, connection) = oneshot::channel();
        writes.under_way.push(Box::pin(async move {
            connected.send(()).expect("the mark waits");
            Written {
                at: (0, 0),
                bytes: 0,
                refused: Ok(Vec::new()),
            }
        }));
        let mark = async { connection.await.map_err(|e| Failed::told(e.to_string())) };
        let written = tokio::time::timeout(Duration::from_secs(60), writes.beside(mark)).await;
        assert!(matches!(written, Ok(Ok(()))), "{written:?}");
    }
}
