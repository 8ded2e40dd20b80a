//! Restores backups: RDB files, one for each shard of the cluster that they were taken of. Several are written at the same time,
//! since the keys of one file mostly go to one shard.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::{self, Read};

use futures::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};

use super::follow::{Release, SHIFT};
use super::job::{Existing, Failed, Job, Unit, shown};
use super::mark::{self, Mark, Progress};
use super::pieces::{Pieces, SMALL_BYTES};
use super::rdb::{Dump, Item, Key};
use super::readable::Readable;
use super::store::{At, Writes, write_file};
use super::{begin, compare};
use crate::machine::rdb::{Refused, form};

const FILES_AT_ONCE: usize = 4;

/// What a file has.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contents {
    /// The number of keys in each database.
    pub keys: BTreeMap<u16, u64>,
    /// Those of them that never expire.
    pub lasting: BTreeMap<u16, u64>,
    pub libraries: u64,
    /// Keys that a cluster can't take back, each with the reason.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refused: Vec<String>,
    /// Whether an import or restore was under way, so that the backup may lack keys.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_partial: bool,
}

/// A file of a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupFile<O> {
    pub origin: O,
    pub bytes: u64,
    pub contents: Contents,
    /// By how much the times in it are set back; see [`Entry::rewound`](super::rdb::Entry::rewound).
    pub rewind_ms: u64,
}

/// Reads a file from its begin to its end, and checks that it is whole. With `decodes`, also that small values can be read; large ones are
/// decoded in any case.
///
/// # Errors
/// The file is damaged, or can't be read.
pub fn look_through(file: impl Read, decodes: bool) -> io::Result<Contents> {
    let mut dump = Dump::open(file)?;
    let mut found = Contents::default();
    loop {
        match dump.item(|_| true)? {
            Item::Key(key) if mark::is_it(key.database, key.name) => {
                let mark = key
                    .into_entry()
                    .payload
                    .ok()
                    .and_then(|payload| Mark::of(&payload));
                found.is_partial = mark.is_some_and(|mark| is_partial(&mark));
            }
            Item::Key(key) => found.add(key, decodes)?,
            Item::Library(_) => found.libraries += 1,
            Item::End => break,
        }
    }
    Ok(found)
}

/// Whether a cluster with this mark may lack keys. A standby that has loaded its source doesn't.
fn is_partial(mark: &Mark) -> bool {
    mark.held != SHIFT || !mark.has_loaded()
}

impl Contents {
    /// Counts a key, and decodes its value if that is large or if `decodes`.
    fn add(&mut self, key: Key<'_>, decodes: bool) -> io::Result<()> {
        *self.keys.entry(key.database).or_default() += 1;
        // Such a hash may be gone one day although it has no expiry itself.
        let has_expiring_fields = matches!(key.form, form::HASH_METADATA | form::HASH_LISTPACK_EX);
        if key.expires == 0 && !has_expiring_fields {
            *self.lasting.entry(key.database).or_default() += 1;
        }
        if !decodes && key.value.as_ref().is_ok_and(|value| value.len() <= SMALL_BYTES) {
            return Ok(());
        }
        let entry = key.into_entry();
        let named = |why: &dyn Display| format!("{}: {why}", shown(entry.database, &entry.key));
        match entry.payload.as_deref().map(Pieces::of) {
            Ok(Ok(_)) => {}
            Ok(Err(why @ Refused::TooLarge(_))) => self.refused.push(named(&why)),
            Ok(Err(why)) => return Err(io::Error::other(named(&why))),
            Err(why) => self.refused.push(named(why)),
        }
        Ok(())
    }
}

