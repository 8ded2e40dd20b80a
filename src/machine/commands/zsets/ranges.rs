//! The sorted set commands on ranges of ranks, scores or names: `ZRANGE`, `ZCOUNT`, `ZREMRANGEBYSCORE` and so on.

use std::ops::{Bound, Range};

use bytes::Bytes;

use super::pair;
use super::read;
use crate::Rules;
use crate::commands::args::{Args, parse_f64, parse_i64};
use crate::commands::sets::replace;
use crate::commands::{Done, View, bounded};
use crate::overlay::room::size_of_new;
use crate::values::zset::{self, Score};
use crate::values::{Item, Kind, Value, ValueRef, list};
use quorate_base::Reply;

commands! {
    "zrange" "Returns members of a sorted set within a range." {
        run: Called(|view, a| range(view, a, None)), arity: -4, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Visits(Part(|args, set| size(args, 1, None, set))),
        examples: "flat: zset N/2 +inf BYSCORE LIMIT 0 10; linear: zset 0 -1 WITHSCORES",
        since: Rules::FIRST, version: "1.2.0", group: "sorted-set", acl: &[SortedSets, Slow], tags: &[], docs: AS_REDIS,
    }
    "zrangestore" "Stores members of a sorted set within a range in a key." {
        run: Called(zrangestore), arity: -5, keys: At(&[key_at(1, "OW update"), key_at(2, "RO access")]), across: WholeValues,
        access: Writes(Amplifies, Stored(Events::ZSET, "zrangestore"), Verbatim), misses: Sources, reply: AnySize,
        work: Handles(Part(|args, set| size(args, 2, None, set))),
        examples: "flat: new zset 0 2; linear: new zset 0 -1",
        since: Rules::FIRST, version: "6.2.0", group: "sorted-set", acl: &[SortedSets, Slow], tags: &[], docs: AS_REDIS,
    }
    "zrevrange" "Returns members within a range of ranks, from the highest score on." {
        run: Called(|view, a| range(view, a, Some((By::Rank, true)))), arity: -4, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Visits(Part(|args, set| size(args, 1, Some((By::Rank, true)), set))),
        examples: "flat: zset 0 9; linear: zset 0 -1",
        since: Rules::FIRST, version: "1.2.0", group: "sorted-set", acl: &[SortedSets, Slow], tags: &[], docs: AS_REDIS,
    }
    "zrangebyscore" "Returns members within a range of scores." {
        run: Called(|view, a| range(view, a, Some((By::Score, false)))), arity: -4, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Visits(Part(|args, set| size(args, 1, Some((By::Score, false)), set))),
        examples: "flat: zset 1 10; linear: zset -inf +inf",
        since: Rules::FIRST, version: "1.0.5", group: "sorted-set", acl: &[SortedSets, Slow], tags: &[], docs: AS_REDIS,
    }
    "zrevrangebyscore" "Returns members within a range of scores, from the highest on." {
        run: Called(|view, a| range(view, a, Some((By::Score, true)))), arity: -4, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Visits(Part(|args, set| size(args, 1, Some((By::Score, true)), set))),
        examples: "flat: zset N/2 0 LIMIT 0 10; linear: zset +inf -inf",
        since: Rules::FIRST, version: "2.2.0", group: "sorted-set", acl: &[SortedSets, Slow], tags: &[], docs: AS_REDIS,
    }
    "zrangebylex" "Returns members within a range of names." {
        run: Called(|view, a| range(view, a, Some((By::Name, false)))), arity: -4, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Visits(Part(|args, set| size(args, 1, Some((By::Name, false)), set))),
        examples: "flat: lex [mN/2 + LIMIT 0 10; linear: lex - +",
        since: Rules::FIRST, version: "2.8.9", group: "sorted-set", acl: &[SortedSets, Slow], tags: &[], docs: AS_REDIS,
    }
    "zrevrangebylex" "Returns members within a range of names, from the last on." {
        run: Called(|view, a| range(view, a, Some((By::Name, true)))), arity: -4, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Visits(Part(|args, set| size(args, 1, Some((By::Name, true)), set))),
        examples: "flat: lex [mN/2 - LIMIT 0 10; linear: lex + -",
        since: Rules::FIRST, version: "2.8.9", group: "sorted-set", acl: &[SortedSets, Slow], tags: &[], docs: AS_REDIS,
    }
    "zcount" "Returns the number of members within a range of scores." {
        run: Called(|view, a| count(view, a, By::Score)), arity: 4, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: Short, work: Arguments,
        examples: "flat: zset 2 N/2",
        since: Rules::FIRST, version: "2.0.0", group: "sorted-set", acl: &[SortedSets, Fast], tags: &[], docs: AS_REDIS,
    }
    "zlexcount" "Returns the number of members within a range of names." {
        run: Called(|view, a| count(view, a, By::Name)), arity: 4, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Arguments,
        examples: "flat: lex [m2 [mN/2; flat: zset [m2 [mN/2",
        since: Rules::FIRST, version: "2.8.9", group: "sorted-set", acl: &[SortedSets, Fast], tags: &[], docs: AS_REDIS,
    }
    "zremrangebyrank" "Removes members within a range of ranks." {
        run: Called(|view, a| remove(view, a, By::Rank)), arity: 4, keys: At(&[key_at(1, "RW delete")]), across: OneKey,
        access: Writes(Shrinks, Each(Events::ZSET, "zremrangebyrank"), Verbatim), misses: NoKey, reply: Short,
        work: Handles(Part(|args, set| size(args, 1, Some((By::Rank, false)), set))),
        examples: "flat: zset 0 0; linear: zset 1 N/2",
        since: Rules::FIRST, version: "2.0.0", group: "sorted-set", acl: &[SortedSets, Slow], tags: &[], docs: AS_REDIS,
    }
    "zremrangebyscore" "Removes members within a range of scores." {
        run: Called(|view, a| remove(view, a, By::Score)), arity: 4, keys: At(&[key_at(1, "RW delete")]), across: OneKey,
        access: Writes(Shrinks, Each(Events::ZSET, "zremrangebyscore"), Verbatim), misses: NoKey, reply: Short,
        work: Handles(Part(|args, set| size(args, 1, Some((By::Score, false)), set))),
        examples: "flat: zset # #; linear: zset 2 N/2",
        since: Rules::FIRST, version: "1.2.0", group: "sorted-set", acl: &[SortedSets, Slow], tags: &[], docs: AS_REDIS,
    }
    "zremrangebylex" "Removes members within a range of names." {
        run: Called(|view, a| remove(view, a, By::Name)), arity: 4, keys: At(&[key_at(1, "RW delete")]), across: OneKey,
        access: Writes(Shrinks, Each(Events::ZSET, "zremrangebylex"), Verbatim), misses: NoKey, reply: Short,
        work: Handles(Part(|args, set| size(args, 1, Some((By::Name, false)), set))),
        examples: "flat: lex [m# [m#; linear: lex [m2 [mN/2",
        since: Rules::FIRST, version: "2.8.9", group: "sorted-set", acl: &[SortedSets, Slow], tags: &[], docs: AS_REDIS,
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum By {
    Rank,
    Score,
    Name,
}

/// A range of a sorted set, the lower end first.
#[derive(Debug, Clone)]
enum Span {
    /// First and last rank, as in `LRANGE`.
    Ranks(i64, i64),
    Scores(Bound<Score>, Bound<Score>),
    Names(Limit, Limit),
}

/// An end of a range of names.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Limit {
    Lowest,
    Included(Bytes),
    Excluded(Bytes),
    Highest,
}

fn score_limit(text: &[u8]) -> Result<Bound<Score>, Reply> {
    let (digits, open) = match text.strip_prefix(b"(") {
        Some(digits) => (digits, true),
        None => (text, false),
    };
    // Like C's `strtod`: leading spaces are allowed, an empty string is zero, and a number that is too large is infinite.
    let number = match digits {
        [] => Some(0.0),
        digits => parse_f64(digits.trim_ascii_start()),
    };
    let number = number.and_then(|number| Score::new(number).ok());
    let number = number.ok_or_else(|| Reply::err("ERR min or max is not a float"))?;
    Ok(if open {
        Bound::Excluded(number)
    } else {
        Bound::Included(number)
    })
}

fn name_limit(text: &Bytes) -> Result<Limit, Reply> {
    match text.split_first() {
        Some((b'-', [])) => Ok(Limit::Lowest),
        Some((b'+', [])) => Ok(Limit::Highest),
        Some((b'[', _)) => Ok(Limit::Included(text.slice(1..))),
        Some((b'(', _)) => Ok(Limit::Excluded(text.slice(1..))),
        _ => Err(Reply::err("ERR min or max not valid string range item")),
    }
}

impl Span {
    fn parse(by: By, low: &Bytes, high: &Bytes) -> Result<Span, Reply> {
        let rank = |text: &Bytes| parse_i64(text).ok_or_else(Reply::not_an_integer);
        Ok(match by {
            By::Rank => Span::Ranks(rank(low)?, rank(high)?),
            By::Score => Span::Scores(score_limit(low)?, score_limit(high)?),
            By::Name => Span::Names(name_limit(low)?, name_limit(high)?),
        })
    }

    /// The ranks of the members in this range.
    fn ranks(&self, value: ValueRef<'_>, reverse: bool, rules: Rules) -> Range<usize> {
        let (start, end) = match self {
            Span::Ranks(start, stop) => {
                let len = value.len();
                let span = list::span(len, *start, *stop);
                return if reverse {
                    len - span.end..len - span.start
                } else {
                    span
                };
            }
            Span::Scores(low, high) => (
                zset::partition_point(value, |score, _| match low {
                    Bound::Included(low) => score < *low,
                    Bound::Excluded(low) => score <= *low,
                    Bound::Unbounded => false,
                }),
                zset::partition_point(value, |score, _| match high {
                    Bound::Included(high) => score <= *high,
                    Bound::Excluded(high) => score < *high,
                    Bound::Unbounded => true,
                }),
            ),
            Span::Names(low, high) => (
                zset::names_before(value, rules, |name| match low {
                    Limit::Lowest => false,
                    Limit::Included(low) => *name < **low,
                    Limit::Excluded(low) => *name <= **low,
                    Limit::Highest => true,
                }),
                zset::names_before(value, rules, |name| match high {
                    Limit::Lowest => false,
                    Limit::Included(high) => *name <= **high,
                    Limit::Excluded(high) => *name < **high,
                    Limit::Highest => true,
                }),
            ),
        };
        if start >= end { 0..0 } else { start..end }
    }
}

/// The arguments of `ZRANGE` and its variants.
#[derive(Debug)]
struct Wanted {
    span: Span,
    reverse: bool,
    /// How many members to skip (negative: the result is empty), and how many to reply then (negative: all).
    limit: Option<(i64, i64)>,
    scores: bool,
}

impl Wanted {
    /// Reads `start stop` and the options after it. The names of the older commands determine the kind of range and
    /// the order, which `older` has.
    fn parse(a: &mut Args<'_>, older: Option<(By, bool)>, storing: bool) -> Result<Wanted, Reply> {
        let (low, high) = (a.next()?, a.next()?);
        let (mut by, mut reverse) = older.unwrap_or((By::Rank, false));
        let (mut limit, mut scores) = (None, false);
        while let Some(word) = a.word() {
            match word.as_str() {
                "WITHSCORES" if !storing => scores = true,
                "LIMIT" if a.remaining() >= 2 => {
                    let number = |text: &Bytes| parse_i64(text).ok_or_else(Reply::not_an_integer);
                    limit = Some((number(a.value()?)?, number(a.value()?)?));
                }
                "REV" if older.is_none() && !reverse => reverse = true,
                "BYSCORE" if older.is_none() && by == By::Rank => by = By::Score,
                "BYLEX" if older.is_none() && by == By::Rank => by = By::Name,
                _ => return Err(Reply::syntax()),
            }
        }
        if by == By::Rank && limit.is_some_and(|(_, take)| take == -1) {
            // All members: the same as without `LIMIT`, which is why Redis accepts it here.
            limit = None;
        }
        if limit.is_some() && by == By::Rank {
            return Err(Reply::err(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if scores && by == By::Name {
            return Err(Reply::err(
                "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
            ));
        }
        let (low, high) = if reverse && by != By::Rank {
            (high, low)
        } else {
            (low, high)
        };
        Ok(Wanted {
            span: Span::parse(by, low, high)?,
            reverse,
            limit,
            scores,
        })
    }

    /// The ranks of the members to reply, from the lowest on.
    fn ranks(&self, value: ValueRef<'_>, rules: Rules) -> Range<usize> {
        let ranks = self.span.ranks(value, self.reverse, rules);
        let Some((skip, take)) = self.limit else {
            return ranks;
        };
        let Ok(skip) = usize::try_from(skip) else {
            return 0..0;
        };
        let take = usize::try_from(take).unwrap_or(usize::MAX);
        if self.reverse {
            let end = ranks.end - skip.min(ranks.len());
            end.saturating_sub(take).max(ranks.start)..end
        } else {
            let start = ranks.start + skip.min(ranks.len());
            start..start.saturating_add(take).min(ranks.end)
        }
    }

    fn reply(&self, value: Option<ValueRef<'_>>, rules: Rules) -> Done {
        match value.map(|value| zset::range(value, self.ranks(value, rules))) {
            None => listed(rules, std::iter::empty(), self.scores),
            Some(range) if self.reverse => listed(rules, range.rev(), self.scores),
            Some(range) => listed(rules, range, self.scores),
        }
    }
}

/// Replies with members, and perhaps with their scores.
pub(super) fn listed<'a>(rules: Rules, all: impl Iterator<Item = (Item<'a>, Score)>, scores: bool) -> Done {
    if scores {
        return bounded::pairs(rules, all.map(pair)).map(Reply::Pairs);
    }
    bounded::replies(rules, all.map(|(name, _)| Reply::Bulk(name.to_bytes()))).map(Reply::Array)
}

fn range(view: View<'_, '_>, a: &mut Args<'_>, older: Option<(By, bool)>) -> Done {
    let key = a.key()?;
    let wanted = Wanted::parse(a, older, false)?;
    wanted.reply(read(view, &key)?, view.rules())
}

fn zrangestore(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (to, from) = (a.key()?, a.key()?);
    let wanted = Wanted::parse(a, None, true)?;
    let result = match read(view, &from)? {
        None => Value::empty(Kind::Zset),
        Some(value) => {
            let ranks = wanted.ranks(value, view.rules());
            let lengths = zset::range(value, ranks.clone()).map(|(item, _)| item.len());
            view.claim(&to, size_of_new(Kind::Zset, lengths))?;
            zset::of(zset::range(value, ranks))
        }
    };
    Ok(replace(view, &to, result))
}

fn count(view: View<'_, '_>, a: &mut Args<'_>, by: By) -> Done {
    let key = a.key()?;
    let span = Span::parse(by, a.next()?, a.next()?)?;
    let value = read(view, &key)?;
    Ok(Reply::count(
        value.map_or(0, |value| span.ranks(value, false, view.rules()).len()),
    ))
}

fn remove(view: View<'_, '_>, a: &mut Args<'_>, by: By) -> Done {
    let key = a.key()?;
    let span = Span::parse(by, a.next()?, a.next()?)?;
    let rules = view.rules();
    let removed = view.edit(&key, Kind::Zset, |value| {
        let ranks = span.ranks(value.view(), false, rules);
        let count = ranks.len();
        zset::remove_range(value, ranks);
        (count, count > 0)
    })?;
    Ok(Reply::count(removed.unwrap_or(0)))
}

/// The number of members in the range that follows so many `keys`.
fn size(args: &[Bytes], keys: usize, older: Option<(By, bool)>, value: ValueRef<'_>) -> usize {
    if value.kind() != Some(Kind::Zset) || value.large().is_none() {
        return 0;
    }
    let wanted = Wanted::parse(
        &mut Args::new("", args.get(keys..).unwrap_or_default()),
        older,
        false,
    );
    wanted.map_or(0, |wanted| wanted.ranks(value, Rules::NEWEST).len())
}
