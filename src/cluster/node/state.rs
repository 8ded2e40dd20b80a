//! The state of a node that is only in its memory: settings, subscriptions, wait queues, scripts and statistics. It
//! is lost when the process ends, and nothing durable depends on it.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::Node;
use crate::control_plane::activity::OwnActivity;
use crate::control_plane::archive::coverage::Coverage;
use crate::control_plane::backups::shard_copies::Copies;
use crate::control_plane::metadata::config_edits::ConfigRecord;
use crate::control_plane::metadata::settings::LocalSettings;
use crate::control_plane::monitors::lagging::Lagging;
use crate::control_plane::monitors::leader_watch::LeaderWatch;
use crate::control_plane::monitors::obstacles::Obstacles;
use crate::control_plane::monitors::room::RoomWatch;
use crate::control_plane::monitors::standby::KnownMark;
use crate::control_plane::placement::replica_mover::Progress;
use crate::control_plane::sentinel::HostMasters;
use crate::data_plane::blocking::blocked_clients::BlockedClients;
use crate::data_plane::blocking::deliveries::Deliveries;
use crate::data_plane::commit::drivers::Drivers;
use crate::data_plane::disputes::Disputes;
use crate::data_plane::executor::guests::Guests;
use crate::data_plane::memory::Memory;
use crate::data_plane::pubsub::events::{self, Missed};
use crate::data_plane::pubsub::{PubSub, directory, gaps};
use crate::data_plane::remote::pins::Pins;
use crate::data_plane::scripts::Scripts;
use crate::data_plane::tracking::{Sources, Tracking};
use crate::health::Health;
use crate::rpc::known_map::KnownMap;
use crate::rpc::known_users::KnownUsers;
use crate::rpc::numbering::Numbering;
use crate::rpc::payloads::{ClientPause, OpenTransactions, TrafficPoint};
use crate::rpc::router::Router;
use crate::settings::Settings;
use quorate_base::{GroupId, Millis, NodeId, Reply};
use quorate_config::{Config, SharedSettings};
use quorate_host::tls::Credentials;
use quorate_host::{BoxFuture, LookAtMemory};
use quorate_raft::{Clocks, Group};
use quorate_ring::recovery::LastEntries;

/// Begins or ends a pause of a node's clients. The future ends when the requests that were running have.
pub(crate) type Pauser = Box<dyn Fn(Option<ClientPause>) -> BoxFuture<'static, ()> + Send + Sync>;

/// Answers a command about the server, such as `INFO`, that a script has called.
pub(crate) type ServerCommands = Box<dyn Fn(Node, Vec<Bytes>) -> BoxFuture<'static, Reply> + Send + Sync>;

/// Tells how busy the node was in so many of the last steps.
pub(crate) type Traffic = Box<dyn Fn(usize) -> Vec<TrafficPoint> + Send + Sync>;

/// Lists the transactions that the node's clients have begun.
pub(crate) type ListOpen = Box<dyn Fn() -> OpenTransactions + Send + Sync>;

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct NodeState {
    pub started: Instant,
    pub threads: usize,
    /// Whether the cluster's second and third node get a replica of each group.
    pub grows_replicas: bool,
    /// What other nodes may inherit from this one.
    pub shared_settings: Option<Arc<SharedSettings>>,
    /// Whether this node has yet to see all groups with all their replicas, since it began with an empty directory.
    pub is_new: Arc<AtomicBool>,
    /// Whether it has had, since its start, all that its groups had committed.
    pub has_caught_up: Arc<AtomicBool>,
    /// Whether it has been told to stop.
    pub is_stopping: Arc<AtomicBool>,
    pub lagging: Arc<Lagging>,
    /// Bytes of replies that wait for clients to take them.
    pub unread_replies: Arc<AtomicU64>,
    /// As the gateway has last told.
    pub overload: Arc<parking_lot::Mutex<Option<crate::health::Overload>>>,
    /// Blocked clients that wait for keys of the shards led here.
    pub blocked_clients: BlockedClients,
    /// Loans whose confirmations may not be logged yet.
    pub deliveries: Deliveries,
    /// Keys on which transactions take turns.
    pub disputes: Arc<Disputes>,
    /// Runs the jobs of other gateways. Set when the node has started. Weak, because it holds the router, which holds this state.
    pub guests: Arc<OnceLock<Weak<Guests>>>,
    /// The numbers that this node gives to writes.
    pub numbering: Numbering,
    /// Loaded scripts, and those that are running.
    pub scripts: Scripts,
    /// Large values that the transactions of other gateways use.
    pub pins: Pins,
    /// The masters that clients of Sentinel were given.
    pub host_masters: HostMasters,
    /// Pauses this node's clients. Set when it begins to serve them.
    pub pauser: Arc<OnceLock<Pauser>>,
    /// Set at the same time.
    pub traffic: Arc<OnceLock<Traffic>>,
    pub list_open: Arc<OnceLock<ListOpen>>,
    /// Subscriptions of this node's clients.
    pub pubsub: PubSub,
    /// Gateways that get reports of writes, for `CLIENT TRACKING`.
    pub sources: Sources,
    /// Keys that this node's clients may have cached.
    pub tracking: Tracking,
    /// The settings that `CONFIG SET` changes.
    pub settings: Settings,
    pub local_settings: LocalSettings,
    /// Memory limits and eviction.
    pub memory: Memory,
    /// Keys that reads didn't find, for `keymiss` events.
    pub missed: Missed,
    /// Confirmed leaders, and the clocks of all nodes.
    pub leader_watch: LeaderWatch,
    pub health: Health,
    /// The sizes of shards, and the room on all nodes.
    pub room: RoomWatch,
    /// Transactions of the coordinators that are led here.
    pub drivers: Drivers,
    /// How far the groups led here are with changes of their replicas.
    pub moves: Progress,
    /// How far they are with slots that move to other shards.
    pub slot_moves: Progress,
    /// Why they are led here.
    pub why_leading: Progress,
    /// The cluster's users.
    pub users: KnownUsers,
    /// Which groups are archived, on any node.
    pub coverage: Coverage,
    /// What the repair after `quorate recover` waits for. `None`: there is none under way.
    pub repair: Arc<watch::Sender<Option<String>>>,
    /// Where the logs of this node's shards ended at that recovery.
    pub last_entries: Arc<Mutex<LastEntries>>,
    /// The groups whose replicas here have not started yet (`start/late.rs`).
    pub late: Arc<Mutex<BTreeSet<GroupId>>>,
    /// Copies of shards, for backups.
    pub copies: Copies,
    /// Counts of keys, the busiest clients and events, for operators.
    pub activity: Arc<OwnActivity>,
    /// The node's certificate, if it has one. Set soon after the start.
    pub certificate: Arc<OnceLock<Arc<Credentials>>>,
    /// What would keep the node from starting again.
    pub obstacles: Obstacles,
    pub config_record: Arc<ConfigRecord>,
    /// The mark of an import into the cluster.
    pub import_mark: KnownMark,
}

