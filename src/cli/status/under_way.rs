//! The last lines of `quorate status`: replicas that move, transactions that wait, hot keys, and the slowest commands of the last minute.
//!
//! Each part needs a right of its own. It is left out if the user lacks that, if the answer is late, or if there is nothing to tell.

use std::cmp::Reverse;
use std::time::Duration;

use futures::future::join_all;
use serde_json::Value;

use super::{Answers, latency};
use crate::cli::nodes::Nodes;
use crate::cli::reply::{cell, value};

/// Longer than a node waits for others that don't answer.
const TIMEOUT: Duration = Duration::from_millis(1500);
/// Most rows of each part, and most characters of a text in them, so that all fits on a screen.
const ROWS_MAX: usize = 3;
const TEXT_MAX: usize = 80;
/// Younger transactions are only on their way.
const WAITS_FROM_MS: u64 = 1000;
/// For how long a slow command is shown.
const LATELY_MS: u64 = 60_000;

/// Asks the nodes that have answered. The text begins with an empty line, unless it is empty.
pub async fn ask(nodes: &Nodes, answers: &Answers) -> String {
    let there: Vec<(&str, &Value)> = answers
        .iter()
        .filter_map(|(address, answer)| Some((address.as_str(), answer.as_ref().ok()?)))
        .collect();
    let Some(&(first, _)) = there.first() else {
        return String::new();
    };
    let unfinished = async {
        // Only if keys are locked: while a node is away, the question takes a second, and `--watch` would fill the slow log with it.
        if there.iter().any(|(_, status)| has_locks(status)) {
            rows(nodes, first, &["TXN", "LIST"]).await
        } else {
            Vec::new()
        }
    };
    let of_each = |request: &'static [&str]| {
        let asked = there
            .iter()
            .map(move |&(address, status)| async move { (status, rows(nodes, address, request).await) });
        join_all(asked)
    };
    let (plan, unfinished, hot, logs) = futures::join!(
        rows(nodes, first, &["QUORATE", "PLAN"]),
        unfinished,
        of_each(&["QUORATE", "HOTKEYS"]),
        of_each(&["QUORATE", "SLOWLOG", "20"])
    );
    [
        part(
            "Replica moves and slot migrations (`quorate plan`)",
            &moves(&plan),
        ),
        part("Waiting transactions (`quorate txn list`)", &waiting(&unfinished)),
        part("Hot keys (`QUORATE HOTKEYS`)", &hottest(&hot)),
        part(
            "Slow commands of the last minute (`QUORATE SLOWLOG`)",
            &slowest(&logs),
        ),
    ]
    .concat()
}

/// The list that a node replies. Empty after any error.
async fn rows(nodes: &Nodes, address: &str, request: &[&str]) -> Vec<Value> {
    match nodes.ask_for_maps(address, request, TIMEOUT).await.map(value) {
        Ok(Value::Array(rows)) => rows,
        _ => Vec::new(),
    }
}

fn has_locks(status: &Value) -> bool {
    let mut shards = status["ring"].as_array().into_iter().flatten();
    shards.any(|shard| shard["prepared"].as_u64() > Some(0))
}

fn part(title: &str, rows: &[String]) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let of = if rows.len() > ROWS_MAX {
        format!(", the first {ROWS_MAX}")
    } else {
        String::new()
    };
    format!(
        "\n{title}{of}:\n  {}\n",
        rows[..rows.len().min(ROWS_MAX)].join("\n  ")
    )
}

/// A short text that a terminal only shows. Keys and arguments come from clients, and may have control characters.
fn plain(text: &str) -> String {
    let shown = |c: char| {
        if c.is_control() {
            char::REPLACEMENT_CHARACTER
        } else {
            c
        }
    };
    let more = text.chars().nth(TEXT_MAX).map(|_| '…');
    text.chars().take(TEXT_MAX).map(shown).chain(more).collect()
}

fn moves(plan: &[Value]) -> Vec<String> {
    let line = |row: &Value| {
        let [group, from, to, why] = ["group", "from", "to", "why"].map(|name| cell(&row[name]));
        match row["waits_for"].as_str().map(plain) {
            Some(sentence) if sentence.starts_with(&group) || from == to => sentence,
            Some(what) => format!("{group} from {from} to {to}: {why}; waits for {what}"),
            None => format!("{group} from {from} to {to}: {why}"),
        }
    };
    // Other rows tell of nodes that are away, as the first lines of the status do.
    plan.iter()
        .filter(|row| !row["group"].is_null())
        .map(line)
        .collect()
}

/// The oldest first, because the others mostly wait for it.
fn waiting(unfinished: &[Value]) -> Vec<String> {
    let age = |row: &Value| row["age-ms"].as_u64().unwrap_or(0);
    let mut old: Vec<&Value> = unfinished
        .iter()
        .filter(|row| row["id"].is_string() && age(row) >= WAITS_FROM_MS)
        .collect();
    old.sort_by_key(|row| Reverse(age(row)));
    let line = |row: &Value| {
        let [id, state] = ["id", "state"].map(|name| cell(&row[name]));
        format!("{id} {state}, waits for {}", plain(&cell(&row["waits-for"][0])))
    };
    old.into_iter().map(line).collect()
}

