//! Starts, stops and queries the `quorate server` processes of a test cluster, with their config file and data. There are three, until
//! a test lets nodes come and go (`members.rs`).

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use quorate_config::Config;
use serde_json::Value;

use crate::elections;
use crate::wait::{eventually, within};
use crate::wire::{Client, Reply, TIMEOUT};

mod config_text;
pub mod failing;
pub mod members;
mod sick;

pub use config_text::one_coordinator;
use config_text::{relocate, with_election_timeouts};

const CONFIG: &str = include_str!("../../../cluster-configs/three-nodes.toml");
/// How long a node may take to get ready, which includes finding leaders for its groups.
pub const READY: Duration = Duration::from_secs(30);
/// How long a node that must refuse to start may take to exit.
pub const REFUSAL: Duration = Duration::from_secs(20);
/// How long after an election a transaction may stay undecided.
pub const UNPREPARED: Duration = Duration::from_secs(5);
/// The nodes of the config file.
pub const NODES: [u64; 3] = [1, 2, 3];
/// How many lines of each node's log are printed when a test fails.
const LOG_LINES: usize = 40;

/// How many clusters run at a time. They often wait for elections and restarts, but six of them starve each other on two slow cores.
const CLUSTERS_MAX: usize = 4;
static CLUSTERS: Mutex<usize> = Mutex::new(0);
static ENDED: Condvar = Condvar::new();

/// One of the [`CLUSTERS_MAX`] places; dropping it lets another test start its cluster.
struct Turn;

impl Turn {
    fn take() -> Turn {
        let clusters = CLUSTERS.lock().unwrap_or_else(PoisonError::into_inner);
        let clusters = ENDED.wait_while(clusters, |clusters| *clusters >= CLUSTERS_MAX);
        *clusters.unwrap_or_else(PoisonError::into_inner) += 1;
        Turn
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        *CLUSTERS.lock().unwrap_or_else(PoisonError::into_inner) -= 1;
        ENDED.notify_one();
    }
}

pub struct Nodes {
    /// A failpoint that every node is started with.
    pub failpoint_of_all: Option<&'static str>,
    pub dir: tempfile::TempDir,
    /// Its list of nodes follows those that come and go.
    pub config: Config,
    /// What a node's process is started with besides the config. A node without an entry is started plainly.
    pub launches: BTreeMap<u64, Launch>,
    config_file: PathBuf,
    allows_elections: bool,
    /// The highest id that a node has had.
    last_id: u64,
    running: Vec<(u64, Process)>,
    turn: Option<Turn>,
}

/// How a node's process is started, besides its config.
#[derive(Debug, Clone, Default)]
pub struct Launch {
    /// A program, with arguments, that runs `quorate` in its place, such as `ip netns exec …`. Empty: none.
    pub inside: Vec<String>,
    pub args: Vec<String>,
    pub env: Vec<(String, String)>,
}

struct Process {
    child: Child,
    ready: Arc<AtomicBool>,
}

