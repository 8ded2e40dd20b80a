//! Compares persistent maps and vectors, and skips the parts that they share. The results don't depend on what is shared.

use imbl::ordmap::DiffItem;
use imbl::{OrdMap, Vector};

use super::Blob;

/// A key, with its values before and after.
pub(crate) type Difference<'a, K, V> = (&'a K, Option<&'a V>, Option<&'a V>);

/// The keys whose values differ, in order.
pub(super) fn of_maps<'a, K: Ord, V: PartialEq>(
    before: &'a OrdMap<K, V>,
    after: &'a OrdMap<K, V>,
) -> impl Iterator<Item = Difference<'a, K, V>> {
    before.diff(after).map(|item| match item {
        DiffItem::Add(key, new) => (key, None, Some(new)),
        DiffItem::Update { old, new } => (new.0, Some(old.1), Some(new.1)),
        DiffItem::Remove(key, old) => (key, Some(old), None),
    })
}

/// Equality that reads the bytes only of separate strings with the same hash.
pub(super) fn is_same(one: &Blob, other: &Blob) -> bool {
    one.as_ptr() == other.as_ptr() || (one.hash() == other.hash() && one == other)
}

/// The indexes of `before` at which `after`, which must not be shorter, differs. A shared leaf of 64 elements takes one step.
pub(super) fn of_vectors(before: &Vector<Blob>, after: &Vector<Blob>) -> Vec<usize> {
    let (mut unequal, mut at) = (Vec::new(), 0);
    let (mut before, mut after) = (before.focus(), after.focus());
    while at < before.len() {
        let ((old_range, old), (new_range, new)) = (before.chunk_at(at), after.chunk_at(at));
        let (old, new) = (&old[at - old_range.start..], &new[at - new_range.start..]);
        let len = old.len().min(new.len());
        if old.as_ptr() != new.as_ptr() {
            unequal.extend((0..len).filter(|&n| !is_same(&old[n], &new[n])).map(|n| at + n));
        }
        at += len;
    }
    unequal
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        /// Earlier versions of imbl skipped entries behind shared nodes.
        #[test]
        fn no_difference_between_maps_is_missed(
            len in 0..3000_u32,
            edits in prop::collection::vec((0..6000_u32, 1..40_u32, prop::option::of(0..2_u8)), 0..8),
        ) {
            let before: OrdMap<u32, u8> = (0..len).map(|key| (2 * key, 0)).collect();
            let mut after = before.clone();
            for (first, count, value) in edits {
                for key in first..first + count {
                    match value {
                        Some(value) => after.insert(key, value),
                        None => after.remove(&key),
                    };
                }
            }
            let all = (0..6040).map(|key| (key, before.get(&key), after.get(&key)));
            let found = of_maps(&before, &after).map(|(key, old, new)| (*key, old, new));
            prop_assert!(found.eq(all.filter(|(_, old, new)| old != new)));
        }
    }

    #[test]
    fn shared_nodes_of_maps_are_skipped() {
        #[derive(Clone)]
        struct Counted<'a>(&'a Cell<usize>);
        impl PartialEq for Counted<'_> {
            fn eq(&self, _: &Self) -> bool {
                self.0.set(self.0.get() + 1);
                true
            }
        }
        let comparisons = Cell::new(0);
        let before: OrdMap<u32, Counted<'_>> =
            (0..100_000_u32).map(|key| (key, Counted(&comparisons))).collect();
        for key in [0, 54_321, 99_999] {
            assert_eq!(of_maps(&before, &before.without(&key)).count(), 1);
            assert!(comparisons.take() < 100);
        }
    }
}
