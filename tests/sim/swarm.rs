//! Swarm testing (Groce and others, 2012): each seed draws the shape of its run, and leaves out most operations, features and faults.
//!
//! A run that has a little of everything has too little of anything. Its clients wait for elections instead of racing each other, and its
//! few keys are locked by every transaction. So a seed here draws the keys and their shards, what each client does (`shape.rs`), the delay
//! of each link and disk, the features, and the kinds of faults, which may be none.
//!
//! Features would hardly ever meet that way, so even seeds have most of them at once (P22), with clients that check them (`observers.rs`).
//!
//! Two of three runs are *aged* (P26): half of the bounds in `src/base/bounds.rs` are tiny, so that tables are as full as in an old or busy
//! cluster. Further clients fill them (`filling.rs`, `visits.rs`), and more nodes restart and more slots move.

use std::time::Duration;

use futures::FutureExt;
use futures::future::try_join_all;
use quorate::base::GroupId;
use quorate::base::bounds::{
    ADMITTED_BULK_MAX, ADMITTED_COMMANDS_MAX, Bound, CAPTURED_BYTES_MAX, COPIED_VALUE_BYTES_MAX,
    SESSION_IDLE_MS,
};
use rand::RngExt;
use rand::rngs::SmallRng;
use test_support::bounds::{self, Tiny};

use crate::copying::Counted;
use crate::filling;
use crate::observers::Observer;
use crate::profile::{Profile, Scenario, config, draw_reads};
use crate::shape::{Behaviour, COMBINED, Lists, mostly, one_of};
use crate::workload::Worker;
use crate::world::{World, client_address};

/// A run ends early after so many events of clients, since quick clusters would take long to simulate.
const EVENTS_MAX: usize = 4000;
/// The further clients of an aged run.
const VISITORS: u64 = 4;
const FILLERS: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// Those of [`World::strike`] that the profile allows.
    Usual,
    HeldLink,
    DeafNode,
    PausedNode,
    Resharding,
    Restart,
}

pub fn is_aged(seed: u64) -> bool {
    !seed.is_multiple_of(3)
}

impl Profile {
    /// The bounds that are tiny in the run of this seed.
    pub fn tiny_bounds(&self, seed: u64) -> Tiny {
        if self.remote_values {
            return vec![(&COPIED_VALUE_BYTES_MAX, [0, 3, 16][seed as usize % 3])];
        }
        if self.narrow_gates {
            return vec![(&ADMITTED_COMMANDS_MAX, 1), (&ADMITTED_BULK_MAX, 1)];
        }
        if !matches!(self.scenario, Scenario::Swarm { is_aged: true, .. }) {
            return Tiny::new();
        }
        // A feed ends when its queue overflows, and the consumer has to read all of it.
        let allowed = |bound: &Bound| !self.feed || bound.name != CAPTURED_BYTES_MAX.name;
        let aged_before = seed - seed / 3 - 1;
        bounds::draw(aged_before, allowed)
    }

    /// A swarm run with more nodes than replicas, in which most values count as too large to be copied.
    pub fn draw_remote(seed: u64, rng: &mut SmallRng) -> Profile {
        Profile {
            founders: one_of(rng, &[4, 5, 6]),
            remote_values: true,
            scenario: Scenario::Swarm {
                combines: seed.is_multiple_of(2),
                is_aged: false,
            },
            ..Profile::draw_swarm(seed, rng)
        }
    }

    pub fn draw_swarm(seed: u64, rng: &mut SmallRng) -> Profile {
        let combines = seed.is_multiple_of(2);
        Profile {
            shards: mostly(rng, &[3, 4, 6], &[1, 2]),
            coordinators: mostly(rng, &[3], &[1, 2]),
            founders: one_of(rng, &[3, 3, 3, 3, 5]),
            // The scenario starts them.
            clients: 0,
            lists: Lists::draw(rng),
            fault_ms: rng.random_range(3000..8000),
            pace_ms: rng.random_range(100..1000),
            // That of clients. The links between nodes get their own.
            latency_ms: mostly(rng, &[1], &[10]),
            flush_ms: 1,
            snapshot_log_bytes: one_of(rng, &[8 << 10, 64 << 10, 1 << 20]),
            crashes: rng.random_bool(0.5),
            partitions: rng.random_bool(0.5),
            reads: draw_reads(rng),
            feed: rng.random_bool(if combines { COMBINED } else { 0.15 }),
            scenario: Scenario::Swarm {
                combines,
                is_aged: is_aged(seed),
            },
            ..Profile::draw(rng)
        }
    }
}

