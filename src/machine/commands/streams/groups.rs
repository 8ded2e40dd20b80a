//! Commands on consumer groups: `XGROUP`, `XACK`, `XPENDING`.

use bytes::Bytes;

use super::work;
use super::{View, edit, edit_group, has_group, id_reply, ids, no_group, progress, read, times};
use crate::Rules;
use crate::commands::Done;
use crate::commands::args::{Args, parse_i64, shown, subcommand};
use crate::values::Kind;
use crate::values::stream::{self, Group, Id, Stream};
use quorate_base::Reply;
use quorate_base::database::split;

commands! {
    "xack" "Acknowledges entries that were delivered to a group." {
        run: Called(xack), arity: -4, keys: At(&[key_at(1, "RW update")]), across: OneKey,
        access: Writes(Shrinks, NoEvent, Verbatim), misses: EachKey, reply: Short, work: Arguments,
        examples: "flat: stream busy #-1; linear: stream busy (#-1)",
        since: Rules::FIRST, version: "5.0.0", group: "stream", acl: &[Streams, Fast], tags: &[TakesNothing], docs: AS_REDIS,
    }
    "xpending" "Returns what was delivered to a group and is not acknowledged." {
        run: Called(xpending), arity: -3, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Handles(Part(work::listed)),
        examples: "flat: stream busy; flat: stream busy - + 10 c; linear: stream busy - + N; linear: crowd busy",
        since: Rules::FIRST, version: "5.0.0", group: "stream", acl: &[Streams, Slow], tags: &[Tip("nondeterministic_output")],
        docs: AS_REDIS,
    }
    "xgroup" "CREATE, SETID, DESTROY a group; CREATECONSUMER, DELCONSUMER in it." {
        run: Container(xgroup, XGROUP), arity: -2, keys: At(&[key_at(2, "RW")]), across: OneKey,
        access: Writes(Grows, OfStream(Compared::Groups), Verbatim), misses: NoKey, reply: AnySize, work: Handles(Part(work::dropped)),
        examples: "flat: CREATE stream g# $; flat: SETID stream busy 0; flat: CREATECONSUMER stream busy d#; \
            linear: DELCONSUMER stream busy c; linear: DESTROY stream busy",
        since: Rules::FIRST, version: "5.0.0", group: "stream", acl: &[Slow], tags: &[], docs: AS_REDIS,
    }
}

/// The error for wrong arguments of the subcommand `given`.
pub(super) fn wrong_arguments(a: &Args<'_>, given: &[u8]) -> Reply {
    let (given, name) = (shown(given), a.name().to_ascii_uppercase());
    Reply::err(format!(
        "ERR unknown subcommand or wrong number of arguments for '{given}'. Try {name} HELP."
    ))
}

pub(super) fn unknown_group(key: &[u8], group: &[u8]) -> Reply {
    let (key, group) = (shown(split(key).1), shown(group));
    Reply::err(format!(
        "NOGROUP No such consumer group '{group}' for key name '{key}'"
    ))
}

fn needs_key() -> Reply {
    Reply::err(
        "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM \
         option to create an empty stream automatically.",
    )
}

/// `id|$ [MKSTREAM] [ENTRIESREAD n]`
struct Position {
    /// Parsed later, because Redis first checks that the stream and the group exist.
    id: Bytes,
    make: bool,
    read: Option<u64>,
}

impl Position {
    fn parse(a: &mut Args<'_>, given: &[u8], may_make: bool) -> Result<Position, Reply> {
        let id = a.key()?;
        let (mut make, mut read) = (false, None);
        while let Some(word) = a.word() {
            match word.as_str() {
                "MKSTREAM" if may_make => make = true,
                "ENTRIESREAD" => {
                    let count = a.next().map_err(|_| wrong_arguments(a, given))?;
                    let count = parse_i64(count).ok_or_else(Reply::not_an_integer)?;
                    if count < -1 {
                        return Err(Reply::err("ERR value for ENTRIESREAD must be positive or -1"));
                    }
                    read = u64::try_from(count).ok();
                }
                _ => return Err(wrong_arguments(a, given)),
            }
        }
        Ok(Position { id, make, read })
    }

    /// `None` for `$`, the last id of the stream.
    fn id(&self) -> Result<Option<Id>, Reply> {
        match &self.id[..] {
            b"$" => Ok(None),
            id => ids::exact(id, 0).map(Some),
        }
    }

