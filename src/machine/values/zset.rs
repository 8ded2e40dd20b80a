//! Sorted sets: members with scores, in order of score and then of name.

use std::ops::Range;
use std::sync::Arc;

use ordered_float::NotNan;
use serde::ser::SerializeSeq;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::members::MemberValue;
use super::packed::{Items, push};
use super::ranked::Ranked;
use super::{Blob, Item, Kind, Large, Members, Packed, Value, ValueRef};
use crate::Rules;

/// A score: any number except NaN, infinity included.
pub type Score = NotNan<f64>;

impl MemberValue for Score {
    fn hash(&self) -> u64 {
        self.to_bits()
    }
    fn hash_by_bytes(&self) -> u64 {
        self.to_bits()
    }
    fn weight(&self) -> usize {
        24
    }
}

/// A large sorted set, indexed by name and by rank.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Scored {
    scores: Members<Score>,
    ranked: Ranked,
}

impl Scored {
    #[must_use]
    pub fn len(&self) -> usize {
        self.scores.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.scores.is_empty()
    }

    pub(super) fn weight(&self) -> usize {
        self.scores.weight()
    }

    pub(super) fn digest(&self) -> u64 {
        self.scores.digest()
    }

    /// Computed from the index by rank, while [`Scored::digest`] is that of the index by name: the two differ if the indexes do.
    pub(super) fn digest_by_walk(&self) -> u64 {
        let ranked = self.ranked.range(0..self.len());
        let by_rank: Members<Score> = ranked.map(|(score, name)| (name.clone(), *score)).collect();
        by_rank.digest_by_walk()
    }

    fn insert(&mut self, name: &[u8], score: Score) -> Option<Score> {
        let name = self
            .scores
            .name(name)
            .cloned()
            .unwrap_or_else(|| Blob::from(name));
        let old = self.scores.insert(name.clone(), score);
        if let Some(old) = old {
            self.ranked.remove(&(old, name.clone()));
        }
        self.ranked.insert((score, name));
        old
    }

    fn remove(&mut self, name: &[u8]) -> Option<Score> {
        let name = self.scores.name(name)?.clone();
        let old = self.scores.remove(&name)?;
        self.ranked.remove(&(old, name));
        Some(old)
    }

    fn of(all: impl IntoIterator<Item = (Score, Blob)>) -> Scored {
        let all: Vec<(Score, Blob)> = all.into_iter().collect();
        Scored {
            scores: all.iter().map(|(score, name)| (name.clone(), *score)).collect(),
            ranked: Ranked::of(all),
        }
    }

    fn remove_range(&mut self, ranks: Range<usize>) {
        let mut gone = self.ranked.drain(ranks);
        // In the tree's order, each removal finds its nodes in the processor's cache.
        gone.sort_by_cached_key(|(_, name)| Blob::hash(name));
        for (_, name) in gone {
            self.scores.remove(&name);
        }
    }

    pub(super) fn pieces(&self, bytes: usize) -> impl Iterator<Item = Scored> {
        let mut rest = self.ranked.range(0..self.len()).cloned().peekable();
        std::iter::from_fn(move || {
            rest.peek()?;
            let mut piece = Scored::default();
            while piece.weight() < bytes
                && let Some(entry) = rest.next()
            {
                piece.scores.insert(entry.1.clone(), entry.0);
                piece.ranked.insert(entry);
            }
            Some(piece)
        })
    }

    pub(super) fn absorb(&mut self, piece: &Scored) -> Result<(), &'static str> {
        for (score, name) in piece.ranked.range(0..piece.len()) {
            if self.scores.insert(name.clone(), *score).is_some() {
                return Err("a member occurs twice in its sorted set");
            }
            self.ranked.insert((*score, name.clone()));
        }
        Ok(())
    }
}

