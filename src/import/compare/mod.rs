//! Compares keys of the cluster with those of a running source, or of the files that were imported.

mod counts;
mod values;

use std::io;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::census;
use super::job::{Check, Failed, Job, Unit, shown};
use super::mark::{self, Mark};
use super::pieces;
use super::rdb::{Dump, Entry, Item};
use super::readable::Readable;
use super::source::{Source, Walk};
use super::target::{bytes, command, number};
use crate::base::Millis;
use crate::client::Frame;
use crate::machine::rdb::{may_be_native, may_be_queue};
pub(crate) use counts::Counts;
use values::{Answer, ComparableValue, ROUNDED_MS, are_same, becomes, may_drift};

/// Keys in a sample, more or less.
pub(crate) const SAMPLE: u64 = 10_000;
/// Keys that are asked for together.
const PAGE_KEYS: usize = 100;
const PAGE_BYTES: usize = 4 << 20;
/// Differing keys that are named.
const NAMED: usize = 20;

/// Chooses the keys to compare: one of so many.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Choice(u64);

impl Choice {
    pub(crate) const ALL: Choice = Choice(1);

    /// `None`: the user wants no comparison.
    pub(crate) fn of(keys: u64, job: &Job<'_>) -> Option<Choice> {
        match job.how.check {
            Check::None => None,
            Check::Sample => Some(Choice(keys / SAMPLE + 1)),
            Check::All => Some(Choice::ALL),
        }
    }

    pub(crate) fn has(self, key: &[u8]) -> bool {
        xxh3_64(key).is_multiple_of(self.0)
    }
}

/// A key that isn't the same on both sides.
pub(crate) struct Difference {
    pub name: (u16, Bytes),
    /// Whether it is a hash or a JSON document at a running source.
    pub may_drift: bool,
    /// Whether it is a stream there that may have delayed entries or settings for dead letters.
    pub is_queue: bool,
}

/// A comparison under way.
pub(crate) struct Sample {
    choice: Choice,
    /// Keys that the source has listed.
    seen: u64,
    compared: u64,
    /// Keys that were chosen, but are too large.
    large: u64,
    differ: Vec<Difference>,
}

impl Sample {
    pub(crate) fn new(choice: Choice) -> Sample {
        Sample {
            choice,
            seen: 0,
            compared: 0,
            large: 0,
            differ: Vec::new(),
        }
    }

    /// `None`: the user wants no comparison.
    fn of(keys: u64, job: &Job<'_>) -> Option<Sample> {
        Choice::of(keys, job).map(Sample::new)
    }

    /// Reads a dump up to the next key that is to be compared. `None` at its end.
    fn next_of(&mut self, dump: &mut Dump<impl io::Read>) -> io::Result<Option<Entry>> {
        loop {
            let entry = match dump.item(|name| self.choice.has(name) || mark::is_it(0, name))? {
                Item::Key(key) if key.value.as_ref().is_ok_and(|value| !value.is_empty()) => key.into_entry(),
                Item::Key(_) | Item::Library(_) => continue,
                Item::End => return Ok(None),
            };
            if entry.payload.as_ref().is_ok_and(|payload| self.fits(payload)) {
                return Ok(Some(entry));
            }
        }
    }

    /// Whether the cluster can `DUMP` such a value. Counts those that it can't.
    fn fits(&mut self, payload: &[u8]) -> bool {
        let is_large = pieces::are_needed(payload);
        self.large += u64::from(is_large);
        !is_large
    }

    /// Compares the chosen ones among the source's next keys. Returns false if there are no more.
    pub(crate) async fn compare_page(
        &mut self,
        walk: &mut Walk,
        source: &mut Source,
        job: &Job<'_>,
    ) -> Result<bool, Failed> {
        let Some(mut keys) = walk.page(source).await? else {
            return Ok(false);
        };
        self.seen += keys.len() as u64;
        keys.retain(|(_, key)| self.choice.has(key));
        self.compare_keys(keys, source, job).await?;
        job.show.done(self.seen);
        Ok(true)
    }