impl World<'_> {
    /// The scenario, up to the point where all faults are repaired.
    pub fn swarm(&mut self, combines: bool, is_aged: bool) {
        self.draw_delays();
        self.start_swarm(combines, is_aged);
        if self.rng.random_bool(if combines { COMBINED } else { 0.2 }) {
            self.order(
                &["CONFIG", "SET", "notify-keyspace-events", "KEA"],
                &self.running(),
            );
        }
        let share = one_of(&mut self.rng, &[0.0, 0.3, 0.7]);
        let mut faults = vec![
            Fault::Usual,
            Fault::Usual,
            Fault::HeldLink,
            Fault::DeafNode,
            Fault::PausedNode,
            Fault::Resharding,
        ];
        faults.retain(|_| self.rng.random_bool(share));
        if is_aged {
            let more = [Fault::Restart, Fault::Resharding];
            faults.extend(more.into_iter().filter(|_| self.rng.random_bool(0.7)));
            // A jump would end sessions that clients have just used.
            self.profile.clocks &= !bounds::is_tiny(&SESSION_IDLE_MS);
        }
        self.tell(&format!("faults: {faults:?}"));
        self.history.count(if faults.is_empty() {
            "runs without faults"
        } else {
            "runs with faults"
        });
        let jitter_ms = one_of(&mut self.rng, &[0, 30, 80]);
        // Features make each event more costly.
        let events_max = if combines { EVENTS_MAX * 3 / 4 } else { EVENTS_MAX };
        let end = self.sim.elapsed() + Duration::from_millis(self.profile.fault_ms);
        while self.sim.elapsed() < end && self.history.story.borrow().len() < events_max {
            let pause = self.rng.random_range(1..self.profile.pace_ms * 2);
            self.run_with_jitter(Duration::from_millis(pause), jitter_ms);
            if !faults.is_empty() {
                let fault = one_of(&mut self.rng, &faults);
                self.inject(fault);
            }
        }
    }

    /// All clients share one host, since each host costs time in every step of the simulation.
    fn start_swarm(&mut self, combines: bool, is_aged: bool) {
        let shard = config(&self.profile)
            .ring()
            .shard_of(self.profile.lists.name(0).as_bytes());
        let leader = client_address(self.preferred(GroupId::Shard(shard)));
        let (count, mut workers) = (mostly(&mut self.rng, &[16, 24, 32], &[4, 8]), Vec::new());
        let mut behaviours = Behaviour::draw(count, &mut self.rng);
        if combines {
            Behaviour::add_features(&mut behaviours, &mut self.rng);
            for (id, observer) in (100..).zip([Observer::Messages, Observer::Events, Observer::Replica]) {
                // Subscribers cost nothing in runs without messages.
                if !matches!(observer, Observer::Replica) || self.rng.random_bool(COMBINED) {
                    self.tell(&format!("client {id}: {observer:?}"));
                    workers.push(self.swarm_worker(id).observe(observer).boxed_local());
                }
            }
        }
        if self.profile.remote_values {
            behaviours.iter_mut().for_each(Behaviour::add_computed);
            let counted = Counted::default();
            for (id, in_all) in [(400, true), (401, false)] {
                workers.push(
                    self.swarm_worker(id)
                        .count_in_long_strings(in_all, counted.clone())
                        .boxed_local(),
                );
            }
        }
        for (id, behaviour) in (1..).zip(behaviours) {
            self.tell(&format!("client {id}: {behaviour:?}"));
            let mut worker = self.swarm_worker(id);
            (worker.leader, worker.behaviour) = (behaviour.finds_leader.then_some(leader), behaviour);
            workers.push(worker.run().boxed_local());
        }
        if is_aged {
            for id in 200..200 + VISITORS {
                workers.push(self.swarm_worker(id).keep_visiting().boxed_local());
            }
            for (id, share) in (300..).zip(filling::shares(FILLERS, self.profile.feed, &mut self.rng)) {
                workers.push(self.swarm_worker(id).keep_filling(share).boxed_local());
            }
        }
        self.sim.client("swarm", async move {
            try_join_all(workers.into_iter().map(tokio::task::spawn_local)).await?;
            Ok(())
        });
    }

    fn swarm_worker(&mut self, id: u64) -> Worker {
        let nodes = (0..self.hosts.len()).map(client_address).collect();
        Worker::new(
            id,
            self.rng.random(),
            nodes,
            self.history.clone(),
            self.stop.clone(),
        )
    }

    /// With uneven delays, a client's next request can arrive before a message that was sent together with its last reply.
    fn draw_delays(&mut self) {
        let (link_max, disk_max) = (
            mostly(&mut self.rng, &[9, 15, 30], &[3]),
            one_of(&mut self.rng, &[1, 1, 20]),
        );
        for node in 0..self.hosts.len() {
            let ms = self.rng.random_range(1..=disk_max);
            self.slow_disk(node, ms);
            for other in 0..node {
                let ms = one_of(&mut self.rng, &[1, link_max / 3, link_max, link_max]);
                self.set_delay(node, other, ms);
            }
        }
    }

    /// Lets links stall for up to `longest_ms` all the time, as after lost packets. That is too short for any timeout.
    fn run_with_jitter(&mut self, span: Duration, longest_ms: u64) {
        if longest_ms == 0 {
            return self.run_for(span);
        }
        let end = self.sim.elapsed() + span;
        while self.sim.elapsed() < end {
            let ((node, other), ms) = (self.some_link(), self.rng.random_range(1..=longest_ms));
            self.hosts[node].paused_peers.hold(self.hosts[other].ip);
            self.run_for(Duration::from_millis(ms));
            self.hosts[node].paused_peers.release(self.hosts[other].ip);
        }
    }

    fn inject(&mut self, fault: Fault) {
        let (node, other) = self.some_link();
        let longest = one_of(&mut self.rng, &[100, 400, 2500]);
        let lasts = Duration::from_millis(self.rng.random_range(1..longest));
        match fault {
            Fault::Usual => self.strike(),
            Fault::HeldLink => {
                self.pause_reading(node, other);
                self.pause_reading(other, node);
                self.run_for(lasts);
                self.resume_reading(node, other);
                self.resume_reading(other, node);
            }
            Fault::DeafNode => {
                self.pause_reading(node, other);
                self.run_for(lasts);
                self.resume_reading(node, other);
            }
            Fault::PausedNode => self.with_paused(node, |world| world.run_for(lasts)),
            Fault::Restart => self.reboot(node),
            Fault::Resharding => {
                let shards = self.rng.random_range(1..=5).to_string();
                self.order(&["QUORATE", "SHARDS", "SET", &shards], &self.running());
            }
        }
    }
}
