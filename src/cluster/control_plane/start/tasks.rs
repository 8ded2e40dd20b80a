//! Starts a node's background tasks.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use super::announcing::{Announcing, Answer};
use super::following::Following;
use super::late::Late;
use super::repair::Repairing;
use super::replicas::Replicas;
use super::salvage::Pending;
use super::{MAP, claimed, duplicate_process, halting, inheriting, join, volumes};
use crate::control_plane::cluster_version::bootstrap;
use crate::control_plane::local_replicas::digests::Digests;
use crate::control_plane::local_replicas::housekeeping::Housekeeping;
use crate::control_plane::local_replicas::scrubber;
use crate::control_plane::membership::claims::Claiming;
use crate::control_plane::membership::remembered::{Phase, last_users, with_store};
use crate::control_plane::placement::leaders::steering::Steering;
use crate::control_plane::placement::replica_mover::Moving;
use crate::control_plane::placement::replica_planner::Planning;
use crate::control_plane::placement::shard_planner::Sharding;
use crate::control_plane::placement::slots::SlotMoving;
use crate::control_plane::status::outlook;
use crate::control_plane::status::report::{self, missing_replica};
use crate::data_plane::commit::kept_votes;
use crate::data_plane::commit::recovery::Recovery;
use crate::node::Node;
use quorate_host::{BusyTime, Network};
use quorate_raft::ClusterData;
use quorate_storage::Store;

/// Follows the cluster map, and tells the others where this node is reached.
pub(super) async fn follow_map(
    node: &Node,
    replicas: &Replicas,
    store: &Store,
    fatal: &watch::Sender<Option<String>>,
    announcing: Announcing,
    answer: Answer,
) {
    let inner = &node.inner;
    node.config_record().open(store.clone());
    match with_store(store, last_users).await {
        Ok(users) => node.users().note_stored(Arc::new(users.unwrap_or_default())),
        // Without them, the node might serve clients who have no right to it.
        Err(e) => drop(fatal.send_replace(Some(format!("cannot read the last known users: {e}")))),
    }
    let following = Following {
        replicas: replicas.clone(),
        store: store.clone(),
        fatal: fatal.clone(),
        stopping: Arc::clone(&inner.stopping),
    };
    let (links, nodes) = (inner.links.clone(), inner.config.nodes.len());
    let (router, fatal) = (inner.router.clone(), fatal.clone());
    quorate_host::spawn(volumes::end_if_outdated(
        links.clone(),
        store.clone(),
        node.cluster_id(),
        fatal.clone(),
    ));
    quorate_host::spawn(volumes::end_if_replaced(
        links.clone(),
        store.clone(),
        fatal.clone(),
    ));
    quorate_host::spawn(duplicate_process::end_if_second(
        links.clone(),
        store.clone(),
        fatal.clone(),
    ));
    quorate_host::spawn(async move {
        // The map in another cluster's data directory leads to that cluster. So first try the addresses in the config file.
        if nodes > 1 {
            let foreign = join::watch_for_foreign(links, nodes, fatal.clone());
            let _ = timeout(MAP, foreign).await;
        }
        if fatal.borrow().is_none() {
            tokio::join!(following.run(), announcing.run(answer, router, fatal));
        }
    });
}

