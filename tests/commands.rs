//! Generates `docs/commands.md` from the command table, and fails if the page is out of date. To write it anew, run
//! `QUORATE_WRITE_DOCS=1 cargo test --test commands`.

#![allow(clippy::disallowed_methods)] // Clocks: this is no simulation.

#[path = "commands/redis.rs"]
mod beside_redis;
#[path = "commands/client.rs"]
mod client;
#[path = "support/deadline.rs"]
mod deadline;
#[path = "commands/limits.rs"]
mod limits;
#[path = "commands/newer.rs"]
mod newer;
#[path = "differential/redis.rs"]
#[allow(dead_code)]
mod redis;
#[path = "golden/resp.rs"]
#[allow(dead_code)]
mod resp;
#[path = "support/skip.rs"]
mod skip;

use std::collections::BTreeSet;
use std::fmt::Write;
use std::path::Path;

use bytes::Bytes;
use quorate::gateway::catalogue::errors::MISSING;
use quorate::gateway::catalogue::table::{self, GATEWAY_COMMANDS};
use quorate::machine::commands::{COMMANDS, Movable, Spec, find, parse};
use quorate::machine::{Command, Touches};
use quorate::txn::Plan;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/commands.md");

/// An example of the command, with two keys if it can have several.
fn sample(spec: &'static Spec) -> Command {
    let mut args: Vec<&str> = match (spec.keys, spec.movable) {
        ((1, 1, _), Some(Movable::Counted(_))) => vec!["k1", "1", "k2"],
        (_, Some(Movable::Counted(1))) => vec!["0", "2", "k1", "k2"],
        (_, Some(Movable::Counted(_))) => vec!["2", "k1", "k2"],
        (_, Some(Movable::CountedPairs)) => vec!["2", "k1", "1", "k2", "1"],
        ((1, -2, 1), _) => vec!["k1", "k2", "0"],
        ((1, 2 | -1, 1), _) => vec!["k1", "k2"],
        ((1, -1, 2), _) => vec!["k1", "1", "k2", "1"],
        ((1, -1, 3), _) => vec!["k1", "0", "1", "k2", "0", "1"],
        ((1, ..), _) => vec!["k1"],
        _ => vec![],
    };
    let least = usize::try_from(spec.arity.abs() - 1).expect("a number of arguments");
    // Commands whose arguments are parsed need valid ones after their keys.
    args.extend(match spec.name {
        "lmove" => &["LEFT", "LEFT"][..],
        "blmove" => &["LEFT", "LEFT", "0"],
        "lmpop" | "blmpop" => &["LEFT"],
        "zmpop" | "bzmpop" => &["MIN"],
        "brpoplpush" => &["0"],
        "xread" => &["STREAMS", "k1", "k2", "0", "0"],
        "xreadgroup" => &["GROUP", "g", "c", "STREAMS", "k1", "k2", ">", ">"],
        "xgroup" => &["DESTROY", "k1", "g"],
        "xinfo" => &["STREAM", "k1"],
        "json.debug" => &["MEMORY", "k1"],
        "object" => &["ENCODING", "k1"],
        "bitop" => &["AND", "k1", "k2"],
        "xadd" => &["*", "f", "v"],
        _ => &[],
    });
    args.resize(args.len().max(least), "1");
    let args: Vec<Bytes> = args
        .into_iter()
        .map(|arg| Bytes::copy_from_slice(arg.as_bytes()))
        .collect();
    parse(spec, &args).unwrap_or_else(|reply| unreachable!("{}: {reply:?}", spec.name))
}

