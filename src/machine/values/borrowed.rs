//! A borrowed value. The keyspace stores small values as plain bytes, so there is no [`Value`] that a lookup could refer to.

use std::borrow::Cow;
use std::sync::Arc;

use serde::{Serialize, Serializer};
use xxhash_rust::xxh3::xxh3_64;

use super::integers::Integers;
use super::packed::Items;
use super::{Blob, Kind, Large, Packed, Text, Value, hash};
use crate::json::Short;
use quorate_base::{Millis, RequestId};

/// What a key holds, to be read.
#[derive(Debug, Clone, Copy)]
pub struct ValueRef<'a>(Form<'a>);

#[derive(Debug, Clone, Copy)]
enum Form<'a> {
    /// A string, a JSON text, or the items of a packed collection.
    Flat(Option<Kind>, &'a [u8]),
    Integers(Integers<'a>),
    Whole(&'a Value),
}

/// The kinds of flat values, by the number of their form. The next number is that of [`Integers`].
const FLAT: [Option<Kind>; 6] = [
    None,
    Some(Kind::List),
    Some(Kind::Set),
    Some(Kind::Zset),
    Some(Kind::Hash),
    Some(Kind::Json),
];
const INTEGERS: u32 = 6;

impl Value {
    #[must_use]
    pub fn view(&self) -> ValueRef<'_> {
        ValueRef(Form::Whole(self))
    }
}

impl<'a> ValueRef<'a> {
    /// A string if `kind` is `None`, else a packed collection.
    pub(crate) fn of_flat(kind: Option<Kind>, bytes: &'a [u8]) -> ValueRef<'a> {
        ValueRef(Form::Flat(kind, bytes))
    }

    /// The number of a form, below 7, and the bytes with which a page stores the value. `None` if it is long, or more than bytes.
    pub(crate) fn to_record(self) -> Option<(u32, Cow<'a, [u8]>)> {
        if let Some(integers) = self.integers() {
            return Some((INTEGERS, integers.0.into()));
        }
        let (kind, bytes) = self
            .flat()
            .filter(|(_, bytes)| u8::try_from(bytes.len()).is_ok())?;
        if kind == Some(Kind::Set)
            && let Some(integers) = Integers::encode(self.items())
        {
            return Some((INTEGERS, integers.into()));
        }
        Some(((0..).zip(FLAT).find(|(_, flat)| *flat == kind)?.0, bytes.into()))
    }

    /// The inverse of [`ValueRef::to_record`].
    pub(crate) fn of_record(form: u32, bytes: &'a [u8]) -> ValueRef<'a> {
        let flat = FLAT.get(form as usize);
        ValueRef(flat.map_or(Form::Integers(Integers(bytes)), |&kind| Form::Flat(kind, bytes)))
    }

    pub(super) fn integers(self) -> Option<Integers<'a>> {
        match self.0 {
            Form::Integers(integers) => Some(integers),
            _ => None,
        }
    }

    /// The inverse of [`ValueRef::of_flat`]. `None` for values that consist of more than their bytes.
    fn flat(self) -> Option<(Option<Kind>, &'a [u8])> {
        match self.0 {
            Form::Flat(kind, bytes) => Some((kind, bytes)),
            Form::Whole(Value::Str(blob)) => Some((None, blob)),
            Form::Whole(Value::Packed(kind, packed)) => Some((Some(*kind), packed.as_bytes())),
            Form::Whole(Value::Json(Short(text))) => Some((Some(Kind::Json), text)),
            Form::Integers(_) | Form::Whole(_) => None,
        }
    }

    /// The value, unless it is stored as plain bytes.
    pub(crate) fn whole(self) -> Option<&'a Value> {
        match self.0 {
            Form::Flat(..) | Form::Integers(_) => None,
            Form::Whole(value) => Some(value),
        }
    }

    /// Copies a small value, and shares a large one.
    #[must_use]
    pub fn to_value(self) -> Value {
        match self.0 {
            Form::Flat(None, bytes) => Value::Str(Blob::from(bytes)),
            Form::Flat(Some(Kind::Json), text) => Value::Json(Short(Blob::from(text))),
            Form::Flat(Some(kind), bytes) => Value::Packed(kind, Packed::from_bytes(bytes)),
            Form::Integers(integers) => Value::Packed(Kind::Set, Packed::from_bytes(&integers.packed())),
            Form::Whole(value) => value.clone(),
        }
    }

    /// The items of a packed collection. Other values have none, nor has a set that is stored as integers.
    pub(super) fn items(self) -> Items<'a> {
        match self.flat() {
            Some((Some(kind), bytes)) if kind != Kind::Json => Items::of(bytes),
            _ => Items::of(&[]),
        }
    }

    /// The text of a document that is no rope.
    pub(crate) fn short_json(self) -> Option<&'a [u8]> {
        let (kind, text) = self.flat()?;
        (kind == Some(Kind::Json)).then_some(text)
    }

    pub(crate) fn large(self) -> Option<&'a Large> {
        match self.whole()? {
            Value::Large(large) => Some(large),
            _ => None,
        }
    }

    /// The type of a collection; `None` for strings.
    #[must_use]
    pub fn kind(self) -> Option<Kind> {
        match self.0 {
            Form::Flat(kind, _) => kind,
            Form::Integers(_) => Some(Kind::Set),
            Form::Whole(value) => value.kind(),
        }
    }

    /// The string, whoever has written it; `None` for collections.
    #[must_use]
    pub fn as_str(self) -> Option<Text<'a>> {
        match self.0 {
            Form::Flat(kind, bytes) => kind.is_none().then_some(Text::Slice(bytes)),
            Form::Integers(_) => None,
            Form::Whole(value) => value.as_str(),
        }
    }

    /// The fencing token of a lock; `None` for everything else.
    #[must_use]
    pub fn token(self) -> Option<u64> {
        match self.whole()? {
            Value::Locked(locked) => Some(locked.token),
            Value::SessionLock(held) => Some(held.lock.token),
            _ => None,
        }
    }

    /// See [`SessionLock::holder`](super::SessionLock::holder).
    pub(crate) fn holder(self) -> Option<RequestId> {
        match self.whole()? {
            Value::SessionLock(held) => Some(held.holder),
            _ => None,
        }
    }

    /// A copy for another key. A lock becomes a plain string, because tokens rise only among those of the same key.
    #[must_use]
    pub(crate) fn for_other_key(self) -> Value {
        match self.whole() {
            Some(Value::Locked(locked)) => Value::Str(locked.owner.clone()),
            Some(Value::SessionLock(held)) => Value::Str(held.lock.owner.clone()),
            _ => self.to_value(),
        }
    }

    /// See [`Value::weight`].
    #[must_use]
    pub fn weight(self) -> usize {
        match self.0 {
            Form::Flat(_, bytes) => bytes.len(),
            Form::Integers(integers) => integers.weight(),
            Form::Whole(value) => value.weight(),
        }
    }

    /// See [`Value::memory`].
    pub(crate) fn memory(self) -> usize {
        match self.0 {
            Form::Whole(value) => value.memory(),
            _ => super::allocated(Blob::HEADER_BYTES + self.weight()),
        }
    }

    /// The type's name as `TYPE` replies it.
    #[must_use]
    pub fn type_name(self) -> &'static str {
        match self.kind() {
            None => "string",
            Some(Kind::List) => "list",
            Some(Kind::Set) => "set",
            Some(Kind::Zset) => "zset",
            Some(Kind::Hash) => "hash",
            Some(Kind::Stream) => "stream",
            Some(Kind::Json) => "ReJSON-RL",
        }
    }

    /// Number of elements; 1 for strings.
    #[must_use]
    pub fn len(self) -> usize {
        match (self.large(), self.kind()) {
            (Some(large), _) => large.len(),
            (None, None | Some(Kind::Json)) => 1,
            (None, Some(kind)) => self
                .integers()
                .map_or_else(|| self.items().count() / kind.stride(), Integers::len),
        }
    }

    /// See [`Value::is_empty`].
    #[must_use]
    pub fn is_empty(self) -> bool {
        match self.0 {
            Form::Flat(kind, bytes) => kind.is_some() && bytes.is_empty(),
            Form::Integers(_) => false,
            Form::Whole(value) => value.is_empty(),
        }
    }

    /// When the first field of a hash expires; `None` if none does, and for other types. Cheap: the time is kept up to date.
    #[must_use]
    pub fn next_expiry(self) -> Option<Millis> {
        hash::next_expiry(self)
    }

    /// As [`ValueRef::next_expiry`], for the fields that expire later than at `time`.
    #[must_use]
    pub(crate) fn next_expiry_after(self, time: Millis) -> Option<Millis> {
        hash::next_expiry_after(self, time)
    }

    /// Whether this is a hash of which all fields expire at `now` or before. Its key counts as absent then.
    #[must_use]
    pub fn has_expired(self, now: Millis) -> bool {
        hash::has_expired(self, now)
    }

    /// See [`Value::hash`].
    #[must_use]
    pub fn hash(self) -> u64 {
        match self.0 {
            Form::Flat(kind, bytes) => kind.map_or(0, Kind::seed) ^ xxh3_64(bytes),
            Form::Integers(integers) => Kind::Set.seed() ^ xxh3_64(&integers.packed()),
            Form::Whole(value) => value.hash(),
        }
    }

    /// See [`Value::hash_by_bytes`].
    #[must_use]
    pub fn hash_by_bytes(self) -> u64 {
        self.whole().map_or_else(|| self.hash(), Value::hash_by_bytes)
    }

    /// Splits the value into pieces of about `bytes` bytes, in order. [`Value::absorb`] joins them again.
    pub fn pieces(self, bytes: usize) -> Box<dyn Iterator<Item = Value> + 'a> {
        match self.large() {
            Some(large) if large.weight() > bytes => {
                Box::new(large.pieces(bytes).map(|piece| Value::Large(Arc::new(piece))))
            }
            _ => Box::new(std::iter::once(self.to_value())),
        }
    }
}

