//! The set commands: `SADD`, `SPOP`, `SINTERSTORE` and so on.

use bytes::Bytes;

use super::algebra::{Algebra, Combination, Member};
use super::args::Args;
use super::bounded::{self, Out};
use super::lists::{counted_keys, not_negative, positive};
use super::random::{Draw, Numbers};
use super::scan::members::{Scanned, scan};
use super::{Done, View};
use crate::overlay::Overlay;
use crate::overlay::room::size_of_new;
use crate::values::{Blob, Item, Kind, Value, ValueRef, set};
use quorate_base::Reply;

commands! {
    "sadd" "Adds members to a set." {
        run: Called(sadd), arity: -3, keys: At(&[key_at(1, "RW insert")]), across: OneKey,
        access: Writes(Grows, Each(Events::SET, "sadd"), Verbatim), misses: NoKey, reply: Short, work: Arguments,
        examples: "flat: set x#; linear: set (x#); linear: new (m#)",
        since: Rules::FIRST, version: "1.0.0", group: "set", acl: &[Sets, Fast], tags: &[], docs: AS_REDIS,
    }
    "srem" "Removes members from a set." {
        run: Called(srem), arity: -3, keys: At(&[key_at(1, "RW delete")]), across: OneKey,
        access: Writes(Shrinks, Each(Events::SET, "srem"), Verbatim), misses: NoKey, reply: Short, work: Arguments,
        examples: "flat: set m#; linear: set (m#)",
        since: Rules::FIRST, version: "1.0.0", group: "set", acl: &[Sets, Fast], tags: &[], docs: AS_REDIS,
    }
    "smove" "Moves a member from one set to another." {
        run: Called(smove), arity: 4, keys: At(&[key_at(1, "RW access delete"), key_at(2, "RW insert")]),
        across: Elements(transfer::member),
        access: Writes(Shrinks, OfTransfer, Rewritten(again::transfer)), misses: NoKey, reply: Short, work: Arguments,
        examples: "flat: set set2 m#",
        since: Rules::FIRST, version: "1.0.0", group: "set", acl: &[Sets, Fast], tags: &[], docs: AS_REDIS,
    }
    "sismember" "Determines whether a member belongs to a set." {
        run: Called(sismember), arity: 3, keys: At(&[key_at(1, "RO")]), across: OneKey,
        access: Reads, misses: EachKey, reply: Short, work: Arguments,
        examples: "flat: set m#",
        since: Rules::FIRST, version: "1.0.0", group: "set", acl: &[Sets, Fast], tags: &[], docs: AS_REDIS,
    }
    "smismember" "Determines whether members belong to a set." {
        run: Called(smismember), arity: -3, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Arguments,
        examples: "flat: set m#; linear: set (m#)",
        since: Rules::FIRST, version: "6.2.0", group: "set", acl: &[Sets, Fast], tags: &[], docs: AS_REDIS,
    }
    "scard" "Returns the number of members of a set." {
        run: Called(scard), arity: 2, keys: At(&[key_at(1, "RO")]), across: OneKey,
        access: Reads, misses: EachKey, reply: Short, work: Arguments,
        examples: "flat: set",
        since: Rules::FIRST, version: "1.0.0", group: "set", acl: &[Sets, Fast], tags: &[], docs: AS_REDIS,
    }
    "smembers" "Returns all members of a set." {
        run: Called(smembers), arity: 2, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Visits(Whole),
        examples: "linear: set",
        since: Rules::FIRST, version: "1.0.0", group: "set", acl: &[Sets, Slow], tags: &[Tip("nondeterministic_output_order")],
        docs: AS_REDIS,
    }
    "spop" "Returns and removes random members of a set." {
        run: Called(spop), arity: -2, keys: At(&[key_at(1, "RW access delete")]), across: OneKey,
        access: Writes(Shrinks, Each(Events::SET, "spop"), Rewritten(again::spop)), misses: NoKey, reply: OneOrCount, work: Handles(Count),
        examples: "flat: set 5; linear: set N/2",
        since: Rules::FIRST, version: "1.0.0", group: "set", acl: &[Sets, Fast], tags: &[Tip("nondeterministic_output")], docs: AS_REDIS,
    }
    "srandmember" "Returns random members of a set." {
        run: Called(srandmember), arity: -2, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Handles(Count),
        examples: "flat: set 20; linear: set N/4; linear: set -N",
        since: Rules::FIRST, version: "1.0.0", group: "set", acl: &[Sets, Slow], tags: &[Tip("nondeterministic_output")], docs: AS_REDIS,
    }
    "sinter" "Returns the intersection of sets." {
        run: Called(|view, a| reply(view, a, Algebra::Inter)),
        arity: -2, keys: At(&[keys_from(1, -1, 1, "RO access")]), across: WholeValues,
        access: Reads, misses: EachKey, reply: AnySize, work: Computed(|it, all| intersecting(it, all, 0)),
        examples: "flat: set few; linear: set set2; linear: (set:#)",
        since: Rules::FIRST, version: "1.0.0", group: "set", acl: &[Sets, Slow], tags: &[Tip("nondeterministic_output_order")],
        docs: AS_REDIS,
    }
    "sintercard" "Returns the number of members of the intersection of sets." {
        run: Called(|view, a| cardinality(view, a, Algebra::Inter)),
        arity: -3, keys: At(&[numkeys_at(1, 1, "RO access")]), across: WholeValues,
        access: Reads, misses: EachKey, reply: AnySize, work: Computed(|it, all| intersecting(it, all, 0)),
        examples: "flat: 2 set set2 LIMIT 10; linear: 2 set set2; linear: N (set:#)",
        since: Rules::FIRST, version: "7.0.0", group: "set", acl: &[Sets, Slow], tags: &[], docs: AS_REDIS,
    }
    "sunion" "Returns the union of sets." {
        run: Called(|view, a| reply(view, a, Algebra::Union)),
        arity: -2, keys: At(&[keys_from(1, -1, 1, "RO access")]), across: WholeValues,
        access: Reads, misses: EachKey, reply: AnySize, work: Handles(Whole),
        examples: "linear: set set2; linear: (set:#)",
        since: Rules::FIRST, version: "1.0.0", group: "set", acl: &[Sets, Slow], tags: &[Tip("nondeterministic_output_order")],
        docs: AS_REDIS,
    }
    "sdiff" "Returns the difference of sets." {
        run: Called(|view, a| reply(view, a, Algebra::Diff)), arity: -2, keys: At(&[keys_from(1, -1, 1, "RO access")]), across: WholeValues,
        access: Reads, misses: EachKey, reply: AnySize, work: Computed(|it, all| subtracting(it, all, 0)),
        examples: "flat: few set; linear: set set2; linear: set (set:#)",
        since: Rules::FIRST, version: "1.0.0", group: "set", acl: &[Sets, Slow], tags: &[Tip("nondeterministic_output_order")],
        docs: AS_REDIS,
    }
    "sinterstore" "Stores the intersection of sets in a key." {
        run: Called(|view, a| store(view, a, Algebra::Inter)),
        arity: -3, keys: At(&[key_at(1, "RW update"), keys_from(2, -1, 1, "RO access")]), across: WholeValues,
        access: Writes(Amplifies, Stored(Events::SET, "sinterstore"), Verbatim), misses: Sources, reply: AnySize,
        work: Computed(|it, all| intersecting(it, all, 1)),
        examples: "flat: new set few; linear: new set set2; linear: new (set:#)",
        since: Rules::FIRST, version: "1.0.0", group: "set", acl: &[Sets, Slow], tags: &[], docs: AS_REDIS,
    }
    "sunionstore" "Stores the union of sets in a key." {
        run: Called(|view, a| store(view, a, Algebra::Union)),
        arity: -3, keys: At(&[key_at(1, "OW update"), keys_from(2, -1, 1, "RO access")]), across: WholeValues,
        access: Writes(Amplifies, Stored(Events::SET, "sunionstore"), Verbatim), misses: Sources, reply: AnySize, work: Handles(Whole),
        examples: "linear: new set set2; linear: new (set:#)",
        since: Rules::FIRST, version: "1.0.0", group: "set", acl: &[Sets, Slow], tags: &[], docs: AS_REDIS,
    }
    "sdiffstore" "Stores the difference of sets in a key." {
        run: Called(|view, a| store(view, a, Algebra::Diff)),
        arity: -3, keys: At(&[key_at(1, "OW update"), keys_from(2, -1, 1, "RO access")]), across: WholeValues,
        access: Writes(Amplifies, Stored(Events::SET, "sdiffstore"), Verbatim), misses: Sources, reply: AnySize,
        work: Computed(|it, all| subtracting(it, all, 1)),
        examples: "flat: new few set; linear: new set set2; linear: new set2 (set:#)",
        since: Rules::FIRST, version: "1.0.0", group: "set", acl: &[Sets, Slow], tags: &[], docs: AS_REDIS,
    }
    "sdiffcard" "Returns the number of members of the difference of sets." {
        run: Called(|view, a| cardinality(view, a, Algebra::Diff)),
        arity: -3, keys: At(&[numkeys_at(1, 1, "RO access")]), across: WholeValues,
        access: Reads, misses: EachKey, reply: AnySize, work: Computed(|it, all| subtracting(it, all, 0)),
        examples: "linear: 2 set set2; linear: N+1 set (set:#)",
        since: Rules::FIRST, version: "8.10.0", group: "set", acl: &[Sets, Slow], tags: &[], docs: AS_REDIS,
    }
    "sunioncard" "Returns the number of members of the union of sets." {
        run: Called(|view, a| cardinality(view, a, Algebra::Union)),
        arity: -3, keys: At(&[numkeys_at(1, 1, "RO access")]), across: WholeValues,
        access: Reads, misses: EachKey, reply: AnySize, work: Handles(Whole),
        examples: "linear: 2 set set2; linear: N (set:#)",
        since: Rules::FIRST, version: "8.10.0", group: "set", acl: &[Sets, Slow], tags: &[], docs: AS_REDIS,
    }
    "sscan" "Iterates over members of a set." {
        run: Paged(sscan), arity: -3, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Visits(CountOption),
        examples: "flat: set 0; linear: set 0 COUNT N",
        since: Rules::FIRST, version: "2.8.0", group: "set", acl: &[Sets, Slow], tags: &[Tip("nondeterministic_output")], docs: AS_REDIS,
    }
}

