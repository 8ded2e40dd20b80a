//! The sorted set commands on members: `ZADD`, `ZPOPMIN`, `ZRANDMEMBER` and so on.
//!
//! Submodules have the other ones: `ranges` those on ranges of ranks, scores or names (`ZRANGE`), `aggregates` those that combine several
//! sorted sets (`ZUNION`).

pub(crate) mod aggregates;
pub(crate) mod ranges;

use bytes::Bytes;

use super::args::{Args, wrong_arity};
use super::float;
use super::lists::{counted, counted_keys, positive};
use super::random::{Draw, Numbers};
use super::scan::members::{Scanned, scan};
use super::{Done, View};
use crate::overlay::Overlay;
use crate::values::zset::{self, Score};
use crate::values::{Blob, Item, Kind, Value, ValueRef};
use quorate_base::Reply;
use quorate_base::database::name_of;

commands! {
    "zadd" "Adds members to a sorted set, or updates their scores." {
        run: Called(zadd), arity: -4, keys: At(&[key_at(1, "RW update")]), across: OneKey,
        access: Writes(Grows, Chosen(Events::ZSET, event_of_zadd), Verbatim), misses: NoKey, reply: Short, work: Arguments,
        examples: "flat: zset N/2 x#; linear: zset (# x#); linear: new (-# m#)",
        since: Rules::FIRST, version: "1.2.0", group: "sorted-set", acl: &[SortedSets, Fast], tags: &[Pushes], docs: AS_REDIS,
    }
    "zincrby" "Increments the score of a member of a sorted set." {
        run: Called(zincrby), arity: 4, keys: At(&[key_at(1, "RW access update")]), across: OneKey,
        access: Writes(Grows, Each(Events::ZSET, "zincr"), Verbatim), misses: NoKey, reply: Short, work: Arguments,
        examples: "flat: zset N/2 m#",
        since: Rules::FIRST, version: "1.2.0", group: "sorted-set", acl: &[SortedSets, Fast], tags: &[Pushes], docs: AS_REDIS,
    }
    "zrem" "Removes members from a sorted set." {
        run: Called(zrem), arity: -3, keys: At(&[key_at(1, "RW delete")]), across: OneKey,
        access: Writes(Shrinks, Each(Events::ZSET, "zrem"), Verbatim), misses: NoKey, reply: Short, work: Arguments,
        examples: "flat: zset m#; linear: zset (m#)",
        since: Rules::FIRST, version: "1.2.0", group: "sorted-set", acl: &[SortedSets, Fast], tags: &[], docs: AS_REDIS,
    }
    "zcard" "Returns the number of members of a sorted set." {
        run: Called(zcard), arity: 2, keys: At(&[key_at(1, "RO")]), across: OneKey,
        access: Reads, misses: EachKey, reply: Short, work: Arguments,
        examples: "flat: zset",
        since: Rules::FIRST, version: "1.2.0", group: "sorted-set", acl: &[SortedSets, Fast], tags: &[], docs: AS_REDIS,
    }
    "zscore" "Returns the score of a member of a sorted set." {
        run: Called(zscore), arity: 3, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: Short, work: Arguments,
        examples: "flat: zset m#",
        since: Rules::FIRST, version: "1.2.0", group: "sorted-set", acl: &[SortedSets, Fast], tags: &[], docs: AS_REDIS,
    }
    "zmscore" "Returns the scores of members of a sorted set." {
        run: Called(zmscore), arity: -3, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Arguments,
        examples: "flat: zset m#; linear: zset (m#)",
        since: Rules::FIRST, version: "6.2.0", group: "sorted-set", acl: &[SortedSets, Fast], tags: &[], docs: AS_REDIS,
    }
    "zrank" "Returns the rank of a member, from the lowest score on." {
        run: Called(|view, a| rank(view, a, false)), arity: -3, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: Short, work: Arguments,
        examples: "flat: zset mN/2",
        since: Rules::FIRST, version: "2.0.0", group: "sorted-set", acl: &[SortedSets, Fast], tags: &[],
        docs: "arguments key,key,#0 member,string withscore,pure-token,=WITHSCORE,+7.2.0,?",
    }
    "zrevrank" "Returns the rank of a member, from the highest score on." {
        run: Called(|view, a| rank(view, a, true)), arity: -3, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: Short, work: Arguments,
        examples: "flat: zset mN/2",
        since: Rules::FIRST, version: "2.0.0", group: "sorted-set", acl: &[SortedSets, Fast], tags: &[],
        docs: "arguments key,key,#0 member,string withscore,pure-token,=WITHSCORE,+7.2.0,?",
    }
    "zpopmin" "Returns and removes the members with the lowest scores." {
        run: Called(|view, a| pop(view, a, false)), arity: -2, keys: At(&[key_at(1, "RW access delete")]), across: OneKey,
        access: Writes(Shrinks, Each(Events::ZSET, "zpopmin"), Verbatim), misses: NoKey, reply: OneOrCount, work: Handles(Count),
        examples: "flat: zset; linear: zset N/2",
        since: Rules::FIRST, version: "5.0.0", group: "sorted-set", acl: &[SortedSets, Fast], tags: &[], docs: AS_REDIS,
    }
    "zpopmax" "Returns and removes the members with the highest scores." {
        run: Called(|view, a| pop(view, a, true)), arity: -2, keys: At(&[key_at(1, "RW access delete")]), across: OneKey,
        access: Writes(Shrinks, Each(Events::ZSET, "zpopmax"), Verbatim), misses: NoKey, reply: OneOrCount, work: Handles(Count),
        examples: "flat: zset; linear: zset N/2",
        since: Rules::FIRST, version: "5.0.0", group: "sorted-set", acl: &[SortedSets, Fast], tags: &[], docs: AS_REDIS,
    }
    "zmpop" "Returns and removes members of the first sorted set that is not empty." {
        run: Called(zmpop), arity: -4, keys: At(&[numkeys_at(1, 1, "RW access delete")]),
        across: Elements(|args| transfer::pop_many(args, transfer::OF_SORTED_SETS)),
        access: Writes(Shrinks, OfTransfer, Rewritten(again::transfer)), misses: NoKey, reply: AnySize, work: Handles(CountOption),
        examples: "flat: 2 none zset MAX; linear: 2 zset zset2 MIN COUNT N/2; linear: N (zset:#) MIN",
        since: Rules::FIRST, version: "7.0.0", group: "sorted-set", acl: &[SortedSets, Slow], tags: &[], docs: AS_REDIS,
    }
    "zrandmember" "Returns random members of a sorted set." {
        run: Called(zrandmember), arity: -2, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Handles(Count),
        examples: "flat: zset 20; linear: zset N/4 WITHSCORES; linear: zset -N",
        since: Rules::FIRST, version: "6.2.0", group: "sorted-set", acl: &[SortedSets, Slow], tags: &[Tip("nondeterministic_output")],
        docs: AS_REDIS,
    }
    "zscan" "Iterates over members and scores of a sorted set." {
        run: Paged(zscan), arity: -3, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Visits(CountOption),
        examples: "flat: zset 0; linear: zset 0 COUNT N",
        since: Rules::FIRST, version: "2.8.0", group: "sorted-set", acl: &[SortedSets, Slow], tags: &[Tip("nondeterministic_output")],
        docs: "arguments key,key,#0 cursor,integer pattern,pattern,=MATCH,? count,integer,=COUNT,? noscores,pure-token,=NOSCORES,+8.0.0,?",
    }
}