/// Starts what a node does that has joined its cluster later.
pub(super) fn follow_founders(node: &Node, phase: Phase, store: &Store, network: Arc<dyn Network>) {
    let (node, store) = (node.clone(), store.clone());
    let claiming = Claiming {
        network,
        config: Arc::clone(&node.inner.config),
        cluster_id: node.cluster_id(),
        router: node.router().clone(),
        links: node.inner.links.clone(),
        store: store.clone(),
    };
    quorate_host::spawn(claiming.run());
    quorate_host::spawn(inheriting::run(node.clone(), store.clone()));
    if phase == Phase::New {
        node.node_state().is_new.store(true, Ordering::Relaxed);
        quorate_host::spawn(async move {
            while missing_replica(&node).is_some() {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            // In this order: a node that has called itself caught up must not be new again after a crash.
            claimed::note(&store, Phase::Settled).await;
            node.node_state().is_new.store(false, Ordering::Relaxed);
        });
    }
}

/// Takes part in changing the cluster map, once the repair after `quorate recover` is over, if there is one.
pub(super) fn change_map_after(node: &Node, pending: Option<Pending>, store: Store) {
    let Some(pending) = pending else {
        return start_moving(node);
    };
    node.node_state()
        .last_entries
        .lock()
        .clone_from(&pending.last_entries);
    node.node_state()
        .repair
        .send_replace(Some("the other nodes".into()));
    let node = node.clone();
    quorate_host::spawn(async move {
        let repairing = Repairing {
            node: node.clone(),
            store,
            pending,
        };
        repairing.run().await;
        start_moving(&node);
    });
}

fn start_moving(node: &Node) {
    let inner = &node.inner;
    let moving = Moving {
        leader_watch: inner.node_state.leader_watch.clone(),
        heartbeat: Duration::from_millis(inner.config.timeouts.heartbeat_ms),
        router: inner.router.clone(),
        progress: inner.node_state.moves.clone(),
        stopping: Arc::clone(&inner.stopping),
    };
    quorate_host::spawn(moving.run());
    let slots = SlotMoving {
        router: inner.router.clone(),
        progress: inner.node_state.slot_moves.clone(),
        stopping: Arc::clone(&inner.stopping),
    };
    quorate_host::spawn(slots.run());
    let planning = Planning {
        router: inner.router.clone(),
        memory: inner.node_state.memory.clone(),
        health: inner.node_state.health.clone(),
        room: inner.node_state.room.clone(),
        replace_after_ms: inner.config.replace_after_ms(),
        grows_replicas: inner.node_state.grows_replicas,
        stopping: Arc::clone(&inner.stopping),
    };
    quorate_host::spawn(planning.run());
    let sharding = Sharding {
        router: inner.router.clone(),
        config: Arc::clone(&inner.config),
        room: inner.node_state.room.clone(),
        settings: inner.node_state.settings.clone(),
        stopping: Arc::clone(&inner.stopping),
    };
    quorate_host::spawn(sharding.run());
}

pub(super) fn start_tasks(
    node: &Node,
    replicas: &Replicas,
    late: Vec<Late>,
    store: Store,
    fatal: watch::Sender<Option<String>>,
) {
    let inner = &node.inner;
    let (groups, router) = (&inner.groups, &inner.router);
    serve_replicas(replicas, late, &fatal);
    inner.node_state.run(router);
    let answering = router.clone();
    groups.set_service(Arc::new(move |from, message, responder| {
        answering.answer_encoded(from, &message, responder);
    }));
    let (links, cluster_id) = (inner.links.clone(), inner.identity.cluster_id);
    if inner.identity.refilling {
        let refill = join::refill(Arc::clone(groups), router.clone(), store, inner.identity.clone());
        quorate_host::spawn(async move {
            refill.await;
            links.introduce(cluster_id, ClusterData::Here);
        });
    } else {
        let form = replicas.form();
        for group in groups.all() {
            group.may_elect();
        }
        quorate_host::spawn(async move {
            form.await;
            // From now on, a peer with an empty data directory has lost its data.
            links.introduce(cluster_id, ClusterData::Here);
        });
    }
    quorate_host::spawn(join::watch_for_foreign(
        inner.links.clone(),
        inner.config.nodes.len(),
        fatal.clone(),
    ));
    let recovery = Recovery {
        groups: Arc::clone(groups),
        router: router.clone(),
        timeout_ms: inner.config.timeouts.recovery_ms,
    };
    quorate_host::spawn(recovery.run());
    quorate_host::spawn(kept_votes::run(Arc::clone(groups), router.clone()));
    quorate_host::spawn(bootstrap::run(Arc::clone(&inner.config), router.clone()));
    let memory = inner.node_state.memory.clone();
    quorate_host::spawn(memory.run(router.clone()));
    start_executing(node);
    let coverage = inner.node_state.coverage.clone();
    quorate_host::spawn(coverage.run(router.clone(), inner.config.wants_archive()));
    start_housekeeping(node, fatal);
    start_checks(node, replicas);
}

fn serve_replicas(replicas: &Replicas, late: Vec<Late>, fatal: &watch::Sender<Option<String>>) {
    for group in replicas.groups.all() {
        replicas.serve(group);
    }
    for late in late {
        replicas.serve_later(late, fatal.clone());
    }
    halting::start(replicas);
}

fn start_executing(node: &Node) {
    let router = node.router().clone();
    quorate_host::spawn(async move { router.stalls().watch().await });
    let parts = node.parts();
    quorate_host::spawn(Arc::clone(&parts.computing.fetcher.recent).tidy());
    quorate_host::spawn(Arc::clone(&parts.batching.batches).start_batches());
    quorate_host::spawn(Arc::clone(&parts.services.chores).do_chores());
    quorate_host::spawn(Arc::clone(&parts.feeding.keeper).keep_feeds());
    let guests = Arc::downgrade(&parts.batching.guests);
    // Can't fail: this is called once.
    let _ = node.node_state().guests.set(guests);
}

pub(super) fn measure_load(node: &Node, busy_time: BusyTime) {
    let loads = node.node_state().leader_watch.loads().clone();
    quorate_host::spawn(loads.measure(node.id(), busy_time));
}

fn start_housekeeping(node: &Node, fatal: watch::Sender<Option<String>>) {
    let inner = &node.inner;
    let housekeeping = Housekeeping {
        groups: Arc::clone(&inner.groups),
        blocked_clients: inner.node_state.blocked_clients.clone(),
        sources: inner.node_state.sources.clone(),
        pins: inner.node_state.pins.clone(),
        memory: inner.node_state.memory.clone(),
        settings: inner.node_state.settings.clone(),
        leader_watch: inner.node_state.leader_watch.clone(),
        router: inner.router.clone(),
        snapshot_log_bytes: inner.config.limits.snapshot_log_bytes,
        steering: Steering {
            router: inner.router.clone(),
            leader_watch: inner.node_state.leader_watch.clone(),
            settings: inner.node_state.settings.clone(),
            leading: inner.config.cluster.leaders,
            heartbeat: Duration::from_millis(inner.config.timeouts.heartbeat_ms),
            reasons: inner.node_state.why_leading.clone(),
        },
        sweeping: Arc::default(),
        stopping: Arc::clone(&inner.stopping),
        fatal,
    };
    quorate_host::spawn(housekeeping.run());
    quorate_host::spawn(report::keep_fresh(node.clone()));
    quorate_host::spawn(outlook::keep_fresh(node.clone()));
}

fn start_checks(node: &Node, replicas: &Replicas) {
    let inner = &node.inner;
    let digests = Digests {
        router: inner.router.clone(),
        every: Duration::from_millis(inner.config.timeouts.digest_ms),
        stopping: Arc::clone(&inner.stopping),
    };
    quorate_host::spawn(digests.run());
    if inner.config.timeouts.scrub_ms > 0 {
        let every = Duration::from_millis(inner.config.timeouts.scrub_ms);
        let files = replicas.journal.files().clone();
        quorate_host::spawn(scrubber::run(Arc::clone(&inner.groups), files, every));
    }
}