impl PartialEq for ValueRef<'_> {
    fn eq(&self, other: &Self) -> bool {
        match (self.flat(), other.flat()) {
            _ if self.integers().or(other.integers()).is_some() => self.to_value() == other.to_value(),
            (None, None) => self.whole() == other.whole(),
            (one, other) => one == other,
        }
    }
}

/// Encodes what [`Value`] encodes.
impl Serialize for ValueRef<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        /// The first variants of [`Value`].
        #[derive(Serialize)]
        enum Encoded<'a> {
            Str(Text<'a>),
            Packed(Kind, Text<'a>),
        }
        match self.0 {
            Form::Flat(None, bytes) => Encoded::Str(Text::Slice(bytes)).serialize(serializer),
            Form::Flat(Some(Kind::Json), _) => self.to_value().serialize(serializer),
            Form::Flat(Some(kind), bytes) => Encoded::Packed(kind, Text::Slice(bytes)).serialize(serializer),
            Form::Integers(integers) => {
                Encoded::Packed(Kind::Set, Text::Slice(&integers.packed())).serialize(serializer)
            }
            Form::Whole(value) => value.serialize(serializer),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::codec;

    #[test]
    fn plain_bytes_are_hashed_and_encoded_like_the_value_that_they_stand_for() {
        let packed = |kind| Value::Packed(kind, Packed::of(&["a", "bc"]));
        let kinds = [Kind::List, Kind::Set, Kind::Zset, Kind::Hash];
        let integers = ["0", "127", "128", "18446744073709551615", "7"];
        let others = ["9", "", "00", "07", "-1", "+1", "1a", "18446744073709551616"];
        let sets = others
            .map(|other| crate::values::set::of(integers.into_iter().chain([other]).map(str::as_bytes)));
        let strings = [Value::Str(Blob::from(&b"abc"[..])), crate::json::value_of(b"[1]")];
        for value in kinds.map(packed).into_iter().chain(strings).chain(sets.clone()) {
            let (form, bytes) = value.view().to_record().expect("it is small");
            assert_eq!(form == INTEGERS, value == sets[0]);
            let flat = ValueRef::of_record(form, &bytes);
            assert!(flat == value.view() && flat.len() == value.len());
            assert_eq!((flat.hash(), flat.weight()), (value.hash(), value.weight()));
            assert_eq!(codec::encode(&flat).ok(), codec::encode(&value).ok());
            assert_eq!(flat.to_value(), value);
        }
    }
}
