//! The list commands: `LPUSH`, `LRANGE`, `LMOVE` and so on.

use bytes::Bytes;

use super::args::{Args, parse_i64};
use super::work::{items_for, magnitude, option, visits_for};
use super::{Command, Done, View, bounded};
use crate::Rules;
use crate::keyspace::Keyspace;
use crate::overlay::Overlay;
pub(crate) use crate::values::list::End;
use crate::values::{Item, Kind, Value, ValueRef, list};
use quorate_base::Reply;
use quorate_base::database::name_of;

commands! {
    "lpush" "Prepends elements to a list." {
        run: Called(|view, a| push(view, a, End::Left, false)), arity: -3, keys: At(&[key_at(1, "RW insert")]), across: OneKey,
        access: Writes(Grows, Each(Events::LIST, "lpush"), Verbatim), misses: NoKey, reply: Short, work: Arguments,
        examples: "flat: list x; linear: list (m#)",
        since: Rules::FIRST, version: "1.0.0", group: "list", acl: &[Lists, Fast], tags: &[Pushes, TakesNothing], docs: AS_REDIS,
    }
    "rpush" "Appends elements to a list." {
        run: Called(|view, a| push(view, a, End::Right, false)), arity: -3, keys: At(&[key_at(1, "RW insert")]), across: OneKey,
        access: Writes(Grows, Each(Events::LIST, "rpush"), Verbatim), misses: NoKey, reply: Short, work: Arguments,
        examples: "flat: list x; linear: list (m#)",
        since: Rules::FIRST, version: "1.0.0", group: "list", acl: &[Lists, Fast], tags: &[Pushes, TakesNothing], docs: AS_REDIS,
    }
    "lpushx" "Prepends elements to a list only when it exists." {
        run: Called(|view, a| push(view, a, End::Left, true)), arity: -3, keys: At(&[key_at(1, "RW insert")]), across: OneKey,
        access: Writes(Grows, Each(Events::LIST, "lpush"), Verbatim), misses: NoKey, reply: Short, work: Arguments,
        examples: "flat: list x; linear: list (m#)",
        since: Rules::FIRST, version: "2.2.0", group: "list", acl: &[Lists, Fast], tags: &[], docs: AS_REDIS,
    }
    "rpushx" "Appends elements to a list only when it exists." {
        run: Called(|view, a| push(view, a, End::Right, true)), arity: -3, keys: At(&[key_at(1, "RW insert")]), across: OneKey,
        access: Writes(Grows, Each(Events::LIST, "rpush"), Verbatim), misses: NoKey, reply: Short, work: Arguments,
        examples: "flat: list x; linear: list (m#)",
        since: Rules::FIRST, version: "2.2.0", group: "list", acl: &[Lists, Fast], tags: &[], docs: AS_REDIS,
    }
    "lpop" "Returns and removes the first elements of a list." {
        run: Called(|view, a| pop(view, a, End::Left)), arity: -2, keys: At(&[key_at(1, "RW access delete")]), across: OneKey,
        access: Writes(Shrinks, Each(Events::LIST, "lpop"), Verbatim), misses: NoKey, reply: OneOrCount, work: Visits(Count),
        examples: "flat: list; linear: list N/2",
        since: Rules::FIRST, version: "1.0.0", group: "list", acl: &[Lists, Fast], tags: &[], docs: AS_REDIS,
    }
    "rpop" "Returns and removes the last elements of a list." {
        run: Called(|view, a| pop(view, a, End::Right)), arity: -2, keys: At(&[key_at(1, "RW access delete")]), across: OneKey,
        access: Writes(Shrinks, Each(Events::LIST, "rpop"), Verbatim), misses: NoKey, reply: OneOrCount, work: Visits(Count),
        examples: "flat: list; linear: list N/2",
        since: Rules::FIRST, version: "1.0.0", group: "list", acl: &[Lists, Fast], tags: &[], docs: AS_REDIS,
    }
    "llen" "Returns the length of a list." {
        run: Called(llen), arity: 2, keys: At(&[key_at(1, "RO")]), across: OneKey,
        access: Reads, misses: EachKey, reply: Short, work: Arguments,
        examples: "flat: list",
        since: Rules::FIRST, version: "1.0.0", group: "list", acl: &[Lists, Fast], tags: &[], docs: AS_REDIS,
    }
    "lindex" "Returns an element of a list by its index." {
        run: Called(lindex), arity: 3, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: OneValue, work: Arguments,
        examples: "flat: list -1; flat: list N/2",
        since: Rules::FIRST, version: "1.0.0", group: "list", acl: &[Lists, Slow], tags: &[], docs: AS_REDIS,
    }
    "lrange" "Returns a range of elements of a list." {
        run: Called(lrange), arity: 4, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Visits(Part(spanned)),
        examples: "flat: list -10 -1; linear: list 0 -1",
        since: Rules::FIRST, version: "1.0.0", group: "list", acl: &[Lists, Slow], tags: &[], docs: AS_REDIS,
    }
    "ltrim" "Removes elements from both ends of a list." {
        run: Called(ltrim), arity: 4, keys: At(&[key_at(1, "RW delete")]), across: OneKey,
        access: Writes(Shrinks, Always(Events::LIST, "ltrim"), Verbatim), misses: NoKey, reply: Short,
        work: Visits(Part(|args, list| list.len() - spanned(args, list))),
        examples: "flat: list 1 -1; linear: list N/4 N/2",
        since: Rules::FIRST, version: "1.0.0", group: "list", acl: &[Lists, Slow], tags: &[], docs: AS_REDIS,
    }
    "lset" "Sets the value of an element of a list by its index." {
        run: Called(lset), arity: 4, keys: At(&[key_at(1, "RW update")]), across: OneKey,
        access: Writes(Grows, Always(Events::LIST, "lset"), Verbatim), misses: NoKey, reply: Short, work: Arguments,
        examples: "flat: list 0 x#; flat: list N/2 x#",
        since: Rules::FIRST, version: "1.0.0", group: "list", acl: &[Lists, Slow], tags: &[], docs: AS_REDIS,
    }
    "linsert" "Inserts an element before or after another of a list." {
        run: Called(linsert), arity: 5, keys: At(&[key_at(1, "RW insert")]), across: OneKey,
        access: Writes(Grows, Each(Events::LIST, "linsert"), Verbatim), misses: NoKey, reply: Short, work: Computed(edited),
        examples: "flat: list AFTER m1 x; linear: list BEFORE mN/2 x",
        since: Rules::FIRST, version: "2.2.0", group: "list", acl: &[Lists, Slow], tags: &[], docs: AS_REDIS,
    }
    "lrem" "Removes elements equal to a value from a list." {
        run: Called(lrem), arity: 4, keys: At(&[key_at(1, "RW delete")]), across: OneKey,
        access: Writes(Shrinks, Each(Events::LIST, "lrem"), Verbatim), misses: NoKey, reply: Short, work: Computed(edited),
        examples: "flat: list 1 m#; linear: list 0 mN/2; linear: mixed 0 x",
        since: Rules::FIRST, version: "1.0.0", group: "list", acl: &[Lists, Slow], tags: &[], docs: AS_REDIS,
    }
    "lpos" "Returns the index of matching elements of a list." {
        run: Called(lpos), arity: -3, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Visits(Part(located)),
        examples: "flat: list m1; linear: list mN; linear: mixed x RANK -1 COUNT 0",
        since: Rules::FIRST, version: "6.0.6", group: "list", acl: &[Lists, Slow], tags: &[], docs: AS_REDIS,
    }
    "lmove" "Moves an element from one list to another and returns it." {
        run: Called(lmove), arity: 5, keys: At(&[key_at(1, "RW access delete"), key_at(2, "RW insert")]),
        across: Elements(transfer::between_sides),
        access: Writes(Grows, OfTransfer, Rewritten(again::transfer)), misses: NoKey, reply: OneValue, work: Arguments,
        examples: "flat: list list2 LEFT RIGHT; flat: list list LEFT RIGHT",
        since: Rules::FIRST, version: "6.2.0", group: "list", acl: &[Lists, Slow], tags: &[], docs: AS_REDIS,
    }
    "rpoplpush" "Moves the last element of a list to the front of another." {
        run: Called(rpoplpush), arity: 3, keys: At(&[key_at(1, "RW access delete"), key_at(2, "RW insert")]),
        across: Elements(transfer::right_to_left),
        access: Writes(Grows, OfTransfer, Rewritten(again::transfer)), misses: NoKey, reply: OneValue, work: Arguments,
        examples: "flat: list list2",
        since: Rules::FIRST, version: "1.2.0", group: "list", acl: &[Lists, Slow], tags: &[], docs: AS_REDIS,
    }
    "lmpop" "Returns and removes elements of the first list that is not empty." {
        run: Called(lmpop), arity: -4, keys: At(&[numkeys_at(1, 1, "RW access delete")]),
        across: Elements(|args| transfer::pop_many(args, transfer::OF_LISTS)),
        access: Writes(Shrinks, OfTransfer, Rewritten(again::transfer)), misses: NoKey, reply: AnySize, work: Visits(CountOption),
        examples: "flat: 2 none list LEFT; linear: 2 list list2 RIGHT COUNT N/2; linear: N (list:#) LEFT",
        since: Rules::FIRST, version: "7.0.0", group: "list", acl: &[Lists, Slow], tags: &[], docs: AS_REDIS,
    }
}

