//! Sets of strings. A packed set keeps the order in which its members were added.

use std::sync::Arc;

use super::packed::{Items, fits, push};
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
    insert_all(set, [Item::Slice(member)]) > 0
}

/// Adds members; returns how many are new.
pub fn insert_all<'a>(set: &mut Value, all: impl IntoIterator<Item = Item<'a>>) -> usize {
    let mut all = all.into_iter();
    let packed = match set {
        Value::Packed(_, packed) => packed,
        Value::Large(large) => {
            let members = members_mut(large);
            return all
                .filter(|member| members.insert(member.to_blob(), ()).is_none())
                .count();
        }
        _ => return 0,
    };
    let (mut bytes, mut added) = (packed.draft(), 0);
    let mut unfit = None;
    for member in all.by_ref() {
        if Items::of(&bytes).any(|item| *item == *member) {
            continue;
        }
        if !fits(&bytes, member.len()) {
            unfit = Some(member);
            break;
        }
        push(&mut bytes, &member);
        added += 1;
    }
    if unfit.is_some() {
        let rest = unfit.into_iter().chain(all).map(Item::to_blob);
        let names = Items::of(&bytes).map(Blob::from).chain(rest);
        let members: Members<()> = names.map(|name| (name, ())).collect();
        added += members.len() - Items::of(&bytes).count();
        *set = Value::Large(Arc::new(Large::Set(members)));
    } else if added > 0 {
        *packed = Packed::from_bytes(&bytes);
    }
    added
}

/// Removes a member; returns whether it was there.
pub fn remove(set: &mut Value, member: &[u8]) -> bool {
    remove_all(set, &[member]) > 0
}

/// Removes members; returns how many were there.
pub fn remove_all<T: AsRef<[u8]>>(set: &mut Value, all: &[T]) -> usize {
    let all = all.iter().map(T::as_ref);
    match set {
        Value::Packed(_, packed) => {
            let mut items: Vec<&[u8]> = packed.items().collect();
            let before = items.len();
            for member in all {
                if let Some(at) = items.iter().position(|item| *item == member) {
                    items.remove(at);
                }
            }
            let removed = before - items.len();
            if removed > 0 {
                *packed = Packed::of(&items);
            }
            removed
        }
        Value::Large(large) => {
            let members = members_mut(large);
            all.filter(|member| members.remove(member).is_some()).count()
        }
        _ => 0,
    }
}

/// Makes a set, packed or large as its size requires.
#[must_use]
pub fn of<'a>(all: impl IntoIterator<Item = &'a [u8]>) -> Value {
    let mut set = Value::empty(Kind::Set);
    insert_all(&mut set, all.into_iter().map(Item::Slice));
    set
}
