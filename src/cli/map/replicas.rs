//! `quorate replicas`: shows how many replicas each group has, or changes that.

use clap::{Args, Subcommand};
use quorate::cluster::findings::survival;
use serde_json::Value;

use super::{ListOptions, UNDER_WAY, change, list};
use crate::cli::out::Exit;

/// Options of `quorate replicas`.
#[derive(Debug, Args)]
pub struct ReplicasOptions {
    #[command(flatten)]
    list: ListOptions,
    #[command(subcommand)]
    what: Option<ReplicasCommand>,
}

#[derive(Debug, Subcommand)]
enum ReplicasCommand {
    /// Change the number of replicas of all groups, online. Returns without waiting for the moves.
    Set {
        /// An odd number, at most that of the nodes. With 3, one node can fail; with 5, two.
        replicas: u16,
    },
}

pub fn run(options: &ReplicasOptions) -> Exit {
    let Some(ReplicasCommand::Set { replicas }) = &options.what else {
        return list(&options.list, &["QUORATE", "REPLICAS"], show);
    };
    let done =
        format!("changing the number of replicas to {replicas}; `quorate replicas` shows the progress");
    let request = ["QUORATE", "REPLICAS", "SET", &replicas.to_string()];
    change(&options.list, &request, &done)
}

fn show(reply: &Value) -> (String, u8) {
    let [replicas, survives, changing] =
        ["replicas", "survives", "changing"].map(|name| reply[name].as_u64().unwrap_or(0));
    let survival = survival(replicas, survives);
    match changing {
        0 => (format!("{survival}\n"), 0),
        _ => (
            format!(
                "{survival}\nGroups that have yet to add or drop replicas: {changing}. See `quorate plan`.\n"
            ),
            UNDER_WAY,
        ),
    }
}