fn read<'a>(view: &'a Overlay<'_>, key: &Bytes) -> Result<Option<ValueRef<'a>>, Reply> {
    view.collection(key, Kind::List)
}

fn push(view: View<'_, '_>, a: &mut Args<'_>, end: End, only_existing: bool) -> Done {
    let (key, elements) = (a.key()?, a.all());
    if only_existing && read(view, &key)?.is_none() {
        return Ok(Reply::Int(0));
    }
    let len = view.edit_or_new(&key, Kind::List, |value| {
        list::push_all(value, end, elements);
        (value.len(), true)
    })?;
    Ok(Reply::count(len))
}

/// Parses a count, which may be zero.
pub(crate) fn positive(text: &[u8]) -> Result<usize, Reply> {
    let count = parse_i64(text).and_then(|count| usize::try_from(count).ok());
    count.ok_or_else(|| Reply::err("ERR value is out of range, must be positive"))
}

fn bulks(elements: Vec<Bytes>) -> Reply {
    Reply::Array(elements.into_iter().map(Reply::Bulk).collect())
}

pub(crate) fn take(
    view: View<'_, '_>,
    key: &Bytes,
    end: End,
    count: usize,
) -> Result<Option<Vec<Bytes>>, Reply> {
    view.edit(key, Kind::List, |value| (list::pop(value, end, count), count > 0))
}

