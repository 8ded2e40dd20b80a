//! `quorate nodes`: lists the nodes of a cluster, has some removed, or keeps them after all.

use std::collections::BTreeSet;

use clap::{Args, Subcommand};
use serde_json::Value;

use super::{Cluster, FAILED, ListOptions, NODES, UNDER_WAY, change, list, print_reply, span};
use crate::cli::out::{self, Exit};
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
    /// Move the replicas of nodes to the others, then remove them from the cluster permanently.
    ///
    /// Returns without waiting for the moves. It is refused if the other nodes have no room, or if the cluster would no longer survive the
    /// loss of a zone. The ids are never reused.
    Remove {
        /// Ids of the nodes.
        #[arg(required = true, value_delimiter = ',', value_name = "ID")]
        ids: Vec<u64>,
        /// Only check the removal, and show how full the other nodes would be.
        #[arg(long)]
        dry_run: bool,
        /// Begin although a zone ends, or room is missing. Replicas still move only where they fit, so the removal may wait for room.
        #[arg(long)]
        force: bool,
    },
    /// Cancel the removal of nodes.
    Keep {
        /// Ids of the nodes.
        #[arg(required = true, value_delimiter = ',', value_name = "ID")]
        ids: Vec<u64>,
    },
}

pub fn run(options: &NodesOptions) -> Exit {
    let words = |ids: &[u64]| {
        BTreeSet::from_iter(ids)
            .into_iter()
            .map(u64::to_string)
            .collect::<Vec<_>>()
    };
    match &options.what {
        None => list(&options.list, NODES, show),
        Some(NodesCommand::Remove { ids, dry_run, force }) => {
            remove(&options.list, &words(ids), *dry_run, *force)
        }
        Some(NodesCommand::Keep { ids }) => {
            let ids = words(ids);
            let stay = if ids.len() == 1 { "stays" } else { "stay" };
            change(
                &options.list,
                &request("KEEP", &ids),
                &format!("{} {stay} in the cluster", named(&ids)),
            )
        }
    }
}

fn request<'a>(command: &'a str, ids: &'a [String]) -> Vec<&'a str> {
    ["QUORATE", command]
        .into_iter()
        .chain(ids.iter().map(String::as_str))
        .collect()
}

fn named(ids: &[String]) -> String {
    format!("node{} {}", if ids.len() == 1 { "" } else { "s" }, ids.join(", "))
}

fn remove(options: &ListOptions, ids: &[String], is_dry: bool, is_forced: bool) -> Exit {
    let (cluster, mut request) = (Cluster::for_change(options)?, request("REMOVE", ids));
    request.extend(is_forced.then_some("FORCE"));
    let foreseen = cluster.ask(&[&request[..], &["DRYRUN"]].concat())?;
    let ended = foreseen["ended_zones"].as_array().into_iter().flatten();
    let ended: Vec<String> = ended
        .map(|zone| format!("Zone {} is left without a running node.\n", cell(zone)))
        .chain(
            foreseen["obstacle"]
                .as_str()
                .map(|why| format!("The removal has to wait: {why}.\n")),
        )
        .collect();
    let (ended, nodes) = (ended.concat(), named(ids));
    if is_dry {
        let copied = size(&foreseen["copied"]);
        let text = format!(
            "Removing {nodes} would copy {copied}, and leave:\n\n{}\n{ended}Nothing is changed.",
            rooms(&foreseen)
        );
        return Ok(print_reply(options, &foreseen, &text));
    }
    let reply = cluster.ask(&request)?;
    // This may be the last moment at which a node of the config file can tell its successors.
    if let Err(why) = cluster.ask(NODES) {
        out::error(format_args!("warning: the nodes can't be listed: {why}"));
    }
    let done = format!("{ended}removing {nodes}; `quorate nodes` shows how many replicas are left");
    Ok(print_reply(options, &reply, &done))
}

fn rooms(foreseen: &Value) -> Table {
    let mut table = Table::new(&["node", "memory", "limit"], &[0, 1, 2]);
    for row in foreseen["nodes"].as_array().into_iter().flatten() {
        table.row(vec![cell(&row["id"]), size(&row["memory"]), size(&row["limit"])]);
    }
    table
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
