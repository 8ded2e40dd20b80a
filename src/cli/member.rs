//! Finds out which node `quorate server` runs: one of a cluster's config file, or one with a file of its own. The latter joins its cluster
//! first.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate::cluster::{JoinError, Joined, join, last_users, look_for_cluster};
use quorate::config::{Config, NodeFile};
use quorate::gateway::Security;
use quorate::host::Tcp;
use quorate::storage::{Store, open_store};

use super::out::{Failure, wrong};
use super::source::{LocalNodeSettings, Role};
use super::workdir;

/// A member of a cluster, ready to start.
pub struct Member {
    pub config: Config,
    pub node: u64,
    /// Its data directory, unless it is the one that the cluster's config file gives.
    pub data_dir: Option<PathBuf>,
    /// What its cluster has told it, unless it is one of the first nodes.
    pub joined: Option<Joined>,
}

/// Lets a node that isn't one of the first join its cluster. `zone` overrides the one in its settings.
pub fn enroll(found: LocalNodeSettings, zone: Option<String>) -> Result<Member, Failure> {
    if found.data_dir.is_none() {
        let node = match &found.role {
            Role::Bootstrap(_, node) => Some(*node),
            Role::Joins(_) => None,
        };
        workdir::check(Path::new(&found.file), node, &found.directory()).map_err(wrong)?;
    }
    let (mut config, node) = match found.role {
        Role::Bootstrap(config, node) => (*config, node),
        Role::Joins(own) => return by_itself(*own, &found.file, found.data_dir, zone),
    };
    let mut sections = config.nodes.iter_mut();
    if let Some(section) = sections.find(|section| section.id == node)
        && let Some(zone) = zone.clone()
    {
        section.announce_zone(zone);
    }
    if let Some((dir, as_new)) = found.data_dir.as_deref().zip(found.if_removed) {
        let security = Security::load(&config.tls, &config.peers, node).map_err(wrong)?;
        // Only a node with an empty directory asks others, and that knows no users.
        let network = security.between_nodes(Arc::new(Tcp), 0, &config.access, Arc::default());
        let (network, me) = (network.map_err(wrong)?, config.node(node).map_err(wrong)?);
        workdir::make_parent(dir);
        match with_store(dir, async |store| {
            look_for_cluster(store, network.as_ref(), &config, me, &found.seeds).await
        }) {
            // The start repairs the directory, or says what is wrong with it.
            Err(JoinError::Storage(_)) => {}
            Err(JoinError::Removed { .. }) => return by_itself(*as_new, &found.file, found.data_dir, zone),
            result => result.map_err(|e| e.to_string())?,
        }
    }
    Ok(Member {
        config,
        node,
        data_dir: found.data_dir,
        joined: None,
    })
}

/// The config of a node that has joined its cluster. `name` is that of its own file.
///
/// # Errors
/// Text for the user, if the file doesn't fit the cluster's settings.
pub fn config_of(joined: &Joined, file: &NodeFile, name: &str) -> Result<Config, String> {
    let config = joined.config(file);
    config.check_changes(Path::new(name)).map_err(|e| e.to_string())?;
    Ok(config)
}

fn by_itself(
    mut file: NodeFile,
    name: &str,
    data_dir: Option<PathBuf>,
    zone: Option<String>,
) -> Result<Member, Failure> {
    if let Some(dir) = data_dir {
        workdir::make_parent(&dir);
        file.data_dir = dir;
    }
    if let Some(zone) = zone {
        file.section.announce_zone(zone);
    }
    // The cluster has yet to choose its id.
    let security = Security::load(&file.tls, &file.peers, 0).map_err(wrong)?;
    let joining = with_store(&file.data_dir, async |store| {
        // If they can't be read, the start repairs the directory or says what is wrong with it.
        let users = Arc::new(last_users(store).ok().flatten().unwrap_or_default());
        match security.between_nodes(Arc::new(Tcp), 0, &file.access, users) {
            Ok(network) => join(store, network.as_ref(), &file, &file.join).await.map(Ok),
            Err(unusable) => Ok(Err(unusable)),
        }
    });
    match joining {
        Ok(Err(unusable)) => Err(wrong(unusable)),
        Ok(Ok(joined)) => Ok(Member {
            config: config_of(&joined, &file, name).map_err(wrong)?,
            node: joined.node,
            data_dir: Some(file.data_dir),
            joined: Some(joined),
        }),
        Err(error @ JoinError::NoSeed) => Err(wrong(error)),
        Err(error) => Err(error.to_string().into()),
    }
}

/// The data directory is closed again when this returns.
fn with_store<T>(dir: &Path, work: impl AsyncFnOnce(&Store) -> Result<T, JoinError>) -> Result<T, JoinError> {
    let store = open_store(dir)?;
    super::runtime()?.block_on(work(&store))
}
