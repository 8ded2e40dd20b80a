//! An orchestrator that knows nothing but the probes (P23). As soon as all nodes say that they have caught up, it restarts one, empties one,
//! replaces one by a machine with another address, adds one, or has one removed. An emptied machine may be silent before and after its
//! start (P27). Beside it, clients run the usual workload. `neighbours.rs` adds reused addresses, copies and a second cluster.

use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate::machine::map::ClusterMap;
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use turmoil::net::TcpStream;

use crate::disk::SimDisk;
use crate::members::REPLICAS;
use crate::profile::{Profile, Scenario};
use crate::world::{ADMIN_PORT, World, address};

const NODES_MAX: usize = 7;
/// How long anything may take that the orchestrator waits for. After several restarts, a node is on probation for up to two minutes.
const STEP: Duration = Duration::from_secs(140);
const PROBE_EVERY: Duration = Duration::from_millis(50);

#[derive(Debug, Clone, Copy)]
enum Action {
    Restart,
    Empty,
    Replace,
    Add,
    Remove,
}

impl Profile {
    pub fn draw_orchestrated(seed: u64, rng: &mut SmallRng) -> Profile {
        let is_claimed = seed.is_multiple_of(16);
        let founders = if seed.is_multiple_of(2) { 1 } else { 3 };
        Profile {
            founders,
            newcomers: if is_claimed {
                2
            } else {
                NODES_MAX as u64 + 1 - u64::from(founders)
            },
            // Their writes to the wrong cluster would need an operator.
            clients: (!is_claimed).into(),
            latency_ms: [1, 5][rng.random_range(0..2)],
            scenario: if is_claimed {
                Scenario::Claimed
            } else {
                Scenario::Orchestrated
            },
            ..Profile::draw_members(7, rng)
        }
    }
}

async fn has_caught_up(host: usize) -> std::io::Result<bool> {
    let mut stream = TcpStream::connect(address(host as u64 + 1, ADMIN_PORT)).await?;
    stream
        .write_all(b"GET /health/caught-up HTTP/1.0\r\n\r\n")
        .await?;
    let mut status = [0; "HTTP/1.0 200".len()];
    stream.read_exact(&mut status).await?;
    Ok(status.ends_with(b" 200"))
}

