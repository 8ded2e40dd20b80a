//! A consumer group of a stream: how far it has read, its consumers, and the entries that were delivered but not acknowledged.

mod activity;
mod dead_letters;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::activity::Active;
pub use self::dead_letters::{DEAD_LETTERS, DeadLetters};
use super::released::{ByTime, Released};
use super::{Id, Key, OVERHEAD_BYTES, ascending};
use quorate_base::Millis;

/// An entry that was delivered to a consumer and is not acknowledged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pending {
    /// Empty if the entry was released, but a consumer's name may be empty, too: see [`Group::is_released`].
    pub consumer: Key,
    /// When it was last delivered.
    pub at: Millis,
    pub times: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Consumer {
    /// When the consumer last asked for entries.
    pub seen: Millis,
    active: Active,
    pending: OrdSet<Id>,
}

impl Consumer {
    #[must_use]
    pub fn len(&self) -> usize {
        self.pending.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// The ids of its pending entries, from `from` on.
    pub fn pending(&self, from: Id) -> impl Iterator<Item = Id> {
        self.pending.range(from..).copied()
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Group {
    /// The id of the last entry that was delivered.
    pub delivered: Id,
    /// How many of the entries ever added to the stream the group has read; `None` if unknown.
    pub read: Option<u64>,
    pub dead_letters: Option<DeadLetters>,
    pub(super) pending: OrdMap<Id, Pending>,
    /// Those of the pending entries that belong to no consumer.
    pub(super) released: Released,
    by_time: ByTime,
    pub(super) consumers: OrdMap<Key, Consumer>,
    bytes: usize,
    /// Sum of the shares of pending entries and consumers.
    digest: u64,
}

/// A released entry as it is encoded: its id, its place among the others, and how often it was delivered.
pub type ReleasedEntry = (Id, u64, u64);

fn pending_share(id: Id, pending: &Pending) -> u64 {
    let seed = pending.at ^ pending.times.rotate_left(48);
    let mut bytes = id.to_bytes().to_vec();
    bytes.extend_from_slice(&pending.consumer);
    xxh3_64_with_seed(&bytes, seed)
}

fn place_share(id: Id, place: u64) -> u64 {
    // Keeps it apart from the shares of pending entries.
    const PLACE: u64 = 0xc2b2_ae3d_27d4_eb4f;
    xxh3_64_with_seed(&id.to_bytes(), place ^ PLACE)
}

fn consumer_share(name: &[u8], consumer: &Consumer) -> u64 {
    // Keeps a consumer's share apart from those of pending entries.
    const CONSUMER: u64 = 0x9e37_79b9_7f4a_7c15;
    xxh3_64_with_seed(name, consumer.seen ^ consumer.active.seed() ^ CONSUMER)
}

impl Group {
    #[must_use]
    pub fn new(delivered: Id, read: Option<u64>) -> Group {
        Group {
            delivered,
            read,
            dead_letters: None,
            pending: OrdMap::new(),
            released: Released::default(),
            by_time: ByTime::default(),
            consumers: OrdMap::new(),
            bytes: 0,
            digest: 0,
        }
    }

    pub(super) fn weight(&self) -> usize {
        self.bytes + OVERHEAD_BYTES + self.dead_letters.as_ref().map_or(0, DeadLetters::weight)
    }

    fn head(&self) -> u64 {
        xxh3_64_with_seed(
            &self.delivered.to_bytes(),
            self.read.map_or(0, |read| read.wrapping_add(1)),
        ) ^ self.dead_letters.as_ref().map_or(0, DeadLetters::digest)
    }

    pub(super) fn digest(&self) -> u64 {
        self.digest.wrapping_add(self.head())
    }

    pub(super) fn digest_by_walk(&self) -> u64 {
        let pending = self
            .pending
            .iter()
            .map(|(id, pending)| pending_share(*id, pending));
        let consumers = self
            .consumers
            .iter()
            .map(|(name, consumer)| consumer_share(name, consumer));
        let places = self.released.iter().map(|(place, id)| place_share(id, place));
        let all = pending.chain(consumers).chain(places);
        all.fold(self.head(), u64::wrapping_add)
    }

    /// The pending entries from `from` on.
    pub fn pending(&self, from: Id) -> impl Iterator<Item = (Id, &Pending)> {
        self.pending.range(from..).map(|(id, pending)| (*id, pending))
    }

    /// The first and the last pending id.
    #[must_use]
    pub(crate) fn pending_ends(&self) -> Option<(Id, Id)> {
        Some((self.pending.get_min()?.0, self.pending.get_max()?.0))
    }

    #[must_use]
    pub(crate) fn pending_len(&self) -> usize {
        self.pending.len()
    }

    #[must_use]
    pub(crate) fn pending_of(&self, id: Id) -> Option<&Pending> {
        self.pending.get(&id)
    }

    #[must_use]
    pub fn consumer(&self, name: &[u8]) -> Option<&Consumer> {
        self.consumers.get(name)
    }

    pub fn consumers(&self) -> impl ExactSizeIterator<Item = (&Key, &Consumer)> {
        self.consumers.iter()
    }

    /// Records that a consumer gets entries, and creates it if necessary; returns whether it is new.
    pub fn see(&mut self, name: &[u8], now: Millis) -> bool {
        let new = Consumer {
            seen: now,
            ..Consumer::default()
        };
        let added = consumer_share(name, &new);
        if let Some(consumer) = self.consumers.get_mut(name) {
            let removed = consumer_share(name, consumer);
            (consumer.seen, consumer.active) = (now, Active::WhenSeen);
            self.digest = self.digest.wrapping_sub(removed).wrapping_add(added);
            return false;
        }
        self.consumers.insert(Key::from(name), new);
        self.bytes += name.len() + OVERHEAD_BYTES;
        self.digest = self.digest.wrapping_add(added);
        true
    }

    /// Makes an entry pending for a consumer, even if it was pending for another one.
    pub fn deliver(&mut self, id: Id, consumer: &[u8], now: Millis) {
        let consumer = Key::from(consumer);
        self.set(
            id,
            Pending {
                consumer,
                at: now,
                times: 1,
            },
        );
    }

    /// Like [`Group::deliver`], with the time and number of deliveries.
    pub fn set(&mut self, id: Id, pending: Pending) {
        self.acknowledge(id);
        if self.consumers.get(&pending.consumer).is_none() {
            self.see(&pending.consumer, pending.at);
        }
        if let Some(consumer) = self.consumers.get_mut(&pending.consumer) {
            consumer.pending.insert(id);
        }
        self.by_time.insert(id, pending.at);
        self.insert(id, pending);
    }

    fn insert(&mut self, id: Id, pending: Pending) {
        self.bytes += pending.consumer.len() + 2 * OVERHEAD_BYTES;
        self.digest = self.digest.wrapping_add(pending_share(id, &pending));
        self.pending.insert(id, pending);
    }

    /// Makes an entry pending for no consumer, behind those that were released before.
    pub fn release(&mut self, id: Id, times: u64) {
        self.acknowledge(id);
        self.release_at(id, self.released.end(), times);
    }

    fn release_at(&mut self, id: Id, place: u64, times: u64) {
        self.released.insert(id, place);
        self.digest = self.digest.wrapping_add(place_share(id, place));
        let consumer = Key::from(&[][..]);
        self.insert(
            id,
            Pending {
                consumer,
                at: 0,
                times,
            },
        );
    }

    /// Whether a pending entry belongs to no consumer.
    #[must_use]
    pub fn is_released(&self, id: Id) -> bool {
        self.released.place(id).is_some()
    }

    #[must_use]
    pub(crate) fn released_len(&self) -> usize {
        self.released.len()
    }

    /// The released entries, in their order.
    #[must_use]
    pub fn released(&self) -> Vec<ReleasedEntry> {
        let times = |id: Id| self.pending.get(&id).map_or(0, |pending| pending.times);
        let released = self.released.iter();
        released.map(|(place, id)| (id, place, times(id))).collect()
    }

    /// Adds released entries from an encoded group.
    pub(super) fn restore_released(&mut self, released: Vec<ReleasedEntry>) -> Result<(), &'static str> {
        for (id, place, times) in released {
            if self.pending.contains_key(&id) || place < self.released.end() {
                return Err("a released entry occurs twice or in a wrong place");
            }
            self.release_at(id, place, times);
        }
        Ok(())
    }

    /// Makes further calls of [`Group::idle`] fast.
    pub(crate) fn order_by_time(&mut self) {
        if self.by_time.0.is_none() {
            self.by_time.0 = Some(self.owned().map(|(id, pending)| (pending.at, id)).collect());
        }
    }

    /// The pending entries that belong to a consumer.
    fn owned(&self) -> impl Iterator<Item = (Id, &Pending)> {
        let all = self.pending.iter().map(|(id, pending)| (*id, pending));
        all.filter(move |(id, _)| !self.is_released(*id))
    }

    /// The pending entries that consumers may claim because they were last delivered at least `min_idle` before `now`: first the released
    /// ones, then those that have waited longest.
    pub fn idle(&self, min_idle: Millis, now: Millis) -> Box<dyn Iterator<Item = Id> + '_> {
        let released = self.released.iter().map(|(_, id)| id);
        let Some(latest) = now.checked_sub(min_idle) else {
            return Box::new(released);
        };
        if let Some(by_time) = &self.by_time.0 {
            let waiting = by_time.range(..=(latest, Id::MAX)).map(|(_, id)| *id);
            return Box::new(released.chain(waiting.filter(|id| !self.is_dead(*id))));
        }
        let waiting = self
            .owned()
            .filter(|(id, pending)| pending.at <= latest && !self.is_dead(*id));
        let mut waiting: Vec<(Millis, Id)> = waiting.map(|(id, pending)| (pending.at, id)).collect();
        waiting.sort_unstable();
        Box::new(released.chain(waiting.into_iter().map(|(_, id)| id)))
    }

    /// Removes a pending entry; returns whether there was one.
    pub fn acknowledge(&mut self, id: Id) -> bool {
        let Some(pending) = self.pending.remove(&id) else {
            return false;
        };
        if let Some(place) = self.released.remove(id) {
            self.digest = self.digest.wrapping_sub(place_share(id, place));
        } else if let Some(consumer) = self.consumers.get_mut(&pending.consumer) {
            consumer.pending.remove(&id);
            self.by_time.remove(id, pending.at);
        }
        self.bytes -= pending.consumer.len() + 2 * OVERHEAD_BYTES;
        self.digest = self.digest.wrapping_sub(pending_share(id, &pending));
        true
    }

    /// Removes a consumer with its pending entries, and returns how many they were. `None` if there is no such consumer.
    pub(crate) fn remove_consumer(&mut self, name: &[u8]) -> Option<usize> {
        let pending = self.consumers.get(name)?.pending.clone();
        for id in &pending {
            self.acknowledge(*id);
        }
        let consumer = self.consumers.remove(name)?;
        self.bytes -= name.len() + OVERHEAD_BYTES;
        self.digest = self.digest.wrapping_sub(consumer_share(name, &consumer));
        Some(pending.len())
    }

    /// Splits the group into pieces of about `bytes` bytes, each with all consumers.
    pub(super) fn pieces(&self, bytes: usize) -> impl Iterator<Item = Group> {
        let mut bare = Group::new(self.delivered, self.read);
        bare.dead_letters.clone_from(&self.dead_letters);
        for (name, consumer) in &self.consumers {
            bare.see(name, consumer.seen);
            bare.set_active(name, consumer.active());
        }
        let mut rest = self.pending.iter().peekable();
        let mut begun = false;
        std::iter::from_fn(move || {
            if rest.peek().is_none() && std::mem::replace(&mut begun, true) {
                return None;
            }
            begun = true;
            let mut piece = bare.clone();
            while piece.bytes - bare.bytes < bytes.max(1)
                && let Some((id, pending)) = rest.next()
            {
                piece.take_over(*id, pending.clone(), self.released.place(*id));
            }
            Some(piece)
        })
    }

    /// Adds a pending entry of another part of the group, where it had this place among the released ones.
    fn take_over(&mut self, id: Id, pending: Pending, place: Option<u64>) {
        match place {
            Some(place) => self.release_at(id, place, pending.times),
            None => self.set(id, pending),
        }
    }

    pub(super) fn absorb(&mut self, piece: Group) -> Result<(), &'static str> {
        let Group {
            pending, released, ..
        } = piece;
        for (id, pending) in pending {
            if self.pending.contains_key(&id) {
                return Err("an entry is pending twice in its group");
            }
            self.take_over(id, pending, released.place(id));
        }
        Ok(())
    }
}

impl Serialize for Group {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let consumers: Vec<(&Key, Millis)> = self
            .consumers
            .iter()
            .map(|(name, consumer)| (name, consumer.seen))
            .collect();
        if self.released.is_empty() {
            return (self.delivered, self.read, consumers, &self.pending).serialize(serializer);
        }
        // Released ones follow after the stream: see `More`.
        let owned: Vec<(Id, &Pending)> = self.owned().collect();
        (self.delivered, self.read, consumers, owned).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Group {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // `pending` is decoded as a `Vec`, because imbl's own decoder allocates whatever length the input claims. The
        // encoding is the same.
        type Parts = (Id, Option<u64>, Vec<(Key, Millis)>, Vec<(Id, Pending)>);
        let (delivered, read, consumers, pending) = Parts::deserialize(deserializer)?;
        ascending(&pending)?;
        let mut group = Group::new(delivered, read);
        for (name, seen) in consumers {
            group.see(&name, seen);
        }
        for (id, pending) in pending {
            group.set(id, pending);
        }
        Ok(group)
    }
}
