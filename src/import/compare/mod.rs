//! Compares keys of the cluster with what was imported. Both sides are asked for `DUMP`. Its bytes differ between releases, so what they
//! hold is compared.

use std::fs::File;
use std::io;
use std::path::Path;

use bytes::Bytes;
use redis_protocol::resp2::types::BytesFrame as Reply;
use xxhash_rust::xxh3::xxh3_64;

use super::census::{self, Census};
use super::follow::Follower;
use super::job::{Check, Failed, Job, Unit, shown};
use super::mark;
use super::old::{AT_OLD, Old};
use super::pieces;
use super::rdb::{Dump, Entry, Item};
use super::target::{bytes, command, number};
use crate::base::Millis;
use crate::client::Frame;
use crate::machine::commands::hll_registers;
use crate::machine::rdb;
use crate::machine::values::list::{self, End};
use crate::machine::values::stream::{self, Id, Stream};
use crate::machine::values::{Kind, hash, set, zset};

/// Keys in a sample, more or less.
const SAMPLE: u64 = 10_000;
/// Keys that are asked for together.
const PAGE_KEYS: usize = 64;
const PAGE_BYTES: usize = 4 << 20;
/// By how much expiries may differ if the old server tells how much time is left, and not until when.
const ROUNDED_MS: Millis = 2000;
/// How often keys are compared again that clients of the old server may have changed meanwhile.
const TRIES: u32 = 5;
/// Differing keys that are named.
const NAMED: usize = 20;

/// What one side has replied for a key: the payload, empty if there is no such key, and when it expires; 0: never.
type Answer = (Bytes, Millis);

/// What a key holds, and when it expires; 0: never.
#[derive(Debug, PartialEq, Eq)]
struct Held {
    items: Vec<Vec<u8>>,
    expires: Millis,
}

impl Held {
    /// Leaves out fields of hashes that expire about `now`: one side may have removed them already. Both sides need the same `now`.
    fn new((payload, expires): &Answer, now: Millis) -> Held {
        let items = match &payload[..] {
            [] => Vec::new(),
            payload => items(payload, now + ROUNDED_MS),
        };
        Held {
            items,
            expires: *expires,
        }
    }

    /// Whether both hold the same, apart from rounded times.
    fn is_same(&self, other: &Held) -> bool {
        self.items == other.items
            && (self.expires == 0) == (other.expires == 0)
            && self.expires.abs_diff(other.expires) <= ROUNDED_MS
    }
}

fn are_same(one: &Answer, other: &Answer, now: Millis) -> bool {
    Held::new(one, now).is_same(&Held::new(other, now))
}

/// Joins parts so that no others give the same.
fn joined(parts: &[&[u8]]) -> Vec<u8> {
    let mut all = Vec::new();
    for part in parts {
        all.extend_from_slice(&part.len().to_le_bytes());
        all.extend_from_slice(part);
    }
    all
}

/// What a payload of `DUMP` holds, in an order that doesn't depend on the encoding. Without what differs by nature, such as when a
/// consumer was last seen, or the estimate that Redis caches in a HyperLogLog.
fn items(payload: &[u8], now: Millis) -> Vec<Vec<u8>> {
    let Ok(mut value) = rdb::load(payload) else {
        return vec![b"a value that can't be read".to_vec(), payload.to_vec()];
    };
    value.drop_expired(now);
    if let Some(string) = value.as_str() {
        let string = string.to_vec();
        return match hll_registers(&string) {
            Some(registers) => vec![b"HyperLogLog".to_vec(), registers],
            None => vec![string],
        };
    }
    let mut items: Vec<Vec<u8>> = match value.kind() {
        Some(Kind::List) => return list::iter(&value, End::Left).map(|item| item.to_vec()).collect(),
        Some(Kind::Set) => set::iter(&value).map(|item| item.to_vec()).collect(),
        Some(Kind::Zset) => {
            let each = zset::iter(&value);
            each.map(|(member, score)| joined(&[&member, &score.into_inner().to_le_bytes()]))
                .collect()
        }
        Some(Kind::Hash) => {
            let expiry = |field: &[u8]| hash::expiry(&value, field).unwrap_or(0).to_le_bytes();
            let each = hash::iter(&value);
            each.map(|(field, text)| joined(&[&field, &text, &expiry(&field)]))
                .collect()
        }
        Some(Kind::Stream) | None => stream::of(&value).map(of_stream).unwrap_or_default(),
    };
    items.sort_unstable();
    items
}

