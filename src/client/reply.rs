//! Turns replies into Rust's types.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::hash::{BuildHasher, Hash};
use std::str::FromStr;

use bytes::Bytes;

use super::Value;
use crate::error::{Error, Result};
use quorate_base::TxnId;

/// What a reply can become: numbers, text, bytes, and collections of them. `Option` is `None` for what doesn't exist.
///
/// Implement it for types of your own:
///
/// ```
/// use quorate::client::{Error, FromReply, Value};
///
/// struct OrderId(u64);
///
/// impl FromReply for OrderId {
///     fn from_reply(reply: Value) -> Result<OrderId, Error> {
///         let text = String::from_reply(reply)?;
///         let id = text.strip_prefix("order:").and_then(|id| id.parse().ok());
///         id.map(OrderId).ok_or_else(|| Error::Invalid(format!("{text} is no order")))
///     }
/// }
/// ```
pub trait FromReply: Sized {
    /// Turns a reply into this type.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the reply is of another type; for an error reply, the error for its code.
    fn from_reply(reply: Value) -> Result<Self>;

    /// Turns a reply into several values. Only bytes and tuples differ: a string is several bytes, a flat array several tuples.
    #[doc(hidden)]
    fn all_from_reply(reply: Value) -> Result<Vec<Self>> {
        items(reply)?.into_iter().map(Self::from_reply).collect()
    }

    /// Whether a reply says that there is no such value. Only hashes differ: one that doesn't exist is an empty map.
    #[doc(hidden)]
    fn is_absent(reply: &Value) -> bool {
        matches!(reply, Value::Nil)
    }
}

/// The [`Error`] for an error reply.
pub(super) fn error_of(text: &[u8]) -> Error {
    let text = String::from_utf8_lossy(text);
    let (code, rest) = text.split_once(' ').unwrap_or((&text, ""));
    match code {
        "TRYAGAIN" => Error::Retry(rest.into()),
        // The text keeps its code, by which `Error::is_disk_full` recognizes it.
        "MISCONF" => Error::Retry(text.into_owned()),
        "ABORTED" => Error::Aborted(rest.into()),
        "CONFLICT" => Error::Aborted(text.into_owned()),
        "CLUSTERDOWN" => Error::Unavailable(rest.into()),
        "UNKNOWN" => {
            let (id, why) = rest.split_once(' ').unwrap_or((rest, ""));
            match id.parse::<TxnId>() {
                Ok(id) => Error::Unknown { id, why: why.into() },
                Err(_) => Error::Stopped(text.into_owned()),
            }
        }
        "OOM" => Error::OutOfMemory,
        "ERR" => Error::Invalid(rest.into()),
        _ => Error::Invalid(text.into_owned()),
    }
}

/// The error for a reply of another type than the caller wants.
fn unexpected(reply: &Value, wanted: &str) -> Error {
    match reply {
        Value::Error(text) => error_of(text),
        other => Error::Invalid(format!("the reply is {}, not {wanted}", other.kind())),
    }
}

fn items(reply: Value) -> Result<Vec<Value>> {
    match reply {
        Value::Array(items) | Value::Set(items) | Value::Push(items) => Ok(items),
        Value::Map(pairs) => {
            let pairs = pairs.into_iter();
            Ok(pairs.map(|(key, value)| Value::Array(vec![key, value])).collect())
        }
        Value::Nil => Ok(Vec::new()),
        other => Err(unexpected(&other, "an array")),
    }
}

/// Keys and values: of a map, of an array of pairs, or of one in which they alternate.
fn pairs(reply: Value) -> Result<Vec<(Value, Value)>> {
    let items = match reply {
        Value::Map(pairs) => return Ok(pairs),
        other => items(other)?,
    };
    let is_pair = |item: &Value| matches!(item, Value::Array(pair) if pair.len() == 2);
    let flat = if items.iter().all(is_pair) {
        items.into_iter().flat_map(self::items).flatten().collect()
    } else {
        items
    };
    if flat.len() % 2 != 0 {
        return Err(Error::Invalid("the reply has a key without a value".into()));
    }
    Ok(crate::decode::paired(flat))
}

/// Parses a number that the server has sent as a string.
fn parsed<T: FromStr>(reply: &Value, wanted: &str) -> Result<T> {
    let Some(text) = reply.text() else {
        return Err(unexpected(reply, wanted));
    };
    let number = std::str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    // The words are the server's own.
    number.ok_or_else(|| Error::Invalid(format!("value is not {wanted} or out of range")))
}

impl FromReply for Value {
    fn from_reply(reply: Value) -> Result<Value> {
        match reply {
            Value::Error(text) => Err(error_of(&text)),
            other => Ok(other),
        }
    }
}

