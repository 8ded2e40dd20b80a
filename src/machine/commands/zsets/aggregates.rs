//! `ZUNION`, `ZINTER`, `ZDIFF` and their variants: combine sorted sets, and also sets, whose members have the score 1.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::double;
use crate::Rules;
use crate::commands::Done;
use crate::commands::args::{Args, parse_i64};
use crate::commands::sets::{limit, replace};
use crate::overlay::Overlay;
use crate::overlay::room::size_of_new;
use crate::values::ValueRef;
use crate::values::zset::{self, Score};
use crate::values::{Item, Kind, set};
use quorate_base::Reply;

commands! {
    "zunion" "Returns the union of sorted sets." {
        run: Called(zunion), arity: -3, keys: At(&[numkeys_at(1, 1, "RO access")]), across: WholeValues,
        access: Reads, misses: EachKey, reply: AnySize, work: Handles(Whole),
        since: Rules::FIRST, version: "6.2.0", group: "sorted-set", acl: &[SortedSets, Slow], tags: &[],
        docs: "arguments numkeys,integer key,key,#0,* weight,integer,=WEIGHTS,?,* aggregate,oneof,=AGGREGATE,?(sum,pure-token,=SUM \
            min,pure-token,=MIN max,pure-token,=MAX count,pure-token,=COUNT,+8.8.0) withscores,pure-token,=WITHSCORES,?",
    }
    "zinter" "Returns the intersection of sorted sets." {
        run: Called(zinter), arity: -3, keys: At(&[numkeys_at(1, 1, "RO access")]), across: WholeValues,
        access: Reads, misses: EachKey, reply: AnySize, work: Computed(|it, all| intersecting(it, all, 0)),
        since: Rules::FIRST, version: "6.2.0", group: "sorted-set", acl: &[SortedSets, Slow], tags: &[],
        docs: "arguments numkeys,integer key,key,#0,* weight,integer,=WEIGHTS,?,* aggregate,oneof,=AGGREGATE,?(sum,pure-token,=SUM \
            min,pure-token,=MIN max,pure-token,=MAX count,pure-token,=COUNT,+8.8.0) withscores,pure-token,=WITHSCORES,?",
    }
    "zdiff" "Returns the difference of sorted sets." {
        run: Called(zdiff), arity: -3, keys: At(&[numkeys_at(1, 1, "RO access")]), across: WholeValues,
        access: Reads, misses: EachKey, reply: AnySize, work: Handles(Whole),
        since: Rules::FIRST, version: "6.2.0", group: "sorted-set", acl: &[SortedSets, Slow], tags: &[], docs: AS_REDIS,
    }
    "zunionstore" "Stores the union of sorted sets in a key." {
        run: Called(zunionstore), arity: -4, keys: At(&[key_at(1, "OW update"), numkeys_at(2, 1, "RO access")]), across: WholeValues,
        access: Writes(Amplifies, Stored(Events::ZSET, "zunionstore"), Verbatim), misses: Sources, reply: AnySize, work: Handles(Whole),
        since: Rules::FIRST, version: "2.0.0", group: "sorted-set", acl: &[SortedSets, Slow], tags: &[],
        docs: "arguments destination,key,#0 numkeys,integer key,key,#1,* weight,integer,=WEIGHTS,?,* \
            aggregate,oneof,=AGGREGATE,?(sum,pure-token,=SUM min,pure-token,=MIN max,pure-token,=MAX count,pure-token,=COUNT,+8.8.0)",
    }
    "zinterstore" "Stores the intersection of sorted sets in a key." {
        run: Called(zinterstore), arity: -4, keys: At(&[key_at(1, "OW update"), numkeys_at(2, 1, "RO access")]), across: WholeValues,
        access: Writes(Amplifies, Stored(Events::ZSET, "zinterstore"), Verbatim), misses: Sources, reply: AnySize,
        work: Computed(|it, all| intersecting(it, all, 1)),
        since: Rules::FIRST, version: "2.0.0", group: "sorted-set", acl: &[SortedSets, Slow], tags: &[],
        docs: "arguments destination,key,#0 numkeys,integer key,key,#1,* weight,integer,=WEIGHTS,?,* \
            aggregate,oneof,=AGGREGATE,?(sum,pure-token,=SUM min,pure-token,=MIN max,pure-token,=MAX count,pure-token,=COUNT,+8.8.0)",
    }
    "zdiffstore" "Stores the difference of sorted sets in a key." {
        run: Called(zdiffstore), arity: -4, keys: At(&[key_at(1, "OW update"), numkeys_at(2, 1, "RO access")]), across: WholeValues,
        access: Writes(Amplifies, Stored(Events::ZSET, "zdiffstore"), Verbatim), misses: Sources, reply: AnySize, work: Handles(Whole),
        since: Rules::FIRST, version: "6.2.0", group: "sorted-set", acl: &[SortedSets, Slow], tags: &[], docs: AS_REDIS,
    }
    "zintercard" "Returns the number of members of the intersection of sorted sets." {
        run: Called(zintercard), arity: -3, keys: At(&[numkeys_at(1, 1, "RO access")]), across: WholeValues,
        access: Reads, misses: EachKey, reply: AnySize, work: Computed(|it, all| intersecting(it, all, 0)),
        since: Rules::FIRST, version: "7.0.0", group: "sorted-set", acl: &[SortedSets, Slow], tags: &[], docs: AS_REDIS,
    }
}

