//! Streams: entries in the order of their ids, and consumer groups. Always a persistent tree, never packed: even an
//! empty stream has a last id and groups, so it stays until its key is removed.

mod block;
mod delayed;
mod diff;
mod entries;
mod feed;
mod group;
mod groups;
mod more;
mod producers;
mod queueing;
mod references;
mod released;

use std::fmt;
use std::ops::RangeBounds;
use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{Key, Large, Packed, Value, ValueRef};
use crate::feed::Feed;
use delayed::Delayed;
use entries::Entries;

pub use block::Fields;
pub use group::{Consumer, DEAD_LETTERS, DeadLetters, Group, Pending, ReleasedEntry};
pub use more::More;
pub use producers::{Memory, Messages, Producers};
pub use queueing::{HELD, Queueing};
pub use references::References;

/// The id of an entry: a time in milliseconds, and a number within that millisecond.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Id {
    pub ms: u64,
    pub seq: u64,
}

impl Id {
    pub const ZERO: Id = Id { ms: 0, seq: 0 };
    pub const MAX: Id = Id {
        ms: u64::MAX,
        seq: u64::MAX,
    };

    #[must_use]
    pub fn next(self) -> Option<Id> {
        match self.seq.checked_add(1) {
            Some(seq) => Some(Id { ms: self.ms, seq }),
            None => self.ms.checked_add(1).map(|ms| Id { ms, seq: 0 }),
        }
    }

    #[must_use]
    pub fn prev(self) -> Option<Id> {
        match self.seq.checked_sub(1) {
            Some(seq) => Some(Id { ms: self.ms, seq }),
            None => self.ms.checked_sub(1).map(|ms| Id { ms, seq: u64::MAX }),
        }
    }

    fn to_bytes(self) -> [u8; 16] {
        (u128::from(self.ms) << 64 | u128::from(self.seq)).to_le_bytes()
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms, self.seq)
    }
}

/// The weight of an entry, a group or a consumer, besides its own bytes.
const OVERHEAD_BYTES: usize = 40;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Stream {
    entries: Entries,
    /// The last id that was assigned, whether its entry still exists or not.
    pub last: Id,
    /// The largest id that was deleted explicitly; trimming doesn't count.
    pub max_deleted: Id,
    /// Number of entries ever added.
    pub added: u64,
    groups: OrdMap<Key, Arc<Group>>,
    /// How many of them have dead letters that wait to be moved.
    groups_with_dead: usize,
    delayed: Delayed,
    /// `None` if there never were idempotent producers.
    producers: Option<Box<Producers>>,
    feed: Option<Box<Feed>>,
    /// The weight of the entries, and that of the groups.
    bytes: usize,
    group_bytes: usize,
    /// The sum of the entries' shares, and that of the groups'.
    digest: u64,
    group_digest: u64,
}

fn share(id: Id, fields: u64) -> u64 {
    xxh3_64_with_seed(&id.to_bytes(), fields)
}

fn group_share(name: &[u8], group: u64) -> u64 {
    xxh3_64_with_seed(name, group)
}

impl Stream {
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(super) fn weight(&self) -> usize {
        self.bytes + self.group_bytes + self.delayed.bytes + self.producers().map_or(0, Producers::weight)
    }

    pub(super) fn memory(&self) -> usize {
        self.weight() - self.bytes + self.entries.memory()
    }

    #[must_use]
    pub fn producers(&self) -> Option<&Producers> {
        self.producers.as_deref()
    }

    /// What is known of idempotent producers, to be changed.
    pub fn producers_mut(&mut self) -> &mut Producers {
        self.producers.get_or_insert_default()
    }

    fn head(&self) -> u64 {
        let all = (self.last, self.max_deleted, self.added);
        let mut bytes = [0; 40];
        bytes[..16].copy_from_slice(&all.0.to_bytes());
        bytes[16..32].copy_from_slice(&all.1.to_bytes());
        bytes[32..].copy_from_slice(&all.2.to_le_bytes());
        xxh3_64(&bytes) ^ self.feed_digest()
    }

