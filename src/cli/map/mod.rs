//! `quorate nodes`, `leaders`, `plan`, `replicas`, `shards`, `halted`, `keys`, `clients` and `events`: they ask any node for a list, or send
//! it a change.

pub mod activity;
pub mod halted;
pub mod leaders;
pub mod nodes;
pub mod plan;
pub mod replicas;
pub mod shards;

use std::io::IsTerminal;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use quorate::client::Frame;
use serde_json::Value;
use tokio::runtime::Runtime;

use crate::cli::nodes::{NodeOptions, Nodes};
use crate::cli::out::{self, Exit, Failure, wrong};
use crate::cli::reply::value;

/// Time for a node's answer. To a change, it may take the cluster's `request_ms`, which is 10 s by default.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Pause before a list is printed again.
const EVERY: Duration = Duration::from_secs(1);
/// Moves a terminal's cursor to the first line, and clears the screen.
const CLEAR: &str = "\x1b[H\x1b[2J";
const NODES: &[&str] = &["QUORATE", "NODES"];
/// Exit codes of a list: a node doesn't answer; something isn't over yet.
const FAILED: u8 = 1;
const UNDER_WAY: u8 = 3;

/// Options of all these commands.
#[derive(Debug, Args)]
pub struct ListOptions {
    #[command(flatten)]
    nodes: NodeOptions,
    /// Print JSON instead of text.
    #[arg(long, global = true)]
    json: bool,
    /// Print the list every second until Ctrl-C.
    #[arg(long)]
    watch: bool,
}

/// The text for a list, and the exit code.
type Show = fn(&Value) -> (String, u8);

/// Prints the node's reply to a request, with `--watch` again and again.
fn list(options: &ListOptions, request: &[&str], show: Show) -> Exit {
    let cluster = Cluster::new(&options.nodes)?;
    let clear = if options.watch && !options.json && std::io::stdout().is_terminal() {
        CLEAR
    } else {
        ""
    };
    loop {
        let reply = cluster.ask(request);
        let (text, code) = match &reply {
            Ok(rows) if options.json => (format!("{rows}\n"), show(rows).1),
            Ok(rows) => show(rows),
            Err(_) => (String::new(), FAILED),
        };
        let printed = out::print_more(&format!("{clear}{text}"));
        if let Err(why) = &reply {
            out::error(why);
        }
        match printed {
            Some(true) if options.watch => std::thread::sleep(EVERY),
            Some(false) => return Ok(ExitCode::FAILURE),
            _ => return Ok(ExitCode::from(code)),
        }
    }
}

/// Sends a change, and prints `done` if it is accepted.
fn change(options: &ListOptions, request: &[&str], done: &str) -> Exit {
    let reply = Cluster::for_change(options)?.ask(request)?;
    Ok(print_reply(options, &reply, done))
}

fn print_reply(options: &ListOptions, reply: &Value, done: &str) -> ExitCode {
    let text = if options.json {
        format!("{reply}\n")
    } else {
        format!("{done}\n")
    };
    out::finish(&text, 0)
}

/// The nodes that can be asked.
struct Cluster<'a> {
    options: &'a NodeOptions,
    nodes: Nodes,
    runtime: Runtime,
}

impl<'a> Cluster<'a> {
    fn new(options: &'a NodeOptions) -> Result<Cluster<'a>, Failure> {
        Ok(Cluster {
            options,
            nodes: options.nodes()?,
            runtime: crate::cli::runtime()?,
        })
    }

    fn for_change(options: &'a ListOptions) -> Result<Cluster<'a>, Failure> {
        if options.watch {
            return Err(wrong("--watch applies only to the list, not to subcommands"));
        }
        Cluster::new(&options.nodes)
    }

    /// Asks the first node that answers.
    ///
    /// # Errors
    /// Text for the user: no node answers, or the request is refused.
    fn ask(&self, request: &[&str]) -> Result<Value, String> {
        self.runtime.block_on(async {
            let mut failed = Vec::new();
            for address in self.options.reach(&self.nodes).await? {
                match self.nodes.ask_for_maps(&address, request, TIMEOUT).await {
                    Ok(Frame::SimpleError { data, .. }) => {
                        let why = data.to_string();
                        return Err(why.strip_prefix("ERR ").unwrap_or(&why).into());
                    }
                    Ok(reply) => {
                        let reply = value(reply);
                        if request == NODES {
                            self.options.note_successors(&self.nodes, &reply);
                        }
                        return Ok(reply);
                    }
                    Err(why) => failed.push(format!("{address}: {why}")),
                }
            }
            Err(failed.join(", "))
        })
    }
}

/// A time in the largest unit that leaves a whole number.
fn span(ms: &Value) -> String {
    let Some(seconds) = ms.as_u64().map(|ms| ms / 1000) else {
        return "-".into();
    };
    let units = [(86_400, "d"), (3_600, "h"), (60, "min")];
    let unit = units.iter().find(|(unit, _)| seconds >= *unit);
    unit.map_or_else(
        || format!("{seconds} s"),
        |(unit, name)| format!("{} {name}", seconds / unit),
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn times_are_short() {
        let times = [
            json!(0),
            json!(59_999),
            json!(200_000),
            json!(7_200_000),
            json!(null),
        ];
        assert_eq!(times.map(|ms| span(&ms)), ["0 s", "59 s", "3 min", "2 h", "-"]);
    }
}
