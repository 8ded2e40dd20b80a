//! Lets nodes join a test's cluster and leave it while it runs, as operators do: by `quorate server --join` and `quorate nodes remove`, or
//! because a machine is lost.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::Ordering;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use quorate_config::NodeSection;

use super::{Launch, Nodes, free_port, server};
use crate::wire::{Client, Reply};

/// Time for a node's list of all nodes, some of which may not answer.
const ANSWER: Duration = Duration::from_secs(5);

/// What a command has printed, and its exit code.
#[derive(Debug)]
pub struct Ran {
    pub code: Option<i32>,
    pub out: String,
    pub err: String,
}

/// Runs `quorate` with these arguments.
pub fn quorate(args: &[&str]) -> Ran {
    let output = Command::new(crate::program()).args(args).output();
    let output = output.expect("quorate can be run");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Ran {
        code: output.status.code(),
        out: text(&output.stdout),
        err: text(&output.stderr),
    }
}

/// The addresses that clients use. They change while the clients run.
#[derive(Debug, Default)]
pub struct Addresses(Mutex<Vec<SocketAddr>>);

impl Addresses {
    pub fn new(all: Vec<SocketAddr>) -> Addresses {
        Addresses(Mutex::new(all))
    }

    pub fn set(&self, all: Vec<SocketAddr>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = all;
    }

    pub fn all(&self) -> Vec<SocketAddr> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The address for a client that has tried `turn` others before.
    pub fn at(&self, turn: usize) -> SocketAddr {
        let all = self.all();
        all[turn % all.len()]
    }
}

/// A field of a row, in which names and values take turns.
fn field<'a>(row: &'a Reply, name: &str) -> Option<&'a Reply> {
    let Reply::Array(fields) = row else { return None };
    let mut pairs = fields.chunks_exact(2);
    let found = pairs.find(|pair| pair[0].text().as_deref() == Some(name))?;
    Some(&found[1])
}

fn number(row: &Reply, name: &str) -> Option<u64> {
    u64::try_from(field(row, name)?.number()?).ok()
}

impl Nodes {
    /// The cluster's nodes, and one that is joining.
    pub fn members(&self) -> Vec<u64> {
        self.config.nodes.iter().map(|node| node.id).collect()
    }

    /// The id that the next node will get.
    pub fn next_id(&self) -> u64 {
        self.last_id + 1
    }

    /// Prepares a node that joins the cluster when it is launched, and returns its id. It has a config file of its own, an empty data
    /// directory, and listens at `ip`. The cluster gives ids in order, so launch no other newcomer before this one is ready.
    pub fn prepare_newcomer(&mut self, ip: IpAddr) -> u64 {
        let id = self.next_id();
        self.last_id = id;
        let [client, peer, admin] = [(); 3].map(|()| SocketAddr::new(ip, free_port()).to_string());
        let data = self.node_dir(id).display().to_string();
        let text = format!(
            "[node]\nclient = \"{client}\"\npeer = \"{peer}\"\nadmin = \"{admin}\"\ndata_dir = {data:?}\n"
        );
        fs::write(self.file_of_newcomer(id), text).expect("the config can be written");
        let section = NodeSection::elsewhere(id, [&client, &peer, &admin], [None; 2], None);
        let section = section.expect("the addresses are valid");
        self.config.nodes.push(section);
        id
    }

    fn file_of_newcomer(&self, node: u64) -> PathBuf {
        self.dir.path().join(format!("node-{node}.toml"))
    }

    /// The config file of a node that has one of its own.
    pub(super) fn own_file(&self, node: u64) -> Option<PathBuf> {
        Some(self.file_of_newcomer(node)).filter(|file| file.exists())
    }

    /// The command that starts such a node, whether it joins or comes back.
    pub(super) fn server_of_newcomer(&self, node: u64, file: &Path, how: &Launch) -> Command {
        let others = self.config.nodes.iter().filter(|other| other.id != node);
        let seeds: Vec<String> = others.map(NodeSection::peer_address).collect();
        let mut command = server(file, None, None, how);
        command.args(["--join", &seeds.join(",")]);
        command
    }

