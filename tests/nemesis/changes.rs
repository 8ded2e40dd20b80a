//! Nodes that join the cluster, are removed from it, or are lost for good. Unlike other faults, such a change isn't healed: it goes on
//! while other faults come and go, and has to end by itself.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use rand::RngExt;
use rand::seq::IndexedRandom;

use super::faults::Cluster;
use super::network::address;
use super::world::World;
use test_support::nodes::READY;
use test_support::wait::{eventually, now, within};

/// After how long a lost node is replaced. Most other faults are shorter.
pub const REPLACE_AFTER_MS: u64 = 8000;
/// How long after the last fault a change may go on.
const OVER: Duration = Duration::from_secs(60);

/// A change of the cluster's nodes that isn't over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    Joins(u64),
    /// The node was removed by command. It ends by itself when its replicas have moved.
    Leaves(u64),
    /// The node and its data are gone. The others get its replicas, and then it is removed by command.
    Lost(u64),
}

impl Change {
    fn node(self) -> u64 {
        let (Change::Joins(node) | Change::Leaves(node) | Change::Lost(node)) = self;
        node
    }
}

impl Cluster {
    /// The nodes that clients use and faults hit. One that is joining or leaving isn't among them.
    pub fn members(&self) -> Vec<u64> {
        let mut members = self.nodes.members();
        members.retain(|&node| self.change.is_none_or(|change| change.node() != node));
        members
    }

    /// The members except those that are `hit`, if each group has a majority without them.
    pub fn majority_without(&self, hit: &[u64]) -> Option<Vec<u64>> {
        let is_away = |change: Change| !self.nodes.is_running(change.node());
        let away = hit.len() + usize::from(self.change.is_some_and(is_away));
        let mut rest = self.members();
        rest.retain(|node| !hit.contains(node));
        // Groups have three replicas, each on another node.
        (away <= 1).then_some(rest)
    }

    /// Begins a change after which the cluster has three to five nodes, and describes it. The one before must be over.
    pub fn change_members(&mut self, world: &World) -> String {
        let members = self.members();
        let node = *members.choose(&mut self.rng).expect("there are some");
        let kinds = match members.len() {
            3 => 0..1,
            4 => 0..3,
            _ => 1..3,
        };
        let what = match self.rng.random_range(kinds) {
            0 => {
                let node = self.launch_newcomer();
                self.change = Some(Change::Joins(node));
                format!("node {node} joins")
            }
            1 => {
                eventually(&format!("node {node} can be removed"), READY, || {
                    self.remove(node).then_some(())
                });
                self.change = Some(Change::Leaves(node));
                format!("node {node} is removed")
            }
            _ => {
                self.nodes.lose(node);
                self.change = Some(Change::Lost(node));
                format!("node {node} is lost for good")
            }
        };
        self.tell_clients(world);
        format!("{what}, of {members:?}")
    }

    /// Gives the groups five replicas, or one if there are too few nodes, and then three again. Describes that.
    pub fn change_replicas(&mut self, world: &World) -> String {
        self.finish_change(world);
        let other = if self.members().len() >= 5 { "5" } else { "1" };
        for replicas in [other, "3"] {
            eventually(&format!("{replicas} replicas are accepted"), READY, || {
                (self.nodes.command(&["replicas", "set", replicas]).code == Some(0)).then_some(())
            });
            eventually(&format!("the groups have {replicas} replicas"), 2 * OVER, || {
                (self.nodes.command(&["replicas"]).code == Some(0)).then_some(())
            });
        }
        format!("3 replicas become {other}, and 3 again")
    }

    fn launch_newcomer(&mut self) -> u64 {
        let ip = self.network.as_ref().map_or(Ipv4Addr::LOCALHOST, |network| {
            network.add(self.nodes.next_id());
            address(self.nodes.next_id())
        });
        let node = self.nodes.prepare_newcomer(IpAddr::V4(ip));
        super::equip(&mut self.nodes, self.network.as_ref(), node);
        self.nodes.launch(node, None);
        node
    }

    /// Returns whether the cluster has accepted that.
    fn remove(&self, node: u64) -> bool {
        let ran = self.nodes.command(&["nodes", "remove", &node.to_string()]);
        ran.code == Some(0)
    }

    fn has_no_replicas(&self, node: u64) -> bool {
        self.nodes.replicas_on(node) == Some(0)
    }

    fn tell_clients(&self, world: &World) {
        let members = self.members().into_iter();
        world
            .addresses
            .set(members.map(|node| self.nodes.address(node)).collect());
    }

    /// Does what is next for the change under way, if anything is. To be called while no fault lasts.
    pub fn look_after_change(&mut self, world: &World) {
        let Some(change) = self.change else { return };
        let node = change.node();
        let is_over = match change {
            Change::Joins(_) => {
                // It gives up if it finds nobody, and is killed when all are.
                if !self.nodes.is_running(node) || self.nodes.try_end(node).is_some() {
                    self.nodes.launch(node, None);
                }
                self.nodes.is_ready(node)
            }
            Change::Leaves(_) => {
                if self.nodes.is_running(node)
                    && self.nodes.try_end(node).is_some()
                    && !self.nodes.said(node).contains("was removed from")
                {
                    world.found(format!("node {node} has ended before it was removed"));
                }
                !self.nodes.is_running(node) && self.has_no_replicas(node)
            }
            Change::Lost(_) => self.has_no_replicas(node) && self.remove(node),
        };
        if is_over {
            self.change = None;
            if let Change::Leaves(_) = change {
                self.nodes.forget(node);
            }
            self.tell_clients(world);
        }
    }

    /// Waits until the change is over and no replica moves any more. Returns how long that took, and notes a violation if it was too long.
    pub fn finish_change(&mut self, world: &World) -> Duration {
        let begun = now();
        let over = within(OVER, || {
            self.look_after_change(world);
            let rests = self.change.is_none() && self.nodes.is_at_rest();
            (rests || world.gate.is_stopped()).then_some(())
        });
        if over.is_none() {
            world.found(format!(
                "{OVER:?} after the last fault, the cluster's nodes still change ({:?}; expected: {:?}):\n{}",
                self.change,
                self.nodes.members(),
                self.nodes.overview()
            ));
        }
        begun.elapsed()
    }
}
