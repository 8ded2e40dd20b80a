//! Starts a node: opens its data directory, joins the cluster, and starts its groups and background tasks.

mod announcing;
mod claimed;
pub(crate) mod config_check;
mod damage;
mod duplicate_process;
pub(crate) mod env;
mod following;
mod halting;
mod inheriting;
pub(crate) mod join;
mod late;
pub(crate) mod next;
mod opened;
mod repair;
mod replicas;
pub(crate) mod rules;
pub(crate) mod salvage;
mod tasks;
mod term;
mod volumes;

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::join_all;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

use self::announcing::{Announcing, Answer};
use self::env::Env;
use self::following::removal;
use self::late::{Late, Started};
use self::opened::Opened;
use self::replicas::Replicas;
use crate::control_plane::archive::archiver;
use crate::control_plane::cluster_version::bootstrap;
use crate::control_plane::membership::host::Callers;
use crate::control_plane::membership::remembered::{
    keep_map, last_map, last_settings, last_users, with_store,
};
use crate::control_plane::monitors::disk_watch::DiskWatch;
use crate::control_plane::monitors::health_watch::HealthWatch;
use crate::node::Node;
use crate::node::state::NodeState;
use crate::rpc::failpoints;
use crate::rpc::known_map::KnownMap;
use crate::rpc::router::Router;
use quorate_base::{Mutant, NodeId, mutant};
use quorate_config::{ArchiveSection, Config};
use quorate_host::{BoxFuture, Listener, Network, Uptime, blocking};
use quorate_machine::Rules;
use quorate_machine::map::ClusterMap;
use quorate_machine::users::Users;
use quorate_raft::halting::Gates;
use quorate_raft::{Clocks, ClusterData, Confirmer, Groups, LinkOptions, Links};
use quorate_ring::Ring;
use quorate_storage::archive::{Archive, ArchiveOptions};
use quorate_storage::{Identity, IdentityError, Journal, Snapshots, Store};

/// Why a node did not start. Existing data is unchanged or set aside; an empty data directory may have got its first files.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("storage: {0}")]
    Storage(String),
    #[error("damaged data: {0}")]
    Damaged(String),
    /// The next start refills the node.
    #[error("the data directory is outdated: this node has acknowledged writes that it lacks")]
    Outdated,
    #[error(
        "this node's cluster was recovered without it, or replaced. Move its data directory away, and start it with an empty one"
    )]
    Replaced,
    #[error("data directory {dir}: {source}")]
    Identity { dir: PathBuf, source: IdentityError },
    #[error("data directory: {0}")]
    Foreign(#[from] IdentityError),
    #[error("peers belong to different clusters")]
    Disagreement,
    #[error("{0}")]
    Raft(String),
}

/// What a node needs to start.
pub struct NodeOptions {
    pub config: Arc<Config>,
    pub id: NodeId,
    pub env: Env,
    /// Listens for peers. Bound before the data directory is opened.
    pub peers: Listener,
    /// Gets the last known users when the data directory has been read, since links need their keys. Dropped if there are none.
    pub reading: oneshot::Sender<Users>,
    /// Set when the node starts to look for its peers, which may take long.
    pub joining: Arc<OnceLock<Links>>,
}

fn new_links(config: &Arc<Config>, node: NodeId, network: Arc<dyn Network>) -> Links {
    let peers = config
        .nodes
        .iter()
        .map(|node| (node.id, node.peer_address()))
        .collect();
    let links = Links::new(LinkOptions {
        node,
        network,
        peers,
        layout: config.layout(),
        threads: config.threads_of(node),
        election_min: Duration::from_millis(config.timeouts.election_min_ms),
    });
    links.set_token(&config.cluster.token);
    let config = Arc::clone(config);
    links.leave_layout_open(move |layout| config.adapted_to(layout).is_some());
    links
}

/// The config with the number of shards that the node's cluster was created with.
fn as_created(config: Arc<Config>, identity: &Identity) -> Arc<Config> {
    config.adapted_to(&identity.layout).map_or(config, Arc::new)
}