impl Drop for Process {
    fn drop(&mut self) {
        // Both fail if the process has already ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Nodes {
    /// Writes the config file and starts no node. `edit` changes the shipped config's text.
    pub fn prepare(edit: impl Fn(String) -> String) -> Nodes {
        let turn = Turn::take();
        crate::deadline::arm();
        let mut nodes = Nodes::prepare_another(edit);
        nodes.turn = Some(turn);
        nodes
    }

    /// Prepares a second cluster for a test that already has one. It doesn't count towards [`CLUSTERS_MAX`].
    pub fn prepare_another(edit: impl Fn(String) -> String) -> Nodes {
        let dir = tempfile::Builder::new()
            .prefix("quorate-cluster-")
            .tempdir()
            .expect("a temporary directory can be made");
        let config_file = dir.path().join("cluster.toml");
        let text = edit(relocate(CONFIG, dir.path()));
        let load = |text: &str| {
            fs::write(&config_file, text).expect("the config can be written");
            Config::load(&config_file).expect("the config is valid")
        };
        let config = load(&with_election_timeouts(&text, load(&text)));
        Nodes {
            allows_elections: elections::are_allowed(),
            failpoint_of_all: None,
            dir,
            config,
            launches: BTreeMap::new(),
            config_file,
            last_id: NODES[NODES.len() - 1],
            running: Vec::new(),
            turn: None,
        }
    }

    /// Starts a new cluster and waits until it is ready.
    pub fn start(edit: impl Fn(String) -> String) -> Nodes {
        let mut nodes = Nodes::prepare(edit);
        nodes.start_all();
        nodes
    }

    pub fn start_all(&mut self) {
        for node in NODES {
            self.launch(node, None);
        }
        for node in NODES {
            self.wait_ready(node);
            self.wait_member(node);
        }
    }

    pub fn start_node(&mut self, node: u64) {
        self.launch(node, None);
        self.wait_ready(node);
    }

    /// A client for scripts that must not reach the time limit, even on a slow machine.
    pub fn client_for_slow_scripts(&self, node: u64) -> Client {
        let mut client = self.client(node);
        let set = client.call(&["CONFIG", "SET", "lua-time-limit", "120000"]);
        assert!(set.expect("the node is up").is_ok());
        client.wait_for(Duration::from_secs(150)).expect("it is open");
        client
    }

    pub fn config_file(&self) -> &Path {
        &self.config_file
    }

    pub fn node_dir(&self, node: u64) -> PathBuf {
        self.dir.path().join("data").join(format!("node-{node}"))
    }

    pub fn address(&self, node: u64) -> SocketAddr {
        self.config.node(node).expect("the config has it").client
    }

    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.config.nodes.iter().map(|node| node.client).collect()
    }

    pub fn client(&self, node: u64) -> Client {
        Client::open(self.address(node)).expect("a running node takes connections")
    }

    fn log(&self, node: u64) -> PathBuf {
        self.dir.path().join(format!("node-{node}.log"))
    }

    /// The node's log: all that it has written to standard error.
    pub fn said(&self, node: u64) -> String {
        fs::read_to_string(self.log(node)).unwrap_or_default()
    }

    /// Starts a node without waiting for it. `failpoint` names a point in the node's code where it then aborts.
    pub fn launch(&mut self, node: u64, failpoint: Option<&str>) {
        let plain = Launch::default();
        let how = self.launches.get(&node).unwrap_or(&plain);
        let mut command = match self.own_file(node) {
            Some(file) => self.server_of_newcomer(node, &file, how),
            None => server(&self.config_file, Some(node), None, how),
        };
        let points = failpoint.iter().chain(&self.failpoint_of_all);
        let points: Vec<String> = points.map(|point| format!("{point}=return")).collect();
        if !points.is_empty() {
            self.assert_elections_allowed();
            command.env("FAILPOINTS", points.join(";"));
        }
        self.spawn(node, command);
    }

