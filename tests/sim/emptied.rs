//! Scenarios in which a node loses its disk, and with it the votes that others rely on.
//!
//! - A revived leader: the node has helped to replace a leader that is cut off. Afterwards it reaches only that one.
//! - A waiting candidate: one of five voters has the node's vote and needs one more, and its request is still on the way when the node
//!   asks the others for their terms. If the node went on to follow the old leader, both would have a majority.
//!
//! `strays.rs` has a third one, with a replica that had moved away before the disk was lost.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use quorate::base::GroupId;
use serde_json::Value;

use crate::client::{Client, number, text};
use crate::history::Shared as History;
use crate::profile::config;
use crate::strays::replica;
use crate::verify::until;
use crate::world::{World, client_address};

const HOME: GroupId = GroupId::Coordinator(0);
const COUNT_EVERY: Duration = Duration::from_millis(20);
const LOOK_EVERY: Duration = Duration::from_millis(5);
/// How long anything may take that the scenario waits for.
const STEP: Duration = Duration::from_secs(20);
/// Longer than a node waits for the cluster map at its start, and than a leader without a quorum keeps silent.
const WATCHED: Duration = Duration::from_secs(12);
/// How long a request for a vote is under way: time enough to stop it.
const FAR: Duration = Duration::from_millis(100);
/// Time for a node to start and to ask the others. Shorter than a link may be silent, and than a candidate waits.
const HELD: Duration = Duration::from_secs(1);

/// A counter that clients increment.
#[derive(Clone)]
struct Counter {
    key: String,
    acknowledged: Rc<Cell<i64>>,
    /// The host whose node gets the commands. `None`: there are none now.
    at: Rc<Cell<Option<usize>>>,
    stop: Rc<Cell<bool>>,
}

/// Increments the counter, which must never go back.
async fn count(counter: Counter) {
    let mut client = Client::new(client_address(0));
    while !counter.stop.get() {
        tokio::time::sleep(COUNT_EVERY).await;
        let Some(node) = counter.at.get().map(client_address) else {
            continue;
        };
        if client.node != node {
            client.switch_to(node);
        }
        if let Some(reply) = client.done(&["INCR", &counter.key]).await {
            let counted = number(&reply).expect("a number");
            let before = counter.acknowledged.replace(counted);
            assert!(
                counted > before,
                "a lost write: INCR answers {counted} after {before}"
            );
        }
    }
}

/// The status of a node's replica.
async fn replica_at(client: &mut Client, group: GroupId) -> Option<Value> {
    let status = client.done(&["QUORATE", "STATUS"]).await?;
    let status: Value = serde_json::from_str(&text(&status)?).expect("a status is JSON");
    replica(&status, group).cloned()
}

/// Waits until a replica has a higher term than now.
async fn next_term(host: usize, group: GroupId, history: History) {
    let mut client = Client::new(client_address(host));
    let mut term = async || replica_at(&mut client, group).await?["term"].as_u64();
    let first = until(LOOK_EVERY, async || term().await).await;
    let next = until(LOOK_EVERY, async || term().await.filter(|&term| term > first)).await;
    history.tell(|| format!("node {} has term {next} in {group}", host + 1));
}

