//! Stalls and resets single connections of a link, so that its calls overtake each other, and groups change their connection.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

use crate::net::Flow;
use crate::profile::{Profile, Scenario};
use crate::world::World;

impl Profile {
    pub fn draw_connections(_: u64, rng: &mut SmallRng) -> Profile {
        Profile {
            scenario: Scenario::Connections,
            shards: 4,
            clients: 4,
            ..Profile::draw(rng)
        }
    }
}

impl World<'_> {
    /// The usual workload, with faults that outlast a round, a lease or the silence that a connection tolerates.
    pub fn have_connections_fail(&mut self) {
        for longest in [50, 500, 50, 2500, 50, 500].repeat(2) {
            self.run_for(Duration::from_millis(200));
            let node = self.rng.random_range(0..self.hosts.len());
            let faults = self.hosts[node].paused_peers.clone();
            let open = faults.connections();
            let Some(&connection) = open.choose(&mut self.rng) else {
                continue;
            };
            if open.len() > self.hosts.len() {
                self.history.count("one of several connections failed");
            }
            let flow = if self.rng.random_bool(0.3) {
                Flow::Reset
            } else {
                Flow::Stalled
            };
            self.tell(&format!("connection {connection} of node {}: {flow:?}", node + 1));
            faults.set_flow(connection, flow);
            let ms = self.rng.random_range(longest / 4..longest);
            self.run_for(Duration::from_millis(ms));
            faults.set_flow(connection, Flow::Free);
        }
        self.run_for(Duration::from_secs(1));
    }
}
