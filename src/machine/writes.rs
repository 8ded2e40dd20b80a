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
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.databases.is_unchanged() && self.keys.is_empty()
    }

    /// Removes or exchanges whole databases. Feeds stay where they are, as in a keyspace.
    pub(crate) fn arrange(&mut self, arrangement: &Arrangement) {
        self.databases = self.databases.then(arrangement);
        let is_feed = |(value, _): &(Value, _)| Feed::of(value.view()).is_some();
        let before = std::mem::take(&mut self.keys).into_iter();
        let (feeds, others): (Vec<_>, Vec<_>) =
            before.partition(|(_, write)| write.as_ref().is_some_and(is_feed));
        let moved = |(key, write)| Some((moved(&key, arrangement)?, write));
        self.keys = others.into_iter().filter_map(moved).collect();
        self.keys.extend(feeds);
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
