//! Hashes with fields that expire: an ordinary hash, and the times of those fields. When none is left, the ordinary hash takes its place
//! again, so a hash doesn't show that fields of it could once expire.

use std::sync::Arc;

use bytes::Bytes;
use imbl::OrdSet;
use serde::de::Error as _;
use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use xxhash_rust::xxh3::xxh3_64;

use super::members::{Member, MemberValue};
use super::{Blob, Kind, Large, Members, Packed, Value, hash};
use quorate_base::Millis;

/// When a field expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Until(Millis);

impl MemberValue for Until {
    fn hash(&self) -> u64 {
        self.0
    }
    fn hash_by_bytes(&self) -> u64 {
        self.0
    }
    /// The time, and the entry in the order of times.
    fn weight(&self) -> usize {
        40
    }
}

/// A hash of which at least one field expires.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Expiring {
    /// All fields with their values: a packed or a large hash.
    fields: Value,
    times: Members<Until>,
    /// Fields with the same time are in the order of their hashes, so a search needn't read their names.
    in_order: OrdSet<(Millis, Member)>,
    /// The first of these times.
    next: Option<Millis>,
}

impl Expiring {
    /// Begins with fields that don't expire.
    pub(super) fn of(fields: Value) -> Expiring {
        Expiring {
            fields,
            times: Members::default(),
            in_order: OrdSet::new(),
            next: None,
        }
    }

    /// The same fields as a hash without times.
    pub(super) fn fields(&self) -> &Value {
        &self.fields
    }

    /// For changes of fields whose times stay. To remove one, call [`Expiring::persist`] first.
    pub(super) fn fields_mut(&mut self) -> &mut Value {
        &mut self.fields
    }

    pub(super) fn next_expiry(&self) -> Option<Millis> {
        self.next
    }

    /// See [`ValueRef::next_expiry_after`](super::ValueRef::next_expiry_after).
    pub(super) fn next_expiry_after(&self, time: Millis) -> Option<Millis> {
        let first = (time.checked_add(1)?, Member::lowest());
        self.in_order.range(first..).next().map(|(at, _)| *at)
    }

    pub(super) fn expiry(&self, field: &[u8]) -> Option<Millis> {
        self.times.get(field).map(|until| until.0)
    }

    /// See [`hash::retimed`].
    pub(super) fn retimed(before: Option<&Expiring>, after: Option<&Expiring>) -> Vec<Blob> {
        let none = Members::default();
        let [before, after] = [before, after].map(|hash| hash.map_or(&none, |hash| &hash.times));
        before.differences(after).map(|(name, ..)| name.clone()).collect()
    }

    /// Sets when a field expires; returns whether the field exists.
    pub(super) fn expire(&mut self, field: &[u8], at: Millis) -> bool {
        let Some(name) = hash::name(self.fields.view(), field) else {
            return false;
        };
        let mut entry = (at, Member::from(name.clone()));
        if let Some(Until(before)) = self.times.insert(name, Until(at)) {
            entry.0 = before;
            self.in_order.remove(&entry);
        }
        self.in_order.insert((at, entry.1));
        self.note_next();
        true
    }

    /// As [`Expiring::expire`] for each of these fields; returns which of them exist. They are taken in the order of their hashes, because
    /// the next node of each index is mostly in the processor's cache then.
    pub(super) fn expire_all(&mut self, fields: &[Bytes], at: Millis) -> Vec<bool> {
        let mut by_hash: Vec<(u64, usize)> = fields.iter().map(|field| xxh3_64(field)).zip(0..).collect();
        by_hash.sort_unstable();
        let mut there = vec![false; fields.len()];
        for (_, place) in by_hash {
            there[place] = self.expire(&fields[place], at);
        }
        there
    }

    /// Lets a field stay for good; returns whether it had a time.
    pub(super) fn persist(&mut self, field: &[u8]) -> bool {
        let Some((member, Until(at))) = self.times.take(field) else {
            return false;
        };
        self.in_order.remove(&(at, member));
        self.note_next();
        true
    }

    fn note_next(&mut self) {
        self.next = self.in_order.get_min().map(|(at, _)| *at);
    }

    /// Whether all fields expire at `now` or before.
    pub(super) fn has_expired(&self, now: Millis) -> bool {
        let last = self.in_order.get_max().map(|(at, _)| *at);
        last.is_some_and(|last| last <= now) && self.times.len() == self.fields.len()
    }