    pub(super) fn digest(&self) -> u64 {
        let producers = self.producers().map_or(0, Producers::digest);
        let own = self
            .digest
            .wrapping_add(self.group_digest)
            .wrapping_add(self.delayed.digest);
        own.wrapping_add(self.head()).wrapping_add(producers)
    }

    /// Changes with the entries, delayed ones included, even if one is added and removed again.
    pub(crate) fn entries_digest(&self) -> u64 {
        xxh3_64_with_seed(
            &self.added.to_le_bytes(),
            self.digest.wrapping_add(self.delayed.digest),
        )
    }

    pub(crate) fn has_groups(&self) -> bool {
        !self.groups.is_empty()
    }

    pub(super) fn digest_by_walk(&self) -> u64 {
        let entries = self
            .range(..)
            .map(|(id, fields)| share(id, fields.to_packed().hash()));
        let groups = self
            .groups
            .iter()
            .map(|(name, group)| group_share(name, group.digest_by_walk()));
        let producers = self.producers().map(Producers::digest_by_walk);
        let delayed = [self.delayed.digest_by_walk()];
        let all = entries.chain(groups).chain(delayed).chain(producers);
        all.fold(self.head(), u64::wrapping_add)
    }

    #[must_use]
    pub fn get(&self, id: Id) -> Option<Fields<'_>> {
        self.entries.get(id)
    }

    #[must_use]
    pub fn first(&self) -> Option<(Id, Fields<'_>)> {
        self.range(..).next()
    }

    #[must_use]
    pub fn newest(&self) -> Option<(Id, Fields<'_>)> {
        self.range_back(..).next()
    }

    /// The id of that entry, which is found without decoding its block.
    #[must_use]
    pub fn newest_id(&self) -> Option<Id> {
        self.entries.newest()
    }

    /// The entries within a range of ids.
    pub fn range(&self, range: impl RangeBounds<Id>) -> impl Iterator<Item = (Id, Fields<'_>)> {
        self.entries.range(range)
    }

    /// The same, beginning with the newest.
    pub fn range_back(&self, range: impl RangeBounds<Id>) -> impl Iterator<Item = (Id, Fields<'_>)> {
        self.entries.range_back(range)
    }

    /// The entries after `id`.
    pub fn after(&self, id: Id) -> impl Iterator<Item = (Id, Fields<'_>)> {
        use std::ops::Bound::{Excluded, Unbounded};
        self.range((Excluded(id), Unbounded))
    }

    /// Adds an entry. Its id must be greater than the last one.
    pub fn add(&mut self, id: Id, fields: &Packed) {
        self.last = id;
        self.added += 1;
        self.take_in(id, fields);
    }

    fn take_in(&mut self, id: Id, fields: &Packed) -> bool {
        self.bytes += fields.bytes() + OVERHEAD_BYTES;
        self.digest = self.digest.wrapping_add(share(id, fields.hash()));
        self.entries.push(id, fields)
    }

    fn remove(&mut self, id: Id) -> bool {
        let Some(fields) = self.entries.remove(id) else {
            return false;
        };
        self.bytes -= fields.bytes() + OVERHEAD_BYTES;
        self.digest = self.digest.wrapping_sub(share(id, fields.hash()));
        true
    }

    /// Deletes an entry by its id; returns whether it existed.
    pub fn delete(&mut self, id: Id) -> bool {
        let there = self.remove(id);
        if there {
            self.max_deleted = self.max_deleted.max(id);
        }
        there
    }

    /// Removes the oldest entry while `goes`, called with the length and the first id, is true, but at most `most`
    /// entries. Returns how many were removed. Once `goes` is false, it must be false for all later entries.
    pub fn trim(&mut self, most: usize, goes: impl Fn(usize, Id) -> bool) -> usize {
        let (len, mut gone) = (self.len(), 0_usize);
        while let Some(block) = self.entries.pop_block_if(|block| {
            let with_block = gone + block.len();
            with_block <= most && goes(len + 1 - with_block, block.last().0)
        }) {
            self.bytes -= block.sums().bytes + block.len() * OVERHEAD_BYTES;
            self.digest = self.digest.wrapping_sub(block.sums().digest);
            gone += block.len();
        }
        while gone < most
            && let Some((first, _)) = self.first()
            && goes(self.len(), first)
        {
            self.remove(first);
            gone += 1;
        }
        gone
    }

    /// A stream with the same last id and counters, without entries and groups.
    fn bare(&self) -> Stream {
        Stream {
            last: self.last,
            max_deleted: self.max_deleted,
            added: self.added,
            feed: self.feed.clone(),
            ..Stream::default()
        }
    }

    pub(super) fn pieces(&self, bytes: usize) -> Box<dyn Iterator<Item = Stream> + '_> {
        let mut rest = self.range(..).peekable();
        let entries = std::iter::from_fn(move || {
            rest.peek()?;
            let mut piece = self.bare();
            while piece.bytes < bytes
                && let Some((id, fields)) = rest.next()
            {
                piece.take_in(id, &fields.to_packed());
            }
            Some(piece)
        });
        let groups = self.groups.iter().flat_map(move |(name, group)| {
            group.pieces(bytes).map(move |group| {
                let mut piece = self.bare();
                piece.add_group(name, group);
                piece
            })
        });
        let producers = self.producers.iter().map(move |producers| Stream {
            producers: Some(producers.clone()),
            ..self.bare()
        });
        Box::new(
            entries
                .chain(groups)
                .chain(self.delayed_pieces(bytes))
                .chain(producers),
        )
    }

    pub(super) fn absorb(&mut self, piece: Stream) -> Result<(), &'static str> {
        self.absorb_delayed(piece.delayed().map(|(place, fields)| (place, fields.clone())))?;
        if let Some(producers) = piece.producers
            && self.producers.replace(producers).is_some()
        {
            return Err("a stream has its producers twice");
        }
        for (id, fields) in piece.entries.range(..) {
            if !self.take_in(id, &fields.to_packed()) {
                return Err("the entries of a stream are not in order");
            }
        }
        for (name, group) in piece.groups {
            let more = Arc::unwrap_or_clone(group);
            match self.edit_group(&name, |_, group| group.absorb(more.clone())) {
                Some(taken) => taken?,
                None => drop(self.add_group(&name, more)),
            }
        }
        Ok(())
    }
}

