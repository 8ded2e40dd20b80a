//! `quorate dev --fresh`: deletes the data of earlier runs of `dev`, unless a running node still uses it. Real clusters keep their data
//! in the same place by default, so `dev` marks the directories that it has filled, and deletes no others.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use quorate::config::Config;
use quorate::storage::DirectoryLock;

/// The file that marks a node's directory.
const MARK: &str = "made-by-dev";

pub fn has_data(node: &Path) -> bool {
    node.join("store").is_dir()
}

/// To be called when a node has started on a directory that had no data.
pub fn mark(node: &Path) -> io::Result<()> {
    std::fs::write(node.join(MARK), "`quorate dev --fresh` deletes this directory.\n")
}

/// To be called when `quorate server` has started on a directory. Its data is no longer that of a trial then.
pub fn unmark(node: &Path) -> io::Result<()> {
    match std::fs::remove_file(node.join(MARK)) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Deletes the data of all nodes in `dir`. First checks that the new cluster's ports are free, that no process uses the data, and that all
/// of it is marked.
///
/// # Errors
/// One of these checks fails: then nothing has been deleted. Or the data can't be deleted.
pub fn clear(config: &Config, dir: &Path) -> io::Result<()> {
    let _ports = take_ports(config)?;
    let nodes = left_by_nodes(dir)?;
    let mut locks = Vec::new();
    for node in &nodes {
        let lock = DirectoryLock::of_node(node)?;
        locks.push(lock.ok_or_else(|| {
            let node = node.display();
            io::Error::other(format!(
                "a running node uses {node}; stop it, or choose another --data-dir"
            ))
        })?);
    }
    if let Some(node) = nodes.iter().find(|node| !node.join(MARK).exists()) {
        let node = node.display();
        return Err(io::Error::other(format!(
            "{node} may belong to a real cluster, since it lacks the file {MARK}; choose another --data-dir, or delete it yourself"
        )));
    }
    nodes.iter().try_for_each(std::fs::remove_dir_all)
}

/// Listens on all addresses of the cluster, to keep other processes from using them. The caller drops the listeners before the nodes start.
fn take_ports(config: &Config) -> io::Result<Vec<TcpListener>> {
    let of_node = |node: &quorate::config::NodeSection| -> Vec<SocketAddr> {
        [node.client, node.peer, node.admin]
            .into_iter()
            .chain(node.memcached)
            .chain(node.redis_cluster)
            .collect()
    };
    let listen = |address: SocketAddr| {
        TcpListener::bind(address).map_err(|e| {
            io::Error::new(
                e.kind(),
                format!("cannot listen on {address}: {e}; choose other ports with --base-port"),
            )
        })
    };
    config.nodes.iter().flat_map(of_node).map(listen).collect()
}

/// The nodes' data directories in `dir`. Other files there don't belong to Quorate.
fn left_by_nodes(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match std::fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(e) => return Err(e),
    };
    let mut nodes = Vec::new();
    for entry in entries {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with("node-") && has_data(&entry.path()) {
            nodes.push(entry.path());
        }
    }
    Ok(nodes)
}
