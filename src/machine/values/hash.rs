//! Hashes: fields with values. A packed hash keeps the order in which its fields were added, and stays packed at least as long as in
//! Redis, since applications rely on that order.
//!
//! A field may have a time at which it expires (`expiring.rs`). No function here compares it with the current time.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::expiring::Expiring;
use super::packed::{Items, fits, insert_at};
use super::{Blob, Item, Kind, Large, Members, Packed, Value, ValueRef};
use crate::rules::Rules;
use quorate_base::Millis;

/// The defaults of Redis's `hash-max-listpack-entries` and `hash-max-listpack-value`.
const ORDERED_FIELDS_MAX: usize = 512;
const ORDERED_ITEM_BYTES_MAX: usize = 64;

/// The fields without their times.
fn fields(hash: ValueRef<'_>) -> ValueRef<'_> {
    expiring(hash).map_or(hash, |expiring| expiring.fields().view())
}

/// The fields of a large hash; `None` for a packed one.
#[must_use]
pub fn large(hash: ValueRef<'_>) -> Option<&Members<Blob>> {
    match fields(hash).large()? {
        Large::Hash(members) => Some(members),
        _ => None,
    }
}

/// The hash as one with times; `None` if none of its fields expires.
fn expiring(hash: ValueRef<'_>) -> Option<&Expiring> {
    match hash.large()? {
        Large::ExpiringHash(expiring) => Some(expiring),
        _ => None,
    }
}

/// Changes a hash of which some fields expire. Does nothing and returns `None` if there are no such fields.
fn change_expiring<R>(hash: &mut Value, change: impl FnOnce(&mut Expiring) -> R) -> Option<R> {
    expiring(hash.view())?;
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

/// Where a field and its value are among packed bytes, or else the number of fields.
fn find(bytes: &[u8], field: &[u8]) -> Result<Range<usize>, usize> {
    let (mut items, mut count) = (Items::of(bytes), 0);
    loop {
        let start = bytes.len() - items.rest().len();
        let (Some(name), Some(_)) = (items.next(), items.next()) else {
            return Err(count);
        };
        if name == field {
            return Ok(start..bytes.len() - items.rest().len());
        }
        count += 1;
    }
}

/// Sets a field among packed bytes; returns whether it is new. `None`: the hash has to become large first.
fn set_packed(bytes: &mut Vec<u8>, field: &[u8], value: &[u8], rules: Rules) -> Option<bool> {
    let found = find(bytes, field);
    let is_new = found.is_err();
    let stays_ordered = rules >= Rules::COMPACT_VALUES
        && field.len().max(value.len()) <= ORDERED_ITEM_BYTES_MAX
        && !matches!(found, Err(ORDERED_FIELDS_MAX..));
    if !stays_ordered && !fits(bytes, field.len() + value.len() + 5) {
        return None;
    }
    let range = found.unwrap_or(bytes.len()..bytes.len());
    let at = range.start;
    bytes.drain(range);
    insert_at(bytes, at, &[field, value]);
    Some(is_new)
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
pub fn get<'a>(hash: ValueRef<'a>, field: &[u8]) -> Option<Item<'a>> {
    if let Some(members) = large(hash) {
        return members.get(field).map(Item::Blob);
    }
    let found = fields(hash).items().pairs().find(|(name, _)| *name == field);
    found.map(|(_, value)| Item::Slice(value))
}

/// The stored copy of a field's name, or a new one if the hash is packed; `None` if there is no such field.
pub(super) fn name(hash: ValueRef<'_>, field: &[u8]) -> Option<Blob> {
    match large(hash) {
        Some(members) => members.name(field).cloned(),
        None => get(hash, field).map(|_| Blob::from(field)),
    }
}

/// All fields with their values.
#[must_use]
pub fn iter(hash: ValueRef<'_>) -> Box<dyn Iterator<Item = (Item<'_>, Item<'_>)> + '_> {
    match large(hash) {
        Some(members) => {
            let all = members.iter();
            Box::new(all.map(|(field, value)| (Item::Blob(field), Item::Blob(value))))
        }
        None => {
            let pairs = fields(hash).items().pairs();
            Box::new(pairs.map(|(field, value)| (Item::Slice(field), Item::Slice(value))))
        }
    }
}

/// Sets a field, which won't expire; returns whether it is new.
pub fn insert(hash: &mut Value, field: &[u8], value: &[u8], rules: Rules) -> bool {
    change_expiring(hash, |expiring| expiring.persist(field));
    set(hash, field, value, rules)
}

/// As [`insert`] for fields and values in turns; returns how many fields are new.
pub(crate) fn insert_all(hash: &mut Value, mut pairs: &[Bytes], rules: Rules) -> usize {
    let mut added = 0;
    if let Value::Packed(_, packed) = hash {
        let mut bytes = packed.draft();
        while let [field, value, rest @ ..] = pairs
            && let Some(is_new) = set_packed(&mut bytes, field, value, rules)
        {
            added += usize::from(is_new);
            pairs = rest;
        }
        *packed = Packed::from_bytes(&bytes);
    }
    let rest = pairs.chunks_exact(2);
    added
        + rest
            .filter(|pair| insert(hash, &pair[0], &pair[1], rules))
            .count()
}

/// Sets the value of a field, and keeps the time at which it expires; returns whether it is new.
pub fn set(hash: &mut Value, field: &[u8], value: &[u8], rules: Rules) -> bool {
    if let Some(new) = change_expiring(hash, |expiring| set(expiring.fields_mut(), field, value, rules)) {
        return new;
    }
    if let Value::Packed(_, packed) = hash {
        let mut bytes = packed.draft();
        if let Some(is_new) = set_packed(&mut bytes, field, value, rules) {
            *packed = Packed::from_bytes(&bytes);
            return is_new;
        }
        let all = packed.items().pairs();
        let all = all.map(|(field, value)| (Blob::from(field), Blob::from(value)));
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
    remove_all(hash, &[field]) > 0
}

/// Removes fields; returns how many were there.
pub(crate) fn remove_all<T: AsRef<[u8]>>(hash: &mut Value, all: &[T]) -> usize {
    let expiring = |expiring: &mut Expiring| {
        for field in all {
            expiring.persist(field.as_ref());
        }
        remove_all(expiring.fields_mut(), all)
    };
    if let Some(removed) = change_expiring(hash, expiring) {
        return removed;
    }
    let all = all.iter().map(T::as_ref);
    match hash {
        Value::Packed(_, packed) => {
            let (mut bytes, mut removed) = (packed.draft(), 0);
            for field in all {
                if let Ok(range) = find(&bytes, field) {
                    bytes.drain(range);
                    removed += 1;
                }
            }
            if removed > 0 {
                *packed = Packed::from_bytes(&bytes);
            }
            removed
        }
        Value::Large(large) => {
            let members = members_mut(large);
            all.filter(|field| members.remove(field).is_some()).count()
        }
        _ => 0,
    }
}

/// When a field expires; `None` if it doesn't, or doesn't exist.
#[must_use]
pub fn expiry(hash: ValueRef<'_>, field: &[u8]) -> Option<Millis> {
    expiring(hash)?.expiry(field)
}

/// The fields whose expiry differs between two hashes, including those that only one of them has.
pub(crate) fn retimed(before: ValueRef<'_>, after: ValueRef<'_>) -> Vec<Blob> {
    Expiring::retimed(expiring(before), expiring(after))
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

/// See [`ValueRef::next_expiry`].
pub(super) fn next_expiry(hash: ValueRef<'_>) -> Option<Millis> {
    expiring(hash)?.next_expiry()
}

/// See [`ValueRef::next_expiry_after`].
pub(super) fn next_expiry_after(hash: ValueRef<'_>, time: Millis) -> Option<Millis> {
    expiring(hash)?.next_expiry_after(time)
}

/// See [`ValueRef::has_expired`].
pub(super) fn has_expired(hash: ValueRef<'_>, now: Millis) -> bool {
    expiring(hash).is_some_and(|expiring| expiring.has_expired(now))
}

/// See [`Value::drop_expired`].
pub(super) fn drop_expired(hash: &mut Value, now: Millis) -> usize {
    if next_expiry(hash.view()).is_none_or(|at| at > now) {
        return 0;
    }
    change_expiring(hash, |expiring| expiring.drop_expired(now)).unwrap_or(0)
}

/// How many fields [`Value::drop_expired`] would remove one by one, counted up to `most`.
pub(crate) fn count_expired(hash: ValueRef<'_>, now: Millis, most: usize) -> usize {
    let partly = expiring(hash).filter(|expiring| !expiring.has_expired(now));
    partly.map_or(0, |expiring| expiring.expired(now).take(most).count())
}