fn of_stream(stream: &Stream) -> Vec<Vec<u8>> {
    let mut all = vec![stream.last.to_string().into_bytes()];
    for (id, fields) in stream.range(..) {
        let id = id.to_string();
        let parts: Vec<&[u8]> = [id.as_bytes()].into_iter().chain(fields.items()).collect();
        all.push(joined(&parts));
    }
    for (name, group) in stream.groups() {
        all.push(joined(&[name, group.delivered.to_string().as_bytes()]));
        for (id, pending) in group.pending(Id::ZERO) {
            all.push(joined(&[name, id.to_string().as_bytes(), &pending.consumer]));
        }
    }
    all
}

/// Chooses the keys to compare.
pub struct Sample {
    /// One of so many keys.
    each: u64,
    compared: u64,
    /// Keys that were chosen, but are too large.
    large: u64,
    /// The keys that differ.
    differ: Vec<(u16, Bytes)>,
}

impl Sample {
    /// `None`: the user wants no comparison.
    pub fn of(keys: u64, job: &Job<'_>) -> Option<Sample> {
        let each = match job.how.check {
            Check::None => return None,
            Check::Sample => keys / SAMPLE + 1,
            Check::All => 1,
        };
        Some(Sample {
            each,
            compared: 0,
            large: 0,
            differ: Vec::new(),
        })
    }

    pub fn has(&self, key: &[u8]) -> bool {
        xxh3_64(key).is_multiple_of(self.each)
    }

    /// Reads a dump up to the next key that is to be compared. `None` at its end.
    fn next_of(&mut self, dump: &mut Dump<File>) -> io::Result<Option<Entry>> {
        loop {
            let entry = match dump.item(|name| self.has(name))? {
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

    /// Compares keys with those of the old server.
    pub async fn compare_with_old(
        &mut self,
        job: &Job<'_>,
        old: &mut Old,
        database: u16,
        keys: &[&Bytes],
    ) -> Result<(), Failed> {
        let (there, here) = (
            there(job, old, database, keys).await?,
            here(job, database, keys).await?,
        );
        let now = job.now();
        for (&key, (there, here)) in keys.iter().zip(there.iter().zip(&here)) {
            if !self.fits(&there.0) {
                continue;
            }
            self.compared += 1;
            if !are_same(there, here, now) {
                self.differ.push((database, key.clone()));
            }
        }
        Ok(())
    }

    /// Says what was compared.
    ///
    /// # Errors
    /// Keys differ, other than those that were left out.
    pub fn tell(&self, whole: u64, job: &Job<'_>) -> Result<(), Failed> {
        let left_out = job.left_out().told;
        let names = self.differ.iter().map(|(database, key)| shown(*database, key));
        let differ: Vec<String> = names
            .filter(|name| !left_out.iter().any(|line| line.starts_with(name.as_str())))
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
            "{} of {compared} compared keys differ: {}. If clients write to the cluster already, that may be why",
            differ.len(),
            named.join("; ")
        )))
    }
}

/// What the cluster holds in some keys.
async fn here(job: &Job<'_>, database: u16, keys: &[&Bytes]) -> Result<Vec<Answer>, Failed> {
    let asked = keys.iter().flat_map(|key| {
        let ask = |name: &'static str| command(&[name.as_bytes(), &key[..]]);
        [ask("DUMP"), ask("PEXPIRETIME")]
    });
    let asked: Vec<Vec<Bytes>> = asked.collect();
    let replies = job.target.execute(database, &asked).await?;
    let answer = |pair: &[Frame]| {
        let expires = number(&pair[1]).and_then(|at| u64::try_from(at).ok());
        (bytes(&pair[0]).cloned().unwrap_or_default(), expires.unwrap_or(0))
    };
    Ok(replies.chunks_exact(2).map(answer).collect())
}

