//! The buffered writes of a transaction, which change a keyspace all at once.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::arrangement::Arrangement;
use super::feed::Feed;
use super::keyspace::{Keyspace, Object, Stored, Value};
use quorate_base::database::{key_in, name_of, split};
use quorate_base::{Millis, Mutant, mutant};

/// The buffered changes of a transaction. Intents contain them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Writes {
    /// What has happened to whole databases, before the changes in `keys`.
    pub databases: Arrangement,
    /// The new value and expiry of each written key, or `None` if it is removed.
    pub keys: BTreeMap<Bytes, Written>,
}

/// The new value and expiry of a key, or `None` if it is removed.
pub(crate) type Written = Option<(Value, Option<Millis>)>;

impl Writes {
    /// The keys that get a value, each with the bytes by which that is larger than the one in `keyspace`.
    pub(crate) fn growths<'a>(&'a self, keyspace: &'a Keyspace) -> impl Iterator<Item = (&'a Bytes, u64)> {
        self.keys.iter().filter_map(|(key, write)| {
            let before = keyspace.get(key).map_or(0, |old| old.value().weight());
            Some((key, write.as_ref()?.0.weight().saturating_sub(before) as u64))
        })
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.databases.is_unchanged() && self.keys.is_empty()
    }

    /// Removes or exchanges whole databases. Feeds stay where they are, as in a keyspace: those in the buffer, and those of `base`.
    pub(crate) fn arrange(&mut self, arrangement: &Arrangement, base: &Keyspace) {
        let all = self.databases.then(arrangement);
        let earlier = std::mem::replace(&mut self.databases, all);
        let arriving = |key: &Bytes| {
            let source = key_in(arrangement.source(split(key).0)?, &name_of(key));
            let stored = base.get_after(&earlier, &source)?;
            Some((stored.value().to_value(), stored.expires()))
        };
        let is_feed = |(value, _): &(Value, _)| Feed::of(value.view()).is_some();
        let had_feed = |key: &Bytes| base.get(key).is_some_and(|it| Feed::of(it.value()).is_some());
        let before = std::mem::take(&mut self.keys);
        let has_feed = |key: &Bytes| {
            before
                .get(key)
                .map_or_else(|| had_feed(key), |it| it.as_ref().is_some_and(is_feed))
        };
        for (key, write) in &before {
            let target = moved(key, arrangement);
            if has_feed(key) || target.as_ref().is_some_and(has_feed) {
                self.keys.insert(key.clone(), write.clone());
                continue;
            }
            // A feed that the transaction has removed must not come back.
            if had_feed(key) {
                self.keys.entry(key.clone()).or_insert_with(|| arriving(key));
            }
            self.keys.extend(target.map(|target| (target, write.clone())));
        }
    }

    /// Applies the writes as part of the log entry `version`.
    pub fn apply(self, keyspace: &mut Keyspace, version: u64) {
        keyspace.arrange(&self.databases, version);
        for (key, write) in self.keys {
            write_key(keyspace, &key, write, version);
        }
    }
}

/// The key after its database was removed or exchanged; `None` if it is removed.
pub(super) fn moved(key: &Bytes, arrangement: &Arrangement) -> Option<Bytes> {
    let (database, _) = split(key);
    let target = arrangement.target(database)?;
    Some(if target == database {
        key.clone()
    } else {
        key_in(target, &name_of(key))
    })
}

pub(super) fn write_key(
    keyspace: &mut Keyspace,
    key: &[u8],
    write: Option<(Value, Option<Millis>)>,
    entry: u64,
) {
    let version = version_after(keyspace, key, entry);
    let object = write.map(|(value, expires)| Object::new(value, expires, version));
    keyspace.set(key, object);
}

/// The version of a key after the log entry `entry` has written it.
pub(super) fn version_after(keyspace: &Keyspace, key: &[u8], entry: u64) -> u64 {
    if mutant::is(Mutant::WritesKeepOldVersion) {
        return keyspace.get(key).map_or(entry, Stored::version);
    }
    entry
}
