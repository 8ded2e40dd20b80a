//! Generates `docs/commands.md` from the commands' declarations, and fails if the page is out of date. To write it anew, run
//! `QUORATE_WRITE_DOCS=1 cargo test --test server commands`.

#![allow(clippy::disallowed_methods)] // Clocks: this is no simulation.

mod client;
mod limits;
mod newer;

use std::collections::BTreeSet;
use std::fmt::Write;
use std::path::Path;

use quorate::gateway::catalogue::errors::MISSING;
use quorate::gateway::catalogue::table::{self, GATEWAY_COMMANDS};
use quorate::machine::commands::{Across, COMMANDS, Spec, find};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/commands.md");

/// The page's column on how the command runs if its keys lie on several shards.
fn over_shards(spec: &Spec) -> &'static str {
    match spec.across {
        Across::OneKey => "one shard",
        Across::AllKeys if spec.name == "scan" => "one shard after another, as the cursor says",
        Across::AllKeys => "on all shards at one moment",
        Across::ByShard | Across::ByKey(..) => "each shard does its part, in one transaction",
        Across::Elements(_) => "finds the elements, then takes or moves them if nothing has changed",
        Across::WholeValues if spec.group == "scripting" => {
            "reads its keys, runs at one leader, commits if nothing has changed"
        }
        Across::WholeValues => {
            "**moves values:** reads them, computes at one leader, commits if nothing has changed"
        }
    }
}

fn page() -> String {
    let mut page = String::from(
        "# Commands\n\n\
         Generated from the commands' declarations by `QUORATE_WRITE_DOCS=1 cargo test --test server commands`. Commands behave as in Redis 7.0, and \
         their keys may lie on any shards; `tests/differential` compares the two. Commands and options that came later behave as in Redis \
         8.8, or as in Valkey 9.2 if only that has them.\n\n\
         Arity counts the command's name; a negative arity is a minimum. A write on one shard takes one round of its Raft group, a write \
         over several shards one round of all groups that take part. Reads add nothing to the log. Commands that read first, as the \
         tables say, take that much longer.\n\n\
         On one shard, a command has the complexity that it has in Redis. A command that **moves values** over shards also costs as much as \
         its result is large, and its sources too if large ones are at different nodes. So `RENAME` and `COPY` take time by the \
         size of the value there. Give the keys the same hash tag to avoid that.\n",
    );
    let groups: BTreeSet<&str> = COMMANDS.iter().map(|spec| spec.group).collect();
    for group in groups {
        let _ = write!(
            page,
            "\n## {group}\n\n| command | arity | kind | over several shards | what it does |\n|---|---|---|---|---|\n"
        );
        for spec in COMMANDS.iter().filter(|spec| spec.group == group) {
            let kind = if spec.may_write() { "write" } else { "read" };
            let (name, over) = (spec.name.to_uppercase(), over_shards(spec));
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
            own.usage.arity,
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
         Some replies lack newer fields: `watch` and `io-thread` in `CLIENT LIST`, \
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