pub(crate) fn read<'a>(view: &'a Overlay<'_>, key: &Bytes) -> Result<Option<ValueRef<'a>>, Reply> {
    view.collection(key, Kind::Zset)
}

pub(crate) fn double(score: Score) -> Reply {
    Reply::Double(score.into_inner())
}

pub(crate) fn pair((item, score): (Item<'_>, Score)) -> (Reply, Reply) {
    (Reply::Bulk(item.to_bytes()), double(score))
}

/// The options of `ZADD`: `NX`, `XX`, `GT`, `LT`, `CH`, `INCR`.
#[allow(clippy::struct_excessive_bools)] // One for each option.
#[derive(Debug, Clone, Copy, Default)]
struct Options {
    only_new: bool,
    only_old: bool,
    greater: bool,
    less: bool,
    changed: bool,
    increment: bool,
}

impl Options {
    /// Reads options up to the first argument that is none: the first score, which is returned.
    fn parse<'a>(&mut self, a: &mut Args<'a>) -> Result<&'a Bytes, Reply> {
        loop {
            let word = a.next().map_err(|_| Reply::syntax())?;
            match word.to_ascii_uppercase().as_slice() {
                b"NX" => self.only_new = true,
                b"XX" => self.only_old = true,
                b"GT" => self.greater = true,
                b"LT" => self.less = true,
                b"CH" => self.changed = true,
                b"INCR" => self.increment = true,
                _ => return Ok(word),
            }
        }
    }

    fn check(self, pairs: usize) -> Result<(), Reply> {
        if self.only_new && self.only_old {
            return Err(Reply::err(
                "ERR XX and NX options at the same time are not compatible",
            ));
        }
        if [self.only_new, self.greater, self.less]
            .iter()
            .filter(|set| **set)
            .count()
            > 1
        {
            return Err(Reply::err(
                "ERR GT, LT, and/or NX options at the same time are not compatible",
            ));
        }
        if self.increment && pairs > 1 {
            return Err(Reply::err(
                "ERR INCR option supports a single increment-element pair",
            ));
        }
        Ok(())
    }

    /// The score to set for a member; `None` if the options forbid a change.
    fn new_score(self, old: Option<Score>, given: Score) -> Result<Option<Score>, Reply> {
        let Some(old) = old else {
            return Ok((!self.only_old).then_some(given));
        };
        if self.only_new {
            return Ok(None);
        }
        let new = if self.increment { sum(old, given)? } else { given };
        let refused = (self.greater && new <= old) || (self.less && new >= old);
        Ok((!refused).then_some(new))
    }
}

