//! The simulated cluster: hosts with their nodes, disks and clocks, the clients, and the faults that hit them.

use std::cell::{Cell, RefCell};
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt;
use quorate::base::GroupId;
use quorate::host;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;
use turmoil::Sim;

use crate::asking::Question;
use crate::disk::SnapshotFaults;
use crate::growing::host_of;
use crate::history::{History, Shared};
use crate::hosts::{DriftingClock, Host};
use crate::pauses::gate;
use crate::process::Process;
use crate::profile::{Profile, Scenario, config};
use crate::upgrading::Rollout;
use crate::verify;
use crate::workload::Worker;

/// The nodes in the cluster's config file, unless a scenario needs more.
pub const NODES: u64 = 3;
pub const CLIENT_PORT: u16 = 7001;
pub const PEER_PORT: u16 = 7101;
pub const ADMIN_PORT: u16 = 7201;
/// How long nodes may take to become ready after all faults are repaired.
const HEALED: Duration = Duration::from_secs(20);

pub struct World<'a> {
    pub sim: Sim<'a>,
    pub hosts: Vec<Host>,
    pub history: Shared,
    pub profile: Profile,
    pub rng: SmallRng,
    pub rollout: Rollout,
    pub stop: Rc<Cell<bool>>,
    /// `None` until the first [`World::ask`].
    pub question: Option<Question>,
    /// Why nodes ended that had no reason to.
    ended: Rc<RefCell<Vec<String>>>,
    /// The numbers of the hosts whose nodes have just found their volumes outdated.
    outdated: Rc<RefCell<Vec<u64>>>,
}

pub fn address(node: u64, port: u16) -> SocketAddr {
    let last = u8::try_from(node).expect("few nodes");
    SocketAddr::from((Ipv4Addr::new(10, 0, 0, last), port))
}

/// Where clients reach the node on a host, which is given by its index.
pub fn client_address(host: usize) -> SocketAddr {
    address(host as u64 + 1, CLIENT_PORT)
}

/// Where clients reach the nodes of the cluster's config file.
pub fn gateways() -> Vec<SocketAddr> {
    (1..=NODES).map(|node| address(node, CLIENT_PORT)).collect()
}

