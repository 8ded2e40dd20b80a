//! The settings in `quorate status`, the age of the last backup, and a standby's lag.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::{Answers, statuses};
use crate::cli::reply::cell;
use crate::cli::table::Table;

/// The text begins with an empty line, unless it is empty.
pub fn text(answers: &Answers) -> String {
    let there: Vec<&Value> = statuses(answers).collect();
    let age = there
        .iter()
        .filter_map(|status| status["backup_age_s"].as_u64())
        .min();
    let backup = age.map(|age| format!("\nThe last backup is {} old.\n", duration(age)));
    table(&there) + &backup.unwrap_or_default() + &standby(&there).unwrap_or_default()
}

/// By the node that has the newest news of the import.
fn standby(there: &[&Value]) -> Option<String> {
    let told = there
        .iter()
        .map(|status| &status["standby"])
        .filter(|standby| standby.is_object());
    let newest = told.min_by_key(|standby| standby["lag_s"].as_u64().unwrap_or(u64::MAX))?;
    let lag = match newest["lag_s"].as_u64() {
        Some(seconds) => format!("Its data is at most {} old", duration(seconds)),
        None => "Its lag is not known yet".into(),
    };
    Some(format!(
        "\nThis cluster is a standby of {}. {lag}.\n",
        cell(&newest["source"])
    ))
}

fn duration(seconds: u64) -> String {
    match seconds {
        ..120 => format!("{seconds} s"),
        120..7200 => format!("{} minutes", seconds / 60),
        7200..172_800 => format!("{} hours", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
}

/// The settings that the config files alone don't explain: `CONFIG SET` has changed them, or nodes differ.
fn table(there: &[&Value]) -> String {
    let rows = there
        .iter()
        .flat_map(|status| status["settings"].as_array().into_iter().flatten());
    let names: BTreeSet<&str> = rows.filter_map(|row| row["name"].as_str()).collect();
    let mut table = Table::new(&["setting", "value", "set by", "in the config file"], &[]);
    let (mut is_empty, mut overrides) = (true, false);
    for name in names {
        let rows: Vec<(&Value, &Value)> = there
            .iter()
            .map(|status| (&status["node"], row(status, name)))
            .collect();
        if rows
            .iter()
            .all(|(_, row)| row["source"] == "file" && row["value"] == rows[0].1["value"])
        {
            continue;
        }
        is_empty = false;
        let is_overridden = |row: &Value| !row["file"].is_null() && row["file"] != row["value"];
        overrides |= rows
            .iter()
            .any(|(_, row)| row["source"] == "cluster" && is_overridden(row));
        let source = |row: &Value| match row["source"].as_str() {
            Some("cluster") => "CONFIG SET".into(),
            Some("memory") => "CONFIG SET, until a restart".into(),
            Some(_) => "config file".into(),
            None => "default".into(),
        };
        table.row(vec![
            name.into(),
            by_node(&rows, |row| shown(&row["value"])),
            by_node(&rows, source),
            by_node(&rows, |row| shown(&row["file"])),
        ]);
    }
    if overrides {
        table.line(
            "CONFIG SET overrides the config file. `QUORATE SETTINGS RESET name` reverts to the file's value."
                .into(),
        );
    }
    if is_empty {
        String::new()
    } else {
        format!("\n{table}")
    }
}

fn row<'a>(status: &'a Value, name: &str) -> &'a Value {
    let mut rows = status["settings"].as_array().into_iter().flatten();
    rows.find(|row| row["name"] == name).unwrap_or(&Value::Null)
}

fn shown(value: &Value) -> String {
    if value == "" { "\"\"".into() } else { cell(value) }
}

/// What all nodes say, or each text with the nodes that say it.
fn by_node(rows: &[(&Value, &Value)], text: impl Fn(&Value) -> String) -> String {
    let mut nodes: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (node, row) in rows {
        nodes.entry(text(row)).or_default().push(node.to_string());
    }
    if nodes.len() == 1 {
        return nodes.into_keys().collect();
    }
    let each = nodes
        .iter()
        .map(|(text, nodes)| format!("{text} on node {}", nodes.join(", ")));
    each.collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn settings_are_shown_if_they_were_changed_or_differ() {
        let row =
            |name, value, source, file| json!({"name": name, "value": value, "source": source, "file": file});
        let status = |node: u64, timeout| {
            let settings = [
                row("hz", "20", "file", "20"),
                row("maxmemory", "9", "cluster", "7"),
                row("timeout", timeout, "file", timeout),
            ];
            (
                String::new(),
                Ok(json!({"node": node, "settings": settings, "backup_age_s": 7300})),
            )
        };
        let said = text(&[status(1, "3"), status(2, "4"), status(3, "3")]);
        let words = said.split_whitespace().collect::<Vec<_>>().join(" ");
        for expected in [
            "maxmemory 9 CONFIG SET 7 timeout 3 on node 1, 3; 4 on node 2 config file",
            "CONFIG SET overrides",
            "The last backup is 2 hours old.",
        ] {
            assert!(words.contains(expected), "{said}");
        }
        assert!(!said.contains("hz"), "{said}");
        assert_eq!(text(&[(String::new(), Ok(json!({"node": 1})))]), "");
    }
}
