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
use super::keys::{shared_slot, write_all, write_large};
use super::mark::{self, Mark, Place};
use super::pieces;
use super::rdb::{Entry, Item};
use super::target::{command, refusal};
use crate::base::Millis;

/// Limits of a batch, whose commands are sent together.
const BATCH_COMMANDS: usize = 128;
const BATCH_KEYS: usize = 2000;
const BATCH_BYTES: usize = 512 << 10;
/// Batches under way, and their size together. A single value may be larger.
const BATCHES: usize = 12;
const BATCHES_BYTES: usize = 64 << 20;
/// How often the mark is moved.
const MARKED: Duration = Duration::from_secs(1);

/// A position in the dump, and the database there.
pub type At = (u64, u16);

/// Keys of one database.
#[derive(Default)]
struct Batch {
    at: At,
    database: u16,
    /// The keys of each command.
    runs: Vec<Vec<Entry>>,
    /// The slot of the keys that can join the last command.
    slot: Option<u16>,
    keys: usize,
    bytes: usize,
}

/// A batch that was written: where it began, its size, and the keys in it that the cluster refuses.
type Written = (At, usize, Result<Vec<String>, Failed>);

/// The batches under way.
pub struct Writes<'a> {
    job: &'a Job<'a>,
    /// No key expires before this time.
    held: Millis,
    batch: Batch,
    under_way: FuturesUnordered<LocalBoxFuture<'a, Written>>,
    /// Where the batches under way begin.
    begun: BTreeSet<At>,
    bytes: usize,
}

impl<'a> Writes<'a> {
    pub fn new(job: &'a Job<'_>, held: Millis) -> Writes<'a> {
        Writes {
            job,
            held,
            batch: Batch::default(),
            under_way: FuturesUnordered::new(),
            begun: BTreeSet::new(),
            bytes: 0,
        }
    }

    /// Writes a key soon. Waits while too many are under way.
    pub async fn add(&mut self, at: At, entry: Entry) -> Result<(), Failed> {
        let Ok(payload) = &entry.payload else {
            // The user has been told.
            return Ok(());
        };
        if entry.database == 0 && entry.key == mark::NAME {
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
        if self.batch.database != entry.database
            || self.batch.runs.len() >= BATCH_COMMANDS
            || self.batch.keys >= BATCH_KEYS
            || self.batch.bytes + bytes > BATCH_BYTES
        {
            self.send().await?;
        }
        let (batch, slot) = (&mut self.batch, shared_slot(&entry));
        if batch.runs.is_empty() {
            (batch.at, batch.database) = (at, entry.database);
        }
        match batch.runs.last_mut() {
            Some(run) if slot.is_some() && slot == batch.slot => run.push(entry),
            _ => batch.runs.push(vec![entry]),
        }
        batch.slot = slot;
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

    fn ended(&mut self, (at, bytes, refused): Written) -> Result<(), Failed> {
        for what in refused? {
            self.job.leave_out(what)?;
        }
        self.begun.remove(&at);
        self.bytes -= bytes;
        Ok(())
    }

    /// The first place whose key may not be written yet. `None`: all are that were added.
    fn first(&self) -> Option<At> {
        let waiting = (!self.batch.runs.is_empty()).then_some(self.batch.at);
        self.begun.first().copied().or(waiting)
    }

    /// Waits until all keys are written.
    pub async fn finish(&mut self) -> Result<(), Failed> {
        self.send().await?;
        while !self.under_way.is_empty() {
            self.end_one().await?;
        }
        Ok(())
    }
}

async fn write(job: &Job<'_>, held: Millis, batch: Batch) -> Written {
    let refused = write_all(job, held, batch.database, &batch.runs).await;
    (batch.at, batch.bytes, refused)
}

/// Writes the rest of a dump, and moves the mark meanwhile.
pub async fn dump(file: &Path, census: &Census, job: &Job<'_>, mut mark: Mark) -> Result<Mark, Failed> {
    let Place::Dump { position, database } = mark.place else {
        return Ok(mark);
    };
    job.show.step("writing", census.bytes, Unit::Bytes);
    let writes = Writes::new(job, mark.held);
    let reached = async |(position, database)| {
        mark.place = Place::Dump { position, database };
        job.show.done(position);
        Ok(mark.write(&job.target).await?)
    };
    write_file(file, (position, database), writes, reached).await?;
    job.show.done(census.bytes);
    Ok(mark)
}

/// Writes a file's keys and libraries from a place on. Tells `reached` now and then up to where all are in the cluster.
pub async fn write_file(
    file: &Path,
    from: At,
    mut writes: Writes<'_>,
    mut reached: impl AsyncFnMut(At) -> Result<(), Failed>,
) -> Result<(), Failed> {
    let mut dump = census::open_again(file)?;
    if from.0 > 0 {
        dump.go_to(from)?;
    }
    let mut marked = Instant::now();
    loop {
        let at = dump.place();
        match dump.item()? {
            Item::Key(entry) => writes.add(at, entry).await?,
            Item::Library(payload) => writes.beside(library(writes.job, &payload)).await?,
            Item::End => break,
        }
        if marked.elapsed() >= MARKED {
            let first = writes.first().unwrap_or_else(|| dump.place());
            writes.beside(reached(first)).await?;
            marked = Instant::now();
        }
    }
    writes.finish().await
}

/// Loads libraries of functions, in the form of `FUNCTION DUMP`.
pub async fn library(job: &Job<'_>, payload: &[u8]) -> Result<(), Failed> {
    let restore = command(&[&b"FUNCTION"[..], b"RESTORE", payload, b"REPLACE"]);
    match job.target.client(0).await?.command(&restore, true).await {
        Ok(_) => Ok(()),
        Err(error) => match refusal(&error) {
            Some(why) => job.leave_out(format!("a library of functions: {why}")),
            None => Err(error.into()),
        },
    }
}