/// What the old server holds in some keys.
async fn there(job: &Job<'_>, old: &mut Old, database: u16, keys: &[&Bytes]) -> Result<Vec<Answer>, Failed> {
    let dumps = old.dumps(database, keys, || job.now()).await?;
    let answer = |(reply, expires)| match reply {
        Reply::BulkString(payload) => (payload, expires),
        _ => (Bytes::new(), 0),
    };
    Ok(dumps.into_iter().map(answer).collect())
}

/// Keys of one database that were chosen from a dump.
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

/// Compares the cluster with the dumps that were imported, which have these sizes, and `whole` keys together.
pub async fn with_files(files: &[(&Path, u64)], whole: u64, job: &Job<'_>) -> Result<(), Failed> {
    let Some(mut sample) = Sample::of(whole, job) else {
        return Ok(());
    };
    let bytes = files.iter().map(|(_, bytes)| bytes).sum();
    job.show.step("comparing", bytes, Unit::Bytes);
    let (mut page, mut before) = (Page::default(), 0);
    for (file, bytes) in files {
        let mut dump = census::open_again(file)?;
        while let Some(entry) = sample.next_of(&mut dump)? {
            if !mark::is_it(entry.database, &entry.key)
                && let Some(full) = page.add(entry)
            {
                compare(&full, &mut sample, job).await?;
                job.show.done(before + dump.place().0);
            }
        }
        before += bytes;
    }
    compare(&page.entries, &mut sample, job).await?;
    job.show.done(bytes);
    sample.tell(whole, job)
}

/// Compares keys with their entries in a dump.
async fn compare(entries: &[Entry], sample: &mut Sample, job: &Job<'_>) -> Result<(), Failed> {
    let Some(first) = entries.first() else {
        return Ok(());
    };
    let keys: Vec<&Bytes> = entries.iter().map(|entry| &entry.key).collect();
    let here = here(job, first.database, &keys).await?;
    let now = job.now();
    for (entry, here) in entries.iter().zip(here) {
        // The cluster's clock may be a little behind.
        if entry.expires != 0 && entry.expires <= now + ROUNDED_MS {
            continue;
        }
        let imported = (entry.payload.clone().unwrap_or_default(), entry.expires);
        sample.compared += 1;
        if Held::new(&here, now) != Held::new(&imported, now) {
            sample.differ.push((entry.database, entry.key.clone()));
        }
    }
    Ok(())
}

/// Compares the cluster with the old server, for keys in the dump that was imported, and goes on importing changes meanwhile. Returns the
/// keys that clients of the old server change all the time, so that they can't be compared yet.
pub async fn with_server(
    file: &Path,
    census: &Census,
    job: &Job<'_>,
    follower: &mut Follower<'_>,
) -> Result<Vec<(u16, Bytes)>, Failed> {
    let whole = census.keys.values().sum();
    let Some(mut sample) = Sample::of(whole, job) else {
        return Ok(Vec::new());
    };
    job.show.step("comparing", census.bytes, Unit::Bytes);
    let (mut dump, mut page) = (census::open_again(file)?, Page::default());
    loop {
        let (full, is_end) = match sample.next_of(&mut dump)? {
            Some(entry) => (page.add(entry), false),
            None => (Some(std::mem::take(&mut page.entries)), true),
        };
        if let Some(full) = full.filter(|full| !full.is_empty()) {
            let keys: Vec<&Bytes> = full.iter().map(|entry| &entry.key).collect();
            let database = full.first().map_or(0, |entry| entry.database);
            sample
                .compare_with_old(job, &mut follower.old, database, &keys)
                .await?;
            while follower.advance().await? {}
            job.show.done(dump.place().0);
        }
        if is_end {
            break;
        }
    }
    let busy = again(&mut sample, job, follower).await?;
    sample.compared -= busy.len() as u64;
    sample.tell(whole, job)?;
    Ok(busy)
}

