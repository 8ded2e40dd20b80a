//! `OBJECT` and `MEMORY USAGE`: how a key's value is stored, and how much memory it takes.

use super::args::{Args, parse_i64, subcommand};
use super::{Done, View};
use crate::keyspace::object::cost;
use crate::rdb;
use crate::values::{Kind, ValueRef};
use quorate_base::Reply;
use quorate_base::database::split;

commands! {
    "memory|usage" "Bytes that a key and its value take; `MEMORY USAGE key`." {
        run: Called(memory_usage), arity: -2, keys: At(&[key_at(1, "RO")]), across: OneKey,
        access: Looks, misses: NoKey, reply: AnySize, work: Arguments,
        examples: "flat: zset; flat: stream; linear: hash SAMPLES 0",
        since: Rules::FIRST, version: "4.0.0", group: "server", acl: &[Slow], tags: &[], docs: AS_REDIS,
    }
    "object" "ENCODING, REFCOUNT of what a key holds." {
        run: Container(object, OBJECT), arity: -2, keys: At(&[key_at(2, "RO")]), across: OneKey,
        access: Looks, misses: NoKey, reply: AnySize, work: Arguments,
        examples: "flat: ENCODING set; flat: ENCODING string; flat: REFCOUNT list",
        since: Rules::FIRST, version: "2.2.3", group: "generic", acl: &[Slow], tags: &[Shares(Sharing::Unnumbered)],
        docs: AS_REDIS,
    }
}

/// Redis stores strings up to this length in one allocation with their header.
const EMBEDDED_BYTES_MAX: usize = 44;

subcommands! {
    OBJECT:
    "object|encoding" {
        arity: 3, role: Role::Reads, keys: &[key_at(2, "RO")], version: "2.2.3", acl: &[Keyspace, Slow],
        tags: &[Tip("nondeterministic_output")], docs: AS_REDIS,
    }
    "object|refcount" {
        arity: 3, role: Role::Reads, keys: &[key_at(2, "RO")], version: "2.2.3", acl: &[Keyspace, Slow],
        tags: &[Tip("nondeterministic_output")], docs: AS_REDIS,
    }
    "object|idletime" {
        arity: 3, role: Role::Reads, keys: &[key_at(2, "RO")], version: "2.2.3", acl: &[Keyspace, Slow],
        tags: &[Tip("nondeterministic_output")], docs: AS_REDIS,
    }
    "object|freq" {
        arity: 3, role: Role::Reads, keys: &[key_at(2, "RO")], version: "4.0.0", acl: &[Keyspace, Slow],
        tags: &[Tip("nondeterministic_output")], docs: AS_REDIS,
    }
    "object|help" {
        arity: 2, role: Role::Help, keys: &[], version: "6.2.0", acl: &[Keyspace, Slow], tags: &[], docs: AS_REDIS,
    }
}

/// Whether these are the arguments of `OBJECT IDLETIME` or `OBJECT FREQ`. No single replica can answer these.
#[must_use]
pub fn asks_for_access(args: &[bytes::Bytes]) -> bool {
    let is = |word: &str| args[0].eq_ignore_ascii_case(word.as_bytes());
    args.len() == 2 && (is("idletime") || is("freq"))
}

fn help() -> Reply {
    let lines = [
        "OBJECT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        "ENCODING <key>",
        "    How Redis would hold what is there.",
        "FREQ <key>",
        "    How often it was used of late.",
        "IDLETIME <key>",
        "    Seconds since it was used.",
        "REFCOUNT <key>",
        "    Always 1.",
        "HELP",
        "    This.",
    ];
    Reply::Array(lines.map(|line| Reply::Simple(line.into())).into())
}

/// Redis's name of the encoding that it would use for a new value like this. (In Redis, a collection that has grown
/// keeps its encoding when it shrinks.)
fn encoding(value: ValueRef<'_>) -> &'static str {
    let packed = rdb::is_packed(value);
    match value.kind() {
        None => match value.as_str() {
            Some(text) if text.len() > EMBEDDED_BYTES_MAX => "raw",
            Some(text) if parse_i64(&text.whole()).is_some() => "int",
            _ => "embstr",
        },
        Some(Kind::List) => "quicklist",
        Some(Kind::Set) if packed => "intset",
        Some(Kind::Hash) if packed && value.next_expiry().is_some() => "listpackex",
        Some(Kind::Hash | Kind::Zset) if packed => "listpack",
        Some(Kind::Set | Kind::Hash) => "hashtable",
        Some(Kind::Zset) => "skiplist",
        Some(Kind::Stream) => "stream",
        Some(Kind::Json) => "raw",
    }
}

fn object(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (word, _) = subcommand(a, OBJECT)?;
    if word == "help" {
        return Ok(help());
    }
    let key = a.key()?;
    let Some((value, _)) = view.get(&key) else {
        return Ok(Reply::Nil);
    };
    match word.as_str() {
        "encoding" => Ok(Reply::bulk(encoding(value))),
        "refcount" => Ok(Reply::Int(1)),
        "freq" => Err(Reply::err(
            "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when switching \
             between policies at runtime LRU and LFU data will take some time to adjust.",
        )),
        _ => Err(Reply::err(
            "ERR the time of the last access is known to nodes, not to transactions and scripts: ask outside of them",
        )),
    }
}

/// `MEMORY USAGE key [SAMPLES count]`. `count` is ignored, because the size of a collection is known without sampling.
fn memory_usage(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let key = a.key()?;
    for pair in a.all().chunks(2) {
        match pair {
            [word, count] if word.eq_ignore_ascii_case(b"samples") => match parse_i64(count) {
                None => return Err(Reply::not_an_integer()),
                Some(count) if count < 0 => return Err(Reply::syntax()),
                Some(_) => {}
            },
            _ => return Err(Reply::syntax()),
        }
    }
    let Some((value, expires)) = view.get(&key) else {
        return Ok(Reply::Nil);
    };
    let bytes = cost(split(&key).1, value, expires, view.rules());
    Ok(Reply::Int(i64::try_from(bytes).unwrap_or(i64::MAX)))
}
