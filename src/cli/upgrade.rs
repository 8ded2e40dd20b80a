//! `quorate upgrade`: asks a node which releases all nodes run, or has it make an upgrade final.

use std::time::Duration;

use clap::Args;
use quorate::client::{Error, Frame};
use serde_json::Value;

use super::nodes::{NodeOptions, Nodes};
use super::out::{self, Exit};
use super::table::Table;

/// Time limit for the node's answer.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Options of `quorate upgrade`.
#[derive(Debug, Args)]
pub struct UpgradeOptions {
    #[command(flatten)]
    nodes: NodeOptions,
    /// Finalize the upgrade, which enables the new release's features. Afterwards no node can be rolled back.
    ///
    /// Refused while a node runs another release or doesn't answer.
    #[arg(long)]
    finalize: bool,
    /// Print JSON instead of a table.
    #[arg(long)]
    json: bool,
}

/// Exit codes: see the help text of the command.
pub fn run(options: &UpgradeOptions) -> Exit {
    let nodes = options.nodes.nodes()?;
    let runtime = crate::cli::runtime()?;
    let upgrade = runtime.block_on(ask(options, &nodes))?;
    let text = if options.json {
        format!("{upgrade}\n")
    } else {
        format!("{}\n{}\n", table(&upgrade), summary(&upgrade))
    };
    Ok(out::finish(&text, exit_code(&upgrade)))
}

async fn ask(options: &UpgradeOptions, nodes: &Nodes) -> Result<Value, String> {
    let mut words = vec!["QUORATE", "UPGRADE"];
    if options.finalize {
        words.push("FINALIZE");
    }
    let addresses = options.nodes.reach(nodes).await?;
    let client = nodes.client_with_timeout(&addresses, TIMEOUT).await?;
    match client.command(&words, false).await {
        Ok(Frame::BlobString { data, .. }) => serde_json::from_slice(&data).map_err(|e| e.to_string()),
        Ok(other) => Err(format!("unexpected answer {other:?}")),
        // Without its code, which is for programs.
        Err(Error::Invalid(why)) => Err(why),
        Err(error) => Err(error.to_string()),
    }
}

fn exit_code(upgrade: &Value) -> u8 {
    match upgrade["state"].as_str() {
        Some("final") => 0,
        Some("ready") => 3,
        _ => 4,
    }
}

fn table(upgrade: &Value) -> Table {
    let header = [
        "node",
        "release",
        "wire version",
        "supported rules",
        "active rules",
    ];
    let mut table = Table::new(&header, &[0, 2, 3, 4]);
    for row in upgrade["nodes"].as_array().into_iter().flatten() {
        let release = &row["release"];
        let program = release["program"].as_str().unwrap_or("no answer");
        let number = |value: &Value| {
            value
                .as_u64()
                .map_or_else(|| "-".into(), |number| number.to_string())
        };
        table.row(vec![
            number(&row["node"]),
            program.into(),
            number(&release["wire"]),
            number(&release["rules"]),
            number(&release["follows"]),
        ]);
    }
    table
}

/// What the cluster is at, and what comes next.
fn summary(upgrade: &Value) -> String {
    let (rules, newest) = (&upgrade["rules"], &upgrade["newest"]);
    let waits = upgrade["waits_for"].as_array().into_iter().flatten();
    let waits: Vec<&str> = waits.filter_map(Value::as_str).collect();
    let waits = waits.join(", ");
    match upgrade["state"].as_str() {
        Some("final") => format!("The cluster uses rules version {rules}. There is nothing to do."),
        Some("ready") => format!(
            "The cluster uses rules version {rules}, and all nodes support version {newest}. They can be rolled back until you run `quorate upgrade --finalize`."
        ),
        Some("finishing") => format!(
            "The upgrade to rules version {rules} is finalized, but some groups have not switched yet: {waits}. A group switches once it has a quorum."
        ),
        _ => format!("The cluster uses rules version {rules}. The upgrade is blocked: {waits}."),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_state_has_an_exit_code_and_says_what_comes_next() {
        let shown = |state: &str| {
            let upgrade =
                json!({"state": state, "rules": 2, "newest": 3, "waits_for": ["node 3 doesn't answer"]});
            (exit_code(&upgrade), summary(&upgrade))
        };
        for (state, code, part) in [
            ("final", 0, "nothing to do"),
            ("ready", 3, "--finalize"),
            ("finishing", 4, "have not switched yet: node 3"),
            ("waiting", 4, "node 3 doesn't answer"),
        ] {
            let (exit, text) = shown(state);
            assert_eq!(exit, code, "{state}");
            assert!(text.contains(part), "{state}: {text}");
        }
    }

    #[test]
    fn a_silent_node_has_a_row() {
        let release = json!({"program": "1.0", "wire": 16, "rules": 2, "follows": 2});
        let nodes = json!([{"node": 1, "release": release}, {"node": 2, "release": null}]);
        let table = table(&json!({ "nodes": nodes })).to_string();
        let expected = "node  release    wire version  supported rules  active rules\n   \
                        1  1.0                  16                2             2\n   \
                        2  no answer             -                -             -\n";
        assert_eq!(table, expected);
    }
}
