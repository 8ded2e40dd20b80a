//! The orchestrator of `orchestrator.rs` in a data centre that it shares (P27). Machines go silent and return empty, volumes are not mounted
//! or are copied, and a second cluster gets the address of a node that is down.
//!
//! The checker reads all disks: a node of the first cluster has that one's id or none, and no other node has it. It also asks the nodes for
//! a key that names their cluster.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate::config::Config;
use quorate::storage::{COPY_MARK, Disk, Identity, Store};
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;

use crate::client::{Client, text};
use crate::disk::SimDisk;
use crate::members::REPLICAS;
use crate::process::{Program, Runs, node_file};
use crate::profile::{Profile, Scenario, config};
use crate::world::{ADMIN_PORT, CLIENT_PORT, PEER_PORT, World, address, client_address};

/// The two hosts that the first cluster doesn't begin with.
const SPARE: [usize; 2] = [3, 4];
const CHECK_EVERY: Duration = Duration::from_millis(200);
/// Longer than any node waits before it creates or joins a cluster.
pub const DECIDES: Duration = Duration::from_secs(5);
const STEP: Duration = Duration::from_secs(30);

impl Profile {
    pub fn draw_neighbours(seed: u64, rng: &mut SmallRng) -> Profile {
        let founders = if seed.is_multiple_of(2) { 1 } else { 3 };
        Profile {
            founders,
            newcomers: 5 - u64::from(founders),
            // They would write to both clusters.
            clients: 0,
            replace_after_ms: None,
            scenario: Scenario::Neighbours { token: seed % 4 >= 2 },
            ..Profile::draw_members(0, rng)
        }
    }
}

fn place(config: &mut Config, node: usize, host: usize) {
    let (section, host) = (&mut config.nodes[node], host as u64 + 1);
    section.client = address(host, CLIENT_PORT);
    section.peer = address(host, PEER_PORT);
    section.admin = address(host, ADMIN_PORT);
}