/// Any reply but an error.
impl FromReply for () {
    fn from_reply(reply: Value) -> Result<()> {
        Value::from_reply(reply).map(drop)
    }
}

/// `true` for `OK` and numbers other than 0; `false` for nil.
impl FromReply for bool {
    fn from_reply(reply: Value) -> Result<bool> {
        match reply {
            Value::Bool(yes) => Ok(yes),
            Value::Int(number) => Ok(number != 0),
            Value::Nil => Ok(false),
            Value::Status(_) => Ok(true),
            Value::Text(text) if matches!(&text[..], b"0" | b"false") => Ok(false),
            Value::Text(text) if matches!(&text[..], b"1" | b"true") => Ok(true),
            other => Err(unexpected(&other, "a boolean")),
        }
    }
}

macro_rules! integers {
    ($($number:ty)*) => {
        $(impl FromReply for $number {
            fn from_reply(reply: Value) -> Result<$number> {
                match reply {
                    Value::Int(number) => <$number>::try_from(number)
                        .map_err(|_| Error::Invalid("value is not an integer or out of range".into())),
                    other => parsed(&other, "an integer"),
                }
            }
        })*
    };
}

integers! { i8 i16 i32 i64 i128 isize u16 u32 u64 u128 usize }

/// A single byte is a number, and a `Vec` of them a string.
impl FromReply for u8 {
    fn from_reply(reply: Value) -> Result<u8> {
        let number = u8::try_from(u16::from_reply(reply)?);
        number.map_err(|_| Error::Invalid("value is not an integer or out of range".into()))
    }

    fn all_from_reply(reply: Value) -> Result<Vec<u8>> {
        Bytes::from_reply(reply).map(Vec::from)
    }
}

impl FromReply for f64 {
    fn from_reply(reply: Value) -> Result<f64> {
        match reply {
            Value::Double(number) => Ok(number),
            Value::Int(number) => Ok(number as f64),
            other => parsed(&other, "a number"),
        }
    }
}

impl FromReply for f32 {
    fn from_reply(reply: Value) -> Result<f32> {
        f64::from_reply(reply).map(|number| number as f32)
    }
}

impl FromReply for Bytes {
    fn from_reply(reply: Value) -> Result<Bytes> {
        match reply {
            Value::Text(text) | Value::Status(text) | Value::Formatted(_, text) | Value::BigNumber(text) => {
                Ok(text)
            }
            Value::Int(number) => Ok(number.to_string().into()),
            Value::Double(number) => Ok(number.to_string().into()),
            other => Err(unexpected(&other, "a string")),
        }
    }
}

impl FromReply for String {
    fn from_reply(reply: Value) -> Result<String> {
        let text = Vec::from(Bytes::from_reply(reply)?);
        String::from_utf8(text).map_err(|_| Error::Invalid("the reply isn't UTF-8: read it as bytes".into()))
    }
}

impl<T: FromReply> FromReply for Option<T> {
    fn from_reply(reply: Value) -> Result<Option<T>> {
        if T::is_absent(&reply) {
            return Ok(None);
        }
        T::from_reply(reply).map(Some)
    }
}

impl<T: FromReply> FromReply for Vec<T> {
    fn from_reply(reply: Value) -> Result<Vec<T>> {
        T::all_from_reply(reply)
    }
}

impl<T: FromReply + Ord> FromReply for BTreeSet<T> {
    fn from_reply(reply: Value) -> Result<BTreeSet<T>> {
        items(reply)?.into_iter().map(T::from_reply).collect()
    }
}

impl<T: FromReply + Eq + Hash, S: BuildHasher + Default> FromReply for HashSet<T, S> {
    fn from_reply(reply: Value) -> Result<HashSet<T, S>> {
        items(reply)?.into_iter().map(T::from_reply).collect()
    }
}

fn pair<K: FromReply, V: FromReply>((key, value): (Value, Value)) -> Result<(K, V)> {
    Ok((K::from_reply(key)?, V::from_reply(value)?))
}

impl<K: FromReply + Ord, V: FromReply> FromReply for BTreeMap<K, V> {
    fn from_reply(reply: Value) -> Result<BTreeMap<K, V>> {
        pairs(reply)?.into_iter().map(pair).collect()
    }
}

impl<K: FromReply + Eq + Hash, V: FromReply, S: BuildHasher + Default> FromReply for HashMap<K, V, S> {
    fn from_reply(reply: Value) -> Result<HashMap<K, V, S>> {
        pairs(reply)?.into_iter().map(pair).collect()
    }
}

