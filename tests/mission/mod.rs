//! What Quorate is for, from end to end: three processes start from the shipped config, commit transactions across shards, and lose nothing
//! when a coordinator, a leader or all nodes die. `tests/cluster` has the variations.

mod audit;
mod bad_configs;
mod dev;
mod hangup;
mod tutorial;

use std::time::Duration;

use quorate::client::{Client, Options};
use test_support::elections::allow_elections;
use test_support::nodes::{NODES, Nodes, READY};
use test_support::wait::eventually;
use tokio::runtime::Runtime;

/// A counter on each shard, which the Rust client increments in one transaction.
struct Counters {
    keys: Vec<String>,
    client: Client,
    runtime: Runtime,
}

impl Counters {
    fn of(nodes: &Nodes) -> Counters {
        let runtime = Runtime::new().expect("a runtime starts");
        let patient = Options {
            timeout: Duration::from_secs(50),
            ..Options::default()
        };
        let client = runtime.block_on(Client::connect_with(&nodes.addresses(), patient));
        Counters {
            keys: nodes.key_per_shard("counter"),
            client: client.expect("the cluster is up"),
            runtime,
        }
    }

    fn increment(&self) {
        let committed = self.client.transaction(|mut tx| async move {
            for key in &self.keys {
                tx.incr(key);
            }
            tx.commit(())
        });
        self.runtime.block_on(committed).expect("it commits");
    }

    /// Asserts that each running node has this value in all counters.
    fn assert_all(&self, nodes: &Nodes, value: i64) {
        for node in NODES.into_iter().filter(|&node| nodes.is_running(node)) {
            for key in &self.keys {
                // Only errors are retried: the first value must be right.
                let get = || nodes.client(node).call(&["GET", key]).ok()?.number();
                assert_eq!(
                    eventually("a node answers", READY, get),
                    value,
                    "{key} at node {node}"
                );
            }
        }
    }
}

#[test]
fn a_cluster_starts_from_the_shipped_config_and_commits_across_shards() {
    let nodes = Nodes::start(|text| text);
    let counters = Counters::of(&nodes);
    assert_eq!(counters.keys.len(), 4, "one for each shard");
    for value in 1..=3 {
        counters.increment();
        counters.assert_all(&nodes, value);
    }
}

#[test]
#[cfg_attr(
    not(any(feature = "mutants", debug_assertions)),
    ignore = "release builds have no failpoints"
)]
fn a_transaction_commits_once_although_its_coordinator_dies_after_telling_one_shard() {
    allow_elections();
    let mut nodes = Nodes::prepare(test_support::nodes::one_coordinator);
    let coordinator = quorate::base::GroupId::Coordinator(0);
    let leader =
        test_support::nodes::failing::start_with_failing_leader(&mut nodes, coordinator, "txn-half-told");
    let (counters, mut committed) = (Counters::of(&nodes), 0);
    // On a busy machine, another node may lead the coordinator for a while.
    eventually("the coordinator dies", READY, || {
        counters.increment();
        committed += 1;
        nodes.try_end(leader)
    });
    counters.assert_all(&nodes, committed);
    nodes.start_node(leader);
    counters.increment();
    counters.assert_all(&nodes, committed + 1);
}

#[test]
fn the_client_goes_on_when_a_leader_is_killed_and_the_node_catches_up() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    let counters = Counters::of(&nodes);
    counters.increment();
    let leader = nodes.confirmed_leader(1, "shard-0");
    nodes.kill(leader);
    counters.increment();
    counters.assert_all(&nodes, 2);
    nodes.start_node(leader);
    counters.assert_all(&nodes, 2);
}

#[test]
fn all_nodes_restart_from_their_snapshots_and_the_log_behind_them() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    let counters = Counters::of(&nodes);
    counters.increment();
    counters.assert_all(&nodes, 1);
    for node in NODES {
        assert!(nodes.client(node).call(&["SAVE"]).expect("it answers").is_ok());
    }
    counters.increment();
    nodes.kill_all();
    nodes.start_all();
    for node in NODES {
        let status = eventually("the node answers", READY, || nodes.status(node));
        let groups = status["groups"].as_array().expect("a list");
        assert!(
            groups.iter().all(|group| group["snapshot"].as_u64() > Some(0)),
            "{groups:?}"
        );
    }
    counters.assert_all(&nodes, 2);
    counters.increment();
    counters.assert_all(&nodes, 3);
}