fn pop(view: View<'_, '_>, a: &mut Args<'_>, end: End) -> Done {
    let key = a.key()?;
    if a.remaining() == 0 {
        let popped = take(view, &key, end, 1)?.and_then(|popped| popped.into_iter().next());
        return Ok(popped.map_or(Reply::Nil, Reply::Bulk));
    }
    if a.remaining() > 1 {
        return Err(super::args::wrong_arity(a.name()));
    }
    let count = positive(a.next()?)?;
    Ok(take(view, &key, end, count)?.map_or(Reply::NilArray, bulks))
}

fn llen(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    Ok(Reply::count(read(view, &a.key()?)?.map_or(0, ValueRef::len)))
}

fn lindex(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (key, at) = (a.key()?, a.next()?);
    let Some(value) = read(view, &key)? else {
        return Ok(Reply::Nil);
    };
    let at = parse_i64(at).ok_or_else(Reply::not_an_integer)?;
    let found = list::index(value.len(), at).and_then(|at| list::get(value, at));
    Ok(found.map_or(Reply::Nil, |item| Reply::Bulk(item.to_bytes())))
}

fn lrange(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (key, start, stop) = (a.key()?, a.int()?, a.int()?);
    let Some(value) = read(view, &key)? else {
        return Ok(Reply::Array(Vec::new()));
    };
    let span = list::span(value.len(), start, stop);
    bounded::check(view.rules(), span.len() * Reply::Nil.weight())?;
    let found = list::range(value, span).into_iter().map(Item::to_bytes);
    bounded::replies(view.rules(), found.map(Reply::Bulk)).map(Reply::Array)
}

fn ltrim(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (key, start, stop) = (a.key()?, a.int()?, a.int()?);
    view.edit(&key, Kind::List, |value| {
        let kept = list::span(value.len(), start, stop);
        list::trim(value, kept);
        // Like in Redis, this is a change for `WATCH` even if no element was removed.
        ((), true)
    })?;
    Ok(Reply::ok())
}

fn lset(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (key, at, element) = (a.key()?, a.next()?, a.key()?);
    let Some(len) = read(view, &key)?.map(ValueRef::len) else {
        return Err(Reply::err("ERR no such key"));
    };
    let at = parse_i64(at).ok_or_else(Reply::not_an_integer)?;
    let at = list::index(len, at).filter(|at| *at < len);
    let at = at.ok_or_else(|| Reply::err("ERR index out of range"))?;
    view.edit(&key, Kind::List, |value| (list::set(value, at, &element), true))?;
    Ok(Reply::ok())
}

