//! Combines the keys of several shards.

use super::Keyspace;

impl Keyspace {
    /// Adds all keys of another shard. No slot may have keys in both.
    pub fn add_shard(&mut self, other: &Keyspace) {
        for (number, database) in other.databases() {
            match number {
                0 => self.first.add(database),
                _ => self.others.entry(number).or_default().add(database),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::Object;
    use crate::values::{Blob, Value};

    #[test]
    fn a_combined_keyspace_has_all_keys_and_its_changes_stay_its_own() {
        let object = |expires| Some(Object::new(Value::Str(Blob::from(&b"v"[..])), expires, 1));
        let (mut one, mut two, mut all) = (Keyspace::default(), Keyspace::default(), Keyspace::default());
        one.set(b"a", object(Some(5)));
        two.set(b"b", object(None));
        all.add_shard(&one);
        all.add_shard(&two);
        assert_eq!((all.len(), all.bytes()), (2, all.bytes_by_walk()));
        all.set(b"a", None);
        all.set(b"b", object(Some(7)));
        assert_eq!((all.len(), all.digest()), (1, all.digest_by_walk()));
        assert!(one.get(b"a").is_some() && two.get(b"b").is_some_and(|object| object.expires().is_none()));
    }
}