/// The page's column on how the command runs if its keys lie on several shards.
fn over_shards(command: &Command) -> &'static str {
    let keys = match command.touches() {
        Touches::Keys(keys) => keys.len(),
        Touches::Shard(_) => return "one shard after another, as the cursor says",
        Touches::Everything => return "on all shards at one moment",
    };
    if matches!(command, Command::Eval(_)) {
        return "reads its keys, runs at the gateway, commits if nothing has changed";
    }
    let shard_of = |key: &[u8]| u16::from(key == b"k2");
    if keys < 2 {
        "one shard"
    } else if Plan::new(std::slice::from_ref(command), &[], 2, &shard_of).is_some() {
        "each shard does its part, in one transaction"
    } else if command.split().is_some() {
        "finds the elements, then takes or moves them if nothing has changed"
    } else {
        "reads all values, computes at the gateway, commits if nothing has changed"
    }
}

fn page() -> String {
    let mut page = String::from(
        "# Commands\n\n\
         Generated from the command table by `QUORATE_WRITE_DOCS=1 cargo test --test commands`. Commands behave as in Redis 7.0, and \
         their keys may lie on any shards; `tests/differential.rs` compares the two. Commands and options that came later behave as in Redis \
         8.8, or as in Valkey 9.2 if only that has them.\n\n\
         Arity counts the command's name; a negative arity is a minimum. A write on one shard takes one round of its Raft group, a write \
         over several shards one round of all groups that take part. Reads add nothing to the log. Commands that read first, as the \
         tables say, take that much longer.\n",
    );
    let groups: BTreeSet<&str> = COMMANDS.iter().map(|spec| spec.group).collect();
    for group in groups {
        let _ = write!(
            page,
            "\n## {group}\n\n| command | arity | kind | over several shards | what it does |\n|---|---|---|---|---|\n"
        );
        for spec in COMMANDS.iter().filter(|spec| spec.group == group) {
            let command = sample(spec);
            let kind = if command.is_write() { "write" } else { "read" };
            let (name, over) = (spec.name.to_uppercase(), over_shards(&command));
            let _ = writeln!(
                page,
                "| `{name}` | {} | {kind} | {over} | {} |",
                spec.arity, spec.summary
            );
        }
    }
    page.push_str(
        "\n## Connection, transactions, server\n\n| command | arity | what it does |\n|---|---|---|\n",
    );
    for own in GATEWAY_COMMANDS {
        let _ = writeln!(
            page,
            "| `{}` | {} | {} |",
            own.name.to_uppercase(),
            own.arity,
            own.summary
        );
    }
    // Subcommands that work on data have rows beside their container, and aren't counted.
    let whole = COMMANDS.iter().filter(|spec| !spec.name.contains('|'));
    let here = whole.count() + GATEWAY_COMMANDS.len();
    let missing = MISSING.iter().flat_map(|(_, _, names)| *names);
    let missing = missing.filter(|name| !name.ends_with('*')).count();
    let _ = write!(
        page,
        "\n## Not supported\n\nQuorate has {here} commands. {missing} commands and subcommands of Redis 8 and Valkey 9 are missing, as \
         are those of modules other than JSON; they reply with an error that says so.\n\n\
         | what | why | commands |\n|---|---|---|\n"
    );
    for (what, why, names) in MISSING {
        let names: Vec<String> = names
            .iter()
            .map(|name| format!("`{}`", name.to_uppercase()))
            .collect();
        let _ = writeln!(page, "| {what} | {why} | {} |", names.join(" "));
    }
    page.push_str(
        "\nThe other commands have all options that `COMMAND DOCS` of Redis 8.8 and Valkey 9.1 lists, except these:\n\n\
         | command | option | why |\n|---|---|---|\n",
    );
    for (name, options, why) in newer::MISSING_OPTIONS {
        let _ = writeln!(
            page,
            "| `{}` | `{options}` | {why} |",
            name.replace('|', " ").to_uppercase()
        );
    }
    page.push_str(
        "| `SCRIPT DEBUG` | `YES`, `SYNC`, an engine's name | there is no debugger for scripts |\n\
         | `ACL SETUSER` | Valkey's rules for databases | users are as in Redis 7 |\n\n\
         Some replies lack newer fields: the id and the timestamps of an entry in `ACL LOG`, `watch` and `io-thread` in `CLIENT LIST`, \
         and Valkey's ids of shards and availability zones in `CLUSTER SHARDS`, `CLUSTER SLOTS` and `HELLO`.\n\
         \n## Differences from Redis 7.0\n\n\
         - `INCRBYFLOAT`, `HINCRBYFLOAT` and `INCREX` add decimal numbers exactly, and refuse results that a double cannot hold. Redis rounds to 64 \
         bits of mantissa and goes up to 1e4932.\n\
         - A key is gone from the millisecond of its expiry time on; in Redis only after that millisecond.\n\
         - A timeout whose milliseconds don't fit into 63 bits is `out of range`; Redis 7.0 calls it negative, or waits.\n\
         - A read-only script may call `PFCOUNT`. Redis refuses that, since the command may cache its result.\n\
         - A pattern in a script that backtracks endlessly is stopped like any other code. In Redis it blocks all clients for good.\n\
         - A match in a script may keep 262,144 alternatives open, one for each item that repeats or is optional (`*`, `+`, `-`, `?`). \
         More are the error `pattern too complex`; they crash a Redis server.\n\
         - A number of 2^63 or more that a script returns becomes the largest integer; that includes 2^63 - 1, which Lua rounds up. In \
         Redis the result is undefined, usually the smallest integer.\n\
         - A score of zero has no sign. Redis keeps the sign in large sorted sets and loses it in small ones.\n\
         - Where the order of members and fields is undefined, it is not the order of Redis. But as in Redis, a hash with up to 512 \
         fields keeps them in the order in which they were added, unless a name or value has over 64 bytes.\n\
         - `XADD … ~` and `XTRIM … ~` trim exactly, but remove at most LIMIT entries (10,000 by default). Redis removes whole nodes of \
         100 entries.\n\
         - A consumer that is blocked in `XREADGROUP` gets `NOGROUP` when the stream or the group is deleted, as in Redis 7.2.\n\
         - Consumer groups behave as in Redis 8.8: `lag` and `entries-read` stay right after `XTRIM` and `XDEL`; `XREADGROUP`, `XCLAIM` and \
         `XAUTOCLAIM` create their consumer and reset its `idle` even if it gets nothing; `XINFO` has `inactive` and `active-time`.\n\
         - `WATCH` also notices changes to a stream's groups (`XREADGROUP`, `XACK`, `XCLAIM`, `XAUTOCLAIM`, `XGROUP`, `XSETID`). In Redis \
         it does not.\n\
         - `GEOSEARCH` and similar commands find members beyond the 180th meridian. Redis misses them if the center's own square is at \
         the edge of the map.\n\
         - `BYPOLYGON` takes at most 10,000 vertices. Its edges don't cross the 180th meridian.\n\
         - For `GEOPOS` and similar commands, a member of a sorted set whose score is not a position lies at the edge of the map. In \
         Redis its position is undefined.\n\
         - `SORT … ALPHA` compares all bytes. Redis compares by the locale of its process and up to a zero byte, unless it stores the \
         result.\n\
         - `RESTORE` checks the whole payload, as Redis does with `sanitize-dump-payload yes`, and refuses bytes after the value. It \
         accepts and ignores `IDLETIME` and `FREQ`. `DUMP` and `RESTORE` have limits: `DUMPED_BYTES_MAX`, `BULK_BYTES_MAX`. Quorate \
         compresses what Redis compresses, but not to the same bytes.\n\
         - `MRESTORE` is Quorate's own. It does for each key what `RESTORE key unix-ms payload REPLACE ABSTTL` does, and writes none if any \
         argument is wrong. `DUMPED_BYTES_MAX` limits all values together. `quorate restore` uses it.\n\
         - `OBJECT ENCODING` depends on the current size: a collection that has shrunk counts as small again.\n\
         - After a refused `SELECT`, `AUTH`, `WATCH` or `MULTI`, the commands that rely on it \
         [are refused](connections.md#refused-commands-that-set-state).\n\
         - `CONFIG SET` changes [the whole cluster, for good](settings.md), so `CONFIG REWRITE` has nothing to do. Settings that tune Redis's \
         encodings, background work, append-only file and replication are kept, but have no effect. Others that can't be changed are \
         refused with the reason.\n\
         - `INFO`, `SLOWLOG`, `LATENCY`, `MONITOR` and `CLIENT LIST` concern the node that gets the command; `# Keyspace` \
         and `DBSIZE` concern the cluster. Memory and processor time are those of the process. `expired_keys` and similar fields count on \
         all replicas of the node. `keyspace_hits` and `keyspace_misses` count where a read is answered, usually at the shard's leader. \
         `rdb_changes_since_last_save` is in bytes of log.\n\
         - `INFO` says `aof_enabled:1`, because the journal makes writes durable. There is no file in Redis's format, so the setting \
         `appendonly` is `no`.\n\
         - `SHUTDOWN` always hands the node's groups over, as with `FAILOVER`. `SAFE` refuses if a group would be left without a quorum.\n\
         - Pipelined commands that arrive together are timed together. `LATENCY HISTOGRAM` and `SLOWLOG` show the time of all for each of them, \
         and `SLOWLOG` has one entry for all; `usec` in `# Commandstats` is a command's share.\n\
         - `MONITOR` shows requests when they arrive, also in MULTI, but no commands of scripts. `CLIENT PAUSE` does not delay `CLIENT` \
         commands. It concerns all linked nodes, and replies when all earlier requests there have ended, or when the pause is over.\n\
         - `SAVE` and `BGSAVE` write snapshots of the node's replicas; acknowledged writes are on disk without them. `WAIT` returns how \
         many other replicas have the connection's writes, for the shard with the fewest, and waits for at most 60 s (`WAIT_MS_MAX`). \
         With three replicas, at least one of the two others has every acknowledged write.\n\
         - `SYNC` and `PSYNC` send all data as an RDB file, and then [later writes](moving.md#a-redis-as-a-replica).\n\
         - `WAITAOF` counts like `WAIT`, since acknowledged writes are on disk. `SUNIONCARD … APPROX` counts exactly.\n\
         - `MEMORY USAGE` returns Quorate's bytes, and samples nothing. `DEBUG` needs `debug_commands = true` in the config file and has \
         few subcommands; its digests are not those of Redis.\n\
         - A command or transaction whose reply would be larger than `REPLIES_BYTES_MAX` (`src/base/limits.rs`) is refused, and has no \
         effect.\n\
         - If a command's keys lie on several shards and it has to read all their values, it is refused when these don't fit into a \
         reply.\n",
    );
    page
}

#[test]
fn the_commands_page_is_up_to_date() {
    let page = page();
    if std::env::var_os("QUORATE_WRITE_DOCS").is_some() {
        std::fs::write(Path::new(PAGE), &page).expect("the page is written");
    }
    let written = std::fs::read_to_string(Path::new(PAGE)).expect("the page is there");
    assert!(
        written == page,
        "docs/commands.md is out of date: see the first lines of tests/commands.rs"
    );
}

#[test]
fn each_command_is_listed_once_in_lower_case() {
    let missing = MISSING.iter().flat_map(|(_, _, names)| names.iter().copied());
    let here = COMMANDS
        .iter()
        .map(|spec| spec.name)
        .chain(GATEWAY_COMMANDS.iter().map(|own| own.name));
    let mut seen = BTreeSet::new();
    for name in here.chain(missing.clone()) {
        assert!(seen.insert(name), "{name} is there twice");
        assert_eq!(name, name.to_lowercase());
    }
    for name in missing {
        assert!(find(name.as_bytes()).is_none() && table::find(name.as_bytes()).is_none());
    }
    for spec in COMMANDS {
        assert!(
            find(spec.name.to_uppercase().as_bytes()).is_some(),
            "{}",
            spec.name
        );
    }
}
