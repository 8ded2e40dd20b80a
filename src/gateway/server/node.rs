//! Starts and stops a complete node: its threads (`threads.rs`), its listeners, the cluster node, the client sessions and the admin port.
//!
//! A node has one thread if it has one processor, and else a pool (`config/threads.rs`). In a pool any two tasks may run at the same moment,
//! so no code may rely on tasks taking turns. Client connections share these threads: with a separate thread for them, 64 clients get a
//! fifth fewer replies on two processors, because each reply wakes another thread. Tests drop a [`Server`] to simulate a crash.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, mpsc as std_mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use futures::future::{FutureExt, LocalBoxFuture};
use tokio::sync::{oneshot, watch};

use super::accept::Accepting;
use super::ports::listen;
use super::starting::Starting;
use super::{configuring, exposed, listening, pulse, rights, stopping, threads};
use crate::access::configured::Configured;
use crate::access::members::Members;
use crate::commands::sentinel::masters::Switches;
use crate::commands::{activity, slow};
use crate::connections::limits;
use crate::observe::{process, stats};
use crate::shared::Shared;
use quorate_base::NodeId;
use quorate_cluster::{Env, Node, NodeOptions, StartError, status};
use quorate_config::Config;
use quorate_host::tls::FileError;
use quorate_host::{Network, files, until_beat};
use quorate_machine::commands::Guard;

/// How long to wait for threads that still work for the node after it has ended. Until they finish, its data directory is in use.
const SHUTDOWN_WAIT: Duration = Duration::from_secs(10);
/// How long [`Server::start`] waits for the node to start, once its data directory has been read. After that, only missing peers can delay it.
const START_WAIT: Duration = Duration::from_millis(300);

/// Why a node did not start, or ended.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    #[error(
        "cannot listen on {what} address{}: {source}",
        listening::shown(.address, .source)
    )]
    Bind {
        what: &'static str,
        address: SocketAddr,
        source: io::Error,
    },
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Start(#[from] StartError),
    #[error("the users in [access]: {0}")]
    Access(String),
    #[error("cannot start a thread: {0}")]
    Thread(io::Error),
    #[error("the node has stopped: {0}")]
    Fatal(String),
}

/// Options of [`Server::start`] and [`serve`].
pub struct ServerOptions {
    pub config: Arc<Config>,
    pub node: NodeId,
    pub env: Env,
}

/// A running node. Dropping it ends the node at once, as a crash would.
pub struct Server {
    id: NodeId,
    stop: Option<oneshot::Sender<Stop>>,
    thread: Option<JoinHandle<Result<(), ServerError>>>,
    ready: watch::Receiver<bool>,
    pulse: watch::Receiver<u64>,
}

enum Stop {
    /// Others go on: they lead the node's groups before it ends.
    Leaving,
    Gracefully,
    Now,
}

impl Server {
    /// Binds the node's addresses and starts it. Returns when it listens; it may still be waiting for its peers.
    ///
    /// # Errors
    /// An address is in use, or the node can't use its data directory.
    pub fn start(mut options: ServerOptions) -> Result<Server, ServerError> {
        let id = options.node;
        Arc::make_mut(&mut options.config).choose_threads(id);
        let (stop, stopped) = oneshot::channel();
        let (bound, binding) = std_mpsc::sync_channel(1);
        let (ready_tx, ready) = watch::channel(false);
        let (beats, pulse) = watch::channel(0);
        let thread = std::thread::Builder::new()
            .name(format!("quorate-node-{id}"))
            .stack_size(threads::STACK_BYTES)
            .spawn(move || {
                let speaker = threads::speaker(id);
                let _speaker = speaker.enter();
                let runtime = threads::runtime(&options, &speaker).map_err(ServerError::Thread)?;
                let result = runtime.block_on(run(options, stopped, &bound, &ready_tx, beats));
                // Cancels the remaining tasks, which is safe: acknowledged writes are on disk.
                runtime.shutdown_timeout(SHUTDOWN_WAIT);
                result
            });
        let thread = thread.map_err(ServerError::Thread)?;
        let mut server = Server {
            id,
            stop: Some(stop),
            thread: Some(thread),
            ready,
            pulse,
        };
        match binding.recv() {
            Ok(()) => Ok(server),
            Err(_) => Err(server
                .join()
                .err()
                .unwrap_or_else(|| ServerError::Fatal("stopped without a graceful shutdown".into()))),
        }
    }

    #[must_use]
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// Becomes true when all groups of the node have a leader and the node has caught up with it.
    #[must_use]
    pub fn ready(&self) -> watch::Receiver<bool> {
        self.ready.clone()
    }

    /// Changes about every second while the node makes progress. A node that hangs needs a restart.
    #[must_use]
    pub fn pulse(&self) -> watch::Receiver<u64> {
        self.pulse.clone()
    }