impl World<'_> {
    /// `draw`: chooses the profile for a seed.
    pub fn new(seed: u64, draw: fn(u64, &mut SmallRng) -> Profile) -> World<'static> {
        host::simulate(Some(seed));
        host::gate_tasks(gate);
        let mut rng = SmallRng::seed_from_u64(seed);
        let profile = draw(seed, &mut rng);
        let sim = turmoil::Builder::new()
            .rng_seed(seed)
            .simulation_duration(Duration::from_secs(600))
            .min_message_latency(Duration::from_millis(1))
            .max_message_latency(Duration::from_millis(profile.latency_ms.max(2)))
            .tcp_capacity(1 << 20)
            .enable_random_order()
            .build();
        let mut world = World {
            sim,
            hosts: (1..=u64::from(profile.founders) + profile.newcomers)
                .map(|node| Host::new(node, rng.random(), &profile))
                .collect(),
            history: Rc::new(History::of(profile.lists)),
            rollout: Rollout::after(profile.first_release),
            profile,
            rng,
            stop: Rc::default(),
            question: None,
            ended: Rc::default(),
            outdated: Rc::default(),
        };
        world
            .history
            .story
            .borrow_mut()
            .push(format!("seed {seed}: {:?}", world.profile));
        world.start_nodes(seed);
        if world.profile.first_release < -1 {
            world.begin_unfinalized();
        }
        world.start_clients();
        world
    }

    fn start_nodes(&mut self, seed: u64) {
        let mut config = config(&self.profile);
        let has_threads = match self.profile.scenario {
            Scenario::Connections => true,
            Scenario::Rounds(_) => false,
            _ => seed % 3 == 1,
        };
        if has_threads {
            // Then links have several connections. All tasks still run in one thread.
            config.nodes.iter_mut().for_each(|node| node.threads = 12);
        }
        if matches!(self.profile.scenario, Scenario::Rounds(_)) {
            // While a shard changes its leader, commits aren't shared. That would count against whichever feature is being measured.
            config.cluster.leaders = quorate::config::Leading::Spread;
        }
        let config = Arc::new(config);
        for (number, host) in (1..).zip(&self.hosts) {
            let process = Process {
                host: number,
                hosts: self.hosts.len() as u64,
                runs: Rc::clone(&host.runs),
                program: Rc::clone(&host.program),
                release: Rc::clone(&host.release),
                config: Arc::clone(&config),
                env: host.env(),
                may_end: Arc::clone(&host.may_end),
                removed: Rc::clone(&host.removed),
                ended: Rc::clone(&self.ended),
                outdated: Rc::clone(&self.outdated),
                history: Rc::clone(&self.history),
            };
            let (ready, runtime) = (Rc::clone(&host.ready), Rc::clone(&host.runtime));
            self.sim.host(host.ip, move || {
                let (process, (tx, rx)) = (process.clone(), watch::channel(false));
                *ready.borrow_mut() = Some(rx);
                let (runtime, mut main) = (Rc::clone(&runtime), Box::pin(process.run(tx)));
                std::future::poll_fn(move |cx| {
                    runtime.set(Some(tokio::runtime::Handle::current().id()));
                    std::task::ready!(gate(cx));
                    main.as_mut().poll(cx).map(Ok)
                })
            });
        }
    }

    fn start_clients(&mut self) {
        let (seed, history): (u64, _) = (self.rng.random(), Rc::clone(&self.history));
        // It chooses the node.
        let seed = if self.profile.founders == 1 { 0 } else { seed };
        let opened = Rc::new(Cell::new(false));
        let opening = Rc::clone(&opened);
        self.sim.client("opening", async move {
            verify::open_accounts(seed, &history).await;
            opening.set(true);
            Ok(())
        });
        while !opened.get() {
            self.step();
        }
        for id in 1..=self.profile.clients {
            let (history, stop) = (Rc::clone(&self.history), Rc::clone(&self.stop));
            let nodes = (0..self.hosts.len()).map(client_address).collect();
            let worker = Worker::new(id, self.rng.random(), nodes, history, stop);
            let scenario = self.profile.scenario;
            self.sim.client(format!("client-{id}"), async move {
                match scenario {
                    Scenario::Crowding => worker.crowd().await,
                    Scenario::Publishing => worker.publish_or_listen().await,
                    Scenario::Unanswered => worker.keep_counting().await,
                    _ => worker.run().await,
                }
                Ok(())
            });
        }
    }

    pub fn step(&mut self) -> bool {
        let over = self.sim.step().expect("no node or client fails");
        for host in self.outdated.take().into_iter().map(host_of) {
            // Only scenarios that restore or copy a volume may get here.
            assert!(
                self.hosts[host].has_old_volume,
                "a current volume is taken for an old one, on host {}",
                host + 1
            );
            self.crash(host);
            self.start_node(host);
        }
        let ended = self.ended.borrow();
        assert!(ended.is_empty(), "a node ended by itself: {ended:?}");
        over
    }

    pub fn run_for(&mut self, span: Duration) {
        let end = self.sim.elapsed() + span;
        while self.sim.elapsed() < end {
            self.step();
        }
    }

    /// Runs the scenario, repairs all faults, and checks the result. Panics at the first violation.
    pub fn run(&mut self) {
        if self.profile.feed {
            self.start_consumer(Rc::clone(&self.stop));
        }
        if self.profile.detours
            && !matches!(
                self.profile.scenario,
                Scenario::Sick(_) | Scenario::Placement(_) | Scenario::Sparing(..)
            )
        {
            self.force_a_detour();
        }
        match self.profile.scenario {
            Scenario::RandomFaults => self.strike_for(Duration::from_millis(self.profile.fault_ms)),
            Scenario::Swarm { combines, is_aged } => self.swarm(combines, is_aged),
            Scenario::Rounds(feature) => self.count_rounds(feature),
            Scenario::Contention(mixture) => self.have_keys_contended(mixture),
            Scenario::Simultaneous => self.use_keys_as_they_expire(),
            Scenario::Overload { is_proxied } => self.have_clients_overload(is_proxied),
            Scenario::Busy => self.read_busy_keys(),
            Scenario::Skewed(ms) => self.set_ttls_beside_a_wrong_clock(ms),
            Scenario::Abandoned(outage) => self.have_clients_give_up(outage),
            Scenario::Crowding => self.have_clients_crowd(),
            Scenario::Pipelining => self.have_clients_pipeline(),
            Scenario::Publishing => self.have_clients_publish(),
            Scenario::Unpublished(publisher) => self.have_a_publisher_crash(publisher),
            Scenario::Expiring => self.count_expiring_keys(),
            Scenario::Redelivery => self.have_a_node_of_workers_crash(),
            Scenario::Receipts => self.have_pops_interrupted(),
            Scenario::Blocked => self.have_blocked_clients_overtaken(),
            Scenario::Unanswered => self.have_answers_stay_away(),
            Scenario::Leasing(trial) => self.have_leases_tried(trial),
            Scenario::Connections => self.have_connections_fail(),
            Scenario::Available(incident) => self.have_an_incident(incident),
            Scenario::Sick(ailments) => self.have_faults_stay(ailments),
            Scenario::Placement(trouble) => self.have_leaders_move(trouble),
            Scenario::Sparing(_, ailments) => self.have_the_spare_stopped(ailments),
            Scenario::Resuming => self.have_clients_resume(),
            Scenario::Proxied => self.have_applications_share_a_proxy(),
            Scenario::Republished => self.have_commits_published_again(),
            Scenario::Closing => self.have_clients_quit(),
            Scenario::Pausing => self.have_nodes_paused(),
            Scenario::Usurped => self.usurp_a_leader(),
            Scenario::Amnesia if self.rng.random_bool(0.5) => self.have_entries_forgotten(),
            Scenario::Amnesia => self.have_a_vote_forgotten(),
            Scenario::Late => self.have_answers_come_late(),
            Scenario::Away => self.have_a_node_away(),
            Scenario::Moving => self.have_members_change(),
            Scenario::Strayed => self.have_a_member_stray(),
            Scenario::Learning => self.have_a_learner_asked(),
            Scenario::Returned | Scenario::ReturnedEmptied => self.have_a_replica_return(),
            Scenario::Revived => self.have_a_leader_revived(),
            Scenario::Candidate => self.have_a_candidate_wait(),
            Scenario::Orchestrated => self.have_an_orchestrator_work(),
            Scenario::Outages => self.have_volumes_mixed_up(),
            Scenario::Claimed => self.have_the_first_node_claimed(),
            Scenario::Neighbours { .. } => self.have_neighbours(),
            Scenario::Growing => self.have_the_cluster_grow(),
            Scenario::UsersCutOff => self.have_the_users_cut_off(),
            Scenario::FirstPassword { pauses } => self.have_a_first_password(pauses),
            Scenario::Credentials => self.have_passwords_change(),
            Scenario::Recovered => self.have_lost_nodes_return(),
            Scenario::Spreading => self.have_shards_change(),
            Scenario::Room(_) => self.have_room_run_short(),
            Scenario::Sharding => self.have_shards_follow_the_load(),
        }
        self.heal();
        if self.profile.scenario == Scenario::Spreading {
            self.end_all_moves();
        }
        if self.profile.newcomers > 0 {
            self.end_all_plans();
        }
        if self.profile.first_release < 0 {
            self.end_upgrade();
        }
        self.stop_and_check();
    }

    fn stop_and_check(&mut self) {
        self.stop.set(true);
        let limit = self.sim.elapsed() + Duration::from_secs(60);
        while !self.step() {
            assert!(self.sim.elapsed() < limit, "a client never ends");
        }
        self.history.check();
        let (history, done) = (Rc::clone(&self.history), Rc::new(Cell::new(false)));
        let nodes: Vec<SocketAddr> = self.running().into_iter().map(client_address).collect();
        let limit = limit + verify::time_allowed(&history, nodes.len());
        let told = Rc::clone(&done);
        self.sim.client("auditor", async move {
            verify::check_all(&history, &nodes).await;
            told.set(true);
            Ok(())
        });
        while !done.get() {
            assert!(self.sim.elapsed() < limit, "the audit never ends");
            self.step();
        }
        self.history.check();
    }

    pub fn strike_for(&mut self, span: Duration) {
        let end = self.sim.elapsed() + span;
        while self.sim.elapsed() < end {
            let pause = self.rng.random_range(0..self.profile.pace_ms * 2);
            self.run_for(Duration::from_millis(pause));
            self.strike();
        }
    }

    /// The index of the node that leads `group` when nothing disturbs it.
    pub fn preferred(&self, group: GroupId) -> usize {
        let node = config(&self.profile).placement()[&group][0];
        usize::try_from(node - 1).expect("few nodes")
    }

    /// A hash tag for each shard.
    pub fn tags(&self) -> Vec<String> {
        let ring = config(&self.profile).ring();
        let tag_of = |shard| {
            (0..1000)
                .map(|n| format!("{{{n}}}"))
                .find(|tag| ring.shard_of(tag.as_bytes()) == shard)
        };
        (0..ring.shards())
            .map(|shard| tag_of(shard).expect("each shard has keys"))
            .collect()
    }

    /// Starts a client, and runs until all clients have ended.
    pub fn run_client(&mut self, name: &str, client: impl Future<Output = ()> + 'static) {
        self.sim.client(name, client.map(Ok));
        while !self.step() {}
    }

    pub fn tell(&self, what: &str) {
        let at = self.sim.elapsed().as_millis();
        self.history
            .story
            .borrow_mut()
            .push(format!("{at:>6} *** {what}"));
    }

    pub fn strike(&mut self) {
        let node = self.rng.random_range(0..self.hosts.len());
        let other = (node + self.rng.random_range(1..self.hosts.len())) % self.hosts.len();
        match self.rng.random_range(0..15) {
            0..3 if self.profile.crashes => self.crash(node),
            3 if self.profile.crashes => (0..self.hosts.len()).for_each(|node| self.crash(node)),
            4..6 if self.profile.partitions => self.cut(node, other),
            6 if self.profile.partitions => {
                (0..self.hosts.len())
                    .filter(|&peer| peer != node)
                    .for_each(|peer| self.cut(node, peer));
            }
            7 if self.profile.clocks => {
                let jump = [-60_000, -2000, -50, 50, 2000, 60_000][self.rng.random_range(0..6)];
                self.hosts[node].offset_ms.fetch_add(jump, Ordering::Relaxed);
                let drift = self.rng.random_range(-20_000..20_000);
                self.hosts[node].drift_ppm.store(drift, Ordering::Relaxed);
                self.hosts[node]
                    .uptime
                    .set_rate(DriftingClock::RATES[drift.rem_euclid(3) as usize]);
                self.history.count("clock jumps");
                self.tell(&format!(
                    "clock of node {} jumps by {jump} ms, drifts by {drift} ppm",
                    node + 1
                ));
            }
            8 if self.profile.disks && self.hosts[node].up => {
                self.hosts[node].may_end.store(true, Ordering::Relaxed);
                self.hosts[node].disk.set_broken(true);
                self.history.count("disks failed");
                self.tell(&format!("disk of node {} fails", node + 1));
            }
            9 => {
                let slow = [1, 20, 300][self.rng.random_range(0..3)];
                self.slow_disk(node, slow);
            }
            10 if self.profile.crashes => self.reboot(node),
            13 if self.profile.disks => self.fill_disk(node),
            14 if self.profile.disks => (0..self.hosts.len()).for_each(|node| self.fill_disk(node)),
            _ => self.mend(),
        }
    }

    /// Crashes a node and restarts it at once, while promises of its last process (votes, leases) still hold.
    pub fn reboot(&mut self, node: usize) {
        self.crash(node);
        if !self.hosts[node].may_end.load(Ordering::Relaxed) && !self.hosts[node].up {
            self.start_node(node);
        }
    }

    pub fn cut_both(&mut self, one: usize, other: usize) {
        self.sim.partition(self.hosts[one].ip, self.hosts[other].ip);
        self.history.count("cuts");
        self.tell(&format!("node {} | | node {}", one + 1, other + 1));
    }

    /// Delays everything that the two nodes send each other until [`World::release`].
    pub fn hold(&mut self, one: usize, other: usize) {
        self.sim.hold(self.hosts[one].ip, self.hosts[other].ip);
        self.history.count("holds");
        self.tell(&format!("node {} ... node {}", one + 1, other + 1));
    }

    pub fn release(&mut self, one: usize, other: usize) {
        self.sim.release(self.hosts[one].ip, self.hosts[other].ip);
        self.tell(&format!("node {} --- node {}", one + 1, other + 1));
    }

    /// `node` stops reading what arrives from `peer`, until [`World::resume_reading`].
    pub fn pause_reading(&mut self, node: usize, peer: usize) {
        self.hosts[node].paused_peers.hold(self.hosts[peer].ip);
        self.tell(&format!("node {} does not hear node {}", node + 1, peer + 1));
    }

    pub fn resume_reading(&mut self, node: usize, peer: usize) {
        self.hosts[node].paused_peers.release(self.hosts[peer].ip);
        self.tell(&format!("node {} hears node {}", node + 1, peer + 1));
    }

    pub fn mend_both(&mut self, one: usize, other: usize) {
        self.sim.repair(self.hosts[one].ip, self.hosts[other].ip);
        self.tell(&format!("node {} --- node {}", one + 1, other + 1));
    }

    /// Sets the one-way delay of a link.
    pub fn set_delay(&mut self, one: usize, other: usize, ms: u64) {
        self.sim.set_link_latency(
            self.hosts[one].ip,
            self.hosts[other].ip,
            Duration::from_millis(ms),
        );
        self.tell(&format!("node {} to node {} takes {ms} ms", one + 1, other + 1));
    }

    /// Sets how long a node's disk takes for a sync.
    pub fn slow_disk(&mut self, node: usize, ms: u64) {
        self.hosts[node].flush_ms.store(ms, Ordering::Relaxed);
        self.tell(&format!("disk of node {} takes {ms} ms", node + 1));
    }

    /// Fills a node's disk, completely or so far that the node must save space. Neither may end the node.
    fn fill_disk(&mut self, node: usize) {
        let left = [0, 100 << 10, 20 << 20, 200 << 20][self.rng.random_range(0..4)];
        self.hosts[node].disk.fill(Some(left));
        self.history.count("disks filled");
        self.tell(&format!("disk of node {} has {left} bytes left", node + 1));
    }

    pub fn set_snapshot_faults(&mut self, node: usize, faults: SnapshotFaults) {
        self.hosts[node].disk.set_snapshot_faults(faults);
        if faults.full || faults.undeletable {
            self.history.count("snapshot faults");
            self.tell(&format!("snapshots of node {}: {faults:?}", node + 1));
        }
    }

    /// How many snapshots are on each node's disk.
    pub fn snapshots(&self) -> Vec<usize> {
        self.hosts.iter().map(|host| host.disk.snapshots()).collect()
    }

    /// Counts the snapshots that were cut while an older one was still being sent.
    pub fn count_overtaking(&self) {
        let cut: u64 = self.hosts.iter().map(|host| host.disk.overtaking()).sum();
        (0..cut).for_each(|_| self.history.count("snapshots cut while one is sent"));
    }

    /// How many groups there are. Every node has a replica of each.
    pub fn groups(&self) -> usize {
        config(&self.profile).groups().len()
    }

    pub fn start_node(&mut self, node: usize) {
        self.sim.bounce(self.hosts[node].ip);
        self.hosts[node].up = true;
        self.tell(&format!("node {} starts again", node + 1));
    }

    pub fn crash(&mut self, node: usize) {
        let host = &mut self.hosts[node];
        if host.up {
            self.sim.crash(host.ip);
            host.disk.crash();
            host.up = false;
            self.history.crashed.borrow_mut().insert(node as u64 + 1);
            self.history.count("crashes");
            self.tell(&format!("node {} crashes", node + 1));
        }
    }

    /// Cuts the link from one node to another, in one direction or both.
    fn cut(&mut self, from: usize, to: usize) {
        let (a, b) = (self.hosts[from].ip, self.hosts[to].ip);
        let both = self.rng.random_bool(0.5);
        if both {
            self.sim.partition(a, b);
        } else {
            self.sim.partition_oneway(a, b);
        }
        self.history.count("cuts");
        self.tell(&format!(
            "node {} {} node {}",
            from + 1,
            if both { "| |" } else { "->|" },
            to + 1
        ));
    }

    /// Repairs all links and disks, and restarts the nodes that are down.
    pub fn mend(&mut self) {
        for from in 0..self.hosts.len() {
            for to in from + 1..self.hosts.len() {
                self.sim.repair(self.hosts[from].ip, self.hosts[to].ip);
            }
        }
        for node in 0..self.hosts.len() {
            self.hosts[node].disk.fill(None);
            if self.hosts[node].may_end.load(Ordering::Relaxed) {
                // It has ended, or is about to. Crash it, so that it can be restarted.
                self.crash(node);
                self.hosts[node].disk.set_broken(false);
                self.hosts[node].may_end.store(false, Ordering::Relaxed);
            }
            if !self.hosts[node].up {
                self.sim.bounce(self.hosts[node].ip);
                self.hosts[node].up = true;
            }
        }
        self.tell("mended");
    }

    pub fn heal(&mut self) {
        for host in &self.hosts {
            host.flush_ms.store(self.profile.flush_ms, Ordering::Relaxed);
        }
        self.mend();
        let limit = self.sim.elapsed() + HEALED;
        while let Some(host) = self.hosts.iter().position(|host| !host.is_as_it_should()) {
            assert!(
                self.sim.elapsed() < limit,
                "host {} is not ready {HEALED:?} after all faults were mended",
                host + 1
            );
            self.step();
        }
        self.tell("all nodes are ready");
    }
}
