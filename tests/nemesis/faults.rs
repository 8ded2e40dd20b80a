//! Injects faults into a cluster and heals them.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};

use super::changes::Change;
use super::network::{CLIENTS, Network};
use super::options::{Kind, Sick};
use test_support::nodes::{Nodes, READY};
use test_support::wait::eventually;
use test_support::wire::Client;

/// By how many milliseconds a clock may jump.
const JUMPS: [i64; 8] = [-60_000, -10_000, -2_000, -300, 300, 2_000, 10_000, 60_000];

/// The session of ids that no request has.
const NOBODY: &str = "00000000000000000000000000000001";
/// How long to wait for a reply. Longer than a gateway takes until it gives up.
const ANSWER: Duration = Duration::from_secs(4);

/// A fault that lasts until it is healed.
#[derive(Debug, Clone)]
pub struct Fault {
    pub kind: Kind,
    pub what: String,
    /// The nodes that may serve no clients while it lasts.
    pub hit: Vec<u64>,
    /// The groups that these nodes led.
    pub led: Vec<String>,
    /// The unaffected nodes, if they have a majority of each group.
    pub majority: Option<Vec<u64>>,
}

/// The cluster, and the means to disturb it.
pub struct Cluster {
    pub nodes: Nodes,
    pub network: Option<Network>,
    pub(super) rng: StdRng,
    /// `changes.rs` looks after it.
    pub(super) change: Option<Change>,
    /// How many shards the slots are spread over.
    pub(super) shards: u16,
}

pub fn clock_file(nodes: &Nodes, node: u64) -> PathBuf {
    nodes.dir.path().join(format!("clock-{node}"))
}

pub fn set_clock(nodes: &Nodes, node: u64, offset: i64) {
    let (file, new) = (clock_file(nodes, node), nodes.dir.path().join("clock-new"));
    fs::write(&new, offset.to_string()).expect("a file can be written");
    fs::rename(&new, &file).expect("a file can be renamed");
}

impl Cluster {
    pub fn new(nodes: Nodes, network: Option<Network>, rng: StdRng) -> Cluster {
        Cluster {
            shards: nodes.config.ring().shards(),
            nodes,
            network,
            rng,
            change: None,
        }
    }

    pub fn between(&mut self, least: Duration, most: Duration) -> Duration {
        self.rng.random_range(least..=most)
    }

    pub fn chance(&mut self, percent: u32) -> bool {
        self.rng.random_ratio(percent, 100)
    }

    pub fn shuffle<T>(&mut self, items: &mut [T]) {
        items.shuffle(&mut self.rng);
    }

    /// Usually one node, sometimes two or all.
    fn victims(&mut self) -> Vec<u64> {
        let mut victims = self.members();
        let count = match self.rng.random_range(0..10) {
            0 => victims.len(),
            1..=2 => 2,
            _ => 1,
        };
        self.shuffle(&mut victims);
        victims.truncate(count);
        victims
    }

    /// The leaders of all groups, as far as the nodes with replicas know them.
    fn leaders(&self) -> BTreeMap<String, u64> {
        let mut leaders = BTreeMap::new();
        for status in self
            .members()
            .into_iter()
            .filter_map(|node| self.nodes.status(node))
        {
            for group in status["groups"].as_array().into_iter().flatten() {
                if let (Some(name), Some(leader)) = (group["group"].as_str(), group["leader"].as_u64()) {
                    leaders.insert(name.to_string(), leader);
                }
            }
        }
        leaders
    }

    /// Begins a fault.
    pub fn inject(&mut self, kind: Kind) -> Fault {
        let victims = self.victims();
        let mut led = self.leaders();
        let (what, hit) = match kind {
            Kind::Kill => {
                if victims.len() == self.members().len() {
                    self.nodes.kill_all();
                } else {
                    for &node in &victims {
                        self.nodes.kill(node);
                    }
                }
                (format!("kill -9 of {victims:?}"), victims)
            }
            Kind::Pause => {
                for &node in &victims {
                    self.nodes.signal(node, "STOP");
                }
                (format!("SIGSTOP of {victims:?}"), victims)
            }
            Kind::Partition => self.partition(),
            Kind::Clock => {
                let mut jumps = Vec::new();
                for &node in &victims {
                    let offset = *JUMPS.choose(&mut self.rng).expect("there are some");
                    set_clock(&self.nodes, node, offset);
                    jumps.push(format!("{node} by {offset} ms"));
                }
                (format!("clock of {}", jumps.join(", ")), Vec::new())
            }
            Kind::Damage => self.damage(victims[0]),
            Kind::Sick(how) => self.make_sick(how),
            Kind::Members | Kind::Shards | Kind::Replicas => {
                unreachable!("epoch.rs begins these, and nothing heals them")
            }
        };
        led.retain(|_, leader| hit.contains(leader));
        Fault {
            kind,
            what,
            led: led.into_keys().collect(),
            majority: self.majority_without(&hit),
            hit,
        }
    }