    /// The fields that expire at `now` or before.
    pub(super) fn expired(&self, now: Millis) -> impl Iterator<Item = &Blob> {
        let due = self.in_order.iter().take_while(move |(at, _)| *at <= now);
        due.map(|(_, field)| &field.name)
    }

    /// Removes the fields that expire at `now` or before; returns how many.
    pub(super) fn drop_expired(&mut self, now: Millis) -> usize {
        let before = self.fields.len();
        if self.has_expired(now) {
            // They may be many.
            *self = Expiring::of(Value::empty(Kind::Hash));
            return before;
        }
        let expired: Vec<Blob> = self.expired(now).cloned().collect();
        for field in &expired {
            self.persist(field);
        }
        hash::remove_all(&mut self.fields, &expired);
        before - self.fields.len()
    }

    pub(super) fn len(&self) -> usize {
        self.fields.len()
    }

    pub(super) fn weight(&self) -> usize {
        self.fields.weight() + self.times.weight()
    }

    pub(super) fn digest(&self) -> u64 {
        joined(self.fields.hash(), self.times.digest())
    }

    /// Computed from the order of times, while [`Expiring::digest`] is that of the times by name: the two differ if the indexes do.
    pub(super) fn digest_by_walk(&self) -> u64 {
        let in_order = self.in_order.iter();
        let times: Members<Until> = in_order
            .map(|(at, field)| (Blob::from(&field.name[..]), Until(*at)))
            .collect();
        joined(self.fields.hash_by_bytes(), times.digest_by_walk())
    }

    /// See [`ValueRef::pieces`](super::ValueRef::pieces). A piece whose fields don't expire is an ordinary hash.
    pub(super) fn pieces(&self, bytes: usize) -> Box<dyn Iterator<Item = Large> + '_> {
        let Some(members) = hash::large(self.fields.view()) else {
            return Box::new(std::iter::once(Large::ExpiringHash(self.clone())));
        };
        Box::new(members.pieces(bytes).map(move |piece| self.piece(piece)))
    }

    fn piece(&self, members: Members<Blob>) -> Large {
        let due = |(name, _): (&Blob, &Blob)| Some((name.clone(), self.expiry(name)?));
        let times: Vec<(Blob, Millis)> = members.iter().filter_map(due).collect();
        if times.is_empty() {
            return Large::Hash(members);
        }
        let mut piece = Expiring::of(Value::Large(Arc::new(Large::Hash(members))));
        for (name, at) in times {
            piece.expire(&name, at);
        }
        Large::ExpiringHash(piece)
    }
}

impl From<Large> for Expiring {
    fn from(hash: Large) -> Expiring {
        match hash {
            Large::ExpiringHash(expiring) => expiring,
            other => Expiring::of(Value::Large(Arc::new(other))),
        }
    }
}

/// Adds a piece to a hash, if one of them has fields that expire. See [`Value::absorb`].
///
/// # Errors
/// Those of `absorb`.
pub(super) fn absorb(hash: &mut Large, piece: Large) -> Result<(), &'static str> {
    let mut whole = Expiring::from(std::mem::replace(hash, Large::Hash(Members::default())));
    let piece = Expiring::from(piece);
    let taken = whole.fields.absorb(piece.fields);
    for (name, until) in piece.times.iter() {
        whole.expire(name, until.0);
    }
    *hash = Large::ExpiringHash(whole);
    taken
}

/// The digest of fields and times.
fn joined(fields: u64, times: u64) -> u64 {
    // An odd constant, like those in `digest.rs`, so that a time has another effect than a value.
    fields.wrapping_add(times.wrapping_mul(0xff51_afd7_ed55_8ccd))
}

/// How the fields are encoded. Not as a [`Value`], since damaged bytes could nest those without end.
#[derive(Serialize, Deserialize)]
enum Fields<P, M> {
    Packed(P),
    Large(M),
}