impl NodeState {
    #[must_use]
    pub(crate) fn new(
        clocks: Clocks,
        look_at_memory: LookAtMemory,
        config: &Config,
        me: NodeId,
        map: &KnownMap,
    ) -> NodeState {
        let (clock, users) = (clocks.clock(), KnownUsers::default());
        let health = Health::new(me);
        let settings = Settings::new(config.setting_values());
        let tracking = Tracking::new(me, &map.get().groups, settings.clone());
        let memory = Memory::new(
            me,
            settings.clone(),
            Arc::clone(&clock),
            map.clone(),
            look_at_memory,
        );
        NodeState {
            started: Instant::now(),
            threads: config.threads_of(me),
            grows_replicas: config.cluster.grow_replicas && config.founders().len() < 3,
            shared_settings: config.own_changes().is_none().then(|| Arc::new(config.shared())),
            is_new: Arc::default(),
            has_caught_up: Arc::default(),
            is_stopping: Arc::default(),
            lagging: Arc::default(),
            unread_replies: Arc::default(),
            overload: Arc::default(),
            blocked_clients: BlockedClients::new(clock),
            deliveries: Deliveries::default(),
            disputes: Arc::default(),
            guests: Arc::default(),
            numbering: Numbering::new(me),
            local_settings: LocalSettings {
                settings: settings.clone(),
                memory: memory.clone(),
            },
            traffic: Arc::default(),
            list_open: Arc::default(),
            scripts: Scripts::default(),
            pins: Pins::new(settings.clone(), memory.clone()),
            host_masters: HostMasters::default(),
            pauser: Arc::default(),
            pubsub: PubSub::new(config.cluster.coordinators),
            sources: Sources::default(),
            tracking,
            settings,
            memory,
            missed: Missed::default(),
            leader_watch: LeaderWatch::new(me, clocks, health.clone(), map.clone(), users.clone()),
            room: RoomWatch::new(health.clone()),
            health,
            drivers: Drivers::default(),
            moves: Progress::default(),
            slot_moves: Progress::default(),
            why_leading: Progress::default(),
            users,
            coverage: Coverage::default(),
            repair: Arc::default(),
            last_entries: Arc::default(),
            late: Arc::default(),
            copies: Copies::default(),
            activity: Arc::default(),
            certificate: Arc::default(),
            obstacles: Obstacles::default(),
            config_record: Arc::default(),
            import_mark: KnownMark::default(),
        }
    }

    /// In how many seconds the first certificate of the node's chain expires (negative: it has expired). `None`: it has none.
    #[must_use]
    pub(crate) fn certificate_expires_s(&self) -> Option<i64> {
        let seconds = |at: Millis| i64::try_from(at / 1000).unwrap_or(i64::MAX);
        let until = self.certificate.get()?.valid_until();
        Some(seconds(until) - seconds(self.leader_watch.clocks().now()))
    }

    /// Starts the tasks that don't belong to a group. They run as long as the node does.
    pub(crate) fn run(&self, router: &Router) {
        quorate_host::spawn(self.leader_watch.clone().run(router.clone()));
        quorate_host::spawn(self.tracking.clone().run(router.clone(), router.me()));
        quorate_host::spawn(gaps::run(self.pubsub.clone(), router.clone()));
        quorate_host::spawn(directory::run(self.pubsub.clone(), router.clone()));
        let (missed, pubsub) = (self.missed.clone(), self.pubsub.clone());
        quorate_host::spawn(missed.run(pubsub, router.clone(), self.settings.clone()));
        quorate_host::spawn(self.local_settings.clone().follow_settings(router.clone()));
        if !quorate_host::is_simulated() {
            quorate_host::spawn(self.import_mark.clone().run(router.clone()));
        }
        self.local_settings.apply_settings(router);
    }

    /// Starts the tasks that report writes to this group: to blocked clients, to gateways with `CLIENT TRACKING`, and
    /// to subscribers of keyspace events.
    pub(crate) fn follow(&self, group: &Group, router: &Router) {
        {
            let _one_at_a_time = self.settings.applying.lock();
            group.interest(|interest, _| interest.notices.select(self.settings.selected_events()));
        }
        group.spawn(self.blocked_clients.clone().run(group.clone()));
        group.spawn(self.sources.clone().run(group.clone()));
        group.spawn(events::run(self.pubsub.clone(), router.clone(), group.clone()));
    }
}