fn sum(a: Score, b: Score) -> Result<Score, Reply> {
    Score::new(a.into_inner() + b.into_inner())
        .map_err(|_| Reply::err("ERR resulting score is not a number (NaN)"))
}

/// What happened to one member.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Put {
    Skipped,
    Added(Score),
    Changed(Score),
    Same(Score),
}

fn put(value: &mut Value, options: Options, member: &[u8], given: Score) -> Result<Put, Reply> {
    let old = zset::score(value.view(), member);
    let Some(new) = options.new_score(old, given)? else {
        return Ok(Put::Skipped);
    };
    if old == Some(new) {
        return Ok(Put::Same(new));
    }
    zset::insert(value, member, new);
    Ok(if old.is_some() {
        Put::Changed(new)
    } else {
        Put::Added(new)
    })
}

fn add(view: View<'_, '_>, key: &Bytes, options: Options, pairs: &[(Score, Bytes)]) -> Done {
    let put_all = |value: &mut Value| {
        let all: Result<Vec<Put>, Reply> = pairs
            .iter()
            .map(|(score, member)| put(value, options, member, *score))
            .collect();
        let moved = |put: &Put| matches!(put, Put::Added(_) | Put::Changed(_));
        // Only an increment can fail, and it has a single member.
        let changed = all.as_ref().is_ok_and(|all| all.iter().any(moved));
        (all, changed)
    };
    let all = if options.only_old {
        view.edit(key, Kind::Zset, put_all)?
            .unwrap_or_else(|| Ok(vec![Put::Skipped]))?
    } else {
        view.edit_or_new(key, Kind::Zset, put_all)??
    };
    if options.increment {
        return Ok(match all.first() {
            Some(Put::Added(score) | Put::Changed(score) | Put::Same(score)) => double(*score),
            Some(Put::Skipped) | None => Reply::Nil,
        });
    }
    let counts = |put: &&Put| match put {
        Put::Added(_) => true,
        Put::Changed(_) => options.changed,
        _ => false,
    };
    Ok(Reply::count(all.iter().filter(counts).count()))
}