impl Serialize for Stream {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let groups: Vec<(&Key, &Group)> = self.groups().collect();
        let head = (self.last, self.max_deleted, self.added);
        (head, &self.entries, groups).serialize(serializer)
    }
}

/// Checks that decoded ids are in order and occur once.
///
/// # Errors
/// They aren't.
fn ascending<T, E: serde::de::Error>(by_id: &[(Id, T)]) -> Result<(), E> {
    if by_id.is_sorted_by(|a, b| a.0 < b.0) {
        return Ok(());
    }
    Err(E::custom("ids are not in order"))
}

impl<'de> Deserialize<'de> for Stream {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // Entries are decoded as a `Vec`, because imbl's own decoder allocates whatever length the input claims.
        type Parts = ((Id, Id, u64), Vec<(Id, Packed)>, Vec<(Key, Group)>);
        let ((last, max_deleted, added), entries, groups) = Parts::deserialize(deserializer)?;
        ascending(&entries)?;
        let mut stream = Stream {
            last,
            max_deleted,
            added,
            ..Stream::default()
        };
        for (id, fields) in entries {
            stream.take_in(id, &fields);
        }
        for (name, group) in groups {
            stream.add_group(&name, group);
        }
        Ok(stream)
    }
}

/// The stream in a value; `None` for other types.
#[must_use]
pub fn of(value: ValueRef<'_>) -> Option<&Stream> {
    match value.large()? {
        Large::Stream(stream) => Some(stream),
        _ => None,
    }
}

