//! Copies of a shard at one moment, for backups and exports. A copy has only pointers, so it is taken at once. Another thread encodes it,
//! part by part, while the shard goes on.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::Libraries;
use crate::commands::with_returned;
use crate::feed::Feed;
use crate::keyspace::slots::place_of;
use crate::keyspace::{Database, FrozenDatabase, Slot, Stored};
use crate::rdb::Refused;
use crate::rdb::file::{Dialect, FileWriter};
use crate::shard::Shard;
use crate::values::Value;
use quorate_base::database::{DATABASES_MAX, LEDGERS, split};
use quorate_base::limits::COPY_PART_BYTES;
use quorate_base::{AttemptId, Millis};

/// Keys that are looked up at once.
const PAGE_KEYS: usize = 1024;
/// A running cluster confirms a loan much sooner than this if the client has got the element. Younger loans count as delivered, or a backup
/// would bring back jobs that workers received just before it began.
const OVERDUE_MS: Millis = 1000;

/// A key with its overdue loans put back, for [`Dialect::Backup`].
#[derive(Debug)]
struct Returned {
    value: Value,
    expires: Option<Millis>,
    /// Whether the pops had taken all its elements, so that the shard lacks the key.
    is_absent: bool,
}

/// The keys of a shard at one moment, and its libraries of functions. Later writes don't change them.
#[derive(Debug)]
pub struct ShardCopy {
    databases: Vec<FrozenDatabase>,
    sizes: BTreeMap<u16, u64>,
    /// By database and name.
    returned: BTreeMap<u16, BTreeMap<Bytes, Returned>>,
    libraries: Libraries,
    /// Replicated time.
    time: Millis,
    /// The highest version that a key has had.
    version: u64,
}

/// The place where a part of a copy begins. The default is the first one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartStart {
    pub database: u16,
    /// The number of the slot among those of the database that are in the copy.
    pub slot: u16,
    /// The key's place, as `keyspace/slots.rs` defines it.
    pub place: u64,
    /// Bytes of the part that the reader has already.
    pub skip: u64,
}

/// Some keys of a copy, encoded as in an RDB file. The first part has the libraries, too.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Part {
    pub bytes: Vec<u8>,
    /// Where the next part begins. `None`: this is the last one.
    pub next: Option<PartStart>,
}

impl Shard {
    /// Copies the keys, if all slots are closed under this id and no transaction changes them any more.
    #[must_use]
    pub fn copy(&self, id: u64) -> Option<ShardCopy> {
        (self.is_still(id) && !self.keyspace().is_unloaded).then(|| self.copied(OVERDUE_MS))
    }

    /// Ends all prepared transactions, and copies the keys: those in `commits` are committed, and the others aborted. `index` is that of
    /// the next log entry. For a replay that ends here: requests that wait for these transactions aren't executed, and the locks stay.
    #[must_use]
    pub fn settle(&mut self, index: u64, commits: &BTreeSet<AttemptId>) -> ShardCopy {
        let version = index + self.slots().ahead;
        for (attempt, intent) in std::mem::take(&mut self.head.prepared) {
            if commits.contains(&attempt) {
                self.write(intent.writes, version);
            }
        }
        // As after a crash of all nodes, nobody can tell whether the last loans were delivered.
        self.copied(0)
    }

    /// The keys of a database that have loans of this age or more.
    fn returned(&self, database: u16, age: Millis) -> BTreeMap<Bytes, Returned> {
        let (keys, now) = (self.keyspace().database(database), self.time());
        let ledgers = self.keyspace().database(LEDGERS | database);
        let with_loans = |ledger: Stored<'_>| {
            let key = keys.and_then(|keys| keys.get(ledger.name()));
            let held = key.as_ref().filter(|key| !key.is_gone(now));
            let held = held.map(|key| (key.value(), key.expires()));
            let (value, expires) = with_returned(held, ledger.value(), now.checked_sub(age)?)?;
            let returned = Returned {
                value,
                expires,
                is_absent: held.is_none(),
            };
            expires
                .is_none_or(|at| at > now)
                .then(|| (Bytes::copy_from_slice(ledger.name()), returned))
        };
        ledgers
            .into_iter()
            .flat_map(Database::iter)
            .filter_map(with_loans)
            .collect()
    }

    fn copied(&self, overdue_ms: Millis) -> ShardCopy {
        let keyspace = self.keyspace();
        let mut databases = keyspace.freeze();
        let mut sizes: BTreeMap<u16, u64> = keyspace
            .databases()
            .map(|(number, all)| (number, all.len() as u64))
            .collect();
        for (feed, _) in self.feeds() {
            sizes
                .entry(split(&feed.filter.key).0)
                .and_modify(|keys| *keys -= 1);
        }
        sizes.retain(|_, keys| *keys > 0);
        let lending = databases
            .iter()
            .filter_map(|frozen| frozen.number.checked_sub(LEDGERS));
        let returned = lending
            .filter(|database| *database < DATABASES_MAX)
            .map(|database| (database, self.returned(database, overdue_ms)))
            .collect();
        // Keys that are arriving from another shard are still there, too.
        databases.retain(|frozen| sizes.contains_key(&frozen.number));
        ShardCopy {
            databases,
            sizes,
            returned,
            libraries: self.libraries().clone(),
            time: self.time(),
            version: self.last_write(),
        }
    }
}

