//! Removes keys to free memory, and expired keys.
//!
//! ```text
//!  candidates of all shards ─▶ `cluster/data_plane/memory/evictor.rs` chooses ─▶ Body::Evict in the log ─▶ all replicas remove the same keys
//!  no candidates            ─▶ Body::Full in the log ─▶ all replicas refuse commands that may need more memory
//! ```
//!
//! Protected keys are no candidates (`keyspace/evictable.rs`). A candidate that becomes a lock gets a new version, so it stays, too. Keys
//! that a transaction has locked are never evicted, and neither are intents and reply tables.
//!
//! Refusals go through the log too, because the retry of an executed request must get its reply, and not a refusal.

use bytes::Bytes;

use super::Applying;
use super::Shard;
use super::room::Budget;
use crate::Rules;
use crate::feed::Cause;
use crate::keyspace::access::{Access, Use};
use crate::keyspace::evictable::Eviction;
use crate::keyspace::sampling::{Candidate, Walk};
use crate::notices::{Notice, Publication};
use crate::overlay::Overlay;
use crate::request::{Body, Condition, Options, RequestOption};
use crate::{Arrangement, Writes};
use crate::{Command, Failed, Scope};
use quorate_base::bounds::EXPIRE_KEYS_MAX;
use quorate_base::database::split;
use quorate_base::events::Events;
use quorate_base::{Millis, Reply};

impl Shard {
    /// The memory that all keys take, in bytes. The same on every replica.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.keyspace.bytes()
    }

    /// The part of [`Shard::bytes`] that counts against `maxmemory`: all but the backlog of Redis replicas, which has its own limit.
    #[must_use]
    pub fn used_memory(&self) -> u64 {
        self.keyspace.bytes() - self.keyspace.backlog_bytes()
    }

    /// The recorded uses of keys on this replica. Not part of the replicated state.
    pub fn access(&mut self) -> &mut Access {
        &mut self.keyspace.access
    }

    /// Records reads that no command has made.
    pub(crate) fn note_reads(&self, keys: &[Bytes], now: Millis) {
        for key in keys {
            if let Some(stored) = self.keyspace.get(key) {
                self.keyspace.access.read(key, stored, now);
            }
        }
    }

    /// Records reads that a replica has reported.
    fn note_reported(&self, reads: &[(Bytes, u32)]) {
        for (key, uses) in reads {
            if let Some(stored) = self.keyspace.get(key) {
                self.keyspace.access.merge(stored, *uses);
            }
        }
    }

    /// About `most` keys that may be evicted, with the uses that this replica knows of.
    #[must_use]
    pub fn candidates(
        &self,
        walk: &mut Walk,
        eviction: &Eviction,
        most: usize,
        now: Millis,
    ) -> Vec<Candidate> {
        self.keyspace
            .sample(walk, eviction, most, now, |key| self.is_free(key))
    }

    /// See [`Keyspace::count_evictable`](crate::keyspace::Keyspace::count_evictable).
    pub fn count_evictable(&mut self, eviction: &Eviction, most: usize) -> bool {
        self.keyspace.count_evictable(eviction, most)
    }

    /// The uses of each key, as this replica has recorded them. See [`Access::at_least`] for `for_clients`.
    #[must_use]
    pub fn uses(&self, keys: &[Bytes], now: Millis, for_clients: bool) -> Vec<Use> {
        let of = if for_clients { Access::at_least } else { Access::of };
        let of = |key: &Bytes| Some(of(&self.keyspace.access, self.keyspace.get(key)?, now));
        keys.iter().map(|key| of(key).unwrap_or(Use::NONE)).collect()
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

    fn may_evict(&self, key: &[u8]) -> bool {
        self.is_free(key) && !self.keyspace.is_feed(key)
    }

    /// Applies a request about memory or expiry.
    pub(super) fn keep_house(&mut self, body: &Body, applying: &mut Applying) {
        match body {
            Body::Sweep => self.sweep(applying.version),
            Body::Evict(keys) => self.evict(keys, applying.version),
            Body::Full => applying.full = true,
            Body::Room { room, from } => applying.budget = Some(Budget::new(*room, *from)),
            Body::Used(reads) => self.note_reported(reads),
            _ => {}
        }
    }

    /// Removes the chosen keys, except those that have changed since they were chosen, or aren't free.
    pub(crate) fn evict(&mut self, keys: &[(Bytes, u64)], version: u64) {
        let go = |(key, chosen): &&(Bytes, u64)| {
            let same = self
                .keyspace
                .get(key)
                .is_some_and(|object| object.version() == *chosen);
            same && self.may_evict(key)
        };
        let keys: Vec<Bytes> = keys.iter().filter(go).map(|(key, _)| key.clone()).collect();
        let len = self.keyspace.len();
        for key in &keys {
            self.keyspace.access.evicted(split(key).1, len);
        }
        self.keyspace.tally.evicted.add(keys.len() as u64);
        self.notice(Events::EVICTED, "evicted", &keys);
        let writes = Writes {
            databases: Arrangement::default(),
            keys: keys.into_iter().map(|key| (key, None)).collect(),
        };
        self.write_as(writes, version, version);
        self.keyspace.end_transaction(None, Some(Cause::Evicted));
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
            .take(EXPIRE_KEYS_MAX.get())
            .collect();
        let expired = keys.len();
        EXPIRE_KEYS_MAX.note_if(expired == EXPIRE_KEYS_MAX.get());
        self.keyspace.tally.expired.add(expired as u64);
        self.notice(Events::EXPIRED, "expired", &keys);
        let writes = Writes {
            databases: Arrangement::default(),
            keys: keys.into_iter().map(|key| (key, None)).collect(),
        };
        let last_change = self.head.last_change();
        // For a client that has watched them after their expiry, these keys stay as absent as they were.
        let absent = std::mem::take(&mut self.keyspace.interest.absent);
        self.write(writes, version);
        self.keyspace.interest.absent = absent;
        self.note_sweep(last_change);
        self.sweep_fields(EXPIRE_KEYS_MAX.get() - expired, version);
    }

    /// Sweeps if a transaction is about to lock an expired key. While transactions follow each other without a pause, no other sweep finds
    /// the key free.
    pub(super) fn sweep_before_locking(&mut self, scope: &Scope, version: u64) {
        let now = self.head.time;
        if self.keyspace.rules < Rules::TIMED_COMMITS || !self.keyspace.has_expired(now) {
            return;
        }
        let has_expired = |key: &Bytes| self.keyspace.get(key).is_some_and(|it| it.expired(now));
        if !matches!(scope, Scope::Keys(keys) if !keys.iter().any(has_expired)) {
            self.sweep(version);
        }
    }

    /// Notes that the writes since `last_change` have only removed what had expired.
    fn note_sweep(&mut self, last_change: u64) {
        if last_change != self.head.last_write && self.keyspace.rules >= Rules::TIMED_COMMITS {
            self.head.before_sweeps = Some(last_change);
        }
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
        let last_change = self.head.last_change();
        self.note_done(done, version);
        self.note_sweep(last_change);
    }
}

impl Applying {
    /// For commands that are executed together or not at all: the first one that must be refused because memory is full.
    pub(crate) fn left_out(&self, commands: &[Command], options: &Options, rules: Rules) -> Option<Failed> {
        if !self.full || options.has(&RequestOption::AllowsOom) {
            return None;
        }
        let at = commands.iter().position(|command| command.grows_under(rules))?;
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