    /// Parses the id for `SETID`. Newer rules also allow `-` and `+`, the smallest and the greatest id.
    fn id_or_bound(&self, rules: Rules) -> Result<Option<Id>, Reply> {
        match &self.id[..] {
            id @ (b"-" | b"+") if rules >= Rules::SETID_AND_LATER_DUMPS => ids::bound(id, 0).map(Some),
            _ => self.id(),
        }
    }
}

fn help() -> Reply {
    let lines = [
        "XGROUP <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        "CREATE <key> <groupname> <id|$> [MKSTREAM] [ENTRIESREAD entries_read]",
        "CREATECONSUMER <key> <groupname> <consumer>",
        "DELCONSUMER <key> <groupname> <consumer>",
        "DESTROY <key> <groupname>",
        "SETID <key> <groupname> <id|$> [ENTRIESREAD entries_read]",
    ];
    Reply::Array(lines.map(|line| Reply::Simple(line.into())).into())
}

subcommands! {
    XGROUP:
    "xgroup|create" {
        arity: -5, role: Role::Writes(Grows), keys: &[key_at(2, "RW insert")], version: "5.0.0", acl: &[Streams, Slow], tags: &[],
        docs: AS_REDIS,
    }
    "xgroup|setid" {
        arity: -5, role: Role::Writes(Shrinks), keys: &[key_at(2, "RW update")], version: "5.0.0", acl: &[Streams, Slow], tags: &[],
        docs: AS_REDIS,
    }
    "xgroup|destroy" {
        arity: 4, role: Role::Writes(Shrinks), keys: &[key_at(2, "RW delete")], version: "5.0.0", acl: &[Streams, Slow], tags: &[],
        docs: AS_REDIS,
    }
    "xgroup|createconsumer" {
        arity: 5, role: Role::Writes(Grows), keys: &[key_at(2, "RW insert")], version: "6.2.0", acl: &[Streams, Slow], tags: &[],
        docs: AS_REDIS,
    }
    "xgroup|delconsumer" {
        arity: 5, role: Role::Writes(Shrinks), keys: &[key_at(2, "RW delete")], version: "5.0.0", acl: &[Streams, Slow], tags: &[],
        docs: AS_REDIS,
    }
    "xgroup|help" {
        arity: 2, role: Role::Help, keys: &[], version: "5.0.0", acl: &[Streams, Slow], tags: &[], docs: AS_REDIS,
    }
}

fn xgroup(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (word, given) = subcommand(a, XGROUP)?;
    if word == "help" {
        return Ok(help());
    }
    let (key, group) = (a.key()?, a.key()?);
    if word == "create" {
        let position = Position::parse(a, &given, true)?;
        return create(view, &key, &group, &position);
    }
    let position = match word.as_str() {
        "setid" => Some(Position::parse(a, &given, false)?),
        _ => None,
    };
    let stream = read(view, &key)?.ok_or_else(needs_key)?;
    if word == "destroy" {
        let there = stream.group(&group).is_some();
        if there {
            edit(view, &key, |stream| (stream.remove_group(&group), true))?;
        }
        return Ok(Reply::Int(i64::from(there)));
    }
    if stream.group(&group).is_none() {
        return Err(unknown_group(&key, &group));
    }
    let (now, rules) = (view.now(), view.rules());
    let (consumer, position) = match position {
        Some(position) => (Bytes::new(), Some((position.id_or_bound(rules)?, position.read))),
        None => (a.key()?, None),
    };
    let changed = edit_group(view, &key, &group, |stream, group| match position {
        Some((id, read)) => {
            group.delivered = id.unwrap_or(stream.last);
            group.read = progress::given(stream, read, rules);
            Reply::ok()
        }
        None if word == "delconsumer" => Reply::count(group.remove_consumer(&consumer).unwrap_or(0)),
        None if group.consumer(&consumer).is_some() => Reply::Int(0),
        None if rules >= Rules::QUEUES => {
            group.note_attempt(&consumer, now);
            Reply::Int(1)
        }
        None => Reply::Int(i64::from(group.see(&consumer, now))),
    })?;
    changed.ok_or_else(needs_key)
}

