//! `quorate txn`: sends a `TXN` command to a node and prints the reply as a table or as JSON.

use std::time::Duration;

use clap::{Args, Subcommand};
use quorate::base::limits::TXN_WAIT_MS_MAX;
use serde_json::{Map, Value};

use super::nodes::{NodeOptions, Nodes};
use super::out::{self, Exit};
use super::reply::{cell, value};
use super::table::Table;

/// Time limit for the node's answer, in addition to the time that `txn wait` is given.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Exit code if the outcome is not known yet.
const UNKNOWN_YET: u8 = 3;

/// Options of `quorate txn`.
#[derive(Debug, Args)]
pub struct TxnOptions {
    #[command(flatten)]
    nodes: NodeOptions,
    /// Print JSON instead of a table.
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    what: TxnCommand,
}

#[derive(Debug, Subcommand)]
enum TxnCommand {
    /// List unfinished transactions and what they wait for, the oldest first.
    List,
    /// Show what each group knows about a transaction. Changes nothing.
    Info {
        /// Transaction id, from `txn list` or an UNKNOWN error.
        id: String,
    },
    /// Print the outcome of a transaction: committed, aborted or unknown-yet.
    ///
    /// An id that no group knows is aborted: a request that arrives later under this id is refused.
    Status {
        #[command(flatten)]
        id: Settled,
    },
    /// Force a decision now, and print the outcome.
    ///
    /// Aborts the transaction unless its participants may have committed it. Prints unknown-yet if a participant that has to be asked
    /// can't be reached.
    Resolve {
        #[command(flatten)]
        id: Settled,
    },
    /// Wait until a transaction is committed or aborted, and print the outcome.
    ///
    /// As with `status`, an id that no group knows is aborted.
    Wait {
        #[command(flatten)]
        id: Settled,
        /// Maximum time to wait in milliseconds, up to 60000.
        #[arg(long, default_value_t = 10_000)]
        ms: u64,
    },
}

/// An id whose outcome is to be settled.
#[derive(Debug, clap::Args)]
struct Settled {
    /// Transaction id, from `txn list` or an UNKNOWN error.
    id: String,
    /// The request was first sent less than ten minutes ago, so the cluster can't have forgotten it.
    #[arg(long)]
    recent: bool,
}

impl Settled {
    fn words(&self, subcommand: &str, ms: Option<u64>) -> Vec<String> {
        let words = [subcommand.to_string(), self.id.clone()].into_iter();
        let recent = self.recent.then(|| "RECENT".to_string());
        words.chain(ms.map(|ms| ms.to_string())).chain(recent).collect()
    }
}

/// Exit code 1 if a group or the node didn't answer or returned an error, 3 if the outcome is not known yet.
pub fn run(options: &TxnOptions) -> Exit {
    let runtime = crate::cli::runtime()?;
    let nodes = options.nodes.nodes()?;
    let said = runtime.block_on(ask(options, &nodes))?;
    let text = match &said {
        said if options.json => format!("{said}\n"),
        Value::Array(rows) => table(rows),
        Value::Object(fields) => lines(fields),
        word => cell(word) + "\n",
    };
    let rows = said.as_array().or_else(|| said["groups"].as_array());
    let code = if rows.is_some_and(|rows| rows.iter().any(|row| row.get("error").is_some())) {
        1
    } else if said == "unknown-yet" {
        UNKNOWN_YET
    } else {
        0
    };
    Ok(out::finish(&text, code))
}

async fn ask(options: &TxnOptions, nodes: &Nodes) -> Result<Value, String> {
    let (words, wait) = match &options.what {
        TxnCommand::List => (vec!["LIST".into()], 0),
        TxnCommand::Info { id } => (vec!["INFO".into(), id.clone()], 0),
        TxnCommand::Status { id } => (id.words("STATUS", None), 0),
        TxnCommand::Resolve { id } => (id.words("RESOLVE", None), 0),
        TxnCommand::Wait { id, ms } => (id.words("WAIT", Some(*ms)), *ms),
    };
    let words: Vec<String> = std::iter::once("TXN".to_string()).chain(words).collect();
    let timeout = TIMEOUT + Duration::from_millis(wait.min(TXN_WAIT_MS_MAX));
    let addresses = options.nodes.reach(nodes).await?;
    let client = nodes.client_with_timeout(&addresses, timeout).await?;
    let reply = client.command(&words, false).await.map_err(|e| e.to_string())?;
    Ok(value(reply))
}

/// One row per transaction. What it waits for follows on lines of its own, since it can be long.
fn table(rows: &[Value]) -> String {
    let header = ["id", "state", "age ms", "coordinator", "participants"];
    let mut table = Table::new(&header, &[2]);
    for row in rows {
        if let Some(group) = row.get("group") {
            let why = row.get("error").map(cell);
            let more = || format!("{} more are not shown", cell(&row["left-out"]));
            table.line(format!("{}: {}", cell(group), why.unwrap_or_else(more)));
            continue;
        }
        let columns = ["id", "state", "age-ms", "coordinator", "participants"];
        table.row(columns.map(|column| cell(&row[column])).to_vec());
        for wait in row["waits-for"].as_array().into_iter().flatten() {
            table.line(format!("    waits for {}", cell(wait)));
        }
    }
    table.to_string()
}

fn lines(fields: &Map<String, Value>) -> String {
    let mut out = vec![format!("{}  {}", cell(&fields["id"]), cell(&fields["outcome"]))];
    for row in fields["groups"].as_array().into_iter().flatten() {
        if let Some(why) = row.get("error") {
            out.push(format!("{}: {}", cell(&row["group"]), cell(why)));
            continue;
        }
        out.push(format!(
            "{}: {}  attempt {}  age {} ms  deadline {}  coordinator {}  participants {}",
            cell(&row["group"]),
            cell(&row["state"]),
            cell(&row["attempt"]),
            cell(&row["age-ms"]),
            cell(&row["deadline"]),
            cell(&row["coordinator"]),
            cell(&row["participants"]),
        ));
        for wait in row["waits-for"].as_array().into_iter().flatten() {
            out.push(format!("    waits for {}", cell(wait)));
        }
    }
    out.join("\n") + "\n"
}
