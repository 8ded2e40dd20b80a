//! Removes keys to free memory, and expired keys. Finds the candidates for eviction and computes how much memory a shard's keys take.
//!
//! ```text
//!  leader: candidates ─▶ `cluster/memory/mod.rs` chooses ─▶ Body::Evict in the log ─▶ all replicas remove the same keys
//!          no candidates ─▶ Body::Full in the log ─▶ all replicas refuse commands that may need more memory
//! ```
//!
//! Keys that a transaction has locked are never evicted. Intents, locks and reply tables aren't either.

use bytes::Bytes;

use super::Applying;
use super::Shard;
use crate::keyspace::access::Access;
use crate::keyspace::cost;
use crate::keyspace::{Key, Object};
use crate::notices::{Notice, Publication};
use crate::overlay::Overlay;
use crate::request::Condition;
use crate::{Arrangement, Writes};
use crate::{Command, Failed};
use quorate_base::database::{key_in, split};
use quorate_base::events::Events;
use quorate_base::limits::EXPIRE_KEYS_MAX;
use quorate_base::memory::Policy;
use quorate_base::slot::SLOTS;
use quorate_base::{Millis, Reply};

/// How many keys are looked at for each wanted candidate, if only keys with an expiry may be evicted.
const LOOKED_AT: usize = 16;

/// A key that may be evicted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    pub key: Bytes,
    pub version: u64,
    /// The memory that it takes, in bytes.
    pub cost: u64,
    /// Keys with the smallest worth are evicted first.
    pub worth: u64,
}

/// The position of a walk over all keys. After the last key it starts again at the first.
#[derive(Debug, Clone, Default)]
pub struct Walk {
    database: u16,
    slot: u16,
    after: Option<Key>,
}

impl Shard {
    /// The memory that all keys take, in bytes. The same on every replica.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.keyspace.bytes()
    }

    /// The recorded uses of keys on this replica. Not part of the replicated state.
    pub fn access(&mut self) -> &mut Access {
        &mut self.keyspace.access
    }

    /// Records reads that no command has made.
    pub(crate) fn note_reads(&self, keys: &[Bytes], now: Millis) {
        for object in keys.iter().filter_map(|key| self.keyspace.get(key)) {
            self.keyspace.access.read(object, now);
        }
    }

    /// Up to `most` keys that may be evicted by this policy. Empty if there are none. `now` is the leader's clock.
    #[must_use]
    pub fn candidates(&self, walk: &mut Walk, policy: Policy, most: usize, now: Millis) -> Vec<Candidate> {
        let free = |key: &[u8]| self.is_free(key);
        let candidate = |key: &[u8], object: &Object| Candidate {
            key: Bytes::copy_from_slice(key),
            version: object.version(),
            cost: cost(split(key).1, object),
            worth: self.worth(policy, object, now),
        };
        let soonest = || {
            let all = self.keyspace.expiring(Millis::MAX).map(|(_, key)| key);
            let all = all.filter(|key| free(key)).take(most);
            all.filter_map(|key| Some(candidate(&key, self.keyspace.get(&key)?)))
                .collect()
        };
        let nothing_expires = || !self.keyspace.has_expiries();
        match policy {
            Policy::NoEviction => Vec::new(),
            // Otherwise each log entry would walk over thousands of keys to find none.
            _ if policy.only_volatile() && nothing_expires() => Vec::new(),
            Policy::VolatileTtl => soonest(),
            _ => {
                let wanted = |key: &[u8], object: &Object| {
                    (!policy.only_volatile() || object.expires().is_some()) && free(key)
                };
                let looked_at = if policy.only_volatile() {
                    most * LOOKED_AT
                } else {
                    most
                };
                let mut found = Vec::new();
                self.keyspace.walk(walk, looked_at, |database, name, object| {
                    let key = key_in(database, &Bytes::copy_from_slice(name));
                    if wanted(&key, object) {
                        found.push(candidate(&key, object));
                    }
                    found.len() < most
                });
                // If few keys have an expiry, the walk may miss them all, but the index of expiries has them.
                if found.is_empty() { soonest() } else { found }
            }
        }
    }

    /// See [`Candidate::worth`]. It differs between replicas, because each records the uses of keys by itself.
    #[must_use]
    pub fn worth(&self, policy: Policy, object: &Object, now: Millis) -> u64 {
        let (idle, counter) = self.keyspace.access.of(object, now);
        match policy {
            Policy::AllKeysLru | Policy::VolatileLru => u64::from(u32::MAX - idle),
            Policy::AllKeysLfu | Policy::VolatileLfu => u64::from(counter) << 32 | u64::from(u32::MAX - idle),
            Policy::VolatileTtl => object.expires().unwrap_or(Millis::MAX),
            Policy::NoEviction | Policy::AllKeysRandom | Policy::VolatileRandom => {
                // Varies enough between keys. This layer has no source of randomness.
                object.version().wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ now
            }
        }
    }

    /// The idle time in seconds and the counter of each key, as this replica has recorded them. The longest time and 0 for
    /// an absent key.
    #[must_use]
    pub fn accesses(&self, keys: &[Bytes], now: Millis) -> Vec<(u32, u8)> {
        let of = |key: &Bytes| Some(self.keyspace.access.of(self.keyspace.get(key)?, now));
        keys.iter().map(|key| of(key).unwrap_or((u32::MAX, 0))).collect()
    }

    /// How many keys were evicted, and how many expired, as `INFO` counts them on this replica.
    #[must_use]
    pub fn gone(&self) -> (u64, u64) {
        let tally = &self.keyspace.tally;
        (tally.evicted.get(), tally.expired.get())
    }

    /// Whether a key may be removed without a request: it isn't locked, and its slot isn't closed.
    fn is_free(&self, key: &[u8]) -> bool {
        self.head.locks.owner(key).is_none() && !self.is_closed(key)
    }

    /// Removes the chosen keys, except those that have changed since they were chosen, or aren't free.
    pub(crate) fn evict(&mut self, keys: &[(Bytes, u64)], version: u64) {
        let go = |(key, chosen): &&(Bytes, u64)| {
            let same = self
                .keyspace
                .get(key)
                .is_some_and(|object| object.version() == *chosen);
            same && self.is_free(key)
        };
        let keys: Vec<Bytes> = keys.iter().filter(go).map(|(key, _)| key.clone()).collect();
        self.keyspace.tally.evicted.add(keys.len() as u64);
        self.notice(Events::EVICTED, "evicted", &keys);
        let writes = Writes {
            databases: Arrangement::default(),
            keys: keys.into_iter().map(|key| (key, None)).collect(),
        };
        self.write(writes, version);
    }

    fn notice(&mut self, class: Events, event: &'static str, keys: &[Bytes]) {
        let notices = &mut self.keyspace.interest.notices;
        if notices.publishes() {
            let notice = |key: &Bytes| Notice {
                class,
                event,
                key: key.clone(),
            };
            notices.tell(keys.iter().map(notice).map(Publication::Event).collect());
        }
    }

    /// Removes up to [`EXPIRE_KEYS_MAX`] expired keys, earliest expiry first, and then expired fields of hashes. Locked ones stay until
    /// their transaction is decided, those in closed slots until these are open.
    pub(crate) fn sweep(&mut self, version: u64) {
        let expired = self.keyspace.expiring(self.head.time).map(|(_, key)| key);
        let keys: Vec<Bytes> = expired
            .filter(|key| self.is_free(key))
            .take(EXPIRE_KEYS_MAX)
            .collect();
        let expired = keys.len();
        self.keyspace.tally.expired.add(expired as u64);
        self.notice(Events::EXPIRED, "expired", &keys);
        let writes = Writes {
            databases: Arrangement::default(),
            keys: keys.into_iter().map(|key| (key, None)).collect(),
        };
        self.write(writes, version);
        self.sweep_fields(EXPIRE_KEYS_MAX - expired, version);
    }

    /// Removes the expired fields of up to `most` hashes.
    fn sweep_fields(&mut self, most: usize, version: u64) {
        let expired = self.keyspace.expiring_fields(self.head.time).map(|(_, key)| key);
        let keys: Vec<Bytes> = expired.filter(|key| self.is_free(key)).take(most).collect();
        self.drop_expired_fields(&keys, version);
    }

    /// Removes the expired fields of the hashes that these conditions name, before they are checked: a hash has changed since it was read
    /// if a field has expired. None of the hashes may be locked.
    pub(super) fn drop_expired_fields_of(&mut self, conditions: &[Condition], version: u64) {
        if conditions.is_empty() || !self.keyspace.has_expired_fields(self.head.time) {
            return;
        }
        let keys: Vec<Bytes> = conditions.iter().filter_map(Condition::key).cloned().collect();
        self.drop_expired_fields(&keys, version);
    }

    fn drop_expired_fields(&mut self, keys: &[Bytes], version: u64) {
        if keys.is_empty() {
            return;
        }
        let publishes = self.keyspace.interest.notices.publishes();
        let mut view = Overlay::direct(&mut self.keyspace, version, self.head.time, 0);
        view.record(publishes);
        for key in keys {
            view.drop_expired_fields(key);
        }
        let notices = view.take_published();
        let done = view.done();
        self.keyspace.interest.notices.tell(notices);
        self.note_done(done, version);
    }
}

