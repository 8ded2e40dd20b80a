//! A scenario for read leases. Clients at all nodes read counters all the time, so every replica holds a lease. Faults last about as long as
//! a lease, and the clocks of leases drift as far as they may. No read may return less than an earlier read or write did.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures::future::OptionFuture;
use quorate::base::GroupId;
use quorate::config::Reads;
use rand::RngExt;
use rand::rngs::SmallRng;

use crate::client::{Client, number};
use crate::history::Shared as History;
use crate::hosts::DriftingClock;
use crate::profile::{Profile, Scenario};
use crate::verify::until;
use crate::world::{World, client_address};

/// Enough that some of them leave when a shard is added.
const KEYS: usize = 4;
const ROUNDS: usize = 4;
const READ_EVERY: Duration = Duration::from_millis(3);
/// A client gives up after this time, so that it is there when the next lease or leader is.
const TIMEOUT: Duration = Duration::from_millis(15);

/// The kinds of runs. The seed chooses one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trial {
    /// A follower hears nothing from its leader, or nothing passes between them.
    Deaf,
    /// A follower restarts, or has a slow disk and loses its lease.
    Lagging,
    /// The leader's connections are reset, so its followers elect another one at once.
    Reset,
    /// The same, and the only follower with a promise restarts at that moment.
    ResetAndRestart,
    /// Slots leave while a follower is slow to apply entries.
    Slots,
    /// A node is paused, a leader crashes, or the mode changes. There are five voters.
    Mixed,
    /// A follower is replaced by a new node.
    Members,
}

const TRIALS: [Trial; 7] = [
    Trial::Deaf,
    Trial::Lagging,
    Trial::Reset,
    Trial::ResetAndRestart,
    Trial::Slots,
    Trial::Mixed,
    Trial::Members,
];

#[derive(Default)]
struct Counters {
    /// For each key, the highest value that any client has seen.
    seen: [Cell<i64>; KEYS],
    /// No counter is incremented.
    rest: Cell<bool>,
    stop: Cell<bool>,
}

impl Counters {
    fn note(&self, key: usize, value: i64) {
        self.seen[key].set(self.seen[key].get().max(value));
    }
}

fn name(key: usize) -> String {
    format!("leased-{key}")
}

async fn count(node: usize, keys: usize, counters: Rc<Counters>) {
    let mut client = Client::new(client_address(node));
    for key in (0..keys).cycle().take_while(|_| !counters.stop.get()) {
        until(READ_EVERY, async || (!counters.rest.get()).then_some(())).await;
        // A write waits for a lease at the most.
        match tokio::time::timeout(Duration::from_millis(400), client.done(&["INCR", &name(key)])).await {
            Ok(reply) => counters.note(key, reply.as_ref().and_then(number).unwrap_or(0)),
            Err(_) => client = Client::new(client_address(node)),
        }
        // Leaves time in which followers have applied everything.
        tokio::time::sleep(Duration::from_millis(20 + 7 * node as u64)).await;
    }
}

async fn read(node: usize, keys: usize, counters: Rc<Counters>, history: History) {
    let mut client = Client::new(client_address(node));
    for key in (0..keys).cycle().take_while(|_| !counters.stop.get()) {
        let before = counters.seen[key].get();
        match tokio::time::timeout(TIMEOUT, client.get_at_least(&name(key), before)).await {
            Ok(Some(value)) => {
                counters.note(key, value);
                history.count("reads beside leases");
            }
            Ok(None) | Err(_) => client = Client::new(client_address(node)),
        }
        tokio::time::sleep(READ_EVERY).await;
    }
}

impl Profile {
    pub fn draw_leases(seed: u64, rng: &mut SmallRng) -> Profile {
        let trial = TRIALS[seed as usize % TRIALS.len()];
        Profile {
            shards: 1,
            coordinators: 1,
            clients: 0,
            latency_ms: 1,
            flush_ms: 1,
            snapshot_log_bytes: 64 << 10,
            reads: Reads::Local,
            founders: if trial == Trial::Mixed { 5 } else { 3 },
            newcomers: u64::from(trial == Trial::Members),
            scenario: Scenario::Leasing(trial),
            ..Profile::draw(rng)
        }
    }
}

