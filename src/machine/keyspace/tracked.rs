//! `CLIENT TRACKING` at a replica: records writes of keys that clients cache. Each gateway that follows the replica has a *tracker*, and
//! collects the changes of its keys.
//!
//! ```text
//!  keys(id, …) ─▶ tracked ─first write─▶ among the changes, and not tracked any more ─take(id)─▶ sent to the gateway
//!  prefixes(id, …) ─▶ tracked until the prefixes are replaced
//! ```
//!
//! A gateway may follow any replica, since all apply the same writes in the same order. Like the rest of [`super::interest`], this isn't
//! part of the replicated state.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use quorate_base::RequestId;
use quorate_base::bounds::{PUSHES_BYTES_MAX, PUSHES_MAX, TRACKED_KEYS_MAX};
use quorate_base::database::{LEDGERS, split};

/// Identifies the tracker of a gateway. A process never uses an id twice.
pub type TrackerId = u64;

/// Writes of the keys that a gateway tracks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changes {
    /// Any key may have been written. Then `keys` is empty.
    pub all: bool,
    /// The written keys. Each has the id of the request that wrote it, if that has one and no other request has written the key.
    pub keys: BTreeMap<Bytes, Option<RequestId>>,
}

impl Changes {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        !self.all && self.keys.is_empty()
    }
}

/// What one gateway tracks at this replica.
#[derive(Debug, Clone, Default)]
pub struct Tracker {
    keys: BTreeSet<Bytes>,
    prefixes: Vec<Bytes>,
    changes: Changes,
    /// Total length of the keys in `changes`.
    bytes: usize,
}

impl Tracker {
    fn note(&mut self, key: &[u8], by: Option<RequestId>) {
        let tracked = self.keys.take(key);
        let wanted = tracked.is_some()
            || self
                .prefixes
                .iter()
                .any(|prefix| split(key).1.starts_with(prefix));
        if !wanted || self.changes.all || crate::feed::is_backlog(key) || split(key).0 >= LEDGERS {
            return;
        }
        if let Some(other) = self.changes.keys.get_mut(key) {
            if *other != by {
                *other = None;
            }
            return;
        }
        self.bytes += key.len();
        if PUSHES_MAX.is_reached(self.changes.keys.len()) || PUSHES_BYTES_MAX.is_exceeded(self.bytes) {
            return self.note_all();
        }
        let key = tracked.unwrap_or_else(|| Bytes::copy_from_slice(key));
        self.changes.keys.insert(key, by);
    }

    /// Records that any key may have been written.
    fn note_all(&mut self) {
        if !self.wants_nothing() || !self.changes.keys.is_empty() {
            self.keys.clear();
            self.changes = Changes {
                all: true,
                keys: BTreeMap::new(),
            };
        }
        self.bytes = 0;
    }

    fn wants_nothing(&self) -> bool {
        self.keys.is_empty() && self.prefixes.is_empty()
    }
}

/// The trackers of all gateways that follow this replica.
#[derive(Debug, Clone, Default)]
pub struct Tracked {
    trackers: BTreeMap<TrackerId, Tracker>,
    /// The request that is being applied, if it has an id.
    by: Option<RequestId>,
}

impl Tracked {
    /// Tracks the next write of each of these keys.
    pub fn keys(&mut self, id: TrackerId, keys: &[Bytes]) {
        let tracker = self.trackers.entry(id).or_default();
        tracker.keys.extend(keys.iter().cloned());
        if TRACKED_KEYS_MAX.is_exceeded(tracker.keys.len()) {
            tracker.note_all();
        }
    }

    /// Tracks all writes of keys with these prefixes. Replaces the earlier prefixes.
    pub fn prefixes(&mut self, id: TrackerId, prefixes: Vec<Bytes>) {
        self.trackers.entry(id).or_default().prefixes = prefixes;
    }

