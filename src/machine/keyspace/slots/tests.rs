use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::keyspace::{Keyspace, Object};
use crate::values::{Blob, Kind, Packed, list};

fn name(n: u64) -> Vec<u8> {
    format!("{{tag}}:{n}").into_bytes()
}

fn object(version: u64) -> Object {
    Object::new(Value::Str(Blob::from(&b"v"[..])), None, version)
}

fn put(slot: &mut Slot, name: &[u8], object: &Object) {
    slot.put(
        Hashed::of(name),
        object.as_record(),
        &mut Expiries::new(),
        |_| {},
        |_| {},
    );
}

fn slot_of(keys: impl IntoIterator<Item = (Vec<u8>, Object)>) -> Slot {
    let mut slot = Slot::default();
    keys.into_iter()
        .for_each(|(name, object)| put(&mut slot, &name, &object));
    slot
}

fn owned(key: Stored<'_>) -> (Vec<u8>, Object) {
    (key.name().to_vec(), key.to_object())
}

/// All steps of a scan with `count` keys each: the place where each begins, and its names.
fn steps(slot: &Slot, count: usize) -> Vec<(u64, Vec<&[u8]>)> {
    let (mut from, mut steps) = (Some(0), Vec::new());
    while let Some(at) = from {
        let scanned = slot.scan(at, count);
        from = scanned.next;
        steps.push((at, scanned.keys.into_iter().map(Stored::name).collect()));
    }
    steps
}

/// Checks that a slot has the same keys as the model, and answers like a new slot with the same keys.
fn compare(slot: &Slot, model: &BTreeMap<Vec<u8>, Object>) {
    assert_eq!(slot.len(), model.len());
    assert!(slot.in_order().map(owned).eq(model.clone()));
    let new = slot_of(model.clone());
    for count in [1, 100, 5000] {
        let steps = steps(slot, count);
        assert_eq!(steps, self::steps(&new, count));
        assert!(
            steps.iter().all(|(_, names)| names.len() <= count),
            "no two of these keys have the same place"
        );
        let mut all: Vec<&[u8]> = steps.into_iter().flat_map(|(_, names)| names).collect();
        all.sort_unstable();
        assert!(all.into_iter().eq(model.keys()));
    }
    for nth in (0..=model.len()).step_by(97) {
        assert_eq!(slot.nth(nth).map(owned), new.nth(nth).map(owned));
        assert_eq!(slot.nth(nth).is_some(), nth < model.len());
        assert!(slot.nth(nth).is_none_or(|key| slot.rank(key.name()) == nth));
    }
}

#[test]
fn a_slot_that_grows_and_shrinks_behaves_like_a_sorted_map() {
    const KEYS: u64 = 2000;
    let (mut slot, mut model) = (Slot::default(), BTreeMap::new());
    compare(&slot, &model);
    let mut copy = slot.clone();
    for n in 0..KEYS {
        put(&mut slot, &name(n), &object(n));
        model.insert(name(n), object(n));
        if n == KEYS / 2 {
            copy = slot.clone();
        }
    }
    assert!(slot.pages_from(0).count() > 15);
    compare(&slot, &model);
    // Every 200th key stays, so that the pages become nearly empty one after another.
    for n in (0..KEYS).filter(|n| n % 200 != 0) {
        if n % 500 == 1 {
            compare(&slot, &model);
        }
        for _ in 0..2 {
            slot.remove(Hashed::of(&name(n)), &mut Expiries::new());
        }
        model.remove(&name(n));
    }
    compare(&slot, &model);
    assert!(matches!(slot, Slot::Small(_)), "its pages were merged");
    assert_eq!(copy.len(), 1001, "later changes don't affect a copy");
    assert!((0..=1000).all(|n| copy.get(&name(n)).map(Stored::to_object) == Some(object(n))));
}

#[test]
fn pages_of_slots_that_grow_alike_differ_in_size() {
    let slot = |number: u64| slot_of((0..300).map(|n| (name(number * 300 + n), object(n))));
    let mut sizes = [0; 8];
    for slot in (0..100).map(slot) {
        for (_, page) in slot.pages_from(0) {
            sizes[(page.len() - 1) * 8 / PAGE_KEYS_MAX] += 1;
        }
    }
    let all: usize = sizes.iter().sum();
    assert!(sizes.iter().all(|pages| pages * 10 < all * 3), "{sizes:?}");
}

