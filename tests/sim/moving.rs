//! The scenario in which members change at random, while the workload and the usual faults go on: nodes join, are removed by command, are
//! lost for good, and come back with their old data after they were removed.

use std::time::Duration;

use quorate::base::NodeId;
use quorate::machine::map::ClusterMap;
use rand::RngExt;

use crate::members::REPLICAS;
use crate::world::World;

/// How often to look whether a node can be lost, and the pause between two looks.
const LOOKS: u32 = 50;
const LOOK: Duration = Duration::from_millis(100);

/// Whether every group has all its replicas on these nodes, and nothing moves.
fn is_whole(map: &ClusterMap, members: &[(usize, NodeId)]) -> bool {
    let is_member = |voter: &NodeId| members.iter().any(|(_, node)| node == voter);
    let mut groups = map.groups.values();
    map.moves.is_empty() && groups.all(|voters| voters.len() == REPLICAS && voters.iter().all(is_member))
}

impl World<'_> {
    /// The scenario, up to the point where all faults are repaired.
    pub fn have_members_change(&mut self) {
        let end = self.sim.elapsed() + Duration::from_millis(self.profile.fault_ms);
        while self.sim.elapsed() < end {
            let pause = self.rng.random_range(0..self.profile.pace_ms * 2);
            self.run_for(Duration::from_millis(pause));
            if self.rng.random_bool(0.5) {
                self.strike();
            } else {
                self.change_members();
            }
            if self.profile.first_release < 0 {
                self.change_releases();
            }
        }
    }

    fn change_members(&mut self) {
        self.receive_removed();
        let map = self.map();
        let (running, members) = (self.running(), self.members(&map));
        let free = (0..self.hosts.len()).find(|host| !running.contains(host));
        let (host, node) = match members.len() {
            0 => return,
            count => members[self.rng.random_range(0..count)],
        };
        let has_spare = members.len() > REPLICAS;
        match (self.rng.random_range(0..5), free) {
            (0..2, Some(free)) => self.begin(free),
            (3.., _) if has_spare => self.lose(host),
            (2.., _) if has_spare => {
                self.history.count("nodes removed");
                self.order(&["QUORATE", "REMOVE", &node.to_string()], &running);
            }
            _ => {}
        }
    }

    /// Loses a node for good as soon as all groups are whole. While a group lacks a replica, the loss of another one could be too much.
    fn lose(&mut self, host: usize) {
        for _ in 0..LOOKS {
            let map = self.map();
            let mut members = self.members(&map);
            members.retain(|(member, _)| self.kept(*member).is_some_and(|kept| !kept.refilling));
            let is_there = members.iter().any(|(member, _)| *member == host);
            if is_there && members.len() > REPLICAS && is_whole(&map, &members) {
                self.history.count("nodes lost for good");
                self.crash(host);
                self.clear(host);
                return;
            }
            self.run_for(LOOK);
        }
    }

    /// Starts nodes that were removed once more with their old data, or replaces their machines.
    fn receive_removed(&mut self) {
        for host in self.running() {
            if !self.hosts[host].removed.get() {
                continue;
            }
            if self.rng.random_bool(0.5) {
                self.hosts[host].removed.set(false);
                self.start_node(host);
                self.history.count("removed nodes that came back");
            } else {
                self.clear(host);
            }
        }
    }
}