pub(crate) fn zadd(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let key = a.key()?;
    let mut options = Options::default();
    let first = options.parse(a)?;
    if a.remaining().is_multiple_of(2) {
        return Err(Reply::syntax());
    }
    let rest = a.all();
    options.check(rest.len().div_ceil(2))?;
    let words: Vec<&Bytes> = std::iter::once(first).chain(rest).collect();
    let pairs = words
        .chunks_exact(2)
        .map(|pair| Ok((float::score(pair[0])?, pair[1].clone())));
    let pairs = pairs.collect::<Result<Vec<_>, Reply>>()?;
    add(view, &key, options, &pairs)
}

fn zincrby(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (key, by, member) = (a.key()?, a.next()?, a.key()?);
    let options = Options {
        increment: true,
        ..Options::default()
    };
    add(view, &key, options, &[(float::score(by)?, member)])
}

fn zrem(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (key, members) = (a.key()?, a.all());
    let removed = view.edit(&key, Kind::Zset, |value| {
        let removed = members
            .iter()
            .filter(|member| zset::remove(value, member).is_some())
            .count();
        (removed, removed > 0)
    })?;
    Ok(Reply::count(removed.unwrap_or(0)))
}

fn zcard(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    Ok(Reply::count(read(view, &a.key()?)?.map_or(0, ValueRef::len)))
}

fn score_of(value: Option<ValueRef<'_>>, member: &Bytes) -> Reply {
    let score = value.and_then(|value| zset::score(value, member));
    score.map_or(Reply::Nil, double)
}

fn zscore(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (key, member) = (a.key()?, a.key()?);
    Ok(score_of(read(view, &key)?, &member))
}

fn zmscore(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let key = a.key()?;
    let value = read(view, &key)?;
    Ok(Reply::Array(
        a.all().iter().map(|member| score_of(value, member)).collect(),
    ))
}

/// `ZRANK key member [WITHSCORE]` and `ZREVRANK`.
fn rank(view: View<'_, '_>, a: &mut Args<'_>, from_top: bool) -> Done {
    let (key, member) = (a.key()?, a.key()?);
    if a.remaining() > 1 {
        return Err(wrong_arity(a.name()));
    }
    let with_score = match a.word().as_deref() {
        None => false,
        Some("WITHSCORE") => true,
        Some(_) => return Err(Reply::syntax()),
    };
    let value = read(view, &key)?;
    let found = value.and_then(|value| Some((value.len(), zset::rank(value, &member)?)));
    let Some((len, (rank, score))) = found else {
        return Ok(if with_score { Reply::NilArray } else { Reply::Nil });
    };
    let rank = Reply::count(if from_top { len - 1 - rank } else { rank });
    Ok(if with_score {
        Reply::Array(vec![rank, double(score)])
    } else {
        rank
    })
}

/// Removes up to `count` members from one end, and returns them with their scores.
pub(crate) fn take(
    view: View<'_, '_>,
    key: &Bytes,
    from_top: bool,
    count: usize,
) -> Result<Option<Vec<(Reply, Reply)>>, Reply> {
    view.edit(key, Kind::Zset, |value| {
        let len = value.len();
        let count = count.min(len);
        let ranks = if from_top { len - count..len } else { 0..count };
        let mut pairs: Vec<(Reply, Reply)> = zset::range(value.view(), ranks.clone()).map(pair).collect();
        if from_top {
            pairs.reverse();
        }
        zset::remove_range(value, ranks);
        (pairs, count > 0)
    })
}