type View<'a, 'b> = &'a mut Overlay<'b>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Algebra {
    Union,
    Inter,
    Diff,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Aggregate {
    Sum,
    Min,
    Max,
    /// The sum of the weights alone.
    Count,
}

impl Aggregate {
    /// What a member with this score contributes.
    fn share(self, score: f64, weight: f64) -> f64 {
        match self {
            Aggregate::Count => weight,
            Aggregate::Sum | Aggregate::Min | Aggregate::Max => score * weight,
        }
    }

    fn of(self, a: f64, b: f64) -> f64 {
        match self {
            // Infinities of opposite signs add up to 0, as in Redis.
            Aggregate::Sum | Aggregate::Count if (a + b).is_nan() => 0.0,
            Aggregate::Sum | Aggregate::Count => a + b,
            Aggregate::Min if b < a => b,
            Aggregate::Max if b > a => b,
            Aggregate::Min | Aggregate::Max => a,
        }
    }
}

/// The arguments of these commands.
#[derive(Debug)]
struct Wanted {
    keys: Vec<Bytes>,
    weights: Vec<f64>,
    aggregate: Aggregate,
    scores: bool,
    /// The highest number that `ZINTERCARD` replies.
    most: usize,
}

/// What is done with the result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Out {
    Reply,
    Store,
    Count,
}

impl Wanted {
    /// Reads the arguments. Like in Redis, the types of the keys are checked before the options.
    fn parse(view: &Overlay<'_>, a: &mut Args<'_>, algebra: Algebra, out: Out) -> Result<Wanted, Reply> {
        let count = parse_i64(a.next()?).ok_or_else(Reply::not_an_integer)?;
        let count = usize::try_from(count).unwrap_or(0);
        if count == 0 {
            let name = a.name();
            return Err(Reply::err(format!(
                "ERR at least 1 input key is needed for '{name}' command"
            )));
        }
        if count > a.remaining() {
            return Err(Reply::syntax());
        }
        let keys = (0..count).map(|_| a.key()).collect::<Result<Vec<_>, _>>()?;
        let mut wanted = Wanted {
            weights: vec![1.0; keys.len()],
            keys,
            aggregate: Aggregate::Sum,
            scores: false,
            most: usize::MAX,
        };
        for key in &wanted.keys {
            source(view, key)?;
        }
        let combines = algebra != Algebra::Diff && out != Out::Count;
        while let Some(word) = a.word() {
            match word.as_str() {
                "WEIGHTS" if combines && a.remaining() >= count => {
                    for weight in &mut wanted.weights {
                        let number = crate::commands::float::double(a.value()?);
                        *weight = number.ok_or_else(|| Reply::err("ERR weight value is not a float"))?;
                    }
                }
                "AGGREGATE" if combines && a.remaining() >= 1 => {
                    wanted.aggregate = match a.word().as_deref() {
                        Some("SUM") => Aggregate::Sum,
                        Some("MIN") => Aggregate::Min,
                        Some("MAX") => Aggregate::Max,
                        Some("COUNT") if view.rules() >= Rules::REDIS_8 => Aggregate::Count,
                        _ => return Err(Reply::syntax()),
                    };
                }
                "WITHSCORES" if out == Out::Reply => wanted.scores = true,
                "LIMIT" if out == Out::Count && a.remaining() >= 1 => wanted.most = limit(a.next()?)?,
                _ => return Err(Reply::syntax()),
            }
        }
        Ok(wanted)
    }
}

/// The sorted set or set at a key; an error if it holds another type.
fn source<'a>(view: &'a Overlay<'_>, key: &[u8]) -> Result<Option<ValueRef<'a>>, Reply> {
    match view.get(key) {
        None => Ok(None),
        Some((value, _)) if matches!(value.kind(), Some(Kind::Zset | Kind::Set)) => Ok(Some(value)),
        Some(_) => Err(Reply::wrong_type()),
    }
}

fn score(value: ValueRef<'_>, member: &[u8]) -> Option<f64> {
    match value.kind() {
        Some(Kind::Set) => set::contains(value, member).then_some(1.0),
        _ => zset::score(value, member).map(Score::into_inner),
    }
}

fn iter(value: ValueRef<'_>) -> Box<dyn Iterator<Item = (Item<'_>, f64)> + '_> {
    match value.kind() {
        Some(Kind::Set) => Box::new(set::iter(value).map(|item| (item, 1.0))),
        _ => Box::new(zset::iter(value).map(|(item, score)| (item, score.into_inner()))),
    }
}