#[test]
fn keys_with_the_same_place_are_scanned_together() {
    let alike = [name(140_355), name(398_325)];
    assert_eq!(place_of(&alike[0]), place_of(&alike[1]));
    let slot = slot_of(
        (0..1000)
            .map(name)
            .chain(alike.clone())
            .map(|name| (name, object(1))),
    );
    let steps = steps(&slot, 1);
    assert_eq!(steps.len(), 1001);
    let (_, of_two) = steps.iter().find(|(_, names)| names.len() == 2).expect("both");
    assert!(alike.iter().all(|name| of_two.contains(&&name[..])));
}

#[test]
fn a_step_of_a_scan_is_limited_in_bytes() {
    let long = |n: u64| [vec![b'x'; 1 << 20], n.to_le_bytes().to_vec()].concat();
    let slot = slot_of((0..40).map(|n| (long(n), object(n))));
    let keys: Vec<usize> = steps(&slot, usize::MAX)
        .iter()
        .map(|(_, names)| names.len())
        .collect();
    assert_eq!(keys, [16, 16, 8]);
}

/// Applies one change to a keyspace and to its model.
fn change(
    keyspace: &mut Keyspace,
    model: &mut BTreeMap<Vec<u8>, Object>,
    (step, n, bytes, time): (u8, u64, usize, u64),
) {
    let name = [name(n), vec![b'x'; if n % 50 == 0 { 300 } else { 0 }]].concat();
    let (bytes, version) = (vec![step; bytes], time << 33 | n);
    let value = match step {
        0..3 => Value::Str(Blob::from(&bytes[..])),
        3..6 => Value::Packed(Kind::List, Packed::of(&[&bytes])),
        6..8 => {
            let Some(old) = model.get_mut(&name).filter(|old| old.value().kind().is_some()) else {
                return;
            };
            let edit = |value: &mut Value| (list::set(value, 0, &bytes), true);
            let mut value = old.value().to_value();
            edit(&mut value);
            *old = Object::new(value, old.expires(), version);
            keyspace.edit(&name, version, edit);
            return;
        }
        _ => {
            model.remove(&name);
            return keyspace.set(&name, None);
        }
    };
    let object = Object::new(value, Some(time).filter(|time| *time > 4), version);
    model.insert(name.clone(), object.clone());
    keyspace.set(&name, Some(object));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]
    /// Values cross the size of records in both directions, many keys expire at the same time, and pages split and merge.
    #[test]
    fn keys_of_all_forms_are_found_and_expire_in_order(
        changes in prop::collection::vec((0..10_u8, 0..600_u64, prop_oneof![0..4_usize, 250..260_usize], 0..30_u64), 1..2500),
    ) {
        let (mut keyspace, mut model) = (Keyspace::default(), BTreeMap::new());
        let removals = (0..600).filter(|n| n % 7 != 0).map(|n| (9, n, 0, 0));
        for changes in [changes, removals.collect()] {
            let (copy, before) = (keyspace.clone(), model.clone());
            for one in changes {
                change(&mut keyspace, &mut model, one);
            }
            for (keyspace, model) in [(&keyspace, &model), (&copy, &before)] {
                prop_assert_eq!(keyspace.len(), model.len());
                prop_assert!(model.iter().all(|(name, object)| keyspace.get(name).map(Stored::to_object).as_ref() == Some(object)));
                prop_assert_eq!((keyspace.digest(), keyspace.bytes()), (keyspace.digest_by_walk(), keyspace.bytes_by_walk()));
                let mut due: Vec<_> = model.iter().filter_map(|(name, object)| Some((object.expires()?, name.clone()))).collect();
                due.sort();
                prop_assert_eq!(keyspace.database(0).map(|database| database.expiries().0), Some(due.len()));
                due.retain(|(at, _)| *at <= 20);
                prop_assert_eq!(keyspace.expiring(20).map(|(at, name)| (at, name.to_vec())).collect::<Vec<_>>(), due);
            }
        }
    }
}
