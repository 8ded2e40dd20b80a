//! Compares `COMMAND` and its subcommands with Redis 7.0. `KNOWN` lists the intended differences.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Bytes, BytesMut};
use quorate::gateway::catalogue::command;
use quorate::gateway::catalogue::facts;
use quorate::machine::gateway_commands::Listed;
use quorate::resp::{Protocol, encode};

use test_support::redis::{Connection, Server};
use test_support::resp::{Reply, read_reply, render};

use crate::in_process;

/// Commands whose arity differs from Redis's, and the argument that Quorate adds.
const KNOWN: &[(&str, &str)] = &[
    ("exec", "conditions, as in Valkey 9.2"),
    ("multi", "MULTI STRICT"),
    ("zrank", "WITHSCORE, as since Redis 7.2"),
    ("zrevrank", "WITHSCORE, as since Redis 7.2"),
];

/// Commands that have got options since Redis 7.0, which `newer.rs` checks.
const EXTENDED: &str = "bitcount bitop client|kill client|list geosearch geosearchstore hscan set shutdown xadd xread xreadgroup xtrim \
                        zinter zinterstore zscan zunion zunionstore";

fn words(text: &str) -> Vec<Vec<u8>> {
    text.split(' ').map(|word| word.as_bytes().to_vec()).collect()
}

fn ours(args: &[Vec<u8>]) -> Reply {
    ours_in(args, Protocol::Resp3)
}

fn ours_in(args: &[Vec<u8>], protocol: Protocol) -> Reply {
    let args: Vec<Bytes> = args[1..].iter().cloned().map(Bytes::from).collect();
    let mut out = BytesMut::new();
    encode(&command::command(&args), protocol, &mut out).expect("a reply encodes");
    read_reply(&mut &out[..]).expect("what is encoded can be read")
}

/// Sorts sets, and removes the notes from key specifications, since Quorate has none.
fn comparable(reply: Reply) -> Reply {
    match reply {
        Reply::List("~", items) => {
            let mut items: Vec<Reply> = items.into_iter().map(comparable).collect();
            items.sort_by_cached_key(render);
            Reply::List("~", items)
        }
        Reply::List(mark, items) => Reply::List(mark, items.into_iter().map(comparable).collect()),
        Reply::Map(pairs) => {
            let is_note = |key: &Reply| matches!(key, Reply::Bulk(name) if name == b"notes");
            let pairs = pairs.into_iter().filter(|(key, _)| !is_note(key));
            Reply::Map(pairs.map(|(key, value)| (key, comparable(value))).collect())
        }
        other => other,
    }
}

/// Collects the rows of all commands and subcommands by name.
fn rows(reply: Reply, all: &mut BTreeMap<String, Vec<String>>) {
    let Reply::List(_, list) = reply else { return };
    for row in list {
        let Reply::List(_, mut fields) = row else { continue };
        rows(fields.pop().expect("ten fields"), all);
        let name = render(&fields[0]).trim_matches('"').to_owned();
        all.insert(
            name,
            fields
                .into_iter()
                .map(|field| render(&comparable(field)))
                .collect(),
        );
    }
}

fn redis() -> Option<(Server, Connection)> {
    let server = Server::start()?;
    let connection = Connection::open(server.addr, Protocol::Resp3);
    Some((server, connection))
}

/// Whether a command's declaration says that a Redis 7.0 server lacks it.
fn is_newer(name: &str) -> bool {
    let fact = facts::find(name.as_bytes()).expect("described");
    let is_later =
        matches!(fact.listed, Listed::Since(version) if version.starts_with("quorate") || version > "7.1");
    is_later || ["json", "sentinel"].contains(&fact.group)
}