impl Serialize for Scored {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // The format needs the length first, and the iterator doesn't know it.
        let mut all = serializer.serialize_seq(Some(self.len()))?;
        for entry in self.ranked.range(0..self.len()) {
            all.serialize_element(entry)?;
        }
        all.end()
    }
}

impl<'de> Deserialize<'de> for Scored {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let all = Vec::<(Score, Blob)>::deserialize(deserializer)?;
        let len = all.len();
        let scored = Scored::of(all);
        if scored.len() != len {
            return Err(serde::de::Error::custom(
                "a member occurs twice in its sorted set",
            ));
        }
        Ok(scored)
    }
}

/// The scores and members of a packed sorted set.
fn packed_entries(items: Items<'_>) -> impl Iterator<Item = (Score, &[u8])> {
    let score =
        |bytes: &[u8]| Score::new(bytes.try_into().map_or(0.0, f64::from_le_bytes)).unwrap_or_default();
    items.pairs().map(move |(bytes, name)| (score(bytes), name))
}

fn pack(entries: &[(Score, &[u8])]) -> Value {
    let mut bytes = Vec::with_capacity(entries.iter().map(|(_, name)| name.len() + 10).sum());
    for (score, name) in entries {
        push(&mut bytes, &score.to_le_bytes());
        push(&mut bytes, name);
    }
    Value::Packed(Kind::Zset, Packed::from_bytes(&bytes))
}

/// Negative zero becomes zero, as in Redis's small sorted sets.
fn stored(score: Score) -> Score {
    Score::new(score.into_inner() + 0.0).unwrap_or(score)
}

