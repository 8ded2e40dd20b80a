//! A key's value, expiry and version while they are outside of a keyspace, and the memory that a key counts for.

use serde::{Deserialize, Serialize};

use super::page;
use crate::rules::Rules;
use crate::values::{Value, ValueRef};
use quorate_base::Millis;

/// Upper limit of versions.
pub const VERSIONS: u64 = 1 << 40;

/// A key's value, expiry and version. A lookup returns a [`Stored`](super::Stored) instead.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Object {
    value: Value,
    expires: Option<Millis>,
    version: u64,
}

impl Object {
    #[must_use]
    pub fn new(value: Value, expires: Option<Millis>, version: u64) -> Object {
        Object {
            value,
            expires: expires.map(|at| at.max(1)),
            version: version % VERSIONS,
        }
    }

    #[must_use]
    pub fn version(&self) -> u64 {
        self.version
    }

    #[must_use]
    pub fn value(&self) -> ValueRef<'_> {
        self.value.view()
    }

    #[must_use]
    pub fn expires(&self) -> Option<Millis> {
        self.expires
    }

    pub(super) fn as_record(&self) -> Record<'_> {
        Record {
            value: self.value(),
            expires: self.expires,
            version: self.version,
        }
    }
}

/// A borrowed [`Object`], which is encoded in the same way.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Record<'a> {
    pub value: ValueRef<'a>,
    pub expires: Option<Millis>,
    pub version: u64,
}

/// About the most memory that a key takes besides its name and value.
pub(crate) const KEY_COST: u64 = 42;

/// The memory that a key counts for, in bytes. An estimate that is the same on every replica. Earlier rules count as their release does, so
/// that all nodes reach `maxmemory` together during an upgrade.
#[must_use]
pub fn cost(name: &[u8], value: ValueRef<'_>, expires: Option<Millis>, rules: Rules) -> u64 {
    if rules >= Rules::COMPACT_VALUES {
        return page::memory_of(name, value, expires.is_some()) as u64;
    }
    let key = 96 + name.len() as u64;
    key + expires.map_or(0, |_| key) + value.weight() as u64
}
