//! `XINFO`: describes a stream, its groups and their consumers.

use bytes::Bytes;

use super::groups::{unknown_group, wrong_arguments};
use super::work;
use super::{View, entry, id_reply, progress, read, times};
use crate::Rules;
use crate::commands::Done;
use crate::commands::args::{Args, parse_i64, subcommand};
use crate::values::stream::{Consumer, Group, Id, Stream};
use quorate_base::{Millis, Reply};

commands! {
    "xinfo" "STREAM, GROUPS, CONSUMERS: returns all that is known of a stream." {
        run: Container(xinfo, XINFO), arity: -2, keys: At(&[key_at(2, "RO")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Handles(Part(work::described)),
        examples: "flat: STREAM stream; linear: STREAM stream FULL COUNT 0; linear: GROUPS groups; linear: CONSUMERS crowd busy",
        since: Rules::FIRST, version: "5.0.0", group: "stream", acl: &[Slow], tags: &[], docs: AS_REDIS,
    }
}

/// The most entries in a node of Redis's tree, for an estimate of the number of nodes.
const NODE_ENTRIES: usize = 100;

/// An internal subcommand, whose name no client would use. It replies an array with the last id of the stream, or an
/// empty one if there is no stream.
pub(crate) const LAST: &str = "\0last";

subcommands! {
    XINFO:
    "xinfo|stream" {
        arity: -3, role: Role::Reads, keys: &[key_at(2, "RO access")], version: "5.0.0", acl: &[Streams, Slow], tags: &[], docs: AS_REDIS,
    }
    "xinfo|groups" {
        arity: 3, role: Role::Reads, keys: &[key_at(2, "RO access")], version: "5.0.0", acl: &[Streams, Slow], tags: &[], docs: AS_REDIS,
    }
    "xinfo|consumers" {
        arity: 4, role: Role::Reads, keys: &[key_at(2, "RO access")], version: "5.0.0", acl: &[Streams, Slow],
        tags: &[Tip("nondeterministic_output")], docs: AS_REDIS,
    }
    "xinfo|help" {
        arity: 2, role: Role::Help, keys: &[], version: "5.0.0", acl: &[Streams, Slow], tags: &[], docs: AS_REDIS,
    }
    "xinfo|\0last" {
        arity: 3, role: Role::Internal, keys: &[key_at(2, "RO access")], version: "quorate-0.1.0", acl: &[], tags: &[], docs: AS_REDIS,
    }
}

fn help() -> Reply {
    let lines = [
        "XINFO <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        "CONSUMERS <key> <groupname>",
        "GROUPS <key>",
        "STREAM <key> [FULL [COUNT <count>]",
    ];
    Reply::Array(lines.map(|line| Reply::Simple(line.into())).into())
}

fn field(name: &'static str, value: Reply) -> (Reply, Reply) {
    (Reply::Bulk(Bytes::from_static(name.as_bytes())), value)
}

/// A number above `i64::MAX`, which only a client can have set, wraps to a negative one.
fn number(n: u64) -> Reply {
    Reply::Int(n.cast_signed())
}

fn name(name: &[u8]) -> Reply {
    Reply::Bulk(Bytes::copy_from_slice(name))
}

fn lag(stream: &Stream, group: &Group, rules: Rules) -> Reply {
    progress::lag(stream, group, rules).map_or(Reply::Nil, number)
}

/// A field about when a consumer last got an entry; -1 if it never did. Older rules have none.
fn activity(name: &'static str, ms: Option<Millis>, rules: Rules) -> Option<(Reply, Reply)> {
    (rules >= Rules::QUEUES).then(|| field(name, ms.map_or(Reply::Int(-1), number)))
}

fn xinfo(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (word, given) = subcommand(a, XINFO)?;
    if word == "help" {
        return Ok(help());
    }
    let key = a.key()?;
    let (now, rules) = (view.now(), view.rules());
    if word == LAST {
        let last = read(view, &key)?.map(|stream| id_reply(stream.last));
        return Ok(Reply::Array(last.into_iter().collect()));
    }
    let stream = read(view, &key)?.ok_or_else(|| Reply::err("ERR no such key"))?;
    match word.as_str() {
        "groups" => {
            let groups = stream.groups().map(|(group_name, group)| {
                Reply::Map(vec![
                    field("name", name(group_name)),
                    field("consumers", Reply::count(group.consumers().len())),
                    field("pending", Reply::count(group.pending_len())),
                    field("last-delivered-id", id_reply(group.delivered)),
                    field("entries-read", group.read.map_or(Reply::Nil, number)),
                    field("lag", lag(stream, group, rules)),
                ])
            });
            Ok(Reply::Array(groups.collect()))
        }
        "consumers" => {
            let group_name = a.next()?;
            let group = stream.group(group_name);
            let group = group.ok_or_else(|| unknown_group(&key, group_name))?;
            let consumers = group.consumers().map(|(consumer_name, consumer)| {
                let mut fields = vec![
                    field("name", name(consumer_name)),
                    field("pending", Reply::count(consumer.len())),
                    field("idle", number(now.saturating_sub(consumer.seen))),
                ];
                let inactive = consumer.active().map(|at| now.saturating_sub(at));
                fields.extend(activity("inactive", inactive, rules));
                Reply::Map(fields)
            });
            Ok(Reply::Array(consumers.collect()))
        }
        _ => about(stream, &given, a, now, rules),
    }
}

/// `XINFO STREAM key [FULL [COUNT n]]`, from `FULL` on.
fn about(stream: &Stream, given: &[u8], a: &mut Args<'_>, now: Millis, rules: Rules) -> Done {
    let mut full = None;
    if let Some(word) = a.word() {
        if word != "FULL" {
            return Err(wrong_arguments(a, given));
        }
        let count = match (a.word().as_deref(), a.next()) {
            (None, _) => 10,
            (Some("COUNT"), Ok(count)) => parse_i64(count).ok_or_else(Reply::not_an_integer)?,
            _ => return Err(wrong_arguments(a, given)),
        };
        if a.remaining() > 0 {
            return Err(wrong_arguments(a, given));
        }
        full = Some(match usize::try_from(count) {
            Err(_) => 10,
            Ok(0) => usize::MAX,
            Ok(count) => count,
        });
    }
    let nodes = stream.len().div_ceil(NODE_ENTRIES);
    let first = stream.first();
    let mut fields = vec![
        field("length", Reply::count(stream.len())),
        field("radix-tree-keys", Reply::count(nodes)),
        field("radix-tree-nodes", Reply::count(nodes + 1)),
        field("last-generated-id", id_reply(stream.last)),
        field("max-deleted-entry-id", id_reply(stream.max_deleted)),
        field("entries-added", number(stream.added)),
        field(
            "recorded-first-entry-id",
            id_reply(first.map_or(Id::ZERO, |(id, _)| id)),
        ),
    ];
    // Redis 8 has these always, Redis 7.0 never. So they are shown where they say something.
    if let Some(producers) = stream.producers() {
        let (tracked, messages) = producers.tracked(now);
        fields.extend([
            field("idmp-duration", number(producers.memory().seconds)),
            field("idmp-maxsize", number(producers.memory().messages)),
            field("pids-tracked", Reply::count(tracked)),
            field("iids-tracked", Reply::count(messages)),
            field("iids-added", number(producers.added)),
            field("iids-duplicates", number(producers.duplicates)),
        ]);
    }
    let Some(count) = full else {
        let edge = |found: Option<(Id, _)>| found.map_or(Reply::Nil, |(id, fields)| entry(id, fields));
        fields.extend([
            field("groups", Reply::count(stream.groups().len())),
            field("first-entry", edge(first)),
            field("last-entry", edge(stream.newest())),
        ]);
        return Ok(Reply::Map(fields));
    };
    let entries = stream.range(..).take(count).map(|(id, fields)| entry(id, fields));
    let groups = stream
        .groups()
        .map(|(group_name, group)| group_in_full(stream, group_name, group, count, rules));
    fields.extend([
        field("entries", Reply::Array(entries.collect())),
        field("groups", Reply::Array(groups.collect())),
    ]);
    Ok(Reply::Map(fields))
}

fn group_in_full(stream: &Stream, group_name: &[u8], group: &Group, count: usize, rules: Rules) -> Reply {
    let pending = group.pending(Id::ZERO).take(count).map(|(id, pending)| {
        Reply::Array(vec![
            id_reply(id),
            name(&pending.consumer),
            number(pending.at),
            times(pending.times),
        ])
    });
    let consumers = group
        .consumers()
        .map(|(consumer_name, consumer)| consumer_in_full(group, consumer_name, consumer, count, rules));
    let mut fields = vec![
        field("name", name(group_name)),
        field("last-delivered-id", id_reply(group.delivered)),
        field("entries-read", group.read.map_or(Reply::Nil, number)),
        field("lag", lag(stream, group, rules)),
        field("pel-count", Reply::count(group.pending_len())),
    ];
    if group.released_len() > 0 {
        fields.push(field("nacked-count", Reply::count(group.released_len())));
    }
    fields.extend([
        field("pending", Reply::Array(pending.collect())),
        field("consumers", Reply::Array(consumers.collect())),
    ]);
    Reply::Map(fields)
}

fn consumer_in_full(
    group: &Group,
    consumer_name: &[u8],
    consumer: &Consumer,
    count: usize,
    rules: Rules,
) -> Reply {
    let pending = consumer
        .pending(Id::ZERO)
        .filter_map(|id| Some((id, group.pending_of(id)?)));
    let pending = pending
        .take(count)
        .map(|(id, pending)| Reply::Array(vec![id_reply(id), number(pending.at), times(pending.times)]));
    let mut fields = vec![
        field("name", name(consumer_name)),
        field("seen-time", number(consumer.seen)),
    ];
    fields.extend(activity("active-time", consumer.active(), rules));
    fields.extend([
        field("pel-count", Reply::count(consumer.len())),
        field("pending", Reply::Array(pending.collect())),
    ]);
    Reply::Map(fields)
}
