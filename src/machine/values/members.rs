//! Members of large sets and sorted sets, and fields of large hashes: a persistent tree in the order of the names'
//! hashes. A `SCAN` cursor is a position in that order, which stays valid whatever is added and removed, and a random
//! member is found without counting.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::ops::Bound;

use imbl::OrdMap;
use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::marker::PhantomData;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::diff::{self, Difference};
use super::stored::Blob;
use quorate_base::limits::SCAN_PAGE_BYTES_MAX;

/// Number of leading bits of a hash that a cursor holds.
const CURSOR_BITS: u32 = 40;
/// Cursors are smaller than this, so that clients can store them in a double.
const CURSORS_END: u64 = 1 << 53;
const CURSOR_FIRST: u64 = CURSORS_END - (1 << CURSOR_BITS);

/// The name of a member. Ordered by hash, then by bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Member {
    hash: u64,
    pub(super) name: Blob,
}

impl Member {
    /// No member comes before this bound.
    pub(super) fn lowest() -> Member {
        Member {
            hash: 0,
            name: Blob::from(&[][..]),
        }
    }
}

impl Ord for Member {
    fn cmp(&self, other: &Member) -> Ordering {
        let by_hash = self.hash.cmp(&other.hash);
        by_hash.then_with(|| self.name[..].cmp(&other.name[..]))
    }
}

impl PartialOrd for Member {
    fn partial_cmp(&self, other: &Member) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// A stored or a borrowed name, in the order of [`Member`]. With it, a lookup needn't copy the name.
trait Named {
    fn place(&self) -> u64;
    fn text(&self) -> &[u8];
}

impl Named for Member {
    fn place(&self) -> u64 {
        self.hash
    }

    fn text(&self) -> &[u8] {
        &self.name
    }
}

impl Named for (u64, &[u8]) {
    fn place(&self) -> u64 {
        self.0
    }

    fn text(&self) -> &[u8] {
        self.1
    }
}

impl<'a> Borrow<dyn Named + 'a> for Member {
    fn borrow(&self) -> &(dyn Named + 'a) {
        self
    }
}

impl Ord for dyn Named + '_ {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        let by_hash = self.place().cmp(&other.place());
        by_hash.then_with(|| self.text().cmp(other.text()))
    }
}

impl PartialOrd for dyn Named + '_ {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for dyn Named + '_ {
    fn eq(&self, other: &Self) -> bool {
        self.place() == other.place() && self.text() == other.text()
    }
}

impl Eq for dyn Named + '_ {}

/// Speeds up a series of [`Members::random`] on one collection, without changing what is drawn. No member may be added meanwhile.
#[derive(Debug, Default)]
pub struct Buckets {
    /// How many members each had when they were counted.
    sizes: Vec<u8>,
    draws: usize,
}

impl From<Blob> for Member {
    fn from(name: Blob) -> Member {
        Member {
            hash: name.hash(),
            name,
        }
    }
}

/// What is stored with a member: nothing in a set, the score in a sorted set, the field's value in a hash.
pub trait MemberValue: Clone + Eq + fmt::Debug {
    /// Hash for the digest, computed when the value was stored.
    fn hash(&self) -> u64;
    /// The same hash, computed from the bytes.
    fn hash_by_bytes(&self) -> u64;
    /// Approximate size in bytes.
    fn weight(&self) -> usize;
}

impl MemberValue for () {
    fn hash(&self) -> u64 {
        0
    }
    fn hash_by_bytes(&self) -> u64 {
        0
    }
    fn weight(&self) -> usize {
        0
    }
}

impl MemberValue for Blob {
    fn hash(&self) -> u64 {
        Blob::hash(self)
    }
    fn hash_by_bytes(&self) -> u64 {
        xxh3_64(self)
    }
    fn weight(&self) -> usize {
        self.len() + 8
    }
}

/// Members with their values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Members<V: MemberValue> {
    tree: OrdMap<Member, V>,
    bytes: usize,
    /// Sum of the hashes of all members with their values. Replicas compare it.
    digest: u64,
}

/// A position in the order of hashes, as clients receive it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cursor {
    /// The first 40 bits of a hash, as a number that fits into a double.
    Short(u64),
    /// The first 63 bits, which the first release returned. `SCAN` commands in its scripts and transactions are log entries, and replaying
    /// them must give the same cursors.
    Long(u64),
}

