//! The state of a node that its sessions, its listeners and its admin port share.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::access::doors::Doors;
use crate::connections::admission::Admission;
use crate::connections::alarms::Alarms;
use crate::connections::clients::Clients;
use crate::connections::hang_up::HangUp;
use crate::connections::large::Large;
use crate::connections::loans::Loans;
use crate::connections::output::Outputs;
use crate::connections::pause::Pause;
use crate::observe::alive::Alive;
use crate::observe::audit::Audit;
use crate::observe::history::History;
use crate::observe::hot_keys::HotKeys;
use crate::observe::latency::Latency;
use crate::observe::monitors::Monitors;
use crate::observe::slowlog::Slowlog;
use crate::observe::stats::Stats;
use quorate_base::bounds::NODE_READ_AHEAD_PARTS_MAX;
use quorate_base::{Millis, NodeId};
use quorate_cluster::{ClientPause, Node};
use quorate_host::tls::Credentials;
use quorate_machine::SlotSet;

/// A node's state that all sessions and the admin port use.
pub(crate) struct Shared {
    pub connections: AtomicUsize,
    started: Instant,
    /// Start time by the node's clock.
    started_at: Millis,
    save: Mutex<Save>,
    pub stats: Stats,
    pub audit: Audit,
    pub slowlog: Slowlog,
    pub latency: Latency,
    pub history: History,
    pub hot_keys: HotKeys,
    pub monitors: Monitors,
    pub alive: Alive,
    pub pause: Pause,
    pub admission: Admission,
    pub large: Large,
    /// Limits what connections read ahead while their requests wait.
    read_ahead: Arc<tokio::sync::Semaphore>,
    alarms: Arc<Alarms>,
    pub outputs: Arc<Outputs>,
    pub loans: Arc<Loans>,
    pub clients: Clients,
    /// Who may do what.
    pub doors: Doors,
    /// The node's certificate, if it has one.
    pub certificate: OnceLock<Arc<Credentials>>,
    /// Id for the next connection, whatever its protocol.
    pub next_client: AtomicU64,
    /// The slots of the last `SCAN` that began at the port for clients in cluster mode.
    pub scanned: Mutex<Option<Arc<SlotSet>>>,
    /// The slots whose keyspace events subscribers get at that port, and when they were computed.
    pub event_slots: Mutex<Option<(Instant, SlotSet)>>,
    /// Notified when a client sends `SHUTDOWN`.
    pub shutdown: Notify,
    /// Cancelled when the node begins to stop. From then on, it takes no new connections, and is not ready.
    pub stopping: CancellationToken,
}

/// Each node has its own range of ids. Behind a load balancer, `CLIENT KILL`, `UNBLOCK` or `REDIRECT` may reach another node than the one
/// that gave the id, and must not find a stranger there. Ids stay below 2^53, since JavaScript holds them in doubles.
fn first_client_id(node: NodeId) -> u64 {
    node.saturating_sub(1) % 9000 * CLIENT_IDS + 1
}

/// The size of a node's range.
const CLIENT_IDS: u64 = 1_000_000_000_000;

pub(crate) fn gives_client_id(node: NodeId, id: u64) -> bool {
    id.checked_sub(first_client_id(node))
        .is_some_and(|at| at < CLIENT_IDS)
}

/// The server's counters at one moment.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Counts {
    pub connections: usize,
    pub accepted: u64,
    /// Connections that wait in a blocking command.
    pub waiting: usize,
    pub commands: u64,
    pub failed_logins: u64,
    pub uptime_s: u64,
}

/// The right to write snapshots for `SAVE` or `BGSAVE`. Only one client has it at a time, until this is dropped.
pub(crate) struct Saving(Arc<Shared>);

impl Saving {
    /// Records whether the snapshots were written.
    pub(crate) fn ended<E>(self, how: &Result<(), E>) {
        self.0.save.lock().failed = how.is_err();
    }
}

