//! Repeats the checks of a start while the node runs (`monitors/obstacles.rs`): those of its data directory here, and those of its
//! configuration in the program that has read it.

use std::io;
use std::sync::Arc;

use super::config_check::{CheckConfig, Running};
use super::opened::{check_identity, check_watermark};
use super::replicas::Replicas;
use crate::control_plane::monitors::obstacles::DATA;
use crate::node::Node;
use quorate_base::NodeId;
use quorate_config::Config;
use quorate_host::{Urgency, background, blocking, is_shortage, is_simulated};
use quorate_machine::map::ClusterMap;
use quorate_storage::{Identity, IdentityError, Inspection, Store};

impl Running {
    /// Checks that a start with this config would accept the node's data directory.
    ///
    /// # Errors
    /// What differs.
    pub fn check_identity(&self, next: &Config, id: NodeId) -> Result<(), IdentityError> {
        check_identity(&self.identity, next, id)
    }

    fn of(node: &Node) -> Running {
        let map = node.known_map();
        let with_address = |id| Some((id, map.nodes.get(&id)?.peer.clone()));
        let reports =
            (node.connected().into_iter()).filter_map(|id| node.node_state().health.last_report(id).1);
        Running {
            obstacles_of_peers: reports
                .flat_map(|report| report.start_obstacles.clone())
                .collect(),
            config: Arc::clone(&node.inner.config),
            identity: node.inner.identity.clone(),
            users: node.users().get(),
            peers: node.connected().into_iter().filter_map(with_address).collect(),
        }
    }
}

/// Starts the checks. In a simulation nothing but the node changes its files.
pub(super) fn watch(node: &Node, store: &Store, replicas: &Replicas, check_config: Option<Arc<CheckConfig>>) {
    if is_simulated() {
        return;
    }
    let inspection = Inspection::new(store, replicas.journal.clone(), replicas.snapshots.clone());
    let (obstacles, own) = (node.node_state().obstacles.clone(), node.clone());
    quorate_host::spawn(obstacles.clone().watch(DATA, move || {
        let (inspection, map, mut identity) =
            (inspection.clone(), own.known_map(), own.inner.identity.clone());
        identity.refilling = own.is_refilling();
        blocking(move || data_obstacles(&inspection, &identity, &map))
    }));
    let Some(check) = check_config else { return };
    let node = node.clone();
    quorate_host::spawn(obstacles.watch("the configuration", move || {
        let (check, running) = (Arc::clone(&check), Running::of(&node));
        // Not on tokio's blocking threads, where a silent name server would delay the end of the node.
        background("quorate-check", Urgency::Lower, move || check(&running))
    }));
}

fn data_obstacles(inspection: &Inspection, identity: &Identity, map: &ClusterMap) -> io::Result<Vec<String>> {
    let mut faults = inspection.faults();
    // It may be missing with the whole directory.
    if faults.is_empty() {
        let named = |e: io::Error| match e.raw_os_error() {
            Some(_) => e,
            None => io::Error::other(format!("{}: {e}", inspection.store.place())),
        };
        faults.extend(check_watermark(&inspection.store, identity, map).err().map(named));
    }
    let in_words = |fault: io::Error| match fault.raw_os_error() {
        _ if is_shortage(&fault) => Err(fault),
        Some(_) => Ok(format!("{} can't be read: {fault}", inspection.store.place())),
        None => Ok(fault.to_string()),
    };
    faults.into_iter().map(in_words).collect()
}
