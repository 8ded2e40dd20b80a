//! Reads a key in a page.

use std::sync::atomic::Ordering;

use super::{APART, Head, Page};
use crate::keyspace::{Object, Record, cost};
use crate::rules::Rules;
use crate::values::ValueRef;
use quorate_base::Millis;

/// A key in a keyspace.
#[derive(Debug, Clone, Copy)]
pub struct Stored<'a> {
    pub(super) page: &'a Page,
    pub(super) at: usize,
}

impl<'a> Stored<'a> {
    pub(super) fn head(self) -> &'a Head {
        &self.page.heads[self.at]
    }

    #[must_use]
    pub fn name(self) -> &'a [u8] {
        let head = self.head();
        match head.form() {
            APART => &self.page.apart[head.at()].0,
            _ => &self.page.records[head.at()..][..usize::from(head.name_len)],
        }
    }

    #[must_use]
    pub fn value(self) -> ValueRef<'a> {
        let head = self.head();
        match head.form() {
            APART => self.page.apart[head.at()].1.view(),
            form => ValueRef::of_record(form, self.tail()),
        }
    }

    /// The bytes of a record's value. A key that is stored apart has none.
    pub(crate) fn tail(self) -> &'a [u8] {
        let head = self.head();
        let start = head.at() + usize::from(head.name_len);
        let bytes = self.page.records.get(start..start + usize::from(head.value_len));
        bytes.unwrap_or_default()
    }

    /// Log index of the entry that last changed the key, modulo [`VERSIONS`](crate::keyspace::object::VERSIONS). At 1000 entries a second it wraps
    /// after 35 years. On a shard that has got keys from others it is higher, see [`SlotState::ahead`](crate::SlotState::ahead).
    #[must_use]
    pub fn version(self) -> u64 {
        u64::from(self.head().rest >> 24) << 32 | u64::from(self.head().version_low)
    }

    #[must_use]
    pub fn expires(self) -> Option<Millis> {
        self.page.expiries.get(self.at).copied().filter(|at| *at > 0)
    }

    /// Whether the key counts as absent at replicated time `now`.
    #[must_use]
    pub fn expired(self, now: Millis) -> bool {
        self.expires().is_some_and(|at| at <= now)
    }

    /// As [`Stored::expired`], also for a hash whose fields have all expired. Commands on single keys needn't ask, since such fields are
    /// removed before they run.
    #[must_use]
    pub fn is_gone(self, now: Millis) -> bool {
        self.expired(now) || self.value().has_expired(now)
    }

    #[must_use]
    pub fn record(self) -> Record<'a> {
        Record {
            value: self.value(),
            expires: self.expires(),
            version: self.version(),
        }
    }

    #[must_use]
    pub fn to_object(self) -> Object {
        Object::new(self.value().to_value(), self.expires(), self.version())
    }

    /// See [`cost`].
    #[must_use]
    pub fn cost(self, rules: Rules) -> u64 {
        cost(self.name(), self.value(), self.expires(), rules)
    }

    /// In the format of `access.rs`. 0: unknown.
    pub(crate) fn uses(self) -> u32 {
        self.head().uses.load(Ordering::Relaxed)
    }

    pub(crate) fn note_uses(self, uses: u32) {
        // Repeated reads within a second don't write, so the cache line stays shared.
        if self.uses() != uses {
            self.head().uses.store(uses, Ordering::Relaxed);
        }
    }

    /// The key's position in the order of expiry.
    pub(crate) fn expiry(self) -> Option<(Millis, &'a [u8])> {
        Some((self.expires()?, self.name()))
    }

    /// The key of the same page that expires next after this one.
    pub(crate) fn next_to_expire(self) -> Option<Stored<'a>> {
        self.page.first_after(self.expiry())
    }
}
