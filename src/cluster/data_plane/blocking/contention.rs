//! Remembers the keys on which transactions that run at gateways have recently conflicted. Those that need such keys take turns for a while
//! instead of making each other's commits fail. Correctness doesn't depend on it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use quorate_base::bounds::CONTENDED_KEYS_MAX;

/// How long a key counts as contended after a conflict.
const LASTS: Duration = Duration::from_secs(3);

/// The contended keys, in groups: keys that the same transactions need have one order of turns.
#[derive(Debug, Default)]
pub(crate) struct Contention {
    keys: Mutex<BTreeMap<Bytes, Contended>>,
    /// When the last key stops to be contended.
    ends: Mutex<Option<Instant>>,
}

#[derive(Debug, Clone)]
struct Contended {
    until: Instant,
    /// One of the group's keys, by which the group is known. All nodes choose the smallest.
    group: Bytes,
}

impl Contention {
    /// Records a conflict between transactions that need these keys. Returns whether that was news.
    pub(crate) fn note(&self, keys: &[Bytes]) -> bool {
        let mut all = self.keys.lock();
        let now = Instant::now();
        if CONTENDED_KEYS_MAX.is_exceeded(all.len() + keys.len()) {
            all.retain(|_, contended| contended.until > now);
        }
        let groups = groups(&all, keys, now);
        let Some(group) = groups
            .iter()
            .chain(keys)
            .min()
            .map(|key| Bytes::copy_from_slice(key))
        else {
            return false;
        };
        let known = |key: &Bytes| all.get(key).is_some_and(|contended| contended.until > now);
        let is_news = groups.len() != 1 || !keys.iter().all(known);
        join(&mut all, &groups, &group);
        let until = now + LASTS;
        *self.ends.lock() = Some(until);
        for key in keys {
            if !CONTENDED_KEYS_MAX.is_reached(all.len()) {
                let group = group.clone();
                all.insert(Bytes::copy_from_slice(key), Contended { until, group });
            }
        }
        is_news
    }

    /// Whether no key is contended.
    #[must_use]
    pub(crate) fn is_over(&self) -> bool {
        self.ends.lock().is_none_or(|ends| ends <= Instant::now())
    }

    /// Whether any of these keys is contended.
    #[must_use]
    pub(crate) fn has_any(&self, keys: &[Bytes]) -> bool {
        !self.is_over() && !groups(&self.keys.lock(), keys, Instant::now()).is_empty()
    }

    /// Those of these keys that are contended, but not for much longer.
    #[must_use]
    pub(crate) fn ending<'a>(&self, keys: impl Iterator<Item = &'a Bytes>) -> Vec<Bytes> {
        let (all, now) = (self.keys.lock(), Instant::now());
        let ends = |key: &&Bytes| {
            all.get(*key)
                .is_some_and(|it| it.until > now && it.until < now + LASTS / 2)
        };
        keys.filter(ends).cloned().collect()
    }

    /// The group whose turns a transaction on these keys has to wait for. `None`: none of them is contended.
    #[must_use]
    pub(crate) fn group_of(&self, keys: &[Bytes]) -> Option<Bytes> {
        if self.is_over() {
            return None;
        }
        let mut all = self.keys.lock();
        let groups = groups(&all, keys, Instant::now());
        let group = groups.first().cloned()?;
        if groups.len() > 1 {
            join(&mut all, &groups, &group);
        }
        Some(group)
    }
}

fn groups(all: &BTreeMap<Bytes, Contended>, keys: &[Bytes], now: Instant) -> BTreeSet<Bytes> {
    let contended = keys.iter().filter_map(|key| all.get(key));
    let contended = contended.filter(|contended| contended.until > now);
    contended.map(|contended| contended.group.clone()).collect()
}

/// Makes one group of several.
fn join(all: &mut BTreeMap<Bytes, Contended>, groups: &BTreeSet<Bytes>, into: &Bytes) {
    if groups.iter().any(|group| group != into) {
        let joined = all
            .values_mut()
            .filter(|contended| groups.contains(&contended.group));
        joined.for_each(|contended| contended.group = into.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_key_is_ending_in_the_second_half_of_its_time() {
        let (contention, keys) = (Contention::default(), [Bytes::from("a"), Bytes::from("b")]);
        contention.note(&keys[..1]);
        for expected in [&[], &keys[..1], &[]] {
            assert_eq!(contention.ending(keys.iter()), expected);
            tokio::time::advance(LASTS * 2 / 3).await;
        }
    }

    #[test]
    fn keys_that_the_same_transactions_need_have_one_order_of_turns() {
        let keys = |names: &[&'static str]| names.iter().map(|&name| Bytes::from(name)).collect::<Vec<_>>();
        let contention = Contention::default();
        assert!(contention.note(&keys(&["b", "c"])) && contention.note(&keys(&["x"])));
        assert!(!contention.note(&keys(&["c"])), "that is known");
        assert_eq!(contention.group_of(&keys(&["a", "c"])), Some("b".into()));
        assert_eq!(contention.group_of(&keys(&["x"])), Some("x".into()));
        assert_eq!(contention.group_of(&keys(&["a"])), None);
        assert!(contention.note(&keys(&["a", "x", "c"])), "it joins both groups");
        for key in ["a", "b", "c", "x"] {
            assert_eq!(contention.group_of(&keys(&[key])), Some("a".into()), "{key}");
        }
    }
}