/// Tells an operator who has changed the config to `"auto"` what else it takes.
fn explain_fixed_shards(given: &Config, node: &Node) {
    if given.has_auto_shards()
        && !node.config().has_auto_shards()
        && node.settings().stored().auto_shards().is_none()
    {
        tracing::info!(
            "this cluster was created with a fixed number of shards, and keeps it. To let it choose, run `quorate shards set auto`"
        );
    }
}

/// Time for another node to send the newest cluster map.
const MAP: Duration = Duration::from_secs(5);

/// The last cluster map that this node has seen. Before there is any, the config tells who holds which replicas. Fails if the node was
/// removed.
async fn first_map(store: &Store, config: &Config, id: NodeId) -> Result<ClusterMap, StartError> {
    let last = with_store(store, last_map).await;
    let last = last.map_err(|e| StartError::Storage(format!("the cluster map: {e}")))?;
    if let Some(map) = last.as_ref().filter(|map| map.removed.contains(&id)) {
        return Err(StartError::Raft(removal(map, id)));
    }
    Ok(last.unwrap_or_else(|| ClusterMap {
        epoch: 0,
        ..bootstrap::first_map(config, Rules::FIRST)
    }))
}

/// The map with which the node starts. If its data was lost, the cluster may have other nodes and replicas than when the config file was
/// written.
async fn newest_map(
    store: &Store,
    last: ClusterMap,
    refilling: bool,
    answer: Answer,
) -> Result<ClusterMap, StartError> {
    if !refilling || last.epoch > 0 {
        return Ok(last);
    }
    let Ok(newest) = timeout(MAP, answer).await else {
        return Ok(last);
    };
    let newest = newest.map_err(StartError::Raft)?;
    // If the node has no replicas, it is refilled at once. Without this map, the next start would found the config's groups again.
    let map = newest.clone();
    if let Err(e) = with_store(store, move |store| keep_map(store, &map)).await {
        tracing::warn!("cannot persist the cluster map yet: {e}");
    }
    Ok(newest)
}

/// What this node tells its peers of the cluster's data. They hand their leadership only to nodes that have some, and one that is being
/// refilled must not lead.
fn data_of(identity: &Identity, journal: &Journal, last: &ClusterMap) -> ClusterData {
    if !identity.refilling && !journal.groups().is_empty() {
        return ClusterData::Here;
    }
    // A node may have no replicas, and still have seen a map, which only a cluster with data has.
    if identity.refilling || last.epoch > 0 {
        ClusterData::Elsewhere
    } else {
        ClusterData::Unknown
    }
}

/// The ring that maps keys to shards until slots move. A mutant gives node 2 a different one.
fn founding_ring(config: &Config, id: NodeId) -> Ring {
    if mutant::is(Mutant::StaleRing) && id == 2 {
        let cluster = &config.cluster;
        return Ring::new(1, cluster.shards, cluster.virtual_nodes + 1);
    }
    config.ring()
}

/// Gives the node the stored settings that it had when it stopped, until it hears of newer ones.
async fn recall_settings(store: &Store, node_state: &NodeState) {
    match with_store(store, last_settings).await {
        Ok(last) => drop(node_state.settings.learn(&Arc::new(last.unwrap_or_default()))),
        Err(e) => tracing::warn!("cannot read the saved settings; fetching them from peers: {e}"),
    }
}

/// Opens the data directory, joins the cluster and starts the node's groups. When a cluster starts for the first
/// time, this waits until enough nodes are linked to agree on a cluster id.
///
/// # Errors
/// [`StartError`].
pub fn start(options: NodeOptions) -> BoxFuture<'static, Result<Node, StartError>> {
    Box::pin(open_and_join(options))
}

/// Starts the links, unless that was done.
fn start_links(links: &Links, listener: &mut Option<Listener>, joining: &OnceLock<Links>) {
    if let Some(listener) = listener.take() {
        links.start(listener);
        // Can't fail: nothing else sets it.
        let _ = joining.set(links.clone());
    }
}

async fn tell_users(store: Option<Store>, reading: oneshot::Sender<Users>) {
    // Opening the directory has checked that they can be read.
    if let Some(store) = store
        && let Ok(Some(users)) = with_store(&store, last_users).await
    {
        // Fails if the start was given up.
        let _ = reading.send(users);
    }
}