fn read<'a>(view: &'a Overlay<'_>, key: &Bytes) -> Result<Option<ValueRef<'a>>, Reply> {
    view.collection(key, Kind::Set)
}

fn bulk(item: Item<'_>) -> Reply {
    Reply::Bulk(item.to_bytes())
}

fn sadd(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (key, members) = (a.key()?, a.all());
    let added = view.edit_or_new(&key, Kind::Set, |value| {
        let added = set::insert_all(value, members.iter().map(|member| Item::Slice(member)));
        (added, added > 0)
    })?;
    Ok(Reply::count(added))
}

fn srem(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (key, members) = (a.key()?, a.all());
    let removed = view.edit(&key, Kind::Set, |value| {
        let removed = set::remove_all(value, members);
        (removed, removed > 0)
    })?;
    Ok(Reply::count(removed.unwrap_or(0)))
}

fn smove(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (from, to, member) = (a.key()?, a.key()?, a.key()?);
    let Some(source) = read(view, &from)? else {
        return Ok(Reply::Int(0));
    };
    let there = set::contains(source, &member);
    read(view, &to)?;
    if from == to || !there {
        return Ok(Reply::Int(i64::from(there)));
    }
    view.edit(&from, Kind::Set, |value| (set::remove(value, &member), true))?;
    view.edit_or_new(&to, Kind::Set, |value| {
        let added = set::insert(value, &member);
        ((), added)
    })?;
    Ok(Reply::Int(1))
}