    /// The files of a node's `store`, `journal` or `snapshots` that hold data.
    pub fn data_files(&self, node: u64, kind: &str) -> Vec<PathBuf> {
        let dir = self.node_dir(node).join(kind);
        let entries = std::fs::read_dir(&dir).expect("it can be listed");
        let paths = entries.map(|entry| entry.expect("it can be listed").path());
        let is_used = |path: &PathBuf| std::fs::read(path).is_ok_and(|bytes| bytes.starts_with(b"QJ01"));
        match kind {
            "store" => vec![dir.join("db")],
            "journal" => paths.filter(is_used).collect(),
            _ => paths
                .map(|dir| dir.join("db"))
                .filter(|file| file.exists())
                .collect(),
        }
    }

    /// Whether the node's process has said that clients can use it.
    pub fn is_ready(&self, node: u64) -> bool {
        let mut running = self.running.iter();
        running.any(|(id, process)| *id == node && process.ready.load(Ordering::SeqCst))
    }

    /// `kill -9` of a node that never comes back: its data is deleted.
    pub fn lose(&mut self, node: u64) {
        self.kill(node);
        fs::remove_dir_all(self.node_dir(node)).expect("a directory can be deleted");
        self.forget(node);
    }

    /// Removes a node from [`Nodes::members`].
    pub fn forget(&mut self, node: u64) {
        self.config.nodes.retain(|other| other.id != node);
    }

    /// Runs `quorate` with these arguments and the addresses of all members.
    pub fn command(&self, args: &[&str]) -> Ran {
        let addresses: Vec<String> = self.addresses().iter().map(ToString::to_string).collect();
        quorate(&[args, &["--addr", &addresses.join(",")]].concat())
    }

    /// What an operator sees of the nodes and of the changes under way.
    pub fn overview(&self) -> String {
        let [nodes, plan] = ["nodes", "plan"].map(|list| self.command(&[list]));
        [nodes.out, nodes.err, plan.out, plan.err].concat()
    }

    /// The rows of `QUORATE NODES`, `PLAN` and `SHARDS`, from the first node that answers.
    fn lists(&self) -> Option<[Vec<Reply>; 3]> {
        self.addresses().into_iter().find_map(|address| {
            let mut client = Client::open_for(address, ANSWER).ok()?;
            let mut list = |name: &str| match client.call(&["QUORATE", name]) {
                Ok(Reply::Array(rows)) => Some(rows),
                _ => None,
            };
            Some([list("NODES")?, list("PLAN")?, list("SHARDS")?])
        })
    }

    /// How many replicas the cluster has on a node, which may be gone. `None`: nobody answers.
    pub fn replicas_on(&self, node: u64) -> Option<u64> {
        let [nodes, ..] = self.lists()?;
        let row = nodes.iter().find(|row| number(row, "id") == Some(node));
        row.map_or(Some(0), |row| number(row, "replicas"))
    }

    /// Whether the cluster has exactly the nodes of [`Nodes::members`], and all changes of replicas are over.
    ///
    /// An empty plan alone doesn't say that, because the next steps are planned a moment after the last ones have ended. There are none
    /// when all nodes are up and no two differ by more than one replica.
    pub fn is_at_rest(&self) -> bool {
        let Some([nodes, plan, shards]) = self.lists() else {
            return false;
        };
        let numbers = |name: &str| -> Vec<u64> { nodes.iter().filter_map(|row| number(row, name)).collect() };
        let is_up = |row: &Reply| field(row, "state").and_then(Reply::text).as_deref() == Some("up");
        let (ids, replicas) = (numbers("id"), numbers("replicas"));
        let (least, most) = (replicas.iter().min(), replicas.iter().max());
        let groups = shards.len() + usize::from(self.config.cluster.coordinators);
        let wanted = groups * self.config.cluster.replication;
        // Nodes that join bring further coordinators.
        let total = replicas.iter().sum::<u64>() as usize;
        plan.is_empty()
            && ids == self.members()
            && nodes.iter().all(is_up)
            && total >= wanted
            && total.is_multiple_of(self.config.cluster.replication)
            && least.zip(most).is_some_and(|(least, most)| most - least <= 1)
    }
}