impl Applying {
    /// For commands that are executed together or not at all: the first one that must be refused because memory is full.
    pub(crate) fn left_out(&self, commands: &[Command], conditions: &[Condition]) -> Option<Failed> {
        if !self.full || conditions.contains(&Condition::AllowsOom) {
            return None;
        }
        let at = commands.iter().position(Command::grows)?;
        Some(Failed {
            at: u32::try_from(at).unwrap_or(u32::MAX),
            reply: out_of_memory(),
        })
    }
}

/// The reply to a command that may need more memory when memory is full.
#[must_use]
pub(crate) fn out_of_memory() -> Reply {
    Reply::err(quorate_base::Error::OutOfMemory.to_string())
}

impl crate::keyspace::Keyspace {
    /// Passes keys to `look` until it returns `false`, or until `most` keys were passed. Starts after the last key of the previous call,
    /// and passes each key at most once.
    pub(crate) fn walk(
        &self,
        walk: &mut Walk,
        most: usize,
        mut look: impl FnMut(u16, &Key, &Object) -> bool,
    ) {
        let mut left = most.min(self.len());
        let databases = self.databases().count();
        // One more than there are slots: the walk may have started in the middle of a slot, whose beginning comes last.
        for _ in 0..=usize::from(SLOTS) * databases {
            if left == 0 {
                return;
            }
            let database = self.database(walk.database);
            let slot = database.map(|database| database.slot_behind(walk.slot, walk.after.as_deref()));
            for (name, object) in slot.into_iter().flatten() {
                if left == 0 {
                    return;
                }
                left -= 1;
                walk.after = Some(name.clone());
                if !look(walk.database, name, object) {
                    return;
                }
            }
            walk.after = None;
            walk.slot = (walk.slot + 1) % SLOTS;
            if walk.slot == 0 || database.is_none() {
                let later = self
                    .databases()
                    .map(|(number, _)| number)
                    .find(|number| *number > walk.database);
                (walk.database, walk.slot) = (later.unwrap_or(0), 0);
            }
        }
    }
}
