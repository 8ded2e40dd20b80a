//! Generates `docs/commands.md` from the command table, and fails if the page is out of date. To write it anew, run
//! `QUORATE_WRITE_DOCS=1 cargo test --test server commands`.

#![allow(clippy::disallowed_methods)] // Clocks: this is no simulation.

mod client;
mod limits;
mod newer;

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
         Generated from the command table by `QUORATE_WRITE_DOCS=1 cargo test --test server commands`. Commands behave as in Redis 7.0, and \
         their keys may lie on any shards; `tests/differential` compares the two. Commands and options that came later behave as in Redis \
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
         \n[Differences from Redis](differences.md) lists how supported commands differ.\n",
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
        "docs/commands.md is out of date: see the first lines of tests/commands"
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
