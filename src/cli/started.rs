//! What `quorate dev` and `quorate server` say about a start: to the log, what is started, and to the user, where to connect or what to
//! change.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use quorate::config::{Config, NO_FILE, NodeSection};
use quorate::gateway::ServerError;
use quorate::host::LookAtMemory;
use quorate::storage::{DirectoryLock, IN_USE};

/// Where the settings of nodes come from.
pub enum Origin<'a> {
    /// The flags of `quorate dev`.
    Dev,
    /// The flags of `quorate server`.
    File {
        config: &'a str,
        data_dir: Option<&'a Path>,
    },
}

impl Origin<'_> {
    /// The data directory of a node.
    pub fn dir(&self, config: &Config, node: u64) -> PathBuf {
        match self {
            Origin::File {
                data_dir: Some(dir), ..
            } => dir.to_path_buf(),
            _ => config.cluster.data_dir.join(format!("node-{node}")),
        }
    }

    /// What to change so that a node can start.
    pub fn advice(&self, error: &ServerError, node: u64, dir: &Path) -> Option<String> {
        let ServerError::Bind { what, source, .. } = error else {
            if matches!(self, Origin::File { config: NO_FILE, .. })
                && error.to_string().contains("it belongs to node")
            {
                return Some(
                    "start a node with the --join, or the --bootstrap and --node, of its first start".into(),
                );
            }
            let in_use = error.to_string().contains(IN_USE);
            return in_use.then(|| "stop the other one, or choose another directory with --data-dir".into());
        };
        let in_use = matches!(DirectoryLock::of_node(dir), Ok(None));
        let place = match self {
            Origin::Dev if in_use => {
                return Some("another `quorate dev` runs here: use that one, or start this one with other --base-port and --data-dir".into());
            }
            Origin::Dev => return Some("choose other ports with --base-port".into()),
            Origin::File { config: NO_FILE, .. } => {
                format!("--bind, --base-port or QUORATE_{}", what.to_uppercase())
            }
            Origin::File { config, .. } => format!("`{what}` of node {node} in {config}"),
        };
        Some(match source.kind() {
            ErrorKind::AddrInUse if in_use => format!("node {node} is already running"),
            ErrorKind::AddrInUse => format!("another program uses the port; {place} sets it"),
            ErrorKind::AddrNotAvailable => {
                format!("this machine has another address: is --node {node} right? {place} sets the address")
            }
            _ => format!("{place} sets the address"),
        })
    }
}

/// Logs version, limits, data directories and addresses.
pub fn log(config: &Config, nodes: &[u64], origin: &Origin<'_>, look_at_memory: &LookAtMemory) {
    let (cluster, limits) = (&config.cluster, &config.limits);
    let memory = match (limits.maxmemory, look_at_memory()) {
        (0, None) => "no maxmemory".into(),
        (0, Some(room)) => format!("no maxmemory ({} MiB on this machine)", room.limit >> 20),
        (most, _) => format!("maxmemory {} MiB ({})", most >> 20, limits.maxmemory_policy),
    };
    tracing::info!(
        "quorate {}: cluster {:?}, nodes: {}, initial shards: {}, initial replicas: {}, clients: {} for each node, {memory}",
        env!("CARGO_PKG_VERSION"),
        cluster.name,
        config.nodes.len(),
        if config.has_auto_shards() {
            "auto".to_owned()
        } else {
            cluster.shards.to_string()
        },
        cluster.replication,
        limits.connections,
    );
    for node in config.nodes.iter().filter(|node| nodes.contains(&node.id)) {
        let dir = origin.dir(config, node.id);
        let dir = std::path::absolute(&dir).unwrap_or(dir);
        let addresses: Vec<String> = node
            .addresses()
            .into_iter()
            .map(|(key, address)| format!("{key} {address}"))
            .collect();
        tracing::info!(
            "node {}: {}; data in {}",
            node.id,
            addresses.join(", "),
            dir.display()
        );
    }
}

/// What is printed when the nodes are ready. Scripts wait for its first line.
pub fn greeting(config: &Config, ids: &[u64], origin: &Origin<'_>) -> String {
    let mut nodes = config.nodes.iter().filter(|node| ids.contains(&node.id));
    let clients: Vec<String> = nodes.clone().map(NodeSection::client_address).collect();
    let clients = clients.join(" ");
    let shards = if config.has_auto_shards() {
        String::new()
    } else {
        format!(" ({} shards)", config.cluster.shards)
    };
    let mut lines = vec![format!(
        "ready: {clients} serve Redis clients{shards}; Ctrl-C stops"
    )];
    if let (Origin::Dev, Some(first)) = (origin, nodes.next()) {
        let (port, other) = (
            first.client.port(),
            nodes.next_back().unwrap_or(first).client.port(),
        );
        lines.push(format!("  console: http://{}/console", first.admin));
        lines.push(format!("  try:     redis-cli -p {port} MSET alice 100 bob 0"));
        lines.push(format!("           redis-cli -p {other} MGET alice bob"));
    }
    if cfg!(debug_assertions) {
        lines.push(
            "This is a debug build, which is slow. For real use: cargo install --locked --path .".into(),
        );
    }
    lines.join("\n") + "\n"
}
