//! A list without duplicates, in the order in which rules have added its items. Finds an item by its key, without a walk over the others.

use std::collections::BTreeMap;

#[derive(Debug, Clone)]
pub(crate) struct Ordered<T> {
    /// `None`: removed.
    items: Vec<Option<T>>,
    places: BTreeMap<Vec<u8>, usize>,
}

impl<T> Default for Ordered<T> {
    fn default() -> Self {
        Ordered {
            items: Vec::new(),
            places: BTreeMap::new(),
        }
    }
}

impl<T: PartialEq> PartialEq for Ordered<T> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<T: Eq> Eq for Ordered<T> {}

impl<T> Ordered<T> {
    /// Appends the item, unless there is one with this key. Returns the one in the list.
    pub(super) fn add(&mut self, key: &[u8], item: T) -> &mut T {
        let place = *self.places.entry(key.to_vec()).or_insert_with(|| {
            self.items.push(None);
            self.items.len() - 1
        });
        self.items[place].get_or_insert(item)
    }

    pub(super) fn remove(&mut self, key: &[u8]) -> Option<T> {
        self.items[self.places.remove(key)?].take()
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.places.contains_key(key)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.items.iter().flatten()
    }
}
