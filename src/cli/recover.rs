//! `quorate recover`: lets what is left of a cluster go on after its majority is lost for good.

use std::collections::BTreeSet;
use std::fmt::{Display, Write};
use std::path::Path;
use std::time::Duration;

use clap::Args;
use futures::future::join_all;
use quorate::base::GroupId;
use quorate::cluster::{SalvageError, Salvaged, last_map, salvage};
use quorate::host::{Network, Tcp};
use quorate::storage::{DirectoryLock, Store, open_store};

use super::out::{self, Exit, Failure};
use super::source::Source;
use super::table::Table;

/// Time for a node that may be alive to take a connection.
const ANSWER: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
pub struct RecoverOptions {
    /// The options with which the node runs.
    #[command(flatten)]
    source: Source,
    /// Ids of all permanently lost nodes, separated by commas. Without this option, nothing is changed.
    ///
    /// Writes that only they had are lost. Never start them with their old data again.
    #[arg(long, value_delimiter = ',', value_name = "ID")]
    lost: Vec<u64>,
}

fn refusal(code: u8, why: impl Display) -> Failure {
    let why = format!("{why}. Nothing was changed");
    Failure { code, why }
}

pub fn run(options: &RecoverOptions) -> Exit {
    let runtime = super::runtime()?;
    Ok(out::finish(&runtime.block_on(recover(options))?, 0))
}

async fn recover(options: &RecoverOptions) -> Result<String, Failure> {
    let dir = options.source.directory().map_err(|why| refusal(2, why))?;
    let store = open(&dir).map_err(|why| refusal(1, why))?;
    let map = last_map(&store).map_err(|e| refusal(1, e))?.unwrap_or_default();
    let lost: BTreeSet<u64> = options.lost.iter().copied().collect();
    if lost.is_empty() {
        let nodes = map
            .nodes
            .iter()
            .map(|(id, member)| format!("{id} at {}", member.peer));
        let nodes: Vec<String> = nodes.collect();
        let why = format!(
            "--lost is missing: list all nodes that are permanently lost. The cluster has {}",
            nodes.join(", ")
        );
        return Err(refusal(2, why));
    }
    let members = map.nodes.iter().filter(|(id, _)| lost.contains(*id));
    let asked = members.map(|(id, member)| async move {
        let answer = tokio::time::timeout(ANSWER, Tcp.connect(&member.peer)).await;
        matches!(answer, Ok(Ok(_))).then(|| format!("node {id} answers at {}, so it isn't lost", member.peer))
    });
    if let Some(alive) = join_all(asked).await.into_iter().flatten().next() {
        return Err(refusal(1, alive));
    }
    match salvage(&store, &lost).await {
        Ok(salvaged) => Ok(report(&salvaged, &lost)),
        Err(SalvageError::Refused(why)) => Err(refusal(1, why)),
        Err(SalvageError::Io(e)) => {
            Err(format!("{e}. Before you start the node, run the same command again").into())
        }
    }
}

/// Opens the store of a stopped node.
fn open(dir: &Path) -> Result<Store, String> {
    let place = dir.display();
    if !dir.join("store").is_dir() {
        return Err(format!("there is no data of a node in {place}"));
    }
    // Takes the lock before it touches any file, so that a running node isn't disturbed.
    match DirectoryLock::of_node(dir) {
        Ok(Some(_)) => {}
        Ok(None) => {
            return Err(format!(
                "the node is running: its data in {place} is in use. Stop it first"
            ));
        }
        Err(e) => return Err(format!("{place}: {e}")),
    }
    open_store(dir).map_err(|e| e.to_string())
}

/// Tells the user which groups go on, and what to do next.
fn report(salvaged: &Salvaged, lost: &BTreeSet<u64>) -> String {
    let lost = list(lost);
    if !salvaged.is_changed {
        return format!("No group on this node needs the nodes {lost} any more. Start the node.\n");
    }
    let mut table = Table::new(&["group", "surviving nodes", "acknowledged writes"], &[]);
    for left in &salvaged.groups {
        let writes = if left.is_whole {
            "all there"
        } else {
            "the last ones may be lost"
        };
        table.row(vec![left.group.to_string(), list(&left.voters), writes.into()]);
    }
    let mut text = if salvaged.groups.is_empty() {
        format!("No group on this node needs the nodes {lost}.\n")
    } else {
        table.to_string()
    };
    for group in &salvaged.gone {
        let sequel = match group {
            GroupId::Coordinator(1..) => ". It held no keys, and will begin with an empty log",
            _ => "",
        };
        // Writing to a string does not fail.
        let _ = writeln!(text, "{group} is lost: none of its replicas is left{sequel}");
    }
    let _ = write!(
        text,
        "\nRun the same command, with the same --lost, on every other surviving node. Then start them.\n\
         They serve clients once all of them are up and have repaired the slots that were migrating. Their logs list slots that may have \
         lost keys.\n\
         Never start the nodes {lost} with their old data: move their data directories away first.\n"
    );
    if salvaged.has_only_newcomers {
        text += "No surviving node is in the cluster's config file, so start only one lost node at first, and wait until it is ready.\n";
    }
    text
}

fn list(nodes: &BTreeSet<u64>) -> String {
    let nodes: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    nodes.join(", ")
}