    /// Compares keys with those of the source.
    pub(crate) async fn compare_keys(
        &mut self,
        keys: impl IntoIterator<Item = (u16, Bytes)>,
        source: &mut Source,
        job: &Job<'_>,
    ) -> Result<(), Failed> {
        let keys = keys
            .into_iter()
            .filter(|(database, key)| !mark::is_it(*database, key));
        for batch in source.batches(keys) {
            let old = &mut source.masters[batch.master].old;
            let mut page = Page::default();
            for entry in old.entries(batch.database, &batch.keys, || job.now()).await? {
                let is_compared = match &entry.payload {
                    Ok(payload) => self.fits(payload),
                    Err(_) => !job.lacks(),
                };
                if is_compared && let Some(full) = page.add(entry) {
                    self.compare_entries(full, job).await?;
                }
            }
            self.compare_entries(page.entries, job).await?;
        }
        Ok(())
    }

    async fn compare_entries(&mut self, entries: Vec<Entry>, job: &Job<'_>) -> Result<(), Failed> {
        let here = here(job, &entries).await?;
        let now = job.now();
        for (entry, here) in entries.into_iter().zip(here) {
            self.compared += 1;
            let is_same = |payload: &Bytes| are_same(&(payload.clone(), entry.expires), &here, now);
            if !entry.payload.as_ref().is_ok_and(is_same) {
                self.differ.push(Difference {
                    is_queue: entry.payload.as_ref().is_ok_and(|payload| may_be_queue(payload)),
                    may_drift: entry.payload.is_ok_and(|payload| may_drift(&payload)),
                    name: (entry.database, entry.key),
                });
            }
        }
        Ok(())
    }

    /// Takes back the comparison of differing keys for which there is a reason.
    pub(crate) fn excuse(&mut self, mut has_reason: impl FnMut(&Difference) -> bool) {
        let before = self.differ.len();
        self.differ.retain(|difference| !has_reason(difference));
        self.compared -= (before - self.differ.len()) as u64;
    }

    /// Says what was compared.
    ///
    /// # Errors
    /// Keys differ, other than those that were left out.
    pub(crate) fn tell(&self, whole: u64, job: &Job<'_>) -> Result<(), Failed> {
        let left_out = job.left_out().told;
        let names = self
            .differ
            .iter()
            .map(|Difference { name, .. }| shown(name.0, &name.1));
        let differ: Vec<String> = names
            .filter(|name| !left_out.iter().any(|line| line.contains(name.as_str())))
            .collect();
        let compared = self.compared;
        if self.large > 0 {
            job.show
                .say(&format!("keys that are too large to be compared: {}", self.large));
        }
        if differ.is_empty() {
            let text =
                format!("compared {compared} of {whole} keys, with values and expiries: all are equal");
            job.show.say(&text);
            return Ok(());
        }
        let named = &differ[..differ.len().min(NAMED)];
        Err(Failed::told(format!(
            "{} of {compared} compared keys differ: {}. If clients write to the cluster already, or it evicts keys, that may be why",
            differ.len(),
            named.join("; ")
        )))
    }
}

/// What the cluster holds in the keys of these entries, which are of one database.
async fn here(job: &Job<'_>, entries: &[Entry]) -> Result<Vec<Answer>, Failed> {
    let Some(&Entry { database, .. }) = entries.first() else {
        return Ok(Vec::new());
    };
    let asked = entries.iter().flat_map(|Entry { key, payload, .. }| {
        let is_native = payload.as_deref().is_ok_and(may_be_native);
        let ask = |name: &'static str| command(&[name.as_bytes(), &key[..]]);
        [
            ask(if is_native { "STANDBYDUMP" } else { "DUMP" }),
            ask("PEXPIRETIME"),
        ]
    });
    let asked: Vec<Vec<Bytes>> = asked.collect();
    let replies = job.target.execute(database, &asked).await?;
    let answer = |pair: &[Frame]| {
        let expires = number(&pair[1]).and_then(|at| u64::try_from(at).ok());
        (bytes(&pair[0]).cloned().unwrap_or_default(), expires.unwrap_or(0))
    };
    Ok(replies.chunks_exact(2).map(answer).collect())
}