    /// Stops tracking these keys.
    pub fn forget<'a>(&mut self, id: TrackerId, keys: impl Iterator<Item = &'a Bytes>) {
        if let Some(tracker) = self.trackers.get_mut(&id) {
            for key in keys {
                tracker.keys.remove(key);
            }
        }
    }

    /// Removes a tracker and returns it, so that the caller can free it in a background thread.
    pub fn close(&mut self, id: TrackerId) -> Option<Tracker> {
        self.trackers.remove(&id)
    }

    pub(crate) fn is_wanted(&self) -> bool {
        self.trackers.values().any(|tracker| !tracker.wants_nothing())
    }

    /// Whether a tracker has any keys or prefixes.
    #[must_use]
    pub fn is_wanted_by(&self, id: TrackerId) -> bool {
        let tracker = self.trackers.get(&id);
        tracker.is_some_and(|tracker| !tracker.wants_nothing())
    }

    /// Sets the request to which the following writes belong.
    pub(crate) fn by(&mut self, request: Option<RequestId>) {
        self.by = request;
    }

    pub(super) fn writer(&self) -> Option<RequestId> {
        self.by
    }

    pub(crate) fn note(&mut self, key: &[u8]) {
        for tracker in self.trackers.values_mut() {
            tracker.note(key, self.by);
        }
    }

    pub(crate) fn note_all(&mut self) {
        self.trackers.values_mut().for_each(Tracker::note_all);
    }

    #[must_use]
    pub fn has_changes(&self) -> bool {
        self.trackers.values().any(|tracker| !tracker.changes.is_empty())
    }

    /// Takes the changes since the last call.
    #[must_use]
    pub fn take(&mut self, id: TrackerId) -> Changes {
        let tracker = self.trackers.get_mut(&id);
        tracker.map_or_else(Changes::default, |tracker| {
            tracker.bytes = 0;
            std::mem::take(&mut tracker.changes)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(name: &str) -> Bytes {
        Bytes::copy_from_slice(name.as_bytes())
    }

    fn request(seq: u64) -> RequestId {
        RequestId { session: 1, seq }
    }

    #[test]
    fn keys_are_reported_once_and_prefixes_at_every_write() {
        let mut tracked = Tracked::default();
        tracked.keys(1, &[key("a"), key("b")]);
        tracked.prefixes(2, vec![key("a")]);
        tracked.by(Some(request(7)));
        tracked.note(b"a");
        tracked.by(Some(request(8)));
        for name in ["a", "ab", "c"] {
            tracked.note(name.as_bytes());
        }
        let one = tracked.take(1);
        assert_eq!(one.keys, BTreeMap::from([(key("a"), Some(request(7)))]));
        let two = tracked.take(2);
        let both_did = None;
        assert_eq!(
            two.keys,
            BTreeMap::from([(key("a"), both_did), (key("ab"), Some(request(8)))])
        );
        tracked.note(b"a");
        assert!(tracked.take(1).is_empty() && !tracked.take(2).is_empty());
        assert!(tracked.is_wanted_by(1), "b has not been written");
        tracked.forget(1, [key("b")].iter());
        assert!(!tracked.is_wanted_by(1));
    }

    #[test]
    fn the_backlog_of_replicas_is_not_reported() {
        let mut tracked = Tracked::default();
        tracked.prefixes(1, vec![Bytes::new()]);
        tracked.note(&crate::feed::replication_key());
        assert!(!tracked.has_changes());
    }

    #[test]
    fn too_many_changes_are_reported_as_all() {
        let mut tracked = Tracked::default();
        tracked.prefixes(1, vec![Bytes::new()]);
        for n in 0..=PUSHES_MAX.get() {
            tracked.note(n.to_string().as_bytes());
        }
        let all = tracked.take(1);
        assert!(all.all && all.keys.is_empty());
        tracked.note(b"later");
        assert_eq!(tracked.take(1).keys.len(), 1);
        let many: Vec<Bytes> = (0..=TRACKED_KEYS_MAX.get())
            .map(|n| key(&n.to_string()))
            .collect();
        tracked.keys(2, &many);
        assert!(tracked.take(2).all && !tracked.is_wanted_by(2));
    }
}
