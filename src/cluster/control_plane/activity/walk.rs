//! Counts the keys of one shard: the largest ones, and the memory of each prefix.
//!
//! A thread of low priority walks over a copy that shares its slots with the shard, as for a snapshot. It lets go of each slot that it has
//! passed, so writes there copy nothing any more.
//!
//! There may be as many prefixes as keys. When their table is full, the smaller half is dropped. Keys come in the order of their hashes, so
//! a large prefix is there early and stays. One that enters after a drop may have been there before, and its figures are lower bounds.

use std::cmp::Reverse;
use std::collections::HashMap;

use bytes::Bytes;

use crate::rpc::activity::{KeyCount, KeyScope, LargeKey, Prefix};
use quorate_base::bounds::COUNTED_PREFIXES_MAX;
use quorate_base::database::LEDGERS;
use quorate_host::{Urgency, background};
use quorate_machine::Rules;
use quorate_machine::keyspace::{FrozenDatabase, Stored};
use quorate_machine::values::Kind;
use quorate_raft::Group;

/// The keys and the prefixes in a count.
pub(super) const LARGEST_MAX: usize = 20;
const PREFIXES_MAX: usize = 128;
/// The part of a name that is shown, and in which prefixes are looked for.
const NAME_BYTES_MAX: usize = 128;
/// Prefixes of one key.
const DEPTH_MAX: usize = 3;
pub(super) const SEPARATOR: u8 = b':';

/// Counts the keys of a replica, as it has them when the future is first polled.
pub(super) async fn replica(group: Group, scope: KeyScope) -> Result<KeyCount, String> {
    let copy = group.peek(|machine| {
        let keyspace = machine.as_shard().filter(|_| !machine.is_unloaded())?.keyspace();
        Some((keyspace.freeze(), keyspace.rules))
    });
    let (databases, rules) = copy.ok_or_else(|| format!("{} has no keys loaded", group.id()))?;
    let walk = move || Ok(count(databases, rules, &scope));
    let counted = background("quorate-keys", Urgency::Lower, walk).await;
    counted.map_err(|e| format!("the keys of {} cannot be counted: {e}", group.id()))
}

fn count(databases: Vec<FrozenDatabase>, rules: Rules, scope: &KeyScope) -> KeyCount {
    let (mut count, mut prefixes) = (KeyCount::default(), Prefixes::default());
    for database in databases.into_iter().filter(|database| database.number < LEDGERS) {
        for slot in database.slots {
            for key in slot.iter().filter(|key| scope.has(key.name())) {
                let bytes = key.cost(rules);
                count.keys += 1;
                count.bytes += bytes;
                keep_if_large(&mut count.largest, database.number, key, bytes);
                prefixes.add_key(database.number, beginning(key.name()), bytes);
            }
        }
    }
    count.lacks_prefixes = prefixes.has_dropped || prefixes.table.len() > PREFIXES_MAX;
    count.prefixes = prefixes.largest();
    count
}

fn beginning(name: &[u8]) -> &[u8] {
    &name[..name.len().min(NAME_BYTES_MAX)]
}

fn keep_if_large(largest: &mut Vec<LargeKey>, database: u16, key: Stored<'_>, bytes: u64) {
    if largest
        .get(LARGEST_MAX - 1)
        .is_some_and(|last| last.bytes >= bytes)
    {
        return;
    }
    let value = key.value();
    let is_collection = value.kind().is_some_and(|kind| kind != Kind::Json);
    let large = LargeKey {
        database,
        name: Bytes::copy_from_slice(beginning(key.name())),
        name_bytes: key.name().len(),
        kind: value.type_name().into(),
        elements: is_collection.then(|| value.len() as u64),
        bytes,
    };
    largest.insert(largest.partition_point(|other| other.bytes >= bytes), large);
    largest.truncate(LARGEST_MAX);
}

struct Sum {
    keys: u64,
    bytes: u64,
    is_exact: bool,
}

#[derive(Default)]
struct Prefixes {
    /// By the two bytes of the database's number, followed by the prefix.
    table: HashMap<Box<[u8]>, Sum>,
    has_dropped: bool,
    /// The buffer for such an id, so that a known prefix costs no allocation.
    id: Vec<u8>,
}

impl Prefixes {
    fn add_key(&mut self, database: u16, name: &[u8], bytes: u64) {
        self.id.clear();
        self.id.extend(database.to_be_bytes());
        if !name.contains(&SEPARATOR) {
            return self.add(bytes);
        }
        let parts = name.split_inclusive(|&byte| byte == SEPARATOR).take(DEPTH_MAX);
        for part in parts.filter(|part| part.ends_with(&[SEPARATOR])) {
            self.id.extend_from_slice(part);
            self.add(bytes);
        }
    }