impl Drop for Saving {
    fn drop(&mut self) {
        self.0.save.lock().begun = None;
    }
}

/// The state of the snapshots that clients have requested.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SaveShown {
    /// How long the snapshots in progress have taken so far.
    pub running: Option<Duration>,
    /// Whether the last ones failed.
    pub failed: bool,
}

#[derive(Debug, Default)]
struct Save {
    begun: Option<Instant>,
    failed: bool,
}

impl Shared {
    /// Begins or ends a pause of this node's clients. Returns when the requests that were running have ended.
    pub(crate) async fn pause_clients(&self, pause: Option<ClientPause>) {
        let Some(ClientPause { millis, writes_only }) = pause else {
            return self.pause.end();
        };
        self.pause
            .begin(std::time::Duration::from_millis(millis), writes_only);
        self.pause.settled(self.clients.runs()).await;
    }

    #[must_use]
    pub(crate) fn new(node: NodeId, threads: usize, started_at: Millis) -> Shared {
        Shared {
            connections: AtomicUsize::new(0),
            started: Instant::now(),
            started_at,
            save: Mutex::default(),
            stats: Stats::new(),
            audit: Audit::default(),
            slowlog: Slowlog::default(),
            latency: Latency::default(),
            history: History::default(),
            hot_keys: HotKeys::default(),
            monitors: Monitors::default(),
            alive: Alive::default(),
            pause: Pause::default(),
            admission: Admission::new(threads),
            large: Large::default(),
            read_ahead: Arc::new(tokio::sync::Semaphore::new(NODE_READ_AHEAD_PARTS_MAX.get())),
            alarms: Arc::default(),
            outputs: Arc::default(),
            loans: Arc::default(),
            clients: Clients::default(),
            doors: Doors::default(),
            certificate: OnceLock::new(),
            next_client: AtomicU64::new(first_client_id(node)),
            scanned: Mutex::default(),
            event_slots: Mutex::default(),
            shutdown: Notify::new(),
            stopping: CancellationToken::new(),
        }
    }

    #[must_use]
    pub(crate) fn counts(&self) -> Counts {
        Counts {
            connections: self.connections.load(Ordering::Relaxed),
            accepted: self.stats.accepted.get(),
            commands: self.stats.commands.get(),
            failed_logins: self.doors.refusals.count("auth"),
            waiting: self.clients.waiting(),
            uptime_s: self.started.elapsed().as_secs(),
        }
    }

    /// What watches a new connection while its requests run.
    #[must_use]
    pub(crate) fn hang_up(&self, node: &Node) -> HangUp {
        HangUp::new(
            node.clone(),
            Arc::clone(&self.read_ahead),
            Arc::clone(&self.alarms),
        )
    }

    /// Memory that is reserved for large requests and transactions.
    #[must_use]
    pub(crate) fn request_bytes(&self) -> usize {
        self.admission.bytes() + self.large.bytes()
    }

    #[must_use]
    pub(crate) fn started_at(&self) -> Millis {
        self.started_at
    }

    /// Whether each request has to be checked before it runs, because of `CLIENT PAUSE` or `MONITOR`. Costs two atomic loads.
    #[must_use]
    pub(crate) fn is_paused_or_monitored(&self) -> bool {
        self.pause.is_on() || self.monitors.is_on()
    }

    /// Claims the right to write snapshots; `None` if another client has it.
    #[must_use]
    pub(crate) fn saving(self: &Arc<Self>) -> Option<Saving> {
        let mut save = self.save.lock();
        let free = save.begun.is_none();
        save.begun.get_or_insert_with(Instant::now);
        free.then(|| Saving(Arc::clone(self)))
    }

    #[must_use]
    pub(crate) fn save_asked_for(&self) -> SaveShown {
        let save = self.save.lock();
        SaveShown {
            running: save.begun.map(|begun| begun.elapsed()),
            failed: save.failed,
        }
    }
}