/// Writes the keys and libraries of a backup into the cluster. `name` tells it from other backups, so that an interrupted restore goes on.
/// `prepare` runs once the cluster has room for them.
///
/// # Errors
/// The restore is not complete. What it has written stays, and the next one goes on from there.
pub async fn from_backup(
    name: &str,
    files: &[BackupFile<impl Readable>],
    job: &Job<'_>,
    prepare: impl AsyncFnOnce() -> Result<(), String>,
) -> Result<(), Failed> {
    let restore = async {
        let mut fits = Ok(());
        for refused in files.iter().flat_map(|file| &file.contents.refused) {
            // Lists all of them before it fails, so that the user can decide about `--skip`.
            let left = job.leave_out(refused.clone());
            fits = fits.and(left);
        }
        fits?;
        let keys = sum(files.iter().map(|file| &file.contents.keys));
        let databases: Vec<u16> = keys.keys().copied().collect();
        if job.how.existing == Existing::Replace {
            empty(&databases, job).await?;
        }
        let first = Progress::Files(vec![(0, 0); files.len()]);
        let new = Mark::new(format!("the backup {name}"), first);
        let mut begun = begin::at(job, &databases, new).await?;
        prepare().await.map_err(Failed::told)?;
        if !begun.releasing {
            write(files, job, begun.clone()).await?;
            let sized: Vec<_> = files
                .iter()
                .map(|file| (&file.origin, file.bytes, file.rewind_ms))
                .collect();
            if let Some(found) = compare::with_files(&sized, keys.values().sum(), job).await? {
                take_on(&found, &mut begun, job).await?;
            }
        }
        if begun.releasing {
            Release::new(SHIFT).unshift(job).await?;
        }
        begin::end(job).await?;
        count(files, &keys, job).await
    };
    job.unless_stopped(Box::pin(restore)).await
}

/// Deals with the import that was under way when the backup was taken. A standby's backup is promoted, or its keys would never expire.
pub(super) async fn take_on(found: &Mark, own: &mut Mark, job: &Job<'_>) -> Result<(), Failed> {
    if is_partial(found) {
        job.show.say("warning: this copy was made during an import or restore, so it may lack keys or their true expiry");
    }
    (own.releasing, own.lineage, own.lacks) = (found.held == SHIFT, found.lineage, job.lacks());
    Ok(own.write(&job.target).await?)
}

/// Deletes all keys and functions, and with them the mark of an interrupted restore: clients may have written since.
async fn empty(databases: &[u16], job: &Job<'_>) -> Result<(), Failed> {
    // Nothing is deleted if the backup doesn't fit.
    for &database in databases {
        begin::size(job, database).await?;
    }
    let client = job.target.client(0).await?;
    client.command(&["FLUSHALL"], true).await?;
    for &database in databases.iter().chain(&[0]) {
        job.target.delete_reserved(database).await?;
    }
    client.command(&["FUNCTION", "FLUSH"], false).await?;
    Ok(())
}

fn sum<'a>(all: impl Iterator<Item = &'a BTreeMap<u16, u64>>) -> BTreeMap<u16, u64> {
    let mut sums: BTreeMap<u16, u64> = BTreeMap::new();
    for (&database, &keys) in all.flatten() {
        *sums.entry(database).or_default() += keys;
    }
    sums
}

async fn write(files: &[BackupFile<impl Readable>], job: &Job<'_>, mark: Mark) -> Result<(), Failed> {
    let Progress::Files(begun) = &mark.place else {
        return Err(Failed::told("this restore was begun in another way"));
    };
    job.show
        .step("writing", files.iter().map(|file| file.bytes).sum(), Unit::Bytes);
    let places = RefCell::new(begun.clone());
    // An older mark may overtake a newer one. Then a restore that is interrupted only repeats more.
    let reached = async |number: usize, at: At| {
        places.borrow_mut()[number] = at;
        let places = places.borrow().clone();
        job.show.done(places.iter().map(|(position, _)| position).sum());
        let mark = Mark {
            place: Progress::Files(places),
            lacks: job.lacks(),
            ..mark.clone()
        };
        Ok(mark.write(&job.target).await?)
    };
    let reached = &reached;
    let left = files
        .iter()
        .zip(begun)
        .enumerate()
        .filter(|(_, (file, from))| from.0 < file.bytes);
    let writes = left.map(|(number, (file, &from))| async move {
        let mut writes = Writes::new(job, 0);
        writes.rewind_ms = file.rewind_ms;
        write_file(&file.origin, from, writes, async |at| reached(number, at).await).await?;
        reached(number, (file.bytes, 0)).await
    });
    stream::iter(writes)
        .buffer_unordered(FILES_AT_ONCE)
        .try_collect()
        .await
}

