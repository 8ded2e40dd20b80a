//! Three scenarios in which an old leader of the first shard finds one node that could confirm to it that it still leads, while the others
//! have elected a new leader, and count on:
//!
//! - the node was replaced, doesn't hear of that, and still holds the old leader's vote;
//! - the node has just got a replica, and is a learner yet;
//! - the node's replica moved away after it had voted for the new leader, and has come back with an empty log. In some runs the node
//!   has lost its disk in between, and so that vote.
//!
//! None of them may count, or the old leader would answer reads with old values.

use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use quorate::base::{GroupId, NodeId};
use quorate::machine::map::ClusterMap;
use serde_json::Value;

use crate::client::{Client, number, text};
use crate::history::Shared as History;
use crate::profile::Scenario;
use crate::verify::until;
use crate::world::{World, client_address};

const SHARD: GroupId = GroupId::Shard(0);
/// The group that stores the cluster map.
const HOME: GroupId = GroupId::Coordinator(0);
/// The index of the host whose node joins. It gets the next id.
const NEWCOMER: usize = 3;
const KEY: &str = "strayed";
/// So seldom that leadership doesn't follow the writes.
const COUNT_EVERY: Duration = Duration::from_millis(10);
const READ_EVERY: Duration = Duration::from_millis(5);
const LOOK_EVERY: Duration = Duration::from_millis(2);
/// How long a step of a plan may take.
const STEP: Duration = Duration::from_secs(20);
/// Longer than an election, and than a leader without a quorum keeps silent.
const WATCHED: Duration = Duration::from_secs(10);

#[derive(Clone, Default)]
struct Shared {
    acknowledged: Rc<Cell<i64>>,
    held: Rc<Cell<bool>>,
    stop: Rc<Cell<bool>>,
}

/// Increments a counter, and switches to the next node after each failure.
async fn count(nodes: Vec<SocketAddr>, shared: Shared) {
    let (mut client, mut turn) = (Client::new(nodes[0]), 0);
    while !shared.stop.get() {
        tokio::time::sleep(COUNT_EVERY).await;
        if shared.held.get() {
            continue;
        }
        if let Some(counted) = client.done(&["INCR", KEY]).await {
            let counted = number(&counted).unwrap_or(0);
            shared.acknowledged.set(shared.acknowledged.get().max(counted));
        } else {
            turn += 1;
            client.switch_to(nodes[turn % nodes.len()]);
        }
    }
}

/// Reads the counter. No read may return less than was acknowledged before it.
async fn read(node: SocketAddr, shared: Shared, history: History, what: &'static str) {
    let mut client = Client::new(node);
    while !shared.stop.get() {
        history.count(what);
        client.get_at_least(KEY, shared.acknowledged.get()).await;
        tokio::time::sleep(READ_EVERY).await;
    }
}

/// The entry of a group in the answer to `QUORATE STATUS`.
pub fn replica(status: &Value, group: GroupId) -> Option<&Value> {
    let name = group.to_string();
    let mut groups = status["groups"].as_array()?.iter();
    groups.find(|replica| replica["group"].as_str() == Some(name.as_str()))
}

/// The index of the last entry in a node's log of a group.
fn last_log(status: &Value, group: GroupId) -> Option<u64> {
    replica(status, group)?["last_log"].as_u64()
}

/// Waits until a node's log of a group has an entry with this index.
async fn wait_for_entry(node: SocketAddr, group: GroupId, index: u64) {
    let mut client = Client::new(node);
    until(LOOK_EVERY, async || {
        let status = client.done(&["QUORATE", "STATUS"]).await?;
        let status: Value = serde_json::from_str(&text(&status)?).expect("a status is JSON");
        (last_log(&status, group)? >= index).then_some(())
    })
    .await;
}

/// The id of the node on a host, as long as no node was removed.
fn node_on(host: usize) -> NodeId {
    host as NodeId + 1
}

/// The index of the host that runs a node.
fn host_of(node: NodeId) -> usize {
    usize::try_from(node - 1).expect("few nodes")
}

