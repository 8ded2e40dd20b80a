//! Changes of hashes, sets and sorted sets.
//!
//! Removals come first, so that a copy stays packed and keeps its order where the original does. At least one member stays throughout;
//! otherwise the collection counts as replaced.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{ELEMENTS_MAX, Output, Replaced, copy, shared, text};
use crate::Rules;
use crate::values::members::MemberValue;
use crate::values::zset::Score;
use crate::values::{Item, Members, ValueRef, hash, set, zset};
use quorate_base::Millis;

/// The members to remove, and then those to write.
struct Delta<'a, V> {
    removed: Vec<Item<'a>>,
    written: Vec<(Item<'a>, V)>,
}

impl<'a, V> Delta<'a, V> {
    fn new() -> Self {
        Delta {
            removed: Vec::new(),
            written: Vec::new(),
        }
    }

    /// Between two large collections.
    fn of_trees<M: MemberValue>(
        before: &'a Members<M>,
        after: &'a Members<M>,
        value: impl Fn(&'a M) -> V,
    ) -> Self {
        let mut delta = Delta::new();
        for (name, _, new) in before.differences(after) {
            match new {
                Some(new) => delta.written.push((Item::Blob(name), value(new))),
                None => delta.removed.push(Item::Blob(name)),
            }
        }
        delta
    }

    /// From a packed collection to one whose order doesn't depend on its history.
    fn unordered(
        before: impl Iterator<Item = (Item<'a>, V)>,
        after: impl Iterator<Item = (Item<'a>, V)>,
        is_same: impl Fn(&V, &V) -> bool,
    ) -> Self {
        let (names, values): (Vec<Item<'a>>, Vec<V>) = before.unzip();
        let mut left: BTreeMap<&[u8], usize> = names.iter().map(|name| &**name).zip(0..).collect();
        let written =
            after.filter(|(name, new)| left.remove(&**name).is_none_or(|at| !is_same(&values[at], new)));
        Delta {
            written: written.collect(),
            removed: left.into_values().map(|at| names[at]).collect(),
        }
    }

    /// Between packed collections that keep the order of insertion. A member that has moved to the end is removed and written again.
    fn ordered(
        mut before: impl Iterator<Item = (Item<'a>, V)>,
        after: impl Iterator<Item = (Item<'a>, V)>,
        is_same: impl Fn(&[u8], &V, &V) -> bool,
    ) -> Self {
        let mut delta = Delta::new();
        for (name, new) in after {
            let old = loop {
                match before.next() {
                    Some((other, _)) if *other != *name => delta.removed.push(other),
                    found => break found,
                }
            };
            if old.is_none_or(|(_, old)| !is_same(&name, &old, &new)) {
                delta.written.push((name, new));
            }
        }
        delta.removed.extend(before.map(|(name, _)| name));
        delta
    }

    /// Emits the removals from `before`, unless they would leave it empty.
    fn remove(
        &self,
        command: &'static str,
        before: ValueRef<'_>,
        out: &mut Output<'_>,
    ) -> Result<(), Replaced> {
        if !self.removed.is_empty() && self.removed.len() == before.len() {
            return Err(Replaced);
        }
        out.batches(command, self.removed.iter().map(|name| [shared(*name)]));
        Ok(())
    }
}

pub(super) fn set(before: ValueRef<'_>, after: ValueRef<'_>, out: &mut Output<'_>) -> Result<(), Replaced> {
    let all = |value| set::iter(value).map(|name| (name, ()));
    let delta = match (set::large(before), set::large(after)) {
        (Some(old), Some(new)) => Delta::of_trees(old, new, |()| ()),
        (None, Some(_)) => Delta::unordered(all(before), all(after), |(), ()| true),
        (None, None) => Delta::ordered(all(before), all(after), |_, (), ()| true),
        (Some(_), None)
            if before.len() == after.len()
                && set::iter(before).zip(set::iter(after)).all(|(a, b)| *a == *b) =>
        {
            return Ok(());
        }
        (Some(_), None) => return Err(Replaced),
    };
    delta.remove("SREM", before, out)?;
    out.batches("SADD", delta.written.iter().map(|(name, ())| [shared(*name)]));
    Ok(())
}

pub(super) fn zset(before: ValueRef<'_>, after: ValueRef<'_>, out: &mut Output<'_>) -> Result<(), Replaced> {
    let delta = match (zset::large(before), zset::large(after)) {
        (Some(old), Some(new)) => Delta::of_trees(old, new, |score| *score),
        (Some(_), None) if before.len() > 2 * after.len() => return Err(Replaced),
        _ => Delta::unordered(zset::iter(before), zset::iter(after), Score::eq),
    };
    delta.remove("ZREM", before, out)?;
    out.batches(
        "ZADD",
        delta
            .written
            .iter()
            .map(|(name, score)| [score_text(*score), shared(*name)]),
    );
    Ok(())
}

/// The shortest text that is parsed as exactly this score.
fn score_text(score: Score) -> Bytes {
    let score = score.into_inner();
    if score == 0.0 || (1e-5..1e17).contains(&score.abs()) {
        text(&score)
    } else {
        format!("{score:e}").into()
    }
}

pub(super) fn hash(before: ValueRef<'_>, after: ValueRef<'_>, out: &mut Output<'_>) -> Result<(), Replaced> {
    let trees = (hash::large(before), hash::large(after));
    if matches!(trees, (Some(_), None)) && before.len() != after.len() {
        return Err(Replaced);
    }
    let names = hash::retimed(before, after);
    let mut retimed: BTreeSet<&[u8]> = names.iter().map(|name| &**name).collect();
    let mut delta = match trees {
        (Some(old), Some(new)) => Delta::of_trees(old, new, Item::Blob),
        (None, Some(_)) => Delta::unordered(hash::iter(before), hash::iter(after), |old, new| **old == **new),
        (_, None) => Delta::ordered(hash::iter(before), hash::iter(after), |name, old, new| {
            **old == **new && !retimed.contains(name)
        }),
    };
    // Long fields that need only their new expiry.
    let mut prolonged = Vec::new();
    if let (_, Some(new)) = trees {
        for (name, _) in &delta.written {
            retimed.remove(&**name);
        }
        let keeps_value = |name: &&[u8]| {
            out.rules >= Rules::LEAN_FEEDS
                && hash::expiry(after, name).is_some()
                && new.get(name).is_some_and(|value| value.len() > 64)
        };
        let others: Vec<&[u8]>;
        (prolonged, others) = retimed.into_iter().partition(keeps_value);
        let only_retimed = others
            .into_iter()
            .filter_map(|name| Some((Item::Slice(name), Item::Blob(new.get(name)?))));
        delta.written.extend(only_retimed);
    }
    // Editing would leave a copy large, and so without the order of the packed hash.
    if matches!(trees, (Some(_), None)) && !(delta.removed.is_empty() && delta.written.is_empty()) {
        return Err(Replaced);
    }
    delta.remove("HDEL", before, out)?;
    out.batches(
        "HSET",
        delta
            .written
            .iter()
            .map(|(name, value)| [shared(*name), shared(*value)]),
    );
    expire_fields(
        after,
        delta.written.iter().map(|(name, _)| &**name).chain(prolonged),
        out,
    );
    Ok(())
}

/// Emits the expiries of these fields, which `HSET` has removed.
fn expire_fields<'a>(hash: ValueRef<'_>, names: impl Iterator<Item = &'a [u8]>, out: &mut Output<'_>) {
    let mut by_time: BTreeMap<Millis, Vec<&[u8]>> = BTreeMap::new();
    for name in names {
        if let Some(at) = hash::expiry(hash, name) {
            by_time.entry(at).or_default().push(name);
        }
    }
    for (at, names) in by_time {
        for names in names.chunks(ELEMENTS_MAX) {
            let head = [text(&at), "FIELDS".into(), text(&names.len())];
            out.command(
                "HPEXPIREAT",
                head.into_iter().chain(names.iter().copied().map(copy)),
            );
        }
    }
}