    /// Whether the node's thread has ended.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.thread.as_ref().is_none_or(JoinHandle::is_finished)
    }

    /// Stops the node while the rest of the cluster goes on: hands over the groups that it leads, answers the commands that its clients are
    /// running, and closes their connections. Takes up to 25 s, and usually much less than one.
    ///
    /// # Errors
    /// The node had already failed.
    pub fn leave(mut self) -> Result<(), ServerError> {
        self.signal(Stop::Leaving);
        self.join()
    }

    /// Stops the node gracefully. Others need an election for the groups that it leads, unless they stop, too.
    ///
    /// # Errors
    /// The node had already failed.
    pub fn stop(mut self) -> Result<(), ServerError> {
        self.signal(Stop::Gracefully);
        self.join()
    }

    /// Ends the node at once, as a crash of its process would.
    pub fn kill(self) {
        drop(self);
    }

    fn signal(&mut self, how: Stop) {
        if let Some(stop) = self.stop.take() {
            // Fails if the node has already ended.
            let _ = stop.send(how);
        }
    }

    fn join(&mut self) -> Result<(), ServerError> {
        match self.thread.take().map(JoinHandle::join) {
            Some(Ok(result)) => result,
            Some(Err(_)) => Err(ServerError::Fatal("its thread has panicked".into())),
            None => Ok(()),
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.signal(Stop::Now);
        if let Err(e) = self.join() {
            tracing::debug!(node = self.id, "the node had already failed: {e}");
        }
    }
}

/// Runs a node in the caller's task until it fails or a client shuts it down. `ready` becomes true as for [`Server::ready`]. Meant for
/// simulations, which can't use the threads of a [`Server`].
///
/// # Errors
/// As for [`Server::start`], or the reason why the node failed.
pub fn serve(
    options: ServerOptions,
    ready: &watch::Sender<bool>,
) -> LocalBoxFuture<'_, Result<(), ServerError>> {
    Box::pin(async move {
        let (_stop, stopped) = oneshot::channel();
        let (bound, _binding) = std_mpsc::sync_channel(1);
        run(options, stopped, &bound, ready, watch::Sender::new(0)).await
    })
}

async fn run(
    options: ServerOptions,
    mut stopped: oneshot::Receiver<Stop>,
    bound: &std_mpsc::SyncSender<()>,
    ready: &watch::Sender<bool>,
    beats: watch::Sender<u64>,
) -> Result<(), ServerError> {
    let ServerOptions {
        config,
        node: id,
        env,
    } = options;
    let config = listening::with_ip_addresses(config, id).await?;
    let section = config
        .node(id)
        .map_err(|e| ServerError::Fatal(e.to_string()))?
        .clone();
    let users = Configured::read(&config.access).map_err(ServerError::Access)?;
    let shared = Arc::new(Shared::new(id, config.threads_of(id), (env.clock)()));
    let members = Arc::new(Members::new(users.clone(), config.access.protected_mode));
    let (env, ports, peers) = listen(env, &config, &section, &shared, Arc::clone(&members)).await?;
    let network = Arc::clone(&env.network);
    let _share = files::Share::take();
    let limit = config.limits.connections;
    let starting = Starting::new(&config);
    process::starts();
    let (reading, read) = oneshot::channel();
    let joining = quorate_cluster::start(NodeOptions {
        config,
        id,
        env,
        peers,
        reading,
        joining: starting.joining(),
    });
    let accepting = Accepting::new(starting.clone(), Arc::clone(&shared), limit);
    ports.open(&accepting);
    quorate_host::spawn(starting.clone().log_progress());
    let read = read.map(|users| members.recall(Arc::new(users.unwrap_or_default())));
    let Some(node) = start(joining, read, bound, &mut stopped).await? else {
        return Ok(());
    };
    members.follow(node.users().clone());
    starting.joined(node.clone());
    quorate_host::spawn(look_after(node.clone(), Arc::clone(&shared)));
    quorate_host::spawn(explain_slow(node.clone(), Arc::clone(&shared)));
    quorate_host::spawn(rights::enforce(node.clone(), Arc::clone(&shared)));
    quorate_host::spawn(pulse::run(node.clone(), beats));
    let ended = tokio::select! {
        biased;
        how = stopped => {
            match how {
                Ok(Stop::Leaving) => stopping::leave(&starting, &shared, &node).await,
                Ok(Stop::Gracefully) => stopping::stop(&shared, &node).await,
                Ok(Stop::Now) | Err(_) => {}
            }
            Ok(())
        }
        () = shared.shutdown.notified() => {
            stopping::leave(&starting, &shared, &node).await;
            Ok(())
        }
        why = failure(&node) => Err(give_up(why, &starting, &shared, &node).await),
        () = announce(&starting, &node, ready, users, network.as_ref()) => Ok(()),
    };
    // Otherwise the end of the runtime would wait for running scripts.
    node.scripts().stop();
    ended
}

/// Waits until the node can't go on, and returns why.
async fn failure(node: &Node) -> String {
    let mut fatal = node.fatal();
    let why = fatal.wait_for(Option::is_some).await;
    // This can't fail, because the node's tasks hold the sender.
    why.ok().and_then(|why| why.clone()).unwrap_or_default()
}

