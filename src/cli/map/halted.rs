//! `quorate halted`: lists the replicas that a log entry has halted, and skips or retries that entry.

use clap::{Args, Subcommand};
use serde_json::Value;

use super::{ListOptions, UNDER_WAY, change, list};
use crate::cli::out::Exit;
use crate::cli::reply::cell;
use crate::cli::table::Table;

/// Options of `quorate halted`.
#[derive(Debug, Args)]
pub struct HaltedOptions {
    #[command(flatten)]
    list: ListOptions,
    #[command(subcommand)]
    what: Option<HaltedCommand>,
}

#[derive(Debug, Subcommand)]
enum HaltedCommand {
    /// Drop all commands of the entry, on all replicas and for good.
    ///
    /// Refused if a node doesn't answer, or has applied the entry. If interrupted, run the same command again.
    Skip(Entry),
    /// Let the halted replicas try the entry once more, for example with more memory. Their nodes may crash again.
    Retry(Entry),
}

#[derive(Debug, Args)]
struct Entry {
    /// The group, such as shard-2.
    group: String,
    /// The index of the log entry.
    index: u64,
}

pub fn run(options: &HaltedOptions) -> Exit {
    let (word, done, Entry { group, index }) = match &options.what {
        None => return list(&options.list, &["QUORATE", "HALTED"], show),
        Some(HaltedCommand::Skip(entry)) => ("SKIP", "skipped", entry),
        Some(HaltedCommand::Retry(entry)) => ("RETRY", "retrying", entry),
    };
    let done =
        format!("{done} log entry {index} of {group}; `quorate status` shows when its replicas are back");
    change(
        &options.list,
        &["QUORATE", word, group, &index.to_string()],
        &done,
    )
}

fn show(reply: &Value) -> (String, u8) {
    let Some(rows) = reply.as_array().filter(|rows| !rows.is_empty()) else {
        return ("No replica is halted.\n".into(), 0);
    };
    let columns = ["group", "index", "node", "state", "count", "commands"];
    let mut table = Table::new(&columns, &[1, 2, 4]);
    for row in rows {
        table.row(columns.map(|name| cell(&row[name])).into());
    }
    let next = "`quorate halted retry GROUP INDEX` tries the entry again, and `quorate halted skip GROUP INDEX` drops its commands.";
    (format!("{table}\n{next}\n"), UNDER_WAY)
}