impl Cursor {
    /// The cursor of this kind for the position of a hash.
    fn at(self, hash: u64) -> u64 {
        match self {
            Cursor::Short(_) => CURSOR_FIRST + (hash >> (u64::BITS - CURSOR_BITS)),
            Cursor::Long(_) => hash >> 1,
        }
    }

    /// The first hash at this cursor. Clients may still hold long cursors of the first release, which keep working: a
    /// number outside of the range of short cursors is a long one. (One of 2^23 long cursors lies in that range and is
    /// misread.)
    fn first_hash(self) -> u64 {
        match self {
            Cursor::Short(number @ CURSOR_FIRST..CURSORS_END) => {
                (number - CURSOR_FIRST) << (u64::BITS - CURSOR_BITS)
            }
            Cursor::Short(number) | Cursor::Long(number) => number << 1,
        }
    }
}

/// Some members, and the cursor of the next page; 0 after the last page.
pub type Page<T> = (Vec<T>, u64);

fn mixed(name: u64, value: u64) -> u64 {
    xxh3_64_with_seed(&name.to_le_bytes(), value)
}

impl<V: MemberValue> Default for Members<V> {
    fn default() -> Self {
        Members {
            tree: OrdMap::new(),
            bytes: 0,
            digest: 0,
        }
    }
}

impl<V: MemberValue> Members<V> {
    #[must_use]
    pub fn len(&self) -> usize {
        self.tree.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.tree.is_empty()
    }

    #[must_use]
    pub fn weight(&self) -> usize {
        self.bytes
    }

    #[must_use]
    pub fn digest(&self) -> u64 {
        self.digest
    }

    #[must_use]
    pub fn digest_by_walk(&self) -> u64 {
        let shares = self
            .iter()
            .map(|(name, value)| mixed(xxh3_64(name), value.hash_by_bytes()));
        shares.fold(0, u64::wrapping_add)
    }

    #[must_use]
    pub fn get(&self, name: &[u8]) -> Option<&V> {
        let wanted: &dyn Named = &(xxh3_64(name), name);
        self.tree.get(wanted)
    }

    /// The stored copy of a name, so that a second index (a sorted set's order by score) needs no copy of its own.
    #[must_use]
    pub fn name(&self, name: &[u8]) -> Option<&Blob> {
        let wanted: &dyn Named = &(xxh3_64(name), name);
        let (member, _) = self.tree.get_key_value(wanted)?;
        Some(&member.name)
    }

    #[must_use]
    pub fn contains(&self, name: &[u8]) -> bool {
        self.get(name).is_some()
    }

    /// Adds a member or replaces its value; returns the previous value.
    pub fn insert(&mut self, name: Blob, value: V) -> Option<V> {
        let (hash, bytes) = (name.hash(), name.len() + 16);
        self.digest = self.digest.wrapping_add(mixed(hash, value.hash()));
        self.bytes += value.weight();
        let old = self.tree.insert(Member::from(name), value);
        match &old {
            Some(old) => self.uncount(hash, old),
            None => self.bytes += bytes,
        }
        old
    }

    pub fn remove(&mut self, name: &[u8]) -> Option<V> {
        self.take(name).map(|(_, old)| old)
    }

    /// Removes a member, and returns it with its value.
    pub(super) fn take(&mut self, name: &[u8]) -> Option<(Member, V)> {
        let wanted: &dyn Named = &(xxh3_64(name), name);
        let (member, old) = self.tree.remove_with_key(wanted)?;
        self.uncount(wanted.place(), &old);
        self.bytes -= name.len() + 16;
        Some((member, old))
    }

    fn uncount(&mut self, hash: u64, old: &V) {
        self.digest = self.digest.wrapping_sub(mixed(hash, old.hash()));
        self.bytes -= old.weight();
    }

    /// All members in the order of hashes.
    pub fn iter(&self) -> impl Iterator<Item = (&Blob, &V)> {
        self.tree.iter().map(|(member, value)| (&member.name, value))
    }