/// Compares the number of keys in the cluster with that in the backup. Some may have expired since.
async fn count(
    files: &[BackupFile<impl Readable>],
    keys: &BTreeMap<u16, u64>,
    job: &Job<'_>,
) -> Result<(), Failed> {
    let fewer = compare::sizes(job, keys.clone().into_iter().collect(), "in the backup").await?;
    let refused = files
        .iter()
        .map(|file| file.contents.refused.len() as u64)
        .sum::<u64>();
    for (database, lasting) in sum(files.iter().map(|file| &file.contents.lasting)) {
        let here = job.target.size(database).await?;
        if here + refused < lasting {
            return Err(Failed::told(format!(
                "database {database} has {here} keys, and the backup {lasting} that never expire. If clients delete keys already, that \
                 may be why"
            )));
        }
    }
    if !fewer.is_empty() && job.left_out().told.is_empty() {
        job.show
            .say("keys that have expired since the backup are not restored");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::limits::BULK_BYTES_MAX;
    use crate::machine::rdb::file::FileWriter;
    use crate::machine::values::{Blob, Kind, Value, hash};

    fn looked_through(bytes: &[u8], decodes: bool) -> io::Result<Contents> {
        look_through(bytes, decodes)
    }

    #[test]
    fn a_whole_file_is_counted_and_a_damaged_one_refused() {
        let value = Value::Str(Blob::from(&b"some text"[..]));
        let mut written = FileWriter::begin(0);
        written.library(b"#!lua name=l");
        for database in [0, 3] {
            written.database(database);
            written.key(b"a", value.view(), None).expect("a value");
            written.key(b"b", value.view(), Some(7)).expect("a value");
            written
                .key(mark::NAME.as_bytes(), value.view(), None)
                .expect("a value");
        }
        let mut bytes = written.end();
        let expected = Contents {
            keys: [(0, 2), (3, 3)].into(),
            lasting: [(0, 1), (3, 2)].into(),
            libraries: 1,
            ..Contents::default()
        };
        for decodes in [false, true] {
            let found = looked_through(&bytes, decodes).expect("it is whole");
            assert_eq!(found, expected);
        }
        assert!(looked_through(&bytes[..bytes.len() - 1], false).is_err());
        let last = bytes.len() - 20;
        bytes[last] ^= 1;
        assert!(looked_through(&bytes, false).is_err());
    }

    #[test]
    fn a_value_that_unpacks_to_more_than_a_cluster_takes_is_named() {
        let length = |bytes: usize| {
            let bytes = u32::try_from(bytes).expect("it is below 4 GiB");
            [&[0x80][..], &bytes.to_be_bytes()].concat()
        };
        // A compressed string. How long it claims to be is known before it is unpacked.
        let packed = vec![0; 1 << 20];
        let string = [&length(packed.len())[..], &length(BULK_BYTES_MAX + 1), &packed].concat();
        let mut written = FileWriter::begin(0);
        written.database(0);
        written.add(&[&[form::STRING, 1, b'a', 0xc3][..], &string].concat());
        let found = looked_through(&written.end(), false).expect("the file is whole");
        assert_eq!(found.keys, [(0, 1)].into());
        assert!(
            matches!(&found.refused[..], [one] if one.contains("key \"a\"")),
            "{:?}",
            found.refused
        );
    }

    #[test]
    fn a_hash_whose_fields_expire_may_be_gone_after_a_restore() {
        let mut value = Value::empty(Kind::Hash);
        assert!(hash::insert(
            &mut value,
            b"field",
            b"text",
            crate::machine::Rules::NEWEST
        ));
        let mut written = FileWriter::begin(0);
        written.database(0);
        written.key(b"lasts", value.view(), None).expect("a value");
        assert!(hash::expire(&mut value, b"field", 1000));
        written.key(b"expires", value.view(), None).expect("a value");
        let found = looked_through(&written.end(), false).expect("it is whole");
        assert_eq!(found.keys, [(0, 2)].into());
        assert_eq!(found.lasting, [(0, 1)].into());
    }
}