/// Keys of one database that were chosen.
#[derive(Default)]
struct Page {
    entries: Vec<Entry>,
    bytes: usize,
}

impl Page {
    /// Adds a key. Returns the keys before it if they should be compared first.
    fn add(&mut self, entry: Entry) -> Option<Vec<Entry>> {
        let size = entry.payload.as_ref().map_or(0, Bytes::len);
        let is_full = self.entries.len() >= PAGE_KEYS || self.bytes + size > PAGE_BYTES;
        let other = self
            .entries
            .first()
            .is_some_and(|first| first.database != entry.database);
        let full = (is_full || other).then(|| std::mem::take(self).entries);
        self.bytes += size;
        self.entries.push(entry);
        full.filter(|full| !full.is_empty())
    }
}

/// Compares the cluster with the dumps that were imported, each with its size and by how much its times were set back. They have `whole`
/// keys together. Returns the mark that they have if they were written during an import.
pub(crate) async fn with_files<O: Readable + ?Sized>(
    files: &[(&O, u64, Millis)],
    whole: u64,
    job: &Job<'_>,
) -> Result<Option<Mark>, Failed> {
    let Some(mut sample) = Sample::of(whole, job) else {
        return Ok(None);
    };
    let bytes = files.iter().map(|(_, bytes, _)| bytes).sum();
    job.show.step("comparing", bytes, Unit::Bytes);
    let (mut page, mut before, mut found) = (Page::default(), 0, None);
    for (file, bytes, rewind_ms) in files {
        let mut dump = census::open_again(*file)?;
        while let Some(entry) = sample.next_of(&mut dump)? {
            if mark::is_it(entry.database, &entry.key) {
                found = entry.payload.ok().and_then(|payload| Mark::of(&payload));
            } else if let Some(full) = page.add(entry.rewound(*rewind_ms)) {
                compare(&full, &mut sample, job).await?;
                job.show.done(before + dump.place().0);
            }
        }
        before += bytes;
    }
    compare(&page.entries, &mut sample, job).await?;
    job.show.done(bytes);
    sample.tell(whole, job).map(|()| found)
}

/// Compares keys with their entries in a dump.
async fn compare(entries: &[Entry], sample: &mut Sample, job: &Job<'_>) -> Result<(), Failed> {
    let here = here(job, entries).await?;
    let now = job.now();
    for (entry, here) in entries.iter().zip(here) {
        // The cluster's clock may be a little behind.
        if entry.expires != 0 && entry.expires <= now + ROUNDED_MS {
            continue;
        }
        let imported = (entry.payload.clone().unwrap_or_default(), entry.expires);
        sample.compared += 1;
        let has_gone_on = || here.1 == imported.1 && becomes(&imported.0, &here.0);
        if ComparableValue::new(&here, now) != ComparableValue::new(&imported, now) && !has_gone_on() {
            sample.differ.push(Difference {
                name: (entry.database, entry.key.clone()),
                may_drift: false,
                is_queue: false,
            });
        }
    }
    Ok(())
}

/// Compares the cluster with a source that nobody writes to.
pub(crate) async fn with_source(source: &mut Source, job: &Job<'_>) -> Result<(), Failed> {
    let mut walk = Walk::new(source).await?;
    let Some(mut sample) = Sample::of(walk.whole, job) else {
        return Ok(());
    };
    job.show.step("comparing", walk.whole, Unit::Keys);
    while sample.compare_page(&mut walk, source, job).await? {}
    sample.tell(walk.whole, job)
}

/// Says how many keys the databases have, here and `there`. Returns those that have fewer here.
pub(crate) async fn sizes(
    job: &Job<'_>,
    databases: Vec<(u16, u64)>,
    there: &str,
) -> Result<Vec<u16>, Failed> {
    let mut fewer = Vec::new();
    for (database, imported) in databases {
        let here = job.target.size(database).await?;
        let text = format!("database {database}: {here} keys in the cluster, {imported} {there}");
        job.show.say(&text);
        if here < imported {
            fewer.push(database);
        }
    }
    Ok(fewer)
}