enum View<'a> {
    Packed(Vec<(Score, &'a [u8])>),
    Large(&'a Scored),
}

fn view(zset: ValueRef<'_>) -> View<'_> {
    match zset.large() {
        Some(Large::Zset(scored)) => View::Large(scored),
        _ => View::Packed(packed_entries(zset.items()).collect()),
    }
}

fn scored(large: &mut Arc<Large>) -> &mut Scored {
    match Arc::make_mut(large) {
        Large::Zset(scored) => scored,
        other => unreachable!("expected a sorted set, found {other:?}"),
    }
}

#[must_use]
pub fn score(zset: ValueRef<'_>, name: &[u8]) -> Option<Score> {
    match large(zset) {
        Some(scores) => scores.get(name).copied(),
        None => packed_entries(zset.items())
            .find(|(_, other)| *other == name)
            .map(|(score, _)| score),
    }
}

/// Adds a member or changes its score; returns the previous score.
pub fn insert(zset: &mut Value, name: &[u8], score: Score) -> Option<Score> {
    let score = stored(score);
    if let Value::Packed(_, old) = zset {
        let old = old.clone();
        let mut entries: Vec<_> = packed_entries(old.items()).collect();
        if old.fits(name.len() + 9) {
            let before = entries.iter().position(|(_, other)| *other == name);
            let before = before.map(|at| entries.remove(at).0);
            let at = entries.partition_point(|entry| *entry < (score, name));
            entries.insert(at, (score, name));
            *zset = pack(&entries);
            return before;
        }
        let all = entries.into_iter().map(|(score, name)| (score, Blob::from(name)));
        *zset = Value::Large(Arc::new(Large::Zset(Scored::of(all))));
    }
    match zset {
        Value::Large(large) => scored(large).insert(name, score),
        _ => None,
    }
}

/// Removes a member; returns its score.
pub fn remove(zset: &mut Value, name: &[u8]) -> Option<Score> {
    match zset {
        Value::Packed(_, old) => {
            let old = old.clone();
            let mut entries: Vec<_> = packed_entries(old.items()).collect();
            let at = entries.iter().position(|(_, other)| *other == name)?;
            let (before, _) = entries.remove(at);
            *zset = pack(&entries);
            Some(before)
        }
        Value::Large(large) => scored(large).remove(name),
        _ => None,
    }
}

/// Removes the members at these ranks, which must lie within the set.
pub fn remove_range(zset: &mut Value, ranks: Range<usize>) {
    if ranks.is_empty() {
        return;
    }
    match zset {
        Value::Packed(_, old) => {
            let old = old.clone();
            let mut entries: Vec<_> = packed_entries(old.items()).collect();
            entries.drain(ranks);
            *zset = pack(&entries);
        }
        Value::Large(large) if ranks.len() == large.len() => {
            *large = Arc::new(Large::Zset(Scored::default()));
        }
        Value::Large(large) => scored(large).remove_range(ranks),
        _ => {}
    }
}

/// Number of members before the first one for which `before` is false. It must be false for all later ones, too.
pub fn partition_point(zset: ValueRef<'_>, before: impl Fn(Score, &[u8]) -> bool) -> usize {
    match view(zset) {
        View::Packed(entries) => entries.partition_point(|(score, name)| before(*score, name)),
        View::Large(scored) => scored
            .ranked
            .partition_point(|(score, name)| before(*score, name)),
    }
}

/// As [`partition_point`], by names alone. They are in order only if all scores are equal. Otherwise the result is arbitrary, as in Redis,
/// but all replicas must agree on it.
pub(crate) fn names_before(zset: ValueRef<'_>, rules: Rules, before: impl Fn(&[u8]) -> bool) -> usize {
    match zset.large() {
        Some(Large::Zset(scored)) if rules >= Rules::NAMES_BY_RANK && !scored.ranked.has_one_score() => {
            scored.ranked.bisect_ranks(|(_, name)| before(name))
        }
        _ => partition_point(zset, |_, name| before(name)),
    }
}

/// A member's rank, counted from the lowest score, and its score.
#[must_use]
pub fn rank(zset: ValueRef<'_>, name: &[u8]) -> Option<(usize, Score)> {
    let score = score(zset, name)?;
    let rank = partition_point(zset, |other, there| (other, there) < (score, name));
    Some((rank, score))
}

/// The members at these ranks, which must lie within the set.
#[must_use]
pub fn range(
    zset: ValueRef<'_>,
    ranks: Range<usize>,
) -> Box<dyn DoubleEndedIterator<Item = (Item<'_>, Score)> + '_> {
    match view(zset) {
        View::Packed(mut entries) => {
            entries.truncate(ranks.end);
            let wanted = entries.into_iter().skip(ranks.start);
            Box::new(wanted.map(|(score, name)| (Item::Slice(name), score)))
        }
        View::Large(scored) => {
            let wanted = scored.ranked.range(ranks);
            Box::new(wanted.map(|(score, name)| (Item::Blob(name), *score)))
        }
    }
}

/// All members, beginning with the lowest score.
#[must_use]
pub fn iter(zset: ValueRef<'_>) -> Box<dyn DoubleEndedIterator<Item = (Item<'_>, Score)> + '_> {
    range(zset, 0..zset.len())
}

/// Makes a sorted set of different members, packed or large as its size requires.
#[must_use]
pub fn of<'a>(all: impl IntoIterator<Item = (Item<'a>, Score)>) -> Value {
    fn entry((name, score): (Item<'_>, Score)) -> (Score, Blob) {
        (stored(score), name.to_blob())
    }
    let (mut zset, mut all) = (Value::empty(Kind::Zset), all.into_iter());
    while matches!(zset, Value::Packed(..)) {
        let Some((name, score)) = all.next() else {
            return zset;
        };
        insert(&mut zset, &name, score);
    }
    let scored = Scored::of(iter(zset.view()).map(entry).chain(all.map(entry)));
    Value::Large(Arc::new(Large::Zset(scored)))
}

/// The members of a large sorted set by name; `None` for a packed one.
#[must_use]
pub fn large(zset: ValueRef<'_>) -> Option<&Members<Score>> {
    match zset.large()? {
        Large::Zset(scored) => Some(&scored.scores),
        _ => None,
    }
}