/// Opens the data directory. If it is damaged or outdated, this starts the links with `listener`, and tries to repair it.
async fn open_or_repair(
    env: &Env,
    config: &Config,
    id: NodeId,
    links: &Links,
    listener: &mut Option<Listener>,
    reading: oneshot::Sender<Users>,
    joining: &OnceLock<Links>,
) -> Result<Opened, StartError> {
    let opened = Opened::from(env, config, id).await;
    tell_users(opened.as_ref().ok().map(|opened| opened.store.clone()), reading).await;
    let cause = match opened {
        Err(cause @ (StartError::Damaged(_) | StartError::Outdated)) => cause,
        opened => return opened,
    };
    start_links(links, listener, joining);
    damage::repair(&cause, env, config, id, links).await?;
    Opened::from(env, config, id).await
}

async fn open_and_join(options: NodeOptions) -> Result<Node, StartError> {
    let NodeOptions { config, id, env, .. } = options;
    let links = new_links(&config, id, Arc::clone(&env.network));
    let mut listener = Some(options.peers);
    let (reading, joining) = (options.reading, options.joining);
    let opened = open_or_repair(&env, &config, id, &links, &mut listener, reading, &joining).await?;
    let (store, known) = (opened.store, opened.known);
    let (journal, snapshots) = (opened.journal, opened.snapshots);
    let refilling = known.as_ref().is_some_and(|identity| identity.refilling);
    let mut last = first_map(&store, &config, id).await?;
    let groups = Groups::new(&links, snapshots.clone(), refilling);
    if let Some(identity) = &known {
        // After a repair the links run, and the node might hear itself.
        if listener.is_some() {
            duplicate_process::check_old_address(env.network.as_ref(), &config, identity, &last, &store)
                .await?;
        }
        links.fix_layout(&identity.layout);
        volumes::recall(&store, &links, identity, &journal).await?;
        links.introduce(identity.cluster_id, data_of(identity, &journal, &last));
    }
    let callers = Callers::listen(&links, &last, &config, id);
    start_links(&links, &mut listener, &joining);
    if let Some(identity) = &known {
        volumes::ask_peers(&links, &config, &last, identity, &store).await?;
    }
    let identity = join::identify(&store, &links, &config, id, env.network.as_ref(), &callers).await?;
    let (given, config) = (Arc::clone(&config), as_created(config, &identity));
    if last.epoch == 0 && config != given {
        last = first_map(&store, &config, id).await?;
    }
    if known.is_none() {
        links.fix_layout(&identity.layout);
        volumes::recall(&store, &links, &identity, &journal).await?;
    }
    if identity.refilling {
        groups.refill();
    }
    links.introduce(identity.cluster_id, data_of(&identity, &journal, &last));
    callers.add_to(&mut last, identity.cluster_id);

    let announcing = Announcing::new(Arc::clone(&env.network), &links, &config, &store, &identity).await?;
    let answer = announcing.begin(&last);
    let map = newest_map(&store, last, identity.refilling, answer.clone()).await?;
    join::check_existing(&config, &map)?;
    let map = KnownMap::new(map, Arc::new(founding_ring(&config, id)));
    let node_state = NodeState::new(Clocks::new(env.clock), env.look_at_memory, &config, id, &map);
    recall_settings(&store, &node_state).await;
    let service = Arc::new(node_state.clone());
    let router = Router::new(id, Arc::clone(&groups), links.clone(), map, service);
    let (fatal_tx, fatal) = watch::channel(None);
    let node = Node::new(config, identity, groups, links, router, node_state, fatal);
    let (replicas, late) = start_groups(&node, &store, &journal, &snapshots, env.uptime).await?;
    drop(opened.verified);
    explain_fixed_shards(&given, &node);
    watch_disk_and_health(&node, journal);
    next::watch(&node, &store, &replicas, env.check_config);
    tasks::measure_load(&node, env.busy_time);
    tasks::follow_map(&node, &replicas, &store, &fatal_tx, announcing, answer).await;
    tasks::change_map_after(&node, opened.pending, store.clone());
    tasks::follow_founders(&node, opened.phase, &store, env.network);
    tasks::start_tasks(&node, &replicas, late, store.clone(), fatal_tx.clone());
    claimed::admit_others(&node, opened.phase, store, fatal_tx).await?;
    Ok(node)
}