    /// Kills a node, and flips a bit on its disk if all other nodes are there to refill it.
    fn damage(&mut self, node: u64) -> (String, Vec<u64>) {
        self.nodes.kill(node);
        let kind = *["journal", "snapshots"]
            .choose(&mut self.rng)
            .expect("there are some");
        let files = self.nodes.data_files(node, kind);
        let Some(file) = files.choose(&mut self.rng).filter(|_| self.change.is_none()) else {
            return (format!("kill -9 of {node}"), vec![node]);
        };
        let mut bytes = fs::read(file).expect("it was listed");
        let used = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0);
        bytes[self.rng.random_range(0..=used)] ^= 1 << self.rng.random_range(0..8);
        fs::write(file, bytes).expect("a file can be written");
        (
            format!("kill -9 of {node}, and a bit flips in its {kind}"),
            vec![node],
        )
    }

    /// Cuts links. Returns a description, and the nodes that lose their majority or their clients.
    fn partition(&mut self) -> (String, Vec<u64>) {
        let mut order = self.members();
        self.shuffle(&mut order);
        let (one, two) = (order[0], order[1]);
        // One that is joining or leaving is cut off like the others.
        let all = self.nodes.members();
        let others: Vec<u64> = all.iter().copied().filter(|&node| node != one).collect();
        let network = self.network.as_mut().expect("partitions need the network");
        match self.rng.random_range(0..7) {
            0 => {
                network.cut_both(one, CLIENTS);
                for &other in &others {
                    network.cut_both(one, other);
                }
                (format!("node {one} alone"), vec![one])
            }
            1 => {
                for &other in &others {
                    network.cut_both(one, other);
                }
                (
                    format!("node {one} cut off from nodes, not from clients"),
                    vec![one],
                )
            }
            2 => {
                for &other in &others {
                    network.cut(one, other);
                }
                (
                    format!("node {one} hears the others, who do not hear it"),
                    vec![one],
                )
            }
            3 => {
                for &other in &others {
                    network.cut(other, one);
                }
                (
                    format!("node {one} does not hear the others, who hear it"),
                    vec![one],
                )
            }
            4 => {
                for &other in &others {
                    network.cut_both(one, other);
                    network.cut_both(CLIENTS, other);
                }
                (
                    format!("node {one} and all clients on the minority's side"),
                    order,
                )
            }
            5 => {
                network.cut_both(one, two);
                // Which of the two stays in use depends on who leads and whom the leader reaches.
                (format!("nodes {one} and {two} cut off from each other"), order)
            }
            _ => {
                for (place, &node) in all.iter().enumerate() {
                    all[..place]
                        .iter()
                        .for_each(|&other| network.cut_both(node, other));
                }
                ("every node cut off from the others".to_string(), order)
            }
        }
    }

    /// Ends a fault, so that the cluster can recover.
    pub fn heal(&mut self, fault: &Fault) {
        match fault.kind {
            Kind::Kill | Kind::Damage => {
                for &node in &fault.hit {
                    self.nodes.launch(node, None);
                }
                for &node in &fault.hit {
                    self.nodes.wait_ready(node);
                }
            }
            Kind::Pause => {
                for &node in &fault.hit {
                    self.nodes.signal(node, "CONT");
                }
            }
            Kind::Sick(Sick::Hang) => self.nodes.free_disk(fault.hit[0]),
            Kind::Partition | Kind::Sick(Sick::Cut | Sick::Delay | Sick::Loss) => {
                if let Some(network) = &mut self.network {
                    network.heal();
                }
            }
            Kind::Clock => {
                for node in self.nodes.members() {
                    set_clock(&self.nodes, node, 0);
                }
            }
            Kind::Members | Kind::Shards | Kind::Replicas | Kind::Sick(Sick::Throttle | Sick::CrashLoop) => {}
        }
    }

    /// Waits until every group answers each of these nodes, and each is a voter. What a node reports about leaders would prove nothing;
    /// but `TXN STATUS` of an unused id says "aborted" only after every group has refused the id through its log.
    pub fn wait_quorum(&self, among: &[u64]) {
        for &node in among {
            eventually(&format!("all groups answer node {node}"), READY, || {
                let mut client = Client::open_for(self.nodes.address(node), ANSWER).ok()?;
                let reply = client.call(&["TXN", "STATUS", &unused_id()]).ok()?;
                (reply.text()? == "aborted").then_some(())
            });
            self.nodes.wait_member(node);
        }
    }

    /// The prepared transactions at these nodes, as node, shard and number. `None` if a node doesn't answer.
    pub fn prepared(&self, at: &[u64]) -> Option<Vec<(u64, u64, u64)>> {
        let mut all = Vec::new();
        for &node in at {
            let status = self.nodes.status(node)?;
            for shard in status["ring"].as_array()? {
                let prepared = shard["prepared"].as_u64().unwrap_or(0);
                // A new replica replays transactions that its group has finished long ago.
                if prepared > 0 && shard["filling"] != true {
                    all.push((node, shard["shard"].as_u64()?, prepared));
                }
            }
        }
        Some(all)
    }
}

/// Returns a new id each time. Ten minutes after a group has refused an id it forgets that, and no longer says "aborted".
fn unused_id() -> String {
    static USED: AtomicU64 = AtomicU64::new(0);
    format!("{NOBODY}-{}", USED.fetch_add(1, Ordering::Relaxed) + 1)
}
