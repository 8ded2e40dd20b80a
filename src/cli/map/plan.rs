//! `quorate plan`: lists the groups that change their replicas and what they wait for, or calls off a change.

use clap::{Args, Subcommand};
use serde_json::Value;

use super::{ListOptions, UNDER_WAY, change, list, span};
use crate::cli::out::Exit;
use crate::cli::reply::cell;
use crate::cli::table::Table;

/// Options of `quorate plan`.
#[derive(Debug, Args)]
pub struct PlanOptions {
    #[command(flatten)]
    list: ListOptions,
    #[command(subcommand)]
    what: Option<PlanCommand>,
}

#[derive(Debug, Subcommand)]
enum PlanCommand {
    /// Cancel a replica move that is in progress. The group keeps its replicas.
    ///
    /// If the cause remains, the cluster plans another move. If the cause is a node's removal, cancel that with `quorate nodes keep`.
    Cancel {
        /// Name of the group, as in the list: shard-2, coordinator-0.
        group: String,
    },
}

pub fn run(options: &PlanOptions) -> Exit {
    match &options.what {
        None => list(&options.list, &["QUORATE", "PLAN"], show),
        Some(PlanCommand::Cancel { group }) => {
            let done = format!("{group} keeps its replicas");
            change(&options.list, &["QUORATE", "CANCEL", group], &done)
        }
    }
}

fn show(rows: &Value) -> (String, u8) {
    let rows = rows.as_array().map_or(&[][..], Vec::as_slice);
    if rows.is_empty() {
        return ("nothing is planned\n".into(), 0);
    }
    let header = ["group", "from", "to", "why", "for", "progress", "waits for"];
    let mut table = Table::new(&header, &[1, 2, 4]);
    for row in rows {
        let progress = Some(cell(&row["progress"])).filter(|text| !text.is_empty());
        table.row(vec![
            cell(&row["group"]),
            cell(&row["from"]),
            cell(&row["to"]),
            cell(&row["why"]),
            span(&row["age_ms"]),
            progress.unwrap_or_else(|| "-".into()),
            cell(&row["waits_for"]),
        ]);
    }
    (table.to_string(), UNDER_WAY)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_table_tells_why_a_group_moves_and_what_it_waits_for() {
        let moves = json!({
            "group": "shard-2", "from": 3, "to": 4, "why": "the node leaves",
            "age_ms": 42_000, "progress": "12 of 40 MiB", "waits_for": null
        });
        let waits = json!({
            "group": "coordinator-0", "from": 3, "to": null, "why": "the node leaves",
            "age_ms": null, "progress": "", "waits_for": "its turn"
        });
        let (text, code) = show(&json!([moves, waits]));
        let expected = "\
group          from  to  why               for  progress      waits for
shard-2           3   4  the node leaves  42 s  12 of 40 MiB  -
coordinator-0     3   -  the node leaves     -  -             its turn
";
        assert_eq!((text.as_str(), code), (expected, UNDER_WAY));
    }

    #[test]
    fn an_empty_plan_is_one_line() {
        assert_eq!(show(&json!([])), ("nothing is planned\n".to_string(), 0));
    }
}
