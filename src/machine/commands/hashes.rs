//! The hash commands: `HSET`, `HGETALL`, `HINCRBY` and so on. Those on the expiry of fields are in `hashes/expiring.rs`.

pub(crate) mod expiring;

use bytes::Bytes;

use super::args::{Args, parse_i64, wrong_arity};
use super::float::{add, not_finite};
use super::random::{self, Draw};
use super::scan::members::{Scanned, scan};
use super::{Done, View, bounded, parse_f64};
use crate::overlay::Overlay;
use crate::values::{Blob, Item, Kind, ValueRef, hash};
use quorate_base::Reply;

commands! {
    "hset" "Sets fields of a hash." {
        run: Called(hset), arity: -4, keys: At(&[key_at(1, "RW update")]), across: OneKey,
        access: Writes(Grows, Always(Events::HASH, "hset"), Verbatim), misses: NoKey, reply: Short, work: Arguments,
        examples: "flat: hash x# v; linear: hash (x# v)",
        since: Rules::FIRST, version: "2.0.0", group: "hash", acl: &[Hashes, Fast], tags: &[], docs: AS_REDIS,
    }
    "hmset" "Sets fields of a hash." {
        run: Called(hmset), arity: -4, keys: At(&[key_at(1, "RW update")]), across: OneKey,
        access: Writes(Grows, Always(Events::HASH, "hset"), Verbatim), misses: NoKey, reply: Short, work: Arguments,
        examples: "flat: hash m# w; linear: hash (m# w)",
        since: Rules::FIRST, version: "2.0.0", group: "hash", acl: &[Hashes, Fast], tags: &[], docs: AS_REDIS,
    }
    "hsetnx" "Sets a field of a hash only when it does not exist." {
        run: Called(hsetnx), arity: 4, keys: At(&[key_at(1, "RW insert")]), across: OneKey,
        access: Writes(Grows, Each(Events::HASH, "hset"), Verbatim), misses: NoKey, reply: Short, work: Arguments,
        examples: "flat: hash x# v",
        since: Rules::FIRST, version: "2.0.0", group: "hash", acl: &[Hashes, Fast], tags: &[], docs: AS_REDIS,
    }
    "hget" "Returns the value of a field of a hash." {
        run: Called(hget), arity: 3, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: OneValue, work: Arguments,
        examples: "flat: hash m#",
        since: Rules::FIRST, version: "2.0.0", group: "hash", acl: &[Hashes, Fast], tags: &[], docs: AS_REDIS,
    }
    "hmget" "Returns the values of fields of a hash." {
        run: Called(hmget), arity: -3, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Arguments,
        examples: "flat: hash m#; linear: hash (m#)",
        since: Rules::FIRST, version: "2.0.0", group: "hash", acl: &[Hashes, Fast], tags: &[], docs: AS_REDIS,
    }
    "hdel" "Deletes fields of a hash; the hash goes with its last." {
        run: Called(hdel), arity: -3, keys: At(&[key_at(1, "RW delete")]), across: OneKey,
        access: Writes(Shrinks, Each(Events::HASH, "hdel"), Verbatim), misses: NoKey, reply: Short, work: Arguments,
        examples: "flat: hash m#; linear: hash (m#)",
        since: Rules::FIRST, version: "2.0.0", group: "hash", acl: &[Hashes, Fast], tags: &[], docs: AS_REDIS,
    }
    "hlen" "Returns the number of fields of a hash." {
        run: Called(hlen), arity: 2, keys: At(&[key_at(1, "RO")]), across: OneKey,
        access: Reads, misses: EachKey, reply: Short, work: Arguments,
        examples: "flat: hash",
        since: Rules::FIRST, version: "2.0.0", group: "hash", acl: &[Hashes, Fast], tags: &[], docs: AS_REDIS,
    }
    "hstrlen" "Returns the length of the value of a field." {
        run: Called(hstrlen), arity: 3, keys: At(&[key_at(1, "RO")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Arguments,
        examples: "flat: hash m#",
        since: Rules::FIRST, version: "3.2.0", group: "hash", acl: &[Hashes, Fast], tags: &[], docs: AS_REDIS,
    }
    "hexists" "Determines whether a field exists in a hash." {
        run: Called(hexists), arity: 3, keys: At(&[key_at(1, "RO")]), across: OneKey,
        access: Reads, misses: EachKey, reply: Short, work: Arguments,
        examples: "flat: hash m#",
        since: Rules::FIRST, version: "2.0.0", group: "hash", acl: &[Hashes, Fast], tags: &[], docs: AS_REDIS,
    }
    "hgetall" "Returns all fields and values of a hash." {
        run: Called(hgetall), arity: 2, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Visits(Whole),
        examples: "linear: hash",
        since: Rules::FIRST, version: "2.0.0", group: "hash", acl: &[Hashes, Slow], tags: &[Tip("nondeterministic_output_order")],
        docs: AS_REDIS,
    }
    "hkeys" "Returns all fields of a hash." {
        run: Called(hkeys), arity: 2, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Visits(Whole),
        examples: "linear: hash",
        since: Rules::FIRST, version: "2.0.0", group: "hash", acl: &[Hashes, Slow], tags: &[Tip("nondeterministic_output_order")],
        docs: AS_REDIS,
    }
    "hvals" "Returns all values of a hash." {
        run: Called(hvals), arity: 2, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Visits(Whole),
        examples: "linear: hash",
        since: Rules::FIRST, version: "2.0.0", group: "hash", acl: &[Hashes, Slow], tags: &[Tip("nondeterministic_output_order")],
        docs: AS_REDIS,
    }
    "hincrby" "Increments the integer value of a field by a number." {
        run: Called(hincrby), arity: 4, keys: At(&[key_at(1, "RW access update")]), across: OneKey,
        access: Writes(Grows, Each(Events::HASH, "hincrby"), Verbatim), misses: NoKey, reply: Short, work: Arguments,
        examples: "flat: hash m# 1",
        since: Rules::FIRST, version: "2.0.0", group: "hash", acl: &[Hashes, Fast], tags: &[], docs: AS_REDIS,
    }
    "hincrbyfloat" "Increments the floating point value of a field by a number." {
        run: Called(hincrbyfloat), arity: 4, keys: At(&[key_at(1, "RW access update")]), across: OneKey,
        access: Writes(Grows, Each(Events::HASH, "hincrbyfloat"), Verbatim), misses: NoKey, reply: Short, work: Arguments,
        examples: "flat: hash m# 0.5",
        since: Rules::FIRST, version: "2.6.0", group: "hash", acl: &[Hashes, Fast], tags: &[], docs: AS_REDIS,
    }
    "hrandfield" "Returns one or more random fields of a hash." {
        run: Called(hrandfield), arity: -2, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Handles(Count),
        examples: "flat: hash 20; linear: hash N/4 WITHVALUES; linear: hash -N",
        since: Rules::FIRST, version: "6.2.0", group: "hash", acl: &[Hashes, Slow], tags: &[Tip("nondeterministic_output")], docs: AS_REDIS,
    }
    "hscan" "Iterates over fields and values of a hash." {
        run: Paged(hscan), arity: -3, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Visits(CountOption),
        examples: "flat: hash 0; linear: hash 0 COUNT N",
        since: Rules::FIRST, version: "2.8.0", group: "hash", acl: &[Hashes, Slow], tags: &[Tip("nondeterministic_output")],
        docs: "arguments key,key,#0 cursor,integer pattern,pattern,=MATCH,? count,integer,=COUNT,? novalues,pure-token,=NOVALUES,+7.4.0,?",
    }
}

fn read<'a>(view: &'a Overlay<'_>, key: &Bytes) -> Result<Option<ValueRef<'a>>, Reply> {
    view.collection(key, Kind::Hash)
}

fn bulk(item: Option<Item<'_>>) -> Reply {
    item.map_or(Reply::Nil, |item| Reply::Bulk(item.to_bytes()))
}

fn set_all(view: View<'_, '_>, a: &mut Args<'_>) -> Result<usize, Reply> {
    let key = a.key()?;
    if !a.remaining().is_multiple_of(2) {
        return Err(wrong_arity(a.name()));
    }
    let pairs = a.all();
    let rules = view.rules();
    view.edit_or_new(&key, Kind::Hash, |value| {
        (hash::insert_all(value, pairs, rules), true)
    })
}

fn hset(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    set_all(view, a).map(Reply::count)
}

fn hmset(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    set_all(view, a).map(|_| Reply::ok())
}

fn hsetnx(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (key, field, new) = (a.key()?, a.key()?, a.key()?);
    let rules = view.rules();
    let added = view.edit_or_new(&key, Kind::Hash, |value| {
        let absent = hash::get(value.view(), &field).is_none();
        let added = absent && hash::insert(value, &field, &new, rules);
        (added, added)
    })?;
    Ok(Reply::Int(i64::from(added)))
}

fn hget(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (key, field) = (a.key()?, a.key()?);
    Ok(bulk(read(view, &key)?.and_then(|value| hash::get(value, &field))))
}

fn hmget(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let key = a.key()?;
    let value = read(view, &key)?;
    let one = |field: &Bytes| bulk(value.and_then(|value| hash::get(value, field)));
    bounded::replies(view.rules(), a.all().iter().map(one)).map(Reply::Array)
}

fn hdel(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (key, fields) = (a.key()?, a.all());
    let removed = view.edit(&key, Kind::Hash, |value| {
        let removed = hash::remove_all(value, fields);
        (removed, removed > 0)
    })?;
    Ok(Reply::count(removed.unwrap_or(0)))
}

fn hlen(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    Ok(Reply::count(read(view, &a.key()?)?.map_or(0, ValueRef::len)))
}

fn hstrlen(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (key, field) = (a.key()?, a.key()?);
    let value = read(view, &key)?.and_then(|value| hash::get(value, &field));
    Ok(Reply::count(value.map_or(0, |value| value.len())))
}

fn hexists(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (key, field) = (a.key()?, a.key()?);
    let there = read(view, &key)?.is_some_and(|value| hash::get(value, &field).is_some());
    Ok(Reply::Int(i64::from(there)))
}

fn hgetall(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let all = read(view, &a.key()?)?.into_iter().flat_map(hash::iter);
    let all = all.map(|(field, value)| (bulk(Some(field)), bulk(Some(value))));
    bounded::pairs(view.rules(), all).map(Reply::Map)
}

fn hkeys(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let all = read(view, &a.key()?)?.into_iter().flat_map(hash::iter);
    bounded::replies(view.rules(), all.map(|(field, _)| bulk(Some(field)))).map(Reply::Array)
}

fn hvals(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let all = read(view, &a.key()?)?.into_iter().flat_map(hash::iter);
    bounded::replies(view.rules(), all.map(|(_, value)| bulk(Some(value)))).map(Reply::Array)
}

fn hincrby(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (key, field, by) = (a.key()?, a.key()?, a.int()?);
    let old = match read(view, &key)?.and_then(|value| hash::get(value, &field)) {
        None => 0,
        Some(old) => parse_i64(&old).ok_or_else(|| Reply::err("ERR hash value is not an integer"))?,
    };
    let new = old.checked_add(by);
    let new = new.ok_or_else(|| Reply::err("ERR increment or decrement would overflow"))?;
    let rules = view.rules();
    view.edit_or_new(&key, Kind::Hash, |value| {
        (hash::set(value, &field, new.to_string().as_bytes(), rules), true)
    })?;
    Ok(Reply::Int(new))
}

fn hincrbyfloat(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (key, field, by) = (a.key()?, a.key()?, a.next()?);
    match parse_f64(by) {
        None => return Err(super::float::not_a_float()),
        Some(number) if !number.is_finite() => return Err(Reply::err("ERR value is NaN or Infinity")),
        Some(_) => {}
    }
    let old = read(view, &key)?.and_then(|value| hash::get(value, &field));
    let old = old.map_or_else(|| Bytes::from_static(b"0"), Item::to_bytes);
    let sum = add(&old, by).ok_or_else(|| Reply::err("ERR hash value is not a float"))?;
    if sum.is_empty() {
        return Err(not_finite());
    }
    let rules = view.rules();
    view.edit_or_new(&key, Kind::Hash, |value| {
        (hash::set(value, &field, sum.as_bytes(), rules), true)
    })?;
    Ok(Reply::bulk(sum))
}

fn hrandfield(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let key = a.key()?;
    let draw = Draw::parse(a, "WITHVALUES")?;
    let mut numbers = random::Numbers::of(view);
    let Some(value) = read(view, &key)? else {
        return Ok(draw.nothing());
    };
    let all = || hash::iter(value).map(|(field, value)| (bulk(Some(field)), bulk(Some(value))));
    let one = |field: &Blob, value: &Blob| (Reply::Bulk(field.to_bytes()), Reply::Bulk(value.to_bytes()));
    draw.of(all, hash::large(value), one, &mut numbers)
}

fn hscan(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let key = a.key()?;
    let with = |value: Item<'_>| Some(Reply::Bulk(value.to_bytes()));
    let page = |value: ValueRef<'_>, cursor, count| match hash::large(value) {
        None => Scanned::all(hash::iter(value).map(|(field, value)| (field.to_bytes(), with(value)))),
        Some(members) => Scanned::page(members, cursor, count, |value| with(Item::Blob(value))),
    };
    scan(a, view.rules(), read(view, &key), page)
}