    fn spawn(&mut self, node: u64, mut command: Command) {
        assert!(!self.is_running(node), "node {node} runs already");
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.log(node))
            .expect("a log can be written");
        let mut child = command
            .stdout(Stdio::piped())
            .stderr(log)
            .spawn()
            .expect("quorate can be run");
        let stdout = child.stdout.take().expect("it is piped");
        let ready = Arc::new(AtomicBool::new(false));
        let says_so = Arc::clone(&ready);
        thread::spawn(move || {
            for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                says_so.fetch_or(line.starts_with("ready"), Ordering::SeqCst);
            }
        });
        self.running.push((node, Process { child, ready }));
    }

    fn process(&mut self, node: u64) -> &mut Process {
        let found = self.running.iter_mut().find(|(id, _)| *id == node);
        &mut found.expect("the node was started").1
    }

    /// Of the process of a node that runs.
    pub fn pid(&self, node: u64) -> u32 {
        let running = self.running.iter().find(|(id, _)| *id == node);
        running.expect("the node runs").1.child.id()
    }

    pub fn is_running(&self, node: u64) -> bool {
        self.running.iter().any(|(id, _)| *id == node)
    }

    pub fn wait_ready(&mut self, node: u64) {
        let log = self.log(node);
        let process = self.process(node);
        eventually(&format!("node {node} is ready"), READY, || {
            let ended = process.child.try_wait().expect("a child can be waited for");
            assert!(
                ended.is_none(),
                "node {node} ended instead of getting ready: {ended:?}\n{}",
                fs::read_to_string(&log).unwrap_or_default()
            );
            process.ready.load(Ordering::SeqCst).then_some(())
        });
    }

    /// The exit status of a node that has ended by itself; `None` while it runs.
    pub fn try_end(&mut self, node: u64) -> Option<ExitStatus> {
        let child = &mut self.process(node).child;
        let status = child.try_wait().expect("a child can be waited for");
        if status.is_some() {
            self.running.retain(|(id, _)| *id != node);
        }
        status
    }

    /// Waits until a node ends by itself, and returns its exit status.
    pub fn wait_end(&mut self, node: u64, limit: Duration) -> ExitStatus {
        eventually(&format!("node {node} ends"), limit, || self.try_end(node))
    }

    /// Tests of faults are meant to see the timeouts that users have.
    fn assert_elections_allowed(&self) {
        assert!(
            self.allows_elections,
            "this test stops nodes: call `allow_elections()` before it starts them"
        );
    }

    /// `kill -9`.
    pub fn kill(&mut self, node: u64) {
        self.assert_elections_allowed();
        assert!(self.is_running(node), "node {node} does not run");
        self.running.retain(|(id, _)| *id != node);
    }

    /// Sends the node a signal, given by its name: `STOP`, `CONT`. A `STOP` takes effect after `kill` has returned, so this waits for it.
    pub fn signal(&mut self, node: u64, signal: &str) {
        self.assert_elections_allowed();
        let pid = self.process(node).child.id();
        let sent = Command::new("sh")
            .args(["-c", &format!("kill -{signal} {pid}")])
            .status()
            .expect("sh can be run");
        assert!(sent.success(), "kill -{signal} {pid}: {sent}");
        if signal == "STOP" {
            eventually("the node stands still", TIMEOUT, || {
                has_stopped(pid).then_some(())
            });
        }
    }

    /// Sends `kill -9` to every node before waiting for any of them to end.
    pub fn kill_all(&mut self) {
        self.assert_elections_allowed();
        for (node, process) in &mut self.running {
            process
                .child
                .kill()
                .unwrap_or_else(|e| panic!("node {node}: {e}"));
        }
        self.running.clear();
    }

    /// Starts a node that must refuse to run. Returns its exit code and what it wrote to standard error.
    pub fn refused(node: u64, config: &Path, dir: Option<&Path>) -> (Option<i32>, String) {
        let mut child = server(config, Some(node), dir, &Launch::default())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .expect("quorate can be run");
        let mut stderr = child.stderr.take().expect("it is piped");
        let reading = thread::spawn(move || std::io::read_to_string(&mut stderr).unwrap_or_default());
        let mut process = Process {
            child,
            ready: Arc::default(),
        };
        let status = within(REFUSAL, || {
            process.child.try_wait().expect("a child can be waited for")
        });
        drop(process);
        let said = reading.join().expect("the reader does not panic");
        let status = status.unwrap_or_else(|| panic!("node {node} still runs after {REFUSAL:?}:\n{said}"));
        (status.code(), said)
    }

    /// The node's `QUORATE STATUS`; `None` if it doesn't answer within 2 s.
    pub fn status(&self, node: u64) -> Option<Value> {
        let mut client = Client::open_for(self.address(node), Duration::from_secs(2)).ok()?;
        match client.call(&["QUORATE", "STATUS"]).ok()? {
            Reply::Bulk(json) => serde_json::from_slice(&json).ok(),
            _ => None,
        }
    }

    /// The leader of `group` that a quorum has confirmed, as `node` sees it.
    pub fn leader(&self, node: u64, group: &str) -> Option<u64> {
        group_of(&self.status(node)?, group)?["leader"].as_u64()
    }

    /// Waits until `node` sees a confirmed leader of `group`, and returns it.
    pub fn confirmed_leader(&self, node: u64, group: &str) -> u64 {
        eventually(&format!("{group} has a leader"), READY, || {
            self.leader(node, group)
        })
    }

    /// Waits until a node votes. One that joined after the cluster had data must first be refilled from the others.
    pub fn wait_member(&self, node: u64) {
        eventually(&format!("node {node} is a voter"), READY, || {
            (self.status(node)?["refilling"] == false).then_some(())
        });
    }

    /// Waits until none of the node's shards holds a prepared transaction, and so none of its locks.
    pub fn wait_unprepared(&self, node: u64) {
        eventually(
            &format!("node {node} holds no prepared transaction"),
            UNPREPARED,
            || {
                let status = self.status(node)?;
                let shards = status["ring"].as_array()?;
                shards.iter().all(|shard| shard["prepared"] == 0).then_some(())
            },
        );
    }

    /// Returns a key for each shard, in order of shards: `name` with a number that hashes there.
    pub fn key_per_shard(&self, name: &str) -> Vec<String> {
        let ring = self.config.ring();
        let key_of = |shard| {
            let mut keys = (0..).map(|i: u32| format!("{name}:{i}"));
            keys.find(|key| ring.shard_of(key.as_bytes()) == shard)
                .expect("there is no end of numbers")
        };
        (0..ring.shards()).map(key_of).collect()
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        self.running.clear();
        // The processes are gone: let another test start its cluster.
        drop(self.turn.take());
        if !thread::panicking() {
            return;
        }
        for node in 1..=self.last_id {
            let log = self.said(node);
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("--- node {node}, the last of {} lines:", lines.len());
            for line in lines.iter().skip(lines.len().saturating_sub(LOG_LINES)) {
                eprintln!("{line}");
            }
        }
    }
}

