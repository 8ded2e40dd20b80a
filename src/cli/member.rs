//! Finds out which node `quorate server` runs: one of a cluster's config file, or one with a file of its own. The latter joins its cluster
//! first.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use quorate::cluster::{JoinError, Joined, join};
use quorate::config::{Config, NodeFile};
use quorate::gateway::Security;
use quorate::host::{Network, Tcp};
use quorate::storage::open_store;

use super::source::{Found, Role};
use super::{out, run};

/// A member of a cluster, ready to start.
pub struct Member {
    pub config: Config,
    pub node: u64,
    /// Its data directory, unless it is the one that the cluster's config file gives.
    pub data_dir: Option<PathBuf>,
}

/// Lets a node that isn't one of the first join its cluster. `zone` overrides the one in its settings.
///
/// # Errors
/// The user has been told. This is the program's exit code.
pub fn enroll(found: Found, zone: Option<String>) -> Result<Member, ExitCode> {
    let (mut config, node) = match found.role {
        Role::Bootstrap(config, node) => (*config, node),
        Role::Joins(own) => return by_itself(*own, &found.file, found.data_dir, zone),
    };
    let mut sections = config.nodes.iter_mut();
    if let Some(section) = sections.find(|section| section.id == node)
        && let Some(zone) = zone
    {
        section.announce_zone(zone);
    }
    Ok(Member {
        config,
        node,
        data_dir: found.data_dir,
    })
}

/// Tells the user about a wrong argument or file.
pub fn wrong(why: impl std::fmt::Display) -> ExitCode {
    out::error(why);
    ExitCode::from(2)
}

fn by_itself(
    mut file: NodeFile,
    name: &str,
    data_dir: Option<PathBuf>,
    zone: Option<String>,
) -> Result<Member, ExitCode> {
    if let Some(dir) = data_dir {
        run::make_parent(&dir);
        file.data_dir = dir;
    }
    if let Some(zone) = zone {
        file.section.announce_zone(zone);
    }
    // The cluster has yet to choose its id.
    let security = Security::load(&file.tls, &file.peers, 0).map_err(wrong)?;
    let network = security.between_nodes(Arc::new(Tcp), 0);
    match enter(&file, network.as_ref()) {
        Ok(joined) => {
            let config = joined.config(&file);
            config.check_changes(Path::new(name)).map_err(wrong)?;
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
fn enter(file: &NodeFile, network: &dyn Network) -> Result<Joined, JoinError> {
    let store = open_store(&file.data_dir)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(join(&store, network, file, &file.join))
}
