//! What an operator does in runs in which the cluster's members change: starts nodes that join, sends commands, and looks at the cluster
//! map, of which each node keeps the newest on its disk.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quorate::base::NodeId;
use quorate::cluster::last_map;
use quorate::machine::map::ClusterMap;
use quorate::storage::{Identity, Store};
use redis_protocol::resp2::types::BytesFrame as Frame;
use serde_json::Value;

use crate::client::{Client, Sent, command, text};
use crate::history::Shared as History;
use crate::process::Runs;
use crate::world::{World, client_address};

/// How many replicas a group has.
pub const REPLICAS: usize = 3;
/// How often the newest map is looked at.
const LOOK: Duration = Duration::from_millis(20);
/// Pause before a command is sent again.
const AGAIN: Duration = Duration::from_millis(50);
/// How long plans may go on after all faults are repaired.
const PLANNED: Duration = Duration::from_secs(60);
const LOOK_AT_PLANS: Duration = Duration::from_millis(500);

/// What a node has kept about its cluster.
pub struct StoredMembership {
    pub node: NodeId,
    pub map: ClusterMap,
    pub refilling: bool,
}

/// Sends a command to one node after another, until one has executed it or refuses it for good.
async fn give(words: Vec<String>, nodes: Vec<SocketAddr>, history: History) {
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let (mut client, mut turn) = (Client::new(nodes[0]), 0);
    loop {
        if let Sent::Replied(replies) = client.send(&[command(&words)]).await
            && !matches!(&replies[0], Frame::Error(why) if !why.starts_with("ERR "))
        {
            history.tell(|| format!("operator {words:?} {:?}", replies[0]));
            return;
        }
        turn += 1;
        client.switch_to(nodes[turn % nodes.len()]);
        tokio::time::sleep(AGAIN).await;
    }
}

/// Why the plans of a map are not over. `None` if they are.
fn unfinished(map: &ClusterMap) -> Option<String> {
    if let Some((group, step)) = map.moves.first_key_value() {
        return Some(format!("{group} changes its replicas: {step:?}"));
    }
    if let Some((group, voters)) = map.groups.iter().find(|(_, voters)| voters.len() != REPLICAS) {
        return Some(format!("{group} has replicas on {voters:?}"));
    }
    let leaves = map.nodes.iter().find(|(_, member)| member.leaves);
    leaves.map(|(node, _)| format!("node {node} leaves"))
}

