//! `XDELAY`, `XPROMOTE`, `XDEADLETTER` and `XQUEUEINFO`: delayed entries and dead letters. `shard/chores.rs` has the leader's part.

use bytes::Bytes;

use super::claims::check_group;
use super::ids::New;
use super::{View, edit, edit_group, needs_queues, read, times, work};
use crate::commands::Done;
use crate::commands::args::{Args, parse_i64, wrong_arity};
use crate::values::stream::{self, DeadLetters};
use crate::values::{Key, Kind, Packed};
use quorate_base::database::split;
use quorate_base::limits::{CHORE_BYTES, CHORE_ENTRIES_MAX, KEY_BYTES_MAX};
use quorate_base::{LONG_KEY, Millis, Reply};

commands! {
    "xdelay" "Adds an entry that readers get at a later time." {
        run: Guarded(xdelay, super::feeds::refuse_change), arity: -6, keys: At(&[key_at(1, "RW update")]), across: OneKey,
        access: Writes(Grows, Each(Events::STREAM, "xdelay"), Timed), misses: NoKey, reply: Short, work: Arguments,
        examples: "flat: delayed AFTER 900000 f v; linear: stream AFTER 900000 (m# v)",
        since: Rules::QUEUES, version: "quorate-0.2.0", group: "stream", acl: &[Streams, Fast], tags: &[],
        docs: "complexity O(log N) for N delayed entries.\n\
            arguments key,key,#0 time,oneof(milliseconds,integer,=AFTER unix-time-milliseconds,unix-time,=AT) \
            data,block,*(field,string value,string)",
    }
    "xpromote" "Appends the delayed entries that are due. Leaders do that by themselves." {
        run: Called(xpromote), arity: 2, keys: At(&[key_at(1, "RW update")]), across: OneKey,
        access: Writes(Shrinks, Each(Events::STREAM, "xadd"), Timed), misses: NoKey, reply: Short,
        work: Computed(work::promoted),
        examples: "flat: delayed; linear: due",
        since: Rules::QUEUES, version: "quorate-0.2.0", group: "stream", acl: &[Streams, Slow], tags: &[],
        docs: "complexity O(log N) for each entry that is added, of N delayed entries.\n\
            arguments key,key,#0",
    }
    "xdeadletter" "Sets how often a group delivers an entry, and the stream to which it moves then." {
        run: Called(xdeadletter), arity: -4, keys: At(&[key_at(1, "RW access update"), key_after("TO", 3, "RW insert")]), across: OneKey,
        access: Writes(Shrinks, Each(Events::STREAM, "xdeadletter"), Verbatim), misses: NoKey, reply: Short, work: Arguments,
        examples: "flat: stream busy TO new MAXDELIVERIES 9",
        since: Rules::QUEUES, version: "quorate-0.2.0", group: "stream", acl: &[Streams, Fast], tags: &[],
        docs: "complexity O(1)\n\
            arguments key,key,#0 group,string setting,oneof(to,block,=TO(destination,key,#1 count,integer,=MAXDELIVERIES) \
            off,pure-token,=OFF)",
    }
    "xqueueinfo" "Returns the number of delayed entries, and the groups with dead letters." {
        run: Called(xqueueinfo), arity: 2, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Visits(Part(work::groups)),
        examples: "flat: delayed; linear: groups",
        since: Rules::QUEUES, version: "quorate-0.2.0", group: "stream", acl: &[Streams, Slow], tags: &[],
        docs: "complexity O(N) for N groups.\n\
            arguments key,key,#0",
    }
}

/// `XDELAY key AFTER milliseconds|AT unix-time-milliseconds field value [field value …]`. Replies when the entry is due.
fn xdelay(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    needs_queues(view)?;
    let key = a.key()?;
    let from = match a.word().as_deref() {
        Some("AFTER") => i64::try_from(view.now()).unwrap_or(i64::MAX),
        Some("AT") => 0,
        _ => return Err(Reply::err("ERR syntax error, expected AFTER or AT")),
    };
    let ms = a.int()?;
    let due = from
        .checked_add(ms)
        .filter(|_| ms >= 0)
        .and_then(|due| Millis::try_from(due).ok());
    let due = due.ok_or_else(|| Reply::err("ERR invalid time in 'xdelay' command"))?;
    let fields = a.all();
    if fields.is_empty() || !fields.len().is_multiple_of(2) {
        return Err(wrong_arity(a.name()));
    }
    view.edit_or_new(&key, Kind::Stream, |value| {
        (stream::of_mut(value).delay(due, Packed::of(fields)), true)
    })?;
    Ok(times(due))
}

