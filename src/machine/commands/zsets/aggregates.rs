//! `ZUNION`, `ZINTER`, `ZDIFF` and their variants: combine sorted sets, and also sets, whose members have the score 1.

use bytes::Bytes;

use super::ranges::listed;
use crate::Rules;
use crate::commands::algebra::{Algebra, Combination, Member};
use crate::commands::args::{Args, parse_i64};
use crate::commands::bounded::Out;
use crate::commands::sets::{limit, replace};
use crate::commands::{Done, View};
use crate::overlay::Overlay;
use crate::overlay::room::size_of_new;
use crate::values::zset::{self, Score};
use crate::values::{Item, Kind, ValueRef};
use quorate_base::Reply;

commands! {
    "zunion" "Returns the union of sorted sets." {
        run: Called(|view, a| reply(view, a, Algebra::Union)), arity: -3, keys: At(&[numkeys_at(1, 1, "RO access")]), across: WholeValues,
        access: Reads, misses: EachKey, reply: AnySize, work: Handles(Whole),
        examples: "linear: 2 zset set2 WITHSCORES; linear: N (zset:#) WEIGHTS (#)",
        since: Rules::FIRST, version: "6.2.0", group: "sorted-set", acl: &[SortedSets, Slow], tags: &[],
        docs: "arguments numkeys,integer key,key,#0,* weight,integer,=WEIGHTS,?,* aggregate,oneof,=AGGREGATE,?(sum,pure-token,=SUM \
            min,pure-token,=MIN max,pure-token,=MAX count,pure-token,=COUNT,+8.8.0) withscores,pure-token,=WITHSCORES,?",
    }
    "zinter" "Returns the intersection of sorted sets." {
        run: Called(|view, a| reply(view, a, Algebra::Inter)), arity: -3, keys: At(&[numkeys_at(1, 1, "RO access")]), across: WholeValues,
        access: Reads, misses: EachKey, reply: AnySize, work: Computed(|it, all| intersecting(it, all, 0)),
        examples: "flat: 2 zset few; linear: 2 zset zset2; linear: N (zset:#)",
        since: Rules::FIRST, version: "6.2.0", group: "sorted-set", acl: &[SortedSets, Slow], tags: &[],
        docs: "arguments numkeys,integer key,key,#0,* weight,integer,=WEIGHTS,?,* aggregate,oneof,=AGGREGATE,?(sum,pure-token,=SUM \
            min,pure-token,=MIN max,pure-token,=MAX count,pure-token,=COUNT,+8.8.0) withscores,pure-token,=WITHSCORES,?",
    }
    "zdiff" "Returns the difference of sorted sets." {
        run: Called(|view, a| reply(view, a, Algebra::Diff)), arity: -3, keys: At(&[numkeys_at(1, 1, "RO access")]), across: WholeValues,
        access: Reads, misses: EachKey, reply: AnySize, work: Computed(|it, all| subtracting(it, all, 0)),
        examples: "flat: 2 few zset; linear: 2 zset zset2; linear: N+1 zset (zset:#)",
        since: Rules::FIRST, version: "6.2.0", group: "sorted-set", acl: &[SortedSets, Slow], tags: &[], docs: AS_REDIS,
    }
    "zunionstore" "Stores the union of sorted sets in a key." {
        run: Called(|view, a| store(view, a, Algebra::Union)),
        arity: -4, keys: At(&[key_at(1, "OW update"), numkeys_at(2, 1, "RO access")]), across: WholeValues,
        access: Writes(Amplifies, Stored(Events::ZSET, "zunionstore"), Verbatim), misses: Sources, reply: AnySize, work: Handles(Whole),
        examples: "linear: new 2 zset zset2; linear: new N (zset:#)",
        since: Rules::FIRST, version: "2.0.0", group: "sorted-set", acl: &[SortedSets, Slow], tags: &[],
        docs: "arguments destination,key,#0 numkeys,integer key,key,#1,* weight,integer,=WEIGHTS,?,* \
            aggregate,oneof,=AGGREGATE,?(sum,pure-token,=SUM min,pure-token,=MIN max,pure-token,=MAX count,pure-token,=COUNT,+8.8.0)",
    }
    "zinterstore" "Stores the intersection of sorted sets in a key." {
        run: Called(|view, a| store(view, a, Algebra::Inter)),
        arity: -4, keys: At(&[key_at(1, "OW update"), numkeys_at(2, 1, "RO access")]), across: WholeValues,
        access: Writes(Amplifies, Stored(Events::ZSET, "zinterstore"), Verbatim), misses: Sources, reply: AnySize,
        work: Computed(|it, all| intersecting(it, all, 1)),
        examples: "flat: new 2 zset few; linear: new 2 zset zset2; linear: new N (zset:#)",
        since: Rules::FIRST, version: "2.0.0", group: "sorted-set", acl: &[SortedSets, Slow], tags: &[],
        docs: "arguments destination,key,#0 numkeys,integer key,key,#1,* weight,integer,=WEIGHTS,?,* \
            aggregate,oneof,=AGGREGATE,?(sum,pure-token,=SUM min,pure-token,=MIN max,pure-token,=MAX count,pure-token,=COUNT,+8.8.0)",
    }
    "zdiffstore" "Stores the difference of sorted sets in a key." {
        run: Called(|view, a| store(view, a, Algebra::Diff)),
        arity: -4, keys: At(&[key_at(1, "OW update"), numkeys_at(2, 1, "RO access")]), across: WholeValues,
        access: Writes(Amplifies, Stored(Events::ZSET, "zdiffstore"), Verbatim), misses: Sources, reply: AnySize,
        work: Computed(|it, all| subtracting(it, all, 1)),
        examples: "linear: new 2 zset zset2; linear: new N+1 zset2 (zset:#)",
        since: Rules::FIRST, version: "6.2.0", group: "sorted-set", acl: &[SortedSets, Slow], tags: &[], docs: AS_REDIS,
    }
    "zintercard" "Returns the number of members of the intersection of sorted sets." {
        run: Called(zintercard), arity: -3, keys: At(&[numkeys_at(1, 1, "RO access")]), across: WholeValues,
        access: Reads, misses: EachKey, reply: AnySize, work: Computed(|it, all| intersecting(it, all, 0)),
        examples: "flat: 2 zset zset2 LIMIT 10; linear: 2 zset zset2; linear: N (zset:#)",
        since: Rules::FIRST, version: "7.0.0", group: "sorted-set", acl: &[SortedSets, Slow], tags: &[], docs: AS_REDIS,
    }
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
    out: Out,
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
            out,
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

fn no_nan(share: f64) -> f64 {
    if share.is_nan() { 0.0 } else { share }
}

/// The members and scores of the result, in no particular order.
fn combined<'a>(view: &'a Overlay<'_>, wanted: &Wanted, algebra: Algebra) -> Result<Vec<Member<'a>>, Reply> {
    let mut weighted: Vec<(Option<ValueRef<'a>>, f64)> = Vec::with_capacity(wanted.keys.len());
    for (key, weight) in wanted.keys.iter().zip(&wanted.weights) {
        weighted.push((source(view, key)?, *weight));
    }
    if algebra != Algebra::Diff {
        // The smallest source comes first, as in Redis, because a sum of fractions depends on the order.
        weighted.sort_by_cached_key(|(value, _)| value.map_or(0, ValueRef::len));
    }
    let (sets, weights): (Vec<Option<ValueRef<'a>>>, Vec<f64>) = weighted.into_iter().unzip();
    let total = |at: usize, before: Option<f64>, score: f64| {
        let share = wanted.aggregate.share(score, weights[at]);
        match before {
            None => no_nan(share),
            // In an intersection, a later share that is NaN makes the whole sum zero.
            Some(before) if algebra == Algebra::Inter => wanted.aggregate.of(before, share),
            Some(before) => wanted.aggregate.of(before, no_nan(share)),
        }
    };
    let combination = Combination {
        algebra,
        out: wanted.out,
        most: wanted.most,
        total: &total,
    };
    combination.of(view, &sets)
}

fn sorted(all: Vec<Member<'_>>) -> Vec<(Item<'_>, Score)> {
    let mut scored: Vec<(Item<'_>, Score)> = all
        .into_iter()
        .map(|(name, score)| (name, Score::new(score).unwrap_or_default()))
        .collect();
    scored.sort_unstable_by(|a, b| a.1.cmp(&b.1).then_with(|| a.0[..].cmp(&b.0[..])));
    scored
}

fn reply(view: View<'_, '_>, a: &mut Args<'_>, algebra: Algebra) -> Done {
    let wanted = Wanted::parse(view, a, algebra, Out::Reply)?;
    let found = sorted(combined(view, &wanted, algebra)?);
    listed(view.rules(), found.into_iter(), wanted.scores)
}

fn store(view: View<'_, '_>, a: &mut Args<'_>, algebra: Algebra) -> Done {
    let to = a.key()?;
    let wanted = Wanted::parse(view, a, algebra, Out::Store(Kind::Zset))?;
    let found = sorted(combined(view, &wanted, algebra)?);
    view.claim(
        &to,
        size_of_new(Kind::Zset, found.iter().map(|(name, _)| name.len())),
    )?;
    let result = zset::of(found);
    Ok(replace(view, &to, result))
}

fn zintercard(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let wanted = Wanted::parse(view, a, Algebra::Inter, Out::Count)?;
    let common = combined(view, &wanted, Algebra::Inter)?;
    Ok(Reply::count(common.len()))
}
