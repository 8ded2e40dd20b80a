//! A sorted tree of keys, the unit that is copied by the first write after a snapshot or backup has begun.
//!
//! Copying or dropping it changes the reference count of each value. Such a change waits for its cache miss and holds up all later ones, so
//! the values are loaded first, by plain reads whose misses overlap.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};

use super::object::{Object, warm_values};
use crate::values::Key;

#[derive(Debug, Default)]
pub struct Tree(pub BTreeMap<Key, Object>);

impl Clone for Tree {
    fn clone(&self) -> Tree {
        warm_values(self.values());
        Tree(self.0.clone())
    }
}

impl Drop for Tree {
    fn drop(&mut self) {
        warm_values(self.values());
    }
}

impl Deref for Tree {
    type Target = BTreeMap<Key, Object>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl DerefMut for Tree {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}