impl Serialize for Expiring {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let fields = match (&self.fields, hash::large(self.fields.view())) {
            (_, Some(members)) => Fields::Large(members),
            (Value::Packed(_, packed), None) => Fields::Packed(packed),
            _ => return Err(S::Error::custom("the fields are no hash")),
        };
        (fields, &self.times).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Expiring {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (fields, times): (Fields<Packed, Members<Blob>>, Members<Until>) =
            Deserialize::deserialize(deserializer)?;
        let mut expiring = Expiring::of(match fields {
            Fields::Packed(packed) => Value::Packed(Kind::Hash, packed),
            Fields::Large(members) => Value::Large(Arc::new(Large::Hash(members))),
        });
        if times.is_empty() {
            return Err(D::Error::custom("none of the fields expires"));
        }
        for (name, until) in times.iter() {
            if !expiring.expire(name, until.0) {
                return Err(D::Error::custom("a field that expires doesn't exist"));
            }
        }
        Ok(expiring)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Rules;
    use quorate_base::codec;

    fn decoded(bytes: &[u8]) -> Value {
        let value: Value = codec::decode(bytes).expect("it decodes");
        assert_eq!(value.hash(), value.hash_by_bytes());
        value
    }

    fn encoded(value: &Value) -> Vec<u8> {
        codec::encode(value).expect("it is encoded")
    }

    /// Fields that expire at these times, set in this order; 0 means never.
    fn hash_of(fields: &[(usize, Millis)]) -> Value {
        let mut value = Value::empty(Kind::Hash);
        for (name, _) in fields {
            hash::insert(&mut value, name.to_string().as_bytes(), b"a value", Rules::STAMPS);
        }
        for (name, at) in fields.iter().filter(|(_, at)| *at > 0) {
            assert!(hash::expire(&mut value, name.to_string().as_bytes(), *at));
        }
        value
    }

    /// Changes two hashes in the same way, and lets only fields of the first expire.
    fn change(timed: &mut Value, plain: &mut Value, fields: u64, random: &mut impl FnMut(u64) -> u64) {
        let name = random(fields).to_string();
        let name = name.as_bytes();
        let there = hash::get(plain.view(), name).is_some();
        match random(10) {
            0..4 => {
                let value = random(1 << 40).to_string();
                assert_eq!(hash::insert(timed, name, value.as_bytes(), Rules::NEWEST), !there);
                hash::insert(plain, name, value.as_bytes(), Rules::NEWEST);
                assert_eq!(hash::expiry(timed.view(), name), None);
            }
            4 => {
                let before = hash::expiry(timed.view(), name);
                hash::set(timed, name, b"set", Rules::NEWEST);
                hash::set(plain, name, b"set", Rules::NEWEST);
                assert_eq!(hash::expiry(timed.view(), name), before);
            }
            5 => assert_eq!(hash::remove(timed, name), hash::remove(plain, name)),
            6 => {
                let had = hash::expiry(timed.view(), name).is_some();
                assert_eq!(hash::persist(timed, name), had);
            }
            7 => {
                let now = random(300);
                let is_due = |field: &[u8]| hash::expiry(timed.view(), field).is_some_and(|at| at <= now);
                let due = hash::iter(timed.view()).filter(|(field, _)| is_due(field));
                let due: Vec<Vec<u8>> = due.map(|(field, _)| field.to_vec()).collect();
                assert_eq!(timed.drop_expired(now), due.len());
                for field in due {
                    hash::remove(plain, &field);
                }
                assert!(timed.view().next_expiry().is_none_or(|at| at > now));
            }
            _ => assert_eq!(hash::expire(timed, name, 1 + random(1000)), there),
        }
    }

    #[test]
    fn a_hash_without_times_equals_one_that_never_had_any() {
        let mut state = 0_u64;
        let mut random = |below: u64| {
            state += 1;
            xxh3_64(&state.to_le_bytes()) % below
        };
        for fields in [3, 30, 300, 3, 30, 300] {
            let (mut timed, mut plain) = (Value::empty(Kind::Hash), Value::empty(Kind::Hash));
            for _ in 0..3000 {
                change(&mut timed, &mut plain, fields, &mut random);
                assert_eq!(timed.len(), plain.len());
                assert_eq!(timed.is_empty(), plain.is_empty());
                if plain.is_empty() {
                    // Its key is removed.
                    (timed, plain) = (Value::empty(Kind::Hash), Value::empty(Kind::Hash));
                }
                let times =
                    (0..fields).filter_map(|name| hash::expiry(timed.view(), name.to_string().as_bytes()));
                assert_eq!(timed.view().next_expiry(), times.min());
                if timed.view().next_expiry().is_none() {
                    assert_eq!((&timed, timed.hash()), (&plain, plain.hash()));
                }
            }
            assert_eq!(decoded(&encoded(&timed)), timed);
            for name in 0..fields {
                hash::persist(&mut timed, name.to_string().as_bytes());
            }
            assert_eq!(timed, plain);
            assert_eq!(encoded(&timed), encoded(&plain));
            assert_eq!(
                (timed.hash(), timed.hash_by_bytes(), timed.weight()),
                (plain.hash(), plain.hash_by_bytes(), plain.weight())
            );
        }
    }

    #[test]
    fn many_fields_get_a_time_together_as_they_would_one_by_one() {
        for count in [5_usize, 700] {
            let all: Vec<(usize, Millis)> = (0..count).map(|n| (n, n as Millis % 4)).collect();
            let (mut one_by_one, mut together) = (hash_of(&all), hash_of(&all));
            // Some are named twice, and some don't exist.
            let names = (0..2 * count).map(|n| n * 7 % (count + 3));
            let fields: Vec<Bytes> = names.map(|name| Bytes::from(name.to_string())).collect();
            let mut expire = |field: &Bytes| hash::expire(&mut one_by_one, field, 2);
            let there: Vec<bool> = fields.iter().map(&mut expire).collect();
            assert!(there.contains(&true) && there.contains(&false));
            assert_eq!(hash::expire_all(&mut together, &fields, 2), there);
            assert_eq!((&together, together.hash()), (&one_by_one, one_by_one.hash()));
            assert_eq!(together.hash(), together.hash_by_bytes());
            let mut plain = hash_of(&[(1, 0)]);
            assert_eq!(hash::expire_all(&mut plain, &["2".into()], 2), [false]);
            assert_eq!(plain, hash_of(&[(1, 0)]));
        }
    }

    #[test]
    fn the_digest_covers_times_but_not_their_order() {
        let large = |seed: usize| {
            let mut fields: Vec<(usize, Millis)> = (0..500_usize).map(|n| (n, n as Millis % 7)).collect();
            fields.rotate_left(seed);
            hash_of(&fields)
        };
        assert_eq!(large(0), large(123));
        assert_eq!(large(0).hash(), large(123).hash());
        let hashes = [[0, 0], [5, 0], [0, 5], [5, 6], [6, 5], [5, 5]];
        let mut hashes = hashes.map(|[a, b]| hash_of(&[(1, a), (2, b)]).hash()).to_vec();
        hashes.sort_unstable();
        hashes.dedup();
        assert_eq!(hashes.len(), 6);
    }

    #[test]
    fn pieces_join_to_the_same_hash() {
        // Few fields expire, so that some pieces have none of them.
        for every in [1, 1000] {
            let time = |n: usize| {
                if n.is_multiple_of(every) {
                    7 + n as Millis
                } else {
                    0
                }
            };
            let fields: Vec<(usize, Millis)> = (0..3000).map(|n| (n, time(n))).collect();
            let whole = hash_of(&fields);
            let pieces: Vec<Value> = whole.view().pieces(4000).collect();
            assert!(pieces.len() > 10);
            let mut pieces = pieces.into_iter();
            let mut joined = pieces.next().expect("a first piece");
            for piece in pieces {
                assert_eq!(joined.absorb(decoded(&encoded(&piece))), Ok(()));
            }
            assert_eq!((&joined, joined.hash()), (&whole, whole.hash()));
            assert_eq!(joined.weight(), whole.weight());
        }
    }

    #[test]
    fn hashes_are_encoded_as_before_and_damage_is_an_error() {
        let mut value = Value::empty(Kind::Hash);
        hash::insert(&mut value, b"f", b"v", Rules::NEWEST);
        let packed = [1, 3, 4, 1, b'f', 1, b'v'];
        assert_eq!((encoded(&value), decoded(&packed)), (packed.to_vec(), value));
        let mut value = Value::Large(Arc::new(Large::Hash(Members::default())));
        hash::insert(&mut value, b"f", b"v", Rules::NEWEST);
        let large = [2, 3, 1, 1, b'f', 1, b'v'];
        assert_eq!(
            (encoded(&value), decoded(&large)),
            (large.to_vec(), value.clone())
        );
        // The value, its large or packed fields, the number of times, a name and its time.
        let timed = [2, 6, 1, 1, 1, b'f', 1, b'v', 1, 1, b'f', 9];
        let timed_and_packed = [2, 6, 0, 4, 1, b'f', 1, b'v', 1, 1, b'f', 9];
        let mut small = decoded(&packed);
        for (value, bytes) in [(&mut value, timed), (&mut small, timed_and_packed)] {
            assert!(hash::expire(value, b"f", 9));
            assert_eq!(encoded(value), bytes);
            assert_eq!(decoded(&bytes), *value);
            let mut unknown = bytes;
            unknown[10] = b'g';
            assert!(codec::decode::<Value>(&unknown).is_err());
        }
        assert!(codec::decode::<Value>(&[2, 6, 0, 4, 1, b'f', 1, b'v', 0]).is_err());
    }
}
