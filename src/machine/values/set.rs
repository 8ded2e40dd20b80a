//! Sets of strings. A packed set keeps the order in which its members were added.

use std::sync::Arc;

use super::{Blob, Item, Kind, Large, Members, Packed, Value, ValueRef};

/// The members of a large set; `None` for a packed one.
#[must_use]
pub fn large(set: ValueRef<'_>) -> Option<&Members<()>> {
    match set.large()? {
        Large::Set(members) => Some(members),
        _ => None,
    }
}

fn members_mut(large: &mut Arc<Large>) -> &mut Members<()> {
    match Arc::make_mut(large) {
        Large::Set(members) => members,
        other => unreachable!("expected a set, found {other:?}"),
    }
}

#[must_use]
pub fn contains(set: ValueRef<'_>, member: &[u8]) -> bool {
    match (large(set), set.integers()) {
        (Some(members), _) => members.contains(member),
        (_, Some(integers)) => integers.contains(member),
        _ => set.items().any(|item| item == member),
    }
}

#[must_use]
pub fn iter(set: ValueRef<'_>) -> Box<dyn Iterator<Item = Item<'_>> + '_> {
    match (large(set), set.integers()) {
        (Some(members), _) => Box::new(members.iter().map(|(name, ())| Item::Blob(name))),
        (_, Some(integers)) => Box::new(integers.iter()),
        _ => Box::new(set.items().map(Item::Slice)),
    }
}

/// Adds a member; returns whether it is new.
pub fn insert(set: &mut Value, member: &[u8]) -> bool {
    if let Value::Packed(kind, old) = set {
        let old = old.clone();
        if old.items().any(|item| item == member) {
            return false;
        }
        if old.fits(member.len()) {
            let items: Vec<&[u8]> = old.items().chain([member]).collect();
            *set = Value::Packed(*kind, Packed::of(&items));
            return true;
        }
        let all = old.items().map(|item| (Blob::from(item), ()));
        *set = Value::Large(Arc::new(Large::Set(all.collect())));
    }
    match set {
        Value::Large(large) => {
            let members = members_mut(large);
            !members.contains(member) && members.insert(Blob::from(member), ()).is_none()
        }
        _ => false,
    }
}

/// Removes a member; returns whether it was there.
pub fn remove(set: &mut Value, member: &[u8]) -> bool {
    match set {
        Value::Packed(kind, old) => {
            let old = old.clone();
            let items: Vec<&[u8]> = old.items().filter(|item| *item != member).collect();
            let there = items.len() < old.items().count();
            if there {
                *set = Value::Packed(*kind, Packed::of(&items));
            }
            there
        }
        Value::Large(large) => members_mut(large).remove(member).is_some(),
        _ => false,
    }
}

/// Makes a set, packed or large as its size requires.
#[must_use]
pub fn of<'a>(all: impl IntoIterator<Item = &'a [u8]>) -> Value {
    let mut set = Value::empty(Kind::Set);
    for member in all {
        insert(&mut set, member);
    }
    set
}