impl World<'_> {
    fn count_at(&mut self, hosts: [usize; 2]) -> Shared {
        let (shared, nodes) = (Shared::default(), hosts.map(client_address).to_vec());
        let counting = shared.clone();
        self.sim.client("counter", async move {
            count(nodes, counting).await;
            Ok(())
        });
        shared
    }

    /// Reads at a host's node for a while.
    fn read_at(&mut self, host: usize, shared: &Shared, what: &'static str) {
        let (reading, history) = (shared.clone(), Rc::clone(&self.history));
        self.sim.client("reader", async move {
            read(client_address(host), reading, history, what).await;
            Ok(())
        });
        self.run_for(WATCHED);
        shared.stop.set(true);
    }

    /// The index of the last entry in the log that a host has of a group.
    pub fn last_log(&mut self, host: usize, group: GroupId) -> u64 {
        let status = self.statuses(&[host]).pop();
        let last = status.and_then(|status| last_log(&status, group));
        last.expect("the node has a replica")
    }

    /// Runs until a host has received the entry of a group with this index, which is a step of a plan.
    pub fn run_until_entry(&mut self, host: usize, group: GroupId, index: u64) {
        let there = Rc::new(Cell::new(false));
        let coming = Rc::clone(&there);
        let name = format!("onlooker-{}", self.sim.elapsed().as_millis());
        self.sim.client(name, async move {
            wait_for_entry(client_address(host), group, index).await;
            coming.set(true);
            Ok(())
        });
        let end = self.sim.elapsed() + STEP;
        while !there.get() {
            assert!(
                self.sim.elapsed() < end,
                "{group} has no entry {index} within {STEP:?}"
            );
            self.step();
        }
    }

    pub fn cut_off(&mut self, host: usize, others: &[usize]) {
        for &other in others {
            self.cut_both(host, other);
        }
    }

    /// Lets the newcomer join. Returns whether it has.
    fn let_join(&mut self) -> bool {
        self.begin(NEWCOMER);
        self.wait_for_map(STEP, |map| map.nodes.contains_key(&node_on(NEWCOMER)))
    }

    /// Has all replicas of a node moved to others, but lets the node stay. `by`: the host that passes the commands on.
    fn move_all_from(&mut self, host: usize, by: usize) -> bool {
        let node = node_on(host);
        let id = node.to_string();
        let leaves = move |map: &ClusterMap| map.nodes.get(&node).is_some_and(|member| member.leaves);
        let all_move = move |map: &ClusterMap| {
            let mut held = map.groups.iter().filter(|(_, voters)| voters.contains(&node));
            held.all(|(group, _)| map.moves.contains_key(group))
        };
        self.order(&["QUORATE", "REMOVE", &id], &[by]);
        if !self.wait_for_map(STEP, |map| leaves(map) && all_move(map)) {
            return false;
        }
        // The moves that have begun go on.
        self.order(&["QUORATE", "KEEP", &id], &[by]);
        // The planner may begin to give it others at once.
        let has_none = |map: &ClusterMap| map.groups.values().all(|voters| !voters.contains(&node));
        self.wait_for_map(STEP, |map| {
            map.nodes.contains_key(&node) && !leaves(map) && has_none(map)
        })
    }

    /// Waits until the leaders of the shard and of the map's group are on hosts that fit, by what the node on host `asked` knows. Returns
    /// these two hosts.
    fn wait_for_leaders(
        &mut self,
        asked: usize,
        fit: impl Fn(usize, usize) -> bool,
    ) -> Option<(usize, usize)> {
        let end = self.sim.elapsed() + STEP;
        while self.sim.elapsed() < end {
            let status = self.statuses(&[asked]).pop()?;
            let leader = |group| replica(&status, group)?["leader"].as_u64().map(host_of);
            let leaders = leader(SHARD).zip(leader(HOME));
            if let Some((shard, home)) = leaders.filter(|&(shard, home)| fit(shard, home)) {
                return Some((shard, home));
            }
            self.run_for(Duration::from_millis(100));
        }
        None
    }

    /// Waits until both groups have their preferred leaders. Returns the hosts of these two, and the third founder's.
    fn settle(&mut self) -> [usize; 3] {
        let (shard, home) = (self.preferred(SHARD), self.preferred(HOME));
        let led = self.wait_for_leaders(shard, |leader, other| (leader, other) == (shard, home));
        assert!(
            led.is_some(),
            "the preferred nodes don't lead after {STEP:?} without faults"
        );
        [shard, home, 3 - shard - home]
    }

    /// The scenario with a node that was replaced, up to the point where all faults are repaired.
    pub fn have_a_member_stray(&mut self) {
        let [leader, home, strayed] = self.settle();
        let shared = self.count_at([home, NEWCOMER]);
        // From now on it reaches only the old leader, which can't tell it of newer maps.
        self.cut_off(strayed, &[home, NEWCOMER]);
        self.run_for(Duration::from_secs(2));
        if self.let_join() && self.move_all_from(strayed, home) {
            self.cut_off(leader, &[home, NEWCOMER]);
            self.read_at(leader, &shared, "reads beside a node that was replaced");
        }
        shared.stop.set(true);
    }

    /// The scenario with a learner, up to the point where all faults are repaired.
    pub fn have_a_learner_asked(&mut self) {
        let [leader, ..] = self.settle();
        // The newcomer takes over a replica, so one node has none of the shard.
        let newcomer = node_on(NEWCOMER);
        let is_balanced = |map: &ClusterMap| map.moves.is_empty() && !map.groups_of(newcomer).is_empty();
        if !self.let_join() || !self.wait_for_map(STEP, is_balanced) {
            return;
        }
        let voters = self.map().groups[&SHARD].clone();
        let Some(learner) = (0..=NEWCOMER).find(|&host| !voters.contains(&node_on(host))) else {
            return;
        };
        let mut others = (0..=NEWCOMER).filter(|&host| host != leader && host != learner);
        let (Some(one), Some(other)) = (others.next(), others.next()) else {
            return;
        };
        let shared = self.count_at([one, other]);
        self.run_for(Duration::from_secs(2));
        // Without writes, so that the old leader's log has no entry that isn't committed.
        shared.held.set(true);
        self.run_for(Duration::from_secs(2));
        let last = self.last_log(leader, SHARD);
        self.order(&["QUORATE", "REMOVE", &node_on(leader).to_string()], &[one]);
        self.run_until_entry(learner, SHARD, last + 1);
        // The learner has the log now, and the leader takes the next step within 100 ms.
        self.cut_off(leader, &[one, other]);
        self.cut_off(learner, &[one, other]);
        shared.held.set(false);
        self.read_at(learner, &shared, "reads at a learner");
    }

    /// The scenario with a replica that comes back, up to the point where all faults are repaired.
    pub fn have_a_replica_return(&mut self) {
        let [old, returned, third] = self.settle();
        let shared = self.count_at([third, NEWCOMER]);
        self.run_for(Duration::from_secs(1));
        self.cut_off(old, &[returned, third, NEWCOMER]);
        // The others elect a new leader, with the vote of the replica that will move away.
        self.run_for(Duration::from_secs(3));
        let node = node_on(returned);
        let apart = |shard: usize, home: usize| {
            let may_lead = |host: usize| host != old && host != returned;
            shard != home && may_lead(shard) && may_lead(home)
        };
        if self.let_join()
            && self.move_all_from(returned, third)
            && self.wait_until_told(returned, |map| map.groups_of(node).is_empty())
            && let Some((leader, home)) = self.wait_for_leaders(third, apart)
        {
            if self.profile.scenario == Scenario::ReturnedEmptied {
                self.empty_disk(returned);
                self.wait_until_refilled(&[returned]);
            }
            // So that the replica comes back, and hears nothing from the leader.
            self.cut_both(returned, leader);
            self.order(&["QUORATE", "REMOVE", &node_on(leader).to_string()], &[home]);
            if self.wait_until_told(returned, |map| map.replicas(SHARD).contains(&node)) {
                self.mend_both(old, returned);
                self.read_at(old, &shared, "reads beside a replica that has come back");
            }
        }
        shared.stop.set(true);
    }

    /// Waits until the map that a host's node has kept is as wanted, and the node has had time to follow it. Returns whether that is so.
    fn wait_until_told(&mut self, host: usize, is_wanted: impl Fn(&ClusterMap) -> bool) -> bool {
        let end = self.sim.elapsed() + STEP;
        while !self.kept(host).is_some_and(|kept| is_wanted(&kept.map)) {
            if self.sim.elapsed() >= end {
                return false;
            }
            self.run_for(Duration::from_millis(20));
        }
        self.run_for(Duration::from_millis(500));
        true
    }
}