/// Mutable access to the stream in a value, which must be a stream.
pub fn of_mut(value: &mut Value) -> &mut Stream {
    match value {
        Value::Large(large) => match Arc::make_mut(large) {
            Large::Stream(stream) => stream,
            other => unreachable!("expected a stream, found {other:?}"),
        },
        other => unreachable!("expected a stream, found {other:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::codec;

    fn id(ms: u64) -> Id {
        Id { ms, seq: 0 }
    }

    fn stream(entries: u64) -> Stream {
        let mut stream = Stream::default();
        for ms in 1..=entries {
            stream.add(
                id(ms),
                &Packed::of(&[b"field".to_vec(), ms.to_string().into_bytes()]),
            );
        }
        for name in [b"g1", b"g2"] {
            assert!(stream.add_group(name, Group::new(id(3), Some(3))));
            stream.edit_group(name, |_, group| {
                for ms in 1..=entries / 2 {
                    let consumer: &[u8] = if ms % 3 == 0 { b"c1" } else { b"c2" };
                    group.see(consumer, ms);
                    group.deliver(id(ms), consumer, ms);
                }
                group.see(b"idle", 9);
            });
        }
        stream
    }

    #[test]
    fn ids_are_ordered_and_know_their_neighbours() {
        let end = Id { ms: 5, seq: u64::MAX };
        assert_eq!(end.next(), Some(id(6)));
        assert_eq!(id(6).prev(), Some(end));
        assert_eq!((Id::MAX.next(), Id::ZERO.prev()), (None, None));
    }

    #[test]
    fn digest_and_size_follow_each_change_and_depend_on_the_contents_alone() {
        let mut grown = stream(100);
        assert_eq!(grown.digest(), grown.digest_by_walk());
        let whole = grown.clone();
        grown.edit_group(b"g1", |_, group| {
            assert!(group.acknowledge(id(7)) && !group.acknowledge(id(7)));
            group.deliver(id(6), b"c2", 77);
            assert!(group.remove_consumer(b"c1").is_some());
        });
        assert!(grown.delete(id(50)) && !grown.delete(id(50)));
        assert_eq!(grown.trim(10, |len, _| len > 95), 4);
        assert!(grown.remove_group(b"g2"));
        assert_eq!(grown.digest(), grown.digest_by_walk());
        assert_ne!(grown.digest(), whole.digest());
        for stream in [grown, whole] {
            let bytes = codec::encode(&stream).expect("it encodes");
            let read: Stream = codec::decode(&bytes).expect("it decodes");
            assert_eq!((&read, read.weight()), (&stream, stream.weight()));
            let mut pieces = stream.pieces(500);
            let mut together = pieces.next().expect("a piece");
            for piece in pieces {
                together.absorb(piece).expect("it belongs to it");
            }
            assert_eq!((&together, together.weight()), (&stream, stream.weight()));
        }
    }

    #[test]
    fn trimming_whole_blocks_equals_removing_each_entry() {
        let mut trimmed = stream(1000);
        assert!([1, 100, 256, 257].into_iter().all(|ms| trimmed.delete(id(ms))));
        let mut each = trimmed.clone();
        let removed = (1..800).filter(|ms| each.remove(id(*ms))).count();
        assert_eq!(trimmed.trim(usize::MAX, |_, first| first < id(800)), removed);
        assert_eq!((&trimmed, trimmed.memory()), (&each, each.memory()));
        assert_eq!(trimmed.digest(), trimmed.digest_by_walk());
    }

    #[test]
    fn an_empty_stream_is_one_piece_with_its_last_id() {
        let mut stream = stream(1);
        stream.delete(id(1));
        stream.remove_group(b"g1");
        stream.remove_group(b"g2");
        let value = Value::Large(Arc::new(Large::Stream(stream)));
        assert!(!value.is_empty(), "its key stays");
        let pieces: Vec<Value> = value.view().pieces(0).collect();
        assert_eq!(pieces, [value]);
    }
}