    /// The members that differ in `after`, in the order of hashes. Skips what the two share.
    pub(crate) fn differences<'a>(
        &'a self,
        after: &'a Self,
    ) -> impl Iterator<Item = Difference<'a, Blob, V>> {
        diff::of_maps(&self.tree, &after.tree).map(|(member, old, new)| (&member.name, old, new))
    }

    /// Members from `cursor` on: at least `count`, unless the collection ends or the page reaches
    /// [`SCAN_PAGE_BYTES_MAX`] first. Members with the same cursor are always on the same page.
    pub fn page(&self, cursor: Cursor, count: usize) -> Page<(&Blob, &V)> {
        let bytes_max = match cursor {
            Cursor::Short(_) => SCAN_PAGE_BYTES_MAX,
            Cursor::Long(_) => usize::MAX,
        };
        let (mut page, mut bytes) = (Vec::new(), 0);
        let mut last = 0;
        for (member, value) in self.starting_at(cursor.first_hash()) {
            let at = cursor.at(member.hash);
            if (page.len() >= count || bytes >= bytes_max) && at != last {
                return (page, at);
            }
            last = at;
            bytes += member.name.len() + value.weight();
            page.push((&member.name, value));
        }
        (page, 0)
    }

    /// A random member, each with the same probability. `random` returns uniformly distributed numbers.
    ///
    /// The range of hashes is divided into buckets of about eight members. A bucket and one of 64 places in it are
    /// drawn, and drawn again if there is no member at that place.
    pub fn random(&self, buckets: &mut Buckets, random: &mut dyn FnMut() -> u64) -> Option<(&Blob, &V)> {
        const PLACES: u64 = 64;
        const TRIES: usize = 1000;
        /// Counting so many members costs about as much as the misses of one draw.
        const COUNTED_PER_DRAW: usize = 128;
        let bits = (self.len() as u64 / 8).max(1).ilog2();
        let width = u64::MAX.checked_shr(bits).unwrap_or(0);
        let bucket_of = |hash: u64| hash.checked_shr(u64::BITS - bits).unwrap_or(0) as usize;
        let count = 1_usize << bits;
        // Once they were counted, that is repeated whenever removals have halved their number.
        if buckets.sizes.len() != count && buckets.draws > self.len() / COUNTED_PER_DRAW {
            buckets.sizes = vec![0; count];
            for member in self.tree.keys() {
                let size = &mut buckets.sizes[bucket_of(member.hash)];
                *size = size.saturating_add(1);
            }
        }
        buckets.draws += 1;
        for _ in 0..TRIES {
            let start = random() & !width;
            let place = usize::try_from(random() % PLACES).unwrap_or(0);
            let size = buckets.sizes.get(bucket_of(start));
            if size.is_some_and(|size| place >= usize::from(*size)) {
                continue;
            }
            let range = self.starting_at(start);
            let mut bucket = range.take_while(|(member, _)| member.hash - start <= width);
            if let Some((member, value)) = bucket.nth(place) {
                return Some((&member.name, value));
            }
        }
        // All tries have missed, so somebody has chosen names with similar hashes. Any member will do.
        let first = self.starting_at(random()).next();
        let (member, value) = first.or_else(|| self.tree.get_min().map(|(m, w)| (m, w)))?;
        Some((&member.name, value))
    }

    /// The members with this hash or a greater one.
    fn starting_at(&self, hash: u64) -> impl Iterator<Item = (&Member, &V)> {
        let first: &dyn Named = &(hash, &b""[..]);
        self.tree
            .range::<_, dyn Named>((Bound::Included(first), Bound::Unbounded::<&dyn Named>))
    }

    /// See [`super::Value::pieces`].
    pub fn pieces(&self, bytes: usize) -> impl Iterator<Item = Members<V>> {
        let mut rest = self.iter().peekable();
        std::iter::from_fn(move || {
            rest.peek()?;
            let mut piece = Members::default();
            while piece.bytes < bytes
                && let Some((name, value)) = rest.next()
            {
                piece.insert(name.clone(), value.clone());
            }
            Some(piece)
        })
    }

    /// See [`super::Value::absorb`].
    ///
    /// # Errors
    /// A member is already here.
    pub fn absorb(&mut self, piece: Members<V>) -> Result<(), &'static str> {
        for (member, value) in piece.tree {
            if self.insert(member.name, value).is_some() {
                return Err("a member occurs twice in its collection");
            }
        }
        Ok(())
    }
}

impl<V: MemberValue> FromIterator<(Blob, V)> for Members<V> {
    fn from_iter<T: IntoIterator<Item = (Blob, V)>>(all: T) -> Self {
        let mut all: Vec<(u64, Blob, V)> = all
            .into_iter()
            .map(|(name, value)| (Blob::hash(&name), name, value))
            .collect();
        // In the tree's order, each insert finds its nodes in the processor's cache.
        all.sort_by_key(|(hash, ..)| *hash);
        let mut members = Members::default();
        for (_, name, value) in all {
            members.insert(name, value);
        }
        members
    }
}

impl<V: MemberValue + Serialize> Serialize for Members<V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.tree.iter().map(|(member, value)| (&member.name, value)))
    }
}

