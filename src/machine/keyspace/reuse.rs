//! Empties a keyspace with few keys, so that the next batch of scripts can use it.

use bytes::Bytes;

use super::grants::Grants;
use super::interest::WriteWatch;
use super::{Database, Garbage, Keyspace};
use crate::rules::Rules;
use quorate_base::database::split;
use quorate_base::slot::slot_of_name;

impl Keyspace {
    /// An empty keyspace, made of one that has no other keys than these. That is much cheaper than a new one, which has a place for every
    /// slot. `None` if it has other keys.
    #[must_use]
    pub fn emptied<'a>(mut self, keys: impl Iterator<Item = &'a Bytes>) -> Option<Keyspace> {
        for key in keys {
            let (number, name) = split(key);
            if let Some(database) = self.database_mut(number) {
                database.take_slot(slot_of_name(name));
            }
        }
        let is_empty = |(_, database): (u16, &Database)| database.is_empty() && database.placed == 0;
        let is_empty = self.stored().all(is_empty);
        is_empty.then(|| Keyspace {
            garbage: Garbage::default(),
            interest: WriteWatch::default(),
            stamps: (0, 0),
            grants: Grants::default(),
            rules: Rules::default(),
            ..self
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::database::key_in;

    #[test]
    fn a_keyspace_is_used_again_only_if_nothing_is_left_in_it() {
        let keys = [Bytes::from("a"), key_in(3, &Bytes::from("b"))];
        let mut keyspace = Keyspace::default();
        for key in &keys {
            keyspace.put_str(key, b"value", Some(7), 1);
        }
        assert!(keyspace.clone().emptied(keys[..1].iter()).is_none());
        let emptied = keyspace.emptied(keys.iter()).expect("these are all keys");
        assert_eq!((emptied.len(), emptied.bytes(), emptied.digest()), (0, 0, 0));
        assert!(!emptied.has_expired(u64::MAX));
    }
}