impl World<'_> {
    /// Replaces a node's disk with an empty one, and starts the node again.
    pub fn empty_disk(&mut self, host: usize) {
        self.crash(host);
        self.hosts[host].disk.replace();
        self.tell(&format!("node {} has lost its disk", host + 1));
        self.start_node(host);
    }

    /// Runs until no node is being refilled.
    pub fn wait_until_refilled(&mut self, hosts: &[usize]) {
        let end = self.sim.elapsed() + STEP;
        let is_full = |status: &Value| status["refilling"] == false;
        while !self.statuses(hosts).iter().all(is_full) {
            assert!(self.sim.elapsed() < end, "a node is not refilled within {STEP:?}");
            self.run_for(Duration::from_millis(100));
        }
    }

    /// Runs until the condition holds.
    fn run_until(&mut self, what: &str, holds: impl Fn() -> bool) {
        let end = self.sim.elapsed() + STEP;
        while !holds() {
            assert!(self.sim.elapsed() < end, "not within {STEP:?}: {what}");
            self.step();
        }
    }

    /// Runs until all nodes vote, and these groups have their preferred leaders.
    fn wait_for_preferred(&mut self, groups: &[GroupId]) {
        self.wait_until_refilled(&self.running());
        let end = self.sim.elapsed() + STEP;
        for &group in groups {
            let host = self.preferred(group);
            let leads = |status: &Value| replica(status, group).is_some_and(|it| it["role"] == "leader");
            while !self.statuses(&[host]).iter().all(leads) {
                assert!(self.sim.elapsed() < end, "{group} lacks its preferred leader");
                self.run_for(Duration::from_millis(100));
            }
        }
    }

    /// Starts a client for a counter on this shard.
    fn counter_on(&mut self, shard: u16) -> Counter {
        let ring = config(&self.profile).ring();
        let mut keys = (0..1000).map(|n| format!("emptied:{n}"));
        let key = keys.find(|key| ring.shard_of(key.as_bytes()) == shard);
        let counter = Counter {
            key: key.expect("each shard has slots"),
            acknowledged: Rc::default(),
            at: Rc::default(),
            stop: Rc::default(),
        };
        let counting = counter.clone();
        self.sim.client("counter", async move {
            count(counting).await;
            Ok(())
        });
        counter
    }

    /// Runs until a host's node has acknowledged some more increments.
    fn count_on(&mut self, counter: &Counter, host: usize) {
        counter.at.set(Some(host));
        let goal = counter.acknowledged.get() + 5;
        self.run_until("the counter rises", || counter.acknowledged.get() >= goal);
    }

    /// Repairs all links, and checks that the counter goes on from where it was, and that the emptied node is refilled.
    fn count_to_the_end(&mut self, counter: &Counter, emptied: usize) {
        self.mend();
        self.wait_until_refilled(&[emptied]);
        self.count_on(counter, emptied);
        counter.stop.set(true);
    }

    /// The "revived leader" scenario.
    pub fn have_a_leader_revived(&mut self) {
        let shard = GroupId::Shard(0);
        self.wait_for_preferred(&[shard]);
        let old = self.preferred(shard);
        let [emptied, other] = [(old + 1) % 3, (old + 2) % 3];
        let counter = self.counter_on(0);
        self.count_on(&counter, other);
        self.cut_off(old, &[emptied, other]);
        self.count_on(&counter, other);
        self.count_on(&counter, other);
        self.crash(other);
        self.empty_disk(emptied);
        self.mend_both(old, emptied);
        counter.at.set(Some(old));
        self.run_for(WATCHED);
        // It must not take the first start for one at which it has learned anything.
        self.reboot(emptied);
        self.run_for(WATCHED);
        self.history.count("emptied nodes beside an old leader");
        self.count_to_the_end(&counter, emptied);
    }

    /// The "waiting candidate" scenario.
    pub fn have_a_candidate_wait(&mut self) {
        // Nodes connect to those with higher ids. So the emptied node, as the lowest one, is linked as soon as it has started.
        let number = (0..self.profile.shards).max_by_key(|&shard| self.preferred(GroupId::Shard(shard)));
        let number = number.expect("there are shards");
        let shard = GroupId::Shard(number);
        self.wait_for_preferred(&[shard, HOME]);
        let (leader, loyal) = (self.preferred(shard), self.preferred(HOME));
        let rest: Vec<usize> = (0..5).filter(|host| ![leader, loyal].contains(host)).collect();
        let [emptied, late, candidate] = rest[..] else {
            panic!("the shard and the map's group have the same leader");
        };
        let counter = self.counter_on(number);
        self.count_on(&counter, leader);
        counter.at.set(None);
        self.run_for(Duration::from_secs(2));
        // Only the candidate reaches two others that don't hear the leader, once the node that will be emptied is one of them.
        self.cut_off(leader, &[late, candidate]);
        self.cut_both(loyal, candidate);
        self.cut_both(late, emptied);
        let ips = (self.hosts[candidate].ip, self.hosts[late].ip);
        self.sim.set_link_latency(ips.0, ips.1, FAR);
        // The election has to be over before the nodes step aside because of their cut links.
        self.run_for(Duration::from_millis(1600));
        self.cut_both(leader, emptied);
        // That ends the lease that it has granted, while the loyal node keeps to its own.
        self.reboot(emptied);
        counter.at.set(Some(leader));
        self.wait_for_next_term(candidate, shard);
        self.pause_reading(late, candidate);
        // Time for the other request and its answer.
        self.run_for(Duration::from_millis(20));
        self.cut_both(emptied, candidate);
        self.mend_both(emptied, leader);
        self.mend_both(emptied, late);
        self.empty_disk(emptied);
        self.run_for(HELD);
        self.cut_off(late, &[emptied, loyal]);
        self.resume_reading(late, candidate);
        self.run_for(HELD / 2);
        let status = self.statuses(&[candidate]).pop().unwrap_or_default();
        if replica(&status, shard).is_some_and(|replica| replica["role"] == "leader") {
            self.history.count("candidates elected by a forgotten vote");
        }
        self.run_for(WATCHED);
        self.sim.set_link_latency(ips.0, ips.1, Duration::from_millis(1));
        self.count_to_the_end(&counter, emptied);
    }

    fn wait_for_next_term(&mut self, host: usize, group: GroupId) {
        let (there, history) = (Rc::new(Cell::new(false)), Rc::clone(&self.history));
        let coming = Rc::clone(&there);
        self.sim.client("onlooker", async move {
            next_term(host, group, history).await;
            coming.set(true);
            Ok(())
        });
        self.run_until("an election begins", || there.get());
    }
}