impl ShardCopy {
    #[must_use]
    pub fn time(&self) -> Millis {
        self.time
    }

    /// The highest version that a key has had.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version
    }

    /// The number of keys in each database, with those that have expired and were not removed yet.
    #[must_use]
    pub fn sizes(&self) -> BTreeMap<u16, u64> {
        self.sizes.clone()
    }

    /// Encodes keys from this place on, about [`COPY_PART_BYTES`] or one larger value. Ignores `skip`.
    ///
    /// # Errors
    /// A value can't be encoded.
    pub fn part(&self, from: PartStart) -> Result<Part, Refused> {
        self.part_for(from, Dialect::Redis)
    }

    /// As [`ShardCopy::part`].
    ///
    /// # Errors
    /// A value can't be encoded.
    pub fn part_for(&self, from: PartStart, dialect: Dialect) -> Result<Part, Refused> {
        // The last key goes beyond the limit.
        let mut file = FileWriter::part(COPY_PART_BYTES + COPY_PART_BYTES / 8);
        file.dialect = dialect;
        if from == PartStart::default() {
            for library in self.libraries.iter() {
                file.library(&library.code);
            }
            self.write_absent(&mut file)?;
        }
        let mut left = self
            .databases
            .iter()
            .skip_while(|frozen| frozen.number < from.database);
        let Some(database) = left.next() else {
            return Ok(Part {
                bytes: file.take(),
                next: None,
            });
        };
        let from = if database.number == from.database {
            from
        } else {
            first_of(database)
        };
        file.database(database.number);
        let next = self.write(database, from, &mut file)?;
        Ok(Part {
            bytes: file.take(),
            next: next.or_else(|| left.next().map(first_of)),
        })
    }

    /// Adds the keys that have only returned elements.
    fn write_absent(&self, file: &mut FileWriter) -> Result<(), Refused> {
        let dialect = file.dialect;
        for (database, keys) in self.returned.iter().filter(|_| dialect == Dialect::Backup) {
            for (name, key) in keys.iter().filter(|(_, key)| key.is_absent) {
                file.database(*database);
                file.key(name, key.value.view(), key.expires)?;
            }
        }
        Ok(())
    }

    /// Returns where the next part begins in the same database.
    fn write(
        &self,
        database: &FrozenDatabase,
        from: PartStart,
        file: &mut FileWriter,
    ) -> Result<Option<PartStart>, Refused> {
        for (number, slot) in (0..).zip(&database.slots).skip(usize::from(from.slot)) {
            let begin = if number == from.slot { from.place } else { 0 };
            if let Some(place) = self.write_slot(database.number, slot, begin, file)? {
                return Ok(Some(PartStart {
                    database: database.number,
                    slot: number,
                    place,
                    skip: 0,
                }));
            }
        }
        Ok(None)
    }

    /// Returns the place of the first key that the part has no room for.
    fn write_slot(
        &self,
        database: u16,
        slot: &Slot,
        begin: u64,
        file: &mut FileWriter,
    ) -> Result<Option<u64>, Refused> {
        let returned = self
            .returned
            .get(&database)
            .filter(|_| file.dialect == Dialect::Backup);
        let mut next = Some(begin);
        while let Some(begin) = next {
            let page = slot.scan(begin, PAGE_KEYS);
            let mut last = None;
            for key in page.keys {
                let place = place_of(key.name());
                // Keys with the same place can't be told apart by it, so they share a part.
                if file.untaken() >= COPY_PART_BYTES && last != Some(place) {
                    return Ok(Some(place));
                }
                last = Some(place);
                match returned
                    .and_then(|keys| keys.get(key.name()))
                    .filter(|it| !it.is_absent)
                {
                    Some(returned) => file.key(key.name(), returned.value.view(), returned.expires)?,
                    None => self.write_key(key, file)?,
                }
            }
            next = page.next;
        }
        Ok(None)
    }

    /// Adds a key, unless it has expired. One that expires later has its expiry in the file, so nobody takes it for alive then.
    /// Feeds are left out: in a file they would be ordinary streams, which get no changes and which access lists don't guard.
    fn write_key(&self, object: Stored<'_>, file: &mut FileWriter) -> Result<(), Refused> {
        if object.is_gone(self.time) || Feed::of(object.value()).is_some() {
            return Ok(());
        }
        let (name, value) = (object.name(), object.value());
        if value.next_expiry().is_some_and(|at| at <= self.time) {
            let mut value = value.to_value();
            value.drop_expired(self.time);
            return file.key(name, value.view(), object.expires());
        }
        file.key(name, value, object.expires())
    }
}

fn first_of(database: &FrozenDatabase) -> PartStart {
    PartStart {
        database: database.number,
        ..PartStart::default()
    }
}
