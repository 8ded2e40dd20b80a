//! The program on a simulated host: a node of the cluster's config file, a node that joins the cluster by itself, or none.

use std::cell::{Cell, RefCell};
use std::future::pending;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate::cluster::{Env, JoinError, join, remembered};
use quorate::config::{Config, NodeFile};
use quorate::gateway::{ServerOptions, serve};
use quorate::storage::Store;
use tokio::sync::watch;

use crate::history::Shared;
use crate::upgrading::run_release;
use crate::world::{ADMIN_PORT, CLIENT_PORT, PEER_PORT, address};

/// Pause before a node that nobody has answered is started again, as service managers do.
const RESTART: Duration = Duration::from_secs(1);

/// What a host runs from its next start on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Runs {
    /// A node of the cluster's config file.
    Founder,
    /// The same with `--existing`.
    ExistingFounder,
    /// A node with a file of its own, as by `quorate server --join`.
    Newcomer,
    Nothing,
}

/// A node with a config of its own.
#[derive(Clone)]
pub enum Program {
    Configured(Arc<Config>, u64),
    Joins(Box<NodeFile>),
}

#[derive(Clone)]
pub struct Process {
    /// The host's number. It is the id of its node if that is in the cluster's config file.
    pub host: u64,
    /// How many hosts there are. Newcomers ask all others.
    pub hosts: u64,
    pub runs: Rc<Cell<Runs>>,
    pub program: Rc<RefCell<Option<Program>>>,
    pub release: Rc<Cell<i32>>,
    pub config: Arc<Config>,
    pub env: Env,
    /// The disk fails, so the node may end by itself.
    pub may_end: Arc<AtomicBool>,
    /// Set when the node has ended because it was removed from the cluster.
    pub removed: Rc<Cell<bool>>,
    /// Why nodes ended that had no reason to.
    pub ended: Rc<RefCell<Vec<String>>>,
    /// The hosts whose nodes start again at once, as in `src/cli/run.rs`.
    pub outdated: Rc<RefCell<Vec<u64>>>,
    pub history: Shared,
}

impl Process {
    /// Runs until the node ends.
    pub async fn run(self, ready: watch::Sender<bool>) {
        let host = self.host;
        run_release(self.release.get());
        let program = self.program.borrow().clone();
        let why = match (program, self.runs.get()) {
            (Some(Program::Configured(config, node)), _) => self.serve(config, node, &ready).await,
            (Some(Program::Joins(file)), _) => Box::pin(self.join(*file, &ready)).await,
            (None, Runs::Founder) => self.serve(Arc::clone(&self.config), host, &ready).await,
            (None, Runs::ExistingFounder) => {
                let mut config = Config::clone(&self.config);
                config.is_existing = true;
                self.serve(Arc::new(config), host, &ready).await
            }
            (None, Runs::Newcomer) => {
                let file = node_file(host, (1..=self.hosts).filter(|&other| other != host), "");
                Box::pin(self.join(file, &ready)).await
            }
            (None, Runs::Nothing) => pending().await,
        };
        self.history.tell(|| format!("node {host} ends: {why}"));
        if why.contains("was removed from") {
            self.removed.set(true);
        } else if why == "Err(Start(Outdated))" {
            self.outdated.borrow_mut().push(host);
        } else if !self.may_end.load(Ordering::Relaxed) {
            self.ended.borrow_mut().push(format!("node {host}: {why}"));
        }
    }

    /// Runs a node. Returns why it has ended.
    async fn serve(&self, config: Arc<Config>, node: u64, ready: &watch::Sender<bool>) -> String {
        let options = ServerOptions {
            config,
            node,
            env: self.env.clone(),
        };
        format!("{:?}", Box::pin(serve(options, ready)).await)
    }

    /// Joins the cluster, or comes back to it, and runs the node. Does the same as `src/cli/member.rs`.
    async fn join(&self, file: NodeFile, ready: &watch::Sender<bool>) -> String {
        let (joined, was_empty) = loop {
            let store = match (self.env.open_disk)().and_then(Store::open) {
                Ok(store) => store,
                Err(error) => return error.to_string(),
            };
            let was_empty = remembered(&store).is_none();
            match join(&store, self.env.network.as_ref(), &file, &file.join).await {
                Ok(joined) => break (joined, was_empty),
                // The others may still have links to the node that was here before.
                Err(error @ (JoinError::Nobody(_) | JoinError::Address { .. })) => {
                    self.history
                        .tell(|| format!("host {} can't join: {error}", self.host));
                }
                Err(error) => return error.to_string(),
            }
            drop(store);
            tokio::time::sleep(RESTART).await;
        };
        let (host, node) = (self.host, joined.node);
        self.history.tell(|| format!("host {host} runs node {node}"));
        let is_retired = was_empty && self.history.retired.borrow().contains(&node);
        assert!(!is_retired, "the id {node} is used again, on host {host}");
        self.serve(Arc::new(joined.config(&file)), node, ready).await
    }
}

/// The config file of a node that joins, by the numbers of its host and of its seeds' hosts.
pub fn node_file(host: u64, seeds: impl IntoIterator<Item = u64>, token: &str) -> NodeFile {
    let seeds: Vec<String> = seeds
        .into_iter()
        .map(|seed| address(seed, PEER_PORT).to_string())
        .collect();
    let [client, peer, admin] = [CLIENT_PORT, PEER_PORT, ADMIN_PORT].map(|port| address(host, port));
    let own = if token.is_empty() {
        String::new()
    } else {
        format!("[cluster]\ntoken = {token:?}\n")
    };
    let text = format!(
        "{own}[access]\nprotected_mode = false\n[node]\nclient = \"{client}\"\npeer = \"{peer}\"\nadmin = \"{admin}\"\ndata_dir = \"unused\"\njoin = {seeds:?}\n"
    );
    NodeFile::parse(&text, "node.toml").expect("a valid file")
}
