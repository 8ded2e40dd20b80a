//! `quorate shards`: lists the shards of a cluster, changes how many there are, or moves slots from one to another.

use clap::{Args, Subcommand};
use quorate::base::date;
use quorate::base::limits::SHARDS_MAX;
use serde_json::Value;

use super::{FAILED, ListOptions, UNDER_WAY, change, list, span};
use crate::cli::out::Exit;
use crate::cli::reply::cell;
use crate::cli::status::size;
use crate::cli::table::Table;

/// Options of `quorate shards`.
#[derive(Debug, Args)]
pub struct ShardsOptions {
    #[command(flatten)]
    list: ListOptions,
    #[command(subcommand)]
    what: Option<ShardsCommand>,
}

#[derive(Debug, Subcommand)]
enum ShardsCommand {
    /// Reshard online: rebalance the keys over this number of shards.
    ///
    /// Creates missing shards, or drains surplus ones into the others. With the current number, it only rebalances. Returns without waiting
    /// for the migration.
    Set {
        /// From 1 to 1024, which then stays fixed. Or auto: the cluster splits and merges shards by itself.
        #[arg(value_parser = number_or_auto)]
        shards: String,
    },
    /// Move slots, with their keys, from one shard to another.
    ///
    /// Use it to offload a hot shard. The slots stay at the destination until `set` rebalances.
    Move {
        /// Source shard.
        from: String,
        /// Destination shard.
        to: String,
        /// Number of slots, or ranges such as 0-99,200-200. Default: a tenth of the source's slots.
        slots: Option<String>,
    },
    /// Finish the slot migrations in progress, and start no new ones. This also ends `set auto`.
    Stop,
}

/// Checks a number of shards on the command line.
pub fn number_or_auto(text: &str) -> Result<String, String> {
    match text.parse::<u16>() {
        Ok(number @ 1..=SHARDS_MAX) => Ok(number.to_string()),
        _ if text.eq_ignore_ascii_case("auto") => Ok("auto".into()),
        _ => Err(format!("must be auto, or a number in 1..={SHARDS_MAX}")),
    }
}

pub fn run(options: &ShardsOptions) -> Exit {
    let later = "`quorate shards` shows the progress";
    match &options.what {
        None => list(&options.list, &["QUORATE", "SHARDS"], show),
        Some(ShardsCommand::Set { shards }) => {
            let request = ["QUORATE", "SHARDS", "SET", shards.as_str()];
            let done = if shards == "auto" {
                "the cluster now chooses its number of shards".to_owned()
            } else {
                format!("rebalancing the keys over {shards} shards; {later}")
            };
            change(&options.list, &request, &done)
        }
        Some(ShardsCommand::Move { from, to, slots }) => {
            let mut request = vec!["QUORATE", "SHARDS", "MOVE", from.as_str(), to.as_str()];
            request.extend(slots.as_deref());
            let done = format!("migrating slots from shard {from} to shard {to}; {later}");
            change(&options.list, &request, &done)
        }
        Some(ShardsCommand::Stop) => {
            let done = "no new slot migrations will start, and the number of shards is fixed";
            change(&options.list, &["QUORATE", "SHARDS", "STOP"], done)
        }
    }
}

fn show(rows: &Value) -> (String, u8) {
    let header = ["shard", "leader", "slots", "keys", "memory", "writes/s"];
    let mut shards = Table::new(&header, &[0, 1, 2, 3, 4, 5]);
    let header = ["from", "to", "slots", "for", "progress", "waits for"];
    let mut moves = Table::new(&header, &[0, 1, 2, 3]);
    let (mut silent, mut moving) = (false, false);
    for row in rows.as_array().into_iter().flatten() {
        silent |= row["leader"].is_null();
        let [shard, leader, slots, keys, writes] =
            ["shard", "leader", "slots", "keys", "writes"].map(|name| cell(&row[name]));
        shards.row(vec![
            shard.clone(),
            leader,
            slots,
            keys,
            size(&row["bytes"]),
            writes,
        ]);
        for step in row["gives"].as_array().into_iter().flatten() {
            moving = true;
            let progress = Some(cell(&step["progress"])).filter(|text| !text.is_empty());
            moves.row(vec![
                shard.clone(),
                cell(&step["to"]),
                cell(&step["slots"]),
                span(&step["age_ms"]),
                progress.unwrap_or_else(|| "-".into()),
                cell(&step["waits_for"]),
            ]);
        }
    }
    let code = match (silent, moving) {
        (true, _) => FAILED,
        (false, true) => UNDER_WAY,
        (false, false) => 0,
    };
    let notes = mode_and_actions(rows);
    if moving {
        return (format!("{shards}\n{moves}{notes}"), code);
    }
    (format!("{shards}{notes}"), code)
}

fn mode_and_actions(rows: &Value) -> String {
    let mode = match rows[0]["mode"].as_str() {
        Some("auto") => "The cluster chooses its number of shards.",
        _ => "The number of shards is fixed. `quorate shards set auto` lets the cluster choose it.",
    };
    let actions = rows
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|row| row["actions"].as_array());
    let line = |action: &Value| {
        let at = date::text(action["at_ms"].as_u64().unwrap_or(0));
        format!("{at:.19}Z  {}\n", cell(&action["text"]))
    };
    let mut lines: Vec<String> = actions.flatten().map(line).collect();
    lines.sort();
    format!("\n{mode}\n{}", lines.concat())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_actions_of_all_shards_are_listed_in_their_order() {
        let row = |at: u64, text: &str| json!({"mode": "auto", "actions": [{"at_ms": at, "text": text}]});
        assert_eq!(
            mode_and_actions(&json!([row(2000, "merge"), row(1000, "split")])),
            "\nThe cluster chooses its number of shards.\n1970-01-01T00:00:01Z  split\n1970-01-01T00:00:02Z  merge\n"
        );
    }

    #[test]
    fn the_tables_show_what_shards_have_and_what_moves() {
        let gives = json!([
            {"to": 4, "slots": 512, "age_ms": 3_000, "progress": "12 MiB copied", "waits_for": null},
            {"to": 4, "slots": 1536, "age_ms": null, "progress": "", "waits_for": "its turn"}
        ]);
        let first = json!({
            "shard": 0, "leader": 1, "slots": 4096, "keys": 250_000, "bytes": 80 << 20, "writes": 1200, "gives": gives, "mode": "fixed"
        });
        let mut new = json!({
            "shard": 4, "leader": 2, "slots": 0, "keys": 0, "bytes": 0, "writes": 0, "gives": []
        });
        let (text, code) = show(&json!([first, new]));
        let expected = "\
shard  leader  slots    keys  memory  writes/s
    0       1   4096  250000  80 MiB      1200
    4       2      0       0     0 B         0

from  to  slots  for  progress       waits for
   0   4    512  3 s  12 MiB copied  -
   0   4   1536    -  -              its turn

The number of shards is fixed. `quorate shards set auto` lets the cluster choose it.
";
        assert_eq!((text.as_str(), code), (expected, UNDER_WAY));
        assert_eq!(show(&json!([new])).1, 0);
        new["leader"] = json!(null);
        assert_eq!(show(&json!([first, new])).1, FAILED);
    }
}
