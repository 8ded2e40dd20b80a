//! Scenarios that bound what a fault costs in simulated time: the longest write, and the number of elections.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use quorate::base::GroupId;
use quorate::config::Reads;
use rand::rngs::SmallRng;
use tokio::time::{Instant, sleep};

use crate::client::Client;
use crate::net::Flow;
use crate::profile::{Profile, Scenario};
use crate::world::{World, client_address};

const KEY: &str = "available";
const EVERY: Duration = Duration::from_millis(20);
/// Time for leaders to reach their preferred nodes.
const SETTLE: Duration = Duration::from_secs(5);

/// The kinds of runs. The seed chooses one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Incident {
    /// The leader crashes and is back at once.
    Restart,
    /// The leader stands still for longer than `election_max_ms`, but not until its followers stand for election.
    Pause,
    /// The preferred leader gets so far from its peers that its heartbeats time out.
    DistantLeader,
    /// The same happens to a follower whose clients read.
    DistantReader,
    /// The leader of five reaches one follower, without which the others have no quorum.
    Minority,
    /// The leader's links break twice in a row and are back at once, as when a cluster forms.
    Reconnects,
}

const INCIDENTS: [Incident; 6] = [
    Incident::Restart,
    Incident::Pause,
    Incident::DistantLeader,
    Incident::DistantReader,
    Incident::Minority,
    Incident::Reconnects,
];

impl Profile {
    pub fn draw_incidents(seed: u64, rng: &mut SmallRng) -> Profile {
        let incident = INCIDENTS[seed as usize % INCIDENTS.len()];
        Profile {
            shards: 1,
            coordinators: 1,
            clients: 0,
            latency_ms: 1,
            flush_ms: 1,
            snapshot_log_bytes: 64 << 10,
            reads: Reads::Local,
            founders: if incident == Incident::Minority { 5 } else { 3 },
            scenario: Scenario::Available(incident),
            ..Profile::draw(rng)
        }
    }
}

impl World<'_> {
    pub fn have_an_incident(&mut self, incident: Incident) {
        let leader = self.preferred(GroupId::Shard(0));
        let [one, two, three, four] = [1, 2, 3, 4].map(|next| (leader + next) % self.hosts.len());
        self.run_for(SETTLE);
        match incident {
            Incident::Restart => {
                let ms = self.longest_write_ms(one, two, |world| world.reboot(leader));
                assert!(ms < 700, "a write took {ms} ms");
            }
            Incident::Pause => {
                let before = self.terms(one);
                self.longest_write_ms(one, two, |world| {
                    world.with_paused(leader, |world| world.run_for(Duration::from_millis(900)));
                });
                assert_eq!(self.terms(one)[1], before[1], "the shard had an election");
            }
            Incident::DistantLeader => {
                self.set_distance(leader, 60);
                let before = self.terms(one);
                self.run_for(2 * SETTLE);
                assert_eq!(self.terms(one), before, "leaders keep changing");
                self.set_distance(leader, 1);
            }
            Incident::DistantReader => {
                let reading = self.repeat(two, &["GET", KEY]);
                self.set_distance(two, 60);
                let ms = self.longest_write_ms(leader, one, |_| {});
                assert!(ms < 100, "a write took {ms} ms");
                drop(reading);
                self.set_distance(two, 1);
            }
            Incident::Minority => {
                let ms = self.longest_write_ms(two, three, |world| {
                    world.crash(four);
                    world.cut_off(leader, &[two, three]);
                });
                assert!(ms < 3500, "a write took {ms} ms");
            }
            Incident::Reconnects => {
                // A node notices a reset with its next read.
                let (before, _writing) = (self.terms(one), self.repeat(leader, &["INCR", KEY]));
                for gap in (130..220).step_by(10) {
                    for ms in [gap, 800] {
                        self.reset_connections(leader);
                        self.run_for(Duration::from_millis(ms));
                    }
                    assert_eq!(
                        self.terms(one),
                        before,
                        "resets {gap} ms apart caused an election"
                    );
                }
            }
        }
    }

    fn reset_connections(&self, node: usize) {
        let faults = &self.hosts[node].paused_peers;
        for connection in faults.connections() {
            faults.set_flow(connection, Flow::Reset);
        }
    }

    /// The terms of the coordinator and the shard.
    fn terms(&mut self, node: usize) -> [u64; 2] {
        let status = self.statuses(&[node]).pop().expect("the node answers");
        let groups = status["groups"].as_array().expect("a list");
        ["coordinator-0", "shard-0"].map(|name| {
            let group = groups.iter().find(|group| group["group"] == name);
            group
                .and_then(|group| group["term"].as_u64())
                .expect("the node has a replica")
        })
    }

    /// Sets the one-way delay between a node and its peers, and lets the cluster adapt.
    pub fn set_distance(&mut self, node: usize, ms: u64) {
        for peer in (0..self.hosts.len()).filter(|&peer| peer != node) {
            self.set_delay(node, peer, ms);
        }
        self.run_for(SETTLE);
    }

    /// Repeats a request at a node until the result is dropped. That has the longest time which one has taken.
    fn repeat(&mut self, node: usize, request: &'static [&str]) -> Rc<Cell<Duration>> {
        let longest = Rc::new(Cell::new(Duration::ZERO));
        let wanted = Rc::downgrade(&longest);
        self.sim.client(format!("repeating-{node}"), async move {
            let mut client = Client::new(client_address(node));
            while let Some(longest) = wanted.upgrade() {
                // A request that fails counts as endless.
                let begun = Instant::now();
                let took = client
                    .done(request)
                    .await
                    .map_or(Duration::MAX, |_| begun.elapsed());
                longest.set(longest.get().max(took));
                sleep(EVERY).await;
            }
            Ok(())
        });
        longest
    }

    /// Writes at one node and reads at another, from before the fault until a request has had time to fail.
    fn longest_write_ms(&mut self, writer: usize, reader: usize, fault: impl FnOnce(&mut Self)) -> u128 {
        let (longest, _reading) = (
            self.repeat(writer, &["INCR", KEY]),
            self.repeat(reader, &["GET", KEY]),
        );
        self.run_for(Duration::from_millis(500));
        fault(self);
        self.run_for(SETTLE);
        longest.get().as_millis()
    }
}
