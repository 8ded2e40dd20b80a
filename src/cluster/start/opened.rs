//! Opens and checks a node's data directory. This comes first, so that a node with unusable data never contacts
//! its peers.

use std::sync::Arc;

use super::StartError;
use super::env::{Env, tell_here};
use super::salvage::Pending;
use quorate_base::NodeId;
use quorate_config::Config;
use quorate_storage::{Disk, Identity, Journal, KEEP_IT, Snapshots, Store};

fn open_snapshots(disk: Arc<dyn Disk>, journal: &Journal) -> std::io::Result<Snapshots> {
    let current = |group| {
        journal
            .with(group, |log| log.snapshot.clone())
            .map(|(name, _)| name)
    };
    let current: Vec<String> = journal.groups().into_iter().filter_map(current).collect();
    Snapshots::open(disk, &current)
}

/// The content of a data directory.
pub(crate) struct Opened {
    pub store: Store,
    pub known: Option<Identity>,
    pub journal: Journal,
    pub snapshots: Snapshots,
    pub(super) pending: Option<Pending>,
}

impl Opened {
    pub(crate) fn from(env: &Env, config: &Config, id: NodeId) -> Result<Opened, StartError> {
        let unusable = |e: std::io::Error| StartError::Storage(e.to_string());
        let disk = (env.open_disk)().map_err(unusable)?;
        let place = disk.place();
        let storage = |e: std::io::Error| StartError::Storage(format!("{place}: {e}"));
        let store = Store::open(Arc::clone(&disk)).map_err(unusable)?;
        // A wrong identity is refused before the node contacts a peer.
        let known = Identity::load(&store, id, &config.layout());
        let known = known.map_err(|source| StartError::Identity {
            dir: place.clone().into(),
            source,
        })?;
        let journal = Journal::open_with(store.clone(), env.start_flusher.as_ref(), tell_here());
        let journal = journal.map_err(storage)?;
        if known.is_none() && !journal.groups().is_empty() {
            let why = "there is a journal but no identity: store/db is truncated or missing";
            return Err(StartError::Storage(format!("{place}: {why}. {KEEP_IT}")));
        }
        let snapshots = open_snapshots(disk, &journal).map_err(storage)?;
        Ok(Opened {
            pending: Pending::load(&store).map_err(storage)?,
            store,
            known,
            journal,
            snapshots,
        })
    }
}
