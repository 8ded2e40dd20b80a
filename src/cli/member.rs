//! Finds out which node `quorate server` runs: one of a cluster's config file, or one with a file of its own. The latter joins its cluster
//! first.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use quorate::cluster::{JoinError, Joined, join};
use quorate::config::{Config, ConfigFile, NodeFile, check_address};
use quorate::gateway::Security;
use quorate::host::{Network, Tcp};
use quorate::storage::open_store;

use super::{ServerOptions, out, run};

/// A member of a cluster, ready to start.
pub struct Member {
    pub config: Config,
    pub node: u64,
    /// Its data directory, unless it is the one that the cluster's config file gives.
    pub data_dir: Option<PathBuf>,
}

/// Reads the config file, and lets a node with a file of its own join its cluster.
///
/// # Errors
/// The user has been told. This is the program's exit code.
pub fn find(options: &ServerOptions) -> Result<Member, ExitCode> {
    match ConfigFile::load(&options.config) {
        Ok(ConfigFile::Cluster(config)) => of_cluster(*config, options),
        Ok(ConfigFile::Node(file)) => by_itself(*file, options),
        Err(error) => Err(wrong(error)),
    }
}

/// Tells the user about a wrong argument or file.
fn wrong(why: impl std::fmt::Display) -> ExitCode {
    out::error(why);
    ExitCode::from(2)
}

fn of_cluster(mut config: Config, options: &ServerOptions) -> Result<Member, ExitCode> {
    let file = options.config.display();
    if !options.join.is_empty() {
        return Err(wrong(format_args!(
            "--join: {file} describes a whole cluster. `quorate init node` writes a file for a node that joins one"
        )));
    }
    let Some(node) = options.node else {
        let ids: Vec<String> = config.nodes.iter().map(|node| node.id.to_string()).collect();
        return Err(wrong(format_args!(
            "--node is missing: {file} describes the nodes {}",
            ids.join(", ")
        )));
    };
    if let Err(mut error) = config.node(node) {
        error.file = file.to_string();
        return Err(wrong(error));
    }
    let mut sections = config.nodes.iter_mut();
    if let Some(section) = sections.find(|section| section.id == node)
        && let Some(zone) = options.zone()
    {
        section.announce_zone(zone);
    }
    Ok(Member {
        config,
        node,
        data_dir: options.data_dir.clone(),
    })
}

fn by_itself(mut file: NodeFile, options: &ServerOptions) -> Result<Member, ExitCode> {
    if options.node.is_some() {
        return Err(wrong(format_args!(
            "--node: leave it out. {} describes a single node, and the cluster gives it an id",
            options.config.display()
        )));
    }
    for seed in &options.join {
        check_address(seed).map_err(|why| wrong(format_args!("--join: {why}")))?;
    }
    if let Some(dir) = &options.data_dir {
        run::make_parent(dir);
        file.data_dir.clone_from(dir);
    }
    if let Some(zone) = options.zone() {
        file.section.announce_zone(zone);
    }
    let seeds = if options.join.is_empty() {
        &file.join
    } else {
        &options.join
    };
    // The cluster has yet to choose its id.
    let security = Security::load(&file.tls, &file.peers, 0).map_err(wrong)?;
    let network = security.between_nodes(Arc::new(Tcp), 0);
    match enter(&file, seeds, network.as_ref()) {
        Ok(joined) => {
            let config = joined.config(&file);
            config.check_changes(&options.config).map_err(wrong)?;
            Ok(Member {
                config,
                node: joined.node,
                data_dir: Some(file.data_dir),
            })
        }
        Err(error @ JoinError::NoSeed) => Err(wrong(error)),
        Err(error) => {
            out::error(error);
            Err(ExitCode::FAILURE)
        }
    }
}

/// Joins the cluster, or comes back to it. The data directory is closed again when this returns.
fn enter(file: &NodeFile, seeds: &[String], network: &dyn Network) -> Result<Joined, JoinError> {
    let store = open_store(&file.data_dir)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(join(&store, network, file, seeds))
}