/// `XPROMOTE key`. Adds delayed entries that are due, as `XADD key *` would, and replies how many.
fn xpromote(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    needs_queues(view)?;
    let (key, now) = (a.key()?, view.now());
    let is_due = |stream: &stream::Stream| stream.next_due().is_some_and(|at| at <= now);
    let Some(stream) = read(view, &key)?.filter(|stream| is_due(stream)) else {
        return Ok(Reply::Int(0));
    };
    let mut next = Some(New::Now.after(stream.last, now)?);
    let added = edit(view, &key, |stream| {
        let (mut added, mut bytes) = (0, 0);
        while let Some(id) =
            next.filter(|_| is_due(stream) && added < CHORE_ENTRIES_MAX && bytes < CHORE_BYTES)
        {
            bytes += stream.promote(id).unwrap_or(0);
            (added, next) = (added + 1, id.next());
        }
        (added, true)
    })?;
    Ok(Reply::count(added.unwrap_or(0)))
}

/// Parses `destination MAXDELIVERIES count`.
fn dead_letters(key: &[u8], a: &mut Args<'_>) -> Result<DeadLetters, Reply> {
    let to = a.value()?;
    if a.word().as_deref() != Some("MAXDELIVERIES") {
        return Err(Reply::syntax());
    }
    let most = parse_i64(a.value()?)
        .and_then(|most| u64::try_from(most).ok())
        .filter(|most| *most > 0);
    let deliveries_max = most.ok_or_else(|| Reply::err("ERR MAXDELIVERIES must be a positive integer"))?;
    let (_, name) = split(key);
    if to == name {
        return Err(Reply::err("ERR dead letters need another stream than their own"));
    }
    if to.len() + (key.len() - name.len()) > KEY_BYTES_MAX {
        return Err(Reply::err(format!("{LONG_KEY} {KEY_BYTES_MAX} bytes")));
    }
    let stream = Key::from(&to[..]);
    Ok(DeadLetters {
        stream,
        deliveries_max,
    })
}

/// `XDEADLETTER key group TO destination MAXDELIVERIES count|OFF`. It only stores the destination's name, so that isn't one of its keys.
/// The gateway checks that the user may write there.
fn xdeadletter(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    needs_queues(view)?;
    let (key, group) = (a.key()?, a.key()?);
    let wanted = match a.word().as_deref() {
        Some("TO") => Some(dead_letters(&key, a)?),
        Some("OFF") => None,
        _ => return Err(Reply::err("ERR syntax error, expected TO or OFF")),
    };
    a.end()?;
    check_group(&view, &key, &group)?;
    edit_group(view, &key, &group, |_, group| group.dead_letters = wanted)?;
    Ok(Reply::ok())
}

/// `XQUEUEINFO key`. Not a part of `XINFO`, because some clients refuse fields that they don't know there.
fn xqueueinfo(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    needs_queues(view)?;
    let stream = read(view, &a.key()?)?.ok_or_else(|| Reply::err("ERR no such key"))?;
    let name = |name: &[u8]| Reply::Bulk(Bytes::copy_from_slice(name));
    let groups = stream.groups().filter_map(|(group_name, group)| {
        let dead_letters = group.dead_letters.as_ref()?;
        let waiting = group
            .consumer(stream::DEAD_LETTERS)
            .map_or(0, stream::Consumer::len);
        Some(Reply::Map(vec![
            (Reply::bulk("group"), name(group_name)),
            (Reply::bulk("destination"), name(&dead_letters.stream)),
            (Reply::bulk("max-deliveries"), times(dead_letters.deliveries_max)),
            (Reply::bulk("waiting"), Reply::count(waiting)),
        ]))
    });
    Ok(Reply::Map(vec![
        (Reply::bulk("delayed"), Reply::count(stream.delayed().len())),
        (
            Reply::bulk("next-due-time"),
            stream.next_due().map_or(Reply::Nil, times),
        ),
        (Reply::bulk("dead-letters"), Reply::Array(groups.collect())),
    ]))
}
