//! Unions, intersections and differences of sets and sorted sets. The members of a set have the score 1. Results are in the order in which
//! the given sets have their members, so they never depend on the order of a hash table.

use std::hash::{Hash, Hasher};

use super::bounded::{Growth, Out};
use crate::key_table::{KeyTable, key_hash};
use crate::overlay::Overlay;
use crate::values::zset::{self, Score};
use crate::values::{Item, Kind, ValueRef, set};
use quorate_base::Reply;

/// Up to 8 lookups, scanning a packed set is cheaper than building a hash table.
const FEW: usize = 8;
/// The most members of the first set that are compared with the other sets at a time. It limits the temporary memory.
const BATCH_MAX: usize = 1 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Algebra {
    Union,
    Inter,
    Diff,
}

/// A name with its score.
pub(super) type Member<'a> = (Item<'a>, f64);

/// A name as the key of a table.
struct Name<'a> {
    hash: u64,
    item: Item<'a>,
}

impl<'a> Name<'a> {
    fn of(item: Item<'a>) -> Name<'a> {
        let hash = match item {
            Item::Blob(blob) => blob.hash(),
            short => key_hash(&short),
        };
        Name { hash, item }
    }
}

impl Hash for Name<'_> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.hash);
    }
}

impl PartialEq for Name<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.hash == other.hash && *self.item == *other.item
    }
}

impl Eq for Name<'_> {}

fn table_of<'a>(all: impl Iterator<Item = Member<'a>>, len: usize) -> KeyTable<Name<'a>, f64> {
    let mut table = KeyTable::<Name<'a>, f64>::default();
    table.reserve(len);
    table.extend(all.map(|(item, score)| (Name::of(item), score)));
    table
}

fn score_in(value: ValueRef<'_>, name: &[u8]) -> Option<f64> {
    match value.kind() {
        Some(Kind::Set) => set::contains(value, name).then_some(1.0),
        _ => zset::score(value, name).map(Score::into_inner),
    }
}

fn members(value: ValueRef<'_>) -> Box<dyn Iterator<Item = Member<'_>> + '_> {
    match value.kind() {
        Some(Kind::Set) => Box::new(set::iter(value).map(|item| (item, 1.0))),
        _ => Box::new(zset::iter(value).map(|(item, score)| (item, score.into_inner()))),
    }
}

/// How sets are combined.
pub(super) struct Combination<'t> {
    pub algebra: Algebra,
    pub out: Out,
    /// The result ends after so many members.
    pub most: usize,
    /// A member's score in a union or intersection, from the position of a set, the result for the sets before, and the score there.
    pub total: &'t dyn Fn(usize, Option<f64>, f64) -> f64,
}

impl Combination<'_> {
    /// Combines sets, of which absent ones count as empty. For an intersection, the smallest should come first.
    pub(super) fn of<'a>(
        &self,
        view: &Overlay<'_>,
        sets: &[Option<ValueRef<'a>>],
    ) -> Result<Vec<Member<'a>>, Reply> {
        let (first, others) = match (self.algebra, sets) {
            (Algebra::Union, _) => return self.union(view, sets),
            (_, [Some(first), others @ ..]) => (*first, others),
            _ => return Ok(Vec::new()),
        };
        if self.algebra == Algebra::Inter && others.iter().any(Option::is_none) {
            return Ok(Vec::new());
        }
        let others: Vec<ValueRef<'a>> = others.iter().flatten().copied().collect();
        let (mut all, mut growth) = (Vec::new(), Growth::new(self.out));
        let (mut rest, mut size) = (members(first), self.most.min(BATCH_MAX));
        while all.len() < self.most {
            let mut batch: Vec<Member<'a>> = rest.by_ref().take(size).collect();
            let is_last = batch.len() < size;
            if self.algebra == Algebra::Inter {
                self.intersect(&mut batch, &others);
            } else {
                subtract(&mut batch, &others);
            }
            batch.truncate(self.most - all.len());
            for (item, _) in &batch {
                growth.count(view, item.len())?;
            }
            all.append(&mut batch);
            if is_last {
                break;
            }
            size = (2 * size).min(BATCH_MAX);
        }
        Ok(all)
    }

    fn union<'a>(&self, view: &Overlay<'_>, sets: &[Option<ValueRef<'a>>]) -> Result<Vec<Member<'a>>, Reply> {
        let (mut all, mut growth) = (Vec::<Member<'a>>::new(), Growth::new(self.out));
        let mut places = KeyTable::<Name<'a>, usize>::default();
        for (at, set) in sets.iter().enumerate() {
            let Some(set) = *set else { continue };
            for (item, score) in members(set) {
                let place = *places.entry(Name::of(item)).or_insert(all.len());
                if let Some((_, total)) = all.get_mut(place) {
                    *total = (self.total)(at, Some(*total), score);
                    continue;
                }
                growth.count(view, item.len())?;
                all.push((item, (self.total)(at, None, score)));
                if all.len() == self.most {
                    return Ok(all);
                }
            }
        }
        Ok(all)
    }

    /// Keeps those members of the first set that all others have.
    fn intersect<'a>(&self, batch: &mut Vec<Member<'a>>, others: &[ValueRef<'a>]) {
        for (_, score) in &mut *batch {
            *score = (self.total)(0, None, *score);
        }
        for (at, &set) in others.iter().enumerate() {
            let table =
                (set.large().is_none() && batch.len() > FEW).then(|| table_of(members(set), set.len()));
            batch.retain_mut(|(item, total)| {
                let found = match &table {
                    Some(table) => table.get(&Name::of(*item)).copied(),
                    None => score_in(set, &item[..]),
                };
                if let Some(score) = found {
                    *total = (self.total)(at + 1, Some(*total), score);
                }
                found.is_some()
            });
        }
    }
}

/// Keeps the members that no other set has. Each set costs as much as it or the batch has members, whichever is less.
fn subtract<'a>(batch: &mut Vec<Member<'a>>, others: &[ValueRef<'a>]) {
    let len = batch.len();
    let (walked, probed): (Vec<ValueRef<'a>>, Vec<ValueRef<'a>>) = others
        .iter()
        .copied()
        .partition(|set| len > set.large().map_or(FEW, |large| 2 * large.len()));
    if !walked.is_empty() {
        let mut left = table_of(batch.iter().copied(), len);
        for (item, _) in walked.into_iter().flat_map(members) {
            left.remove(&Name::of(item));
            if left.is_empty() {
                break;
            }
        }
        batch.retain(|(item, _)| left.contains_key(&Name::of(*item)));
    }
    for set in probed {
        batch.retain(|(item, _)| score_in(set, item).is_none());
    }
}
