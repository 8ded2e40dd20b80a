//! A view of a keyspace for commands, which buffers their writes. The keyspace changes only when the buffered writes are applied, so a
//! transaction can be prepared and then committed or aborted. Commands that need neither use [`Overlay::direct`], which writes to the
//! keyspace at once.

mod collections;
mod elsewhere;
mod recording;
pub(crate) mod room;
mod savepoint;
mod strings;

use std::cell::{Cell, OnceCell};
use std::collections::BTreeSet;

use bytes::Bytes;

pub use self::elsewhere::{Aftermath, Circumstances};
use self::room::{Claims, Room};
pub use self::savepoint::Savepoint;
use super::Command;
use super::arrangement::Arrangement;
use super::browsing::{Placed, placed};
use super::commands::Copies;
use super::feed::Feed;
use super::keyspace::grants::Grants;
use super::keyspace::{Blob, Keyspace, Object, Stored, Value, ValueRef};
use super::notices::{Publication, Touched};
use super::read::KeyContent;
use super::rules::Rules;
use super::shard::removals::bucket_of;
use super::values::{Text, stream};
use super::writes::{Writes, version_after, write_key};
use quorate_base::{Millis, Mutant, Reply, mutant};

/// The keyspace below an overlay.
#[derive(Debug)]
enum Base<'a> {
    Kept(&'a Keyspace),
    /// Values can be added to it: see [`Overlay::hold`].
    Scratch(&'a mut Keyspace),
    /// Writes go directly to the keyspace, and the buffer stays empty.
    Direct {
        keyspace: &'a mut Keyspace,
        version: u64,
        done: Done,
    },
}

/// What kind of use of its key a lookup is.
#[derive(Debug, Clone, Copy)]
enum Lookups {
    Ignored,
    Read,
    Write,
}

/// What direct writes have changed.
#[derive(Debug, Default)]
pub struct Done {
    pub flushed: bool,
    /// The buckets of removed keys.
    pub removed: Vec<u16>,
    pub changed: bool,
}

/// A keyspace at replicated time `now`, with buffered writes on top.
#[derive(Debug)]
pub struct Overlay<'a> {
    base: Base<'a>,
    pub writes: Writes,
    /// The keys of `writes`, from the first `SCAN` or `KEYS` on. After that, only commands may add to `writes`.
    pub(super) in_scan_order: OnceCell<BTreeSet<Placed>>,
    /// For the keys of `writes`.
    copies: Copies,
    now: Millis,
    /// Random seed from the log entry, for commands such as `RANDOMKEY`.
    pub seed: u64,
    /// How many lookups have found a key, and how many haven't.
    looked: Cell<(u64, u64)>,
    /// The writes of the current command, from which its events are derived. `None`: events are not recorded.
    touched: Option<Vec<Touched>>,
    /// The events and messages of all commands so far.
    published: Vec<Publication>,
    /// See [`Overlay::take_written`].
    written: Vec<Bytes>,
    lookups: Lookups,
    /// The database that commands on all keys mean, such as `DBSIZE`.
    pub(super) database: u16,
    /// The fencing tokens for locks that commands take.
    pub grants: Grants,
    /// Whether a script has called the current command.
    pub in_script: bool,
    /// Whether [`Overlay::savepoint`] may copy the buffer.
    pub keeps_savepoints: bool,
    /// The memory that commands may claim.
    pub room: Room,
    claims: Claims,
}

