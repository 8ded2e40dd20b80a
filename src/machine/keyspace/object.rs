//! What is stored for a key: value, expiry, version and last use. Also computes the memory that a key counts for.

use std::sync::atomic::{AtomicU64, Ordering};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::values::Value;
use quorate_base::Millis;

/// A key's value, expiry and version, and when it was used.
#[derive(Debug)]
pub struct Object {
    body: Body,
    /// The version, and in the lowest bits the last use. Atomic, because reads record their use through a shared reference.
    version_and_uses: AtomicU64,
}

/// Bits for the last use of a key. `access.rs` defines their meaning.
pub(crate) const USES_BITS: u32 = 24;
const USES: u64 = (1 << USES_BITS) - 1;
/// Upper limit of versions.
pub const VERSIONS: u64 = 1 << (u64::BITS - USES_BITS);

/// The expiry is boxed, so that keys without one take no space for it. That is most keys.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Body {
    Persistent(Value),
    Expiring(Box<(Value, Millis)>),
}

const _: () = assert!(size_of::<Object>() == 24);

/// Loads the beginnings of values into the processor's cache, for a caller that is about to use all of them. In a loop that does nothing
/// else, the cache misses overlap.
pub(crate) fn warm_values<'a>(objects: impl Iterator<Item = &'a Object>) {
    for object in objects {
        std::hint::black_box(object.value().hash());
    }
}

/// As [`warm_values`], for a caller that is about to copy the bytes: loads both ends of each string, since its length is at the
/// beginning.
pub(crate) fn warm_strings<'a>(objects: impl Iterator<Item = &'a Object>) {
    for object in objects {
        if let Value::Str(blob) = object.value() {
            std::hint::black_box(blob.last().copied());
        }
    }
}

impl Object {
    #[must_use]
    pub fn new(value: Value, expires: Option<Millis>, version: u64) -> Object {
        let body = match expires {
            None => Body::Persistent(value),
            Some(at) => Body::Expiring(Box::new((value, at.max(1)))),
        };
        Object {
            body,
            version_and_uses: AtomicU64::new(version << USES_BITS),
        }
    }

    /// Log index of the entry that last changed the key, modulo [`VERSIONS`]. At 1000 entries a second it wraps after 35 years. On a shard
    /// that has got keys from others it is higher, see [`SlotState::ahead`](crate::SlotState::ahead).
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version_and_uses.load(Ordering::Relaxed) >> USES_BITS
    }

    pub(crate) fn set_version(&mut self, version: u64) {
        let word = self.version_and_uses.get_mut();
        *word = version << USES_BITS | *word & USES;
    }

    /// The last use, in the format of `access.rs`. 0: none.
    pub(crate) fn uses(&self) -> u32 {
        (self.version_and_uses.load(Ordering::Relaxed) & USES) as u32
    }

    /// No update is lost: the version changes only through an exclusive reference.
    pub(crate) fn note_uses(&self, uses: u32) {
        let old = self.version_and_uses.load(Ordering::Relaxed);
        let new = old & !USES | u64::from(uses) & USES;
        // Repeated reads within a second don't write, so the cache line stays shared.
        if new != old {
            self.version_and_uses.store(new, Ordering::Relaxed);
        }
    }

    #[must_use]
    pub fn value(&self) -> &Value {
        match &self.body {
            Body::Persistent(value) => value,
            Body::Expiring(expiring) => &expiring.0,
        }
    }

    pub(crate) fn value_mut(&mut self) -> &mut Value {
        match &mut self.body {
            Body::Persistent(value) => value,
            Body::Expiring(expiring) => &mut expiring.0,
        }
    }

    #[must_use]
    pub fn expires(&self) -> Option<Millis> {
        match &self.body {
            Body::Persistent(_) => None,
            Body::Expiring(expiring) => Some(expiring.1),
        }
    }

    /// Whether the key counts as absent at replicated time `now`.
    #[must_use]
    pub fn expired(&self, now: Millis) -> bool {
        self.expires().is_some_and(|at| at <= now)
    }

    /// As [`Object::expired`], also for a hash whose fields have all expired. Commands on single keys needn't ask, since such fields are
    /// removed before they run.
    #[must_use]
    pub fn is_gone(&self, now: Millis) -> bool {
        self.expired(now) || self.value().has_expired(now)
    }

    /// Replaces a string in place. Does nothing and returns `false` if the old value isn't a string of this length that only this object
    /// refers to, or if only one of the old and new expiry exists.
    pub(crate) fn overwrite(&mut self, bytes: &[u8], expires: Option<Millis>, version: u64) -> bool {
        let (value, old) = match (&mut self.body, expires) {
            (Body::Persistent(value), None) => (value, None),
            (Body::Expiring(expiring), Some(at)) => (&mut expiring.0, Some((&mut expiring.1, at))),
            _ => return false,
        };
        let Value::Str(blob) = value else {
            return false;
        };
        if !blob.overwrite(bytes) {
            return false;
        }
        if let Some((old, at)) = old {
            *old = at.max(1);
        }
        self.set_version(version);
        true
    }

    pub(crate) fn into_value(self) -> Value {
        match self.body {
            Body::Persistent(value) => value,
            Body::Expiring(expiring) => expiring.0,
        }
    }
}

impl Clone for Object {
    fn clone(&self) -> Self {
        Object {
            body: self.body.clone(),
            version_and_uses: self.version_and_uses.load(Ordering::Relaxed).into(),
        }
    }
}

/// Ignores the last use, which differs between replicas.
impl PartialEq for Object {
    fn eq(&self, other: &Self) -> bool {
        self.version() == other.version() && self.body == other.body
    }
}

impl Eq for Object {}

impl Serialize for Object {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (self.value(), self.expires(), self.version()).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Object {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (value, expires, version) = Deserialize::deserialize(deserializer)?;
        Ok(Object::new(value, expires, version))
    }
}

/// Memory of a key besides its own bytes and its value's: tree entry, value header, and a share of the tree's unused space.
pub(crate) const KEY_COST: u64 = 96;
/// Memory of an expiry besides a second copy of the key: the time, which is stored twice, and an entry in the expiry index.
pub(crate) const EXPIRY_COST: u64 = 96;

/// The memory that a key and its object take, in bytes. An estimate that is the same on every replica.
#[must_use]
pub fn cost(key: &[u8], object: &Object) -> u64 {
    cost_of(key, object.value(), object.expires())
}

/// As [`cost`], for an object that doesn't exist yet.
#[must_use]
pub(crate) fn cost_of(key: &[u8], value: &Value, expires: Option<Millis>) -> u64 {
    let expiry = expires.map_or(0, |_| EXPIRY_COST + key.len() as u64);
    KEY_COST + expiry + (key.len() + value.weight()) as u64
}
