//! `quorate keys`, `clients` and `events`: who causes the cluster's load, and what has happened.

use clap::Args;
use quorate::base::date;
use serde_json::Value;

use super::{Cluster, ListOptions, list, span};
use crate::cli::out::{self, Exit};
use crate::cli::reply::cell;
use crate::cli::status::size;
use crate::cli::table::Table;

/// Exit code of a list that lacks nodes or shards.
const INCOMPLETE: u8 = 3;
/// How often to ask while shards are being counted. A node waits more than a second before it says so.
const TRIES_MAX: usize = 200;
/// Most characters of a name in a table. JSON has more.
const NAME_MAX: usize = 60;
const KEYS: &[&str] = &["QUORATE", "BIGKEYS"];

/// Options of `quorate events`.
#[derive(Debug, Args)]
pub struct EventsOptions {
    #[command(flatten)]
    list: ListOptions,
    /// Number of events: the newest ones.
    #[arg(short = 'n', long, default_value_t = 40, value_parser = clap::value_parser!(u32).range(1..))]
    count: u32,
}

pub fn keys(options: &ListOptions) -> Exit {
    if !options.watch {
        wait_for_count(&Cluster::new(&options.nodes)?)?;
    }
    list(options, KEYS, show_keys)
}

/// The nodes keep the count for the next request.
fn wait_for_count(cluster: &Cluster<'_>) -> Result<(), String> {
    for tries in 0..TRIES_MAX {
        if !rows(&cluster.ask(KEYS)?, "missing").any(|shard| shard["why"] == "still counting") {
            break;
        }
        if tries == 0 {
            out::error("the nodes are counting their keys …");
        }
    }
    Ok(())
}

pub fn clients(options: &ListOptions) -> Exit {
    list(options, &["QUORATE", "CLIENTS"], show_clients)
}

pub fn events(options: &EventsOptions) -> Exit {
    list(
        &options.list,
        &["QUORATE", "EVENTS", &options.count.to_string()],
        show_events,
    )
}

fn rows<'a>(reply: &'a Value, name: &str) -> impl DoubleEndedIterator<Item = &'a Value> + use<'a> {
    reply[name].as_array().into_iter().flatten()
}

/// The node has escaped it.
fn name(text: &Value, is_truncated: bool, if_empty: &str) -> String {
    match text.as_str().unwrap_or_default() {
        "" => if_empty.into(),
        text if is_truncated || text.len() > NAME_MAX => text.chars().take(NAME_MAX).chain(['…']).collect(),
        text => text.into(),
    }
}

/// Adds a line about the nodes or shards that the reply lacks, and the exit code.
fn with_missing(text: String, reply: &Value) -> (String, u8) {
    let lacks = |one: &Value| match one["shard"].as_str() {
        Some(shard) => format!("{shard} ({})", cell(&one["why"])),
        None => format!("node {} ({})", one["node"], cell(&one["why"])),
    };
    let missing: Vec<String> = rows(reply, "missing").map(lacks).collect();
    if missing.is_empty() {
        return (text, 0);
    }
    (format!("{text}\nWithout {}.\n", missing.join(", ")), INCOMPLETE)
}

fn show_keys(reply: &Value) -> (String, u8) {
    let whose = if reply["restricted"] == true {
        " that you may read"
    } else {
        ""
    };
    let (keys, bytes, age) = (&reply["keys"], size(&reply["bytes"]), span(&reply["age_ms"]));
    let (noun, verb) = if *keys == 1 {
        ("key", "takes")
    } else {
        ("keys", "take")
    };
    let total =
        format!("{keys} {noun}{whose} {verb} an estimated {bytes} for one replica. Counted {age} ago.\n");
    if *keys == 0 {
        return with_missing(total, reply);
    }
    let mut prefixes = Table::new(&["prefix", "db", "keys", "memory", "share"], &[1, 2, 3, 4]);
    for row in rows(reply, "prefixes") {
        let sign = if row["exact"] == true { "" } else { "≥ " };
        let [part, all] = [row, reply].map(|of| of["bytes"].as_u64().unwrap_or(0));
        prefixes.row(vec![
            name(&row["prefix"], false, "(no prefix)"),
            cell(&row["db"]),
            format!("{sign}{}", row["keys"]),
            format!("{sign}{}", size(&row["bytes"])),
            format!("{sign}{} %", part * 100 / all.max(1)),
        ]);
    }
    let mut largest = Table::new(&["key", "db", "type", "elements", "memory"], &[1, 3, 4]);
    for row in rows(reply, "largest") {
        let [db, kind, elements] = ["db", "type", "elements"].map(|field| cell(&row[field]));
        let key = name(&row["key"], row["truncated"] == true, "\"\"");
        largest.row(vec![key, db, kind, elements, size(&row["bytes"])]);
    }
    with_missing(format!("{total}\n{prefixes}\n{largest}"), reply)
}

fn show_clients(reply: &Value) -> (String, u8) {
    if rows(reply, "clients").next().is_none() {
        return with_missing("No client was active in the last second.\n".into(), reply);
    }
    let header = [
        "host",
        "name",
        "user",
        "commands/s",
        "in/s",
        "out/s",
        "connections",
        "nodes",
        "last command",
    ];
    let mut table = Table::new(&header, &[3, 4, 5, 6]);
    for row in rows(reply, "clients") {
        table.row(vec![
            cell(&row["host"]),
            name(&row["name"], false, "-"),
            name(&row["user"], false, "-"),
            cell(&row["commands_per_s"]),
            size(&row["bytes_in_per_s"]),
            size(&row["bytes_out_per_s"]),
            cell(&row["connections"]),
            cell(&row["nodes"]),
            cell(&row["last_command"]),
        ]);
    }
    with_missing(table.to_string(), reply)
}

/// The newest comes last, as in a log.
fn show_events(reply: &Value) -> (String, u8) {
    let mut table = Table::new(&["time", "kind", "seen by", "event"], &[]);
    for row in rows(reply, "events").rev() {
        let [kind, seen_by, text] = ["kind", "seen_by", "text"].map(|field| cell(&row[field]));
        table.row(vec![
            date::text(row["at_ms"].as_u64().unwrap_or(0)),
            kind,
            seen_by,
            text,
        ]);
    }
    with_missing(table.to_string(), reply)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn lower_bounds_and_missing_shards_are_marked() {
        let reply = json!({
            "keys": 9, "bytes": 4096, "restricted": true, "age_ms": 2000,
            "prefixes": [
                {"prefix": "a:", "db": 0, "keys": 8, "bytes": 3072, "exact": false},
                {"prefix": "", "db": 1, "keys": 1, "bytes": 1024, "exact": true},
            ],
            "largest": [{"key": "k", "truncated": true, "db": 1, "type": "string", "elements": null, "bytes": 1024}],
            "missing": [{"shard": "shard-2", "why": "still counting"}],
        });
        let expected = "\
9 keys that you may read take an estimated 4 KiB for one replica. Counted 2 s ago.

prefix       db  keys   memory   share
a:            0   ≥ 8  ≥ 3 KiB  ≥ 75 %
(no prefix)   1     1    1 KiB    25 %

key  db  type    elements  memory
k…    1  string         -   1 KiB

Without shard-2 (still counting).
";
        assert_eq!(show_keys(&reply), (expected.into(), INCOMPLETE));
    }
}