fn watch_disk_and_health(node: &Node, journal: Journal) {
    let inner = &node.inner;
    let health = HealthWatch {
        boot: inner.boot,
        health: inner.node_state.health.clone(),
        links: inner.links.clone(),
        router: inner.router.clone(),
        journal: journal.clone(),
    };
    health.start();
    let disk = DiskWatch {
        groups: Arc::clone(&inner.groups),
        router: inner.router.clone(),
        journal,
    };
    quorate_host::spawn(disk.run());
}

/// Starts the replicas that the cluster map has on this node, and returns those that it doesn't wait for.
async fn start_groups(
    node: &Node,
    store: &Store,
    journal: &Journal,
    snapshots: &Snapshots,
    uptime: Uptime,
) -> Result<(Replicas, Vec<Late>), StartError> {
    let inner = &node.inner;
    let time_limit = Duration::from_millis(inner.config.timeouts.election_max_ms);
    let gates = if quorate_host::is_simulated() {
        Ok(None)
    } else {
        with_store(store, Gates::open).await.map(Some)
    };
    let gates = gates.map_err(|e| StartError::Storage(format!("the notes on log entries: {e}")))?;
    let replicas = Replicas {
        node: inner.id,
        boot: inner.boot,
        config: Arc::clone(&inner.config),
        groups: Arc::clone(&inner.groups),
        links: inner.links.clone(),
        router: inner.router.clone(),
        node_state: inner.node_state.clone(),
        clock: Arc::clone(&inner.clock),
        uptime,
        journal: journal.clone(),
        snapshots: snapshots.clone(),
        confirmer: Confirmer::start(inner.links.clone(), time_limit),
        archive: start_archive(node).await?,
        gates: gates.map(Arc::new),
    };
    let (map, founding) = (inner.router.map().get(), inner.config.groups());
    let starting = map.groups_of(inner.id).into_iter().map(|group| {
        // A group that was created later and has no data here has its members from its leader, unless it is new.
        let may_form = founding.contains(&group) || map.fresh.contains(&group);
        let voters = map.groups.get(&group);
        let voters = voters.filter(|voters| may_form && voters.contains(&inner.id));
        let members = voters.into_iter().flatten().copied().collect();
        replicas.start(group, members)
    });
    let mut late = Vec::new();
    for started in join_all(starting).await {
        if let Started::Late(replica) = started.map_err(StartError::Raft)? {
            late.push(replica);
        }
    }
    failpoints::loading().await;
    Ok((replicas, late))
}

/// Starts the node's archive, if it is to have one.
async fn start_archive(node: &Node) -> Result<Option<Archive>, StartError> {
    let inner = &node.inner;
    let Some(ArchiveSection { dir, days }) = inner.config.archive_of(inner.id) else {
        return Ok(None);
    };
    let options = ArchiveOptions {
        dir,
        cluster_id: inner.identity.cluster_id,
        node: inner.id,
        days,
        now: Arc::clone(&inner.clock),
    };
    let archive = blocking(move || Archive::start(options)).await;
    let archive = archive.map_err(|e| StartError::Storage(format!("the archive: {e}")))?;
    quorate_host::spawn(archiver::run(
        archive.clone(),
        inner.router.clone(),
        Arc::clone(&inner.stopping),
    ));
    Ok(Some(archive))
}

/// Waits until the leaders of all groups with a replica here have confirmed their leadership, and the replicas have caught up with
/// them. The leaders that a restarted node finds on its disk may have been replaced. New groups may still have none.
pub async fn caught_up(node: &Node) {
    late::started(node).await;
    let (mut groups, formed) = (node.local_groups(), node.all_groups());
    groups.retain(|group| formed.contains(&group.id()));
    let each = groups.iter().map(|group| async move {
        tokio::select! {
            biased;
            () = join::catch_up(group, &node.inner.router) => {}
            () = late::blocked(node, group.id()) => {}
        }
    });
    join_all(each).await;
    if !node.is_refilling() {
        node.inner.links.settle(join::SETTLES).await;
    }
}