impl World<'_> {
    /// The scenario, up to the point where all faults are repaired.
    pub fn have_leases_tried(&mut self, trial: Trial) {
        let counters = Rc::new(Counters::default());
        let keys = if trial == Trial::Slots { KEYS } else { 1 };
        for node in 0..self.hosts.len() {
            let (counting, reading, history) = (
                Rc::clone(&counters),
                Rc::clone(&counters),
                Rc::clone(&self.history),
            );
            // A write would tell a follower that slots have left.
            let writes = trial != Trial::Slots || node == self.preferred(GroupId::Shard(0));
            self.sim.client(format!("leases-{node}"), async move {
                let counts = OptionFuture::from(writes.then(|| count(node, keys, counting)));
                tokio::join!(counts, read(node, keys, reading, history));
                Ok(())
            });
        }
        for round in 0..ROUNDS {
            for host in &self.hosts {
                // A slow clock is the dangerous one.
                host.uptime
                    .set_rate(DriftingClock::RATES[self.rng.random_range(0..6_usize).saturating_sub(3)]);
            }
            self.pause_for(1200..1500);
            self.try_leases(trial, round, &counters);
            self.mend();
        }
        counters.stop.set(true);
    }

    fn pause_for(&mut self, ms: std::ops::Range<u64>) {
        let ms = self.rng.random_range(ms);
        self.run_for(Duration::from_millis(ms));
    }

    fn try_leases(&mut self, trial: Trial, round: usize, counters: &Counters) {
        let (leader, voters) = (
            self.preferred(GroupId::Shard(0)),
            usize::from(self.profile.founders),
        );
        let follower = (leader + self.rng.random_range(1..voters)) % voters;
        match trial {
            Trial::Deaf if round.is_multiple_of(2) => self.pause_links(&[(follower, leader)]),
            Trial::Deaf => self.pause_links(&[(follower, leader), (leader, follower)]),
            Trial::Lagging => self.let_a_follower_lag(leader, follower, round.is_multiple_of(2)),
            Trial::Reset => self.reset_links(leader),
            Trial::ResetAndRestart => {
                // The other follower must have the whole log and no promise, so that it can be elected at once.
                counters.rest.set(true);
                self.pause_for(50..60);
                self.hosts[3 - leader - follower]
                    .paused_peers
                    .reset(self.hosts[leader].ip);
                self.pause_for(280..380);
                self.reboot(follower);
                counters.rest.set(false);
                self.reset_links(leader);
            }
            Trial::Slots => {
                let flush_ms = self.rng.random_range(40..120);
                self.slow_disk(follower, flush_ms);
                self.order(&["QUORATE", "SHARDS", "SET", ["3", "1"][round % 2]], &[leader]);
                self.pause_for(2000..2500);
                self.slow_disk(follower, 1);
            }
            Trial::Mixed => self.mix_faults(leader, follower, round),
            Trial::Members if round == 0 => self.begin(voters),
            Trial::Members if round == 1 => {
                self.order(&["QUORATE", "REMOVE", &(follower + 1).to_string()], &[leader]);
                self.pause_for(0..1500);
                self.pause_links(&[(follower, leader), (leader, follower)]);
            }
            Trial::Members => self.pause_links(&[(follower, leader)]),
        }
    }

    /// For a little longer than a lease, the first node of each pair hears nothing from the second.
    fn pause_links(&mut self, pairs: &[(usize, usize)]) {
        for &(node, peer) in pairs {
            self.pause_reading(node, peer);
        }
        self.pause_for(400..700);
        for &(node, peer) in pairs {
            self.resume_reading(node, peer);
        }
    }

    fn let_a_follower_lag(&mut self, leader: usize, follower: usize, restarts: bool) {
        self.slow_disk(follower, 300);
        if restarts {
            self.crash(follower);
            self.pause_for(0..600);
            self.start_node(follower);
        } else {
            self.pause_links(&[(leader, follower)]);
        }
        self.pause_for(800..1000);
        self.slow_disk(follower, 1);
    }

    fn reset_links(&mut self, leader: usize) {
        let others: Vec<usize> = (0..self.hosts.len()).filter(|&node| node != leader).collect();
        for &node in &others {
            self.hosts[node].paused_peers.reset(self.hosts[leader].ip);
        }
        self.tell(&format!("the connections to node {} are reset", leader + 1));
        self.pause_for(600..900);
        for node in others {
            self.resume_reading(node, leader);
        }
        // The leader gets its group back by a handover.
        self.pause_for(1500..2000);
    }

    fn mix_faults(&mut self, leader: usize, follower: usize, round: usize) {
        if round == 0 {
            self.crash(leader);
            return self.pause_for(600..900);
        }
        if round == 1 {
            for mode in ["index", "lease", "local"] {
                self.order(&["CONFIG", "SET", "reads", mode], &[follower]);
                self.pause_links(&[(follower, leader)]);
            }
            return;
        }
        // To its peers, a paused node neither sends nor receives. Its clients wait with it, or are answered.
        let paused = [leader, follower][round % 2];
        let peers = (0..self.hosts.len()).filter(|&node| node != paused);
        let pairs: Vec<_> = peers.flat_map(|peer| [(paused, peer), (peer, paused)]).collect();
        for _ in 0..3 {
            self.pause_links(&pairs);
        }
    }
}