#[test]
fn command_describes_every_command_as_redis_does() {
    let Some((_server, mut redis)) = redis() else {
        return;
    };
    let (mut here, mut there) = (BTreeMap::new(), BTreeMap::new());
    rows(ours(&words("COMMAND")), &mut here);
    rows(redis.call(&words("COMMAND")), &mut there);
    let mut differences = Vec::new();
    for (name, mut fields) in here {
        let Some(theirs) = there.get(&name) else {
            assert!(is_newer(&name), "{name} is not a command of Redis");
            continue;
        };
        if KNOWN.iter().any(|(known, _)| *known == name) {
            assert_ne!(
                fields[1], theirs[1],
                "{name} has the arity of Redis: remove it from KNOWN"
            );
            // The conditions of `EXEC` have keys, which also shows in its flags and key specifications.
            let differing: &[usize] = if name == "exec" { &[1, 2, 8] } else { &[1] };
            for &at in differing {
                fields[at].clone_from(&theirs[at]);
            }
        }
        for (ours, theirs) in fields.iter().zip(theirs).filter(|(ours, theirs)| ours != theirs) {
            differences.push(format!("{name}\n  redis:   {theirs}\n  quorate: {ours}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

/// The pairs of a map, which is a flat array in RESP2.
fn pairs(reply: Reply) -> Vec<(Reply, Reply)> {
    match reply {
        Reply::Map(pairs) => pairs,
        Reply::List(_, items) => {
            let mut items = items.into_iter();
            std::iter::from_fn(|| Some((items.next()?, items.next()?))).collect()
        }
        _ => Vec::new(),
    }
}

/// Collects the fields of all commands and subcommands by name. Summaries are left out, because Quorate has its own.
fn docs(reply: Reply, all: &mut BTreeMap<String, Vec<String>>) {
    for (name, about) in pairs(reply) {
        let mut fields = Vec::new();
        for (field, value) in pairs(about) {
            match render(&field).trim_matches('"') {
                "subcommands" => docs(value, all),
                "summary" => {}
                "arguments"
                    if EXTENDED
                        .split(' ')
                        .any(|other| other == render(&name).trim_matches('"')) => {}
                field => fields.push(format!("{field}: {}", render(&value))),
            }
        }
        all.insert(render(&name).trim_matches('"').to_owned(), fields);
    }
}

#[test]
fn command_docs_describes_versions_and_arguments_as_redis_does() {
    let Some((server, _)) = redis() else {
        return;
    };
    let mut differences = Vec::new();
    for protocol in [Protocol::Resp2, Protocol::Resp3] {
        let (mut here, mut there) = (BTreeMap::new(), BTreeMap::new());
        let args = words("COMMAND DOCS");
        docs(ours_in(&args, protocol), &mut here);
        docs(Connection::open(server.addr, protocol).call(&args), &mut there);
        assert!(here.len() > 300, "{} commands in {protocol:?}", here.len());
        let differs = |name: &String, fields: &Vec<String>| {
            let is_known = KNOWN.iter().any(|(known, _)| known == name);
            !is_known && there.get(name).is_some_and(|theirs| theirs != fields)
        };
        for (name, fields) in here.iter().filter(|(name, fields)| differs(name, fields)) {
            let (theirs, ours) = (there[name].join("\n    "), fields.join("\n    "));
            differences.push(format!("{name}\n  redis:\n    {theirs}\n  quorate:\n    {ours}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn every_command_has_a_summary() {
    fn without(reply: Reply, all: &mut Vec<String>) {
        for (name, about) in pairs(reply) {
            let mut has = false;
            for (field, value) in pairs(about) {
                match render(&field).trim_matches('"') {
                    "summary" => has = true,
                    "subcommands" => without(value, all),
                    _ => {}
                }
            }
            if !has {
                all.push(render(&name));
            }
        }
    }
    let mut all = Vec::new();
    without(ours(&words("COMMAND DOCS")), &mut all);
    assert!(all.is_empty(), "redis-cli shows (null) for {all:?}");
}

#[test]
fn rules_can_name_every_command_of_redis() {
    let Some((_server, mut redis)) = redis() else {
        return;
    };
    let mut there = BTreeMap::new();
    rows(redis.call(&words("COMMAND")), &mut there);
    for name in there.keys() {
        assert!(facts::find(name.as_bytes()).is_some(), "{name} is not declared");
    }
}

#[test]
fn command_getkeys_returns_the_keys_and_flags_of_redis() {
    let Some((_server, mut redis)) = redis() else {
        return;
    };
    let calls = "
        GET k|MSET a 1 b 2|SET k v|SET k v EX 10 GET|SET k v NX|BITFIELD k GET u8 0|BITFIELD k SET u8 0 1 GET u8 0
        BITFIELD k INCRBY u8 0 1|BITFIELD_RO k GET u8 0|SORT k BY w_* GET # LIMIT 0 10 STORE d|SORT k|SORT_RO k BY w_*
        SORT k BY store GET x|SORT k BY store GET x STORE a STORE b|ZUNIONSTORE d 2 a b WEIGHTS 1 2|ZUNION 2 a b|ZUNION 3 a b|ZUNION x a b
        EVAL script 2 a b c|EVAL script 0|EVALSHA_RO x 1 k|XREAD COUNT 1 STREAMS a b 0 0|XREAD COUNT 1 2 3
        XREADGROUP GROUP g c STREAMS a b c > > >|XGROUP CREATE k g $|XINFO STREAM k|MEMORY USAGE k|MEMORY STATS|FCALL f 2 a b|OBJECT ENCODING k|OBJECT k
        GEORADIUS k 1 1 1 km STORE d|GEORADIUS k 1 1 1 km STOREDIST d|GEORADIUS k 1 1 1 km|GEOSEARCHSTORE d s FROMMEMBER m BYRADIUS 1 km
        BLPOP a b c 0|BLMPOP 0 2 a b LEFT|LMPOP 1 a LEFT|BLMOVE a b LEFT RIGHT 0|SMOVE a b m|RENAME a b|COPY a b
        BITOP AND d a b|PFMERGE d a b|PFCOUNT a b|SINTERCARD 2 a b|SINTERSTORE d a b|LCS a b|GETDEL k|GETEX k
        RESTORE k 0 x|DUMP k|WATCH a b|UNWATCH|PING|PUBLISH c m|SPUBLISH c m|SUBSCRIBE a b|NOPE x|GET|GET a b|MSET a
        DEL a b|EXISTS a a|HSET k f v|ZADD k 1 m|XADD k * f v|SCRIPT LOAD x|CLIENT ID x|COMMAND COUNT x";
    for call in calls
        .split(['|', '\n'])
        .map(str::trim)
        .filter(|call| !call.is_empty())
    {
        for sub in ["GETKEYS", "GETKEYSANDFLAGS"] {
            let args = words(&format!("COMMAND {sub} {call}"));
            let (ours, theirs) = (render(&ours(&args)), render(&redis.call(&args)));
            assert_eq!(ours, theirs, "COMMAND {sub} {call}");
        }
    }
}

#[test]
fn command_has_the_errors_and_filters_of_redis() {
    let Some((server, mut redis)) = redis() else {
        return;
    };
    let calls = [
        "COMMAND NOPE",
        "COMMAND COUNT x",
        "COMMAND GETKEYS",
        "COMMAND GETKEYS GET",
        "COMMAND HELP x",
        "COMMAND LIST x",
        "COMMAND LIST FILTERBY x y",
        "COMMAND LIST FILTERBY MODULE x",
        "COMMAND LIST FILTERBY ACLCAT nope",
        "COMMAND LIST FILTERBY ACLCAT HyperLogLog x",
        "COMMAND INFO nope",
        "COMMAND INFO xinfo|nope nope|x",
        "COMMAND INFO xinfo|stream XINFO|GROUPS get|x xinfo|stream|x",
        "COMMAND DOCS nope",
    ];
    let mut older = Connection::open(server.addr, Protocol::Resp2);
    for call in calls {
        let args = words(call);
        assert_eq!(
            render(&comparable(ours(&args))),
            render(&comparable(redis.call(&args))),
            "{call}"
        );
        let ours = ours_in(&args, Protocol::Resp2);
        assert_eq!(render(&ours), render(&older.call(&args)), "{call} in RESP2");
    }
    let sorted = |reply: Reply| -> BTreeSet<String> {
        match reply {
            Reply::List(_, names) => names.iter().map(render).collect(),
            other => BTreeSet::from([render(&other)]),
        }
    };
    let known = sorted(redis.call(&words("COMMAND LIST")));
    for call in ["ACLCAT Stream", "ACLCAT geo", "PATTERN XINF*", "PATTERN z?nter*"] {
        let args = words(&format!("COMMAND LIST FILTERBY {call}"));
        let mut ours = sorted(ours(&args));
        // Others came after Redis 7.0.
        ours.retain(|name| known.contains(name));
        assert_eq!(ours, sorted(redis.call(&args)), "{call}");
    }
    let all = |reply: Reply| -> BTreeSet<String> {
        let names = sorted(reply).into_iter();
        names
            .filter(|name| name.contains("xinfo") || name.contains("script"))
            .collect()
    };
    let args = words("COMMAND LIST");
    assert_eq!(
        all(ours(&args)),
        all(redis.call(&args)),
        "subcommands are listed, too"
    );
}

#[test]
fn every_described_subcommand_exists() {
    let cluster = in_process::start(1, 1);
    let mut node = Connection::open(cluster.addrs()[0], Protocol::Resp3);
    let mut all = BTreeMap::new();
    rows(ours(&words("COMMAND")), &mut all);
    let mut unknown = Vec::new();
    // With the fewest arguments possible, so that most commands do nothing.
    for name in all.keys().filter(|name| name.contains('|')) {
        let mut args = words(&name.replace('|', " "));
        let few = usize::try_from(facts::find(name.as_bytes()).expect("described").arity.abs() - 1)
            .expect("a number");
        args.truncate(few.max(2));
        let reply = render(&node.call(&args));
        if reply.starts_with("(error)") && (reply.contains("unknown") || reply.contains("not supported")) {
            unknown.push(format!("{name}: {reply}"));
        }
    }
    assert!(unknown.is_empty(), "{}", unknown.join("\n"));
}
