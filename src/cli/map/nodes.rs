//! `quorate nodes`: lists the nodes of a cluster, has one removed, or keeps it after all.

use clap::{Args, Subcommand};
use serde_json::Value;

use super::{FAILED, ListOptions, UNDER_WAY, change, list, span};
use crate::cli::out::Exit;
use crate::cli::reply::cell;
use crate::cli::status::{in_capitals, size};
use crate::cli::table::Table;

/// Options of `quorate nodes`.
#[derive(Debug, Args)]
pub struct NodesOptions {
    #[command(flatten)]
    list: ListOptions,
    #[command(subcommand)]
    what: Option<NodesCommand>,
}

#[derive(Debug, Subcommand)]
enum NodesCommand {
    /// Move a node's replicas to other nodes, then remove it from the cluster permanently.
    ///
    /// Returns without waiting for the moves. The node's id is never reused.
    Remove {
        /// Id of the node.
        id: u64,
    },
    /// Cancel the removal of a node.
    Keep {
        /// Id of the node.
        id: u64,
    },
}

pub fn run(options: &NodesOptions) -> Exit {
    let (word, id, done) = match &options.what {
        None => return list(&options.list, &["QUORATE", "NODES"], show),
        Some(NodesCommand::Remove { id }) => {
            let done = format!("removing node {id}; `quorate nodes` shows how many replicas it still has");
            ("REMOVE", id, done)
        }
        Some(NodesCommand::Keep { id }) => ("KEEP", id, format!("node {id} stays in the cluster")),
    };
    change(&options.list, &["QUORATE", word, &id.to_string()], &done)
}

fn show(rows: &Value) -> (String, u8) {
    let header = [
        "node",
        "clients",
        "peers",
        "zone",
        "version",
        "replicas",
        "leaders",
        "memory",
        "disk free",
        "state",
    ];
    let mut table = Table::new(&header, &[0, 5, 6, 7, 8]);
    let (mut fails, mut leaving) = (false, false);
    for row in rows.as_array().into_iter().flatten() {
        fails |= row["state"] != "up" || row["severity"] == "outage" || row["severity"] == "danger";
        leaving |= row["leaves"] == true;
        let mut cells = ["id", "client", "peer", "zone", "version", "replicas", "leads"]
            .map(|name| cell(&row[name]))
            .to_vec();
        cells.extend([
            size(&row["memory"]["used"]),
            size(&row["disk"]["free"]),
            state(row),
        ]);
        table.row(cells);
    }
    let code = match (fails, leaving) {
        (true, _) => FAILED,
        (false, true) => UNDER_WAY,
        (false, false) => 0,
    };
    (table.to_string(), code)
}

/// Whether a node leaves or is away, and what is wrong with it. `up`: none of that.
fn state(row: &Value) -> String {
    let mut all = Vec::new();
    if row["leaves"] == true {
        let left = row["replicas"].as_u64().unwrap_or(0);
        let replicas = if left == 1 { "replica" } else { "replicas" };
        all.push(format!("leaving: {left} {replicas} left"));
    }
    let labels = row["labels"].as_array().into_iter().flatten();
    match row["state"].as_str() {
        Some("up") => all.extend(labels.filter_map(Value::as_str).map(in_capitals)),
        Some("away") => all.push(format!("down for {}", span(&row["away_ms"]))),
        _ => all.push("no answer".into()),
    }
    if all.is_empty() {
        return "up".into();
    }
    all.join(", ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_table_shows_who_is_away_and_who_leaves() {
        let up = json!({
            "id": 1, "state": "up", "away_ms": null, "leaves": false, "replicas": 7, "client": "db1:7001", "peer": "db1:7101", "zone": "a",
            "leads": 3, "version": "0.1.0", "memory": {"used": 3 << 20, "full": false}, "disk": {"free": 5_u64 << 30, "refuses": false},
            "labels": []
        });
        let mut leaves = up.clone();
        leaves["id"] = json!(12);
        leaves["leaves"] = json!(true);
        leaves["replicas"] = json!(4);
        let away = json!({
            "id": 3, "state": "away", "away_ms": 200_000, "leaves": false, "replicas": 7, "client": "db3:7001", "peer": "db3:7101"
        });
        let (text, code) = show(&json!([up, leaves, away]));
        let expected = "\
node  clients   peers     zone  version  replicas  leaders  memory  disk free  state
   1  db1:7001  db1:7101  a     0.1.0           7        3   3 MiB      5 GiB  up
  12  db1:7001  db1:7101  a     0.1.0           4        3   3 MiB      5 GiB  leaving: 4 replicas left
   3  db3:7001  db3:7101  -     -               7        -       -          -  down for 3 min
";
        assert_eq!((text.as_str(), code), (expected, FAILED));
        assert_eq!(show(&json!([up, leaves])).1, UNDER_WAY);
        assert_eq!(show(&json!([up])).1, 0);
    }

    #[test]
    fn a_node_may_leave_and_have_problems() {
        let gone = json!({"state": "away", "away_ms": 9_000, "leaves": true, "replicas": 1});
        assert_eq!(state(&gone), "leaving: 1 replica left, down for 9 s");
        let refilling = json!({"state": "up", "labels": ["disk full", "refilling"]});
        assert_eq!(state(&refilling), "DISK FULL, REFILLING");
        assert_eq!(state(&json!({"state": "silent"})), "no answer");
    }
}