impl<'de, V: MemberValue + Deserialize<'de>> Deserialize<'de> for Members<V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct All<V>(PhantomData<V>);
        impl<'de, V: MemberValue + Deserialize<'de>> Visitor<'de> for All<V> {
            type Value = Members<V>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("members")
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut all: A) -> Result<Members<V>, A::Error> {
                let mut members = Members::default();
                while let Some((name, value)) = all.next_element()? {
                    if members.insert(name, value).is_some() {
                        return Err(A::Error::custom("a member occurs twice in its collection"));
                    }
                }
                Ok(members)
            }
        }
        deserializer.deserialize_seq(All(PhantomData))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbered(n: u64) -> Members<()> {
        (0..n)
            .map(|i| (Blob::from(&i.to_string().into_bytes()[..]), ()))
            .collect()
    }

    #[test]
    fn pages_hold_everything_once_and_digests_and_bytes_follow_each_change() {
        let mut members = numbered(1000);
        let (mut cursor, mut seen) = (0, Vec::new());
        loop {
            let (page, next) = members.page(Cursor::Short(cursor), 7);
            assert!(page.len() >= 7 || next == 0);
            seen.extend(page.into_iter().map(|(name, ())| name.clone()));
            cursor = next;
            if cursor == 0 {
                break;
            }
        }
        seen.sort_by(|a, b| a[..].cmp(&b[..]));
        seen.dedup();
        assert_eq!(seen.len(), 1000);
        for i in 0..990 {
            assert_eq!(members.remove(i.to_string().as_bytes()), Some(()));
            assert_eq!(members.remove(i.to_string().as_bytes()), None);
        }
        assert_eq!(members.digest(), members.digest_by_walk());
        let few: Members<()> = (990..1000)
            .map(|i| (Blob::from(i.to_string().as_bytes()), ()))
            .collect();
        assert_eq!(members, few);
    }

    /// All pages from `cursor` on, each requested with `count`.
    fn pages(members: &Members<()>, mut cursor: u64, count: usize) -> Vec<Vec<Blob>> {
        let mut pages = Vec::new();
        loop {
            let (page, next) = members.page(Cursor::Short(cursor), count);
            pages.push(page.into_iter().map(|(name, ())| name.clone()).collect());
            cursor = next;
            assert!(cursor < CURSORS_END, "{cursor} does not fit into a double");
            if cursor == 0 {
                return pages;
            }
        }
    }

    /// The hashes of the two names in `alike` begin with the same 40 bits.
    #[test]
    fn members_that_share_a_cursor_come_on_one_page() {
        let alike = [b"553382".as_slice(), b"1387416"].map(Blob::from);
        let at = |name: &Blob| Cursor::Short(0).at(name.hash());
        assert_eq!(at(&alike[0]), at(&alike[1]));
        let mut members = numbered(1000);
        for name in &alike {
            members.insert(name.clone(), ());
        }
        let pages = pages(&members, 0, 1);
        assert_eq!(pages.len(), 1001);
        let of_two = pages.iter().find(|page| page.len() == 2).expect("both");
        assert!(alike.iter().all(|name| of_two.contains(name)));
    }

    #[test]
    fn a_scan_continues_with_a_cursor_of_the_first_release() {
        let members = numbered(1000);
        let all: Vec<&Blob> = members.iter().map(|(name, ())| name).collect();
        for at in [0, 1, 500, 999] {
            let old = all[at].hash() >> 1;
            let rest: usize = pages(&members, old, 10).iter().map(Vec::len).sum();
            assert_eq!(rest, 1000 - at);
            let (page, next) = members.page(Cursor::Long(old), 1);
            assert_eq!(page, [(all[at], &())]);
            assert_eq!(next, all.get(at + 1).map_or(0, |name| name.hash() >> 1));
        }
    }

    #[test]
    fn all_members_are_drawn_with_the_same_probability() {
        let members = numbered(300);
        let mut state = 1_u64;
        let mut random = || {
            state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
            xxh3_64(&state.to_le_bytes())
        };
        let mut drawn = std::collections::BTreeMap::new();
        for _ in 0..300_000 {
            let (name, ()) = members
                .random(&mut Buckets::default(), &mut random)
                .expect("there are some");
            *drawn.entry(name.to_vec()).or_insert(0) += 1;
        }
        assert_eq!(drawn.len(), 300);
        // 1000 each, with a standard deviation of 32.
        assert!(drawn.values().all(|n| (800..1200).contains(n)), "{drawn:?}");
    }
}