/// The items of an array of arrays. One without arrays, as `HSCAN` and `ZSCAN` send it, is cut into rows of this width.
fn rows(reply: Value, width: usize) -> Result<Vec<Value>> {
    let items = items(reply)?;
    let is_row = |item: &Value| matches!(item, Value::Array(_) | Value::Set(_) | Value::Map(_));
    if items.iter().any(is_row) {
        return Ok(items);
    }
    Ok(items
        .chunks(width)
        .map(|row| Value::Array(row.to_vec()))
        .collect())
}

macro_rules! tuples {
    ($($count:literal ($($name:ident)*))*) => {
        $(impl<$($name: FromReply),*> FromReply for ($($name,)*) {
            fn from_reply(reply: Value) -> Result<Self> {
                let items = items(reply)?;
                if items.len() != $count {
                    let why = format!("the reply has {} values, not {}", items.len(), $count);
                    return Err(Error::Invalid(why));
                }
                let mut items = items.into_iter();
                Ok(($($name::from_reply(items.next().unwrap_or(Value::Nil))?,)*))
            }

            fn all_from_reply(reply: Value) -> Result<Vec<Self>> {
                rows(reply, $count)?.into_iter().map(Self::from_reply).collect()
            }
        })*
    };
}

tuples! {
    1 (A) 2 (A B) 3 (A B C) 4 (A B C D) 5 (A B C D E) 6 (A B C D E F) 7 (A B C D E F G) 8 (A B C D E F G H)
    9 (A B C D E F G H I) 10 (A B C D E F G H I J)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(text: &'static str) -> Value {
        Value::Text(text.into())
    }

    #[test]
    fn scalars_are_read_from_whatever_form_the_server_chose() {
        assert_eq!(i64::from_reply(text("-5")), Ok(-5));
        assert_eq!(u8::from_reply(Value::Int(7)), Ok(7));
        assert!(u8::from_reply(Value::Int(256)).is_err());
        assert_eq!(f64::from_reply(text("1.5")), Ok(1.5));
        assert_eq!(bool::from_reply(Value::Status("OK".into())), Ok(true));
        assert_eq!(Option::<String>::from_reply(Value::Nil), Ok(None));
        assert_eq!(Vec::<u8>::from_reply(text("ab")), Ok(vec![97, 98]));
        let wrong = i64::from_reply(text("x"));
        assert_eq!(
            wrong,
            Err(Error::Invalid("value is not an integer or out of range".into()))
        );
    }

    #[test]
    fn maps_are_read_from_maps_pairs_and_flat_arrays() {
        let expected = Ok(BTreeMap::from([("a".to_string(), 1), ("b".to_string(), 2)]));
        let (a, b) = ((text("a"), text("1")), (text("b"), Value::Int(2)));
        let nested = [&a, &b].map(|(key, value)| Value::Array(vec![key.clone(), value.clone()]));
        let flat = vec![a.0.clone(), a.1.clone(), b.0.clone(), b.1.clone()];
        assert_eq!(BTreeMap::from_reply(Value::Map(vec![a, b])), expected);
        assert_eq!(BTreeMap::from_reply(Value::Array(nested.to_vec())), expected);
        assert_eq!(BTreeMap::from_reply(Value::Array(flat)), expected);
        assert!(BTreeMap::<String, i64>::from_reply(Value::Array(vec![text("a")])).is_err());
        let pairs = Vec::<(String, f64)>::from_reply(Value::Array(nested.to_vec()));
        assert_eq!(pairs, Ok(vec![("a".into(), 1.0), ("b".into(), 2.0)]));
    }

    #[test]
    fn tuples_are_read_from_flat_arrays() {
        let read = |words: &[&'static str]| {
            Vec::<(String, f64)>::from_reply(Value::Array(words.iter().copied().map(text).collect()))
        };
        let both = vec![("a".into(), 1.0), ("b".into(), 2.5)];
        assert_eq!(read(&["a", "1", "b", "2.5"]), Ok(both));
        assert!(read(&["a", "1", "b"]).is_err());
    }

    #[test]
    fn errors_keep_their_meaning_also_inside_arrays() {
        let reply = Value::Array(vec![Value::Int(1), Value::Error("TRYAGAIN later".into())]);
        assert_eq!(<(i64, i64)>::from_reply(reply), Err(Error::Retry("later".into())));
        assert_eq!(error_of(b"WRONGTYPE no"), Error::Invalid("WRONGTYPE no".into()));
        let id = "000000000000000000000000000000aa-7";
        let unknown = error_of(format!("UNKNOWN {id} why").as_bytes());
        assert_eq!(
            unknown,
            Error::Unknown {
                id: id.parse().unwrap(),
                why: "why".into()
            }
        );
    }
}