fn create(view: View<'_, '_>, key: &Bytes, group: &Bytes, position: &Position) -> Done {
    let stream = read(view, key)?;
    if stream.is_none() && !position.make {
        return Err(needs_key());
    }
    let id = position.id()?;
    if view.rules() >= Rules::QUEUES && crate::rdb::is_reserved_group(group) {
        return Err(Reply::err("ERR this name of a consumer group is reserved"));
    }
    if stream.is_some_and(|stream| stream.group(group).is_some()) {
        return Err(Reply::err("BUSYGROUP Consumer Group name already exists"));
    }
    let rules = view.rules();
    view.edit_or_new(key, Kind::Stream, |value| {
        let stream = stream::of_mut(value);
        let from = id.unwrap_or(stream.last);
        let read = progress::given(stream, position.read, rules);
        (stream.add_group(group, Group::new(from, read)), true)
    })?;
    Ok(Reply::ok())
}

fn xack(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (key, group) = (a.key()?, a.key()?);
    if !has_group(view, &key, &group)? {
        return Ok(Reply::Int(0));
    }
    let ids = ids::all_exact(a.all())?;
    let acknowledged = edit(view, &key, |stream| {
        let acknowledge =
            |_: &Stream, group: &mut Group| ids.iter().filter(|id| group.acknowledge(**id)).count();
        let count = stream.edit_group(&group, acknowledge).unwrap_or(0);
        (count, count > 0)
    })?;
    Ok(Reply::count(acknowledged.unwrap_or(0)))
}

/// The reply of `XPENDING` without a range: number and ends of the pending ids, and the number for each consumer.
fn summary(group: &Group) -> Reply {
    let Some((first, last)) = group.pending_ends() else {
        return Reply::Array(vec![Reply::Int(0), Reply::Nil, Reply::Nil, Reply::NilArray]);
    };
    let busy = group.consumers().filter(|(_, consumer)| !consumer.is_empty());
    let busy = busy.map(|(name, consumer)| {
        let name = Reply::Bulk(Bytes::copy_from_slice(name));
        Reply::Array(vec![name, Reply::bulk(consumer.len().to_string())])
    });
    let consumers = Reply::Array(busy.collect());
    Reply::Array(vec![
        Reply::count(group.pending_len()),
        id_reply(first),
        id_reply(last),
        consumers,
    ])
}

fn xpending(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (key, name) = (a.key()?, a.key()?);
    let mut min_idle = 0;
    let mut rest = a.all();
    // Like in Redis, surplus arguments are ignored.
    if !(rest.is_empty() || (3..=6).contains(&rest.len())) {
        return Err(Reply::syntax());
    }
    if rest
        .first()
        .is_some_and(|word| word.eq_ignore_ascii_case(b"IDLE"))
    {
        min_idle = parse_i64(&rest[1]).ok_or_else(Reply::not_an_integer)?;
        rest = &rest[2..];
    }
    let wanted = match rest {
        [] => None,
        [from, to, count, ..] => {
            let count = parse_i64(count).ok_or_else(Reply::not_an_integer)?;
            let span = (ids::start(from)?, ids::end(to)?);
            Some((span, usize::try_from(count).unwrap_or(0), rest.get(3)))
        }
        _ => return Err(Reply::syntax()),
    };
    let stream = read(view, &key)?;
    let group = stream.and_then(|stream| stream.group(&name));
    let group = group.ok_or_else(|| no_group(&key, &name))?;
    let Some(((from, to), count, consumer)) = wanted else {
        return Ok(summary(group));
    };
    let idle = |at: u64| i64::try_from(view.now().saturating_sub(at)).unwrap_or(i64::MAX);
    let pending: Box<dyn Iterator<Item = Id>> = match consumer.map(|consumer| group.consumer(consumer)) {
        None => Box::new(group.pending(from).map(|(id, _)| id)),
        Some(None) => Box::new(std::iter::empty()),
        Some(Some(consumer)) => Box::new(consumer.pending(from)),
    };
    let pending = pending.take_while(|id| *id <= to);
    let pending = pending.filter_map(|id| Some((id, group.pending_of(id)?)));
    let rows = pending
        .filter(|(id, pending)| min_idle <= 0 || idle(pending.at) >= min_idle || group.is_released(*id));
    let rows = rows.take(count).map(|(id, pending)| {
        let is_released = group.is_released(id);
        Reply::Array(vec![
            id_reply(id),
            Reply::Bulk(Bytes::copy_from_slice(&pending.consumer)),
            Reply::Int(if is_released { -1 } else { idle(pending.at) }),
            times(pending.times),
        ])
    });
    Ok(Reply::Array(rows.collect()))
}