/// Ends a node that can't go on. If it was removed from the cluster, it can still answer its clients, and does so first.
async fn give_up(why: String, starting: &Starting, shared: &Shared, node: &Node) -> ServerError {
    if node.was_removed() {
        tracing::warn!("stopping: {why}");
        stopping::leave(starting, shared, node).await;
    } else if node.is_outdated() {
        return StartError::Outdated.into();
    }
    ServerError::Fatal(why)
}

/// Samples the counters, ends expired pauses, tells clients of Sentinel that their master is gone, and disconnects clients that have been
/// idle for too long.
async fn look_after(node: Node, shared: Arc<Shared>) {
    let mut tick = tokio::time::interval(stats::SAMPLE_EVERY);
    let mut switches = Switches::default();
    if let Some(certificate) = shared.certificate.get() {
        node.show_certificate(Arc::clone(certificate));
    }
    let (paused, asked) = (Arc::clone(&shared), Arc::clone(&shared));
    node.pause_clients_by(
        Box::new(move |pause| {
            let shared = Arc::clone(&paused);
            Box::pin(async move { shared.pause_clients(pause).await })
        }),
        Box::new(move || asked.pause.holds(true)),
    );
    let guarded = Arc::clone(&shared);
    node.guard_scripts_by(Box::new(move |users, name| {
        let (shared, users) = (Arc::clone(&guarded), users.clone());
        let login = shared.doors.login_of(&users, name)?;
        Some(Guard::new(name.clone(), move |request, _| {
            let checked = shared.doors.check(&users, &mut login.clone(), request);
            checked.map_err(|refused| refused.reply_to_script())
        }))
    }));
    let asked = Arc::clone(&shared);
    node.answer_scripts_by(Box::new(move |node, request| {
        Box::pin(crate::session::run_for_script(node, Arc::clone(&asked), request))
    }));
    let asked = Arc::clone(&shared);
    node.tell_traffic_by(Box::new(move |steps| asked.history.newest(steps)));
    let asked = Arc::clone(&shared);
    node.list_open_by(Box::new(move || asked.clients.open_transactions()));
    activity::offer_clients(&node, Arc::clone(&shared));
    loop {
        tick.tick().await;
        tick.reset_after(until_beat(stats::SAMPLE_EVERY));
        shared.stats.sample();
        shared
            .history
            .sample(&shared.stats, &shared.connections, node.memory_used(), node.now());
        shared.pause.end_if_over();
        shared.admission.note_outage(node.has_partial_outage());
        status::note_clients(&node, shared.outputs.bytes(), shared.admission.overload());
        let (sync, commit) = status::take_longest(&node);
        if let Some(millis) = node.settings().latency_monitor_threshold() {
            let threshold = Duration::from_millis(millis);
            shared.latency.note_log(sync, commit, threshold, node.now());
        }
        switches.look(&node, &shared);
        if let Some(timeout) = node.settings().timeout() {
            shared.clients.kill_idle(timeout);
        }
    }
}

/// Finds out where the time of slow commands went, before the nodes forget it.
async fn explain_slow(node: Node, shared: Arc<Shared>) {
    loop {
        tokio::time::sleep(slow::ASK_EVERY).await;
        slow::explain(&node, &shared.slowlog).await;
    }
}

/// Waits for the node to start, and reports to `bound` as soon as only missing peers can delay it. `None` if the node was stopped.
async fn start(
    starting: impl Future<Output = Result<Node, StartError>>,
    read: impl Future<Output = ()>,
    bound: &std_mpsc::SyncSender<()>,
    stopped: &mut oneshot::Receiver<Stop>,
) -> Result<Option<Node>, ServerError> {
    tokio::pin!(starting);
    // Errors of the data directory show at once, while peers may be missing for long.
    let started = tokio::select! {
        biased;
        node = &mut starting => Some(node?),
        () = read.then(|()| tokio::time::sleep(START_WAIT)) => None,
    };
    // Can't fail: the receiver is kept until it has this message.
    let _ = bound.send(());
    match started {
        Some(node) => Ok(Some(node)),
        None => tokio::select! {
            biased;
            node = &mut starting => Ok(Some(node?)),
            _ = stopped => Ok(None),
        },
    }
}

/// Lets clients in as soon as the node can serve them, and sets `ready` when it has caught up with all groups. Never returns.
async fn announce(
    starting: &Starting,
    node: &Node,
    ready: &watch::Sender<bool>,
    users: Configured,
    network: &dyn Network,
) {
    let serving = async {
        starting.ready().await;
        node.repaired().await;
        quorate_cluster::newest_rules(node).await;
        configuring::configure(node, users, network).await;
        quorate_cluster::record_events(node);
        starting.open();
    };
    futures::join!(serving, quorate_cluster::caught_up(node));
    // The first wait gives up if an election is slow. Now all groups have leaders, and whoever waits for `ready` expects all commands.
    quorate_cluster::newest_rules(node).await;
    node.copy_loaded_scripts().await;
    // Nodes of one process share its limit of open files, so it is known only after all of them have started.
    limits::log_limits(node);
    exposed::warn(node);
    status::note_caught_up(node);
    ready.send_replace(true);
    std::future::pending::<()>().await;
}