fn sismember(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (key, member) = (a.key()?, a.key()?);
    let there = read(view, &key)?.is_some_and(|value| set::contains(value, &member));
    Ok(Reply::Int(i64::from(there)))
}

fn smismember(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let key = a.key()?;
    let value = read(view, &key)?;
    let one = |member: &Bytes| Reply::Int(i64::from(value.is_some_and(|value| set::contains(value, member))));
    Ok(Reply::Array(a.all().iter().map(one).collect()))
}

fn scard(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    Ok(Reply::count(read(view, &a.key()?)?.map_or(0, ValueRef::len)))
}

fn smembers(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let all = read(view, &a.key()?)?.into_iter().flat_map(set::iter);
    bounded::replies(view.rules(), all.map(bulk)).map(Reply::Set)
}

/// Removes up to `count` random members and returns them.
fn take(value: &mut Value, count: usize, numbers: &mut Numbers) -> Vec<Bytes> {
    let mut taken = Vec::new();
    if set::large(value.view()).is_none() {
        let mut left: Vec<Item<'_>> = set::iter(value.view()).collect();
        for _ in 0..count.min(left.len()) {
            let at = numbers.below(left.len());
            taken.push(left.remove(at).to_bytes());
        }
        set::remove_all(value, &taken);
        return taken;
    }
    for _ in 0..count.min(value.len()) {
        let drawn = set::large(value.view()).and_then(|members| numbers.member(members));
        let Some((name, ())) = drawn else { break };
        let member = name.to_bytes();
        set::remove(value, &member);
        taken.push(member);
    }
    taken
}