/// Compares keys that differed once more, since clients may have changed them between the two questions. Returns those that change all the
/// time.
async fn again(
    sample: &mut Sample,
    job: &Job<'_>,
    follower: &mut Follower<'_>,
) -> Result<Vec<(u16, Bytes)>, Failed> {
    let mut busy = Vec::new();
    for (database, key) in std::mem::take(&mut sample.differ) {
        let mut same = None;
        for _ in 0..TRIES {
            let before = there(job, &mut follower.old, database, &[&key]).await?;
            follower.catch_up().await?;
            let here = here(job, database, &[&key]).await?;
            let after = there(job, &mut follower.old, database, &[&key]).await?;
            let now = job.now();
            let is_same = |a: &[Answer], b: &[Answer]| a.iter().zip(b).all(|(a, b)| are_same(a, b, now));
            // If the old server's hasn't changed, the cluster has had the time to get it.
            if is_same(&before, &after) {
                same = Some(is_same(&here, &after));
                break;
            }
        }
        match same {
            Some(true) => {}
            Some(false) => sample.differ.push((database, key)),
            None => busy.push((database, key)),
        }
    }
    Ok(busy)
}

/// Compares the keys that changed all the time, now that clients write no more.
pub async fn last(busy: Vec<(u16, Bytes)>, job: &Job<'_>, follower: &mut Follower<'_>) -> Result<(), Failed> {
    if busy.is_empty() {
        return Ok(());
    }
    let whole = busy.len() as u64;
    let mut sample = Sample {
        each: 1,
        compared: whole,
        large: 0,
        differ: busy,
    };
    let still = again(&mut sample, job, follower).await?;
    if !still.is_empty() {
        let text = format!(
            "{} keys could not be compared, since clients of the old server still change them",
            still.len()
        );
        job.show.say(&text);
    }
    sample.compared -= still.len() as u64;
    sample.tell(whole, job)
}

/// Says how many keys the databases have, here and at the old server, and why it may have more.
pub async fn sizes_at_old(job: &Job<'_>, databases: Vec<(u16, u64)>, old: &mut Old) -> Result<(), Failed> {
    let fewer = sizes(job, databases, AT_OLD).await?;
    // The import is complete, so it doesn't fail if the server has ended meanwhile.
    let expiring = old.expiring().await.unwrap_or_default();
    if fewer.iter().any(|database| expiring.contains(database)) {
        job.show.say(
            "the old server can have more keys than the cluster, since it also counts expired keys that it hasn't deleted yet. While its \
             clients are paused, it deletes none",
        );
    }
    Ok(())
}

/// Says how many keys the databases have, here and `there`. Returns those that have fewer here.
pub async fn sizes(job: &Job<'_>, databases: Vec<(u16, u64)>, there: &str) -> Result<Vec<u16>, Failed> {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::rdb::dump;
    use crate::machine::values::Value;

    #[test]
    fn equal_sets_in_another_order_are_equal() {
        let payload = |members: [&[u8]; 2]| dump(&set::of(members)).expect("it is small");
        let (one, other) = (payload([b"a", b"b"]), payload([b"b", b"a"]));
        assert_eq!(items(&one, 0), items(&other, 0));
        assert_ne!(items(&one, 0), items(&payload([b"a", b"c"]), 0));
    }

    #[test]
    fn a_field_that_expires_during_the_comparison_makes_no_difference() {
        let mut value = Value::empty(Kind::Hash);
        let mut answer = |field: &[u8], expires| {
            assert!(hash::insert(&mut value, field, b"text"));
            assert!(expires == 0 || hash::expire(&mut value, field, expires));
            (Bytes::from(dump(&value).expect("it is small")), 0)
        };
        let (without, with, later) = (answer(b"a", 0), answer(b"b", 5001), answer(b"c", 50_000));
        assert!(are_same(&without, &with, 5000));
        assert!(!are_same(&without, &with, 1000) && !are_same(&with, &later, 5000));
    }

    #[test]
    fn joined_parts_are_not_confused() {
        assert_ne!(joined(&[b"ab", b"c"]), joined(&[b"a", b"bc"]));
    }
}