impl World<'_> {
    /// What the node on a host has kept about its cluster. `None` if it belongs to none yet.
    pub fn kept(&self, host: usize) -> Option<StoredMembership> {
        let disk = self.hosts[host].disk.copy_of("store");
        let store = Store::open(Arc::new(disk)).ok()?;
        let Identity {
            node_id: node,
            refilling,
            ..
        } = Identity::find(&store).ok()??;
        let map = last_map(&store).ok()??;
        Some(StoredMembership { node, map, refilling })
    }

    /// The newest map that a node has kept, which is at most some 100 ms old.
    pub fn map(&self) -> ClusterMap {
        let kept = (0..self.hosts.len()).filter_map(|host| self.kept(host));
        let newest = kept.map(|kept| kept.map).max_by_key(|map| map.epoch);
        newest.unwrap_or_default()
    }

    /// Runs until the newest map is as wanted. Returns whether it is, within `limit`.
    pub fn wait_for_map(&mut self, limit: Duration, is_wanted: impl Fn(&ClusterMap) -> bool) -> bool {
        let end = self.sim.elapsed() + limit;
        while !is_wanted(&self.map()) {
            if self.sim.elapsed() >= end {
                return false;
            }
            self.run_for(LOOK);
        }
        true
    }

    /// Has a client send a command to these hosts' nodes, one after another, until one executes it. Doesn't wait for that.
    pub fn order(&mut self, words: &[&str], hosts: &[usize]) {
        let nodes = hosts.iter().map(|&host| client_address(host)).collect();
        let history = Rc::clone(&self.history);
        let name = format!("order-{}-{}", self.sim.elapsed().as_millis(), words.join("-"));
        let words = words.iter().map(|&word| word.to_owned()).collect();
        self.sim.client(name, async move {
            give(words, nodes, history).await;
            Ok(())
        });
    }

    /// What `QUORATE STATUS` says at these hosts. `Null` for a node that doesn't answer.
    pub fn statuses(&mut self, hosts: &[usize]) -> Vec<Value> {
        let nodes: Vec<SocketAddr> = hosts.iter().map(|&host| client_address(host)).collect();
        self.ask(async move {
            let mut found = Vec::new();
            for node in nodes {
                let status = Client::new(node).done(&["QUORATE", "STATUS"]).await;
                let status = status.as_ref().and_then(text);
                let status = status.map(|json| serde_json::from_str(&json).expect("a status is JSON"));
                found.push(status.unwrap_or(Value::Null));
            }
            found
        })
    }

    /// Starts a node that joins the cluster, on a host that runs nothing.
    pub fn begin(&mut self, host: usize) {
        self.history.retired.borrow_mut().extend(self.map().removed);
        self.hosts[host].runs.set(Runs::Newcomer);
        self.start_node(host);
        self.history.count("nodes joined");
    }

    /// Puts an empty machine without a program in the place of a host.
    pub fn clear(&mut self, host: usize) {
        let replaced = &mut self.hosts[host];
        replaced.runs.set(Runs::Nothing);
        replaced.removed.set(false);
        replaced.up = true;
        self.sim.bounce(replaced.ip);
        replaced.disk.replace();
        self.tell(&format!("host {} is an empty machine", host + 1));
    }

    /// The hosts that run a node, or a node that is about to join.
    pub fn running(&self) -> Vec<usize> {
        let runs = |host: &usize| self.hosts[*host].runs.get() != Runs::Nothing;
        (0..self.hosts.len()).filter(runs).collect()
    }

    /// The hosts whose nodes belong to the cluster and stay in it, with the nodes' ids.
    pub fn members(&self, map: &ClusterMap) -> Vec<(usize, NodeId)> {
        let stays = |node: &NodeId| map.nodes.get(node).is_some_and(|member| !member.leaves);
        let hosts = self.running().into_iter();
        let nodes = hosts.filter_map(|host| Some((host, self.kept(host)?.node)));
        nodes.filter(|(_, node)| stays(node)).collect()
    }

    /// Starts a new node. Without a host for it, lets a node stay that was to leave.
    fn add_member(&mut self, map: &ClusterMap, running: &[usize]) {
        if let Some(free) = (0..self.hosts.len()).find(|host| !running.contains(host)) {
            return self.begin(free);
        }
        let leaves = |node: &NodeId| map.nodes.get(node).is_some_and(|member| member.leaves);
        let mut nodes = running.iter().filter_map(|&host| Some(self.kept(host)?.node));
        if let Some(node) = nodes.find(leaves) {
            self.order(&["QUORATE", "KEEP", &node.to_string()], running);
        }
    }

    /// Has the nodes removed that were lost, and replaces hosts whose nodes were removed. Starts a new node if there are too few.
    fn tidy_members(&mut self, map: &ClusterMap) {
        for host in self.running() {
            if self.hosts[host].removed.get() {
                self.clear(host);
            }
        }
        let running = self.running();
        let here: BTreeSet<NodeId> = running
            .iter()
            .filter_map(|&host| Some(self.kept(host)?.node))
            .collect();
        if running.len() > here.len() {
            // A node is joining. Its id may be in the map already, and not yet on its disk.
            return;
        }
        if self.members(map).len() < REPLICAS {
            return self.add_member(map, &running);
        }
        let lost = map
            .nodes
            .iter()
            .find(|(node, member)| !here.contains(node) && !member.leaves);
        if let Some((node, _)) = lost {
            self.order(&["QUORATE", "REMOVE", &node.to_string()], &running);
        }
    }

    /// Runs until all plans are over, and each node has the replicas that the map gives it. To be called when all faults are repaired.
    pub fn end_all_plans(&mut self) {
        let limit = self.sim.elapsed() + PLANNED;
        loop {
            let map = self.map();
            self.tidy_members(&map);
            let Some(left) = unfinished(&map).or_else(|| self.misplaced(&map)) else {
                break;
            };
            assert!(
                self.sim.elapsed() < limit,
                "a plan is not over {PLANNED:?} after all faults were mended: {left}"
            );
            self.run_for(LOOK_AT_PLANS);
        }
        self.tell("all plans are over");
    }

    /// How the nodes that run, and their replicas, differ from the map. `None` if they don't.
    fn misplaced(&mut self, map: &ClusterMap) -> Option<String> {
        let mut nodes = BTreeSet::new();
        let running = self.running();
        for (host, status) in running.iter().zip(self.statuses(&running)) {
            let Some(node) = status["node"].as_u64() else {
                return Some(format!("the node on host {} doesn't answer", host + 1));
            };
            let groups = status["groups"].as_array().into_iter().flatten();
            let names = groups.filter_map(|group| group["group"].as_str());
            let has: BTreeSet<String> = names.map(str::to_owned).collect();
            let given: BTreeSet<String> = map.groups_of(node).iter().map(ToString::to_string).collect();
            if has != given {
                return Some(format!("node {node} has {has:?}, and the map gives it {given:?}"));
            }
            nodes.insert(node);
        }
        let known: BTreeSet<NodeId> = map.nodes.keys().copied().collect();
        (nodes != known).then(|| format!("the nodes {nodes:?} run, and the map has {known:?}"))
    }
}