fn spop(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let key = a.key()?;
    let alone = a.remaining() == 0;
    if a.remaining() > 1 {
        return Err(Reply::syntax());
    }
    let count = if alone { 1 } else { positive(a.next()?)? };
    let mut numbers = Numbers::of(view);
    let taken = view.edit(&key, Kind::Set, |value| {
        (take(value, count, &mut numbers), count > 0)
    })?;
    let mut taken = taken.unwrap_or_default().into_iter().map(Reply::Bulk);
    Ok(if alone {
        taken.next().unwrap_or(Reply::Nil)
    } else {
        Reply::Set(taken.collect())
    })
}

fn srandmember(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let key = a.key()?;
    if a.remaining() > 1 {
        return Err(Reply::syntax());
    }
    let draw = Draw::parse(a, "")?;
    let mut numbers = Numbers::of(view);
    let Some(value) = read(view, &key)? else {
        return Ok(draw.nothing());
    };
    let all = || set::iter(value).map(|item| (bulk(item), Reply::Nil));
    let one = |name: &Blob, (): &()| (Reply::Bulk(name.to_bytes()), Reply::Nil);
    draw.of(all, set::large(value), one, &mut numbers)
}

fn combined<'a>(
    view: &'a Overlay<'_>,
    keys: &[Bytes],
    algebra: Algebra,
    out: Out,
    most: usize,
) -> Result<Vec<Member<'a>>, Reply> {
    let mut sets: Vec<Option<ValueRef<'_>>> =
        keys.iter().map(|key| read(view, key)).collect::<Result<_, _>>()?;
    if algebra == Algebra::Inter {
        sets.sort_by_cached_key(|set| set.map_or(0, ValueRef::len));
    }
    let combination = Combination {
        algebra,
        out,
        most,
        total: &|_, _, score| score,
    };
    combination.of(view, &sets)
}

fn reply(view: View<'_, '_>, a: &mut Args<'_>, algebra: Algebra) -> Done {
    let items = combined(view, a.all(), algebra, Out::Reply, usize::MAX)?;
    Ok(Reply::Set(
        items.into_iter().map(|(item, _)| bulk(item)).collect(),
    ))
}

fn store(view: View<'_, '_>, a: &mut Args<'_>, algebra: Algebra) -> Done {
    let (to, keys) = (a.key()?, a.all());
    let items = combined(view, keys, algebra, Out::Store(Kind::Set), usize::MAX)?;
    view.claim(
        &to,
        size_of_new(Kind::Set, items.iter().map(|(item, _)| item.len())),
    )?;
    let mut result = Value::empty(Kind::Set);
    set::insert_all(&mut result, items.into_iter().map(|(item, _)| item));
    Ok(replace(view, &to, result))
}

/// Stores the result of a command, whatever the key holds, and replies its number of elements. An empty result removes the key.
pub(crate) fn replace(view: View<'_, '_>, to: &Bytes, result: Value) -> Reply {
    let len = result.len();
    if len == 0 {
        view.remove(to);
    } else {
        view.put(to, result, None);
    }
    Reply::count(len)
}

/// Reads the arguments of `SINTERCARD` and its like: the keys, and the limit. `approximates`: `APPROX` is allowed. The count is exact with
/// it, too.
fn cardinality_args(a: &mut Args<'_>, approximates: bool) -> Result<(Vec<Bytes>, usize), Reply> {
    let missing = || Reply::err("ERR Number of keys can't be greater than number of args");
    let keys = counted_keys(a, missing)?;
    let mut most = usize::MAX;
    while let Some(word) = a.word() {
        match word.as_str() {
            "LIMIT" => most = limit(a.value()?)?,
            "APPROX" if approximates => {}
            _ => return Err(Reply::syntax()),
        }
    }
    Ok((keys, most))
}

/// Parses the limit of `SINTERCARD` and `ZINTERCARD`; 0 means that there is none.
pub(crate) fn limit(text: &[u8]) -> Result<usize, Reply> {
    let given = not_negative(text, "LIMIT")?;
    Ok(if given == 0 { usize::MAX } else { given })
}

fn cardinality(view: View<'_, '_>, a: &mut Args<'_>, algebra: Algebra) -> Done {
    let (keys, most) = cardinality_args(a, algebra == Algebra::Union)?;
    Ok(Reply::count(
        combined(view, &keys, algebra, Out::Count, most)?.len(),
    ))
}

fn sscan(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let key = a.key()?;
    let page = |value: ValueRef<'_>, cursor, count| match set::large(value) {
        None => Scanned::all(set::iter(value).map(|item| (item.to_bytes(), None))),
        Some(members) => Scanned::page(members, cursor, count, |()| None),
    };
    scan(a, view.rules(), read(view, &key), page)
}