fn no_nan(share: f64) -> f64 {
    if share.is_nan() { 0.0 } else { share }
}

/// The members and scores of the result, in no particular order.
fn combined(view: &Overlay<'_>, wanted: &Wanted, algebra: Algebra) -> Result<Vec<(Bytes, f64)>, Reply> {
    let sources = wanted.keys.iter().map(|key| source(view, key));
    let sources = sources.collect::<Result<Vec<Option<ValueRef<'_>>>, Reply>>()?;
    // The smallest source comes first, as in Redis, because a sum of fractions depends on the order.
    let mut weighted: Vec<(Option<ValueRef<'_>>, f64)> =
        sources.iter().copied().zip(wanted.weights.clone()).collect();
    weighted.sort_by_key(|(value, _)| value.map_or(0, ValueRef::len));
    match algebra {
        Algebra::Union => {
            // The map is only for look-ups; `all` keeps the order in which members were found.
            let (mut all, mut places) = (Vec::new(), BTreeMap::new());
            for (value, weight) in weighted
                .into_iter()
                .filter_map(|(value, weight)| Some((value?, weight)))
            {
                for (item, score) in iter(value) {
                    let (name, score) = (item.to_bytes(), no_nan(wanted.aggregate.share(score, weight)));
                    let at = *places.entry(name.clone()).or_insert(all.len());
                    match all.get_mut(at) {
                        None => all.push((name, score)),
                        Some((_, before)) => *before = wanted.aggregate.of(*before, score),
                    }
                }
            }
            Ok(all)
        }
        Algebra::Inter => {
            let values = weighted.into_iter().map(|(value, weight)| Some((value?, weight)));
            let Some(values) = values.collect::<Option<Vec<(ValueRef<'_>, f64)>>>() else {
                return Ok(Vec::new());
            };
            let Some((smallest, _)) = values.first() else {
                return Ok(Vec::new());
            };
            let common = iter(*smallest).filter_map(|(item, _)| {
                let scores = values.iter();
                let mut scores = scores
                    .map(|(value, weight)| Some(wanted.aggregate.share(score(*value, &item)?, *weight)));
                // If the first score is NaN, it becomes zero. If a later one is, the whole sum becomes zero.
                let first = scores.next()??;
                let total =
                    scores.try_fold(no_nan(first), |sum, score| Some(wanted.aggregate.of(sum, score?)))?;
                Some((item.to_bytes(), total))
            });
            Ok(common.collect())
        }
        Algebra::Diff => {
            let Some((Some(first), others)) = sources.split_first() else {
                return Ok(Vec::new());
            };
            let left = iter(*first)
                .filter(|(item, _)| !others.iter().flatten().any(|&value| score(value, item).is_some()));
            Ok(left.map(|(item, score)| (item.to_bytes(), score)).collect())
        }
    }
}

fn sorted(mut all: Vec<(Bytes, f64)>) -> Vec<(Bytes, Score)> {
    let mut scored: Vec<(Score, Bytes)> = all
        .drain(..)
        .map(|(name, score)| (Score::new(score).unwrap_or_default(), name))
        .collect();
    scored.sort();
    scored.into_iter().map(|(score, name)| (name, score)).collect()
}

fn reply(view: View<'_, '_>, a: &mut Args<'_>, algebra: Algebra) -> Done {
    let wanted = Wanted::parse(view, a, algebra, Out::Reply)?;
    let found = sorted(combined(view, &wanted, algebra)?);
    let mut pairs = found
        .into_iter()
        .map(|(name, score)| (Reply::Bulk(name), double(score)));
    Ok(if wanted.scores {
        Reply::Pairs(pairs.collect())
    } else {
        Reply::Array(pairs.by_ref().map(|(name, _)| name).collect())
    })
}

fn store(view: View<'_, '_>, a: &mut Args<'_>, algebra: Algebra) -> Done {
    let to = a.key()?;
    let wanted = Wanted::parse(view, a, algebra, Out::Store)?;
    let found = sorted(combined(view, &wanted, algebra)?);
    view.claim(
        &to,
        size_of_new(Kind::Zset, found.iter().map(|(name, _)| name.len())),
    )?;
    let result = zset::of(found.iter().map(|(name, score)| (&**name, *score)));
    Ok(replace(view, &to, result))
}

fn zunion(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    reply(view, a, Algebra::Union)
}

fn zinter(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    reply(view, a, Algebra::Inter)
}

fn zdiff(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    reply(view, a, Algebra::Diff)
}

fn zunionstore(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    store(view, a, Algebra::Union)
}

fn zinterstore(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    store(view, a, Algebra::Inter)
}

fn zdiffstore(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    store(view, a, Algebra::Diff)
}

fn zintercard(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let wanted = Wanted::parse(view, a, Algebra::Inter, Out::Count)?;
    let common = combined(view, &wanted, Algebra::Inter)?;
    Ok(Reply::count(common.len().min(wanted.most)))
}
