//! An orchestrator that knows nothing but the probes (P23). As soon as all nodes say that they have caught up, it restarts one, empties one,
//! gives one an old copy of its volume, replaces one by a machine with another address, adds one, or has one removed. An emptied machine may
//! be silent before and after its start (P27). In other runs it restores old volumes and empties majorities while nodes are down (P2, P27).
//! Beside it, clients run the usual workload. `neighbours.rs` adds reused addresses, copies and a second cluster.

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
use crate::neighbours::DECIDES;
use crate::process::Runs;
use crate::profile::{Profile, Scenario, config};
use crate::world::{ADMIN_PORT, World, address};

const NODES_MAX: usize = 7;
/// How long anything may take that the orchestrator waits for. After several restarts, a node is on probation for up to two minutes.
const STEP: Duration = Duration::from_secs(140);
const PROBE_EVERY: Duration = Duration::from_millis(50);
/// After this time, what a node has heard of its peers' journals survives a power loss.
const REMEMBERED: Duration = Duration::from_millis(2200);

#[derive(Debug, Clone, Copy)]
enum Action {
    Restart,
    Empty,
    Restore,
    Replace,
    Add,
    Remove,
}

impl Profile {
    pub fn draw_orchestrated(seed: u64, rng: &mut SmallRng) -> Profile {
        let is_claimed = seed.is_multiple_of(16);
        let has_outages = matches!(seed % 8, 3 | 4);
        let founders = if seed.is_multiple_of(2) { 1 } else { 3 };
        Profile {
            founders,
            newcomers: if is_claimed || has_outages {
                REPLICAS as u64 - u64::from(founders)
            } else {
                NODES_MAX as u64 + 1 - u64::from(founders)
            },
            // Their writes to the wrong cluster would need an operator.
            clients: (!is_claimed).into(),
            latency_ms: [1, 5][rng.random_range(0..2)],
            scenario: if is_claimed {
                Scenario::Claimed
            } else if has_outages {
                Scenario::Outages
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
            Action::Restore => {
                let copy = self.copy_volume(host);
                // A node without replicas misses nothing.
                let misses_writes = self
                    .kept(host)
                    .is_some_and(|kept| !kept.map.groups_of(kept.node).is_empty());
                let before = self.hosts[host].disk.times_set_aside();
                self.restore(host, &copy);
                self.start_node(host);
                self.wait_for_probes();
                if misses_writes {
                    self.check_refilled(host, before);
                    self.history.count("old volumes restored");
                }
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

    /// Takes a snapshot of a volume, and lets all groups write more.
    fn copy_volume(&mut self, host: usize) -> SimDisk {
        let copy = SimDisk::new(host as u64 + 1, self.rng.random());
        copy.copy_from(&self.hosts[host].disk);
        self.check_quorums(self.hosts.len());
        // Coordinators log their digests.
        self.run_for(DECIDES);
        copy
    }

    fn restore(&mut self, host: usize, copy: &SimDisk) {
        self.crash(host);
        self.tell(&format!("host {} gets an old copy of its volume", host + 1));
        self.hosts[host].disk.copy_from(copy);
        self.hosts[host].has_old_volume = true;
    }

    /// `before`: how often the host had set files aside when its volume was restored.
    fn check_refilled(&mut self, host: usize, before: u64) {
        assert!(
            self.hosts[host].disk.times_set_aside() > before,
            "an old volume serves, on host {}",
            host + 1
        );
        self.hosts[host].has_old_volume = false;
    }

    /// A node returns with an old volume, and meets only a node that has missed a write, and has restarted since it last saw the other.
    fn restore_in_an_outage(&mut self) {
        let mut hosts = [0, 1, 2];
        hosts.shuffle(&mut self.rng);
        let [restored, behind, away] = hosts;
        let (copy, before) = (
            self.copy_volume(restored),
            self.hosts[restored].disk.times_set_aside(),
        );
        self.run_for(REMEMBERED);
        self.crash(behind);
        self.check_quorums(behind);
        self.crash(away);
        self.restore(restored, &copy);
        self.start_node(restored);
        // Then the node has started its replicas when it hears of it.
        if self.rng.random_bool(0.5) {
            self.run_for(DECIDES);
        }
        self.start_node(behind);
        self.run_for(2 * DECIDES);
        assert!(
            !self.succeeds(behind, &[&["DBSIZE"]]),
            "a quorum lacks an acknowledged write"
        );
        assert_eq!(
            self.hosts[restored].disk.times_set_aside(),
            before,
            "files are set aside without a quorum of peers"
        );
        self.start_node(away);
        self.wait_for_probes();
        self.check_refilled(restored, before);
        self.history.count("old volumes restored in outages");
    }

    /// The first two nodes start without their volumes, and the third one only later. The volumes must still be welcome after that.
    fn empty_a_majority(&mut self) {
        let first = self.cluster_on(2).expect("it serves");
        self.crash(2);
        let volumes = [0, 1].map(|host| self.unmount(host));
        (0..2).for_each(|host| self.start_node(host));
        self.check_disks(first, &[], 2 * DECIDES);
        self.start_node(2);
        self.check_disks(first, &[], 2 * DECIDES);
        (0..2).for_each(|host| self.crash(host));
        for (host, volume) in volumes.iter().enumerate() {
            self.mount(host, volume);
        }
        self.wait_for_probes();
        self.history.count("majorities emptied");
    }

    /// The "outages" scenario.
    pub fn have_volumes_mixed_up(&mut self) {
        self.wait_for_probes();
        let lone = (self.profile.founders == 1).then(|| self.copy_volume(0));
        self.grow_to_three();
        self.empty_a_majority();
        self.restore_in_an_outage();
        self.check_whole(REPLICAS);
        // By this copy, the first node has no peers, and is a quorum by itself.
        if let Some(copy) = lone {
            let before = self.hosts[0].disk.times_set_aside();
            self.restore(0, &copy);
            self.check_quorums(0);
            self.start_node(0);
            self.run_for(DECIDES);
            self.check_refilled(0, before);
            self.wait_for_probes();
            self.history.count("volumes from before the growth");
        }
    }

    /// Adds the second node as an operator does who gives the first one `--existing` only when an error says so.
    fn add_the_second_node(&mut self) {
        self.hosts[1].may_end.store(true, Ordering::Relaxed);
        self.begin(1);
        self.run_for(Duration::from_secs(2));
        if self.kept(1).is_none() {
            (0..2).for_each(|host| self.crash(host));
            self.hosts[0].runs.set(Runs::ExistingFounder);
            (0..2).for_each(|host| self.start_node(host));
        }
        self.hosts[1].may_end.store(false, Ordering::Relaxed);
        self.wait_for_probes();
        self.check_whole(2);
    }

    pub fn grow_to_three(&mut self) {
        self.wait_for_probes();
        if config(&self.profile).creates_alone() {
            self.add_the_second_node();
        }
        for host in self.running().len()..REPLICAS {
            self.begin(host);
            self.wait_for_probes();
            self.check_whole(host + 1);
        }
    }

    /// The "orchestrated" scenario.
    pub fn have_an_orchestrator_work(&mut self) {
        use Action::{Add, Empty, Remove, Replace, Restart, Restore};
        self.grow_to_three();
        let mut actions = vec![Add; self.rng.random_range(1..=4)];
        actions.extend([Restart, Restart, Empty, Empty, Restore, Replace, Remove]);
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
        self.hosts[1].has_old_volume = true;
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