/// `keys`: the status of each node, with its hot keys.
fn hottest(keys: &[(&Value, Vec<Value>)]) -> Vec<String> {
    let all = keys
        .iter()
        .flat_map(|(status, rows)| rows.iter().map(|row| (&status["node"], row)));
    let mut all: Vec<_> = all.collect();
    all.sort_by_key(|(_, row)| Reverse((row["conflicts"].as_u64().unwrap_or(0), row["share"].as_u64())));
    let line = |(node, row): (&Value, &Value)| {
        let [key, share, writes] = ["key", "share", "writes"].map(|name| cell(&row[name]));
        let conflicts = row["conflicts"].as_u64().filter(|count| *count > 0);
        let conflicts = conflicts
            .map(|count| format!(", {count} recent conflicts"))
            .unwrap_or_default();
        format!(
            "{share:>6} % at node {node}  {}, {writes} % of them writes{conflicts}",
            plain(&key)
        )
    };
    all.into_iter().map(line).collect()
}

/// `logs`: the status of each node, with its slow log.
fn slowest(logs: &[(&Value, Vec<Value>)]) -> Vec<String> {
    let mut found = Vec::new();
    for (status, log) in logs {
        // By the node's own clock. One that has just started tells none, and has no old commands.
        let since = status["traffic"]["at"]
            .as_u64()
            .unwrap_or(0)
            .saturating_sub(LATELY_MS);
        let lately = log
            .iter()
            .filter(|row| row["at_ms"].as_u64() >= Some(since) && !is_a_tools(row));
        found.extend(lately.map(|row| (&status["node"], row)));
    }
    found.sort_by_key(|(_, row)| Reverse(row["took_us"].as_u64()));
    let line = |(node, row): (&Value, &Value)| {
        // The name and mostly the key. Values don't belong on a screen that others may see.
        let words = row["command"].as_array().into_iter().flatten().take(2);
        let command = plain(&words.map(cell).collect::<Vec<_>>().join(" "));
        let spent = row["where"].as_str().map(|spent| format!(": {spent}"));
        format!(
            "{:>8} at node {node}  {command}{}",
            latency(&row["took_us"]),
            spent.unwrap_or_default()
        )
    };
    found.into_iter().map(line).collect()
}

/// Whether a slow command is one of those that this program asks.
fn is_a_tools(row: &Value) -> bool {
    let [name, sub] = [0, 1].map(|at| cell(&row["command"][at]));
    matches!(
        (name.as_str(), sub.as_str()),
        ("HELLO" | "AUTH", _)
            | ("TXN", "LIST")
            | (
                "QUORATE",
                "STATUS" | "PLAN" | "HOTKEYS" | "SLOWLOG" | "BIGKEYS" | "CLIENTS" | "EVENTS"
            )
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_slowest_commands_of_the_last_minute_are_shown_without_values_and_control_characters() {
        let slow = |at: u64, ms: u64, command: &[&str]| json!({"at_ms": at, "took_us": ms * 1000, "command": command});
        let one = json!({"node": 1, "traffic": {"at": 100_000}});
        let two = json!({"node": 2, "traffic": null});
        let mut explained = slow(5, 300, &["SET", "\x1b[2J", "secret"]);
        explained["where"] = json!("disk 299.0 ms");
        let log = vec![
            slow(99_000, 20, &["GET", "k"]),
            slow(98_000, 1000, &["TXN", "LIST"]),
            slow(30_000, 900, &["GET", "old"]),
        ];
        assert_eq!(
            slowest(&[(&one, log), (&two, vec![explained])]),
            [
                "  300 ms at node 2  SET \u{fffd}[2J: disk 299.0 ms",
                "   20 ms at node 1  GET k"
            ]
        );
    }

    #[test]
    fn only_transactions_that_have_waited_are_shown_and_the_oldest_first() {
        let txn = |id: &str, age: u64| json!({"id": id, "state": "staged", "age-ms": age, "waits-for": ["vote of shard-1"]});
        assert!(waiting(&[json!({"id": "a-4", "state": "committing", "age-ms": null})]).is_empty());
        let silent = json!({"group": "shard-1", "error": "CLUSTERDOWN"});
        assert_eq!(
            waiting(&[txn("a-3", 5), txn("a-2", 1000), silent, txn("a-1", 2000)]),
            [
                "a-1 staged, waits for vote of shard-1",
                "a-2 staged, waits for vote of shard-1"
            ]
        );
    }

    #[test]
    fn a_part_has_a_few_rows_or_is_left_out() {
        let step = json!({"group": "shard-1", "from": 3, "to": 1, "why": "balance", "waits_for": "its turn"});
        let away = json!({"group": null, "from": 2, "why": "the node is lost"});
        assert_eq!(part("Moves", &moves(&[away])), "");
        let stuck = json!({"group": "shard-1", "why": "lost", "waits_for": "shard-1 needs another node"});
        assert_eq!(moves(&[stuck]), ["shard-1 needs another node"]);
        let row = "  shard-1 from 3 to 1: balance; waits for its turn\n";
        assert_eq!(
            part("Moves", &moves(&vec![step; 5])),
            format!("\nMoves, the first 3:\n{}", row.repeat(3))
        );
    }
}