impl World<'_> {
    pub fn cluster_on(&self, host: usize) -> Option<u128> {
        let store = Store::open(Arc::new(self.hosts[host].disk.copy_of("store"))).ok()?;
        Some(Identity::find(&store).ok()??.cluster_id)
    }

    /// The name of the cluster whose keys a host serves.
    pub fn served_at(&mut self, host: usize) -> Option<String> {
        let reply = self.ask(async move { Client::new(client_address(host)).done(&["GET", "home"]).await });
        reply.map(|reply| text(&reply).unwrap_or_default())
    }

    /// Runs for a time, and checks the disks meanwhile. The nodes on `strangers` are not the first cluster's.
    pub fn check_disks(&mut self, first: u128, strangers: &[usize], span: Duration) {
        let end = self.sim.elapsed() + span;
        while self.sim.elapsed() < end {
            self.run_for(CHECK_EVERY);
            for host in 0..self.hosts.len() {
                let (found, at) = (self.cluster_on(host), host + 1);
                if strangers.contains(&host) {
                    assert!(
                        found != Some(first),
                        "a node is in a foreign cluster, on host {at}"
                    );
                } else {
                    assert!(
                        found.is_none_or(|id| id == first),
                        "a node is in a second cluster, on host {at}"
                    );
                }
            }
        }
    }

    pub fn wait_until_served(&mut self, host: usize, cluster: &str) {
        let end = self.sim.elapsed() + STEP;
        loop {
            if let Some(served) = self.served_at(host) {
                return assert_eq!(served, cluster, "a node serves other keys, on host {}", host + 1);
            }
            assert!(self.sim.elapsed() < end, "host {} serves nobody", host + 1);
            self.run_for(CHECK_EVERY);
        }
    }

    pub fn run_program(&mut self, host: usize, program: Program) {
        self.crash(host);
        *self.hosts[host].program.borrow_mut() = Some(program);
        self.start_node(host);
    }

    /// Stops a host's node, and takes its volume away.
    pub fn unmount(&mut self, host: usize) -> SimDisk {
        let volume = SimDisk::new(0, 0);
        self.crash(host);
        self.hosts[host].disk.swap(&volume);
        volume
    }

    /// Gives a host a volume and its usual program.
    pub fn mount(&mut self, host: usize, volume: &SimDisk) {
        self.crash(host);
        self.hosts[host].disk.swap(volume);
        self.hosts[host].program.take();
        self.start_node(host);
    }

    /// The first cluster's config with another token, if it has one.
    fn second_config(&self) -> Config {
        let mut second = config(&self.profile);
        second.cluster.token = second.cluster.token.replace("first", "second");
        second
    }

    /// The machine of the node that creates clusters goes silent, and starts empty before its network is back. It was set up again, and so
    /// lacks its `--existing`. A lone founder then ends, and asks for that.
    fn return_from_silence(&mut self, first: u128) {
        self.crash(0);
        let runs = self.hosts[0].runs.replace(Runs::Founder);
        self.hosts[0]
            .may_end
            .store(runs != Runs::Founder, Ordering::Relaxed);
        (1..REPLICAS).for_each(|other| self.hold(0, other));
        self.run_for(Duration::from_secs(1));
        self.empty_disk(0);
        self.check_disks(first, &[], Duration::from_secs(2));
        (1..REPLICAS).for_each(|other| self.release(0, other));
        self.check_disks(first, &[], DECIDES);
        self.hosts[0].runs.set(runs);
        self.history.count("silent machines");
    }

    /// Two of three founders start without their volumes. The third is silent. `orchestrator.rs` has one that is down.
    fn start_without_volumes(&mut self, first: u128) {
        let volumes = [0, 1].map(|host| self.unmount(host));
        (0..2).for_each(|host| self.hold(host, 2));
        (0..2).for_each(|host| self.start_node(host));
        self.check_disks(first, &[], DECIDES);
        for (host, volume) in volumes.iter().enumerate() {
            self.mount(host, volume);
            self.release(host, 2);
        }
        self.history.count("majorities without volumes");
    }

    /// A second cluster of the same layout begins, and its last node has the address of the first one's third.
    fn reuse_an_address(&mut self, first: u128) {
        let (volume, mut second) = (self.unmount(2), self.second_config());
        let hosts = &[SPARE[0], SPARE[1], 2][REPLICAS - second.nodes.len()..];
        (0..hosts.len()).for_each(|node| place(&mut second, node, hosts[node]));
        let second = Arc::new(second);
        for (node, &host) in hosts.iter().enumerate().rev() {
            self.run_program(host, Program::Configured(Arc::clone(&second), node as u64 + 1));
            self.check_disks(first, hosts, Duration::from_secs(2));
        }
        self.wait_until_served(2, "");
        assert!(self.succeeds(2, &[&["SET", "home", "second"]]));
        // The first cluster's calls must not end it at a restart either.
        self.reboot(2);
        self.check_disks(first, hosts, Duration::from_secs(2));
        for &host in hosts {
            self.wait_until_served(host, "second");
        }
        self.wait_until_served(0, "first");
        self.mount(2, &volume);
        for host in SPARE {
            self.mount(host, &SimDisk::new(0, 0));
        }
        self.history.count("second clusters");
    }

    /// A new node at the address of a joined one waits for the seed of a second cluster.
    fn join_at_a_reused_address(&mut self, first: u128) {
        let volume = self.unmount(2);
        let mut file = node_file(3, [], &self.second_config().cluster.token);
        // At the usual port, every host is a seed of the first cluster's nodes.
        file.join = vec![address(SPARE[0] as u64 + 1, PEER_PORT + 1).to_string()];
        self.run_program(2, Program::Joins(Box::new(file)));
        self.check_disks(first, &[2], DECIDES);
        self.mount(2, &volume);
        self.history.count("strangers claimed");
    }

    /// A copy of a running node's volume starts on a machine that reaches only the other nodes.
    fn start_a_copy(&mut self, original: usize) {
        let (host, mut moved) = (SPARE[0], config(&self.profile));
        let program = if original < moved.nodes.len() {
            place(&mut moved, original, host);
            moved.is_existing = true;
            Program::Configured(Arc::new(moved), original as u64 + 1)
        } else {
            Program::Joins(Box::new(node_file(host as u64 + 1, [1], "")))
        };
        self.crash(host);
        self.hosts[host].disk.copy_from(&self.hosts[original].disk);
        self.hosts[host].may_end.store(true, Ordering::Relaxed);
        self.hosts[host].has_old_volume = true;
        self.cut_both(host, original);
        self.run_program(host, program);
        let (end, members) = (self.sim.elapsed() + STEP, self.map().nodes);
        while self.hosts[host]
            .disk
            .read(COPY_MARK)
            .expect("the disk works")
            .is_none()
        {
            assert!(self.sim.elapsed() < end, "a copy of a node is not refused");
            self.run_for(CHECK_EVERY);
            assert!(self.served_at(host).is_none(), "a copy of a node serves");
            assert!(self.map().nodes == members, "a copy of a node is in the map");
        }
        // It lacks what the original has acknowledged since, so it must not take that one's place.
        self.crash(original);
        self.crash(host);
        self.start_node(host);
        self.run_for(Duration::from_secs(2));
        assert!(
            self.served_at(host).is_none(),
            "a copy of a node serves in its place"
        );
        self.mount(host, &SimDisk::new(0, 0));
        self.history.count("copies refused");
    }

    /// A node loses its disk when its only seed has been removed.
    fn outlive_the_seed(&mut self, first: u128) {
        let host = SPARE[0];
        let file = node_file(host as u64 + 1, [2], &config(&self.profile).cluster.token);
        *self.hosts[host].program.borrow_mut() = Some(Program::Joins(Box::new(file)));
        self.begin(host);
        self.wait_for_probes();
        self.order(&["QUORATE", "REMOVE", "2"], &[0]);
        assert!(self.wait_for_map(2 * STEP, |map| map.removed.contains(&2)));
        self.check_disks(first, &[], Duration::from_secs(1));
        self.wait_for_probes();
        self.empty_disk(host);
        self.wait_until_served(host, "first");
        assert_eq!(self.kept(host).map(|kept| kept.node), Some(4));
        self.history.count("seeds outlived");
    }

    /// The "neighbours" scenario.
    pub fn have_neighbours(&mut self) {
        self.grow_to_three();
        assert!(self.succeeds(0, &[&["SET", "home", "first"]]));
        let first = self.cluster_on(0).expect("it serves");
        let mut actions: [fn(&mut Self, u128); 5] = [
            Self::return_from_silence,
            Self::reuse_an_address,
            if self.profile.founders == 1 {
                Self::join_at_a_reused_address
            } else {
                Self::start_without_volumes
            },
            // The first node dials all others, and the last one none.
            |world, _| world.start_a_copy(0),
            |world, _| world.start_a_copy(2),
        ];
        actions.shuffle(&mut self.rng);
        for action in actions {
            action(self, first);
            self.heal();
            self.wait_until_refilled(&self.running());
            self.check_disks(first, &[], Duration::from_secs(1));
            (0..REPLICAS).for_each(|host| self.wait_until_served(host, "first"));
        }
        self.outlive_the_seed(first);
    }
}