fn pop(view: View<'_, '_>, a: &mut Args<'_>, from_top: bool) -> Done {
    let key = a.key()?;
    let alone = a.remaining() == 0;
    if a.remaining() > 1 {
        return Err(Reply::syntax());
    }
    let count = if alone { 1 } else { positive(a.next()?)? };
    let taken = take(view, &key, from_top, count)?.unwrap_or_default();
    Ok(if alone {
        Reply::Array(
            taken
                .into_iter()
                .flat_map(|(member, score)| [member, score])
                .collect(),
        )
    } else {
        Reply::Pairs(taken)
    })
}

/// The keys to pop from, whether to pop the highest scores, and the number of members.
type Pop = (Vec<Bytes>, bool, usize);

/// Reads `numkeys key [key …] MIN|MAX [COUNT count]`.
pub(crate) fn popping(a: &mut Args<'_>) -> Result<Pop, Reply> {
    let keys = counted_keys(a, Reply::syntax)?;
    let from_top = match a.word().as_deref() {
        Some("MIN") => false,
        Some("MAX") => true,
        _ => return Err(Reply::syntax()),
    };
    Ok((keys, from_top, counted(a)?))
}

fn zmpop(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let wanted = popping(a)?;
    pop_first(view, wanted)
}

/// Pops from the first sorted set that has members.
pub(crate) fn pop_first(view: View<'_, '_>, (keys, from_top, count): Pop) -> Done {
    for key in keys {
        if let Some(taken) = take(view, &key, from_top, count)? {
            let pairs = taken
                .into_iter()
                .map(|(member, score)| Reply::Array(vec![member, score]));
            return Ok(Reply::Array(vec![
                Reply::Bulk(name_of(&key)),
                Reply::Array(pairs.collect()),
            ]));
        }
    }
    Ok(Reply::NilArray)
}

fn zrandmember(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let key = a.key()?;
    let draw = Draw::parse(a, "WITHSCORES")?;
    let mut numbers = Numbers::of(view);
    let Some(value) = read(view, &key)? else {
        return Ok(draw.nothing());
    };
    let all = || zset::iter(value).map(pair);
    let one = |name: &Blob, score: &Score| pair((Item::Blob(name), *score));
    draw.of(all, zset::large(value), one, &mut numbers)
}

fn zscan(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let key = a.key()?;
    // Scans reply scores as text even in RESP3.
    let text = |score: Score| Some(Reply::bulk(quorate_base::float::general(score.into_inner())));
    let page = |value: ValueRef<'_>, cursor, count| match zset::large(value) {
        None => Scanned::all(zset::iter(value).map(|(item, score)| (item.to_bytes(), text(score)))),
        Some(members) => Scanned::page(members, cursor, count, |score| text(*score)),
    };
    scan(a, view.rules(), read(view, &key), page)
}

fn event_of_zadd(args: &[Bytes]) -> &'static str {
    let mut options = args
        .iter()
        .skip(1)
        .take_while(|arg| arg.iter().all(u8::is_ascii_alphabetic));
    if options.any(|arg| arg.eq_ignore_ascii_case(b"incr")) {
        "zincr"
    } else {
        "zadd"
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::parsed;
    use crate::keyspace::Keyspace;

    #[test]
    fn a_rank_may_come_with_the_score() {
        let keyspace = Keyspace::default();
        let mut view = Overlay::new(&keyspace, 1000, 1);
        let mut run = |line: &str| parsed(line).run(&mut view);
        run("ZADD z 1 a 2.5 b");
        let both = |rank, score| Reply::Array(vec![Reply::Int(rank), Reply::Double(score)]);
        assert_eq!(run("ZRANK z b WITHSCORE"), both(1, 2.5));
        assert_eq!(run("ZREVRANK z b withscore"), both(0, 2.5));
        assert_eq!(run("ZRANK z c WITHSCORE"), Reply::NilArray);
        assert_eq!(run("ZRANK none c"), Reply::Nil);
        assert_eq!(run("ZRANK z b SCORE"), Reply::syntax());
    }
}
