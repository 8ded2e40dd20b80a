//! Hashes: fields with values. A packed hash keeps the order in which its fields were added.
//!
//! A field may have a time at which it expires (`expiring.rs`). No function here compares it with the current time.

use std::sync::Arc;

use bytes::Bytes;

use super::expiring::Expiring;
use super::{Blob, Item, Kind, Large, Members, Packed, Value};
use quorate_base::Millis;

fn members(hash: &Value) -> Option<&Members<Blob>> {
    match hash {
        Value::Large(large) => match &**large {
            Large::Hash(members) => Some(members),
            Large::ExpiringHash(expiring) => members(expiring.fields()),
            _ => None,
        },
        _ => None,
    }
}

/// The hash as one with times; `None` if none of its fields expires.
fn expiring(hash: &Value) -> Option<&Expiring> {
    match hash {
        Value::Large(large) => match &**large {
            Large::ExpiringHash(expiring) => Some(expiring),
            _ => None,
        },
        _ => None,
    }
}

/// Changes a hash of which some fields expire. Does nothing and returns `None` if there are no such fields.
fn change_expiring<R>(hash: &mut Value, change: impl FnOnce(&mut Expiring) -> R) -> Option<R> {
    expiring(hash)?;
    let Value::Large(large) = hash else { return None };
    let Large::ExpiringHash(expiring) = Arc::make_mut(large) else {
        return None;
    };
    let result = change(expiring);
    if expiring.next_expiry().is_none() {
        *hash = expiring.fields().clone();
    }
    Some(result)
}

fn members_mut(large: &mut Arc<Large>) -> &mut Members<Blob> {
    match Arc::make_mut(large) {
        Large::Hash(members) => members,
        other => unreachable!("expected a hash, found {other:?}"),
    }
}

fn packed_pairs(packed: &Packed) -> Vec<(&[u8], &[u8])> {
    let mut items = packed.items();
    let mut pairs = Vec::new();
    while let (Some(field), Some(value)) = (items.next(), items.next()) {
        pairs.push((field, value));
    }
    pairs
}

fn pack(pairs: &[(&[u8], &[u8])]) -> Packed {
    let items: Vec<&[u8]> = pairs.iter().flat_map(|(field, value)| [*field, *value]).collect();
    Packed::of(&items)
}

/// The hash that [`insert`] would make of these fields, in one step. `None` if it might not be packed, or a field comes twice.
#[must_use]
pub fn packed<T: AsRef<[u8]>>(fields_and_values: &[T]) -> Option<Value> {
    let fields = || fields_and_values.iter().step_by(2).map(AsRef::as_ref);
    let is_new = |(at, field)| fields().take(at).all(|earlier| earlier != field);
    let packed = Packed::of(fields_and_values);
    (packed.fits(5) && fields().enumerate().all(is_new)).then_some(Value::Packed(Kind::Hash, packed))
}

#[must_use]
pub fn get<'a>(hash: &'a Value, field: &[u8]) -> Option<Item<'a>> {
    if let Some(members) = members(hash) {
        return members.get(field).map(Item::Blob);
    }
    let mut pairs = iter(hash);
    pairs.find(|(name, _)| **name == *field).map(|(_, value)| value)
}

/// The stored copy of a field's name, or a new one if the hash is packed; `None` if there is no such field.
pub(super) fn name(hash: &Value, field: &[u8]) -> Option<Blob> {
    match members(hash) {
        Some(members) => members.name(field).cloned(),
        None => get(hash, field).map(|_| Blob::from(field)),
    }
}

/// All fields with their values.
#[must_use]
pub fn iter(hash: &Value) -> Box<dyn Iterator<Item = (Item<'_>, Item<'_>)> + '_> {
    let hash = expiring(hash).map_or(hash, Expiring::fields);
    match (hash, members(hash)) {
        (_, Some(members)) => {
            let all = members.iter();
            Box::new(all.map(|(field, value)| (Item::Blob(field), Item::Blob(value))))
        }
        (Value::Packed(_, packed), None) => {
            let pairs = packed_pairs(packed).into_iter();
            Box::new(pairs.map(|(field, value)| (Item::Slice(field), Item::Slice(value))))
        }
        _ => Box::new(std::iter::empty()),
    }
}

/// The fields of a large hash; `None` for a packed one.
#[must_use]
pub fn large(hash: &Value) -> Option<&Members<Blob>> {
    members(hash)
}