    /// Adds a key to the prefix in the buffer.
    fn add(&mut self, bytes: u64) {
        if let Some(sum) = self.table.get_mut(&self.id[..]) {
            sum.keys += 1;
            sum.bytes += bytes;
            return;
        }
        let sum = Sum {
            keys: 1,
            bytes,
            is_exact: !self.has_dropped,
        };
        self.table.insert(self.id[..].into(), sum);
        if COUNTED_PREFIXES_MAX.is_exceeded(self.table.len()) {
            let mut sizes: Vec<u64> = self.table.values().map(|sum| sum.bytes).collect();
            let middle = (sizes.len() - 1) / 2;
            let median = *sizes.select_nth_unstable(middle).1;
            self.table.retain(|_, sum| sum.bytes > median);
            self.has_dropped = true;
        }
    }

    fn largest(self) -> Vec<Prefix> {
        let mut all = Vec::from_iter(self.table);
        all.sort_unstable_by(|(a, one), (b, other)| (Reverse(one.bytes), a).cmp(&(Reverse(other.bytes), b)));
        let prefix = |(id, sum): (Box<[u8]>, Sum)| Prefix {
            database: u16::from_be_bytes([id[0], id[1]]),
            text: Bytes::copy_from_slice(&id[2..]),
            keys: sum.keys,
            bytes: sum.bytes,
            is_exact: sum.is_exact,
        };
        all.into_iter().take(PREFIXES_MAX).map(prefix).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rpc::activity::KeySelector;
    use quorate_base::database::key_in;
    use quorate_machine::keyspace::{Blob, Keyspace, Object, Value};

    fn keyspace(keys: impl IntoIterator<Item = (u16, String, usize)>) -> Keyspace {
        let mut keyspace = Keyspace::default();
        for (database, name, bytes) in keys {
            let value = Value::Str(Blob::from(&vec![b'x'; bytes][..]));
            keyspace.set(&key_in(database, &name.into()), Some(Object::new(value, None, 1)));
        }
        keyspace
    }

    fn counted(keyspace: &Keyspace, scope: &KeyScope) -> KeyCount {
        count(keyspace.freeze(), keyspace.rules, scope)
    }

    fn prefixes(count: &KeyCount) -> Vec<(u16, &str, u64)> {
        let each = count.prefixes.iter();
        each.map(|one| (one.database, str::from_utf8(&one.text).unwrap(), one.keys))
            .collect()
    }

    #[test]
    fn a_key_counts_under_its_first_prefixes_in_its_database() {
        let long = format!("{}:x", "k".repeat(NAME_BYTES_MAX));
        let keys = [
            (0, "a:b:c:d:e", 9000),
            (0, "a:1", 5000),
            (2, "a:1", 3000),
            (0, &long, 10),
        ];
        let keyspace = keyspace(keys.map(|(database, name, bytes)| (database, name.into(), bytes)));
        let count = counted(&keyspace, &KeyScope::All);
        assert_eq!((count.keys, count.bytes), (4, keyspace.bytes()));
        let expected = [
            (0, "a:", 2),
            (0, "a:b:", 1),
            (0, "a:b:c:", 1),
            (2, "a:", 1),
            (0, "", 1),
        ];
        assert_eq!((prefixes(&count), count.lacks_prefixes), (expected.into(), false));
        let last = &count.largest[3];
        assert_eq!((last.name.len(), last.name_bytes), (NAME_BYTES_MAX, long.len()));
    }

    #[test]
    fn keys_outside_of_the_scope_and_ledgers_count_nowhere() {
        let keys = [
            (0, "a:own", 10),
            (0, "a:other", 900),
            (0, "a:own-feed", 900),
            (LEDGERS, "a:own", 900),
        ];
        let all = keyspace(keys.map(|(database, name, bytes)| (database, name.into(), bytes)));
        let scope = KeyScope::Matching(vec![KeySelector {
            patterns: vec!["a:own*".into()],
            except: vec!["a:own-feed".into()],
        }]);
        let alone = keyspace([(0, "a:own".into(), 10)]);
        assert_eq!(counted(&all, &scope), counted(&alone, &KeyScope::All));
    }

    #[test]
    fn large_prefixes_and_keys_are_found_among_more_prefixes_than_fit() {
        COUNTED_PREFIXES_MAX.set(16);
        let users = (0..3000).map(|n| (0, format!("user:{n}:cart"), n));
        // Database 1 comes last, when prefixes have been dropped.
        let late = (0..5).map(|n| (1, format!("late:{n}"), 2500));
        let count = counted(&keyspace(users.chain(late)), &KeyScope::All);
        assert_eq!(prefixes(&count)[0], (0, "user:", 3000));
        assert_eq!(prefixes(&count)[1].1, "late:");
        assert!(count.prefixes[0].is_exact && !count.prefixes[1].is_exact && count.lacks_prefixes);
        assert!(count.prefixes.len() <= 16);
        let names: Vec<Bytes> = count.largest.into_iter().map(|key| key.name).collect();
        let expected: Vec<String> = (2980..3000).rev().map(|n| format!("user:{n}:cart")).collect();
        assert_eq!(names, expected);
        COUNTED_PREFIXES_MAX.assert_reached();
    }
}
