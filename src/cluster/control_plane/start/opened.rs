//! Opens and checks a node's data directory. This comes first, so that a node with unusable data never votes or leads.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use futures::future::join_all;

use super::StartError;
use super::env::{Env, tell_here};
use super::salvage::Pending;
use crate::control_plane::membership::remembered::{
    Phase, last_map, last_outdated, last_phase, last_refills, last_users,
};
use quorate_base::NodeId;
use quorate_config::Config;
use quorate_host::blocking;
use quorate_machine::map::ClusterMap;
use quorate_storage::{
    ASIDE, COPIES, Disk, Identity, IdentityError, Journal, SnapshotPin, Snapshots, Store, Tell,
};

/// Opens the snapshots, and returns claims on the current ones.
fn open_snapshots(disk: Arc<dyn Disk>, journal: &Journal) -> io::Result<(Snapshots, Vec<SnapshotPin>)> {
    let current = journal.current_snapshots();
    let snapshots = Snapshots::open(disk, &current)?;
    let claims = current.iter().map(|name| snapshots.claim(name)).collect();
    Ok((snapshots, claims))
}

/// Opens the store, or a new one if the node has abandoned its cluster (`claimed.rs`), or its directory (`volumes.rs`).
fn open_or_begin_anew(disk: &Arc<dyn Disk>) -> io::Result<Store> {
    let store = Store::open(Arc::clone(disk))?;
    if last_phase(&store)? != Phase::Abandoned {
        return Ok(store);
    }
    drop(store);
    // The store goes last, so that a node which ends in between does this again.
    disk.set_aside(&["snapshots", "journal", "watermark", COPIES, "store"])?;
    tracing::warn!(
        "returning to the cluster that has called this node. Its files so far are in {}/{ASIDE}",
        disk.place()
    );
    Store::open(Arc::clone(disk))
}

/// Reads the records without which a node doesn't start.
pub(super) fn check_records(store: &Store) -> io::Result<()> {
    let read = last_map(store).and_then(|_| last_users(store));
    let read = read.and_then(|_| last_outdated(store));
    read.and_then(|_| last_refills(store, 0)).map(drop)
}

/// Fails if a data directory with this identity is that of another node, or of another layout.
pub(super) fn check_identity(identity: &Identity, config: &Config, id: NodeId) -> Result<(), IdentityError> {
    let adapted = config.adapted_to(&identity.layout);
    identity.check(id, &adapted.as_ref().unwrap_or(config).layout())
}

/// Fails if a voter lacks its watermark. Without it, a journal that has lost its end, or is gone altogether, would count as complete.
pub(super) fn check_watermark(store: &Store, identity: &Identity, map: &ClusterMap) -> io::Result<()> {
    let votes = !identity.refilling
        && map
            .groups
            .values()
            .flatten()
            .any(|voter| *voter == identity.node_id);
    if votes && !store.has_watermark()? {
        let why = "the file watermark is missing, so the journal may be incomplete";
        return Err(io::Error::new(ErrorKind::NotFound, why));
    }
    Ok(())
}

/// Tells damage from errors that a refill would not cure, such as a full disk or missing rights.
fn failure(error: &io::Error, text: String) -> StartError {
    match error.kind() {
        ErrorKind::InvalidData | ErrorKind::UnexpectedEof | ErrorKind::NotFound => StartError::Damaged(text),
        _ => StartError::Storage(text),
    }
}

/// The content of a data directory.
pub(crate) struct Opened {
    pub store: Store,
    pub known: Option<Identity>,
    pub journal: Journal,
    pub snapshots: Snapshots,
    /// Keeps the snapshots open until they are loaded. Opening one takes longer than reading it.
    pub verified: Vec<SnapshotPin>,
    pub(super) pending: Option<Pending>,
    pub phase: Phase,
}

impl Opened {
    pub(crate) async fn from(env: &Env, config: &Config, id: NodeId) -> Result<Opened, StartError> {
        let (env, config, tell) = (env.clone(), config.clone(), tell_here());
        let read = blocking(move || Ok(Opened::read_directory(&env, &config, id, tell))).await;
        let (opened, place) = read.map_err(|e| StartError::Storage(e.to_string()))??;
        let verify = |claim: SnapshotPin| blocking(move || claim.verify());
        // All have to end, so that no file is in use if they are set aside.
        let verified = join_all(opened.verified.iter().cloned().map(verify)).await;
        // After an error the files are closed, which waits for the disk.
        let checked = blocking(move || verified.into_iter().collect::<io::Result<()>>().map(|()| opened));
        checked.await.map_err(|e| failure(&e, format!("{place}: {e}")))
    }

    /// Does all but verify the snapshots. Also returns the directory's path.
    fn read_directory(
        env: &Env,
        config: &Config,
        id: NodeId,
        tell: Tell,
    ) -> Result<(Opened, String), StartError> {
        let disk = (env.open_disk)().map_err(|e| StartError::Storage(e.to_string()))?;
        let place = disk.place();
        let storage = |e: io::Error| failure(&e, format!("{place}: {e}"));
        let store = open_or_begin_anew(&disk).map_err(|e| failure(&e, e.to_string()))?;
        // A wrong identity is refused before the node contacts a peer.
        let checked = |found: Identity| check_identity(&found, config, id).map(|()| found);
        let known = Identity::find(&store).and_then(|found| found.map(checked).transpose());
        let known = store.refuse_copy().and(known).map_err(|source| match source {
            IdentityError::Io(e) => storage(e),
            source => StartError::Identity {
                dir: place.clone().into(),
                source,
            },
        })?;
        check_records(&store).map_err(storage)?;
        if let Some(identity) = &known {
            if last_outdated(&store).map_err(storage)? == Some(identity.cluster_id) {
                return Err(StartError::Outdated);
            }
            let map = last_map(&store).map_err(storage)?.unwrap_or_default();
            check_watermark(&store, identity, &map).map_err(storage)?;
        }
        let journal = Journal::open_with(store.clone(), env.start_flusher.as_ref(), tell);
        let journal = journal.map_err(storage)?;
        if known.is_none() && !journal.groups().is_empty() {
            let why = "there is a journal but no identity: store/db is truncated or missing";
            return Err(StartError::Damaged(format!("{place}: {why}")));
        }
        let (snapshots, verified) = open_snapshots(disk, &journal).map_err(storage)?;
        let opened = Opened {
            phase: last_phase(&store).map_err(storage)?,
            pending: Pending::load(&store).map_err(storage)?,
            store,
            known,
            journal,
            snapshots,
            verified,
        };
        Ok((opened, place))
    }
}