impl<'a> Overlay<'a> {
    #[must_use]
    pub fn new(base: &'a Keyspace, now: Millis, seed: u64) -> Overlay<'a> {
        Overlay::on(Base::Kept(base), now, seed)
    }

    /// A view of values that were read from shards. It can get further ones.
    #[must_use]
    pub fn scratch(base: &'a mut Keyspace, now: Millis, seed: u64) -> Overlay<'a> {
        Overlay::on(Base::Scratch(base), now, seed)
    }

    /// A view that writes directly to the keyspace, as part of the log entry `version`.
    #[must_use]
    pub fn direct(keyspace: &'a mut Keyspace, version: u64, now: Millis, seed: u64) -> Overlay<'a> {
        let base = Base::Direct {
            keyspace,
            version,
            done: Done::default(),
        };
        Overlay::on(base, now, seed)
    }

    fn on(base: Base<'a>, now: Millis, seed: u64) -> Overlay<'a> {
        let grants = match &base {
            // A shard sets those of the log entry.
            Base::Kept(_) => Grants::default(),
            Base::Scratch(_) => Grants::NONE,
            Base::Direct {
                keyspace, version, ..
            } => keyspace.grants.within(*version),
        };
        Overlay {
            base,
            writes: Writes::default(),
            in_scan_order: OnceCell::new(),
            copies: Copies::default(),
            now,
            seed,
            looked: Cell::default(),
            touched: None,
            published: Vec::new(),
            written: Vec::new(),
            lookups: Lookups::Ignored,
            database: 0,
            grants,
            in_script: false,
            keeps_savepoints: false,
            room: Room::UNLIMITED,
            claims: Claims::default(),
        }
    }

    /// Chooses the database for commands on all keys. Returns the one that was chosen before.
    pub(super) fn enter(&mut self, database: u16) -> u16 {
        std::mem::replace(&mut self.database, database)
    }

    /// Adds the value of a key that was read after this view was created with [`Overlay::scratch`].
    pub fn hold(&mut self, key: &[u8], held: KeyContent) {
        if let Base::Scratch(keyspace) = &mut self.base {
            keyspace.set(key, held.map(|(value, expires)| Object::new(value, expires, 1)));
        }
    }

    /// What direct writes have changed. Empty for a view with a buffer.
    #[must_use]
    pub fn done(self) -> Done {
        match self.base {
            Base::Kept(_) | Base::Scratch(_) => Done::default(),
            Base::Direct { keyspace, done, .. } => {
                keyspace.grants = self.grants;
                keyspace.end_transaction(None, None);
                done
            }
        }
    }

    /// Lets further lookups count as the uses of keys that they are for this command.
    pub(super) fn look_up_for(&mut self, command: &Command) {
        self.lookups = match (command.is_access(), command.is_write()) {
            (false, _) => Lookups::Ignored,
            (true, false) => Lookups::Read,
            (true, true) => Lookups::Write,
        };
    }

    /// The rules that commands follow, where versions of Quorate differ.
    #[must_use]
    pub fn rules(&self) -> Rules {
        self.base().rules
    }

    pub(super) fn base(&self) -> &Keyspace {
        match &self.base {
            Base::Kept(keyspace) => keyspace,
            Base::Scratch(keyspace) | Base::Direct { keyspace, .. } => keyspace,
        }
    }

    /// What the keyspace below has for a key, without the buffered writes of single keys.
    pub(super) fn kept(&self, key: &[u8]) -> Option<Stored<'_>> {
        if self.writes.databases.is_unchanged() {
            return self.base().get(key);
        }
        self.base().get_after(&self.writes.databases, key)
    }

    /// Lets feeds know the key whose value direct writes have copied.
    pub(crate) fn note_copied(&mut self, key: &[u8]) {
        if let Base::Direct { keyspace, .. } = &mut self.base
            && keyspace.tells_transfers()
        {
            keyspace.capture(key);
        }
    }

    /// Ends a transaction of direct writes, for feeds.
    pub(crate) fn end_transaction(&mut self) {
        if let Base::Direct { keyspace, .. } = &mut self.base {
            keyspace.end_transaction(None, None);
        }
    }

    pub(crate) fn write(&mut self, key: &Bytes, mut write: Option<(Value, Option<Millis>)>) {
        // Under another key, a feed is an ordinary stream.
        if let Some((value, _)) = &mut write
            && Feed::of(value.view()).is_some_and(|feed| feed.filter.key != key)
        {
            stream::of_mut(value).set_feed(None);
        }
        if self.records() {
            self.touch(key, self.before(key), write.is_some());
        }
        if let Some(ordered) = self.in_scan_order.get_mut() {
            ordered.insert(placed(key));
        }
        match &mut self.base {
            // Copied, because a slice would keep the request's whole buffer in memory for as long as the intent exists.
            Base::Kept(_) => drop(self.writes.keys.insert(self.copies.of(key), write)),
            Base::Scratch(_) => {
                self.written.push(key.clone());
                self.writes.keys.insert(key.clone(), write);
            }
            Base::Direct {
                keyspace,
                version,
                done,
            } => {
                done.changed = true;
                if write.is_none() {
                    done.removed.push(bucket_of(key, keyspace.rules));
                }
                write_key(keyspace, key, write, *version);
            }
        }
    }

    #[must_use]
    pub fn now(&self) -> Millis {
        self.now
    }

    /// Lets further commands run at another time. Returns the time before.
    pub(super) fn set_now(&mut self, now: Millis) -> Millis {
        std::mem::replace(&mut self.now, now)
    }

    /// The value and expiry of a key, unless it is absent or expired.
    #[must_use]
    pub fn get(&self, key: &[u8]) -> Option<(ValueRef<'_>, Option<Millis>)> {
        if let Some(write) = self.writes.keys.get(key) {
            return write.as_ref().map(|(value, expires)| (value.view(), *expires));
        }
        let object = self.kept(key).filter(|object| self.finds(*object));
        match (object, self.lookups) {
            (Some(object), Lookups::Read) => self.base().access.read(key, object, self.now),
            (Some(object), Lookups::Write) => self.base().access.touch(object, self.now),
            (None, _) | (_, Lookups::Ignored) => {}
        }
        let (hits, misses) = self.looked.get();
        self.looked.set(if object.is_some() {
            (hits + 1, misses)
        } else {
            (hits, misses + 1)
        });
        object.map(|object| (object.value(), object.expires()))
    }

    /// Whether lookups find this object: it has not expired.
    fn finds(&self, object: Stored<'_>) -> bool {
        mutant::is(Mutant::ExpiredKeysAreFound) || !object.expired(self.now)
    }

    /// How many lookups in the keyspace have found a key, and how many haven't. Lookups of buffered writes don't count.
    #[must_use]
    pub fn looked(&self) -> (u64, u64) {
        self.looked.get()
    }

    /// Runs something whose lookups don't count as hits or misses.
    pub(crate) fn uncounted<T>(&mut self, run: impl FnOnce(&mut Self) -> T) -> T {
        let looked = self.looked.get();
        let result = run(self);
        self.looked.set(looked);
        result
    }

    /// Log index of the last entry that has changed the key in the keyspace. 0 if it is absent. Ignores buffered writes.
    #[must_use]
    pub fn version(&self, key: &[u8]) -> u64 {
        self.base().get_versioned(key).map_or(0, |(_, version)| version)
    }

    /// Log index of the entry that is being applied. `None` if writes are buffered.
    #[must_use]
    pub fn entry(&self) -> Option<u64> {
        match self.base {
            Base::Kept(_) | Base::Scratch(_) => None,
            Base::Direct { version, .. } => Some(version),
        }
    }

    /// See [`Keyspace::stamp`]. `None` if writes are buffered.
    pub fn stamp(&mut self) -> Option<u32> {
        match &mut self.base {
            Base::Kept(_) | Base::Scratch(_) => None,
            Base::Direct {
                keyspace, version, ..
            } => Some(keyspace.stamp(*version)),
        }
    }

    /// The string at a key.
    ///
    /// # Errors
    /// `WRONGTYPE`: the key has another type.
    pub(crate) fn get_str(&self, key: &[u8]) -> Result<Option<Text<'_>>, Reply> {
        match self.get(key) {
            None => Ok(None),
            Some((value, _)) => value.as_str().map(Some).ok_or_else(Reply::wrong_type),
        }
    }

    /// The next random number from the seed.
    pub fn random(&mut self) -> u64 {
        quorate_base::splitmix::next(&mut self.seed)
    }

    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        self.get(key).is_some()
    }

    /// Sets a key, or removes it if the expiry has passed.
    pub fn put(&mut self, key: &Bytes, value: Value, expires: Option<Millis>) {
        if expires.is_some_and(|at| at <= self.now) {
            self.remove(key);
        } else {
            self.write(key, Some((value, expires)));
        }
    }

    pub(crate) fn put_str(&mut self, key: &Bytes, value: &[u8], expires: Option<Millis>) {
        let records = self.records();
        if let Base::Direct {
            keyspace,
            version,
            done,
        } = &mut self.base
            && expires.is_none_or(|at| at > self.now)
            && !records
        {
            done.changed = true;
            return keyspace.put_str(key, value, expires, version_after(keyspace, key, *version));
        }
        self.put(key, Value::Str(Blob::from(value)), expires);
    }

    /// Removes a key, and returns whether it existed.
    pub fn remove(&mut self, key: &Bytes) -> bool {
        let there = self.contains(key);
        // An expired key that is still stored must be removed as well, or a later read would find it.
        if there || self.kept(key).is_some() {
            self.write(key, None);
        }
        there
    }

    /// Removes or exchanges whole databases.
    pub(crate) fn arrange(&mut self, arrangement: &Arrangement) {
        self.in_scan_order.take();
        match &mut self.base {
            Base::Kept(keyspace) => self.writes.arrange(arrangement, keyspace),
            Base::Scratch(keyspace) => self.writes.arrange(arrangement, keyspace),
            Base::Direct {
                keyspace,
                version,
                done,
            } => {
                keyspace.arrange(arrangement, *version);
                *done = Done {
                    flushed: true,
                    removed: Vec::new(),
                    changed: true,
                };
            }
        }
    }
}