/// Sets a field, which won't expire; returns whether it is new.
pub fn insert(hash: &mut Value, field: &[u8], value: &[u8]) -> bool {
    change_expiring(hash, |expiring| expiring.persist(field));
    set(hash, field, value)
}

/// Sets the value of a field, and keeps the time at which it expires; returns whether it is new.
pub fn set(hash: &mut Value, field: &[u8], value: &[u8]) -> bool {
    if let Some(new) = change_expiring(hash, |expiring| set(expiring.fields_mut(), field, value)) {
        return new;
    }
    if let Value::Packed(kind, old) = hash {
        let old = old.clone();
        let mut pairs = packed_pairs(&old);
        let at = pairs.iter().position(|(name, _)| *name == field);
        if old.fits(field.len() + value.len() + 5) {
            match at {
                Some(at) => pairs[at].1 = value,
                None => pairs.push((field, value)),
            }
            *hash = Value::Packed(*kind, pack(&pairs));
            return at.is_none();
        }
        let all = pairs
            .into_iter()
            .map(|(field, value)| (Blob::from(field), Blob::from(value)));
        *hash = Value::Large(Arc::new(Large::Hash(all.collect())));
    }
    match hash {
        Value::Large(large) => members_mut(large)
            .insert(Blob::from(field), Blob::from(value))
            .is_none(),
        _ => false,
    }
}

/// Removes a field; returns whether it was there.
pub fn remove(hash: &mut Value, field: &[u8]) -> bool {
    let expiring = |expiring: &mut Expiring| {
        expiring.persist(field);
        remove(expiring.fields_mut(), field)
    };
    if let Some(there) = change_expiring(hash, expiring) {
        return there;
    }
    match hash {
        Value::Packed(kind, old) => {
            let old = old.clone();
            let mut pairs = packed_pairs(&old);
            let Some(at) = pairs.iter().position(|(name, _)| *name == field) else {
                return false;
            };
            pairs.remove(at);
            *hash = Value::Packed(*kind, pack(&pairs));
            true
        }
        Value::Large(large) => members_mut(large).remove(field).is_some(),
        Value::Str(_) | Value::Flagged(_) | Value::Locked(_) => false,
    }
}

/// When a field expires; `None` if it doesn't, or doesn't exist.
#[must_use]
pub fn expiry(hash: &Value, field: &[u8]) -> Option<Millis> {
    expiring(hash)?.expiry(field)
}

/// Sets when a field expires; returns whether the field exists.
pub fn expire(hash: &mut Value, field: &[u8], at: Millis) -> bool {
    if let Some(there) = change_expiring(hash, |expiring| expiring.expire(field, at)) {
        return there;
    }
    let mut expiring = Expiring::of(hash.clone());
    let there = expiring.expire(field, at);
    if there {
        *hash = Value::Large(Arc::new(Large::ExpiringHash(expiring)));
    }
    there
}

/// As [`expire`] for each of many fields; returns which of them exist.
pub(crate) fn expire_all(hash: &mut Value, fields: &[Bytes], at: Millis) -> Vec<bool> {
    if let Some(there) = change_expiring(hash, |expiring| expiring.expire_all(fields, at)) {
        return there;
    }
    let mut expiring = Expiring::of(hash.clone());
    let there = expiring.expire_all(fields, at);
    if there.contains(&true) {
        *hash = Value::Large(Arc::new(Large::ExpiringHash(expiring)));
    }
    there
}

/// Lets a field stay for good; returns whether it had a time at which it would expire.
pub fn persist(hash: &mut Value, field: &[u8]) -> bool {
    change_expiring(hash, |expiring| expiring.persist(field)).unwrap_or(false)
}

/// See [`Value::next_expiry`].
pub(super) fn next_expiry(hash: &Value) -> Option<Millis> {
    expiring(hash)?.next_expiry()
}

/// See [`Value::next_expiry_after`].
pub(super) fn next_expiry_after(hash: &Value, time: Millis) -> Option<Millis> {
    expiring(hash)?.next_expiry_after(time)
}

/// See [`Value::has_expired`].
pub(super) fn has_expired(hash: &Value, now: Millis) -> bool {
    expiring(hash).is_some_and(|expiring| expiring.has_expired(now))
}

/// See [`Value::drop_expired`].
pub(super) fn drop_expired(hash: &mut Value, now: Millis) -> usize {
    if next_expiry(hash).is_none_or(|at| at > now) {
        return 0;
    }
    change_expiring(hash, |expiring| expiring.drop_expired(now)).unwrap_or(0)
}