fn linsert(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (key, word) = (a.key()?, a.word());
    let after = match word.as_deref() {
        Some("AFTER") => 1,
        Some("BEFORE") => 0,
        _ => return Err(Reply::syntax()),
    };
    let (pivot, element, rules) = (a.key()?, a.key()?, view.rules());
    let len = view.edit(&key, Kind::List, |value| {
        let place = list::iter(value.view(), End::Left).position(|item| *item == *pivot);
        match place {
            None => (Reply::Int(-1), false),
            Some(at) => {
                list::insert(value, at + after, &element, rules);
                (Reply::count(value.len()), true)
            }
        }
    })?;
    Ok(len.unwrap_or(Reply::Int(0)))
}

fn lrem(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (key, count, element) = (a.key()?, a.int()?, a.key()?);
    let end = if count < 0 { End::Right } else { End::Left };
    let most = match count {
        0 => usize::MAX,
        some => usize::try_from(some.unsigned_abs()).unwrap_or(usize::MAX),
    };
    let rules = view.rules();
    let removed = view.edit(&key, Kind::List, |value| {
        let removed = list::remove(value, end, most, &element, rules);
        (removed, removed > 0)
    })?;
    Ok(Reply::count(removed.unwrap_or(0)))
}

pub(crate) fn not_negative(text: &[u8], name: &str) -> Result<usize, Reply> {
    let number = parse_i64(text).and_then(|number| usize::try_from(number).ok());
    number.ok_or_else(|| Reply::err(format!("ERR {name} can't be negative")))
}

fn lpos(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (key, element) = (a.key()?, a.key()?);
    let (mut rank, mut count, mut most) = (1, None, 0);
    while let Some(word) = a.word() {
        let value = a.value()?;
        match word.as_str() {
            "RANK" => {
                rank = parse_i64(value).ok_or_else(Reply::not_an_integer)?;
                if rank == 0 {
                    return Err(Reply::err(
                        "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use \
                         negative to start from the end of the list",
                    ));
                }
            }
            "COUNT" => count = Some(not_negative(value, "COUNT")?),
            "MAXLEN" => most = not_negative(value, "MAXLEN")?,
            _ => return Err(Reply::syntax()),
        }
    }
    let none = || count.map_or(Reply::Nil, |_| Reply::Array(Vec::new()));
    let Some(value) = read(view, &key)? else {
        return Ok(none());
    };
    let (len, end) = (value.len(), if rank < 0 { End::Right } else { End::Left });
    let skipped = usize::try_from(rank.unsigned_abs() - 1).unwrap_or(usize::MAX);
    let unlimited = |n: usize| if n == 0 { usize::MAX } else { n };
    let places = list::iter(value, end).enumerate().take(unlimited(most));
    let places = places.filter(|(_, item)| **item == *element).skip(skipped);
    let places = places.map(|(at, _)| Reply::count(if rank < 0 { len - 1 - at } else { at }));
    let mut places = places.take(count.map_or(1, unlimited));
    Ok(match count {
        None => places.next().unwrap_or(Reply::Nil),
        Some(_) => Reply::Array(places.collect()),
    })
}

pub(crate) fn end(a: &mut Args<'_>) -> Result<End, Reply> {
    match a.word().as_deref() {
        Some("LEFT") => Ok(End::Left),
        Some("RIGHT") => Ok(End::Right),
        _ => Err(Reply::syntax()),
    }
}

pub(crate) fn shift(view: View<'_, '_>, from: &Bytes, to: &Bytes, out: End, into: End) -> Done {
    if read(view, from)?.is_none() {
        return Ok(Reply::Nil);
    }
    read(view, to)?;
    if from == to {
        // In one edit: if the list became empty in between, it would be removed and lose its expiry.
        let turn = |value: &mut Value| {
            let element = list::pop(value, out, 1).into_iter().next();
            if let Some(element) = &element {
                list::push(value, into, element);
            }
            (element, true)
        };
        let turned = view.edit(to, Kind::List, turn)?;
        return Ok(turned.flatten().map_or(Reply::Nil, Reply::Bulk));
    }
    let Some(element) = take(view, from, out, 1)?.and_then(|popped| popped.into_iter().next()) else {
        return Ok(Reply::Nil);
    };
    view.edit_or_new(to, Kind::List, |value| (list::push(value, into, &element), true))?;
    Ok(Reply::Bulk(element))
}

fn lmove(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (from, to, out, into) = (a.key()?, a.key()?, end(a)?, end(a)?);
    shift(view, &from, &to, out, into)
}

fn rpoplpush(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (from, to) = (a.key()?, a.key()?);
    shift(view, &from, &to, End::Right, End::Left)
}