impl World<'_> {
    /// Waits until each node has passed its probe, or has ended because it was removed.
    pub fn wait_for_probes(&mut self) {
        let hosts: Vec<_> = (self.running().into_iter())
            .map(|host| (host, Rc::clone(&self.hosts[host].removed)))
            .collect();
        self.ask(async move {
            let each = hosts.into_iter().map(|(host, removed)| async move {
                let end = tokio::time::Instant::now() + STEP;
                while !removed.get()
                    && !matches!(
                        tokio::time::timeout(20 * PROBE_EVERY, has_caught_up(host)).await,
                        Ok(Ok(true))
                    )
                {
                    assert!(
                        tokio::time::Instant::now() < end,
                        "host {} never passes its probe",
                        host + 1
                    );
                    tokio::time::sleep(PROBE_EVERY).await;
                }
            });
            futures::future::join_all(each).await;
        });
        for host in self.running() {
            if self.hosts[host].removed.get() {
                self.clear(host);
            }
        }
    }

    /// Checks by the disks that each group has so many voters, on nodes that run and have their data.
    fn check_whole(&mut self, replicas: usize) {
        let kept = self.running().into_iter().filter_map(|host| self.kept(host));
        let full: Vec<_> = kept
            .filter(|kept| !kept.refilling)
            .map(|kept| kept.node)
            .collect();
        let is_whole = |map: &ClusterMap| {
            let mut groups = map.groups.values();
            groups.all(|voters| voters.len() >= replicas && voters.iter().all(|node| full.contains(node)))
        };
        // A map reaches the disks a moment after the probes.
        let is_safe = self.wait_for_map(Duration::from_millis(300), is_whole);
        assert!(
            is_safe,
            "all are ready, but a replica is missing: {full:?} have data, and the groups are {:?}",
            self.map().groups
        );
    }

    /// Checks that all shards and the first coordinator take writes without this host.
    fn check_quorums(&mut self, without: usize) {
        let (tags, end) = (self.tags(), self.sim.elapsed() + Duration::from_secs(12));
        let mut write = vec!["DEL"];
        write.extend(tags.iter().map(String::as_str));
        let others: Vec<usize> = self
            .running()
            .into_iter()
            .filter(|host| *host != without)
            .collect();
        for command in [&write[..], &["CONFIG", "SET", "hz", "11"]] {
            while !others.iter().any(|&host| self.succeeds(host, &[command])) {
                assert!(
                    self.sim.elapsed() < end,
                    "a quorum is lost with host {}",
                    without + 1
                );
            }
        }
    }

    fn act(&mut self, action: Action) {
        let (running, members) = (self.running(), self.members(&self.map()));
        let free = (0..self.hosts.len())
            .rfind(|host| !running.contains(host))
            .expect("one host is spare");
        let &host = running.choose(&mut self.rng).expect("some nodes run");
        self.tell(&format!("{action:?}: host {}", host + 1));
        match action {
            Action::Add if running.len() < NODES_MAX => self.begin(free),
            Action::Remove if members.len() > REPLICAS => {
                let &(_, node) = members.choose(&mut self.rng).expect("there are members");
                self.order(&["QUORATE", "REMOVE", &node.to_string()], &running);
                assert!(self.wait_for_map(STEP, |map| map.nodes.get(&node).is_none_or(|node| node.leaves)));
                self.history.count("nodes removed");
            }
            Action::Replace => {
                self.crash(host);
                self.clear(host);
                self.begin(free);
                self.history.count("machines replaced");
            }
            Action::Restart => {
                self.crash(host);
                self.check_quorums(host);
                self.start_node(host);
            }
            _ => {
                self.crash(host);
                if self.rng.random_bool(0.5) {
                    self.check_quorums(host);
                }
                let is_silent = self.rng.random_bool(0.5);
                let others = || {
                    running
                        .iter()
                        .copied()
                        .filter(|other| is_silent && *other != host)
                };
                others().for_each(|other| self.hold(host, other));
                self.empty_disk(host);
                if is_silent {
                    self.run_for(Duration::from_secs(2));
                }
                others().for_each(|other| self.release(host, other));
                self.history.count("disks replaced");
            }
        }
    }

    pub fn grow_to_three(&mut self) {
        self.wait_for_probes();
        for host in self.running().len()..REPLICAS {
            self.begin(host);
            self.wait_for_probes();
            self.check_whole(host + 1);
        }
    }

    /// The "orchestrated" scenario.
    pub fn have_an_orchestrator_work(&mut self) {
        use Action::{Add, Empty, Remove, Replace, Restart};
        self.grow_to_three();
        let mut actions = vec![Add; self.rng.random_range(1..=4)];
        actions.extend([Restart, Restart, Empty, Empty, Empty, Replace, Remove]);
        actions.shuffle(&mut self.rng);
        for action in actions {
            self.act(action);
            self.wait_for_probes();
            self.check_whole(REPLICAS);
        }
    }

    /// The "claimed" scenario: all nodes restart, the first one with an empty disk and before the others.
    pub fn have_the_first_node_claimed(&mut self) {
        self.grow_to_three();
        (0..REPLICAS).for_each(|host| self.crash(host));
        self.hosts[0].may_end.store(true, Ordering::Relaxed);
        self.empty_disk(0);
        self.run_for(Duration::from_secs(3));
        (1..REPLICAS).for_each(|host| self.start_node(host));
        self.check_quorums(0);
        self.run_for(Duration::from_secs(2));
        assert!(
            !self.succeeds(0, &[&["DBSIZE"]]),
            "two clusters serve side by side"
        );
        self.heal();
        self.wait_for_probes();
        self.check_whole(REPLICAS);
        // An emptied node that joins takes its place again, and votes only after its refill.
        let old = SimDisk::new(2, 0);
        self.crash(1);
        self.hosts[1].disk.swap(&old);
        self.empty_disk(1);
        let end = self.sim.elapsed() + STEP;
        while self.kept(1).is_none() && self.sim.elapsed() < end {
            self.step();
        }
        assert!(
            self.kept(1).is_some_and(|kept| kept.refilling),
            "a node without its votes counts as a voter"
        );
        self.history.count("first nodes claimed");
        self.bring_back(&old);
    }

    /// The second node returns with its earlier volume, and meets only a node that has missed a write.
    fn bring_back(&mut self, old: &SimDisk) {
        self.wait_for_probes();
        self.run_for(Duration::from_secs(1));
        self.crash(2);
        self.check_quorums(2);
        (0..2).for_each(|host| self.crash(host));
        self.hosts[1].disk.swap(old);
        self.hosts[1].may_end.store(true, Ordering::Relaxed);
        (1..REPLICAS).for_each(|host| self.start_node(host));
        self.run_for(Duration::from_secs(6));
        assert!(
            !self.succeeds(2, &[&["DBSIZE"]]),
            "a quorum lacks an acknowledged write"
        );
        self.crash(1);
        self.hosts[1].disk.swap(old);
        self.heal();
    }
}
