//! A sorted map for keys that are inserted and removed nearly in ascending order, such as request numbers.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

/// Key-value pairs in a queue, sorted by key. Appending, and access to the first key, take constant time;
/// other keys are found by binary search. Inserting in the middle moves the shorter side. Encoded like any
/// other map.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ascending<K, V>(VecDeque<(K, V)>);

impl<K, V> Default for Ascending<K, V> {
    fn default() -> Self {
        Ascending(VecDeque::new())
    }
}

impl<K: Ord + Copy, V> Ascending<K, V> {
    /// `Ok` with the key's position, or `Err` with the position to insert it.
    fn place(&self, key: K) -> Result<usize, usize> {
        match (self.0.front(), self.0.back()) {
            (_, Some((last, _))) if *last < key => Err(self.0.len()),
            (Some((first, _)), _) if *first == key => Ok(0),
            _ => self.0.binary_search_by_key(&key, |&(key, _)| key),
        }
    }

    #[must_use]
    pub fn get(&self, key: K) -> Option<&V> {
        self.place(key).ok().map(|at| &self.0[at].1)
    }

    /// Inserts a pair, or replaces the key's value and returns the old one.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.place(key) {
            Ok(at) => return Some(std::mem::replace(&mut self.0[at].1, value)),
            Err(at) => self.0.insert(at, (key, value)),
        }
        None
    }

    pub fn remove(&mut self, key: K) -> Option<V> {
        let (_, value) = self.0.remove(self.place(key).ok()?)?;
        Some(value)
    }

    /// Removes the pairs with smaller keys, and returns their values.
    pub fn take_below(&mut self, key: K) -> impl Iterator<Item = V> {
        let count = self.0.iter().take_while(|(first, _)| *first < key).count();
        self.0.drain(..count).map(|(_, value)| value)
    }

    #[must_use]
    pub fn last_key(&self) -> Option<K> {
        self.0.back().map(|&(key, _)| key)
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = (K, &V)> {
        self.0.iter().map(|(key, value)| (*key, value))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::codec;

    proptest! {
        #[test]
        fn it_behaves_and_is_encoded_like_a_btree_map(
            steps in prop::collection::vec((0..24u64, any::<u8>(), 0..6u8), 0..200),
        ) {
            let (mut model, mut map) = (BTreeMap::new(), Ascending::default());
            for (key, value, what) in steps {
                match what {
                    0 => {
                        prop_assert_eq!(map.remove(key), model.remove(&key));
                    }
                    1 => {
                        let rest = model.split_off(&key);
                        prop_assert!(map.take_below(key).eq(std::mem::replace(&mut model, rest).into_values()));
                    }
                    _ => {
                        prop_assert_eq!(map.insert(key, value), model.insert(key, value));
                    }
                }
                prop_assert_eq!(map.get(key), model.get(&key));
                prop_assert_eq!(map.last_key(), model.keys().next_back().copied());
                prop_assert_eq!((map.len(), map.is_empty()), (model.len(), model.is_empty()));
                prop_assert!(map.iter().eq(model.iter().map(|(key, value)| (*key, value))));
                let bytes = codec::encode(&map).expect("it can be encoded");
                prop_assert_eq!(&bytes, &codec::encode(&model).expect("it can be encoded"));
                prop_assert_eq!(&codec::decode::<Ascending<u64, u8>>(&bytes).expect("it can be decoded"), &map);
            }
        }
    }
}