/// Reads `numkeys key [key …]`. `missing` is the error for fewer keys than the number says.
pub(crate) fn counted_keys(a: &mut Args<'_>, missing: fn() -> Reply) -> Result<Vec<Bytes>, Reply> {
    let few = || Reply::err("ERR numkeys should be greater than 0");
    let count = parse_i64(a.next()?).filter(|count| *count > 0).ok_or_else(few)?;
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    if count > a.remaining() {
        return Err(missing());
    }
    (0..count).map(|_| a.key()).collect()
}

/// Reads `[COUNT count]`, after which there must be nothing. Without it the count is 1.
pub(crate) fn counted(a: &mut Args<'_>) -> Result<usize, Reply> {
    let count = match a.word().as_deref() {
        None => 1,
        Some("COUNT") => {
            let count = parse_i64(a.value()?).filter(|count| *count > 0);
            let count = count.ok_or_else(|| Reply::err("ERR count should be greater than 0"))?;
            usize::try_from(count).unwrap_or(usize::MAX)
        }
        Some(_) => return Err(Reply::syntax()),
    };
    a.end().map(|()| count)
}

/// The keys to pop from, the end, and the number of elements.
type Pop = (Vec<Bytes>, End, usize);

/// Reads `numkeys key [key …] LEFT|RIGHT [COUNT count]`.
pub(crate) fn popping(a: &mut Args<'_>) -> Result<Pop, Reply> {
    Ok((counted_keys(a, Reply::syntax)?, end(a)?, counted(a)?))
}

fn lmpop(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let wanted = popping(a)?;
    pop_first(view, wanted)
}

/// Pops from the first list that has elements.
pub(crate) fn pop_first(view: View<'_, '_>, (keys, end, count): Pop) -> Done {
    for key in keys {
        if let Some(popped) = take(view, &key, end, count)? {
            return Ok(Reply::Array(vec![Reply::Bulk(name_of(&key)), bulks(popped)]));
        }
    }
    Ok(Reply::NilArray)
}

/// The number of elements in `key start stop`.
fn spanned(args: &[Bytes], value: ValueRef<'_>) -> usize {
    let index = |at: usize| parse_i64(args.get(at)?);
    index(1)
        .zip(index(2))
        .map_or(0, |(start, stop)| list::span(value.len(), start, stop).len())
}

/// The most elements that a search for so many matches visits. 0 stands for all matches. Only looks near the end where it begins.
fn searched(value: ValueRef<'_>, from_right: bool, element: &[u8], matches: usize) -> usize {
    const NEAR: usize = 256;
    if value.len() <= NEAR || matches == 0 {
        return value.len();
    }
    let near = list::iter(value, if from_right { End::Right } else { End::Left }).take(NEAR);
    let last = near
        .enumerate()
        .filter(|(_, item)| **item == *element)
        .nth(matches - 1);
    last.map_or(value.len(), |(at, _)| at + 1)
}

/// The elements that `LPOS` visits.
fn located(args: &[Bytes], value: ValueRef<'_>) -> usize {
    let [_, element, options @ ..] = args else {
        return 0;
    };
    let matches = match option(options, "count").unwrap_or(1) {
        0 => 0,
        count => option(options, "rank").unwrap_or(1).saturating_add(count - 1),
    };
    // Only the rank may be negative.
    let from_right = options.iter().any(|word| word.starts_with(b"-"));
    let most = option(options, "maxlen").filter(|most| *most > 0);
    searched(value, from_right, element, matches).min(most.unwrap_or(usize::MAX))
}

/// The items of `LREM key count element` and `LINSERT key side pivot element`.
fn edited(command: &Command, keyspace: &Keyspace) -> usize {
    let ([_, count, element, ..], Some(value)) = (command.args(), command.values(keyspace).next()) else {
        return 0;
    };
    let has_feeds = !keyspace.queues.is_empty();
    // Under older rules, a feed may compare the whole list.
    if has_feeds && keyspace.rules < Rules::LIST_ENDS_COMPARED {
        return items_for(value.len() / 2, value);
    }
    if keyspace.rules < Rules::LISTS_SHIFT_NEARER_END {
        return visits_for(value.len(), value);
    }
    let matches = magnitude(Some(count)).unwrap_or(1);
    let elements = searched(value, count.starts_with(b"-"), element, matches);
    if has_feeds {
        // A feed aligns those elements, and some at both ends.
        return items_for((elements + 32).min(value.len() / 2), value);
    }
    visits_for(elements, value)
}