/// The entry of a group in a node's status.
pub fn group_of<'a>(status: &'a Value, group: &str) -> Option<&'a Value> {
    status["groups"]
        .as_array()?
        .iter()
        .find(|entry| entry["group"] == group)
}

fn server(config: &Path, node: Option<u64>, dir: Option<&Path>, how: &Launch) -> Command {
    let words = how.inside.iter().map(PathBuf::from);
    let mut words = words.chain([crate::program()]);
    let mut command = Command::new(words.next().expect("there is one at least"));
    command
        .args(words)
        .args(["server", "--config"])
        .arg(config)
        .args(&how.args)
        .env_remove("FAILPOINTS")
        .env("QUORATE_LOG", "warn,openraft=error,quorate=info")
        .envs(how.env.iter().cloned())
        .stdin(Stdio::null());
    if let Some(node) = node {
        command.args(["--node", &node.to_string()]);
    }
    if let Some(dir) = dir {
        command.arg("--data-dir").arg(dir);
    }
    command
}

/// Finds an unused port below the range of outgoing connections, so that nobody else takes it while its node is down.
pub fn free_port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let start = u16::try_from(std::process::id() % 1000).expect("it is small") * 12;
    let ports = std::iter::repeat_with(|| 20_000 + (start + NEXT.fetch_add(1, Ordering::Relaxed)) % 12_000);
    ports
        .take(12_000)
        .find(|&port| TcpListener::bind(("127.0.0.1", port)).is_ok())
        .expect("some port below 32000 is free")
}

/// A base port for `quorate dev --nodes=1`, which also uses the ports 100, 200 and 300 above it.
pub fn free_base_port() -> u16 {
    let has_room = |base: &u16| (1..4).all(|n| TcpListener::bind(("127.0.0.1", base + 100 * n)).is_ok());
    let mut ports = std::iter::repeat_with(free_port);
    ports.find(has_room).expect("some ports are free")
}

/// Whether all threads of the process are stopped or have ended. Only Linux lists them, so elsewhere this is always true.
fn has_stopped(pid: u32) -> bool {
    let threads = fs::read_dir(format!("/proc/{pid}/task"))
        .into_iter()
        .flatten()
        .flatten();
    threads
        .filter_map(|thread| fs::read_to_string(thread.path().join("status")).ok())
        .all(|status| status.contains("State:\tT") || status.contains("State:\tZ"))
}
